//! Fixture: a machine that is set up with `roost init` or `roost join` alone.

use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use testkit::LineClient;
use testkit::site::{self, Listener, Role};

use crate::fixtures::node::{ADA, CliOutput, GRACE, ROOST, TIMEOUT, connect_tcp, run};

/// Leaves the processor to the nodes.
const DELIVERY_PAUSE: Duration = Duration::from_millis(100);

const LISTENERS: [Listener; 5] =
    [Listener::Peer, Listener::AdminHttp, Listener::Imap, Listener::Jmap, Listener::Lmtp];

/// Its methods panic on failure.
pub(crate) struct Machine(site::Machine);

impl From<site::Machine> for Machine {
    fn from(machine: site::Machine) -> Self {
        Self(machine)
    }
}

impl Deref for Machine {
    type Target = site::Machine;

    fn deref(&self) -> &site::Machine {
        &self.0
    }
}

impl DerefMut for Machine {
    fn deref_mut(&mut self) -> &mut site::Machine {
        &mut self.0
    }
}

impl Machine {
    pub(crate) fn blank() -> Self {
        let mut machine = site::Machine::temporary(Path::new(ROOST), &LISTENERS).unwrap();
        machine.paths.config = "etc/roost.toml".into();
        machine.paths.state = machine.path("state");
        machine.paths.admin_socket = machine.path("run/admin");
        Self(machine)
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
        let mut flags = self.set_up_flags(match role {
            "arbiter" => Role::Arbiter,
            "edge" => Role::Edge,
            _ => Role::Node,
        });
        if words.contains(&"--run-as") {
            flags.retain(|flag| !flag.starts_with("--run-as"));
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

    pub(crate) fn config(&self) -> PathBuf {
        self.config_file()
    }

    pub(crate) fn config_text(&self) -> String {
        std::fs::read_to_string(self.config()).unwrap()
    }

    pub(crate) fn configure(&self, sections: &str) {
        std::fs::write(self.config(), format!("{}\n{sections}\n", self.config_text())).unwrap();
    }

    /// Sets these keys in the node's file, whether or not it has them or their sections.
    pub(crate) fn set(&self, keys: &str) {
        let mut config: toml::Table = self.config_text().parse().unwrap();
        roost::settings::keys::overlay(&mut config, &keys.parse().unwrap());
        std::fs::write(self.config(), config.to_string()).unwrap();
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
        self.0.edit_config(old, new).unwrap();
    }

    /// Runs `config apply` with the site's present settings and these sections.
    pub(crate) fn apply(&self, sections: &str, flag: &str) -> CliOutput {
        let mut settings: toml::Table = self.roost("config export").ok().parse().unwrap();
        roost::settings::keys::overlay(&mut settings, &sections.parse().unwrap());
        self.roost(&format!("config apply {} {flag}", self.write("operator/site.toml", settings.to_string())))
    }

    /// Starts the node again if it has exited for a restart, as systemd does.
    pub(crate) fn supervise(&mut self) {
        if self.has_exited_for_restart().unwrap() {
            self.launch();
        }
    }

    /// For a test that allows no failed request. On a busy machine, a debug build can stall for the default lease
    /// while it moves buckets to a new node.
    pub(crate) fn lengthen_lease(&self) {
        self.edit_config("[cluster]\n", "[cluster]\nlease = \"20s\"\n");
    }

    pub(crate) fn is_blank(&self) -> bool {
        std::fs::read_dir(&self.directory).unwrap().next().is_none()
    }

    pub(crate) fn launch(&mut self) {
        self.0.launch().unwrap();
    }

    pub(crate) fn start(&mut self) {
        self.0.start().unwrap();
    }

    pub(crate) fn started(mut self) -> Self {
        self.start();
        self
    }

    pub(crate) fn kill(&mut self) {
        self.process_mut().unwrap().kill().unwrap();
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process().unwrap().signal(signal).unwrap();
    }

    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.process_mut().unwrap().wait_for_exit().unwrap().code()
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
        self.0.deliver(user, message.as_bytes()).is_ok()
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
