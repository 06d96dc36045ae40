//! Dovecot 2.4 for the tests, beside the 2.3 that is installed: Debian 13's, with all that it needs down to the C library.
//!
//! Invariants
//! - Nothing is installed, and the machine's apt learns nothing: it runs with lists, sources and a status of our own.
//! - Packages come from where the machine has its Debian from, and are signed with Debian's keys.
//! - What is there is whole: it was unpacked elsewhere and got its name when it was complete.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::cargo::target_directory;
use crate::packages::is_root_on_debian;

const SUITE: &str = "trixie";
/// `util-linux` has `setpriv`, with which the tests give up root once these programs stand in the place of the machine's.
const PACKAGES: [&str; 2] = ["dovecot-imapd", "util-linux"];
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
/// Below `target`, where `node/tests/commands/old_server.rs` looks for it.
const UNPACKED: &str = "dovecot-2.4";

/// Only root could start it. Without it the tests skip loudly, or fail where all are wanted.
pub(crate) fn unpack_if_possible(root: &Path) -> Result<()> {
    let unpacked = target_directory(root).join(UNPACKED);
    if !is_root_on_debian() {
        println!("unpacking Dovecot 2.4 needs root on Debian; the tests that use it will be skipped");
        return Ok(());
    }
    if !unpacked.exists() {
        let making = target_directory(root).join(format!("{UNPACKED}.making"));
        if making.exists() {
            fs::remove_dir_all(&making)?;
        }
        download(&making)?;
        extract(&making, &unpacked)?;
    }
    println!("Dovecot 2.4 is in {}", unpacked.display());
    Ok(())
}

/// Unpacks the packages in `making/archives` as `unpacked`, and removes `making`.
pub(crate) fn extract(making: &Path, unpacked: &Path) -> Result<()> {
    for archive in fs::read_dir(making.join("archives"))? {
        let archive = archive?.path();
        if archive.extension().is_some_and(|extension| extension == "deb") {
            output(Command::new("dpkg-deb").arg("--extract").arg(archive).arg(making.join("root")))?;
        }
    }
    fs::rename(making.join("root"), unpacked)?;
    Ok(fs::remove_dir_all(making)?)
}

/// Into `archives` there. An apt that takes nothing to be installed fetches all that the packages depend on.
fn download(directory: &Path) -> Result<()> {
    for empty in ["lists/partial", "archives/partial", "parts"] {
        fs::create_dir_all(directory.join(empty))?;
    }
    fs::write(directory.join("status"), "")?;
    fs::write(
        directory.join("sources.list"),
        format!("deb [signed-by={KEYS} target=Packages] {} {SUITE} main\n", mirror()?),
    )?;
    // The machine's hooks would tell its services of our lists; apt's own user may not get as far as our directory.
    let config = format!(
        "#clear APT::Update;\nAPT::Sandbox::User \"root\";\nDir::State \"{at}\";\nDir::State::status \"{at}/status\";\n\
         Dir::Cache \"{at}\";\nDir::Etc::sourcelist \"{at}/sources.list\";\nDir::Etc::sourceparts \"{at}/parts\";\n",
        at = directory.display()
    );
    fs::write(directory.join("apt.conf"), config)?;
    let apt_get = |words: &[&str]| {
        output(Command::new("apt-get").arg("-qq").arg("-c").arg(directory.join("apt.conf")).args(words))
    };
    apt_get(&["update", "--error-on=any"])?;
    apt_get(&[&["install", "--download-only", "--no-install-recommends"][..], &PACKAGES].concat()).map(drop)
}

/// Where the machine's own release comes from.
fn mirror() -> Result<String> {
    let system = fs::read_to_string("/etc/os-release")?;
    let release = system.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let wanted = format!("Release: {}", release.context("this Debian's release has no name")?);
    let question =
        ["indextargets", "--no-release-info", "--format", "$(REPO_URI)", &wanted, "Component: main"];
    let sources = output(Command::new("apt-get").args(question))?;
    Ok(sources.lines().next().context("apt has no source for this Debian's release")?.to_owned())
}

fn output(command: &mut Command) -> Result<String> {
    let ran = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(ran.status.success(), "{command:?} failed ({})", ran.status);
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}
