//! Fixtures for migration tests: a private Dovecot instance, a TCP proxy that can stall or cut connections,
//! and an IMAP client that can read a whole account.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use codec::imap::date::DateTime;
use model::utf7::decode_utf7;
use nix::unistd::User;
use parking_lot::{Condvar, Mutex};
use tempfile::TempDir;
use testkit::LineClient;

use super::node::{ADA, CliOutput, GRACE, TIMEOUT, eventually};
use super::nodes::user as user_of_site;

const DOVECOT: &str = "/usr/sbin/dovecot";

/// True if the tool exists. Otherwise records a skipped test, which is a failure with `ROOST_TESTS=require`.
pub(crate) fn has_tool(path: &str) -> bool {
    has(path, Path::new(path).exists())
}

fn has(what: &str, has: bool) -> bool {
    if !has {
        testkit::skip(&format!("{what} is missing"));
    }
    has
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Version {
    /// The system's Dovecot package.
    V2_3,
    /// The Dovecot that `cargo xtask packages` unpacks.
    V2_4,
}

impl Version {
    /// Returns the command that starts this version as `user`, or `None` if it cannot run on this machine.
    fn command(self, user: &User) -> Option<Command> {
        let is_root = nix::unistd::geteuid().is_root();
        match self {
            Self::V2_3 => has_tool(DOVECOT).then(|| {
                let mut command = Command::new(DOVECOT);
                if is_root {
                    command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
                }
                command
            }),
            Self::V2_4 => {
                let usr = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("dovecot-2.4/usr");
                let is_there = is_root && usr.exists();
                has("Dovecot 2.4 (`cargo xtask packages`), or root to start it,", is_there).then(|| {
                    // Dovecot 2.4 needs a newer C library and finds its helpers by absolute path, so it gets
                    // a private `/usr`.
                    let script = r#"mount --bind "$0" /usr && exec /usr/bin/setpriv --clear-groups "$@""#;
                    let mut command = Command::new("unshare");
                    command.args(["--mount", "sh", "-c", script]).arg(usr);
                    command.args([format!("--reuid={}", user.uid), format!("--regid={}", user.gid)]);
                    command.arg(DOVECOT);
                    command
                })
            }
        }
    }

    /// Returns the settings whose syntax differs between versions.
    fn settings(self, at: &Path) -> String {
        let at = at.display();
        match self {
            Self::V2_3 => format!(
                "disable_plaintext_auth = no\nmail_location = mdbox:{at}/mail/%n\n\
                 passdb {{\n  driver = passwd-file\n  args = {at}/masters\n  master = yes\n}}\n\
                 passdb {{\n  driver = passwd-file\n  args = {at}/users\n}}\n\
                 userdb {{\n  driver = static\n  args = home={at}/mail/%n\n}}\n"
            ),
            // Dovecot 2.4 requires the version settings to come first.
            Self::V2_4 => format!(
                "dovecot_config_version = 2.4.0\ndovecot_storage_version = 2.4.0\nauth_allow_cleartext = yes\n\
                 passdb passwd-file {{\n  passwd_file_path = {at}/users\n}}\n\
                 userdb static {{\n  fields {{\n    home = {at}/mail/%{{user | username}}\n  }}\n}}\n"
            ),
        }
    }
}

/// The user that Dovecot runs as, and that owns the mail.
pub(crate) fn mail_user() -> User {
    let me = nix::unistd::geteuid();
    if me.is_root() { User::from_name("nobody") } else { User::from_uid(me) }.unwrap().unwrap()
}

/// A running Dovecot with test users. By default, their mail is in mdbox format.
pub(crate) struct Dovecot {
    directory: TempDir,
    address: SocketAddr,
    child: Child,
}

impl Dovecot {
    /// Starts Dovecot 2.3. Returns `None` if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        Self::start_with("")
    }

    /// Starts two servers that Dovecot's replicator keeps in sync.
    pub(crate) fn pair() -> Option<[Self; 2]> {
        let [a, b] = [(); 2].map(|()| testkit::reserve_port().port());
        let replicates = |own, other| {
            format!(
                "mail_plugins = notify replication\nservice aggregator {{\n  chroot =\n}}\nservice replicator {{\n  process_min_avail = 1\n\
                 \x20 unix_listener replicator-doveadm {{\n    mode = 0600\n  }}\n}}\nservice doveadm {{\n\
                 \x20 inet_listener {{\n    port = {own}\n  }}\n}}\ndoveadm_password = secret\n\
                 plugin {{\n  mail_replica = tcp:127.0.0.1:{other}\n}}\n"
            )
        };
        Some([Self::start_with(&replicates(a, b))?, Self::start_with(&replicates(b, a))?])
    }

    /// Starts Dovecot 2.3 with extra configuration, which overrides the defaults.
    pub(crate) fn start_with(more: &str) -> Option<Self> {
        Self::start_version(Version::V2_3, more)
    }

    /// Starts either version. For 2.4, the extra configuration must set the mail location.
    pub(crate) fn start_version(version: Version, more: &str) -> Option<Self> {
        let user = mail_user();
        let mut command = version.command(&user)?;
        let directory = tempfile::Builder::new().prefix("roost-old").tempdir().unwrap();
        let at = directory.path();
        let group = nix::unistd::Group::from_gid(user.gid).unwrap().unwrap();
        let address = testkit::reserve_port();
        let users = [ADA, GRACE, &user_of_site(0), &user_of_site(1), &user_of_site(2)];
        std::fs::write(at.join("users"), users.map(|user| format!("{user}:{{PLAIN}}secret\n")).concat())
            .unwrap();
        std::fs::write(at.join("masters"), "mover:{PLAIN}moving\n").unwrap();
        let config = format!(
            "{settings}base_dir = {at}/run\nstate_dir = {at}/run\nprotocols = imap\nlog_path = {at}/log\nssl = no\n\
             default_internal_user = {user}\ndefault_login_user = {user}\ndefault_internal_group = {group}\n\
             first_valid_uid = 1\nfirst_valid_gid = 1\nlisten = 127.0.0.1\nauth_failure_delay = 0\nauth_master_user_separator = *\n\
             namespace inbox {{\n  inbox = yes\n  separator = .\n  prefix = INBOX.\n}}\nservice anvil {{\n  chroot =\n}}\n\
             service imap-login {{\n  chroot =\n  inet_listener imap {{\n    port = {port}\n  }}\n\
             \x20 inet_listener imaps {{\n    port = 0\n  }}\n}}\nservice stats {{\n  chroot =\n}}\n{more}",
            settings = version.settings(at),
            at = at.display(),
            user = user.name,
            group = group.name,
            port = address.port(),
        );
        std::fs::write(at.join("dovecot.conf"), config).unwrap();
        std::fs::create_dir(at.join("run")).unwrap();
        for path in ["", "run", "users", "masters", "dovecot.conf"].map(|name| at.join(name)) {
            nix::unistd::chown(&path, Some(user.uid), Some(user.gid)).unwrap();
        }
        command
            .arg("-F")
            .arg("-c")
            .arg(at.join("dovecot.conf"))
            .current_dir(at)
            // Replicas need distinct host names.
            .env("DOVECOT_HOSTNAME", at.file_name().unwrap())
            .stdin(Stdio::null())
            .process_group(0);
        let mut child = command.spawn().unwrap();
        eventually("Dovecot serves", || {
            if let Some(status) = child.try_wait().unwrap() {
                let log = std::fs::read_to_string(at.join("log")).unwrap_or_default();
                panic!("Dovecot ended: {status}\n{log}");
            }
            TcpStream::connect(address).ok()
        });
        Some(Self { directory, address, child })
    }

    /// Runs `doveadm` as the owner of the mail, and checks that it succeeds.
    #[track_caller]
    pub(crate) fn doveadm(&self, words: &[&str]) {
        let mail = std::fs::metadata(self.path("mail")).unwrap();
        let (uid, gid) =
            (std::os::unix::fs::MetadataExt::uid(&mail), std::os::unix::fs::MetadataExt::gid(&mail));
        let mut command = Command::new("/usr/bin/doveadm");
        command.arg("-c").arg(self.path("dovecot.conf")).args(words).current_dir(self.path("."));
        if nix::unistd::geteuid().is_root() {
            command.uid(uid).gid(gid);
        }
        let ran = CliOutput::from(command.output().unwrap());
        assert_eq!(ran.code, 0, "{ran:?}");
    }

    pub(crate) fn imap(&self) -> ImapAddr {
        ImapAddr::Tcp(self.address)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

impl Drop for Dovecot {
    fn drop(&mut self) {
        let group = nix::unistd::Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        // Kill the whole process group, including the helpers.
        let _ = nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGKILL);
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("Dovecot's log:\n{}", std::fs::read_to_string(self.path("log")).unwrap_or_default());
        }
    }
}

