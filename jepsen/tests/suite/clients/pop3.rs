//! Tests getmail6 and fetchmail as POP3 clients.

#![expect(clippy::disallowed_methods, reason = "black-box tests use sockets, files and clocks directly")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use jepsen::corpus::{self, Kind};
use jepsen::external::{ProgramOutput, run_with, server_for, unprivileged_command, with_lf};
use jepsen::server::{Server, Setup, password, user};
use testkit::client::printable_prefix;

const TIMEOUT: Duration = Duration::from_secs(240);
/// The corpus size. getmail, which forks for each message, retrieves about a third of it.
const CORPUS: u64 = 320;
const GETMAIL_ATTEMPTS: u32 = 6;

fn fill(server: &Server, messages: &[corpus::Message]) -> anyhow::Result<()> {
    let mut imap = server.imap(0)?;
    for message in messages {
        imap.append("INBOX", "", &message.bytes)?;
    }
    Ok(imap.logout()?)
}

/// A getmail instance with its own home directory.
struct Getmail {
    home: PathBuf,
    out: PathBuf,
}

impl Getmail {
    fn new(server: &Server, attempt: u32) -> anyhow::Result<Self> {
        let home = server.dir().join(format!("getmail{attempt}"));
        let out = home.join("mail");
        fs::create_dir_all(&out)?;
        // The delivery agent sleeps first, so that getmail is waiting for it when it exits.
        fs::write(home.join("deliver"), format!("sleep 0.05\ncat > \"$(mktemp -p '{}')\"\n", out.display()))?;
        let config = format!(
            "[retriever]\ntype = SimplePOP3Retriever\nserver = 127.0.0.1\nport = {port}\nusername = {user}\n\
             password = {password}\ntimeout = 15\n[destination]\ntype = MDA_external\npath = /bin/sh\n\
             arguments = (\"{home}/deliver\",)\n[options]\n\
             delivered_to = false\nreceived = false\nread_all = false\ndelete = false\nverbose = 0\n",
            port = server.ports().pop3.port(),
            user = user(0),
            password = password(0),
            home = home.display(),
        );
        fs::write(home.join("getmailrc"), config)?;
        for dir in [&home, &out] {
            server.chown(dir)?;
        }
        Ok(Self { home, out })
    }

    fn run(&self) -> anyhow::Result<ProgramOutput> {
        // getmail refuses to deliver as root.
        let mut command = unprivileged_command("getmail")?;
        command.arg("--getmaildir").arg(&self.home).args(["--rcfile", "getmailrc"]).env("HOME", &self.home);
        run_with(&mut command, b"", TIMEOUT)
    }

    /// Returns the retrieved messages, without the Return-Path that getmail prepends.
    fn retrieved(&self) -> anyhow::Result<Vec<Vec<u8>>> {
        let mut taken = Vec::new();
        for entry in fs::read_dir(&self.out)? {
            let bytes = fs::read(entry?.path())?;
            taken.push(bytes.strip_prefix(b"Return-Path: <unknown>\n").unwrap_or(&bytes).to_vec());
        }
        taken.sort();
        Ok(taken)
    }
}

/// Runs getmail for the first time, and retries in a fresh directory if it hits a race of its own.
///
/// getmail forks a child for each message and only then listens for its exit. Sometimes it misses the exit
/// and fails with "waiting child pid ... timed out".
fn first_getmail(server: &Server) -> anyhow::Result<Getmail> {
    for attempt in 0..GETMAIL_ATTEMPTS {
        let getmail = Getmail::new(server, attempt)?;
        let ran = getmail.run()?;
        if ran.status.success() {
            return Ok(getmail);
        }
        ensure!(
            ran.combined_output().contains("waiting child pid"),
            "getmail ended with {}: {}",
            ran.status,
            ran.combined_output()
        );
    }
    bail!("getmail missed the end of its child in {GETMAIL_ATTEMPTS} attempts");
}

#[test]
fn getmail_retrieves_every_message_unchanged_and_only_once() -> anyhow::Result<()> {
    let Some(server) = server_for(&["getmail"], Setup::from_environment())? else { return Ok(()) };
    // getmail passes messages through Python's email parser, which reformats the other kinds.
    let kept = |message: &corpus::Message| {
        let simple =
            [Kind::Plain, Kind::Html, Kind::Attachment, Kind::EightBit, Kind::OddCharset, Kind::Dots];
        simple.contains(&message.kind) && !message.bytes.starts_with(b"From:  <")
    };
    let messages: Vec<corpus::Message> = corpus::messages(31, CORPUS).into_iter().filter(kept).collect();
    fill(&server, &messages)?;
    let getmail = first_getmail(&server)?;
    let taken = getmail.retrieved()?;
    let mut sent: Vec<Vec<u8>> = messages.iter().map(|message| with_lf(&message.bytes)).collect();
    sent.sort();
    assert_eq!(taken.len(), sent.len());
    for (taken, sent) in taken.iter().zip(&sent) {
        assert!(taken == sent, "changed: {} for {}", printable_prefix(taken), printable_prefix(sent));
    }
    // Unique ids are stable, so a second run retrieves nothing.
    let again = getmail.run()?;
    assert!(again.status.success(), "{}", again.combined_output());
    assert_eq!(getmail.retrieved()?.len(), sent.len());
    Ok(())
}

#[test]
fn fetchmail_retrieves_and_deletes_every_message() -> anyhow::Result<()> {
    let Some(server) = server_for(&["fetchmail"], Setup::from_environment())? else { return Ok(()) };
    let all = corpus::messages(32, CORPUS);
    let messages: Vec<corpus::Message> = all.into_iter().filter(|one| one.kind.survives_mailers()).collect();
    fill(&server, &messages)?;
    let home = server.dir().join("fetchmail");
    fs::create_dir(&home)?;
    let out = home.join("taken");
    let config = format!(
        "poll 127.0.0.1 service {port} protocol pop3 uidl user \"{user}\" password \"{password}\" sslproto \"\" fetchall \
         no rewrite bsmtp \"{out}\"\n",
        port = server.ports().pop3.port(),
        user = user(0),
        password = password(0),
        out = out.display(),
    );
    let rc = home.join("fetchmailrc");
    fs::write(&rc, config)?;
    fs::set_permissions(&rc, fs::Permissions::from_mode(0o600))?;
    for path in [&home, &rc] {
        server.chown(path)?;
    }
    let mut command = unprivileged_command("fetchmail")?;
    command.arg("-f").arg(&rc).arg("--nodetach").arg("--nosyslog");
    command.arg("--pidfile").arg(home.join("pid")).arg("--idfile").arg(home.join("ids"));
    command.env("HOME", &home).env("FETCHMAILHOME", &home);
    let ran = run_with(&mut command, b"", TIMEOUT)?;
    assert!(ran.status.success(), "fetchmail ended with {}: {}", ran.status, ran.combined_output());
    let taken = fs::read(&out)?;
    let text = String::from_utf8_lossy(&taken);
    for message in &messages {
        // The kinds that lack the usual header fields were filtered out above.
        let subject = format!("Subject: Sample {}", message.number);
        assert!(text.lines().any(|line| line.trim_end() == subject), "no {subject}");
    }
    assert_eq!(server.pop3(0)?.stat()?, (0, 0));
    Ok(())
}
