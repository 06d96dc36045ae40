//! Gives back the room of removed messages in files that others share.
//!
//! A file in which nothing is left goes. One that is mostly room is written anew without what was removed: the rest stays where it was, with holes
//! between, and the new file takes the name of the old one. So no base changes, and whoever is reading goes on in the old file.
//!
//! Invariants
//! - A message that was removed is left out once nobody can be reading it (L-UN): `before_unix_s` says when that was.
//! - A number that is ahead of the clock stays taken until the clock has passed it: it would be given again.
//! - A file is left alone if any of its messages cannot be read, or if a later epoch wrote it.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use nfs_compat::{Error, File, Result};

use super::shelves::Shelf;
use super::writer::{FileHeader, temporary_of};
use super::{ALONE, At, Dbox, FILE_BYTES_MAX, Files, METADATA_BYTES, STORAGE};
use crate::dovecot::Place;
use crate::dovecot::dbox::metadata::{self, MAGIC};
use crate::dovecot::dbox::{HEADER_BYTES, read_at};
use crate::format::lock;

/// Less than this is not worth a look at the whole account, or a new file.
pub(super) const ROOM_MIN: u64 = 1 << 20;
/// Files written anew at a time: the account waits meanwhile.
pub(super) const REWRITTEN_AT_ONCE: usize = 4;
/// Files removed at a time.
pub(super) const REMOVED_AT_ONCE: usize = 2000;

/// Where a message's octets begin, and how many there are.
pub(super) type Range = (u64, u64);

/// Messages that left since the account was opened, by what their files are called.
#[derive(Default)]
pub(super) struct Removed<Name> {
    since_unix_s: Option<i64>,
    /// The first look in each life of an owner finds what left in those before.
    has_looked: bool,
    /// The last look did not come to its end.
    has_more: bool,
    octets: u64,
    /// With the time: somebody may be reading them.
    lately: Vec<(i64, Name, Range)>,
}

impl<Name: Clone + Default> Removed<Name> {
    /// The first look is due whether or not any has left.
    pub(super) fn unfinished() -> Self {
        Self { has_more: true, ..Self::default() }
    }

    pub(super) fn begin(&mut self, now_unix_s: i64) {
        self.since_unix_s.get_or_insert(now_unix_s);
    }

    pub(super) fn note(&mut self, now_unix_s: i64, file: Name, place: &Place) {
        self.octets += place.stored;
        self.lately.push((now_unix_s, file, (place.offset, place.stored)));
    }

    /// The next look is due. No earlier owner removed anything after `quiet_unix_s`.
    pub(super) fn hasten(&mut self, quiet_unix_s: i64) {
        self.since_unix_s = self.since_unix_s.map(|since| since.min(quiet_unix_s));
        self.has_more = true;
    }

    /// Those that have to stay; `None`: there is nothing to be done yet.
    pub(super) fn look(&mut self, before_unix_s: i64) -> Option<Vec<(Name, Range)>> {
        let may_read = |(left, ..): &(i64, Name, Range)| *left >= before_unix_s;
        let gone: u64 = self.lately.iter().filter(|left| !may_read(left)).map(|(.., (_, size))| size).sum();
        let is_settled = self.since_unix_s.is_some_and(|since| since < before_unix_s);
        let is_due = self.has_more || (gone > 0 && (!self.has_looked || self.octets >= ROOM_MIN));
        if !is_settled || !is_due {
            return None;
        }
        self.has_looked = true;
        // Until it has come to its end.
        self.has_more = true;
        self.lately.retain(may_read);
        self.octets = self.lately.iter().map(|(.., (_, size))| size).sum();
        Some(self.lately.iter().map(|(_, file, range)| (file.clone(), *range)).collect())
    }

    /// `is_done`: that is all there is to do for now.
    pub(super) fn end_look(&mut self, is_done: bool) {
        self.has_more = !is_done;
    }
}

/// One look at all shelves.
struct Look {
    /// What stays, by the numbers of files.
    kept: HashMap<u32, Vec<Range>>,
    before_unix_s: i64,
    /// Octets that were given back.
    room: u64,
    removed: usize,
    rewritten: usize,
    /// Whether that is all there is to do for now.
    is_done: bool,
    /// Of the last file that could not be purged.
    failure: Option<Error>,
}

/// What came of a look that an operator asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    pub octets: u64,
    /// Of messages that left so lately that somebody may be reading them.
    pub waiting_octets: u64,
    /// No file was looked at: any may have something that left lately, under an earlier owner.
    pub is_early: bool,
}

/// What became of a file.
pub(super) enum Purged {
    AsItWas,
    Removed(u64),
    Rewritten(u64),
}

