//! Tests IMAPClient and ImapFlow, which use the newer IMAP extensions.

use std::path::Path;
use std::time::Duration;

use jepsen::external::{run_ok, server_for};
use jepsen::server::{Setup, password, user};

/// Runs a script. `variable` tells its interpreter about `library`, a directory below `target`.
fn run(interpreter: &str, script: &str, variable: &str, library: &str) -> anyhow::Result<()> {
    let library = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(library);
    if !library.exists() {
        testkit::skip_unsupported(
            "the library is missing; `cargo xtask qualify` installs it with pip or npm",
        );
        return Ok(());
    }
    let Some(server) = server_for(&[interpreter], Setup::from_environment())? else { return Ok(()) };
    let (script, port) = (
        format!("{}/tests/suite/clients/{script}", env!("CARGO_MANIFEST_DIR")),
        server.ports().imap.port().to_string(),
    );
    run_ok(
        "env",
        &[&format!("{variable}={}", library.display()), interpreter, &script, &port, &user(0), &password(0)],
        Duration::from_secs(120),
    )
    .map(drop)
}

#[test]
#[ignore = "qualify: needs a library from PyPI"]
fn imapclient_uses_binary_previews_threads_and_utf8() -> anyhow::Result<()> {
    run("python3", "imapclient_session.py", "PYTHONPATH", "imapclient")
}

#[test]
#[ignore = "qualify: needs a library from npm"]
fn imapflow_uses_compression_binary_and_utf8() -> anyhow::Result<()> {
    run("node", "imapflow_session.cjs", "NODE_PATH", "imapflow/node_modules")
}
