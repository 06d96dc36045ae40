//! Decides which messages of a deleted account survive, and queues them for the accounts that get them.
//!
//! A deletion destroys only what it could know of. When in doubt, a message goes to the kept account.
//! Likewise a merge leaves what it knew of to its own site, which alone knows what the user has expunged there.

use account::Owner;
use account::owner::admin::inventory::StoredMessage;
use auth::UserName;
use catalog::{AccountRef, Deletion, DeletionCause};
use model::user::{KEPT_MARK, REMOVED_MARK, original_name};
use model::{ContentId, Dot, EntryId, Flag, SystemFlag};
use nfs_compat::{Error, Result};
use store::format::dbox::is_unmounted;
use store::spool::Spooled;

use super::Removal;
use super::plan::Disposal;
use super::queue::{QueuedMessage, Transfer, TransferTarget};
use crate::accounts::now;

/// Leaves room for the mark, the time and a domain in a file name.
const LOCAL_CHARS_MAX: usize = 64;

/// What is known about the origin of an account's messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Provenance {
    Journal,
    /// They were in another server's store until now, so only their dates say anything.
    JustAdopted,
}

pub(super) struct Rescue<'a> {
    removal: &'a Removal<'a>,
    owner: &'a Owner,
    provenance: Provenance,
    disposal: Disposal,
}

impl<'a> Rescue<'a> {
    pub(super) fn new(removal: &'a Removal<'a>, owner: &'a Owner, provenance: Provenance) -> Self {
        Self { removal, owner, provenance, disposal: Disposal::Destroy }
    }

    /// Returns what may be done with the account's files afterwards.
    pub(super) fn queue(mut self) -> Result<Disposal> {
        let removal = self.removal;
        let hold = self.unknown_hold();
        let into = self.merge_target();
        let has_hold_period = !removal.account.shared.limits.hold.is_zero();
        let is_missing_home =
            removal.deletions().all(|deletion| deletion.cause == DeletionCause::MissingHome);

        let messages = self.owner.inventory(now());
        let mut merged = Vec::new();
        let mut kept = Vec::new();
        let mut copied = Vec::new();
        for message in &messages {
            let is_live = !message.is_removed;
            let is_merged = is_live && into.is_some();
            let is_merged_elsewhere = is_merged && self.is_merged_elsewhere(message);
            if is_merged && !is_merged_elsewhere {
                merged.push(message);
            }

            let must_survive = message.is_under_retention || (is_live && !self.is_known(message));
            if hold.is_some() || (must_survive && !is_merged) {
                kept.push(message);
            } else if has_hold_period && is_live && (is_missing_home || is_merged_elsewhere) {
                copied.push(message);
            }
        }

        // A merge that no operator has ordered must leave no account behind, least of all under a former name.
        if !copied.is_empty()
            && !is_missing_home
            && removal.deletions().all(|deletion| deletion.seen.is_none())
        {
            copied.clear();
            self.disposal = Disposal::KeepForHold;
        }

        let name = self.made_up_name(KEPT_MARK)?;
        self.export(&merged, &TransferTarget { into, otherwise: name.clone(), hold: None })?;
        self.export(&kept, &TransferTarget { into: None, otherwise: name, hold })?;
        self.export(
            &copied,
            &TransferTarget { into: None, otherwise: self.made_up_name(REMOVED_MARK)?, hold: None },
        )?;

        Ok(if self.owner.has_all_mbox_mail(now()) { self.disposal } else { Disposal::KeepAside })
    }

