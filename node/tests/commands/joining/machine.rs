//! Fixture: a machine that is set up with `roost init` or `roost join` alone.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use testkit::LineClient;
use testkit::client::lmtp::Lmtp;
use testkit::process::ServerProcess;
use testkit::roost::{has_logged_ready, serve};

use crate::fixtures::node::{ADA, CliOutput, GRACE, ROOST, TIMEOUT, connect_tcp, eventually, run};

/// Leaves the processor to the nodes.
const DELIVERY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Machine {
    process: Option<ServerProcess>,
    directory: TempDir,
    pub(crate) peer: SocketAddr,
    pub(crate) imap: SocketAddr,
    pub(crate) jmap: SocketAddr,
    lmtp: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) environment: Vec<(&'static str, String)>,
}

impl Machine {
    pub(crate) fn blank() -> Self {
        let directory = tempfile::Builder::new().prefix("roost-test").tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let [peer, imap, jmap, lmtp, http] = [(); 5].map(|()| testkit::reserve_port());
        Self { process: None, directory, peer, imap, jmap, lmtp, http, environment: Vec::new() }
    }

    /// The first node of a site with Ada and Grace, not started yet.
    pub(crate) fn initialized(mail_root: Option<&Path>) -> Self {
        let machine = Self::blank();
        let users = machine.path("users");
        std::fs::write(&users, format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}hopper\n")).unwrap();

        let root = mail_root.map_or(machine.path("mail"), Path::to_owned);
        machine
            .set_up(
                &["init", "--users", users.to_str().unwrap(), "--mail-root", root.to_str().unwrap()],
                "node",
            )
            .ok();
        machine
    }

    pub(crate) fn first() -> Self {
        Self::initialized(None).started()
    }

    /// Runs `init` or `join` with this machine's paths and the listeners of a role.
    pub(crate) fn set_up(&self, words: &[&str], role: &str) -> CliOutput {
        let mut flags = vec![
            format!("--address={}", self.peer),
            format!("--state-dir={}", self.path("state").display()),
            format!("--admin-socket={}", self.path("run/admin").display()),
            format!("--listen=admin_http={}", self.http),
        ];
        if role != "arbiter" {
            flags.push(format!("--listen=imap={}", self.imap));
            flags.push(format!("--listen=jmap={}", self.jmap));
        }
        if !["arbiter", "edge"].contains(&role) {
            flags.push(format!("--listen=lmtp={}", self.lmtp));
        }
        if nix::unistd::geteuid().is_root() && !words.contains(&"--run-as") {
            flags.push("--run-as=nobody".to_owned());
        }

        let mut command = Command::new(ROOST);
        command.arg("--config").arg(self.config()).args(words).args(flags).envs(self.environment.clone());
        command.output().unwrap().into()
    }

    pub(crate) fn token(&self, words: &str) -> String {
        let printed = self.roost(&format!("invite {words}")).ok();
        assert_eq!(printed.split_whitespace().count(), 1, "only the token: {printed}");
        printed.trim().to_owned()
    }

    /// A machine that has joined, not started yet.
    pub(crate) fn enrol(&self, words: &str) -> Self {
        let machine = Self::blank();
        let root = machine.path("mail");
        let own_root = words.starts_with("site").then_some(["--mail-root", root.to_str().unwrap()]);
        let token = self.token(words);
        let join: Vec<&str> = ["join", &token].into_iter().chain(own_root.into_iter().flatten()).collect();
        machine.set_up(&join, words).ok();
        machine
    }

    pub(crate) fn invite(&self, words: &str) -> Self {
        self.enrol(words).started()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.path("etc/roost.toml")
    }

    pub(crate) fn config_text(&self) -> String {
        std::fs::read_to_string(self.config()).unwrap()
    }

    pub(crate) fn configure(&self, sections: &str) {
        std::fs::write(self.config(), format!("{}\n{sections}\n", self.config_text())).unwrap();
    }

