//! Runs third-party programs against the server, and skips tests whose programs are not installed.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use testkit::process::as_mail_user;
pub use testkit::program::{ProgramOutput, run_with};

use crate::server::{Kind, Server, Setup};

/// Searches `PATH` and the sbin directories for a program.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let sbin = [PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")];
    std::env::split_paths(&path).chain(sbin).map(|dir| dir.join(program)).find(|path| path.is_file())
}

/// Starts the server for a test that needs these programs; `None` when the test is skipped.
pub fn server_for(programs: &[&str], setup: Setup) -> anyhow::Result<Option<Server>> {
    let missing = programs.iter().find(|program| find(program).is_none());
    let why = missing.map(|program| format!("{program} is not installed")).or_else(|| setup.kind.missing());
    if let Some(why) = why {
        testkit::skip(&why);
        return Ok(None);
    }
    Server::start(setup).map(Some)
}

/// Whether the server is Roost. Tests skip Roost-specific guarantees on Dovecot.
pub fn is_roost(server: &Server) -> bool {
    server.kind() == Kind::Roost
}

/// Runs a program to completion. Fails if it takes longer than `timeout`.
pub fn run<S: AsRef<OsStr>>(
    program: &str,
    arguments: &[S],
    timeout: Duration,
) -> anyhow::Result<ProgramOutput> {
    run_with(
        Command::new(find(program).with_context(|| format!("{program} is not installed"))?).args(arguments),
        b"",
        timeout,
    )
}

/// Builds a command for a program that refuses to run as root. Under root, it runs as the server's user.
pub fn unprivileged_command(program: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(find(program).with_context(|| format!("{program} is not installed"))?);
    as_mail_user(&mut command);
    Ok(command)
}

/// Runs a program to completion. A non-zero exit status is an error.
pub fn run_ok<S: AsRef<OsStr>>(
    program: &str,
    arguments: &[S],
    timeout: Duration,
) -> anyhow::Result<ProgramOutput> {
    let ran = run(program, arguments, timeout)?;
    if !ran.status.success() {
        let words: Vec<_> = arguments.iter().map(|word| word.as_ref().to_string_lossy()).collect();
        bail!("{program} {} ended with {}:\n{}", words.join(" "), ran.status, ran.combined_output());
    }
    Ok(ran)
}

/// Converts CRLF to LF, the line ending with which Unix programs store mail.
pub fn with_lf(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\r\n") {
            Some(bare) => {
                out.extend_from_slice(bare);
                out.push(b'\n');
            }
            None => out.extend_from_slice(line),
        }
    }
    out
}

/// Whether `stored` equals `sent`, apart from trace header fields that delivery prepends.
pub fn equals_ignoring_trace(stored: &[u8], sent: &[u8]) -> bool {
    const TRACE: [&str; 4] = ["return-path:", "delivered-to:", "received:", "x-original-to:"];
    let Some(added) = stored.strip_suffix(sent) else { return false };
    let text = String::from_utf8_lossy(added).to_ascii_lowercase();
    let ended = text.is_empty() || text.ends_with('\n');
    let mut lines = text.lines();
    let first = lines.next().is_none_or(|line| TRACE.iter().any(|name| line.starts_with(name)));
    let fields =
        |line: &str| line.starts_with([' ', '\t']) || TRACE.iter().any(|name| line.starts_with(name));
    ended && first && lines.all(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_prepended_trace_fields_are_ignored() {
        assert!(equals_ignoring_trace(
            b"Return-Path: <a>\r\nReceived: x\r\n\tid y\r\nS: t\r\n\r\nb",
            b"S: t\r\n\r\nb"
        ));
        assert!(equals_ignoring_trace(b"S: t\r\n\r\nb", b"S: t\r\n\r\nb"));
        assert!(!equals_ignoring_trace(b"Subject: x\r\nS: t\r\n\r\nb", b"S: t\r\n\r\nb"));
        assert!(!equals_ignoring_trace(b"S: t\r\n\r\nb\r\n", b"S: t\r\n\r\nb"));
        assert!(!equals_ignoring_trace(b"Received: xS: t", b"S: t"));
    }

    #[test]
    fn a_hung_program_is_killed_and_named_in_the_error() {
        let slow = run("sleep", &["60"], Duration::from_millis(50)).unwrap_err();
        assert!(slow.to_string().contains("sleep"), "{slow}");
    }
}
