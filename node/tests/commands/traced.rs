//! Attaches strace to a running node, to record its system calls and to fail or kill it at a chosen call.
//!
//! Invariants:
//! - A fault is a hit only if the trace shows it on a file of an account or of a released store.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::node::{Node, eventually};
use super::old_server::has_tool;

const STRACE: &str = "/usr/bin/strace";
/// Part of the path of every account file and released store.
const MAIL: &str = "/example.org";
/// The system calls to trace. A `?` marks a call that some architectures lack.
const CALLS: &str = "pwrite64,fsync,fdatasync,fallocate,?rename,?renameat,renameat2,linkat,?unlink,unlinkat,?mkdir,mkdirat,\
                     utimensat,openat,pread64,getdents64";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `kill -9` before the call.
    Kill,
    /// The process dies during a write, and only the start of the data reaches the file.
    Torn,
    NoSpace,
    Io,
}

/// A system call and its ordinal among the calls of that name in its thread, which is how strace counts.
#[derive(Clone, Debug)]
pub(crate) struct SyscallStep {
    pub(crate) call: String,
    pub(crate) number: u32,
    changes: bool,
}

impl Fault {
    pub(crate) fn can_hit(self, step: &SyscallStep) -> bool {
        match self {
            Self::Kill => step.changes,
            Self::Torn => step.call == "pwrite64",
            Self::NoSpace => step.changes && !step.call.starts_with("unlink"),
            Self::Io => true,
        }
    }

    fn injected(self) -> &'static str {
        match self {
            Self::Kill => "signal=KILL",
            // Unlike SIGKILL, SIGALRM ends the process after the call completes, but before the caller sees
            // the result.
            Self::Torn => "signal=ALRM",
            Self::NoSpace => "error=ENOSPC",
            Self::Io => "error=EIO",
        }
    }
}

pub(crate) struct Traced {
    strace: Child,
    directory: PathBuf,
}

/// The trace lines of each thread.
pub(crate) struct Trace(Vec<Vec<String>>);

/// True if a node can be traced on this machine. Some kernels allow only root to attach.
pub(crate) fn is_possible() -> bool {
    let scope = fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope");
    let is_allowed = nix::unistd::geteuid().is_root() || !scope.is_ok_and(|scope| scope.trim() != "0");
    if !is_allowed {
        testkit::skip("only root may trace another process here");
    }
    is_allowed && has_tool(STRACE)
}

impl Traced {
    pub(crate) fn attach(node: &Node, fault: Option<(Fault, &SyscallStep)>) -> Self {
        let (directory, said) = (node.path("trace"), node.path("strace"));
        fs::create_dir(&directory).unwrap();
        let mut strace = Command::new(STRACE);
        strace.args(["-ff", "-y", "-s0", "-e", &format!("trace={CALLS}"), "-p", &node.pid().to_string()]);
        if let Some((fault, SyscallStep { call, number, .. })) = fault {
            strace.args(["-e", &format!("inject={call}:{}:when={number}", fault.injected())]);
        }
        strace.arg("-o").arg(directory.join("thread")).stderr(fs::File::create(&said).unwrap());
        let mut traced = Self { strace: strace.spawn().unwrap(), directory };
        eventually("strace is attached", || {
            let has_ended = traced.strace.try_wait().unwrap().is_some();
            let said = fs::read_to_string(&said).unwrap();
            let is_attached = said.contains(" attached");
            assert!(is_attached || !has_ended, "{said}");
            is_attached.then_some(())
        });
        traced
    }

    /// Stops tracing and returns the trace. If `is_dying`, waits for strace to record the node's death
    /// instead of detaching.
    pub(crate) fn finish(mut self, is_dying: bool) -> Trace {
        if !is_dying && self.strace.try_wait().unwrap().is_none() {
            kill(Pid::from_raw(i32::try_from(self.strace.id()).unwrap()), Signal::SIGTERM).unwrap();
        }
        eventually("strace has ended", || self.strace.try_wait().unwrap());
        let threads = fs::read_dir(&self.directory)
            .unwrap()
            .map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
        Trace(threads.map(|text| text.lines().map(str::to_owned).collect()).collect())
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

impl Trace {
    /// Returns the calls on mail files, in an order that does not depend on the threads.
    pub(crate) fn steps(&self) -> Vec<SyscallStep> {
        let mut steps = Vec::new();
        for thread in &self.0 {
            let mut counts: HashMap<&str, u32> = HashMap::new();
            for line in thread {
                let Some((call, _)) = line.split_once('(') else { continue };
                let number = *counts.entry(call).and_modify(|count| *count += 1).or_insert(1);
                let changes =
                    !["openat", "pread64", "getdents64"].contains(&call) || line.contains("O_CREAT");
                if line.contains(MAIL) {
                    steps.push(SyscallStep { call: call.to_owned(), number, changes });
                }
            }
        }
        steps.sort_by(|one, other| (&one.call, one.number).cmp(&(&other.call, other.number)));
        steps
    }

    /// Returns the fsync and fdatasync calls on paths that contain `part`.
    pub(crate) fn syncs_below(&self, part: &str) -> Vec<&String> {
        let is_sync = |line: &&String| line.starts_with("fsync(") || line.starts_with("fdatasync(");
        self.0.iter().flatten().filter(is_sync).filter(|line| line.contains(part)).collect()
    }

    /// True if a fault hit something other than mail, such as the node's state or passwd-file. Also true if
    /// strace detached during a call, whose outcome is then unknown.
    pub(crate) fn has_hit_elsewhere(&self) -> bool {
        self.0
            .iter()
            .flatten()
            .any(|line| line.contains("<detached") || line.ends_with("(INJECTED)") && !line.contains(MAIL))
    }

    /// Returns the trace line at which the fault hit a mail file, if it did.
    pub(crate) fn hit(&self, fault: Fault, step: &SyscallStep) -> Option<&str> {
        self.0.iter().find_map(|thread| {
            let calls =
                thread.iter().filter(|line| line.split_once('(').is_some_and(|(call, _)| call == step.call));
            let line = calls.clone().nth(step.number as usize - 1).filter(|line| line.contains(MAIL))?;
            let is_last = calls.count() == step.number as usize;
            let has_hit = match fault {
                Fault::Kill => line.ends_with("= ?"),
                Fault::Torn => {
                    is_last
                        && thread.iter().any(|line| line.starts_with("--- SIGALRM"))
                        && !line.ends_with("= ?")
                }
                Fault::NoSpace | Fault::Io => line.ends_with("(INJECTED)"),
            };
            has_hit.then_some(line.as_str())
        })
    }
}

/// Undoes a write except for the leading fraction `part`. `line` has the form
/// `pwrite64(3</path>, ""..., LENGTH, OFFSET) = LENGTH`.
pub(crate) fn tear(line: &str, part: f64) {
    let (path, rest) = line.split_once('<').unwrap().1.rsplit_once(">, \"\"..., ").unwrap();
    let (length, offset) = rest.split_once(')').unwrap().0.split_once(", ").unwrap();
    let [length, offset] = [length, offset].map(|number| number.parse::<u64>().unwrap());
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    let arrived = (length as f64 * part) as u64;
    if file.metadata().unwrap().len() == offset + length {
        file.set_len(offset + arrived).unwrap();
    } else {
        // Writes inside a file only ever fill holes, so zeros restore the old contents.
        file.write_all_at(&vec![0; (length - arrived) as usize], offset + arrived).unwrap();
    }
}
