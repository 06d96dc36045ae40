//! Pages that can leave memory, and come back when somebody looks at them.
//!
//! Invariants
//! - A page never changes: a change makes another [`Slot`]. So whoever shares a slot reads the same, whether it is in memory or not.
//! - A page leaves memory only when a [`Spill`] has a copy of it.
//! - Reading cannot fail. What a spill cannot read it makes again; if it can't do that either, it unwinds.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

/// Where the copy of a page lies, and what it has to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    pub offset: u64,
    pub length: u32,
    pub checksum: u32,
}

/// What a page has of the sorted list that it is a part of: enough to make it again.
#[derive(Clone, Copy, Debug)]
pub struct Rows<'a> {
    /// The key of the last.
    pub last: &'a [u8],
    pub count: usize,
}

/// Keeps copies of pages.
pub trait Spill: Send + Sync {
    /// `None`: there is no room for it.
    fn write(&self, octets: &[u8]) -> Option<Extent>;

    /// Exactly what was written there.
    fn read(&self, at: Extent, rows: Rows<'_>) -> Vec<u8>;
}

/// What a slot holds. The same rows are written as the same octets, however they came about.
pub trait Page {
    fn write(&self) -> Vec<u8>;

    /// What [`write`](Self::write) gave for so many rows, and nothing else: it checks nothing.
    fn read(octets: &[u8], count: usize) -> Self;
}

/// Something that is made of pages.
pub trait Pageable {
    /// Has `sweep` go over each of its slots.
    fn sweep(&self, sweep: &mut Sweep);

    /// The octets of each page that it could make of these rows.
    fn pages_of(&self, rows: Rows<'_>) -> Vec<Vec<u8>>;
}

/// Takes pages out of memory that nobody has used since the sweep before, and counts those that stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sweep {
    pub used: usize,
    /// Nobody has used them, and no spill has them.
    pub without_copy: usize,
}

/// One page. Clones share it.
pub struct Slot<P>(Arc<Mutex<Held<P>>>);

/// One of `page` and `copy` is there.
struct Held<P> {
    page: Option<Arc<P>>,
    copy: Option<(Arc<dyn Spill>, Extent)>,
    is_used: bool,
}

impl<P: Page> Slot<P> {
    pub fn of(page: P) -> Self {
        Self(Arc::new(Mutex::new(Held { page: Some(Arc::new(page)), copy: None, is_used: true })))
    }

    /// One that is not in memory.
    pub fn at(spill: &Arc<dyn Spill>, at: Extent) -> Self {
        Self(Arc::new(Mutex::new(Held { page: None, copy: Some((Arc::clone(spill), at)), is_used: false })))
    }

    /// It stays in memory for the next who wants it.
    pub fn get(&self, rows: Rows<'_>) -> Arc<P> {
        let mut held = self.lock();
        held.is_used = true;
        if let Some(page) = &held.page {
            return Arc::clone(page);
        }
        drop(held);
        let page = self.pass(rows);
        Arc::clone(self.lock().page.get_or_insert(page))
    }

    /// For who goes through all there is, once: it leaves nothing in memory.
    pub fn pass(&self, rows: Rows<'_>) -> Arc<P> {
        let held = self.lock();
        match (&held.page, held.copy.clone()) {
            (Some(page), _) => Arc::clone(page),
            (None, Some((spill, at))) => {
                // Nobody waits for the lock while a disk is waited for.
                drop(held);
                Arc::new(P::read(&spill.read(at, rows), rows.count))
            }
            (None, None) => unreachable!("a page left memory without a copy"),
        }
    }

    /// To be changed. Whoever shares the slot finds the page in memory from now on: no sweep comes by any more.
    pub fn take(self, rows: Rows<'_>) -> P
    where
        P: Clone,
    {
        let page = self.get(rows);
        drop(self);
        Arc::unwrap_or_clone(page)
    }

    /// Sees to it that this spill has it. `None`: that has no room.
    pub fn copy_to(&self, spill: &Arc<dyn Spill>, rows: Rows<'_>) -> Option<Extent> {
        if let Some((_, at)) = self.lock().copy.as_ref().filter(|(has, _)| Arc::ptr_eq(has, spill)) {
            return Some(*at);
        }
        let at = spill.write(&self.pass(rows).write())?;
        self.lock().copy = Some((Arc::clone(spill), at));
        Some(at)
    }

    pub fn sweep(&self, sweep: &mut Sweep) {
        let mut held = self.lock();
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

    /// Whoever unwound while he held it has changed nothing.
    fn lock(&self) -> MutexGuard<'_, Held<P>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<P> Clone for Slot<P> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<P> fmt::Debug for Slot<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a page")
    }
}
