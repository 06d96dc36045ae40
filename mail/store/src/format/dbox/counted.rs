//! A note of how far this site's operations had counted when an owner began. It is read when the journal is lost: a message that an earlier
//! owner wrote, and whose entry is of a later operation, was never one.
//!
//! Invariants
//! - What it says stays true, also when it is written late. So it can be missing, garbled or old: then more is found than ever counted.
//! - It speaks only of owners since whom the journal was whole. Of others there can be messages that counted, and were not found yet.
//! - No owner writes messages beside the note of a later epoch, as one would whose coordination service was put back further than its volume.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use model::{Dot, EntryId, Epoch, SiteId};
use nfs_compat::{Result, publish};

use super::Dbox;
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
            self.raise(dot.rid().incarnation(), dot.seq());
        }
    }

    fn raise(&mut self, incarnation: u32, seq: u64) {
        let last = self.last.entry(incarnation).or_default();
        *last = seq.max(*last);
    }

    fn lacks(&self, dot: Dot) -> bool {
        let incarnation = dot.rid().incarnation();
        // What was imported has the dot of nobody.
        let is_own = dot.rid().site() == self.site && incarnation > 0;
        is_own && self.last.get(&incarnation).is_none_or(|last| dot.seq() > *last)
    }
}

/// A line with a hash of the rest; one with the site and the epochs; one for each incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Note {
    /// The owners that it speaks of, up to the one who wrote it. Between two of these a journal was lost.
    epochs: Vec<Range<Epoch>>,
    counted: Counted,
}

impl Note {
    /// Whether this entry, in a file that was written under that epoch, is known never to have counted.
    pub(super) fn disowns(&self, written: Epoch, entry: EntryId) -> bool {
        self.epochs.iter().any(|epochs| epochs.contains(&written)) && self.counted.lacks(entry.creation())
    }

    fn epoch(&self) -> Option<Epoch> {
        self.epochs.last().map(|epochs| epochs.end)
    }

    /// That of the owner of `epoch`.
    fn next(before: Option<Self>, epoch: Epoch, mut counted: Counted, begins: bool) -> Self {
        let mut epochs = Vec::new();
        if let Some(before) = before.filter(|before| before.counted.site == counted.site) {
            // What had counted then stays so, also if the journal has forgotten it.
            before.counted.last.into_iter().for_each(|(incarnation, last)| counted.raise(incarnation, last));
            epochs = before.epochs;
        }
        match epochs.last_mut().filter(|_| !begins) {
            Some(last) => last.end = epoch,
            None => epochs.push(epoch..epoch),
        }
        Self { epochs, counted }
    }

    fn text(&self) -> String {
        let epochs = self.epochs.iter().map(|epochs| format!("{}-{}", epochs.start, epochs.end));
        let mut text = format!("{} {}\n", self.counted.site, epochs.collect::<Vec<_>>().join(","));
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
        let (site, epochs) = lines.next()??;
        let range = |text: &str| {
            let (start, end) = text.split_once('-')?;
            Some(Epoch::parse_hex(start)?..Epoch::parse_hex(end)?)
        };
        let last = lines.map(|line| Some((line?.0.parse().ok()?, line?.1.parse().ok()?)));
        let counted = Counted { site: SiteId::new(site.parse().ok()?)?, last: last.collect::<Option<_>>()? };
        Some(Self { epochs: epochs.split(',').map(range).collect::<Option<_>>()?, counted })
    }
}

impl Dbox {
    /// One that cannot be read says nothing.
    pub(super) fn read_counted(&self) -> Option<Note> {
        Note::parse(&self.fs.read(&self.root.join(COUNTED), BYTES_MAX).ok()?)
    }

    /// Mail stays readable on a volume that takes no writes.
    pub(super) fn write_counted(&self, counted: Option<&dyn Fn() -> Counted>, begins: bool) -> Result<()> {
        let epoch = lock(&self.writer).epoch();
        let mut before = self.read_counted();
        // Nor can one be gone on with after an owner who kept none.
        if before.take_if(|before| before.epoch() > Some(epoch) || counted.is_none()).is_some() {
            match self.fs.unlink(&self.root.join(COUNTED)).and_then(|()| self.fs.sync_dir(&self.root)) {
                Err(error) if !error.is_not_found() && !error.is_unwritable() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        let is_noted = before.as_ref().and_then(Note::epoch) == Some(epoch);
        let Some(counted) = counted.filter(|_| !is_noted && !lock(&self.found).is_searched) else {
            return Ok(());
        };
        let made = if before.is_none() { self.fs.create_dir_all(&self.root) } else { Ok(()) };
        let text = Note::next(before, epoch, counted(), begins).text();
        if let Err(error) = made.and_then(|()| publish(&*self.fs, &self.root, COUNTED, text.as_bytes())) {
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
        Note { epochs: vec![Epoch::new(1, 1)..Epoch::new(1, 2), Epoch::new(1, 3)..Epoch::new(1, 4)], counted }
    }

    #[test]
    fn only_what_an_earlier_owner_of_this_site_wrote_beyond_it_is_disowned() {
        let earlier = |entry| note().disowns(Epoch::new(1, 3), entry);
        assert!(earlier(entry(0, 5, 11)) && earlier(entry(0, 6, 1)));
        assert!(!earlier(entry(0, 5, 10)) && !earlier(entry(1, 6, 100)) && !earlier(entry(0, 0, 1)));
        assert!(!note().disowns(Epoch::new(1, 4), entry(0, 5, 11)));
    }

    #[test]
    fn nothing_is_said_of_owners_whose_journal_was_lost_and_what_was_known_before_stays() {
        let nothing = || Counted::of(SiteId::new(0).unwrap());
        let after_a_loss = Note::next(Some(note()), Epoch::new(1, 7), nothing(), true);
        let later = Note::next(Some(after_a_loss), Epoch::new(1, 9), nothing(), false);
        let disowning =
            |entry| (1..10).filter(|at| later.disowns(Epoch::new(1, *at), entry)).collect::<Vec<_>>();
        assert_eq!((disowning(entry(0, 5, 11)), disowning(entry(0, 5, 10))), (vec![1, 3, 7, 8], vec![]));
        let first = Note::next(None, Epoch::new(1, 7), nothing(), false);
        assert!(!first.disowns(Epoch::new(1, 6), entry(0, 5, 11)));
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
