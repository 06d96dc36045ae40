//! Follows up on bodies that a reader could not open. The owner rechecks each one. It either salvages the
//! body from its file or records it as missing ([`crate::owner::recovery::missing_bodies`]), so that it is requested from peer sites.
//!
//! Invariants:
//! - A truncated body is not opened, so no client is promised bytes that cannot be sent.
//! - A reader's report is only a hint. A body is missing only if the message still exists and the owner finds
//!   the body absent or truncated. An unresponsive volume never has that effect.
//! - On a shared volume, the owner first waits until this host's view can no longer be stale.
//! - A file missing from a Maildir is left to [`crate::owner::persist::rescan`], because another program may have removed
//!   the message.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use model::{EntryId, MailboxId};
use nfs_compat::Error;
use store::heal::{DamageKind, Healed};

use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::persist::stale_renames::STALE_VIEW_US;
use crate::reader::failures::{ReadFailures, is_damage, open_checked};
use crate::snapshot::MessageView;

const CHECKS_PER_TICK: usize = 100;

/// The read failures that the owner has yet to check.
#[derive(Default)]
pub(crate) struct SuspectBodies {
    pub(crate) read_failures: Arc<ReadFailures>,
    /// When each entry is due for its check, in UNIX microseconds.
    due: BTreeMap<EntryId, u64>,
}

impl SuspectBodies {
    /// When the next check is due.
    pub(crate) fn next_unix_us(&self) -> Option<u64> {
        if self.read_failures.is_empty() { self.due.values().min().copied() } else { Some(0) }
    }

    /// Schedules new failures for `wait_us` from now, and takes the entries that are due.
    fn take_due(&mut self, now: Now, wait_us: u64) -> Vec<EntryId> {
        for entry in std::mem::take(&mut *self.read_failures.entries()) {
            self.due.entry(entry).or_insert(now.unix_us.saturating_add(wait_us));
        }
        let due = self.due.iter().filter(|(_, from_us)| **from_us <= now.unix_us);
        let due: Vec<_> = due.map(|(entry, _)| *entry).take(CHECKS_PER_TICK).collect();
        for entry in &due {
            self.due.remove(entry);
        }
        due
    }
}

impl Owner {
    /// Checks the read failures that are due. Any resulting records join the current batch.
    pub(crate) fn check_read_failures(&mut self, now: Now) {
        self.report_cache_damage();
        let wait_us = if self.is_shared() { STALE_VIEW_US } else { 0 };
        let due = self.recovery.suspects.take_due(now, wait_us);
        self.repair_kept(now, &due);

        // Group the messages, so that each fault is reported once.
        let mut found: BTreeMap<(DamageKind, PathBuf, MailboxId, String), Vec<MessageView>> = BTreeMap::new();
        for entry in due {
            let Some((id, message, error)) = self.damage_of(entry) else { continue };
            let kind = if self.salvage(id, &message) {
                DamageKind::BodyFound
            } else if error.source.kind() == ErrorKind::NotFound {
                DamageKind::BodyGone
            } else {
                DamageKind::BodyDamaged
            };
            found.entry((kind, error.path, id, error.source.to_string())).or_default().push(message);
        }

        // If the journal is missing too, the fault is with the volume rather than the messages.
        if found.is_empty() || !self.has_journal() || self.check_volume().is_err() {
            return;
        }

        for ((kind, file, id, why), mut messages) in found {
            messages.sort_by_key(|message| message.uid);
            let which = self.describe_uids(id, messages.iter().map(|message| message.uid));
            let wrong = format!("messages cannot be read: {which}: {why}");
            if kind == DamageKind::BodyFound {
                self.report_damage(Healed::new(kind, file.display(), wrong, SALVAGED));
            } else {
                self.record_missing_bodies(
                    now,
                    messages.into_iter().map(|message| (message.entry, message.base.shared())).collect(),
                );
                self.report_missing_bodies(kind, &file, wrong);
            }
        }
    }

    /// Returns the damage to a visible message's body, unless it is already known.
    fn damage_of(&self, entry: EntryId) -> Option<(MailboxId, MessageView, Error)> {
        let (id, message) = self.image.visible(entry)?;
        if !self.image.view_builder.pending.has_body(entry) || self.image.writeback.place.contains_key(&entry)
        {
            return None;
        }
        let error = open_checked(&*self.setup.format, id, &message).err()?;
        let has_left = error.is_not_found() && self.setup.format.is_listed(&message.base);
        (is_damage(&error) && !has_left).then(|| (id, message.clone(), error))
    }

    /// Searches a damaged file for an unreadable message. Returns whether the message is readable now.
    pub(crate) fn salvage(&self, id: MailboxId, message: &MessageView) -> bool {
        self.setup.format.salvage(&message.base, message.content.id()).unwrap_or_else(|error| {
            let what = format!("mailbox {id}, UID {}: {error}", message.uid);
            self.log_failure("cannot salvage a message from its damaged file", &what);
            false
        })
    }
}

/// The action reported for [`DamageKind::BodyFound`].
pub(crate) const SALVAGED: &str = "they were found intact in the file and copied to files of their own";
