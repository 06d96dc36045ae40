//! Unpacks programs of Debian 13 for the tests, alongside those that are installed. All their dependencies are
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
const KEYS: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

pub(crate) struct Bundle {
    /// Under `target`, where the tests expect it.
    directory: &'static str,
    packages: &'static [&'static str],
}

/// `util-linux` provides `setpriv`, which the tests use to drop root after switching to the unpacked tree's
/// programs.
pub(crate) const DOVECOT: Bundle = Bundle {
    directory: "dovecot-2.4",
    packages: &[
        "dovecot-imapd",
        "dovecot-lmtpd",
        "dovecot-managesieved",
        "dovecot-pgsql",
        "dovecot-ldap",
        "util-linux",
    ],
};
pub(crate) const JMAP_APPLICATIONS: Bundle =
    Bundle { directory: "jmap-applications", packages: &["aerc", "meli"] };

/// Does nothing unless run as root on Debian. The tests then report a skip, or fail under `ROOST_TESTS=require`.
pub(crate) fn unpack_if_possible(root: &Path, Bundle { directory, packages }: &Bundle) -> Result<()> {
    let unpacked = target_directory(root).join(directory);
    if !is_root_on_debian() {
        println!("unpacking {directory} needs root on Debian; the tests that use it will be skipped");
        return Ok(());
    }
    if !packages.iter().all(|name| unpacked.join("usr/share/doc").join(name).exists()) {
        let making = target_directory(root).join(format!("{directory}.making"));
        [&making, &unpacked].into_iter().filter(|old| old.exists()).try_for_each(fs::remove_dir_all)?;
        download(&making, packages)?;
        extract(&making, &unpacked)?;
    }
    println!("{directory} is in {}", unpacked.display());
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
fn download(directory: &Path, packages: &[&str]) -> Result<()> {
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
    apt_get(&[&["install", "--download-only", "--no-install-recommends"][..], packages].concat()).map(drop)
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
