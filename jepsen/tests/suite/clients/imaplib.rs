//! Tests Python's imaplib with a script of everyday mail client operations.

use std::time::Duration;

use jepsen::external::{run_ok, server_for};
use jepsen::server::{Setup, password, user};

#[test]
fn imaplib_completes_a_typical_session() -> anyhow::Result<()> {
    let Some(server) = server_for(&["python3"], Setup::from_environment())? else { return Ok(()) };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/clients/imaplib_session.py");
    let port = server.ports().imap.port().to_string();
    let ran =
        run_ok("python3", &[script, "127.0.0.1", &port, &user(0), &password(0)], Duration::from_secs(120))?;
    assert!(ran.combined_output().contains("done"), "{}", ran.combined_output());
    Ok(())
}
