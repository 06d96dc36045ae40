//! Repeats each failed login in Dovecot's words to syslog, for programs that ban addresses by those lines.
//!
//! Invariants:
//! - A user's name has no character with which it could supply an address or end the line.
//! - No line has a password or its hash.
//! - A login never waits for syslog. A line that it does not take at once is dropped.

use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use auth::LoginContext;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, connect, send, socket};

/// The facility `mail` with the severity `info` (RFC 3164 §4.1.1).
const PRIORITY: u8 = 22;
const NAME_CHARS_MAX: usize = 80;

struct Syslog {
    socket: PathBuf,
    is_verbose: bool,
    is_failing: AtomicBool,
}

pub fn start(log: &config::Log) {
    let Some(socket) = log.dovecot_syslog.clone() else { return };
    let syslog = Syslog { socket, is_verbose: log.dovecot_auth_verbose, is_failing: AtomicBool::new(false) };
    auth::attempts::observe_failures(move |user, facts| syslog.report(user, facts));
}

impl Syslog {
    fn report(&self, user: &str, facts: &LoginContext) {
        // `roost auth test` has no client.
        if facts.remote.is_unspecified() {
            return;
        }

        let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._+-".contains(c);
        let name: String =
            user.chars().take(NAME_CHARS_MAX).map(|c| if is_plain(c) { c } else { '?' }).collect();
        let name = if name.is_empty() { "?" } else { &name };
        let remote = facts.remote.to_canonical();

        if self.is_verbose {
            // mailcow's pattern requires the digits.
            self.write(&format!(
                "auth: passdb({name},{remote},<roost>): Password mismatch (SHA1 of given password: 000000)"
            ));
        }

        // An MTA logs the failures of its own clients.
        if !facts.mta_decides_plaintext {
            let service = match facts.service {
                "pop3" | "managesieve" => facts.service,
                "smtp" => "submission",
                _ => "imap",
            };
            self.write(&format!(
                "{service}-login: Disconnected: Connection closed (auth failed, 1 attempts in 0 secs): \
                 user=<{name}>, method=PLAIN, rip={remote}, session=<roost>"
            ));
        }
    }

    fn write(&self, message: &str) {
        let now = chrono::DateTime::from_timestamp(crate::time::unix_s(), 0).unwrap_or_default();
        let stamp = now.with_timezone(&chrono::Local).format("%b %e %H:%M:%S");
        let line = format!("<{PRIORITY}>{stamp} dovecot: {message}\n");

        let sent = match send_line(&self.socket, SockType::Datagram, &line) {
            Err(Errno::EPROTOTYPE) => send_line(&self.socket, SockType::Stream, &line),
            sent => sent,
        };
        let was_failing = self.is_failing.swap(sent.is_err(), Ordering::Relaxed);
        if let Err(error) = sent
            && !was_failing
        {
            tracing::warn!(%error, "cannot write to log.dovecot_syslog; failed logins are missing there");
        }
    }
}

/// Each line has its own connection, so syslog can restart at any time.
fn send_line(path: &Path, kind: SockType, line: &str) -> nix::Result<()> {
    let socket = socket(AddressFamily::Unix, kind, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None)?;
    connect(socket.as_raw_fd(), &UnixAddr::new(path)?)?;
    send(socket.as_raw_fd(), line.as_bytes(), MsgFlags::MSG_NOSIGNAL).map(drop)
}
