//! `roost demo`: startup, mail flow and cleanup.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use testkit::settle::{SiteProbe, wait_until_settled};

use crate::fixtures::node::{ROOST, TIMEOUT, converse, eventually, run};

pub(crate) struct Demo {
    child: Child,
    value: Value,
}

impl Demo {
    /// Starts the demo, and waits until both sites have settled.
    pub(crate) fn start() -> Self {
        let demo = Self::start_unsettled(&[]);
        for site in demo.value["sites"].as_array().unwrap() {
            let nodes = site["nodes"].as_array().unwrap().iter();
            let addresses: Vec<_> =
                nodes.map(|node| node["admin_http"].as_str().unwrap().parse().unwrap()).collect();
            wait_until_settled(SiteProbe::Http(&addresses)).unwrap();
        }
        demo
    }

    /// Returns as soon as the demo has printed its addresses.
    fn start_unsettled(words: &[&str]) -> Self {
        let mut child =
            Command::new(ROOST).args(["demo", "--json"]).args(words).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(child.stdout.as_mut().unwrap());
        let mut text = String::new();
        let mut value = None;
        for line in stdout.lines() {
            text.push_str(&line.unwrap());
            value = serde_json::from_str(&text).ok();
            if value.is_some() {
                break;
            }
        }
        Self { child, value: value.unwrap_or_else(|| panic!("no JSON: {text}")) }
    }

    fn node(&self) -> &Value {
        &self.value["sites"][0]["nodes"][0]
    }

    fn pids(&self) -> Vec<u64> {
        let sites = self.value["sites"].as_array().unwrap().iter();
        let nodes = sites.flat_map(|site| site["nodes"].as_array().unwrap());
        nodes.map(|node| node["pid"].as_u64().unwrap()).collect()
    }

    /// Returns a node's field from `demo.json`. Site and node are zero-based indexes.
    pub(crate) fn field(&self, (site, node): (usize, usize), key: &str) -> Value {
        self.value["sites"][site]["nodes"][node][key].clone()
    }

    /// Returns the process ID of a node of site a, by zero-based index.
    pub(crate) fn password(&self, account: usize) -> &str {
        self.value["accounts"][account]["password"].as_str().unwrap()
    }

    pub(crate) fn pid(&self, node: usize) -> u64 {
        self.value["sites"][0]["nodes"][node]["pid"].as_u64().unwrap()
    }

    pub(crate) fn config(&self, node: usize) -> &str {
        self.value["sites"][0]["nodes"][node]["config"].as_str().unwrap()
    }

    fn connect(&self, protocol: &str) -> TcpStream {
        let address = self.node()[protocol].as_str();
        let stream =
            TcpStream::connect(address.unwrap_or_else(|| panic!("{protocol} in {}", self.value))).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), signal).unwrap();
    }
}

impl Drop for Demo {
    /// Stops the demo gracefully, so that it deletes its files. With the nodes' reserved space, they take
    /// gigabytes.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.signal(Signal::SIGTERM);
        }
        if testkit::wait::promptly(TIMEOUT, || self.child.try_wait().transpose()).is_none() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}

fn is_alive(pid: u64) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    !stat.is_empty() && !stat.contains(") Z ")
}

