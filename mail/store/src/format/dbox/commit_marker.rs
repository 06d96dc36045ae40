//! The commit marker: a file that records this site's last committed operations at the time an owner started.
//!
//! The marker is read after journal loss. If an earlier owner wrote a body for an operation beyond the
//! marker, that operation was never committed and the body must not be recovered.
//!
//! Invariants:
//! - A marker stays true even if it is written late. If it is missing, corrupt or stale, the only effect is
//!   that uncommitted messages may be recovered.
//! - A marker covers only owners after which the journal stayed intact. Other owners may have committed
//!   messages that have not been recovered yet.
//! - An owner never writes messages while a marker from a later epoch exists. Such a marker appears if the
//!   coordination service is restored to an older state than the volume.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;

use model::{Dot, EntryId, Epoch, SiteId};
use nfs_compat::{Result, publish};

use super::Dbox;

/// The marker's file name in the store's root.
const MARKER_FILE: &str = "counted";
const BYTES_MAX: u64 = 16 << 20;

/// The last committed operation of each incarnation of one site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOps {
    site: SiteId,
    last: BTreeMap<u32, u64>,
}

impl CommittedOps {
    /// Creates an empty set for `site`.
    pub fn of(site: SiteId) -> Self {
        Self { site, last: BTreeMap::new() }
    }

    /// Marks `dot` and its predecessors as committed. Ignores operations of other sites.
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
        // Imported entries have incarnation 0, which belongs to no replica.
        let is_own = dot.rid().site() == self.site && incarnation > 0;
        is_own && self.last.get(&incarnation).is_none_or(|last| dot.seq() > *last)
    }
}

/// The marker's contents. Layout: a line with the hash of the rest, a line with the site and epoch ranges,
/// then one line per incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CommitMarker {
    /// The covered epochs, ending at the writer's. A gap between two ranges marks a journal loss.
    epochs: Vec<Range<Epoch>>,
    committed: CommittedOps,
}

impl CommitMarker {
    /// True if `entry`, found in a file from epoch `written`, is known to be uncommitted.
    pub(super) fn is_uncommitted(&self, written: Epoch, entry: EntryId) -> bool {
        self.epochs.iter().any(|epochs| epochs.contains(&written)) && self.committed.lacks(entry.creation())
    }

    fn epoch(&self) -> Option<Epoch> {
        self.epochs.last().map(|epochs| epochs.end)
    }

    /// Builds the marker for the owner of `epoch` from the previous marker.
    fn next(before: Option<Self>, epoch: Epoch, mut committed: CommittedOps, begins: bool) -> Self {
        let mut epochs = Vec::new();
        if let Some(before) = before.filter(|before| before.committed.site == committed.site) {
            // Committed operations stay committed, even if the journal has lost them.
            for (incarnation, last) in before.committed.last {
                committed.raise(incarnation, last);
            }
            epochs = before.epochs;
        }

        if !begins && let Some(last) = epochs.last_mut() {
            last.end = epoch;
        } else {
            epochs.push(epoch..epoch);
        }
        Self { epochs, committed }
    }

    fn text(&self) -> String {
        let epochs = self.epochs.iter().map(|epochs| format!("{}-{}", epochs.start, epochs.end));
        let mut text = format!("{} {}\n", self.committed.site, epochs.collect::<Vec<_>>().join(","));
        for (incarnation, last) in &self.committed.last {
            // Writing to a `String` cannot fail.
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
        let committed =
            CommittedOps { site: SiteId::new(site.parse().ok()?)?, last: last.collect::<Option<_>>()? };
        Some(Self { epochs: epochs.split(',').map(range).collect::<Option<_>>()?, committed })
    }
}

impl Dbox {
    /// Returns `None` if the marker is missing, unreadable or corrupt.
    pub(super) fn read_marker(&self) -> Option<CommitMarker> {
        CommitMarker::parse(&self.fs.read(&self.root.join(MARKER_FILE), BYTES_MAX).ok()?)
    }

