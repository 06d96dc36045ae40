//! A Maildir combined with an optional read-only legacy store. Adopted messages are read in place, and new
//! messages go into the Maildir.
//!
//! The legacy store can be an mdbox, an sdbox, a Maildir named `mail`, or a Maildir without the Maildir++
//! layout. An mdbox or sdbox account without a Maildir keeps its format ([`super::dbox`]) and uses this
//! module only for reading.
//!
//! The base of an adopted message encodes the position of its body ([`AdoptedStore::base_of`]), so no other
//! state about the legacy store is needed.
//!
//! Invariants:
//! - This module never modifies the legacy store, so an operator can return to the previous server.
//! - Listings do not include adopted messages, and no other program removes their bodies
//!   ([`ExternalChanges::is_listed`]).

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use model::{EntryId, Epoch, Keyword, MailboxId, MailboxName, NameError};
use nfs_compat::{Error, Fs, Result};

use super::body_store::stage_each;
use super::convert::{FormerStores, StoreType};
use super::maildir::{self, Maildir};
use super::{
    BodyStore, Examined, ExternalChanges, Flags, Format, FoundMailbox, JournalLossRecovery, LegacyLists,
    LegacySource, LegacyStatus, MailboxDirectories, NewBody, Observed, OwnFlagsCheck, Source, examine,
    missing, stage_named,
};
use crate::body::Body;
use crate::destroy;
use crate::dovecot::{
    self, Attachment, BodyExtent, DecodedMessage, Layout, LegacyAcl, LegacyMessage, LegacyStore, Location,
    MaildirQuota, StoreKind,
};
use crate::paths::Home;

/// The prefix of bases that encode a position. No file name starts with it.
const REFERENCE_PREFIX: &str = "in ";
/// Path prefix for Roost's own files in the home. Earlier releases resolve all paths from the legacy store's
/// root, and this prefix lets them find these files too.
pub(crate) const HOME_PREFIX: &str = "../";

/// Whether the base encodes a position. Such a message has no file name that shows its flags.
pub fn is_reference(base: &str) -> bool {
    base.starts_with(REFERENCE_PREFIX)
}

pub struct AdoptedStore {
    ours: Maildir,
    fs: Arc<dyn Fs>,
    home: Home,
    /// The legacy store's location, detected on first use.
    location: OnceLock<Location>,
    /// The stores that the account used before a conversion.
    pub(super) former: Option<Arc<FormerStores>>,
}

/// The decoded form of a base that points into a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reference {
    pub(crate) extent: BodyExtent,
    /// True if the message is stored in wire format.
    pub(super) is_wire: bool,
}

impl Reference {
    /// Encodes the base. The file name comes last, because it can contain any character.
    pub(super) fn base(&self, entry: EntryId) -> Arc<str> {
        let Self { extent: BodyExtent { file, is_alternative, offset, stored, plain, attachments }, is_wire } =
            self;
        let flags = [(*is_wire, 'w'), (*is_alternative, 'a')];
        let flags: String = flags.into_iter().filter(|(is_so, _)| *is_so).map(|(_, letter)| letter).collect();
        let attached: Vec<String> = attachments.iter().map(Attachment::to_string).collect();
        let attached = attached.join(",");
        format!("{REFERENCE_PREFIX}{entry} {flags} {offset} {stored} {plain} {attached} {file}").into()
    }

    pub(crate) fn of(base: &str) -> Option<Self> {
        let mut words = base.strip_prefix(REFERENCE_PREFIX)?.splitn(7, ' ').skip(1);
        let flags = words.next()?;
        let mut number = || words.next()?.parse().ok();
        let offset = number()?;
        let stored = number()?;
        let plain = number()?;
        let attached = words.next()?.split(',').filter(|word| !word.is_empty());
        let attachments = attached.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        let is_alternative = flags.contains('a');
        let file = words.next()?.into();
        let extent = BodyExtent { file, is_alternative, offset, stored, plain, attachments };
        Some(Self { extent, is_wire: flags.contains('w') })
    }
}

