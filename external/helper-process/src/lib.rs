//! Starts a helper process, and connects the node with it. A helper does what the node may not do once it has dropped
//! root or entered its sandbox.
//!
//! The helper's standard output is a listening socket, and its standard input is a pipe from the node. The socket has an
//! abstract name, so any local process can connect to it. Each kind of helper has its own protocol, and its own check of
//! what a request may ask for.
//!
//! Invariants:
//! - A helper serves only the node that started it.
//! - The node keeps the listening socket open, so no other process can take the helper's address.
//! - A helper exits when the node does.

use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

/// The pause after a failed `accept`, as when descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// The node's side of a helper. Dropping it ends the helper.
pub struct Helper {
    listener: UnixListener,
    process: Child,
}

/// A command that runs this program with `argument` first.
pub fn command(argument: &str) -> Command {
    // This path still works after an upgrade has replaced the binary.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("roost").arg(argument);
    command
}

impl Helper {
    /// Starts a helper, which must call [`serve`].
    pub fn start(mut command: Command) -> io::Result<Self> {
        let listener = bind()?;

        command.stdin(Stdio::piped()).stdout(OwnedFd::from(listener.try_clone()?)).process_group(0);
        Ok(Self { listener, process: command.spawn()? })
    }

    /// Writes to the helper's standard input, which it must read before it calls [`serve`].
    pub fn write_input(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.process.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(bytes)
    }

    /// Blocks while the helper's backlog is full.
    pub fn connect(&self) -> io::Result<UnixStream> {
        UnixStream::connect_addr(&self.listener.local_addr()?)
    }
}

fn bind() -> io::Result<UnixListener> {
    let name = format!("roost-helper-{:x}", rand::random::<u128>());
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

/// The helper's side. Passes the node's connections to `answer`, `threads` at a time, and returns when the node has exited.
pub fn serve(
    threads: usize,
    answer: impl Fn(UnixStream) -> io::Result<()> + Clone + Send + 'static,
) -> io::Result<()> {
    for _ in 0..threads {
        let listener = UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?);
        // This fails if no node has started the process, so that standard output is no socket.
        listener.local_addr()?;

        let answer = answer.clone();
        std::thread::spawn(move || accept(&listener, answer));
    }

    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}

fn accept(listener: &UnixListener, answer: impl Fn(UnixStream) -> io::Result<()>) {
    for connection in listener.incoming() {
        match connection {
            Ok(stream) if is_from_node(&stream) => {
                // After a failure, the node sees the connection close without a reply.
                let _ = answer(stream);
            }
            Ok(_stranger) => {}
            Err(_) => std::thread::sleep(ACCEPT_RETRY),
        }
    }
}

fn is_from_node(stream: &UnixStream) -> bool {
    getsockopt(stream, PeerCredentials).is_ok_and(|peer| peer.pid().cast_unsigned() == parent_id())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_not_the_parent_gets_no_answer() {
        let listener = bind().unwrap();
        let stream = UnixStream::connect_addr(&listener.local_addr().unwrap()).unwrap();

        std::thread::spawn(move || accept(&listener, |mut stream| stream.write_all(b"an answer")));
        assert_eq!(io::read_to_string(stream).unwrap(), "");
    }
}
