//! The connection between a node and one of its helper processes.
//!
//! Invariants:
//! - A helper serves only the node that started it.
//! - The node keeps the listening socket open, so no other process can take the helper's address.
//! - A helper exits when the node does.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

use crate::TIMEOUT_S;

const WORKERS_MAX: usize = 16;

pub(crate) struct Channel {
    listener: UnixListener,
    _helper: Child,
}

impl Channel {
    /// Starts a helper, which must call [`serve`].
    pub(crate) fn open(mut command: Command) -> io::Result<Self> {
        let name = format!("roost-pam-{:x}", rand::random::<u128>());
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;

        command.stdin(Stdio::piped()).stdout(OwnedFd::from(listener.try_clone()?)).process_group(0);
        Ok(Self { listener, _helper: command.spawn()? })
    }

    pub(crate) fn connect(&self) -> io::Result<UnixStream> {
        UnixStream::connect_addr(&self.listener.local_addr()?)
    }

    pub(crate) fn ask(&self, request: &str) -> io::Result<String> {
        String::from_utf8(self.ask_bytes(request.as_bytes())?).map_err(io::Error::other)
    }

    pub(crate) fn ask_bytes(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = self.connect()?;
        stream.set_read_timeout(Some(Duration::from_secs(TIMEOUT_S.into())))?;
        stream.write_all(request)?;
        stream.shutdown(Shutdown::Write)?;

        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).map(|_| reply)
    }
}

/// Standard output is the listening socket, and standard input closes when the node exits.
pub(crate) fn serve(
    answer: impl Fn(UnixStream) -> io::Result<()> + Clone + Send + 'static,
) -> io::Result<()> {
    for _ in 0..WORKERS_MAX {
        let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
        listener.local_addr()?;

        let answer = answer.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().filter(is_node) {
                // After a failure, the node sees the connection close without a reply.
                let _ = answer(stream);
            }
        });
    }
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}

fn is_node(stream: &UnixStream) -> bool {
    getsockopt(stream, PeerCredentials).is_ok_and(|peer| peer.pid().cast_unsigned() == parent_id())
}
