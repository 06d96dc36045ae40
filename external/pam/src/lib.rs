//! The helper processes for logins: PAM, system users, Kerberos, and passwd-files that the node may not read.
//!
//! PAM modules need root to read `/etc/shadow`, and a node drops root before it serves clients. So the node
//! first starts a supervisor that keeps root. The supervisor runs one short process for each login, because
//! modules can crash, hang, and are not safe for threads.
//!
//! The supervisor serves only the configured PAM services.

mod channel;
pub mod files;
pub mod kerberos;
mod library;
pub mod users;

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use helper_process::Helper;

/// If this is the program's first argument, it must pass the others to [`run_helper`].
pub const HELPER_ARGUMENT: &str = "pam-helper";
const TIMEOUT_S: u32 = 8;
const REQUEST_BYTES_MAX: u64 = 16 << 10;

static SUPERVISOR: OnceLock<Helper> = OnceLock::new();

/// Starts the supervisor for these PAM services. Call it once, before dropping root.
pub fn start(services: &[String]) -> io::Result<()> {
    let supervisor = Helper::start(helper("supervisor", services))?;
    SUPERVISOR.set(supervisor).map_err(|_| io::Error::other("the PAM helper is already running"))
}

/// Whether PAM accepts the password and the account. An error means that it could not decide. Blocking.
pub fn check(service: &str, user: &str, password: &str, remote: &str) -> io::Result<bool> {
    if password.is_empty() || password.contains('\0') {
        return Ok(false);
    }
    let supervisor = SUPERVISOR.get().ok_or_else(|| io::Error::other("the PAM helper is not running"))?;
    let reply = channel::ask(supervisor, &[service, user, password, remote].join("\0"))?;
    reply.parse().map_err(|_| io::Error::other(format!("the PAM helper gave no verdict. {reply}")))
}

/// The main function of every helper.
pub fn run_helper(arguments: &[String]) -> io::Result<()> {
    match arguments.split_first() {
        Some((role, services)) if role == "supervisor" => supervise(services),
        Some((role, _)) if role == users::ROLE => channel::serve(users::answer),
        Some((role, paths)) if role == files::ROLE => files::serve(paths),
        Some((role, _)) if role == kerberos::SUPERVISOR_ROLE => channel::serve(kerberos::start_worker),
        Some((role, _)) if role == kerberos::WORKER_ROLE => kerberos::worker::main(),
        Some((_, services)) => answer(services),
        None => Err(io::Error::other("only `roost serve` starts the PAM helper")),
    }
}

fn helper(role: &str, services: &[String]) -> Command {
    let mut command = helper_process::command(HELPER_ARGUMENT);
    command.arg(role).args(services);
    command
}

fn supervise(services: &[String]) -> io::Result<()> {
    let services = services.to_vec();
    channel::serve(move |stream| {
        helper("worker", &services).stdin(OwnedFd::from(stream)).stdout(Stdio::null()).status().map(drop)
    })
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
