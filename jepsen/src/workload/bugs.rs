//! Checks that the suite can detect real bugs. It enables one bug in a server built with the `seeded-bugs`
//! feature, and runs suitable workloads and faults until a checker reports it.
//!
//! A control run without a bug comes first, to show that later violations are caused by the bug.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use testkit::wait;

/// Time allowed to detect each bug.
const FOUND_WITHIN: Duration = Duration::from_secs(600);
const SHOWN_MAX: usize = 200;
/// Exit code of a run that was skipped for lack of privileges.
const SKIPPED: i32 = 77;

const SET: &str = "set: account ";
const UID: &str = "uid: account ";
const FLAGS: &str = "flags: account ";
const POP3: &str = "pop3: account ";

/// A seeded bug and the test that should detect it.
#[derive(Clone, Copy, Debug)]
pub struct Bug {
    pub name: &'static str,
    /// The `jepsen` arguments of the test. A run takes longer than `--seconds`, because it also heals and
    /// reads.
    arguments: &'static str,
    /// An output line that starts with one of these prefixes means that the bug was detected.
    signs: &'static [&'static str],
}

/// The control run, which combines the workloads and faults of all [`BUGS`].
const CONTROL: [Bug; 1] = [Bug {
    name: "",
    arguments: "site --seconds 40 --lease 3s --nemeses kill,bounce,kill-all,stop,cut,flap --workloads deliver,uid,flags,pop3 \
           --accounts 8",
    signs: &[SET, UID, FLAGS, POP3],
}];

/// The bugs tested without NFS. The account counts matter: if each account changes often, a node soon notices
/// that it cannot commit witnesses.
pub const BUGS: [Bug; 4] = [
    Bug {
        name: "ack-before-witness",
        arguments: "site --seconds 40 --lease 3s --nemeses kill,bounce,kill-all,stop,cut --workloads deliver,uid,flags,pop3 \
               --accounts 4",
        signs: &[SET, FLAGS, POP3],
    },
    Bug {
        name: "epoch-check",
        arguments: "site --seconds 40 --lease 3s --nemeses stop,cut,flap --workloads deliver,uid,flags,pop3 --accounts 4",
        signs: &[SET, UID, FLAGS, POP3],
    },
    Bug {
        name: "uid-reuse",
        arguments: "site --seconds 40 --lease 3s --nemeses kill,bounce,kill-all --workloads deliver,uid,flags,pop3 --accounts 4",
        signs: &[UID],
    },
    Bug {
        name: "lease-ignored",
        // Use many readers, because a reader blocks on an account whose owner is across the partition.
        arguments: "site --seconds 40 --lease 3s --nemeses cut --workloads deliver,flags,uid,uid,uid,uid,uid --accounts 12",
        signs: &[FLAGS, UID],
    },
];

/// Bugs that trust NFS semantics too much. Each has its own control run with the same arguments.
pub const NFS_BUGS: [Bug; 4] = [
    Bug {
        name: "skip-the-hash",
        // A client cache cannot shorten a journal that is opened by name. Only data loss on the server can.
        arguments: "rollback --vers 4.2 --loss snapshot --lease 10s --accounts 4",
        signs: &["a1 shows ", "a2 shows ", "a3 shows "],
    },
    Bug {
        name: "trust-readdir",
        // A file that moves between two directory listings can be missing from both.
        arguments: "nfs --vers 4.2 --seconds 40 --lease 10s --nemeses renames --workloads deliver,uid,uid,uid --accounts 2",
        signs: &[SET],
    },
    Bug {
        name: "trust-flock",
        // NFSv4 revokes the locks of a client that is silent for longer than its lease.
        arguments: "nfs --vers 4.2 --seconds 60 --lease 3s --nemeses client-pause --workloads deliver,deliver,deliver,uid,flags \
               --accounts 6",
        signs: &[SET, UID, FLAGS],
    },
    Bug { name: "trust-o-excl", arguments: "newcomers --vers 3 --lease 10s", signs: &[SET, UID] },
];

/// One bug for each check of the operator test. Each has its own control run with the same arguments.
pub const OPERATOR_BUGS: [Bug; 4] = [
    Bug {
        name: "delete-unseen",
        arguments: "operator --steps 10 --actions add,delete,cut",
        signs: &["lost: "],
    },
    Bug {
        name: "inherit-mail",
        arguments: "operator --steps 10 --actions add,delete,recreate",
        signs: &["exposed: "],
    },
    Bug {
        name: "hold-ignored",
        arguments: "operator --steps 6 --actions add,hold-and-delete,cut",
        signs: &["held: "],
    },
    Bug {
        name: "peers-ignored",
        arguments: "operator --steps 10 --actions add,cut,audit-cut",
        signs: &["verdict: "],
    },
];

/// Which bugs are tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    Site,
    Nfs,
    Operator,
}

#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    pub only: Option<String>,
    pub family: Family,
    /// Adds a line for each bug to this file.
    pub list: Option<PathBuf>,
}

/// How and when a bug was detected.
#[derive(Clone, Debug)]
struct BugDetection {
    seed: u64,
    runs: u64,
    after: Duration,
    what: String,
}