/// The address of an IMAP server.
#[derive(Clone, Debug)]
pub(crate) enum ImapAddr {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

pub(crate) trait DuplexSocket: Read + Write + Send {
    fn duplicate(&self) -> Box<dyn DuplexSocket>;
    fn disconnect(&self);
}

impl DuplexSocket for TcpStream {
    fn duplicate(&self) -> Box<dyn DuplexSocket> {
        Box::new(self.try_clone().unwrap())
    }

    fn disconnect(&self) {
        // The connection may be closed already.
        let _ = self.shutdown(std::net::Shutdown::Both);
    }
}

impl DuplexSocket for UnixStream {
    fn duplicate(&self) -> Box<dyn DuplexSocket> {
        Box::new(self.try_clone().unwrap())
    }

    fn disconnect(&self) {
        // The connection may be closed already.
        let _ = self.shutdown(std::net::Shutdown::Both);
    }
}

impl ImapAddr {
    fn connect(&self) -> Box<dyn DuplexSocket> {
        match self {
            Self::Tcp(address) => {
                let stream = TcpStream::connect(address).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                Box::new(stream)
            }
            Self::Unix(path) => {
                let stream = UnixStream::connect(path).unwrap();
                stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                Box::new(stream)
            }
        }
    }
}

/// What a `TestProxy` does when it reaches its byte limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AtByteLimit {
    /// Close the current connection.
    Cut,
    /// Stop forwarding until the limit is lifted.
    Hold,
}

