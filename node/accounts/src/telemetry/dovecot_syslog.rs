//! Repeats failed logins in Dovecot's words to syslog, for programs that ban addresses by those lines.
//!
//! Invariants:
//! - A user's name has no character with which it could supply an address or end the line.
//! - No line has a password or its hash.
//! - A login never waits for syslog. A line that it does not take at once is dropped.

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use auth::LoginContext;
use auth::attempts::Password;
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

/// The failures of one connection since its last login. Dropping it writes their line.
struct Failures {
    name: String,
    facts: LoginContext,
    count: u32,
    first_unix_s: i64,
}

static SYSLOG: OnceLock<Syslog> = OnceLock::new();

tokio::task_local! {
    static FAILURES: RefCell<Option<Failures>>;
}

pub fn start(log: &config::Log) {
    let Some(socket) = log.dovecot_syslog.clone() else { return };
    let is_verbose = log.dovecot_auth_verbose;
    let syslog = SYSLOG.get_or_init(|| Syslog { socket, is_verbose, is_failing: AtomicBool::new(false) });
    auth::attempts::observe_passwords(|user, facts, password| syslog.report(user, facts, password));
}

/// Makes the failures during `connection` one line at its end, as a client may try one password in several ways.
pub fn per_connection<F: Future>(connection: F) -> impl Future<Output = F::Output> {
    FAILURES.scope(RefCell::new(None), connection)
}

impl Drop for Failures {
    fn drop(&mut self) {
        let Self { name, facts, count, first_unix_s } = self;
        let Some(syslog) = SYSLOG.get().filter(|_| *count > 0) else { return };
        let service = match facts.service {
            "pop3" | "managesieve" => facts.service,
            "smtp" => "submission",
            _ => "imap",
        };

        let seconds = crate::time::unix_s().saturating_sub(*first_unix_s).max(0);
        let remote = facts.remote.to_canonical();
        let local = facts.local.unwrap_or(Ipv4Addr::LOCALHOST.into()).to_canonical();
        syslog.write(&format!(
            "{service}-login: Disconnected: Connection closed (auth failed, {count} attempts in {seconds} secs): \
             user=<{name}>, method=PLAIN, rip={remote}, lip={local}, session=<roost>"
        ));
    }
}

impl Syslog {
    fn report(&self, user: &str, facts: &LoginContext, password: Password) {
        // `roost auth test` has no client.
        if facts.remote.is_unspecified() {
            return;
        }
        if password == Password::Right {
            let _ = FAILURES.try_with(|failures| failures.take().map(|mut forgiven| forgiven.count = 0));
            return;
        }

        let is_plain = |c: char| c.is_ascii_alphanumeric() || "@._+-".contains(c);
        let name: String =
            user.chars().take(NAME_CHARS_MAX).map(|c| if is_plain(c) { c } else { '?' }).collect();
        let name = if name.is_empty() { "?".to_owned() } else { name };
        if self.is_verbose {
            // mailcow's pattern requires the digits.
            let remote = facts.remote.to_canonical();
            self.write(&format!(
                "auth: passdb({name},{remote},<roost>): Password mismatch (SHA1 of given password: 000000)"
            ));
        }

        // An MTA logs the failures of its own clients.
        if facts.mta_decides_plaintext {
            return;
        }

        // Each request of JMAP is a login of its own.
        let mut failure = Failures { name, facts: *facts, count: 1, first_unix_s: crate::time::unix_s() };
        if facts.service != "jmap" {
            let _ = FAILURES.try_with(move |failures| {
                if let Some(mut earlier) =
                    failures.take().filter(|earlier| earlier.facts.remote == facts.remote)
                {
                    failure.count += std::mem::take(&mut earlier.count);
                    failure.first_unix_s = earlier.first_unix_s;
                }
                failures.replace(Some(failure));
            });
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