/// Tests each bug. The error lists the bugs that were not detected.
pub fn run(options: &Options) -> anyhow::Result<()> {
    let server = std::env::var_os("ROOST_BUGGY_BIN").map(PathBuf::from);
    let server = server.context(
        "set ROOST_BUGGY_BIN to a binary built with `cargo build -p roost --features seeded-bugs`",
    )?;
    let server =
        server.canonicalize().with_context(|| format!("ROOST_BUGGY_BIN names {}", server.display()))?;
    let all = match options.family {
        Family::Site => BUGS,
        Family::Nfs => NFS_BUGS,
        Family::Operator => OPERATOR_BUGS,
    };
    let bugs: Vec<Bug> =
        all.into_iter().filter(|bug| options.only.as_ref().is_none_or(|only| only == bug.name)).collect();
    if bugs.is_empty() {
        bail!("unknown bug; choose one of {}", all.map(|bug| bug.name).join(", "));
    }
    for look in if options.family == Family::Site { &CONTROL } else { bugs.as_slice() } {
        let line = control(&server, *look, options.seed)?;
        report_line(&line, options)?;
    }
    let mut missed = Vec::new();
    for bug in bugs {
        let line = match detect(&server, bug, options.seed)? {
            Some(BugDetection { seed, runs, after, what }) => {
                format!(
                    "{}: found after {:.0} s in run {runs}, seed {seed}: {what}",
                    bug.name,
                    after.as_secs_f64()
                )
            }
            None => {
                missed.push(bug.name);
                format!(
                    "{}: NOT FOUND within {} s, from seed {}",
                    bug.name,
                    FOUND_WITHIN.as_secs(),
                    options.seed
                )
            }
        };
        report_line(&line, options)?;
    }
    if !missed.is_empty() {
        bail!("the suite did not detect {}", missed.join(", "));
    }
    Ok(())
}

fn report_line(line: &str, options: &Options) -> anyhow::Result<()> {
    println!("{line}");
    let Some(list) = &options.list else { return Ok(()) };
    let before = fs::read_to_string(list).unwrap_or_default();
    Ok(fs::write(list, format!("{before}{line}\n"))?)
}

/// Runs a test with no bug enabled. Slow recovery does not fail this control run.
fn control(server: &Path, look: Bug, seed: u64) -> anyhow::Result<String> {
    let (status, output) = run_once(server, Bug { name: "", ..look }, seed, FOUND_WITHIN)?;
    if let Some(what) = finding(&output, look.signs) {
        bail!("the control run with seed {seed} found a violation with no bug enabled: {what}\n{output}");
    }
    let is_over = status.is_some_and(|status| status.success()) || output.contains("verdict=");
    if status.is_none() || !is_over {
        bail!("the control run with seed {seed} did not reach a verdict:\n{output}");
    }
    let of =
        if look.name.is_empty() { String::new() } else { format!(", where {} is looked for", look.name) };
    Ok(format!("without a bug{of}: no rule is broken, seed {seed}"))
}

fn detect(server: &Path, bug: Bug, seed: u64) -> anyhow::Result<Option<BugDetection>> {
    let started = Instant::now();
    for (runs, seed) in (1..).zip(seed..) {
        let left = FOUND_WITHIN.saturating_sub(started.elapsed());
        if left.is_zero() {
            return Ok(None);
        }
        let (_, output) = run_once(server, bug, seed, left)?;
        if let Some(what) = finding(&output, bug.signs) {
            return Ok(Some(BugDetection { seed, runs, after: started.elapsed(), what }));
        }
    }
    Ok(None)
}

/// Returns the first output line that starts with one of `signs`.
fn finding(output: &str, signs: &[&str]) -> Option<String> {
    let is_one = |line: &&str| signs.iter().any(|sign| line.starts_with(sign));
    let found = output.lines().map(|line| line.trim().trim_start_matches("Error: ")).find(is_one)?;
    Some(found.chars().take(SHOWN_MAX).collect())
}

/// Runs the test once and returns its exit status and output. The status is `None` after a timeout.
fn run_once(
    server: &Path,
    bug: Bug,
    seed: u64,
    timeout: Duration,
) -> anyhow::Result<(Option<ExitStatus>, String)> {
    let dir = tempfile::tempdir()?;
    let said = dir.path().join("said");
    let file = File::create(&said)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(bug.arguments.split_whitespace()).args(["--seed", &seed.to_string()]);
    command.env("ROOST_BIN", server).env_remove("ROOST_SEEDED_BUG");
    // Redirect the artifacts of a failing run to a directory that is deleted afterwards.
    command.env("TMPDIR", dir.path());
    if !bug.name.is_empty() {
        command.env("ROOST_SEEDED_BUG", bug.name);
    }
    let mut child = command
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .spawn()
        .with_context(|| format!("jepsen {}", bug.arguments))?;
    let ended = wait::until(timeout, || child.try_wait().transpose()).transpose()?;
    if ended.is_none() {
        // The child's descendants die with it.
        child.kill()?;
        let _reaped = child.wait();
    }
    let output = String::from_utf8_lossy(&fs::read(&said)?).into_owned();
    if ended.and_then(|status| status.code()) == Some(SKIPPED) {
        bail!("{}", output.trim());
    }
    Ok((ended, output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_violations_of_the_expected_rules_are_findings() {
        let output = "seed=1 ok\nliveness: late\n  uid: account 3: INBOX: UIDNEXT fell\n";
        assert_eq!(finding(output, &[SET, UID]).as_deref(), Some("uid: account 3: INBOX: UIDNEXT fell"));
        assert_eq!(finding(output, &[SET]), None);
        assert_eq!(finding("Error: a1 shows ada\n", &["a1 shows "]).as_deref(), Some("a1 shows ada"));
    }
}
