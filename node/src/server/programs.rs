//! Finds the operator's programs that this process could not run.
//!
//! A node runs them all as `node.run_as`, while Dovecot often ran them as root. A quota warning or a spam report that
//! fails is seen by nobody, so the checks must find it beforehand.

use std::path::{Path, PathBuf};

use config::Config;
use nfs_compat::{DiskFs, EntryKind, Fs as _};
use nix::sys::stat::SFlag;
use nix::unistd::{AccessFlags, eaccess};

use crate::integrations::programs::script_fault;

/// The kernel reads this much of a file to find its format.
const HEAD_BYTES: usize = 256;
const SYSTEM_DIRECTORIES: [&str; 4] = ["/bin", "/sbin", "/usr/bin", "/usr/sbin"];

pub(crate) struct Unusable {
    pub(crate) key: &'static str,
    pub(crate) why: String,
}

impl std::fmt::Display for Unusable {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}: {}", self.key, self.why)
    }
}

/// All of them.
pub(crate) fn unusable(config: &Config) -> Vec<Unusable> {
    at_login(config).into_iter().chain(for_mail(config)).collect()
}

/// Those without which nobody can log in.
pub(super) fn at_login(config: &Config) -> Vec<Unusable> {
    config.auth.post_login.iter().filter_map(|entry| of_command("auth.post_login", &entry.command)).collect()
}

/// Those of quota warnings and of Sieve.
pub(super) fn for_mail(config: &Config) -> Vec<Unusable> {
    let sieve = &config.sieve;
    let mut found = Vec::new();
    found.extend(config.quota.warning.iter().filter_map(|entry| of_command("quota.warning", &entry.command)));
    found.extend(sieve.program.iter().filter_map(|entry| of_command("sieve.program", &entry.command)));
    found.extend(sieve.imap.iter().filter_map(|entry| of_command("sieve.imap", &entry.command)));

    for (key, directory) in [
        ("sieve.pipe_dir", &sieve.pipe_dir),
        ("sieve.filter_dir", &sieve.filter_dir),
        ("sieve.execute_dir", &sieve.execute_dir),
    ] {
        let faults = directory.iter().flat_map(|directory| faults_in(directory));
        found.extend(faults.map(|why| Unusable { key, why }));
    }

    // Several thresholds usually share a program.
    found.dedup_by(|one, other| (one.key, &one.why) == (other.key, &other.why));
    found
}

fn of_command(key: &'static str, command: &[String]) -> Option<Unusable> {
    Some(Unusable { key, why: fault(command.first()?.as_ref())? })
}

/// Each executable file counts as a program, unless the directory is the system's.
fn faults_in(directory: &Path) -> Vec<String> {
    match eaccess(directory, AccessFlags::X_OK) {
        // A distribution's default names a directory that nothing has created.
        Err(nix::Error::ENOENT) => return Vec::new(),
        Err(error) => return vec![denied(directory, error)],
        Ok(()) if SYSTEM_DIRECTORIES.iter().any(|system| directory == Path::new(system)) => {
            return Vec::new();
        }
        Ok(()) => {}
    }

    let is_program = |path: &PathBuf| {
        let mode = nix::sys::stat::stat(path).map_or(0, |found| found.st_mode);
        mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits() && mode & 0o111 != 0
    };
    let entries = DiskFs::new().read_dir(directory).unwrap_or_default();
    let paths = entries.into_iter().map(|entry| directory.join(entry.name));
    paths.filter(is_program).filter_map(|path| fault(&path)).collect()
}

fn fault(program: &Path) -> Option<String> {
    let fs = DiskFs::new();
    let name = program.display();
    match (fs.metadata(program), eaccess(program, AccessFlags::X_OK)) {
        (Err(error), _) => return Some(error.to_string()),
        (Ok(found), _) if found.kind != EntryKind::File => return Some(format!("{name} is not a file")),
        (Ok(_), Err(error)) => return Some(denied(program, error)),
        (Ok(_), Ok(())) => {}
    }
    if let Some(fault) = script_fault(program) {
        return Some(format!("{name} {fault}"));
    }

    // A script's interpreter must read it, and a file that cannot be read may be a script.
    let mut head = [0; HEAD_BYTES];
    let length = match fs.open(program).and_then(|file| file.read_at(&mut head, 0)) {
        Ok(length) => length,
        Err(_) => return Some(format!("the user that the node runs as cannot read {name}")),
    };
    let head = String::from_utf8_lossy(&head[..length]);
    let interpreter = head.lines().next()?.strip_prefix("#!")?.split_whitespace().next()?;
    let error = eaccess(interpreter, AccessFlags::X_OK).err()?;
    Some(format!("{name} needs {interpreter}: {}", error.desc()))
}

fn denied(path: &Path, error: nix::Error) -> String {
    format!("the user that the node runs as cannot use {}: {}", path.display(), error.desc())
}
