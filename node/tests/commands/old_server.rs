//! Fixtures for migration tests: a private Dovecot instance, and an IMAP client that can read a whole account.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use codec::imap::date::DateTime;
use model::utf7::decode_utf7;
use tempfile::TempDir;
use testkit::LineClient;
use testkit::dovecot::{self, Place, Setup, Userdb, Version, replication};
use testkit::process::{ServerProcess, as_mail_user, chown_to_server, mail_user};
use testkit::proxy::Proxy;
use testkit::socket::{Endpoint, Socket};

use super::node::{ADA, CliOutput, GRACE, TIMEOUT};
use super::nodes::user as user_of_site;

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

/// Returns the command that starts this version as the mail user, or `None` if it cannot run on this machine.
fn dovecot_command(version: Version) -> Option<Command> {
    match version {
        Version::V2_3 => has_tool(dovecot::BINARY).then(|| {
            let mut command = Command::new(dovecot::BINARY);
            as_mail_user(&mut command);
            command
        }),
        Version::V2_4 => {
            let usr = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("dovecot-2.4/usr");
            let is_there = nix::unistd::geteuid().is_root() && usr.exists();
            has("Dovecot 2.4 (`cargo xtask packages`), or root to start it,", is_there).then(|| {
                // Dovecot 2.4 needs a newer C library and finds its helpers by absolute path, so it gets
                // a private `/usr`.
                let script = r#"mount --bind "$0" /usr && exec /usr/bin/setpriv --clear-groups "$@""#;
                let user = mail_user();
                let mut command = Command::new("unshare");
                command.args(["--mount", "sh", "-c", script]).arg(usr);
                command.args([format!("--reuid={}", user.uid), format!("--regid={}", user.gid)]);
                command.arg(dovecot::BINARY);
                command
            })
        }
    }
}

/// The configuration of an old server: mailboxes below `INBOX.`, and Dovecot's default limit on connections.
fn dovecot_config(version: Version, at: &Path, port: u16) -> String {
    let shown = at.display();
    let home = match version {
        Version::V2_3 => format!("{shown}/mail/%n"),
        Version::V2_4 => format!("{shown}/mail/%{{user | username}}"),
    };
    let setup = Setup {
        version,
        place: Place::Loopback,
        state: &at.join("run"),
        users: &at.join("users"),
        userdb: Userdb::Static,
        home: &home,
        ports: &[("imap", port)],
    };

    let mut config = setup.config().unwrap();
    config += "mail_max_userip_connections = 10\nauth_master_user_separator = *\n";
    config += "namespace inbox {\n  separator = .\n  prefix = INBOX.\n}\n";
    if matches!(version, Version::V2_3) {
        config += &format!("mail_location = mdbox:{home}\n");
        config +=
            &format!("passdb {{\n  driver = passwd-file\n  args = {shown}/masters\n  master = yes\n}}\n");
    }
    config
}

/// A running Dovecot with test users. By default, their mail is in mdbox format.
pub(crate) struct Dovecot {
    process: ServerProcess,
    directory: TempDir,
    address: SocketAddr,
}

impl Dovecot {
    /// Starts Dovecot 2.3. Returns `None` if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        Self::start_with("")
    }

    /// Starts two servers that Dovecot's replicator keeps in sync.
    pub(crate) fn pair() -> Option<[Self; 2]> {
        let [a, b] = [(); 2].map(|()| testkit::reserve_port());
        Some([Self::start_with(&replication(a.port(), b))?, Self::start_with(&replication(b.port(), a))?])
    }

    /// Starts Dovecot 2.3 with extra configuration, which overrides the defaults.
    pub(crate) fn start_with(more: &str) -> Option<Self> {
        Self::start_version(Version::V2_3, more)
    }

    /// Starts either version. For 2.4, the extra configuration must set the mail location.
    pub(crate) fn start_version(version: Version, more: &str) -> Option<Self> {
        let mut command = dovecot_command(version)?;
        let directory = tempfile::Builder::new().prefix("roost-old").tempdir().unwrap();
        let at = directory.path();
        let address = testkit::reserve_port();
        let users = [ADA, GRACE, &user_of_site(0), &user_of_site(1), &user_of_site(2)];
        std::fs::write(at.join("users"), users.map(|user| format!("{user}:{{PLAIN}}secret\n")).concat())
            .unwrap();
        std::fs::write(at.join("masters"), "mover:{PLAIN}moving\n").unwrap();
        let config = dovecot_config(version, at, address.port()) + more;
        std::fs::write(at.join("dovecot.conf"), config).unwrap();
        std::fs::create_dir(at.join("run")).unwrap();
        for path in ["", "run", "users", "masters", "dovecot.conf"].map(|name| at.join(name)) {
            chown_to_server(&path).unwrap();
        }

        // Replicas need distinct host names.
        command.current_dir(at).env("DOVECOT_HOSTNAME", at.file_name().unwrap());
        let mut process = dovecot::serve(&mut command, &at.join("dovecot.conf"), &at.join("log")).unwrap();
        process.wait_until(|_| TcpStream::connect(address).is_ok()).unwrap();
        Some(Self { process, directory, address })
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

    pub(crate) fn imap(&self) -> Endpoint {
        Endpoint::Tcp(self.address)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}

impl Drop for Dovecot {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("Dovecot's log:\n{}", self.process.log());
        }
    }
}

/// The `roost dsync` source for Ada's account behind a proxy.
pub(crate) fn source_url(proxy: &Proxy) -> String {
    format!("imap://{ADA}@{}", proxy.address())
}

/// A logged-in IMAP client session.
pub(crate) struct Session {
    client: LineClient<Box<dyn Socket>>,
}

impl Session {
    pub(crate) fn login(address: &Endpoint) -> Self {
        Self::login_as(address, ADA)
    }

    pub(crate) fn login_as(address: &Endpoint, user: &str) -> Self {
        Self::login_with(address, user, "secret")
    }

    pub(crate) fn login_with(address: &Endpoint, user: &str, password: &str) -> Self {
        let mut session = Self { client: LineClient::new(address.connect(TIMEOUT).unwrap()) };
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
pub(crate) fn account(address: &Endpoint) -> BTreeMap<String, Mailbox> {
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