/// True if the store is read in place while new mail goes elsewhere. A Maildir++ in the standard location is
/// served directly.
fn is_read_only(name: &str, found: &Location, ours: &Path) -> bool {
    match (name, found.kind) {
        ("Maildir" | "", StoreKind::Maildir) => found.root == ours && found.layout != Layout::MaildirPlusPlus,
        ("Maildir", StoreKind::Mdbox | StoreKind::Sdbox) => false,
        (_, StoreKind::Maildir | StoreKind::Mdbox | StoreKind::Sdbox) => true,
    }
}

impl AdoptedStore {
    pub fn new(fs: Arc<dyn Fs>, home: &Home) -> Self {
        let ours = Maildir::new(Arc::clone(&fs), home);
        Self { ours, fs, home: home.clone(), location: OnceLock::new(), former: None }
    }

    /// Builds the base of a legacy message whose wire size has been measured.
    pub fn base_of(entry: EntryId, message: &LegacyMessage, wire_size: u64) -> Arc<str> {
        let extent = message.extent.clone();
        Reference { is_wire: wire_size == extent.plain, extent }.base(entry)
    }

    /// Decodes the body position from a base, if it has one.
    pub fn extent_of(base: &str) -> Option<BodyExtent> {
        Reference::of(base).map(|reference| reference.extent)
    }

    /// Finds the legacy store in the account's home.
    pub(super) fn location(&self) -> Result<Option<&Location>> {
        if let Some(known) = self.location.get() {
            return Ok(Some(known));
        }
        for name in dovecot::HOME_STORES {
            if let Some(mut found) = self.store_at(name)? {
                let attachments = self.home.home().join("attachments");
                found.attachments = self.fs.exists(&attachments)?.then_some(attachments);
                return Ok(Some(self.location.get_or_init(|| found)));
            }
        }
        Ok(None)
    }

    fn store_at(&self, name: &str) -> Result<Option<Location>> {
        // The configured location takes precedence.
        if let Some(at) = self.home.configured_store() {
            return Ok(Some(at.clone()).filter(|at| at.layout != Layout::MaildirPlusPlus));
        }
        let found = dovecot::store_in(&*self.fs, self.home.home(), name)?;
        Ok(found.filter(|found| is_read_only(name, found, self.home.maildir())))
    }

    /// Finds a second store with mail in the home, which makes it ambiguous which one was in use.
    fn other_with_mail(&self, at: &Location) -> Result<Option<PathBuf>> {
        for other in dovecot::HOME_STORES {
            let Some(other) = self.store_at(other)?.filter(|other| other.root != at.root) else { continue };
            if dovecot::read(&*self.fs, &other)?.has_messages() {
                return Ok(Some(other.root));
            }
        }
        Ok(None)
    }

    /// True if the Maildir for new mail already contains unadopted mail.
    fn has_unadopted_mail(&self, at: &Location) -> Result<bool> {
        let ours = self.home.maildir();
        if at.root == ours {
            return Ok(false);
        }
        let listing = self.ours.mailboxes(0)?;
        let nobodys = listing.iter().filter(|found| found.id.is_none());
        let parts = nobodys.flat_map(|found| {
            let directory = maildir::layout::path(self.home.tree(), &found.name);
            ["new", "cur"].map(|part| directory.join(part))
        });
        Ok(parts
            .into_iter()
            .any(|part| maildir::layout::files(&*self.fs, &part).is_ok_and(|inside| !inside.is_empty())))
    }

    fn former_for(&self, base: &str) -> Option<&FormerStores> {
        let former = self.former.as_deref()?;
        if self.is_listed(base) { None } else { Some(former) }
    }

    fn open_decoded(&self, Reference { extent, .. }: &Reference) -> Result<DecodedMessage> {
        let at = match self.location()? {
            Some(at) if !extent.is_missing() => at,
            Some(_) | None => return Err(missing("find message", &self.home.home().join(&*extent.file))),
        };

        // Roost wrote this file next to the legacy store before the account had a Maildir.
        if let Some(file) = extent.file.strip_prefix(HOME_PREFIX) {
            let home = Location { root: self.home.home().to_owned(), alternative: None, ..at.clone() };
            return DecodedMessage::open(
                &*self.fs,
                &home,
                &BodyExtent { file: file.into(), ..extent.clone() },
                &self.home.storage.encoding,
            );
        }
        DecodedMessage::open(&*self.fs, at, extent, &self.home.storage.encoding)
    }

