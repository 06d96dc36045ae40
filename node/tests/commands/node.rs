//! Fixture: a single `roost serve` process for one test, with helpers that run commands and connect to it.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use testkit::process::ServerProcess;
use testkit::roost::{admin_http, has_logged_ready, run_as, serve, with_file_limit};
use testkit::{http, wait};

pub(crate) const ROOST: &str = env!("CARGO_BIN_EXE_roost");
pub(crate) const ADA: &str = "ada@example.org";
pub(crate) const GRACE: &str = "grace@example.org";
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until the callback returns a value. Panics after `TIMEOUT`.
pub(crate) fn eventually<T>(what: &str, inspect: impl FnMut() -> Option<T>) -> T {
    wait::until(TIMEOUT, inspect).unwrap_or_else(|| panic!("{what}: not within {TIMEOUT:?}"))
}

/// Runs `roost` with these arguments and this standard input.
pub(crate) fn run(words: &[&str], input: &[u8]) -> CliOutput {
    let mut child = Command::new(ROOST)
        .args(words)
        .env_remove("ROOST_CONFIG")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // A command that reads no input may have exited already.
    let _ = child.stdin.take().unwrap().write_all(input);
    CliOutput::from(child.wait_with_output().unwrap())
}

#[derive(Debug)]
pub(crate) struct CliOutput {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl From<Output> for CliOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("no signal ended it"),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl CliOutput {
    /// Checks that the command succeeded, and returns its standard output.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.stdout
    }

    /// Checks that the command exited with `code` and gave a reason, and returns its standard error.
    #[track_caller]
    pub(crate) fn fails(self, code: i32) -> String {
        assert_eq!(self.code, code, "{self:?}");
        assert!(!self.stderr.is_empty(), "it says why: {self:?}");
        self.stderr
    }

    #[track_caller]
    pub(crate) fn json(self) -> Value {
        let text = self.ok();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }
}

/// A running node with two users, Ada and Grace. It is killed when dropped.
pub(crate) struct Node {
    // The process must end before its directory is deleted.
    process: ServerProcess,
    directory: TempDir,
    /// `mail.root`, either absolute or relative to the node's directory.
    mail: PathBuf,
}

impl Node {
    pub(crate) fn start() -> Self {
        Self::start_on(Path::new("mail"))
    }

    /// Starts a node with the given `mail.root`.
    pub(crate) fn start_on(mail: &Path) -> Self {
        Self::start_with(mail, &Default::default())
    }

