//! What a site remembers about past removals beyond the replicated state: when mass removals happened
//! ([`crate::owner::ops::mass_removal`]), and how far back an undo is complete.
//!
//! Checkpoints store these notes, and replay adds the later ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use model::Stamp;
use serde::{Deserialize, Serialize};

/// Removals that lie this close together count as one. Every body outlasts its removal by as much (L-UN).
pub(crate) const WINDOW_MS: u64 = 300_000;

/// All times are UNIX milliseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct RemovalNotes {
    /// The times at which a mass removal was in progress.
    pub(crate) marks: BTreeSet<u64>,
    /// The latest removal of which this site can no longer restore everything.
    pub(crate) released_until: Option<u64>,
    /// When the recent expunges of other sites arrived here.
    #[serde(skip)]
    pub(crate) arrivals: BTreeMap<Stamp, u64>,
    /// The times of the last removals that count towards a mass removal. `None` before this owner's first.
    #[serde(skip)]
    pub(crate) counted: Option<VecDeque<u64>>,
}

impl RemovalNotes {
    pub(crate) fn is_empty(&self) -> bool {
        self.marks.is_empty() && self.released_until.is_none()
    }

    pub(crate) fn has_mark_near(&self, time_ms: u64, distance_ms: u64) -> bool {
        let near = time_ms.saturating_sub(distance_ms)..=time_ms.saturating_add(distance_ms);
        self.marks.range(near).next().is_some()
    }

    /// Whether an expunge with this stamp is part of a mass removal.
    pub(crate) fn is_marked(&self, stamp: Stamp) -> bool {
        self.has_mark_near(stamp.unix_ms(), WINDOW_MS)
    }

    pub(crate) fn note_released(&mut self, removed_ms: u64) {
        self.released_until = self.released_until.max(Some(removed_ms));
    }
}