#[test]
fn the_demo_serves_mail_and_stops_its_nodes_on_sigterm() {
    let parent = tempfile::tempdir().unwrap();
    std::fs::set_permissions(parent.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let directory = parent.path().join("demo");
    let mut demo = Demo::start_unsettled(&["--dir", directory.to_str().unwrap()]);
    let file: Value =
        serde_json::from_str(&std::fs::read_to_string(directory.join("demo.json")).unwrap()).unwrap();
    assert_eq!(file, demo.value);
    let nodes = |site: usize| demo.value["sites"][site]["nodes"].as_array().unwrap().len();
    assert_eq!((demo.value["sites"].as_array().unwrap().len(), nodes(0), nodes(1)), (2, 3, 1));
    for key in ["id", "pid", "config", "imap", "imaps", "pop3", "lmtp", "admin_http", "peer"] {
        assert!(!demo.node()[key].is_null(), "{key}");
    }
    let user = demo.value["accounts"][1]["user"].as_str().unwrap().to_owned();
    let password = demo.value["accounts"][1]["password"].as_str().unwrap().to_owned();
    assert_eq!(user, "grace@example.org");
    let delivered = converse(
        demo.connect("lmtp"),
        &[
            "LHLO x",
            "MAIL FROM:<>",
            &format!("RCPT TO:<{user}>"),
            "DATA",
            "Subject: mine\r\n\r\nhello\r\n.",
            "QUIT",
        ],
    );
    assert!(delivered.contains("354 "), "{delivered}");
    let fetched = converse(
        demo.connect("imap"),
        &[&format!("a LOGIN {user} {password}"), "b SELECT INBOX", "c FETCH * BODY[TEXT]", "d LOGOUT"],
    );
    assert!(fetched.contains("* 4 EXISTS") && fetched.contains("hello"), "{fetched}");
    let listed = converse(
        demo.connect("pop3"),
        &[&format!("USER {user}"), &format!("PASS {password}"), "STAT", "QUIT"],
    );
    assert!(listed.contains("+OK 4 "), "{listed}");
    let who = run(&["who", "--config", demo.node()["config"].as_str().unwrap()], b"");
    assert!(who.ok().starts_with("SESSION"));
    let pid = demo.node()["pid"].as_u64().unwrap();
    demo.signal(Signal::SIGTERM);
    let status = eventually("the demo ends", || demo.child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
    assert!(!is_alive(pid), "the node outlived the demo");
    assert!(directory.join("demo.json").exists(), "a directory that was named stays");
}

#[test]
fn a_node_does_not_outlive_a_demo_that_was_killed() {
    let demo = Demo::start_unsettled(&[]);
    let pids = demo.pids();
    let config = std::path::PathBuf::from(demo.node()["config"].as_str().unwrap());
    assert!(pids.iter().all(|pid| is_alive(*pid)));
    demo.signal(Signal::SIGKILL);
    eventually("its nodes end by themselves", || (!pids.iter().any(|pid| is_alive(*pid))).then_some(()));
    // The killed demo could not clean up.
    std::fs::remove_dir_all(config.parent().unwrap().parent().unwrap()).unwrap();
}

#[test]
fn a_demo_takes_the_directory_of_one_that_was_killed_before_it_was_ready() {
    let parent = tempfile::tempdir().unwrap();
    std::fs::set_permissions(parent.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let directory = parent.path().join("demo");
    let first = Demo::start_unsettled(&["--dir", directory.to_str().unwrap()]);
    let pids = first.pids();
    first.signal(Signal::SIGKILL);
    eventually("its nodes end", || (!pids.iter().any(|pid| is_alive(*pid))).then_some(()));
    std::fs::remove_file(directory.join("demo.json")).unwrap();
    let second = Demo::start_unsettled(&["--dir", directory.to_str().unwrap()]);
    let file: Value =
        serde_json::from_str(&std::fs::read_to_string(directory.join("demo.json")).unwrap()).unwrap();
    assert_eq!(file, second.value);
}

#[test]
fn the_demo_removes_its_temporary_directory() {
    let mut demo = Demo::start_unsettled(&[]);
    let config = std::path::PathBuf::from(demo.node()["config"].as_str().unwrap());
    assert!(config.exists());
    demo.signal(Signal::SIGINT);
    eventually("the demo ends", || demo.child.try_wait().unwrap());
    assert!(!config.parent().unwrap().parent().unwrap().exists());
}

#[test]
fn a_directory_with_something_else_in_it_is_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("precious"), "x").unwrap();
    let output = run(&["demo", "--dir", directory.path().to_str().unwrap()], b"").fails(73);
    assert!(output.contains("--dir"), "{output}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn the_demo_prints_its_addresses_and_credentials() {
    let mut child = Command::new(ROOST).arg("demo").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        lines.push(line.unwrap());
        if lines.last().unwrap().contains("Ctrl-C") {
            break;
        }
    }
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGTERM).unwrap();
    // The demo stops cleanly although its standard output is closed.
    assert_eq!(eventually("the demo ends", || child.try_wait().unwrap()).code(), Some(0));
    let text = lines.join("\n");
    for output in [
        "at site b",
        "IMAP   127.0.0.1:",
        "self-made",
        "Hello from the demo",
        "password",
        "demo.json",
        "/console and sign in with",
        "/account and sign in as a user",
        "alan@example.com",
        "b replication pause a",
    ] {
        assert!(text.contains(output), "{output} in\n{text}");
    }
}

#[test]
fn the_demo_names_a_directory_that_its_nodes_cannot_enter() {
    if !crate::fixtures::node::has_root() {
        return;
    }
    let closed = tempfile::Builder::new()
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir()
        .unwrap();
    let refusal =
        crate::fixtures::node::run(&["demo", "--dir", closed.path().join("demo").to_str().unwrap()], b"")
            .fails(77);
    assert!(refusal.contains(&format!("nobody, who cannot enter {}:", closed.path().display())), "{refusal}");
}
