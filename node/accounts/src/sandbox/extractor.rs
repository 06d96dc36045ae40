//! The sandbox of a program that extracts text. Strangers choose its input, so it is assumed to be taken over.
//!
//! Invariants:
//! - It reads only its input, its own file and the system's programs, and writes no file.
//! - It has no sockets, and cannot signal or inspect a process outside.
//! - If the kernel cannot enforce this, the program does not run.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::io::Seek as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context as _, Result, ensure};
use landlock::{
    ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, RulesetStatus, Scope,
    path_beneath_rules,
};
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::resource::{Resource, setrlimit};
use seccompiler::{SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompRule};

use crate::integrations::extractors::CANNOT_RUN;

const MEMORY_BYTES_MAX: u64 = 1 << 30;
const EXIT_CANNOT_RUN: u8 = 126;
/// Not all of `/usr`, because some systems keep mail and keys in `/usr/local`.
const SYSTEM: &str = "/bin /sbin /lib /lib64 /usr/bin /usr/sbin /usr/lib /usr/lib64 /usr/libexec /usr/share \
    /usr/local/bin /usr/local/lib /usr/local/libexec /usr/local/share /nix/store /etc/ld.so.cache /etc/fonts \
    /etc/localtime /etc/docx2txt.config /etc/catdocrc /var/cache/fontconfig /dev/urandom";

/// Calls that Landlock does not cover, or not in every version.
const FORBIDDEN: &[i64] = &[
    libc::SYS_socket,
    libc::SYS_socketpair,
    libc::SYS_io_uring_setup,
    libc::SYS_kill,
    libc::SYS_tkill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigqueueinfo,
    libc::SYS_rt_tgsigqueueinfo,
    libc::SYS_pidfd_open,
    libc::SYS_setsid,
    libc::SYS_setpgid,
    libc::SYS_unshare,
    libc::SYS_setpriority,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setscheduler,
    libc::SYS_sched_setattr,
    libc::SYS_keyctl,
    libc::SYS_add_key,
    libc::SYS_shmget,
    libc::SYS_memfd_create,
    libc::SYS_truncate,
    libc::SYS_utimensat,
    libc::SYS_fchownat,
    libc::SYS_fchmodat,
    libc::SYS_setxattr,
    libc::SYS_lsetxattr,
    libc::SYS_removexattr,
    libc::SYS_lremovexattr,
    // fchmodat2, setxattrat and removexattrat have these numbers on every architecture.
    452,
    463,
    466,
];
#[cfg(target_arch = "x86_64")]
const FORBIDDEN_OLD: &[i64] = &[
    libc::SYS_chmod,
    libc::SYS_chown,
    libc::SYS_lchown,
    libc::SYS_utime,
    libc::SYS_utimes,
    libc::SYS_futimesat,
];
#[cfg(not(target_arch = "x86_64"))]
const FORBIDDEN_OLD: &[i64] = &[];

/// Replaces this process by the command. Standard input has the file.
pub fn main(command: &[OsString]) -> ExitCode {
    let Err(error) = execute(command);
    // Only `roost config check` reads this.
    let _ = std::io::Write::write_all(&mut std::io::stderr(), format!("{error:#}").as_bytes());
    EXIT_CANNOT_RUN.into()
}

/// What a command has printed about a problem with the sandbox.
pub enum Obstacle {
    CannotRun(String),
    /// It seems to need a file. Only its words show that, because most programs fail on an empty file anyway.
    Complains(String),
}

/// Tries a command in this sandbox, with an empty file.
pub fn obstacle(command: &[String]) -> Option<Obstacle> {
    const COMPLAINTS: [&str; 3] = ["permission denied", "temporary file", "temp file"];

    let mut trial = Command::new("/proc/self/exe");
    trial
        .arg(crate::integrations::programs::EXTRACTOR_ARGUMENT)
        .args(command)
        .stdin(std::process::Stdio::null());
    let output = match trial.output() {
        Ok(output) => output,
        Err(error) => return Some(Obstacle::CannotRun(error.to_string())),
    };

    let said = String::from_utf8_lossy(&output.stderr).trim().replace(char::is_control, " ");
    if output.status.code().is_some_and(|code| CANNOT_RUN.contains(&code)) {
        return Some(Obstacle::CannotRun(said));
    }
    let is_complaint = COMPLAINTS.iter().any(|words| said.to_lowercase().contains(words));
    is_complaint.then_some(Obstacle::Complains(said))
}

fn execute(command: &[OsString]) -> Result<Infallible> {
    let (program, arguments) = command.split_first().context("no program was named")?;

    // Most formats need a file in which the program can seek.
    let mut input = File::from(memfd_create(c"attachment", MFdFlags::MFD_CLOEXEC)?);
    std::io::copy(&mut std::io::stdin(), &mut input)?;
    input.rewind()?;

    // This is best effort, because a unit's system call filter may forbid it.
    let _ = rustix::process::nice(19);
    restrict_files(program.as_ref())?;
    for (resource, limit) in
        [(Resource::RLIMIT_CORE, 0), (Resource::RLIMIT_FSIZE, 0), (Resource::RLIMIT_NOFILE, 256)]
    {
        setrlimit(resource, limit, limit)?;
    }
    restrict_calls()?;

    let mut command = Command::new(program);
    command.args(arguments).stdin(input).current_dir("/").env("LC_ALL", "C.UTF-8");
    setrlimit(Resource::RLIMIT_AS, MEMORY_BYTES_MAX, MEMORY_BYTES_MAX)?;
    Err(command.exec()).with_context(|| format!("cannot run {}", program.display()))
}

fn restrict_files(program: &Path) -> Result<()> {
    let readable = SYSTEM.split_whitespace().map(Path::new).chain([program]);
    let status = Ruleset::default()
        .handle_access(AccessFs::from_all(ABI::V5))?
        .scope(Scope::from_all(ABI::V6))?
        .create()?
        .add_rules(path_beneath_rules(readable, AccessFs::from_read(ABI::V5)))?
        .add_rules(path_beneath_rules(["/dev/null"], AccessFs::ReadFile | AccessFs::WriteFile))?
        .restrict_self()?;
    ensure!(status.ruleset != RulesetStatus::NotEnforced, "the kernel lacks Landlock (Linux 5.13)");
    Ok(())
}

fn restrict_calls() -> Result<()> {
    let mut rules: std::collections::BTreeMap<_, _> =
        FORBIDDEN.iter().chain(FORBIDDEN_OLD).map(|call| (*call, Vec::new())).collect();
    let names_other_process = SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Ne, 0)?;
    rules.insert(libc::SYS_prlimit64, vec![SeccompRule::new(vec![names_other_process])?]);
    Ok(seccompiler::apply_filter(&super::uids::refusing(rules)?)?)
}