    fn body(&self, reference: &Reference) -> Result<Body> {
        let plain = self.open_decoded(reference)?;
        plain.check_length()?;
        // The mtime is a placeholder, because the journal has the date.
        Ok(plain.into_body(reference.is_wire, SystemTime::UNIX_EPOCH))
    }

    /// Stages a copy as a separate file, because the legacy store may be deleted later.
    fn stage_copy(&self, mailbox: MailboxId, base: &str, body: &Body) -> Result<()> {
        let directory = self.home.hold();
        self.fs.create_dir_all(&directory)?;
        let path = directory.join(format!("copy-{base}"));
        let file = self.fs.create_unique(&path)?;

        let copied = self
            .home
            .storage
            .encoding
            .write(body, &*file, 0)
            .and_then(|_| file.sync())
            .and_then(|()| self.ours.stage(mailbox, base, Source::File(&path)));

        // The temporary name is no longer needed, whether or not staging succeeded.
        let removed = destroy::unlink_released(&*self.fs, &path);
        copied.and(removed)
    }
}

impl MailboxDirectories for AdoptedStore {
    fn mailboxes(&self, now_unix_us: u64) -> Result<Arc<[FoundMailbox]>> {
        self.ours.mailboxes(now_unix_us)
    }

    fn unmapped_directories(&self) -> Result<Vec<PathBuf>> {
        self.ours.unmapped_directories()
    }

    /// Accepts any name if there is a legacy store, because clients may know names that Maildir++ cannot
    /// represent, such as those with a dot. New mail for them goes into substitute directories
    /// (`layout::path`).
    fn check_name(&self, name: &MailboxName) -> std::result::Result<(), NameError> {
        self.ours.check_name(name).or_else(|why| self.location().ok().flatten().map(drop).ok_or(why))
    }

    fn reconcile_mailboxes(
        &self,
        wanted: &[(MailboxId, MailboxName)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
    ) -> Result<Vec<MailboxId>> {
        self.ours.reconcile_mailboxes(wanted, is_gone, now_unix_s)
    }

    fn reconcile_changed(
        &self,
        moved: &[(MailboxId, Option<MailboxName>)],
        is_gone: &dyn Fn(MailboxId) -> bool,
        now_unix_s: i64,
        made: &mut Vec<MailboxId>,
    ) -> Result<bool> {
        self.ours.reconcile_changed(moved, is_gone, now_unix_s, made)
    }

    fn adopt(&self, found: &MailboxName, id: MailboxId) -> Result<()> {
        self.ours.adopt(found, id)
    }
}

impl BodyStore for AdoptedStore {
    fn stage_new(&self, mailbox: MailboxId, new: NewBody, source: Source<'_>) -> Result<Arc<str>> {
        match source {
            Source::Spooled { .. } | Source::File(_) | Source::Body { .. } => {
                self.ours.stage_new(mailbox, new, source)
            }
            Source::Message { .. } => {
                stage_named(self, mailbox, new, |base| self.stage(mailbox, base, source))
            }
        }
    }

