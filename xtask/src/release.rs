//! Builds released commits, and records the fixtures of a new release for the `compat` crate.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::runner::Job;
use crate::{cargo, features};

const LIST: &str = "compat/releases.txt";

/// `cargo xtask release`: records the fixtures of a commit with its own binary, and adds it to the list.
/// Fixtures that exist are kept.
pub(crate) fn record(root: &Path, revision: &str) -> Result<()> {
    let commit = git(root, &["rev-parse", "--verify", "--short=7", &format!("{revision}^{{commit}}")])?;
    let fixtures = root.join("compat/releases").join(&commit);
    let binary = build(root, &commit)?;

    cargo::run(root, &["build", features::SELECT, "--package=compat"])?;
    let mut recorder = Command::new(cargo::target_directory(root).join("debug/compat"));
    let status = recorder.arg(binary).arg(&fixtures).status().context("cannot run the recorder")?;
    ensure!(status.success(), "cannot record the fixtures of {commit}");
    let list = fs::read_to_string(root.join(LIST))?;
    if !list.lines().any(|line| line == commit) {
        fs::write(root.join(LIST), format!("{list}{commit}\n"))?;
    }
    println!(
        "recorded {commit}; remove the `interface` of the release before, and its entries in compat/changes.txt. Then commit {LIST} and {}",
        fixtures.display()
    );
    Ok(())
}

/// Builds the last release if a job needs it, and gives those jobs its path.
pub(crate) fn provide_previous(root: &Path, jobs: &mut [Job]) -> Result<()> {
    for job in jobs.iter_mut().filter(|job| job.name.contains("::the_last_release_")) {
        let binary = build(root, &last_commit(root)?)?;
        job.environment.insert("ROOST_PREVIOUS_BIN".into(), binary.display().to_string());
    }
    Ok(())
}

fn last_commit(root: &Path) -> Result<String> {
    let list = fs::read_to_string(root.join(LIST)).with_context(|| format!("cannot read {LIST}"))?;
    let last = list.lines().map(str::trim).rfind(|line| !line.is_empty() && !line.starts_with('#'));
    last.map(str::to_owned).with_context(|| format!("{LIST} names no release"))
}

/// Returns the binary of a commit. It is built once, with the dev profile, and kept in `target/releases`.
fn build(root: &Path, commit: &str) -> Result<PathBuf> {
    let directory = cargo::target_directory(root).join("releases").join(commit);
    let (source, binary) = (directory.join("source"), directory.join("roost"));
    if binary.exists() {
        return Ok(binary);
    }
    println!("=== building release {commit}");
    fs::create_dir_all(&source)?;
    let archive = directory.join("source.tar");
    git(root, &["archive", "--output", &archive.to_string_lossy(), commit]).with_context(|| {
        format!("this clone lacks the released commit {commit}; try `git fetch --unshallow`")
    })?;
    let unpacked = Command::new("tar").arg("-xf").arg(&archive).current_dir(&source).status();
    ensure!(unpacked.context("cannot run tar")?.success(), "cannot unpack {}", archive.display());
    let built =
        cargo::command(&source, &["build", "--locked", "--package", "roost", "--target-dir", "target"])
            .envs([("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "false")])
            .status();
    ensure!(built.context("cannot run cargo")?.success(), "release {commit} does not build");
    fs::rename(source.join("target/debug/roost"), &binary)?;
    fs::remove_file(archive)?;
    fs::remove_dir_all(source)?;
    Ok(binary)
}

pub(crate) fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new("git").args(arguments).current_dir(root).output();
    let output = output.context("cannot run git")?;
    ensure!(
        output.status.success(),
        "`git {}` failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
