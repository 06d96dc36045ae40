//! The `Format` trait: the operations that every store format provides, as one supertrait for each concern.
//!
//! A mailbox is identified by its id. Its directory holds the id in a small file, so a crash between
//! journaling a rename and renaming the directory is repaired at the next open. A message body is identified
//! by its `base`: a format-specific name that is unique in the account and never changes.
//!
//! The life cycle of a body:
//!
//! 1. [`stage`](BodyStore::stage) stores it under a name that readers ignore (Maildir's `tmp`), and
//!    [`sync_staged`](BodyStore::sync_staged) makes that name durable. Nothing refers to it yet.
//! 2. The owner journals the append. The message now exists.
//! 3. [`place`](BodyStore::place) gives the body its public name. After a crash, the call is repeated at open
//!    and searches every location that the body could have reached.
//! 4. [`write_flags`](ExternalChanges::write_flags) lazily copies flags from the journal to where other programs read
//!    them.
//! 5. [`retire`](BodyStore::retire) moves the body into the hold, where snapshots can still read it.
//!    [`sweep`](BodyStore::sweep) unlinks it at least five minutes later (L-UN).
//!
//! Methods take `&self`, because one owner writes while many readers open messages.

use std::path::Path;
use std::sync::Arc;

use model::{Epoch, MailboxId};
use nfs_compat::{Error, Fs, IfPresent as _, Result};

use crate::body::Body;
use crate::dovecot::StoreKind;
use crate::paths::Home;
use crate::spool::Measure;
use adopted::AdoptedStore;
use convert::StoreType;
use dbox::{Dbox, DboxKind, Origin};

mod across_volumes;
pub mod adopted;
mod body_store;
pub mod convert;
pub mod dbox;
mod external_changes;
mod hold;
mod journal_loss;
mod legacy_source;
mod mailbox_directories;
pub mod maildir;

pub use body_store::{BodyStore, Flags, NewBody, Source};
pub use dbox::CommittedOps;
pub use external_changes::{Examined, ExternalChanges, MailboxLists, Observed, ObservedFile, OwnFlagsCheck};
pub use journal_loss::JournalLossRecovery;
pub use legacy_source::{LegacyLists, LegacyMessageState, LegacySource, LegacyStatus};
pub use mailbox_directories::{FoundMailbox, MailboxDirectories};

/// The on-disk storage of one account's message bodies.
pub trait Format:
    MailboxDirectories + BodyStore + ExternalChanges + LegacySource + JournalLossRecovery + Send + Sync
{
    /// Where new messages go.
    fn store_type(&self) -> StoreType;

    /// Downcasts for operations that only mdbox and sdbox support ([`dbox::altmove`]).
    fn into_dbox(self: Arc<Self>) -> Option<Arc<Dbox>> {
        None
    }

    /// Downcasts for operations that only Maildir needs.
    fn maildir(&self) -> Option<&maildir::Maildir> {
        None
    }
}

/// Opens an account's store in its existing format, or in format `new` if it has no mail yet. `epoch` is the
/// owner's epoch.
pub fn of_account(fs: &Arc<dyn Fs>, home: &Home, new: StoreKind, epoch: Epoch) -> Result<Arc<dyn Format>> {
    let found = kind_of(fs, home)?;
    let objects = home.home().join(DboxKind::Objects.directory(Origin::Ours));
    let is_objects = found.is_none() && (home.storage.prefers_objects || fs.exists(&objects)?);
    let (kind, origin) = found.unwrap_or((new, Origin::Ours));
    let store_type = match kind {
        _ if is_objects => StoreType::Dbox(DboxKind::Objects, origin),
        StoreKind::Maildir => StoreType::Maildir,
        StoreKind::Mdbox => StoreType::Dbox(DboxKind::OfMany, origin),
        StoreKind::Sdbox => StoreType::Dbox(DboxKind::OfOne, origin),
    };
    Ok(store_type.open(fs, home, epoch, None))
}

/// Detects the format of a home. A Maildir that Roost has used takes precedence over any other store, because earlier
/// releases used one next to every adopted store.
fn kind_of(fs: &Arc<dyn Fs>, home: &Home) -> Result<Option<(StoreKind, Origin)>> {
    let maildir = home.has_maildir().then_some((StoreKind::Maildir, Origin::Ours));
    if maildir.is_some() && fs.exists(&home.maildir().join(maildir::layout::ID_FILE))? {
        return Ok(maildir);
    }

    // These directories decide the format, even if the legacy store has changed or a Maildir has appeared since adoption.
    for (files, kind) in [(DboxKind::OfMany, StoreKind::Mdbox), (DboxKind::OfOne, StoreKind::Sdbox)] {
        if fs.exists(&home.home().join(files.directory(Origin::Adopted)))? {
            return Ok(Some((kind, Origin::Adopted)));
        }
    }

    if maildir.is_some() {
        return Ok(maildir);
    }

    let former = || {
        let kind =
            AdoptedStore::new(Arc::clone(fs), home).location()?.map_or(StoreKind::Maildir, |at| at.kind);
        Ok(Some((kind, Origin::Adopted)))
    };
    if home.configured_store().is_some() {
        return former();
    }

    for (name, kind) in
        [("mdbox", StoreKind::Mdbox), ("sdbox", StoreKind::Sdbox), ("mail", StoreKind::Maildir)]
    {
        let root = home.home().join(name);
        if (name != "mail" || home.storage.mbox.is_none()) && fs.exists(&root)? {
            let is_former = fs.exists(&root.join("mailboxes"))?
                || fs.exists(&root.join("storage/dovecot.map.index"))?
                || fs.exists(&root.join("storage/dovecot.map.index.log"))?;
            return if is_former { former() } else { Ok(Some((kind, Origin::Ours))) };
        }
    }

    // A legacy store directly in the home directory is read in place.
    if fs.exists(&home.home().join("mailboxes"))? { former() } else { Ok(None) }
}

/// Generates a base and stages a new message under it. Removes any partial body on failure.
fn stage_named(
    format: &dyn BodyStore,
    mailbox: MailboxId,
    new: NewBody,
    stage: impl FnOnce(&str) -> Result<()>,
) -> Result<Arc<str>> {
    let base = format.base(new);
    match stage(&base) {
        Ok(()) => Ok(base),
        // This call did not create the existing file, so it must not remove it.
        Err(error) if error.is_exists() => Err(error),
        Err(error) => {
            format.unstage(mailbox, &base);
            Err(error)
        }
    }
}

fn missing(operation: &'static str, path: &Path) -> Error {
    /// The value is the same on every Linux architecture.
    const ENOENT: i32 = 2;
    Error::new(operation, path, std::io::Error::from_raw_os_error(ENOENT))
}

/// Maps success to true and a not-found error to false.
fn found<T>(looked: Result<T>) -> Result<bool> {
    Ok(looked.if_present()?.is_some())
}

/// Reads a whole message to compute its sizes and content id.
pub fn examine(body: &Body, internal_date: i64) -> Result<Examined> {
    const READ_BYTES: u64 = 1 << 20;
    let mut measure = Measure::default();
    let length = body.size()?.clamp(1, READ_BYTES);
    let mut octets = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    let mut offset = 0;
    loop {
        match body.read_at(&mut octets, offset)? {
            0 => break,
            count => {
                let read = octets.get(..count).unwrap_or_default();

                measure.feed(read);
                offset += count as u64;
            }
        }
    }
    let (size, wire_size, content) = measure.finish();
    Ok(Examined { size, wire_size, content, internal_date })
}
