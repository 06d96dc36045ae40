//! Pages that can be evicted from memory to a backing store (a spill) and loaded again on demand.
//!
//! Invariants:
//! - A page is immutable, and a change creates a new [`PageSlot`]. All holders of a slot therefore read the same
//!   data, whether or not it is in memory.
//! - A page is evicted only when a [`Spill`] has a copy of it.
//! - Reads return no errors. A spill rebuilds a page that it cannot read, and unwinds if that fails too.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The location and checksum of a page in a spill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub offset: u64,
    pub length: u32,
    pub checksum: u32,
}

/// The range of a sorted collection that a page covers. It is enough to rebuild the page.
#[derive(Clone, Copy, Debug)]
pub struct PageRows<'a> {
    /// The key of the last row.
    pub last: &'a [u8],
    pub count: usize,
}

/// A backing store for pages.
pub trait Spill: Send + Sync {
    /// Stores a page. Returns `None` if there is no space for it.
    fn write(&self, octets: &[u8]) -> Option<Extent>;

    /// Returns exactly the octets that were written at `at`.
    fn read(&self, at: Extent, rows: PageRows<'_>) -> Vec<u8>;
}

/// The contents of a slot. Equal rows must serialize to equal octets, whatever their history.
pub trait Page {
    fn write(&self) -> Vec<u8>;

    /// Deserializes the output of [`write`](Self::write) for `count` rows. It does no validation.
    fn read(octets: &[u8], count: usize) -> Self;
}

/// A collection that is stored in pages.
pub trait Pageable {
    /// Applies `sweep` to each slot.
    fn sweep(&self, sweep: &mut EvictionSweep);

    /// Rebuilds a page: returns the octets of each candidate page that this collection can form from `rows`.
    fn pages_of(&self, rows: PageRows<'_>) -> Vec<Vec<u8>>;
}

/// One eviction pass. It evicts the pages that were not used since the previous pass, and counts those that
/// stay in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictionSweep {
    pub used: usize,
    /// Unused pages that could not be evicted because no spill has a copy.
    pub without_copy: usize,
}

/// A handle to one page. Clones share the page.
pub struct PageSlot<P>(Arc<Mutex<PageSlotState<P>>>);

/// At least one of `page` and `copy` is set.
struct PageSlotState<P> {
    page: Option<Arc<P>>,
    copy: Option<(Arc<dyn Spill>, Extent)>,
    is_used: bool,
}

impl<P: Page> PageSlot<P> {
    pub fn of(page: P) -> Self {
        Self(Arc::new(Mutex::new(PageSlotState { page: Some(Arc::new(page)), copy: None, is_used: true })))
    }

    /// Creates a slot for a page that exists only in the spill.
    pub fn from_spill(spill: &Arc<dyn Spill>, at: Extent) -> Self {
        Self(Arc::new(Mutex::new(PageSlotState {
            page: None,
            copy: Some((Arc::clone(spill), at)),
            is_used: false,
        })))
    }

    /// Returns the page and keeps it in memory.
    pub fn get(&self, rows: PageRows<'_>) -> Arc<P> {
        let mut held = self.0.lock();
        held.is_used = true;
        if let Some(page) = &held.page {
            return Arc::clone(page);
        }
        drop(held);
        let page = self.get_uncached(rows);
        Arc::clone(self.0.lock().page.get_or_insert(page))
    }

    /// Returns the page without caching it or marking it as used. Intended for full scans.
    pub fn get_uncached(&self, rows: PageRows<'_>) -> Arc<P> {
        let held = self.0.lock();
        match (&held.page, held.copy.clone()) {
            (Some(page), _) => Arc::clone(page),
            (None, Some((spill, at))) => {
                // Do not hold the lock during disk I/O.
                drop(held);
                Arc::new(P::read(&spill.read(at, rows), rows.count))
            }
            (None, None) => unreachable!("a page was evicted without a copy"),
        }
    }

    /// Returns the page in order to modify it. Other holders of the slot keep the old page. It stays in memory,
    /// because sweeps no longer visit their slot.
    pub fn get_mut(&mut self, rows: PageRows<'_>) -> &mut P
    where
        P: Clone,
    {
        let page = self.get(rows);
        if Arc::get_mut(&mut self.0).is_none() {
            *self = Self::of(P::clone(&page));
        } else {
            self.0.lock().page = Some(page);
        }

        let Some(own) = Arc::get_mut(&mut self.0) else { unreachable!("the slot has no other holder") };
        let PageSlotState { page: Some(page), copy, .. } = own.get_mut() else {
            unreachable!("the page was set above")
        };
        *copy = None;
        Arc::make_mut(page)
    }

    /// Writes the page to `spill` unless it is already there. Returns `None` if the spill is out of space.
    pub fn copy_to(&self, spill: &Arc<dyn Spill>, rows: PageRows<'_>) -> Option<Extent> {
        if let Some((_, at)) = self.0.lock().copy.as_ref().filter(|(has, _)| Arc::ptr_eq(has, spill)) {
            return Some(*at);
        }
        let at = spill.write(&self.get_uncached(rows).write())?;
        self.0.lock().copy = Some((Arc::clone(spill), at));
        Some(at)
    }

    pub fn sweep(&self, sweep: &mut EvictionSweep) {
        let mut held = self.0.lock();
        if std::mem::take(&mut held.is_used) {
            sweep.used += 1;
        } else if held.copy.is_none() {
            sweep.without_copy += 1;
        } else {
            held.page = None;
        }
    }

    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<P> Clone for PageSlot<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P> fmt::Debug for PageSlot<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a page")
    }
}
