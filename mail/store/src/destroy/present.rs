//! Proves for each message in an account's former place that its present store has it, or that it was removed.
//!
//! A message keeps its file's name through moves, flag changes and the hold, and a dbox file keeps its offsets. So the
//! two sides are compared by name and length, wherever the files lie. The bytes were compared when they were copied.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::auxiliary::{is_dbox_name, is_in_hold};
use nfs_compat::{EntryKind, Fs, IfPresent as _, Result};

use super::{Descend, Unproven, stays_behind, walk};
use crate::dovecot::may_be_mail;
use crate::format::adopted::Reference;
use crate::format::dbox::Dbox;
use crate::format::maildir::base_epoch;

/// A listing misses a file that a client moves meanwhile.
const LISTINGS_MAX: usize = 5;

/// What the account's owner says about messages that the present store lacks. It gives the bases of all live and
/// retained messages.
#[derive(Clone, Copy)]
pub enum Removals<'a> {
    /// There is no owner, or it may have taken a file that the copy lacks for one that another program has removed.
    Unknown,
    /// The account has just moved. A message that has left its mailbox since is still in the hold.
    BeforeMove(&'a [Arc<str>]),
    /// The account has been served since it moved.
    SinceMove(&'a [Arc<str>]),
}

pub struct PresentStore<'a> {
    places: &'a [PathBuf],
    former: &'a Path,
    removals: Removals<'a>,
    /// The length that each file must have, by [`key`].
    needed: HashMap<String, u64>,
    /// The greatest length that was found, likewise.
    found: RefCell<HashMap<String, u64>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileRole {
    /// A Maildir message outside the hold.
    InMailbox,
    /// A dbox file, or a message that is staged or in the hold.
    Unlisted,
    /// Only its contents tell whether it is an mbox file.
    Unknown,
    Auxiliary,
}

struct FormerFile {
    path: PathBuf,
    role: FileRole,
    length: u64,
}

impl<'a> PresentStore<'a> {
    /// `places` are the directories from which the account is served. `former` does not count, even inside one.
    pub fn new(places: &'a [PathBuf], former: &'a Path, removals: Removals<'a>) -> Self {
        let bases = match removals {
            Removals::Unknown => &[],
            Removals::BeforeMove(bases) | Removals::SinceMove(bases) => bases,
        };

        let mut needed = HashMap::new();
        for base in bases {
            let Some(Reference { extent, .. }) = Reference::of(base) else {
                needed.insert(base.to_string(), 1);
                continue;
            };
            let end = needed.entry(key(Path::new(&*extent.file))).or_default();
            *end = (extent.offset + extent.stored).max(*end);
            needed.insert(Dbox::standalone_name(base), 1);
        }
        Self { places, former, removals, needed, found: RefCell::default() }
    }

    pub(super) fn find_unproven(&self, fs: &dyn Fs, directory: &Path) -> Result<Option<Unproven>> {
        let mut open = Vec::new();
        walk(fs, directory, &mut |path, entry| {
            let role = role_of(path);
            if entry.kind == EntryKind::File
                && role != FileRole::Auxiliary
                && let Some(found) = fs.metadata(path).if_present()?
            {
                open.push(FormerFile { path: path.to_owned(), role, length: found.length });
            }
            Ok(if stays_behind(&entry.name) { Descend::No } else { Descend::Yes })
        })?;

        open.retain(|file| !self.covers(file));
        for _ in 0..LISTINGS_MAX {
            if open.is_empty() {
                break;
            }
            self.list(fs)?;
            open.retain(|file| !self.covers(file));
        }

        for FormerFile { path, role, .. } in open {
            if role != FileRole::Unknown || may_be_mail(&fs.open(&path)?.into())? {
                return Ok(Some(Unproven(path)));
            }
        }
        Ok(None)
    }

    fn covers(&self, file: &FormerFile) -> bool {
        let key = key(&file.path);
        let is_judged = match (self.removals, file.role) {
            (Removals::Unknown, _) | (_, FileRole::Unknown | FileRole::Auxiliary) => false,
            (Removals::BeforeMove(_), role) => role == FileRole::Unlisted,
            (Removals::SinceMove(_), _) => true,
        };

        let needed = if is_judged { self.needed.get(&key).copied().unwrap_or(0) } else { file.length };
        self.found.borrow().get(&key).copied().unwrap_or(0) >= needed.min(file.length)
    }

    fn list(&self, fs: &dyn Fs) -> Result<()> {
        let mut found = self.found.borrow_mut();
        for place in self.places {
            walk(fs, place, &mut |path, entry| {
                if entry.kind == EntryKind::File
                    && role_of(path) != FileRole::Auxiliary
                    && let Some(metadata) = fs.metadata(path).if_present()?
                {
                    let length = found.entry(key(path)).or_default();
                    *length = metadata.length.max(*length);
                }
                Ok(if path == self.former || stays_behind(&entry.name) { Descend::No } else { Descend::Yes })
            })?;
        }
        Ok(())
    }
}

/// The name without its flags. Each mailbox of Dovecot's sdbox numbers its files from 1.
fn key(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let base = name.split(':').next().unwrap_or_default();
    match path.parent().filter(|directory| directory.ends_with("dbox-Mails")).and_then(Path::parent) {
        Some(mailbox) => format!("{}/{base}", mailbox.file_name().unwrap_or_default().display()),
        None => base.to_owned(),
    }
}

fn role_of(path: &Path) -> FileRole {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let directory = path.parent().unwrap_or(path);

    if is_in_hold(path) || is_dbox_name(&name) {
        FileRole::Unlisted
    } else if directory.ends_with("cur") || directory.ends_with("new") {
        FileRole::InMailbox
    } else if directory.ends_with("tmp") {
        if base_epoch(&name).is_some() { FileRole::Unlisted } else { FileRole::Auxiliary }
    } else if path.iter().any(|level| level == ".roost") || name.starts_with("dovecot") {
        FileRole::Auxiliary
    } else {
        FileRole::Unknown
    }
}
