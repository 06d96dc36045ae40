//! Unpacks Debian 13's Dovecot 2.4 for the tests, alongside the installed 2.3. All its dependencies are
//! included, down to the C library.
//!
//! Invariants:
//! - Nothing is installed, and the system's apt state is unchanged: apt runs with private lists, sources and
//!   status.
//! - Packages come from the machine's Debian mirror and are verified with Debian's keys.
//! - The unpacked tree is complete, because it is built under a temporary name and then renamed.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::cargo::target_directory;
use crate::packages::is_root_on_debian;

const SUITE: &str = "trixie";
/// `util-linux` provides `setpriv`, which the tests use to drop root after switching to the unpacked tree's
/// programs.
const PACKAGES: [&str; 6] =
    ["dovecot-imapd", "dovecot-lmtpd", "dovecot-managesieved", "dovecot-pgsql", "dovecot-ldap", "util-linux"];
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
/// The directory under `target` where `node/tests/commands/fixtures/old_server.rs` expects the tree.
const UNPACKED: &str = "dovecot-2.4";

/// Does nothing unless run as root on Debian, because only root can start this Dovecot. Without it, the tests
/// report a skip, or fail under `ROOST_TESTS=require`.
pub(crate) fn unpack_if_possible(root: &Path) -> Result<()> {
    let unpacked = target_directory(root).join(UNPACKED);
    if !is_root_on_debian() {
        println!("unpacking Dovecot 2.4 needs root on Debian; the tests that use it will be skipped");
        return Ok(());
    }
    if !PACKAGES.iter().all(|name| unpacked.join("usr/share/doc").join(name).exists()) {
        let making = target_directory(root).join(format!("{UNPACKED}.making"));
        [&making, &unpacked].into_iter().filter(|old| old.exists()).try_for_each(fs::remove_dir_all)?;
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

/// Downloads the packages into `directory/archives`. An empty status file makes apt fetch every dependency.
fn download(directory: &Path) -> Result<()> {
    for empty in ["lists/partial", "archives/partial", "parts"] {
        fs::create_dir_all(directory.join(empty))?;
    }
    fs::write(directory.join("status"), "")?;
    fs::write(
        directory.join("sources.list"),
        format!("deb [signed-by={KEYS} target=Packages] {} {SUITE} main\n", mirror()?),
    )?;
    // Clear the update hooks, which would notify system services of the private lists. Download as root,
    // because apt's sandbox user may not be able to reach the directory.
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

/// The URL of the mirror that this machine uses for its own Debian release.
fn mirror() -> Result<String> {
    let system = fs::read_to_string("/etc/os-release")?;
    let release = system.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    let wanted = format!("Release: {}", release.context("/etc/os-release has no VERSION_CODENAME")?);
    let question =
        ["indextargets", "--no-release-info", "--format", "$(REPO_URI)", &wanted, "Component: main"];
    let sources = output(Command::new("apt-get").args(question))?;
    Ok(sources.lines().next().context("apt has no source for this Debian release")?.to_owned())
}

pub(crate) fn output(command: &mut Command) -> Result<String> {
    let ran = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(ran.status.success(), "{command:?} failed ({})", ran.status);
    Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
}