    /// Starts a node with extra configuration lines: for `[mail]`, for `[listen]`, and for the end of the
    /// file.
    pub(crate) fn start_with(mail: &Path, more: &[String; 3]) -> Self {
        let directory = tempfile::Builder::new().prefix("roost-test").tempdir().unwrap();
        std::fs::set_permissions(directory.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let at = directory.path();
        std::fs::write(
            at.join("users"),
            format!("{ADA}:{{PLAIN}}secret::::::\n{GRACE}:{{PLAIN}}hopper::::::\n"),
        )
        .unwrap();
        // A node started as root switches to another user, who must be able to write to the socket directory.
        let sockets = at.join("run");
        std::fs::create_dir(&sockets).unwrap();
        std::fs::set_permissions(&sockets, std::fs::Permissions::from_mode(0o777)).unwrap();
        std::fs::write(at.join("roost.toml"), Self::config("info", mail, more)).unwrap();
        let process = Self::serve(at, &[]);
        let mut node = Self { process, directory, mail: mail.to_owned() };
        node.wait_until_ready();
        node
    }

    /// Restarts a stopped node with an empty log, and waits until it is ready.
    pub(crate) fn start_again(&mut self) {
        self.start_again_with_env(&[]);
    }

    /// Like `start_again`, with extra environment variables.
    pub(crate) fn start_again_with_env(&mut self, environment: &[(&str, &str)]) {
        self.process = Self::serve(self.directory.path(), environment);
        self.wait_until_ready();
    }

    /// Like `start_again`, but from the node's own directory, so that all its paths are relative.
    pub(crate) fn start_again_from_within(&mut self) {
        let at = self.directory.path();
        self.process = Self::spawn(Command::new(ROOST).current_dir(at), Path::new("roost.toml"), at);
        self.wait_until_ready();
    }

    /// Like `start_again`, through a command that executes its further arguments.
    pub(crate) fn start_again_under(&mut self, wrapper: &mut Command) {
        let at = self.directory.path();
        self.process = Self::spawn(wrapper.arg(ROOST), &at.join("roost.toml"), at);
        self.wait_until_ready();
    }

    fn serve(at: &Path, environment: &[(&str, &str)]) -> ServerProcess {
        Self::spawn(
            with_file_limit("-Sn").arg(ROOST).envs(environment.iter().copied()),
            &at.join("roost.toml"),
            at,
        )
    }

    /// Like `start_again`, with a hard limit of 1024 open files.
    pub(crate) fn start_again_with_few_files(&mut self) {
        let at = self.directory.path();
        self.process = Self::spawn(with_file_limit("-n").arg(ROOST), &at.join("roost.toml"), at);
        self.wait_until_ready();
    }

    /// Starts the process again, without waiting until it is ready.
    pub(crate) fn launch(&mut self) {
        self.process = Self::serve(self.directory.path(), &[]);
    }

    /// Starts a stopped node, and waits until it has tried its user databases.
    pub(crate) fn start_trying_users(&mut self, environment: &[(&str, &str)]) {
        self.process = Self::serve(self.directory.path(), environment);
        let has_tried =
            |node: &ServerProcess| has_logged_ready(node) || node.log().contains("deliveries are deferred");
        self.process.wait_until(has_tried).unwrap();
    }

    /// Stops the node, replaces `old` with `new` in its configuration, and restarts it.
    pub(crate) fn restart_with(&mut self, old: &str, new: &str) {
        self.stop();
        self.edit_config(old, new);
        self.start_again();
    }

    #[track_caller]
    pub(crate) fn edit_config(&self, old: &str, new: &str) {
        let config = std::fs::read_to_string(self.path("roost.toml")).unwrap();
        assert!(config.contains(old), "{config}");
        std::fs::write(self.path("roost.toml"), config.replacen(old, new, 1)).unwrap();
    }

    /// Restarts the node with more sections in its configuration.
    pub(crate) fn restart_adding(&mut self, sections: &str) {
        self.restart_with("[log]", &format!("{sections}\n[log]"));
    }

    /// Writes a file and its parent directories. `@DIR@` in the text is the node's directory, and a text that
    /// starts with `#!` is made executable.
    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, text.replace("@DIR@", self.directory.path().to_str().unwrap())).unwrap();
        if text.starts_with("#!") {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
        }
    }

    /// The text of a file, which is empty if the file is missing.
    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// The number of messages in one of Ada's mailboxes.
    pub(crate) fn count_in(&self, mailbox: &str) -> usize {
        self.roost(&["fetch", ADA, "uid", "mailbox", mailbox]).ok().matches("uid: ").count()
    }

    /// Replaces the passwd-file atomically.
    pub(crate) fn set_users(&self, text: impl AsRef<[u8]>) {
        std::fs::write(self.path("users.new"), text).unwrap();
        std::fs::rename(self.path("users.new"), self.path("users")).unwrap();
    }

    /// The subjects in a user's INBOX.
    #[track_caller]
    pub(crate) fn inbox_subjects(&self, user: &str) -> Vec<String> {
        let found = self.roost(&["fetch", "--json", user, "hdr.subject", "mailbox", "INBOX"]).json();
        found
            .as_array()
            .unwrap()
            .iter()
            .map(|message| message["hdr.subject"].as_str().unwrap().to_owned())
            .collect()
    }

    fn spawn(command: &mut Command, config: &Path, at: &Path) -> ServerProcess {
        std::fs::write(at.join("log"), "").unwrap();
        serve(command, config, &at.join("log")).unwrap()
    }

    fn wait_until_ready(&mut self) {
        self.process.wait_until(has_logged_ready).unwrap();
    }

    fn config(level: &str, mail: &Path, [more, listen, rest]: &[String; 3]) -> String {
        let run_as = run_as();
        format!(
            "[node]\nid = 1\nname = \"a1\"\nstate_dir = \"state\"\nadmin_socket = \"run/admin\"\n{run_as}[mail]\n\
             root = {mail:?}\n{more}[listen]\nimap = [\"unix:run/imap\"]\nlmtp = [\"unix:run/lmtp\"]\npop3 = [\"unix:run/pop3\"]\nmanagesieve = [\"unix:run/managesieve\"]\n{listen}\
             [quirks]\npop3_uidl_format = \"%v.%u\"\n[auth]\n\
             [[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\"\n[log]\nlevel = \"{level}\"\n{rest}"
        )
    }

    pub(crate) fn reconfigure(&self, level: &str, more: &str) {
        self.reconfigure_with(level, &[String::new(), String::new(), more.to_owned()]);
    }

    pub(crate) fn reconfigure_with(&self, level: &str, more: &[String; 3]) {
        std::fs::write(self.path("roost.toml"), Self::config(level, &self.mail, more)).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap()
    }

    /// Runs a command that talks to this node.
    pub(crate) fn roost(&self, words: &[&str]) -> CliOutput {
        self.roost_with(words, b"")
    }

    pub(crate) fn roost_with(&self, words: &[&str], input: &[u8]) -> CliOutput {
        let socket = self.path("run/admin");
        let mut all = vec!["--socket", socket.to_str().unwrap()];
        all.extend(words);
        run(&all, input)
    }

    /// Stores a message and returns its UID.
    #[track_caller]
    pub(crate) fn save(&self, user: &str, mailbox: &str, message: &str) -> u64 {
        let saved = self.roost_with(&["save", user, "-m", mailbox, "--json"], message.as_bytes()).json();
        saved["uid"].as_u64().unwrap()
    }

    /// Connects to the node's UNIX socket for this protocol.
    pub(crate) fn connect(&self, protocol: &str) -> SocketClient {
        let stream = UnixStream::connect(self.path("run").join(protocol)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        SocketClient::new(stream)
    }

    /// Fetches a path from `admin_http`, and returns the response with its status line.
    pub(crate) fn http_get(&self, path: &str) -> String {
        http::get(admin_http(&self.log()).unwrap(), path, None, TIMEOUT).unwrap()
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.process.kill().unwrap();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    pub(crate) fn stop(&mut self) -> std::process::ExitStatus {
        self.process.close_input().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the node's log:\n{}", self.log());
        }
    }
}

pub(crate) type SocketClient = testkit::LineClient<UnixStream>;

/// Waits until the port is open.
pub(crate) fn connect_tcp(address: SocketAddr) -> testkit::LineClient<TcpStream> {
    let stream = eventually("the port is open", || TcpStream::connect(address).ok());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    testkit::LineClient::new(stream)
}

/// Stops a process with SIGTERM when it is dropped.
pub(crate) struct ChildGuard(pub(crate) Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}

/// True for root. Otherwise records a skipped test.
pub(crate) fn has_root() -> bool {
    let is_root = nix::unistd::geteuid().is_root();
    if !is_root {
        testkit::skip("the test needs root");
    }
    is_root
}

pub(crate) fn write_file(directory: &Path, name: &str, text: &str) -> String {
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}