    /// Writes a file that the node may read, and returns its path.
    pub(crate) fn write(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    #[track_caller]
    pub(crate) fn edit_config(&self, old: &str, new: &str) {
        let text = self.config_text();
        assert!(text.contains(old), "{text}");
        std::fs::write(self.config(), text.replace(old, new)).unwrap();
    }

    /// Runs `config apply` with the site's present settings and these sections.
    pub(crate) fn apply(&self, sections: &str, flag: &str) -> CliOutput {
        let mut settings: toml::Table = self.roost("config export").ok().parse().unwrap();
        roost::settings::keys::overlay(&mut settings, &sections.parse().unwrap());
        self.roost(&format!("config apply {} {flag}", self.write("operator/site.toml", settings.to_string())))
    }

    /// Starts the node again if it has exited for a restart, as systemd does.
    pub(crate) fn supervise(&mut self) {
        if self.process.as_mut().unwrap().poll_exit().unwrap().is_some_and(|exit| exit.code() == Some(75)) {
            self.launch();
        }
    }

    /// For a test that allows no failed request. On a busy machine, a debug build can stall for the default lease
    /// while it moves buckets to a new node.
    pub(crate) fn lengthen_lease(&self) {
        self.edit_config("[cluster]\n", "[cluster]\nlease = \"20s\"\n");
    }

    pub(crate) fn is_blank(&self) -> bool {
        std::fs::read_dir(self.directory.path()).unwrap().next().is_none()
    }

    pub(crate) fn launch(&mut self) -> &mut ServerProcess {
        let mut command = Command::new(ROOST);
        let process =
            serve(command.envs(self.environment.clone()), &self.config(), &self.path("log")).unwrap();
        self.process.insert(process)
    }

    pub(crate) fn start(&mut self) {
        self.launch().wait_until(has_logged_ready).unwrap();
    }

    pub(crate) fn started(mut self) -> Self {
        self.start();
        self
    }

    pub(crate) fn kill(&mut self) {
        self.process.take().unwrap().kill().unwrap();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.as_ref().unwrap().signal(signal).unwrap();
    }

    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        eventually("the process ends", || self.process.as_mut().unwrap().poll_exit().unwrap()).code()
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    pub(crate) fn roost(&self, words: &str) -> CliOutput {
        self.roost_words(&words.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn roost_words(&self, words: &[&str]) -> CliOutput {
        run(&[&["--config", self.config().to_str().unwrap()], words].concat(), b"")
    }

    /// Waits for a verdict with this exit code and this text.
    #[track_caller]
    pub(crate) fn verdict(&self, code: i32, text: &str) -> String {
        let is_wanted = |check: &CliOutput| check.code == code && check.stdout.contains(text);
        let found = testkit::wait::until(TIMEOUT, || Some(self.roost("check")).filter(is_wanted));
        found.unwrap_or_else(|| panic!("no verdict with {text:?}: {:?}", self.roost("check"))).stdout
    }

    pub(crate) fn nodes(&self) -> Vec<Value> {
        self.roost("cluster status --json").json()["nodes"].as_array().unwrap().clone()
    }

    /// Whether the node acknowledges the message.
    pub(crate) fn accepts(&self, user: &str, subject: &str) -> bool {
        let message =
            format!("Message-ID: <{subject}@example.net>\r\nSubject: {subject}\r\n\r\nsecret body\r\n");
        let delivered = Lmtp::connect(self.lmtp, TIMEOUT)
            .and_then(|mut lmtp| lmtp.deliver("sender@example.net", &[user], message.as_bytes()));
        delivered.is_ok_and(|results| matches!(results[..], [Ok(())]))
    }

    /// Runs `work` while mail for Ada arrives at this node, none of which may fail. Returns the number of messages too.
    pub(crate) fn while_mail_arrives<T>(&self, work: impl FnOnce() -> T) -> (T, usize) {
        let (working, is_done) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let sender = scope.spawn(move || {
                let goes_on =
                    |_: &usize| is_done.recv_timeout(DELIVERY_PAUSE) == Err(RecvTimeoutError::Timeout);
                (1..).take_while(goes_on).inspect(|number| self.deliver(&number.to_string())).count()
            });
            let outcome = work();
            drop(working);
            (outcome, sender.join().unwrap())
        })
    }

    #[track_caller]
    pub(crate) fn deliver(&self, subject: &str) {
        assert!(self.accepts(ADA, subject), "{subject} was refused");
    }

    pub(crate) fn log_in(&self, user: &str, password: &str) -> LineClient<TcpStream> {
        let mut imap = connect_tcp(self.imap);
        imap.read_until("* OK");
        imap.request(&format!("a LOGIN \"{user}\" {password}"), "a OK");
        imap
    }

    /// The subjects in Ada's INBOX. Empty if the node cannot tell.
    pub(crate) fn subjects(&self) -> Vec<String> {
        let found = self.roost(&format!("fetch {ADA} hdr.subject mailbox INBOX")).stdout;
        found.lines().filter_map(|line| line.strip_prefix("hdr.subject: ")).map(str::to_owned).collect()
    }

    #[track_caller]
    pub(crate) fn waits_for(&self, subjects: &[&str]) {
        let has_all = testkit::wait::until(TIMEOUT, || (self.subjects() == subjects).then_some(()));
        assert!(has_all.is_some(), "{:?} instead of {subjects:?}", self.subjects());
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the log of {}:\n{}", self.peer, testkit::process::tail_of(&self.log()));
        }
    }
}