    fn stage_all(&self, mailbox: MailboxId, bodies: &[(NewBody, Source<'_>)]) -> Result<Vec<Arc<str>>> {
        if bodies.iter().any(|(_, source)| matches!(source, Source::Message { .. })) {
            return stage_each(self, mailbox, bodies);
        }
        self.ours.stage_all(mailbox, bodies)
    }

    fn stage(&self, mailbox: MailboxId, base: &str, source: Source<'_>) -> Result<()> {
        if let Source::Message { base: from, .. } = source
            && !self.is_listed(from)
        {
            return self.stage_copy(mailbox, base, &self.open(mailbox, from)?);
        }
        // A removed message is being restored, and its body is still in the legacy store.
        if let Some(former) = self.former_for(base) {
            return former.stage(mailbox, base, source);
        }
        if let Some(reference) = Reference::of(base) {
            return self.open_decoded(&reference).map(drop);
        }
        self.ours.stage(mailbox, base, source)
    }

    fn place(
        &self,
        mailbox: MailboxId,
        base: &str,
        from: &[MailboxId],
        flags: Flags<'_>,
        now_unix_s: i64,
    ) -> Result<()> {
        if self.is_listed(base) { self.ours.place(mailbox, base, from, flags, now_unix_s) } else { Ok(()) }
    }

    fn retire(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        if self.is_listed(base) { self.ours.retire(mailbox, base, now_unix_s) } else { Ok(()) }
    }

    fn open(&self, mailbox: MailboxId, base: &str) -> Result<Body> {
        if let Some(former) = self.former_for(base) {
            return former.open(mailbox, base);
        }
        match Reference::of(base) {
            Some(reference) => self.body(&reference),
            None => self.ours.open(mailbox, base),
        }
    }

    fn open_sized(&self, mailbox: MailboxId, base: &str, sizes: (u64, u64)) -> Result<Body> {
        if self.is_listed(base) {
            self.ours.open_sized(mailbox, base, sizes)
        } else {
            self.open(mailbox, base)
        }
    }

    fn has(&self, mailbox: MailboxId, base: &str) -> Result<bool> {
        if let Some(former) = self.former_for(base) {
            return super::found(former.open(mailbox, base));
        }
        let Some(reference) = Reference::of(base) else { return self.ours.has(mailbox, base) };
        super::found(self.open_decoded(&reference))
    }

    fn base(&self, new: NewBody) -> Arc<str> {
        self.ours.base(new)
    }

    fn close_files(&self) {
        self.ours.close_files();
    }

    fn sync_staged(&self, mailboxes: &[MailboxId]) -> Result<()> {
        self.ours.sync_staged(mailboxes)
    }

    fn unstage(&self, mailbox: MailboxId, base: &str) {
        self.ours.unstage(mailbox, base);
    }

    fn sync_placed(&self, mailboxes: &[MailboxId]) -> Result<()> {
        self.ours.sync_placed(mailboxes)
    }

    fn discard(&self, mailbox: MailboxId, base: &str) -> Result<()> {
        if self.is_listed(base) { self.ours.discard(mailbox, base) } else { Ok(()) }
    }

    fn sweep(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        self.ours.sweep(before_unix_s, own, is_live)
    }

    fn sweep_hold(&self, before_unix_s: i64, own: Epoch, is_live: &dyn Fn(&str) -> bool) -> Result<u64> {
        self.ours.sweep_hold(before_unix_s, own, is_live)
    }

    fn in_hold(&self, bases: &HashSet<Arc<str>>) -> Result<HashSet<Arc<str>>> {
        self.ours.in_hold(bases)
    }
}

impl ExternalChanges for AdoptedStore {
    fn is_listed(&self, base: &str) -> bool {
        !is_reference(base) && self.former.as_ref().is_none_or(|former| !former.has_maildir())
    }

    fn write_flags(
        &self,
        mailbox: MailboxId,
        base: &str,
        flags: Flags<'_>,
        ours: OwnFlagsCheck<'_>,
        now_unix_s: i64,
    ) -> Result<bool> {
        if self.is_listed(base) {
            self.ours.write_flags(mailbox, base, flags, ours, now_unix_s)
        } else {
            Ok(true)
        }
    }

    fn examine(&self, mailbox: MailboxId, base: &str) -> Result<Examined> {
        if self.is_listed(base) {
            return self.ours.examine(mailbox, base);
        }
        // The caller gets the date from the legacy store's metadata.
        examine(&self.open(mailbox, base)?, 0)
    }

    fn end_changes(&self) {
        self.ours.end_changes();
    }

    fn observe(&self, mailbox: MailboxId, now_unix_us: u64, thorough: bool) -> Result<Option<Observed>> {
        self.ours.observe(mailbox, now_unix_us, thorough)
    }

    fn observe_again(&self, mailbox: MailboxId) {
        self.ours.observe_again(mailbox);
    }

    fn list(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        self.ours.list(mailbox)
    }

    fn list_uncached(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        self.ours.list_uncached(mailbox)
    }

    fn set_keyword_order(&self, keywords: Vec<Keyword>) {
        self.ours.set_keyword_order(keywords);
    }

    fn write_subscriptions(&self, names: &[MailboxName]) -> Result<()> {
        self.ours.write_subscriptions(names)
    }
}

impl LegacySource for AdoptedStore {
    fn legacy_store(&self) -> Result<Option<LegacyStore>> {
        let Some(at) = self.location()? else { return Ok(None) };
        if self.home.configured_store().is_some() && Location::recognise(&*self.fs, &at.root)?.is_none() {
            let what = "the account's adopted store is missing: mount its volume, or restore it";
            return Err(Error::new("take over", &at.root, std::io::Error::other(what)));
        }

        let mut store = dovecot::read(&*self.fs, at)?;
        let other = match self.other_with_mail(at)? {
            None if self.has_unadopted_mail(at)? => {
                // The directory only resembles a store.
                if !store.has_messages() {
                    return Ok(None);
                }
                Some(self.home.maildir().to_owned())
            }
            other => other,
        };
        if let Some(other) = other {
            let what = format!("there is mail in {}, too: move the unused store away", other.display());
            return Err(Error::new("take over", &at.root, std::io::Error::other(what)));
        }

        if at.root == self.home.maildir() && at.layout != Layout::Guids {
            // The legacy root is also Roost's Maildir, so INBOX is served directly.
            store.mailboxes.retain(|mailbox| !mailbox.name.is_inbox());
        }
        Ok(Some(store))
    }

    fn legacy_lists(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        self.ours.legacy_lists(mailbox)
    }

    fn legacy_numbers(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        self.ours.legacy_numbers(mailbox)
    }

    fn legacy_metadata(&self, mailbox: &MailboxName) -> Result<LegacyLists> {
        self.ours.legacy_metadata(mailbox)
    }

    fn legacy_status(&self, mailbox: &MailboxName) -> Result<Option<LegacyStatus>> {
        self.ours.legacy_status(mailbox)
    }

    fn legacy_quota(&self) -> Result<Option<MaildirQuota>> {
        let root = match self.location()? {
            Some(at) if !self.has_unadopted_mail(at)? => &at.root,
            Some(_) | None => self.home.maildir(),
        };
        MaildirQuota::read(&*self.fs, root)
    }

    fn legacy_subscriptions(&self) -> Result<Vec<MailboxName>> {
        self.ours.legacy_subscriptions()
    }

    fn legacy_acl(&self, mailbox: &MailboxName) -> Result<LegacyAcl> {
        self.ours.legacy_acl(mailbox)
    }
}

impl JournalLossRecovery for AdoptedStore {
    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>> {
        self.ours.staged(mailbox)
    }
}

impl Format for AdoptedStore {
    fn store_type(&self) -> StoreType {
        StoreType::Maildir
    }

    fn maildir(&self) -> Option<&Maildir> {
        Some(&self.ours)
    }
}

#[cfg(test)]
mod tests {
    use model::{Dot, ReplicaId, SiteId, SystemFlags, Uid};

    use super::*;

    #[test]
    fn a_base_round_trips_with_any_file_name() {
        let attached = ["595 8105 B76 a4/55/x-y", "9000 5 B72C b/c", "9100 6 - d"];
        let attachments: Vec<Attachment> =
            attached.map(|text| text.replace(' ', ":").parse().unwrap()).into();
        let extent = |file: &str, attachments: &[Attachment]| BodyExtent {
            file: file.into(),
            is_alternative: true,
            offset: 40,
            stored: 1000,
            plain: 9106,
            attachments: attachments.to_vec(),
        };
        for extent in [extent("storage/m.7", &attachments), extent("mailboxes/a b, c:d/dbox-Mails/u.1", &[])]
        {
            let entry = EntryId::new(Dot::new(ReplicaId::new(SiteId::new(1).unwrap(), 0), 1).unwrap(), 9);
            let message = LegacyMessage {
                uid: Uid::FIRST,
                flags: SystemFlags::NONE,
                keywords: Vec::new(),
                modseq: 1,
                guid: None,
                internal_date: 0,
                save_date: None,
                pop3_uidl: None,
                pop3_order: None,
                size: 9106,
                wire_size: None,
                extent,
            };
            let base = AdoptedStore::base_of(entry, &message, 9106);
            let reference = Reference::of(&base).unwrap();
            assert_eq!((reference.extent, reference.is_wire), (message.extent, true));
        }
        assert!(Reference::of("1797.M1P2.host,S=3,W=3").is_none());
        assert!(Reference::of("in 00 w 1 2").is_none());
    }
}
