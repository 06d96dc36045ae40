//! A note of how far this site's operations had counted when an owner began. It is read when the journal is lost: a message that an earlier
//! owner wrote, and whose entry is of a later operation, was never one.
//!
//! Invariants
//! - What it says stays true, also when it is written late. So it can be missing, garbled or old: then more is found than ever counted.
//! - It is not written while messages are searched for: those counted, and are not known yet.
//! - No owner writes messages beside the note of a later epoch, as one would whose coordination service was put back further than its volume.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use model::{Dot, EntryId, Epoch, SiteId};
use nfs_compat::{ErrorKind, Result, publish};

use super::{Dbox, STORAGE};
use crate::format::lock;

/// Below the store's root.
const COUNTED: &str = "counted";
const BYTES_MAX: u64 = 16 << 20;

/// The last operation of each incarnation of one site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counted {
    site: SiteId,
    last: BTreeMap<u32, u64>,
}

impl Counted {
    /// Nothing yet.
    pub fn of(site: SiteId) -> Self {
        Self { site, last: BTreeMap::new() }
    }

    /// This operation has counted, and those before it. Other sites' are none of its business.
    pub fn add(&mut self, dot: Dot) {
        if dot.rid().site() == self.site {
            let last = self.last.entry(dot.rid().incarnation()).or_default();
            *last = dot.seq().max(*last);
        }
    }

    fn lacks(&self, dot: Dot) -> bool {
        let incarnation = dot.rid().incarnation();
        // What was imported has the dot of nobody.
        let is_own = dot.rid().site() == self.site && incarnation > 0;
        is_own && self.last.get(&incarnation).is_none_or(|last| dot.seq() > *last)
    }
}

/// A line with a hash of the rest; one with epoch and site; one for each incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Note {
    epoch: Epoch,
    counted: Counted,
}

impl Note {
    /// Whether this entry, in a file that was written under that epoch, is known never to have counted.
    pub(super) fn disowns(&self, written: Epoch, entry: EntryId) -> bool {
        written < self.epoch && self.counted.lacks(entry.creation())
    }

    fn text(&self) -> String {
        let mut text = format!("{} {}\n", self.epoch, self.counted.site);
        for (incarnation, last) in &self.counted.last {
            // A string takes everything.
            let _ = writeln!(text, "{incarnation} {last}");
        }
        format!("{}\n{text}", blake3::hash(text.as_bytes()))
    }

    fn parse(octets: &[u8]) -> Option<Self> {
        let (hash, text) = std::str::from_utf8(octets).ok()?.split_once('\n')?;
        (*hash == *blake3::hash(text.as_bytes()).to_hex()).then_some(())?;
        let mut lines = text.lines().map(|line| line.split_once(' '));
        let (epoch, site) = lines.next()??;
        let last = lines.map(|line| Some((line?.0.parse().ok()?, line?.1.parse().ok()?)));
        let counted = Counted { site: SiteId::new(site.parse().ok()?)?, last: last.collect::<Option<_>>()? };
        Some(Self { epoch: Epoch::parse_hex(epoch)?, counted })
    }
}

impl Dbox {
    pub(super) fn read_counted(&self) -> Result<Option<Note>> {
        match self.fs.read(&self.root.join(COUNTED), BYTES_MAX) {
            Err(error) if error.is_not_found() || error.kind == ErrorKind::Stale => Ok(None),
            octets => Ok(Note::parse(&octets?)),
        }
    }

    pub(super) fn write_counted(&self, counted: Option<&dyn Fn() -> Counted>) -> Result<()> {
        let epoch = lock(&self.writer).epoch();
        let noted = self.read_counted()?.map(|note| note.epoch);
        if noted > Some(epoch) {
            self.fs.unlink(&self.root.join(COUNTED))?;
            self.fs.sync_dir(&self.root)?;
        }
        let Some(counted) = counted.filter(|_| noted != Some(epoch) && !lock(&self.found).is_searched) else {
            return Ok(());
        };
        let note =
            || publish(&*self.fs, &self.root, COUNTED, Note { epoch, counted: counted() }.text().as_bytes());
        let written =
            self.fs.exists(&self.root.join(STORAGE)).and_then(|is_any| if is_any { note() } else { Ok(()) });
        // Mail stays readable on a volume that takes no writes.
        if let Err(error) = written {
            tracing::debug!(%error, "how far the journal counts is not noted");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use model::ReplicaId;

    use super::*;

    fn entry(slot: u8, incarnation: u32, seq: u64) -> EntryId {
        let replica = ReplicaId::new(SiteId::new(slot).unwrap(), incarnation);
        EntryId::new(Dot::new(replica, seq).unwrap(), 7)
    }

    fn note() -> Note {
        let mut counted = Counted::of(SiteId::new(0).unwrap());
        [entry(0, 5, 10), entry(0, 5, 3), entry(1, 6, 99)]
            .iter()
            .for_each(|entry| counted.add(entry.creation()));
        Note { epoch: Epoch::new(1, 4), counted }
    }

    #[test]
    fn only_what_an_earlier_owner_of_this_site_wrote_beyond_it_is_disowned() {
        let earlier = |entry| note().disowns(Epoch::new(1, 3), entry);
        assert!(earlier(entry(0, 5, 11)) && earlier(entry(0, 6, 1)));
        assert!(!earlier(entry(0, 5, 10)) && !earlier(entry(1, 6, 100)) && !earlier(entry(0, 0, 1)));
        assert!(!note().disowns(Epoch::new(1, 4), entry(0, 5, 11)));
    }

    #[test]
    fn a_note_that_is_cut_or_has_one_wrong_bit_says_nothing() {
        let text = note().text().into_bytes();
        assert_eq!(Note::parse(&text), Some(note()));
        for at in 0..text.len() {
            let mut garbled = text.clone();
            garbled[at] ^= 1;
            assert_eq!((Note::parse(&garbled), Note::parse(&text[..at])), (None, None), "at {at}");
        }
    }
}
