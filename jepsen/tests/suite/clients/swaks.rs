//! Tests swaks as an LMTP client.

#![expect(clippy::disallowed_methods, reason = "black-box tests use sockets, files and clocks directly")]

use std::fs;
use std::time::Duration;

use jepsen::corpus;
use jepsen::external::{equals_ignoring_trace, run, run_ok, server_for};
use jepsen::server::{Setup, user};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn swaks_delivers_messages_unchanged_over_lmtp() -> anyhow::Result<()> {
    let Some(server) = server_for(&["swaks"], Setup::from_environment())? else { return Ok(()) };
    let messages = corpus::messages(41, 16);
    let address = server.ports().lmtp.to_string();
    let both = format!("{},{}", user(0), user(1));
    for message in &messages {
        let path = server.dir().join(format!("m{}", message.number));
        // Dot-stuff and terminate the data here. `--no-data-fixup` makes swaks send it unchanged.
        let mut wire = Vec::new();
        for line in message.with_final_newline().split_inclusive(|byte| *byte == b'\n') {
            wire.extend_from_slice(if line.starts_with(b".") { b"." } else { b"" });
            wire.extend_from_slice(line);
        }
        wire.extend_from_slice(b".");
        fs::write(&path, &wire)?;
        let data = format!("@{}", path.display());
        let words = ["--protocol", "LMTP", "--server", &address, "--from", "s@example.net", "--to", &both];
        let output = run_ok("swaks", &[&words[..], &["--no-data-fixup", "--data", &data]].concat(), TIMEOUT)?
            .combined_output();
        // LMTP replies once per recipient (RFC 2033 §4.2).
        let dot = output.find(" -> .").or_else(|| output.find("\n.\n")).unwrap_or(0);
        let answers = output.get(dot..).unwrap_or_default().matches("<-  250").count();
        assert!(answers >= 2, "{output}");
    }
    for account in [0, 1] {
        let mut imap = server.imap(account)?;
        imap.select("INBOX")?;
        let fetched = imap.uid_fetch("1:*", "(UID BODY.PEEK[])")?;
        assert_eq!(fetched.len(), messages.len());
        for (message, one) in messages.iter().zip(&fetched) {
            let stored = one.body().unwrap_or_default();
            let same = equals_ignoring_trace(stored, &message.with_final_newline());
            assert!(
                same,
                "message {}, {:?}: {}",
                message.number,
                message.kind,
                String::from_utf8_lossy(stored)
            );
        }
    }
    Ok(())
}

#[test]
fn swaks_gets_550_for_an_unknown_user() -> anyhow::Result<()> {
    let Some(server) = server_for(&["swaks"], Setup::from_environment())? else { return Ok(()) };
    let address = server.ports().lmtp.to_string();
    let words = [
        "--protocol",
        "LMTP",
        "--server",
        &address,
        "--from",
        "s@example.net",
        "--to",
        "nobody-here@example.org",
    ];
    let ran = run("swaks", &words, TIMEOUT)?;
    assert!(!ran.status.success());
    assert!(ran.combined_output().contains("<** 550"), "{}", ran.combined_output());
    Ok(())
}
