//! Repairs problems found by a mailbox scan: invalid file names, and two files with the same base.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::{Fs, IfPresent as _, Result};

use super::filename;
use super::mailbox::{FileNameProblem, Mailbox, MaildirEntry};
use crate::format::hold::Hold;
use crate::heal::{DamageKind, Healed};

/// Repairs each problem and returns reports for the operator.
pub(super) fn repair_names(
    fs: &dyn Fs,
    hold: &Hold,
    mailbox: &mut Mailbox,
    error: Vec<FileNameProblem>,
    now_unix_us: u64,
) -> Result<Vec<Healed>> {
    let mut done = Vec::new();
    for (number, error) in error.into_iter().enumerate() {
        match error {
            FileNameProblem::BrokenName(path) => {
                let from = mailbox.directory.join(&path);
                let base = fresh_base(now_unix_us, number);
                let place = MaildirEntry { fresh: true, suffix: "".into(), known: None };
                fs.rename(&from, &mailbox.path_at(&base, &place))?;

                let renamed = format!("it is new/{base} now");
                done.push(Healed::new(
                    DamageKind::BrokenName,
                    from.display(),
                    "a file has a broken name",
                    renamed,
                ));
                mailbox.files.insert(base, place);
            }
            FileNameProblem::Twice { base, first, second } => {
                match resolve_duplicate(fs, mailbox, &base, &first, second, now_unix_us, number)? {
                    DuplicateNameOutcome::No => {}
                    DuplicateNameOutcome::Distinct(what) => done.push(what),
                    DuplicateNameOutcome::SameFile(other) => {
                        // Do not unlink it. Another owner may have removed the other name in the meantime.
                        hold.move_in(&other, &base, i64::try_from(now_unix_us / 1_000_000).unwrap_or(0))?;
                        let wrong = "one message has two names";
                        let removed = "this name is removed";
                        done.push(Healed::new(DamageKind::TwoFiles, other.display(), wrong, removed));
                    }
                }
            }
        }
    }
    Ok(done)
}

/// The result of resolving two names with the same base.
enum DuplicateNameOutcome {
    /// One of the names no longer exists.
    No,
    /// Both names link to the same file, and this one should be removed.
    SameFile(PathBuf),
    /// The files are distinct, and the second was renamed to become a new message.
    Distinct(Healed),
}

/// Resolves two names in `cur` that have the same base.
fn resolve_duplicate(
    fs: &dyn Fs,
    mailbox: &mut Mailbox,
    base: &Arc<str>,
    first: &MaildirEntry,
    second: MaildirEntry,
    now_unix_us: u64,
    number: usize,
) -> Result<DuplicateNameOutcome> {
    let kept = mailbox.path_at(base, first);
    let other = mailbox.path_at(base, &second);
    // A concurrent rename can show both names in a listing, although only one exists.
    let (Some(kept_at), Some(other_at)) = (inode_of(fs, &kept)?, inode_of(fs, &other)?) else {
        mailbox.scanned = None;
        return Ok(DuplicateNameOutcome::No);
    };
    if kept_at == other_at {
        return Ok(DuplicateNameOutcome::SameFile(other));
    }

    let new_base = fresh_base(now_unix_us, number);
    let place = MaildirEntry { known: None, ..second };
    fs.rename(&other, &mailbox.path_at(&new_base, &place))?;
    mailbox.files.insert(Arc::clone(&new_base), place);

    let done = format!("this one is renamed to {new_base}, and is a message of its own");
    let wrong = "two files have the name of one message";
    Ok(DuplicateNameOutcome::Distinct(Healed::new(DamageKind::TwoFiles, other.display(), wrong, done)))
}

fn inode_of(fs: &dyn Fs, path: &Path) -> Result<Option<u64>> {
    Ok(fs.metadata(path).if_present()?.map(|metadata| metadata.inode))
}

/// Generates a base that is not in Roost's format, so the file is treated as an external delivery.
fn fresh_base(now_unix_us: u64, number: usize) -> Arc<str> {
    let base = format!("{}.M{:06}N{number}.mended", now_unix_us / 1_000_000, now_unix_us % 1_000_000);
    debug_assert!(filename::read_own(&base).is_none());
    base.into()
}
