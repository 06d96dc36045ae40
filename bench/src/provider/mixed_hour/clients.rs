//! The clients of the mixed hour. Each repeats one action at its own pace, through the nodes in turn.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use jepsen::server::{Ports, password, user};
use jepsen::workload::bystander::deliver_and_read;
use serde_json::json;
use testkit::client::imap::Imap;
use testkit::client::jmap::{Jmap, reference};

use crate::mail::message_of_size;
use crate::provider::{MESSAGE_BYTES, skewed};
use crate::subject::run_command;
use crate::tls::POLL;

pub(super) const USERS: usize = 1000;
/// These come after the other users.
pub(super) const BYSTANDERS: usize = 4;
const JMAP_USERS: usize = 100;
const IDLE_SESSIONS: usize = 200;
/// What a user leaves in INBOX.
const KEPT_MESSAGES: u32 = 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Where a node of the first site listens.
#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) ports: Ports,
    pub(super) jmap: SocketAddr,
}

pub(super) struct Client {
    pub(super) name: &'static str,
    interval: Duration,
    act: fn(Addresses, usize, &mut Vec<Imap>) -> Result<()>,
}

#[derive(Default)]
pub(super) struct Outcomes {
    pub(super) times: Vec<Duration>,
    /// Attempts that succeeded only when they were repeated at the next node.
    pub(super) repeated: usize,
    pub(super) failures: Vec<String>,
}

pub(super) const CLIENTS: [Client; 6] = [
    Client { name: "Delivery", interval: Duration::from_millis(200), act: deliver },
    Client { name: "IMAP poll", interval: Duration::from_millis(125), act: poll },
    Client { name: "Read and expunge", interval: Duration::from_millis(500), act: tidy },
    Client { name: "JMAP screen", interval: Duration::from_secs(1), act: screen },
    Client { name: "IDLE", interval: Duration::from_secs(1), act: idle },
    Client { name: "Bystander", interval: Duration::from_secs(1), act: bystander },
];

impl Client {
    pub(super) fn run(&self, nodes: &[Addresses], is_over: &AtomicBool) -> Outcomes {
        let mut outcomes = Outcomes::default();
        let mut sessions = Vec::new();
        for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let began = Instant::now();
            let mut attempt = |node: usize| (self.act)(nodes[node % nodes.len()], number, &mut sessions);
            if attempt(number).is_err() {
                match attempt(number + 1) {
                    Ok(()) => outcomes.repeated += 1,
                    Err(error) => outcomes.failures.push(format!("{error:#}")),
                }
            }

            outcomes.times.push(began.elapsed());
            std::thread::sleep(self.interval.saturating_sub(began.elapsed()));
        }
        outcomes
    }
}

fn deliver(node: Addresses, number: usize, _: &mut Vec<Imap>) -> Result<()> {
    let text = message_of_size((USERS + number) as u64, MESSAGE_BYTES);
    Ok(node.ports.deliver(skewed(number, USERS), &text)?)
}

fn poll(node: Addresses, number: usize, _: &mut Vec<Imap>) -> Result<()> {
    let mut imap = node.ports.imap(skewed(number, USERS))?;
    POLL.iter().try_for_each(|command| run_command(&mut imap, command))
}

fn tidy(node: Addresses, number: usize, _: &mut Vec<Imap>) -> Result<()> {
    keep_newest(node, skewed(number, USERS))
}

fn keep_newest(node: Addresses, account: usize) -> Result<()> {
    let mut imap = node.ports.imap(account)?;
    let exists = imap.select("INBOX")?.exists;
    run_command(&mut imap, "FETCH * BODY[]")?;
    if exists > KEPT_MESSAGES {
        run_command(&mut imap, &format!("STORE 1:{} +FLAGS.SILENT (\\Deleted)", exists - KEPT_MESSAGES))?;
    }
    ["CLOSE", "LOGOUT"].iter().try_for_each(|command| run_command(&mut imap, command))
}

fn screen(node: Addresses, number: usize, _: &mut Vec<Imap>) -> Result<()> {
    let account = skewed(number, JMAP_USERS);
    let emails = json!({ "#ids": reference(1, "Email/query", "/ids"), "properties": ["subject", "preview"] });
    let calls = [("Mailbox/get", json!({})), ("Email/query", json!({ "limit": 20 })), ("Email/get", emails)];

    let responses = Jmap::login(node.jmap, &user(account), &password(account), TIMEOUT)?.request(&calls)?;
    ensure!(responses.iter().all(|response| response[0] != "error"), "{responses:?}");
    Ok(())
}

/// Replaces the oldest session.
fn idle(node: Addresses, number: usize, sessions: &mut Vec<Imap>) -> Result<()> {
    let mut imap = node.ports.imap(number % IDLE_SESSIONS)?;
    imap.select("INBOX")?;
    imap.idle()?;

    sessions.insert(0, imap);
    sessions.truncate(IDLE_SESSIONS);
    Ok(())
}

fn bystander(node: Addresses, number: usize, _: &mut Vec<Imap>) -> Result<()> {
    let account = USERS + number % BYSTANDERS;
    deliver_and_read(node.ports, account, &format!("round {number}."))?;
    keep_newest(node, account)
}
