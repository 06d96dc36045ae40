//! Installs the Debian packages that provide the real clients for the tests.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

const LIST: &str = "xtask/debian-packages.txt";
/// They build the image and the RPM, and run containers.
const QUALIFICATION: [&str; 3] = ["buildah", "bubblewrap", "rpm"];

/// Installs missing packages if run as root on Debian. Otherwise lists them, or fails if skips are not
/// allowed.
pub(crate) fn install_if_possible(root: &Path) -> Result<()> {
    let missing = missing(&wanted(root)?)?;
    if missing.is_empty() {
        println!("all packages of {LIST} are installed");
        return Ok(());
    }
    if is_root_on_debian() {
        return apt(&missing);
    }
    if testkit::is_required() {
        bail!("these packages are missing, and installing them needs root on Debian: {}", missing.join(" "));
    }
    println!(
        "installing packages needs root on Debian; a test is skipped if it lacks one of these: {}",
        missing.join(" ")
    );
    Ok(())
}

/// `cargo xtask packages`.
pub(crate) fn install(root: &Path) -> Result<()> {
    let missing = missing(&wanted(root)?)?;
    if missing.is_empty() { Ok(()) } else { apt(&missing) }
}

/// Does nothing unless run as root on Debian.
pub(crate) fn install_for_qualification() -> Result<()> {
    let missing = missing(&QUALIFICATION.map(str::to_owned))?;
    if missing.is_empty() || !is_root_on_debian() { Ok(()) } else { apt(&missing) }
}

fn wanted(root: &Path) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(root.join(LIST)).with_context(|| format!("cannot read {LIST}"))?;
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    Ok(lines.filter(|line| !line.is_empty()).map(str::to_owned).collect())
}

fn missing(packages: &[String]) -> Result<Vec<String>> {
    let installed = |package: &String| {
        let query = Command::new("dpkg-query").args(["-W", "-f", "${Status}", package]).output();
        query.is_ok_and(|output| output.stdout.ends_with(b"ok installed"))
    };
    Ok(packages.iter().filter(|package| !installed(package)).cloned().collect())
}

pub(crate) fn is_root_on_debian() -> bool {
    let id = Command::new("id").arg("-u").output();
    id.is_ok_and(|output| output.stdout.trim_ascii() == b"0") && Path::new("/etc/debian_version").exists()
}

fn apt(packages: &[String]) -> Result<()> {
    println!("installing {}", packages.join(" "));
    apt_get(&["update", "-qq"])?;
    let mut arguments = vec!["install", "-y", "-qq", "--no-install-recommends"];
    arguments.extend(packages.iter().map(String::as_str));
    apt_get(&arguments)
}

pub(crate) fn apt_get(arguments: &[&str]) -> Result<()> {
    // `RUNLEVEL=1` keeps packages from starting their services. The tests start their own servers.
    let status = Command::new("apt-get")
        .args(arguments)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("RUNLEVEL", "1")
        .status()
        .context("cannot run apt-get")?;
    if !status.success() {
        bail!("apt-get {} failed ({status})", arguments.join(" "));
    }
    Ok(())
}
