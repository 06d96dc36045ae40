//! Reads a page from the local file, falling back to another node's pack and then to the checkpoint.
//!
//! Invariants:
//! - A rebuilt page is used only if its length and checksum match the original's.
//! - The thread that needs a page reads the mail volume itself ([`PagingOptions::may_block`]), to fetch the page
//!   from a pack or to rebuild it.
//! - If the checkpoint is unreadable too, the file is invalidated and the thread unwinds with [`PageUnreadable`].
//!   The account is then reopened.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use journal::CheckpointPin;
use model::spill::{Extent, PageRows, Spill};
use parking_lot::{Mutex, MutexGuard};
use store::index::packs::{Pack, Packs};
use store::index::spill::{SpillFile, matches_extent};

use super::PagingOptions;
use crate::owner::open;
use crate::owner::setup::Setup;
use crate::owner::state::AccountImage;

/// The unwind payload of a thread that needed a lost or unreachable page. The failure has already been
/// logged.
pub struct PageUnreadable;

pub(super) struct PageStore {
    pub(super) file: SpillFile,
    pub(super) origin: Arc<PageOrigin>,
    /// The packs whose pages the file initially lacked, in offset order.
    inherited: Vec<Pack>,
    /// The offset up to which those packs have been fetched.
    fetched: AtomicU64,
    /// The first file in which damage was found.
    damaged: OnceLock<PathBuf>,
    is_logged: AtomicBool,
}

/// The checkpoint and packs from which pages can be recovered.
pub(super) struct PageOrigin {
    setup: Setup,
    paging: PagingOptions,
    pub(super) packs: Packs,
    /// The newest checkpoint and, once loaded, its image. The image is cached because corruption rarely
    /// affects only one page.
    newest: Mutex<(CheckpointPin, Option<AccountImage>)>,
}

impl PageStore {
    pub(super) fn new(file: SpillFile, origin: Arc<PageOrigin>, inherited: Vec<Pack>) -> Arc<Self> {
        Arc::new(Self {
            file,
            origin,
            inherited,
            fetched: AtomicU64::default(),
            damaged: OnceLock::default(),
            is_logged: AtomicBool::default(),
        })
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.damaged.get().is_some()
    }

    pub(super) fn has_unreported_damage(&self) -> bool {
        self.is_damaged() && !self.is_logged.load(Ordering::Relaxed)
    }

    /// Returns the damaged file, the first time that this is called after damage is found.
    pub(super) fn take_damage(&self) -> Option<&Path> {
        let path = self.damaged.get()?;
        let was_logged = self.is_logged.swap(true, Ordering::Relaxed);
        if was_logged { None } else { Some(path) }
    }

    /// The packs that are not completely fetched.
    pub(super) fn unfetched(&self) -> &[Pack] {
        let fetched = self.fetched.load(Ordering::Acquire);
        &self.inherited[self.inherited.partition_point(|pack| pack.octets.end <= fetched)..]
    }

    /// Copies up to `most` more bytes from the packs to the local file. Returns false on failure.
    pub(super) fn fetch(&self, most: u64) -> bool {
        let Some(pack) = self.unfetched().first() else { return true };
        if !self.origin.paging.has_space_for(most) {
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

    fn read_from_pack(&self, pack: &Pack, at: Extent) -> Option<Vec<u8>> {
        let page = self.origin.packs.read(pack, range(at)).filter(|page| matches_extent(page, at))?;
        // If the page cannot be stored locally, it is fetched again next time.
        if self.origin.paging.has_space_for(0) {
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

impl Spill for PageStore {
    fn write(&self, octets: &[u8]) -> Option<Extent> {
        self.file.append(octets).ok()
    }

    fn read(&self, at: Extent, rows: PageRows<'_>) -> Vec<u8> {
        // Look this up before reading the file, because the page may be fetched in between.
        let pack = self.unfetched().iter().find(|pack| pack.octets.contains(&at.offset));
        self.file.read(at).unwrap_or_else(|| {
            let PageOrigin { packs, paging, .. } = &*self.origin;
            let mut page = None;
            (paging.may_block)(&mut || {
                page = pack.and_then(|pack| self.read_from_pack(pack, at)).or_else(|| {
                    self.note_damage(pack.map_or_else(|| paging.path.clone(), |pack| packs.path(pack.name)));
                    self.origin.rebuild_page(at, rows)
                });
            });
            page.unwrap_or_else(|| self.origin.invalidate_and_unwind())
        })
    }
}

impl PageOrigin {
    pub(super) fn new(setup: &Setup, paging: &PagingOptions, pin: CheckpointPin) -> Arc<Self> {
        Arc::new(Self {
            setup: setup.without_paging(),
            paging: paging.clone(),
            packs: Packs::new(Arc::clone(&setup.fs), setup.home.packs()),
            newest: Mutex::new((pin, None)),
        })
    }

    pub(super) fn set(&self, pin: CheckpointPin) {
        *self.newest() = (pin, None);
    }

    /// Closes the packs and drops the cached image.
    pub(super) fn release(&self) {
        self.packs.close_all();
        self.newest().1 = None;
    }

    fn rebuild_page(&self, at: Extent, rows: PageRows<'_>) -> Option<Vec<u8>> {
        let (pin, image) = &mut *self.newest();
        if image.is_none() {
            *image = open::image_at(&self.setup, *pin).ok();
        }
        image
            .as_ref()?
            .pageable()
            .flat_map(|pages| pages.pages_of(rows))
            .find(|page| matches_extent(page, at))
    }

    fn invalidate_and_unwind(&self) -> ! {
        let account = self.setup.account;
        let user = &self.setup.user;
        let file = self.paging.path.display();
        tracing::error!(%account, user, %file, "cannot read an index page from the page file or the checkpoint; the account will be reopened");
        SpillFile::invalidate(&*self.paging.fs, &self.paging.path);
        std::panic::resume_unwind(Box::new(PageUnreadable))
    }

    fn newest(&self) -> MutexGuard<'_, (CheckpointPin, Option<AccountImage>)> {
        self.newest.lock()
    }
}