impl Dbox {
    /// Looks now, whatever was removed, and at the file that is being written, too. No earlier owner removed anything after
    /// `quiet_unix_s`. A few files are done at a time: there may be more as long as something is freed.
    pub fn purge_now(
        &self,
        before_unix_s: i64,
        quiet_unix_s: i64,
        all: &dyn Fn() -> Vec<Arc<str>>,
    ) -> Result<Freed> {
        lock(&self.removed).hasten(quiet_unix_s);
        let current = lock(&self.writer).current();
        current.into_iter().for_each(|number| lock(&self.writer).close(number));
        let look = self.look_at_shelves(before_unix_s, all)?;
        let waiting_octets = lock(&self.removed).octets;
        match look {
            Some(Look { room: 0, failure: Some(error), .. }) => Err(error),
            Some(look) => Ok(Freed { octets: look.room, waiting_octets, is_early: false }),
            None => Ok(Freed { octets: 0, waiting_octets, is_early: true }),
        }
    }

    pub(super) fn give_back(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<u64> {
        Ok(self.look_at_shelves(before_unix_s, all)?.map_or(0, |look| look.room))
    }

    /// `None`: it is not the time for it.
    fn look_at_shelves(&self, before_unix_s: i64, all: &dyn Fn() -> Vec<Arc<str>>) -> Result<Option<Look>> {
        // What is in the files and in no record yet is no room.
        if lock(&self.found).is_searched {
            return Ok(None);
        }
        let Some(lately) = lock(&self.removed).look(before_unix_s) else { return Ok(None) };
        let all = all();
        let mut kept: HashMap<u32, Vec<Range>> = HashMap::new();
        lately.into_iter().for_each(|(number, range)| kept.entry(number).or_default().push(range));
        for base in &all {
            if let At::Written(number, reference) = self.at(base) {
                kept.entry(number).or_default().push((reference.place.offset, reference.place.stored));
            }
        }
        let mut look =
            Look { kept, before_unix_s, room: 0, removed: 0, rewritten: 0, is_done: true, failure: None };
        for shelf in self.shelves.at_home()? {
            let names = self.purge_shelf(&shelf, &mut look)?;
            self.hold_unknown(&shelf.directory, &names, &all)?;
        }
        *lock(&self.last) = None;
        // Last, so that room at home is given back while that volume is not mounted.
        for shelf in self.shelves.away()? {
            self.purge_shelf(&shelf, &mut look)?;
        }
        lock(&self.removed).end_look(look.is_done);
        Ok(Some(look))
    }

    /// Returns the names that were there.
    fn purge_shelf(&self, shelf: &Shelf, look: &mut Look) -> Result<Vec<String>> {
        let names = self.shelves.names(shelf)?;
        for name in &names {
            let number = self.number_of(name);
            let Some(number) = number.filter(|number| lock(&self.writer).current() != Some(*number)) else {
                continue;
            };
            if i64::from(number) >= look.before_unix_s {
                look.is_done &= look.kept.contains_key(&number);
                continue;
            }
            if look.rewritten == REWRITTEN_AT_ONCE || look.removed == REMOVED_AT_ONCE {
                look.is_done = false;
                break;
            }
            match self.purge_file(shelf, name, look.kept.get(&number).cloned().unwrap_or_default()) {
                Ok(Purged::AsItWas) => {}
                Ok(Purged::Removed(octets)) => {
                    look.removed += 1;
                    look.room += octets;
                }
                Ok(Purged::Rewritten(octets)) => {
                    look.rewritten += 1;
                    look.room += octets;
                }
                // The others give back theirs all the same.
                Err(error) => {
                    look.is_done = false;
                    tracing::warn!(%error, "removed messages still take room in this file");
                    look.failure = Some(error);
                }
            }
        }
        self.remove_temporaries(&shelf.directory, &names)?;
        Ok(names)
    }

    fn purge_file(&self, shelf: &Shelf, name: &str, mut kept: Vec<Range>) -> Result<Purged> {
        let path = &shelf.directory.join(name);
        kept.sort_unstable();
        kept.dedup();
        let taken: u64 = kept.iter().map(|(_, size)| size + HEADER_BYTES).sum();
        // Most files are full of messages that are there: those need no look.
        if taken > FILE_BYTES_MAX / 2 || (!kept.is_empty() && self.files == Files::OfOne) {
            return Ok(Purged::AsItWas);
        }
        let length = self.fs.metadata(path)?.length;
        if !kept.is_empty() && (length.saturating_sub(taken) < ROOM_MIN || taken > length / 2) {
            return Ok(Purged::AsItWas);
        }
        let file = self.fs.open(path)?;
        let epoch = lock(&self.writer).epoch();
        let Some(header) = FileHeader::read(&*file)?.filter(|header| header.epoch <= epoch) else {
            return Ok(Purged::AsItWas);
        };
        if kept.is_empty() {
            self.fs.unlink(path)?;
            // Only here is it known whose the empty file is that has kept the number taken.
            let written = self.root.join(STORAGE).join(name);
            if shelf.number > 0 && self.fs.metadata(&written).is_ok_and(|left| left.length == 0) {
                self.fs.unlink(&written)?;
            }
            return Ok(Purged::Removed(length));
        }
        let room = length.saturating_sub(taken).saturating_sub(u64::from(header.purged));
        if room < ROOM_MIN {
            return Ok(Purged::AsItWas);
        }
        let Some(records) = records(&*file, &kept)? else { return Ok(Purged::AsItWas) };
        let left: u64 = records.iter().map(|(_, size)| size).sum();
        // The file ends where its last message does.
        let end = records.last().map_or(0, |(offset, size)| offset + size);
        let purged = u32::try_from(end.saturating_sub(left)).unwrap_or(u32::MAX);
        self.write_anew(path, &*file, FileHeader { purged, ..header }, &records)?;
        Ok(Purged::Rewritten(room))
    }

    fn write_anew(&self, path: &Path, old: &dyn File, header: FileHeader, records: &[Range]) -> Result<()> {
        let line = header.line();
        self.replace(path, &|new| {
            new.write_at(line.as_bytes(), 0)?;
            let mut end = line.len() as u64;
            for (offset, size) in records {
                // Dovecot's own repair takes a message for one only at the beginning of a line.
                if *offset > end {
                    new.write_at(b"\n", offset - 1)?;
                }
                copy_range(old, new, *offset, *size)?;
                end = offset + size;
            }
            Ok(())
        })
    }

    /// Puts a file that is filled so in the place of another.
    pub(super) fn replace(&self, path: &Path, fill: &dyn Fn(&dyn File) -> Result<()>) -> Result<()> {
        let directory = path.parent().unwrap_or(path);
        let (temporary, new) = lock(&self.writer).create(directory)?;
        let written = fill(&*new).and_then(|()| new.sync());
        drop(new);
        let renamed = written.and_then(|()| self.fs.rename(&temporary, path));
        if renamed.is_err() {
            // What stays is swept under a later epoch.
            drop(self.fs.unlink(&temporary));
        }
        renamed?;
        self.fs.sync_dir(directory)
    }

    /// Files that a crash kept from getting their name, or from losing it.
    pub(super) fn remove_temporaries(&self, directory: &Path, names: &[String]) -> Result<()> {
        let epoch = lock(&self.writer).epoch();
        for name in names.iter().filter(|name| temporary_of(name).is_some_and(|made| made < epoch)) {
            match self.fs.unlink(&directory.join(name)) {
                Err(error) if !error.is_not_found() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Files of one message that is none.
    fn hold_unknown(&self, directory: &Path, names: &[String], all: &[Arc<str>]) -> Result<()> {
        let alone: Vec<_> = names.iter().filter(|name| name.starts_with(ALONE)).collect();
        if alone.is_empty() {
            return Ok(());
        }
        let known: HashSet<String> = all.iter().map(|base| Self::alone(base)).collect();
        for name in alone.into_iter().filter(|name| !known.contains(*name)) {
            // From where an owner can bring it back.
            self.hold.take(&directory.join(name), name, lock(&self.removed).since_unix_s.unwrap_or(0))?;
        }
        Ok(())
    }
}

/// Where these messages begin and end, with what stands before and behind their octets. `None`: one cannot be read.
pub(super) fn records(file: &dyn File, kept: &[Range]) -> Result<Option<Vec<Range>>> {
    let mut records = Vec::with_capacity(kept.len());
    for (offset, size) in kept {
        let behind = read_at(file, offset + size, METADATA_BYTES)?;
        let length = behind.strip_prefix(MAGIC).and_then(|text| metadata::parse(text).1);
        let Some(length) = length else { return Ok(None) };
        let length = HEADER_BYTES + size + (MAGIC.len() + length) as u64;
        records.push((offset - HEADER_BYTES, length));
    }
    Ok(Some(records))
}

fn copy_range(from: &dyn File, to: &dyn File, offset: u64, size: u64) -> Result<()> {
    const COPY_BYTES: u64 = 1 << 20;
    let mut copied = 0;
    while copied < size {
        let length = usize::try_from((size - copied).min(COPY_BYTES)).unwrap_or(usize::MAX);
        let octets = read_at(from, offset + copied, length)?;
        if octets.is_empty() {
            break;
        }
        to.write_at(&octets, offset + copied)?;
        copied += octets.len() as u64;
    }
    Ok(())
}
