//! Checks passwords with PAM, in helper processes.
//!
//! PAM modules need root to read `/etc/shadow`, and a node drops root before it serves clients. So the node
//! first starts a supervisor that keeps root. The supervisor runs one short process for each login, because
//! modules can crash, hang, and are not safe for threads.
//!
//! Invariants:
//! - The supervisor serves only the node that started it, and only the configured PAM services.
//! - The node keeps the listening socket open, so no other process can take the supervisor's address.
//! - The supervisor exits when the node does.

mod library;

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::{CommandExt as _, parent_id};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

/// If this is the program's first argument, it must pass the others to [`run_helper`].
pub const HELPER_ARGUMENT: &str = "pam-helper";
const WORKERS_MAX: usize = 16;
const TIMEOUT_S: u32 = 8;
const REQUEST_BYTES_MAX: u64 = 16 << 10;

static SUPERVISOR: OnceLock<(UnixListener, Child)> = OnceLock::new();

/// Starts the supervisor for these PAM services. Call it once, before dropping root.
pub fn start(services: &[String]) -> io::Result<()> {
    let name = format!("roost-pam-{:x}", rand::random::<u128>());
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
    let child = helper("supervisor", services)
        .stdin(Stdio::piped())
        .stdout(OwnedFd::from(listener.try_clone()?))
        .process_group(0)
        .spawn()?;
    SUPERVISOR.set((listener, child)).map_err(|_| io::Error::other("the PAM helper is already running"))
}

/// Whether PAM accepts the password and the account. An error means that it could not decide. Blocking.
pub fn check(service: &str, user: &str, password: &str, remote: &str) -> io::Result<bool> {
    if password.is_empty() || password.contains('\0') {
        return Ok(false);
    }
    let (listener, _) = SUPERVISOR.get().ok_or_else(|| io::Error::other("the PAM helper is not running"))?;
    let mut stream = UnixStream::connect_addr(&listener.local_addr()?)?;
    stream.set_read_timeout(Some(Duration::from_secs(TIMEOUT_S.into())))?;
    stream.write_all([service, user, password, remote].join("\0").as_bytes())?;
    stream.shutdown(Shutdown::Write)?;
    let reply = io::read_to_string(stream)?;
    reply.parse().map_err(|_| io::Error::other(format!("the PAM helper gave no verdict. {reply}")))
}

/// The main function of the supervisor and of its workers.
pub fn run_helper(arguments: &[String]) -> io::Result<()> {
    match arguments.split_first() {
        Some((role, services)) if role == "supervisor" => supervise(services),
        Some((_, services)) => answer(services),
        None => Err(io::Error::other("only `roost serve` starts the PAM helper")),
    }
}

fn helper(role: &str, services: &[String]) -> Command {
    // This path still works after an upgrade has replaced the binary.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("roost").args([HELPER_ARGUMENT, role]).args(services);
    command
}

/// Standard output is the listening socket, and standard input closes when the node exits.
fn supervise(services: &[String]) -> io::Result<()> {
    for _ in 0..WORKERS_MAX {
        let (listener, services) =
            (UnixListener::from(io::stdout().as_fd().try_clone_to_owned()?), services.to_vec());
        listener.local_addr()?;
        std::thread::spawn(move || {
            let is_node = |stream: &UnixStream| {
                getsockopt(stream, PeerCredentials)
                    .is_ok_and(|peer| peer.pid().cast_unsigned() == parent_id())
            };
            for stream in listener.incoming().flatten().filter(is_node) {
                // If the worker fails, the node sees the connection close without a verdict.
                let _ =
                    helper("worker", &services).stdin(OwnedFd::from(stream)).stdout(Stdio::null()).status();
            }
        });
    }
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}

/// Standard input is the connection from the node.
fn answer(services: &[String]) -> io::Result<()> {
    nix::unistd::alarm::set(TIMEOUT_S);
    let mut stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let request = io::read_to_string((&stream).take(REQUEST_BYTES_MAX))?;
    let verdict = match request.split('\0').collect::<Vec<_>>()[..] {
        [service, user, password, remote] if services.iter().any(|known| known == service) => {
            library::authenticate(service, user, password, remote)
        }
        _ => Ok(false),
    };
    stream
        .write_all(verdict.map_or_else(|error| error.to_string(), |is_right| is_right.to_string()).as_bytes())
}
