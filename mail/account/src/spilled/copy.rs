//! Reads a page from the local file, falling back to another node's pack and then to the checkpoint.
//!
//! Invariants:
//! - A rebuilt page is used only if its length and checksum match the original's.
//! - The thread that needs a page reads the mail volume itself ([`Spilling::may_block`]), to fetch the page
//!   from a pack or to rebuild it.
//! - If the checkpoint is unreadable too, the file is invalidated and the thread unwinds with [`Unreadable`].
//!   The account is then reopened.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use journal::CheckpointPin;
use model::spill::{Extent, Rows, Spill};
use store::index::packs::{Pack, Packs};
use store::index::spill::{SpillFile, is_at};

use super::Spilling;
use crate::image::Image;
use crate::open;
use crate::setup::Setup;

/// The unwind payload of a thread that needed a lost or unreachable page. The failure has already been
/// logged.
pub struct Unreadable;

pub(super) struct Copy {
    pub(super) file: SpillFile,
    pub(super) origin: Arc<Origin>,
    /// The packs whose pages the file initially lacked, in offset order.
    inherited: Vec<Pack>,
    /// The offset up to which those packs have been fetched.
    fetched: AtomicU64,
    /// The first file in which damage was found.
    damaged: OnceLock<PathBuf>,
    is_told: AtomicBool,
}

/// The checkpoint and packs from which pages can be recovered.
pub(super) struct Origin {
    setup: Setup,
    spilling: Spilling,
    pub(super) packs: Packs,
    /// The newest checkpoint and, once loaded, its image. The image is cached because corruption rarely
    /// affects only one page.
    newest: Mutex<(CheckpointPin, Option<Image>)>,
}

impl Copy {
    pub(super) fn new(file: SpillFile, origin: Arc<Origin>, inherited: Vec<Pack>) -> Arc<Self> {
        let (fetched, damaged, is_told) = Default::default();
        Arc::new(Self { file, origin, inherited, fetched, damaged, is_told })
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damaged.get().is_some()
    }

    pub(super) fn has_untold_damage(&self) -> bool {
        self.is_damaged() && !self.is_told.load(Ordering::Relaxed)
    }

    /// Returns the damaged file, the first time that this is called after damage is found.
    pub(super) fn take_damage(&self) -> Option<&Path> {
        self.damaged.get().filter(|_| !self.is_told.swap(true, Ordering::Relaxed)).map(PathBuf::as_path)
    }

    /// The packs that are not completely fetched.
    pub(super) fn lacking(&self) -> &[Pack] {
        let fetched = self.fetched.load(Ordering::Acquire);
        &self.inherited[self.inherited.partition_point(|pack| pack.octets.end <= fetched)..]
    }

    /// Copies up to `most` more bytes from the packs to the local file. Returns false on failure.
    pub(super) fn fetch(&self, most: u64) -> bool {
        let Some(pack) = self.lacking().first() else { return true };
        if !self.origin.spilling.has_room_for(most) {
            return false;
        }
        let from = self.fetched.load(Ordering::Acquire).max(pack.octets.start);
        let to = pack.octets.end.min(from.saturating_add(most));
        let Some(octets) = self.origin.packs.read(pack, from..to) else {
            self.note_damage(self.origin.packs.path(pack.name));
            return false;
        };
        self.file.fill(&octets, from).map(|()| self.fetched.store(to, Ordering::Release)).is_ok()
    }

    fn of_pack(&self, pack: &Pack, at: Extent) -> Option<Vec<u8>> {
        let page = self.origin.packs.read(pack, range(at)).filter(|page| is_at(page, at))?;
        // If the page cannot be stored locally, it is fetched again next time.
        if self.origin.spilling.has_room_for(0) {
            drop(self.file.fill(&page, at.offset));
        }
        Some(page)
    }

    fn note_damage(&self, file: PathBuf) {
        self.damaged.get_or_init(|| file);
    }
}

fn range(at: Extent) -> Range<u64> {
    at.offset..at.offset.saturating_add(at.length.into())
}

impl Spill for Copy {
    fn write(&self, octets: &[u8]) -> Option<Extent> {
        self.file.append(octets).ok()
    }

    fn read(&self, at: Extent, rows: Rows<'_>) -> Vec<u8> {
        // Look this up before reading the file, because the page may be fetched in between.
        let pack = self.lacking().iter().find(|pack| pack.octets.contains(&at.offset));
        self.file.read(at).unwrap_or_else(|| {
            let (Origin { packs, spilling, .. }, mut page) = (&*self.origin, None);
            (spilling.may_block)(&mut || {
                page = pack.and_then(|pack| self.of_pack(pack, at)).or_else(|| {
                    self.note_damage(
                        pack.map_or_else(|| spilling.path.clone(), |pack| packs.path(pack.name)),
                    );
                    self.origin.page(at, rows)
                });
            });
            page.unwrap_or_else(|| self.origin.give_up())
        })
    }
}

impl Origin {
    pub(super) fn new(setup: &Setup, spilling: &Spilling, pin: CheckpointPin) -> Arc<Self> {
        Arc::new(Self {
            setup: setup.unspilled(),
            spilling: spilling.clone(),
            packs: Packs::new(Arc::clone(&setup.fs), setup.home.packs()),
            newest: Mutex::new((pin, None)),
        })
    }

    pub(super) fn set(&self, pin: CheckpointPin) {
        *self.newest() = (pin, None);
    }

    /// Closes the packs and drops the cached image.
    pub(super) fn let_go(&self) {
        self.packs.let_go();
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
        tracing::error!(%account, user, %file, "cannot read an index page from the page file or the checkpoint; the account will be reopened");
        SpillFile::spoil(&*self.spilling.fs, &self.spilling.path);
        std::panic::resume_unwind(Box::new(Unreadable))
    }

    fn newest(&self) -> MutexGuard<'_, (CheckpointPin, Option<Image>)> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
