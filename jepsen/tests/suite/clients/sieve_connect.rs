//! Tests uploading and downloading scripts with sieve-connect over TLS.

#![expect(clippy::disallowed_methods, reason = "black-box tests use sockets, files and clocks directly")]

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use jepsen::external::{ProgramOutput, is_roost, run_with, server_for};
use jepsen::server::{Server, Setup, password, user};

const TIMEOUT: Duration = Duration::from_secs(60);

fn sieve_connect(server: &Server, words: &[&str]) -> anyhow::Result<ProgramOutput> {
    let address = server.ports().managesieve;
    let mut command = Command::new("sieve-connect");
    command.args(["--server", &address.ip().to_string(), "--port", &address.port().to_string()]);
    command.args(["--user", &user(0), "--passwordfd", "0", "--nosslverify"]).args(words);
    run_with(&mut command, format!("{}\n", password(0)).as_bytes(), TIMEOUT)
}

#[test]
fn sieve_connect_stores_activates_and_fetches_a_script() -> anyhow::Result<()> {
    let Some(server) = server_for(&["sieve-connect"], Setup::from_environment())? else {
        return Ok(());
    };
    // Dovecot would need an extra package for ManageSieve.
    if !is_roost(&server) {
        return Ok(());
    }
    let path = |name: &str| server.dir().join(name).display().to_string();
    let done = |words: &[&str]| -> anyhow::Result<String> {
        let ran = sieve_connect(&server, words)?;
        ensure!(ran.status.success(), "{words:?}: {}", ran.combined_output());
        Ok(ran.combined_output())
    };
    let text =
        "require [\"fileinto\"];\nif header :contains \"subject\" \"list\" {\n  fileinto \"Lists\";\n}\n";
    fs::write(path("main.sieve"), text)?;
    done(&["--localsieve", &path("main.sieve"), "--remotesieve", "main", "--upload"])?;
    done(&["--remotesieve", "main", "--activate"])?;
    let listed = done(&["--list"])?;
    ensure!(listed.contains("main") && listed.contains("ACTIVE"), "{listed}");
    done(&["--remotesieve", "main", "--localsieve", &path("again.sieve"), "--download"])?;
    assert_eq!(fs::read_to_string(path("again.sieve"))?.replace("\r\n", "\n"), text);

    fs::write(path("bad.sieve"), "keep;\nfrobnicate;\n")?;
    let refused =
        sieve_connect(&server, &["--localsieve", &path("bad.sieve"), "--remotesieve", "bad", "--upload"])?;
    ensure!(refused.combined_output().contains("line 2"), "{}", refused.combined_output());
    ensure!(!done(&["--list"])?.contains("bad"), "a script with a mistake was stored");
    Ok(())
}