    /// Updates the marker. Tolerates an unwritable volume, so that mail stays readable.
    pub(super) fn update_marker(
        &self,
        counted: Option<&dyn Fn() -> CommittedOps>,
        begins: bool,
    ) -> Result<()> {
        let epoch = self.writer.lock().epoch();
        let mut before = self.read_marker();
        // Remove a marker from a later epoch. Also remove it if this owner keeps none, because the next owner
        // could not safely extend it.
        if before.take_if(|before| before.epoch() > Some(epoch) || counted.is_none()).is_some() {
            match self
                .fs
                .unlink_auxiliary(&self.root.join(MARKER_FILE))
                .and_then(|()| self.fs.sync_dir(&self.root))
            {
                Err(error) if !error.is_not_found() && !error.is_unwritable() => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }

        let is_noted = before.as_ref().and_then(CommitMarker::epoch) == Some(epoch);
        let Some(counted) = counted else { return Ok(()) };
        if is_noted || self.rescan_state.lock().is_searched {
            return Ok(());
        }

        let made = if before.is_none() { self.fs.create_dir_all(&self.root) } else { Ok(()) };
        let text = CommitMarker::next(before, epoch, counted(), begins).text();
        if let Err(error) = made.and_then(|()| publish(&*self.fs, &self.root, MARKER_FILE, text.as_bytes())) {
            tracing::debug!(%error, "cannot write the commit marker; a journal loss could bring back uncommitted messages");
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

    fn note() -> CommitMarker {
        let mut committed = CommittedOps::of(SiteId::new(0).unwrap());
        [entry(0, 5, 10), entry(0, 5, 3), entry(1, 6, 99)]
            .iter()
            .for_each(|entry| committed.add(entry.creation()));
        CommitMarker {
            epochs: vec![Epoch::new(1, 1)..Epoch::new(1, 2), Epoch::new(1, 3)..Epoch::new(1, 4)],
            committed,
        }
    }

    #[test]
    fn only_later_local_entries_from_covered_epochs_are_uncommitted() {
        let earlier = |entry| note().is_uncommitted(Epoch::new(1, 3), entry);
        assert!(earlier(entry(0, 5, 11)) && earlier(entry(0, 6, 1)));
        assert!(!earlier(entry(0, 5, 10)) && !earlier(entry(1, 6, 100)) && !earlier(entry(0, 0, 1)));
        assert!(!note().is_uncommitted(Epoch::new(1, 4), entry(0, 5, 11)));
    }

    #[test]
    fn journal_loss_leaves_a_gap_and_keeps_earlier_ranges() {
        let nothing = || CommittedOps::of(SiteId::new(0).unwrap());
        let after_a_loss = CommitMarker::next(Some(note()), Epoch::new(1, 7), nothing(), true);
        let later = CommitMarker::next(Some(after_a_loss), Epoch::new(1, 9), nothing(), false);
        let disowning =
            |entry| (1..10).filter(|at| later.is_uncommitted(Epoch::new(1, *at), entry)).collect::<Vec<_>>();
        assert_eq!((disowning(entry(0, 5, 11)), disowning(entry(0, 5, 10))), (vec![1, 3, 7, 8], vec![]));
        let first = CommitMarker::next(None, Epoch::new(1, 7), nothing(), false);
        assert!(!first.is_uncommitted(Epoch::new(1, 6), entry(0, 5, 11)));
    }

    #[test]
    fn a_truncated_or_corrupt_marker_is_ignored() {
        let text = note().text().into_bytes();
        assert_eq!(CommitMarker::parse(&text), Some(note()));
        for at in 0..text.len() {
            let mut corrupt = text.clone();
            corrupt[at] ^= 1;
            assert_eq!(
                (CommitMarker::parse(&corrupt), CommitMarker::parse(&text[..at])),
                (None, None),
                "at {at}"
            );
        }
    }
}
