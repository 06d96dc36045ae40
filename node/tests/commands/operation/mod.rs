//! Edges, the sandbox, Lua, the management API, webhooks and monitoring.

mod api;
mod edge;
mod keep_alive;
mod lua;
mod metric_types;
mod monitoring;
mod sandbox;
mod secret_files;
mod verdict;
mod webhooks;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::fixtures::node::{CliOutput, ROOST};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn output(command: &mut Command) -> CliOutput {
    command.output().unwrap().into()
}

fn curl(words: &[&str]) -> String {
    output(Command::new("curl").args(["-sSkg", "--noproxy", "*"]).args(words)).ok()
}

/// A directory that qualification installs below `target`.
fn installed(name: &str) -> Option<PathBuf> {
    let path = Path::new(ROOST).ancestors().nth(2).unwrap().join(name);
    if !path.exists() {
        testkit::skip_unsupported(&format!("{name} is not installed; `cargo xtask qualify` installs it"));
    }
    path.exists().then_some(path)
}

/// Writes `NAME.pem` and `NAME.key`, for a certificate with a lifetime of 90 days.
fn certificate(name: &Path, days_left: u32) {
    const DAY: Duration = Duration::from_secs(86_400);

    let mut params = rcgen::CertificateParams::new(["x".to_owned()]).unwrap();
    params.not_after = (SystemTime::now() + DAY * days_left).into();
    params.not_before = params.not_after - DAY * 90;

    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let path = |extension| format!("{}.{extension}", name.display());
    std::fs::write(path("key"), key.serialize_pem()).unwrap();
    std::fs::write(path("pem"), params.self_signed(&key).unwrap().pem()).unwrap();
}

fn has_landlock() -> bool {
    let is_there =
        roost::sandbox::Confinement::of(&Default::default()) != roost::sandbox::Confinement::NoLandlock;
    if !is_there {
        testkit::skip_unsupported("the kernel has no Landlock");
    }
    is_there
}