/// A TCP proxy on loopback that counts a server's output, and can stall or cut it.
pub(crate) struct TestProxy {
    pub(crate) port: u16,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    /// Number of bytes received from the server.
    passed: AtomicU64,
    limits: Mutex<VecDeque<(u64, AtByteLimit)>>,
    opened: Condvar,
}

impl TestProxy {
    pub(crate) fn to(address: ImapAddr) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(State::default());
        let kept = Arc::clone(&state);
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let (client, server) = (client.unwrap(), address.connect());
                let (mut up, mut down) = (server.duplicate(), client.duplicate());
                let (mut from_client, mut from_server) = (client, server);
                std::thread::spawn(move || {
                    // An error only means that the connection was cut.
                    let _ = std::io::copy(&mut from_client, &mut up);
                    up.disconnect();
                });
                let state = Arc::clone(&state);
                std::thread::spawn(move || state.forward(&mut *from_server, &mut *down));
            }
        });
        Self { port, state: kept }
    }

    pub(crate) fn source(&self) -> String {
        format!("imap://{ADA}@127.0.0.1:{}", self.port)
    }

    /// Returns the number of bytes that the server has sent through the proxy.
    pub(crate) fn server_bytes(&self) -> u64 {
        self.state.passed.load(Ordering::Relaxed)
    }

    pub(crate) fn after(&self, octets: u64, then: AtByteLimit) {
        self.state.limits.lock().push_back((self.server_bytes() + octets, then));
    }

    pub(crate) fn resume(&self) {
        self.state.limits.lock().clear();
        self.state.opened.notify_all();
    }
}

impl State {
    fn forward(&self, from: &mut dyn DuplexSocket, to: &mut dyn DuplexSocket) {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            let passed = self.passed.fetch_add(count as u64, Ordering::Relaxed);
            let mut limits = self.limits.lock();
            match limits.front().copied() {
                Some((most, AtByteLimit::Cut)) if passed > most => {
                    limits.pop_front();
                    break;
                }
                Some((most, AtByteLimit::Hold)) if passed > most => {
                    self.opened.wait_while(&mut limits, |limits| !limits.is_empty());
                    drop(limits);
                }
                Some(_) | None => drop(limits),
            }
            if to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        from.disconnect();
        to.disconnect();
    }
}

/// A logged-in IMAP client session.
pub(crate) struct Session {
    client: LineClient<Box<dyn DuplexSocket>>,
}

impl Session {
    pub(crate) fn login(address: &ImapAddr) -> Self {
        Self::login_as(address, ADA)
    }

    pub(crate) fn login_as(address: &ImapAddr, user: &str) -> Self {
        Self::login_with(address, user, "secret")
    }

    pub(crate) fn login_with(address: &ImapAddr, user: &str, password: &str) -> Self {
        let mut session = Self { client: LineClient::new(address.connect()) };
        session.client.read_reply("* OK");
        session.request(&format!("LOGIN {user} {password}"));
        session
    }

