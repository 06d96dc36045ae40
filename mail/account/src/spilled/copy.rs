//! Reading a page, whatever has become of the file.
//!
//! Invariants
//! - A page that is made again is used only if it has the length and the checksum of the one that was written.
//! - To make one again the mail volume is read, by whichever thread wants the page ([`Spilling::may_block`]). Nothing else here touches it.
//! - If the checkpoint cannot be read either, the file is removed and the thread unwinds with [`Unreadable`]: the account is opened anew.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use journal::CheckpointPin;
use model::spill::{Extent, Rows, Spill};
use store::index::spill::{SpillFile, is_at};

use super::Spilling;
use crate::image::Image;
use crate::open;
use crate::setup::Setup;

/// With this a thread unwinds that wanted a page which is nowhere. The log has been told.
pub struct Unreadable;

pub(super) struct Copy {
    pub(super) file: SpillFile,
    pub(super) origin: Arc<Origin>,
    is_damaged: AtomicBool,
    is_told: AtomicBool,
}

/// The checkpoint that pages are copies of.
pub(super) struct Origin {
    setup: Setup,
    spilling: Spilling,
    /// With what it holds, once somebody has needed that: pages are seldom garbled alone.
    newest: Mutex<(CheckpointPin, Option<Image>)>,
}

impl Copy {
    pub(super) fn new(file: SpillFile, origin: Arc<Origin>) -> Arc<Self> {
        Arc::new(Self { file, origin, is_damaged: AtomicBool::new(false), is_told: AtomicBool::new(false) })
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn has_untold_damage(&self) -> bool {
        self.is_damaged() && !self.is_told.load(Ordering::Relaxed)
    }

    /// The same, and it counts as told.
    pub(super) fn take_damage(&self) -> bool {
        self.is_damaged() && !self.is_told.swap(true, Ordering::Relaxed)
    }
}

impl Spill for Copy {
    fn write(&self, octets: &[u8]) -> Option<Extent> {
        self.file.append(octets).ok()
    }

    fn read(&self, at: Extent, rows: Rows<'_>) -> Vec<u8> {
        self.file.read(at).unwrap_or_else(|| {
            self.is_damaged.store(true, Ordering::Relaxed);
            let mut page = None;
            (self.origin.spilling.may_block)(&mut || page = self.origin.page(at, rows));
            page.unwrap_or_else(|| self.origin.give_up())
        })
    }
}

impl Origin {
    pub(super) fn new(setup: &Setup, spilling: &Spilling, pin: CheckpointPin) -> Arc<Self> {
        Arc::new(Self {
            setup: setup.unspilled(),
            spilling: spilling.clone(),
            newest: Mutex::new((pin, None)),
        })
    }

    pub(super) fn set(&self, pin: CheckpointPin) {
        *self.newest() = (pin, None);
    }

    /// Forgets what the checkpoint holds.
    pub(super) fn let_go(&self) {
        self.newest().1 = None;
    }

    fn page(&self, at: Extent, rows: Rows<'_>) -> Option<Vec<u8>> {
        let (pin, image) = &mut *self.newest();
        if image.is_none() {
            *image = open::as_of(&self.setup, *pin).ok();
        }
        image.as_ref()?.pageable().flat_map(|pages| pages.pages_of(rows)).find(|page| is_at(page, at))
    }

    fn give_up(&self) -> ! {
        let (account, user, file) = (self.setup.account, &self.setup.user, self.spilling.path.display());
        tracing::error!(%account, user, %file, "a part of the index can be read neither here nor from the checkpoint: the account is opened anew");
        drop(self.spilling.fs.unlink(&self.spilling.path));
        std::panic::resume_unwind(Box::new(Unreadable))
    }

    fn newest(&self) -> MutexGuard<'_, (CheckpointPin, Option<Image>)> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
