//! Runs each target in `fuzz/` under libFuzzer.
//!
//! The compiler's coverage instrumentation is stable, so this needs neither nightly Rust nor cargo-fuzz. It uses no sanitizer.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::cargo;
use crate::runner::{Job, Lane};

pub(super) const PREFIX: &str = "fuzz/";
/// The targets check their own, lower limits. These only end an input that hangs or runs away.
const LIMITS: [&str; 3] = ["-max_total_time=120", "-timeout=60", "-rss_limit_mb=4096"];
const RUSTFLAGS: &str = "--cfg fuzzing -C debug-assertions -C opt-level=1 -C passes=sancov-module \
    -C llvm-args=-sanitizer-coverage-level=3 -C llvm-args=-sanitizer-coverage-inline-8bit-counters \
    -C llvm-args=-sanitizer-coverage-pc-table -C llvm-args=-sanitizer-coverage-trace-compares";

fn directory(root: &Path) -> PathBuf {
    cargo::target_directory(root).join("fuzz")
}

/// New inputs go to a corpus below `target`, and a failing one beside it.
pub(super) fn jobs(root: &Path) -> Result<Vec<Job>> {
    let directory = directory(root);
    let programs = directory.join(host(root)?).join("release");

    let mut jobs = Vec::new();
    for file in fs::read_dir(root.join("fuzz/fuzz_targets")).context("cannot list the fuzz targets")? {
        let file = file?.path();
        let target = file.file_stem().unwrap_or_default().to_string_lossy();
        let corpus = directory.join("corpus").join(&*target);
        fs::create_dir_all(&corpus).with_context(|| format!("cannot create {}", corpus.display()))?;

        let failures = format!("-artifact_prefix={}-", corpus.display());
        let corpora =
            [corpus, root.join("fuzz/corpus").join(&*target)].map(|path| path.display().to_string());
        let arguments = LIMITS.into_iter().chain(["-verbosity=0", "-print_final_stats=1", &failures]);
        let arguments = arguments.chain(corpora.iter().map(String::as_str));

        let name = format!("{PREFIX}{target}");
        let command = format!("cargo xtask qualify {name}");
        jobs.push(Job::new(&name, Lane::Compute, programs.join(&*target), arguments, root, command));
    }
    jobs.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(jobs)
}

pub(super) fn build(root: &Path) -> Result<()> {
    // The targets are a workspace of their own, and must use the product's versions of the libraries.
    let workspace = root.join("fuzz");
    fs::copy(root.join("Cargo.lock"), workspace.join("Cargo.lock")).context("cannot copy Cargo.lock")?;

    // With an explicit target, build scripts are not instrumented.
    let status = cargo::command(&workspace, &["build", "--release", "--bins", "--target", &host(root)?])
        .env("CARGO_TARGET_DIR", directory(root))
        .env("RUSTFLAGS", RUSTFLAGS)
        .status();
    ensure!(status.context("cannot run cargo")?.success(), "cannot build the fuzz targets");
    Ok(())
}

fn host(root: &Path) -> Result<String> {
    let version = cargo::output(root, &["-vV"])?;
    let host = version.lines().find_map(|line| line.strip_prefix("host: "));
    host.map(str::to_owned).context("cargo does not name its host")
}