    /// Sends a command and returns the whole response. Panics unless the status is OK.
    #[track_caller]
    pub(crate) fn request(&mut self, command: &str) -> String {
        self.try_request(command).unwrap_or_else(|why| panic!("{why}"))
    }

    /// Sends a command and returns the whole response, or an error if it is refused or the server
    /// disconnects.
    pub(crate) fn try_request(&mut self, command: &str) -> Result<String, String> {
        // Ignore a write error: a server that has disconnected sent its reason first, and that is read below.
        let _ = self.client.stream.write_all(format!("x {command}\r\n").as_bytes());
        let received = self.client.try_read_reply("x ").map_err(|error| error.to_string())?;
        let last = received.lines().last().unwrap_or_default();
        if last.starts_with("x OK") { Ok(received) } else { Err(format!("{command}: {received}")) }
    }

    pub(crate) fn append(&mut self, mailbox: &str, flags: &str, date: &str, message: &str) {
        let length = message.len();
        self.request(&format!("APPEND {mailbox} ({flags}) \"{date}\" {{{length}+}}\r\n{message}"));
    }
}

/// The client-visible attributes of a message, which a migration must preserve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) flags: Vec<String>,
    date: i64,
    /// SAVEDATE: when the message entered the mailbox.
    pub(crate) saved: i64,
    pub(crate) text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mailbox {
    pub(crate) uid_validity: u32,
    pub(crate) uid_next: u32,
    pub(crate) messages: BTreeMap<u32, Message>,
}

pub(crate) fn number_after(text: &str, word: &str) -> u32 {
    let at = text.find(word).unwrap_or_else(|| panic!("{word} in {text}"));
    let digits: String = text[at + word.len()..].chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap()
}

pub(crate) fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let rest = &text[text.find(before).unwrap_or_else(|| panic!("{before} in {text}")) + before.len()..];
    &rest[..rest.find(after).unwrap()]
}

/// Reads Ada's whole account over IMAP. Mailboxes are keyed by the names that Roost gives them.
pub(crate) fn account(address: &ImapAddr) -> BTreeMap<String, Mailbox> {
    let mut session = Session::login(address);
    let listed = session.request("LIST \"\" \"*\"");
    let mut account = BTreeMap::new();
    for line in listed.lines().filter(|line| line.starts_with("* LIST") && !line.contains("\\Noselect")) {
        let rest = &line[line.find(") \"").unwrap() + 6..];
        let wire = rest.trim().trim_matches('"');
        let name =
            decode_utf7(wire.strip_prefix("INBOX.").unwrap_or(wire).replace('.', "/").as_bytes()).unwrap();
        let status = session.request(&format!("STATUS \"{wire}\" (UIDVALIDITY UIDNEXT MESSAGES)"));
        session.request(&format!("EXAMINE \"{wire}\""));
        let mut messages = BTreeMap::new();
        if number_after(&status, "MESSAGES ") > 0 {
            let uids = session.request("UID SEARCH ALL");
            let uids =
                uids.lines().find_map(|line| line.strip_prefix("* SEARCH ")).unwrap().trim().to_owned();
            for uid in uids.split(' ').map(|uid| uid.parse::<u32>().unwrap()) {
                let output = session.request(&format!("UID FETCH {uid} (FLAGS INTERNALDATE SAVEDATE)"));
                let flags = between(&output, "FLAGS (", ")").split_whitespace();
                let mut flags: Vec<_> = flags.filter(|flag| *flag != "\\Recent").map(str::to_owned).collect();
                flags.sort();
                let date = |name: &str| {
                    let text = between(&output, &format!("{name} \""), "\"");
                    DateTime::parse(text.as_bytes()).unwrap().unix_s()
                };
                let (date, saved) = (
                    date("INTERNALDATE"),
                    if output.contains("SAVEDATE NIL") { 0 } else { date("SAVEDATE") },
                );
                let output = session.request(&format!("UID FETCH {uid} BODY.PEEK[]"));
                let length = number_after(&output, "BODY[] {") as usize;
                let start = output.find("}\r\n").unwrap() + 3;
                let text = output[start..start + length].to_owned();
                messages.insert(uid, Message { flags, date, saved, text });
            }
        }
        let (uid_validity, uid_next) =
            (number_after(&status, "UIDVALIDITY "), number_after(&status, "UIDNEXT "));
        account.insert(name, Mailbox { uid_validity, uid_next, messages });
    }
    account
}
