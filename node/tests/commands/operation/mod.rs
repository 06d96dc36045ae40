//! Edges, the sandbox, Lua, the management API, webhooks and monitoring.

mod api;
mod edge;
mod lua;
mod metric_types;
mod monitoring;
mod sandbox;
mod secret_files;
mod verdict;
mod webhooks;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::fixtures::node::{CliOutput, ROOST};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn output(command: &mut Command) -> CliOutput {
    command.output().unwrap().into()
}

fn curl(words: &[&str]) -> String {
    output(Command::new("curl").args(["-sSkg", "--noproxy", "*"]).args(words)).ok()
}

/// A directory that the soak installs below `target`.
fn installed(name: &str) -> Option<PathBuf> {
    let path = Path::new(ROOST).ancestors().nth(2).unwrap().join(name);
    if !path.exists() {
        testkit::skip_unsupported(&format!("{name} is not installed; `cargo xtask soak` installs it"));
    }
    path.exists().then_some(path)
}

/// Writes `NAME.pem` and `NAME.key`.
fn certificate(name: &Path, days: u32) {
    let script = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=x -days $1 -keyout $0.key -out $0.pem && chmod a+r $0.key";
    output(Command::new("sh").args(["-c", script]).arg(name).arg(days.to_string())).ok();
}

fn has_landlock() -> bool {
    let is_there =
        roost::sandbox::Confinement::of(&Default::default()) != roost::sandbox::Confinement::NoLandlock;
    if !is_there {
        testkit::skip_unsupported("the kernel has no Landlock");
    }
    is_there
}