    /// A site deletes no account under a hold, so a hold that it had seen was released there.
    fn unknown_hold(&self) -> Option<Vec<u8>> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::HoldIgnored) {
            return None;
        }
        let hold = self.owner.legal_hold()?;
        let commands = self.removal.deletions().filter(|deletion| deletion.cause == DeletionCause::Command);
        let mut versions = commands.filter_map(|deletion| deletion.seen.as_ref());
        versions.all(|seen| self.owner.may_have_set_hold_after(seen)).then(|| hold.to_vec())
    }

    fn merge_target(&self) -> Option<AccountRef> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::InheritMail) {
            return Some(self.removal.entry.record.current());
        }
        super::queue::merged_into(&self.removal.entry.record, self.removal.on_disk)
    }

    /// Whether another site has made the merge, and had this message. If that site is lost, only a copy remains.
    fn is_merged_elsewhere(&self, message: &StoredMessage) -> bool {
        let own = Some(self.removal.account.shared.site);
        let had = |deletion: &Deletion| {
            matches!(deletion.cause, DeletionCause::Merged { .. })
                && (deletion.seen.is_some() || deletion.site == Some(message.creation.rid().site()))
                && could_know(deletion, message.creation, message.header.save_date)
        };
        self.provenance == Provenance::Journal
            && self.removal.deletions().all(|deletion| deletion.site != own)
            && self.removal.deletions().any(had)
    }

    fn is_known(&self, message: &StoredMessage) -> bool {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::DeleteUnseen) {
            return true;
        }
        self.removal.deletions().any(|deletion| match self.provenance {
            Provenance::Journal => could_know(deletion, message.creation, message.header.save_date),
            Provenance::JustAdopted => message.header.internal_date < second_of(deletion),
        })
    }

    /// `LOCAL`, the mark, the time of the deletion, and `@DOMAIN`. Each site arrives at the same name.
    fn made_up_name(&self, mark: &str) -> Result<UserName> {
        let Removal { entry, on_disk, account, .. } = self.removal;
        let record = &entry.record;
        let naming = record.namings.iter().rfind(|naming| naming.generation <= *on_disk);
        let alias = entry.stored().and_then(|placement| placement.alias.as_ref());
        let name = alias.or(naming.map(|naming| &naming.name)).unwrap_or(&record.key);

        let at_us = record.deletions.iter().map(|deletion| deletion.at_us).find(|at_us| at_us > on_disk);
        let local: String = original_name(name.local()).chars().take(LOCAL_CHARS_MAX).collect();
        UserName::parse(&format!("{local}{mark}{}", at_us.unwrap_or_default()), name.domain()).map_err(
            |error| {
                Error::new("name an account for the mail in", account.home(), std::io::Error::other(error))
            },
        )
    }

    fn export(&mut self, messages: &[&StoredMessage], target: &TransferTarget) -> Result<()> {
        if messages.is_empty() {
            return Ok(());
        }

        let account = self.removal.account;
        let fs = &*account.shared.fs;
        let transfer = Transfer::begin(fs, &self.removal.workspace(), account.id)?;

        let mut queued = Vec::new();
        for message in messages {
            let Some(body) = self.read(message)? else {
                self.disposal = Disposal::KeepAside;
                continue;
            };
            let message = self.describe(message, &body);
            nfs_compat::link_or_copy(fs, body.durable_path()?, &transfer.body_path(&message))?;
            queued.push(message);
        }
        transfer.submit(fs, account.shared.directory.root(), target, &queued)
    }

    /// Returns `None` if the body is lost or damaged.
    fn read(&self, message: &StoredMessage) -> Result<Option<Spooled>> {
        let read = match self.owner.reader().open_body_ref(&message.body) {
            Ok(body) => self.removal.spool.begin().finish_with(&body),
            Err(error) if error.is_not_found() => return Ok(None),
            Err(error) => Err(error),
        };
        match read {
            Err(error) if is_unmounted(&error) || error.source.raw_os_error().is_some() => Err(error),
            read => Ok(read.ok().filter(|body| body.content == message.header.content)),
        }
    }

    fn describe(&self, message: &StoredMessage, body: &Spooled) -> QueuedMessage {
        let account = self.removal.account;
        let origin =
            [&account.id.as_bytes()[..], &self.removal.on_disk.to_le_bytes(), message.body.entry.as_bytes()];
        let hash = ContentId::of(&origin.concat()).as_bytes().first_chunk().copied().unwrap_or_default();

        let mut flags = message.flags.clone();
        if message.is_removed {
            flags.retain(|flag| *flag != Flag::System(SystemFlag::Deleted));
        }
        QueuedMessage {
            // The form of an imported entry, which several sites may append (R-ID5).
            entry: EntryId::new(Dot::unpack(1), u64::from_le_bytes(hash)),
            mailbox: message.mailbox.clone(),
            flags,
            internal_date: message.header.internal_date,
            save_date: message.header.save_date,
            size: body.size,
            wire_size: body.wire_size,
            content: body.content,
            created_at: message.creation.rid().site(),
        }
    }
}

fn second_of(deletion: &Deletion) -> i64 {
    i64::try_from(deletion.at_us / 1_000_000).unwrap_or(i64::MAX)
}

/// The time counts even with `seen`, because a site that was restored from a backup can reuse a dot.
fn could_know(deletion: &Deletion, creation: Dot, save_date: i64) -> bool {
    let is_covered = match &deletion.seen {
        Some(seen) => seen.iter().any(|last| last.rid() == creation.rid() && last.seq() >= creation.seq()),
        None => deletion.site == Some(creation.rid().site()) || save_date < second_of(deletion),
    };
    is_covered && save_date <= second_of(deletion)
}
