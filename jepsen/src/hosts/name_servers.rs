//! The two name servers in the `resolv.conf` of all hosts. They know each host as `hNUMBER.roost.test`.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Result;

use super::{HostNumber, SWITCH, address, run_line, tool};

const FIRST: Ipv4Addr = Ipv4Addr::new(10, 7, 0, 253);
const SERVERS: [Ipv4Addr; 2] = [FIRST, SWITCH];
const PORT: u16 = 53;
/// How soon a server ends after the run.
const POLL: Duration = Duration::from_millis(500);
const HEADER_BYTES: usize = 12;
/// The type A and the class IN (RFC 1035 §3.2).
const A_IN: [u8; 4] = [0, 1, 0, 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Sound,
    /// The first server is silent, so each lookup takes five seconds.
    Slow,
    /// Both are silent.
    Dead,
}

#[derive(Debug)]
pub(crate) struct NameServers {
    /// How many servers are silent, counted from the first.
    silent: Arc<AtomicUsize>,
}

pub(crate) fn name_of(host: HostNumber) -> String {
    format!("{}.roost.test", super::name(host))
}

impl NameServers {
    /// Must run inside the private namespaces, after the switch is made.
    pub(crate) fn start(dir: &Path) -> Result<Self> {
        run_line(&format!("ip addr add {FIRST}/24 dev switch"))?;
        let silent = Arc::new(AtomicUsize::new(0));
        for (position, server) in SERVERS.into_iter().enumerate() {
            let socket = UdpSocket::bind((server, PORT))?;
            socket.set_read_timeout(Some(POLL))?;
            let silent = Arc::downgrade(&silent);
            std::thread::spawn(move || serve(&socket, position, &silent));
        }

        let file = dir.join("resolv.conf");
        fs::write(&file, SERVERS.map(|server| format!("nameserver {server}\n")).concat())?;
        tool("mount", ["--bind".as_ref(), file.as_os_str(), "/etc/resolv.conf".as_ref()])?;
        Ok(Self { silent })
    }

    pub(crate) fn set(&self, service: Service) {
        let silent = match service {
            Service::Sound => 0,
            Service::Slow => 1,
            Service::Dead => SERVERS.len(),
        };
        self.silent.store(silent, Ordering::Release);
    }
}

fn serve(socket: &UdpSocket, position: usize, silent: &Weak<AtomicUsize>) {
    let mut query = [0; 512];
    while silent.strong_count() > 0 {
        if let Ok((length, client)) = socket.recv_from(&mut query)
            && silent.upgrade().is_some_and(|silent| position >= silent.load(Ordering::Acquire))
            && let Some(reply) = query.get(..length).and_then(reply_to)
        {
            let _lost = socket.send_to(&reply, client);
        }
    }
}

/// Only the first label counts. Any other question than that for a host's IPv4 address gets no records.
fn reply_to(query: &[u8]) -> Option<Vec<u8>> {
    let (header, rest) = query.split_at_checked(HEADER_BYTES)?;
    let question = rest.get(..rest.iter().position(|byte| *byte == 0)? + 1 + A_IN.len())?;
    let label = str::from_utf8(question.get(1..=usize::from(*question.first()?))?).ok()?;
    let host = label.strip_prefix('h').and_then(|number| number.parse().ok());
    let host = host.filter(|_| question.ends_with(&A_IN));

    let flags_and_counts = [0x85, 0x80, 0, 1, 0, u8::from(host.is_some()), 0, 0, 0, 0];
    let mut reply = [header.get(..2)?, &flags_and_counts, question].concat();
    if let Some(host) = host {
        let name_of_question = [0xc0, 0x0c];
        let ttl_and_length = [0, 0, 0, 0, 0, 4];
        reply.extend([&name_of_question[..], &A_IN, &ttl_and_length, &address(host).octets()].concat());
    }
    Some(reply)
}
