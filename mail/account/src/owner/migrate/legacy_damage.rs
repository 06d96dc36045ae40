//! Records messages that were missing or truncated in a legacy store before adoption.
//!
//! A missing message that a reliable index lists is adopted with a [missing body](crate::owner::recovery::missing_bodies). It stays
//! visible, so that no client drops what may be the last copy. Other missing messages get no entry. Those and
//! the truncated ones are recorded as internal metadata, which `roost verify` reports.
//!
//! Invariants:
//! - The damage is recorded before the mailbox's adoption completes, and stays until an operator accepts the
//!   loss.
//! - A record describes one site's files, and applies only under the UIDVALIDITY that it was written for.

use std::collections::BTreeMap;
use std::path::Path;

use model::{MailboxId, MailboxName, Op, Uid};
use store::dovecot::DamagedMessage;
use store::format::adopted::AdoptedStore;

use crate::api::Refused;
use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::admin::verify::Problem;
use crate::snapshot::{MailboxView, MessageView};

/// Key prefix, followed by site, UIDVALIDITY and a sequence number. The value has one NUL-terminated item for
/// each message: its UID, `cut` or `gone`, and its file.
const KEY_PREFIX: &str = "/private/vendor/roost/spoilt";
/// Maximum messages in one value.
const MESSAGES_PER_VALUE: usize = 50;

impl Owner {
    /// Journals a mailbox's damaged messages. `root` is the root of the legacy store.
    pub(crate) fn record_legacy_damage(
        &mut self,
        now: Now,
        id: MailboxId,
        root: &Path,
        all: &[DamagedMessage],
    ) -> Result<(), Refused> {
        // In a repeated adoption, messages may be absent because they were removed after the first one.
        if self.recovery.lost_state {
            return Ok(());
        }

        let line = |DamagedMessage { uid, file, is_cut, .. }: &DamagedMessage| {
            format!("{uid} {} {}\0", if *is_cut { "cut" } else { "gone" }, root.join(&**file).display())
        };
        for (number, some) in all.chunks(MESSAGES_PER_VALUE).enumerate() {
            let key = format!("{}{}/{number}", self.legacy_damage_prefix(), self.uid_validity(id)?.get());
            let value = Some(some.iter().map(line).collect::<String>().into_bytes());
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Metadata { mailbox: Some(id), key, value });
        }
        Ok(())
    }

    /// The recorded messages that are still missing or truncated in the mailbox.
    pub(crate) fn legacy_damage_in(&self, name: &MailboxName, view: &MailboxView) -> Vec<Problem> {
        let Some(known) = self.image.state.mailbox(view.id) else { return Vec::new() };
        let under = format!("{}{}/", self.legacy_damage_prefix(), view.uid_validity.get());
        let problem = |line: &[u8]| {
            let mut words = std::str::from_utf8(line).ok()?.splitn(3, ' ');
            let uid = Uid::new(words.next()?.parse().ok()?)?;
            let is_cut = words.next()? == "cut";
            let mailbox = name.as_str().to_owned();
            let file = words.next()?.to_owned();

            // A peer site may have supplied the complete message.
            let is_from_there = |message: MessageView| {
                AdoptedStore::extent_of(&message.base).is_some_and(|its| file.ends_with(&*its.file))
            };
            view.by_uid(uid)
                .map_or(!is_cut, |message| is_cut && is_from_there(message))
                .then(|| Problem::Spoilt { mailbox, uid: uid.get(), file, is_cut })
        };

        let values = known.metadata().filter(|(key, _)| key.starts_with(&under));
        values.flat_map(|(_, value)| value.split(|octet| *octet == 0)).filter_map(problem).collect()
    }

    /// Counts the damaged messages by mailbox. With `accept`, also deletes the records.
    pub(crate) fn review_legacy_damage(&mut self, now: Now, accept: bool) -> BTreeMap<MailboxName, u64> {
        let snapshot = self.snapshot();
        let counts = snapshot.mailboxes.iter().filter_map(|(name, entry)| {
            let count = self.legacy_damage_in(name, entry.view.as_ref()?).len() as u64;
            (count > 0).then(|| (name.clone(), count))
        });
        let counts: BTreeMap<_, _> = counts.collect();

        if accept && !counts.is_empty() {
            let under = self.legacy_damage_prefix();
            let state = &self.image.state;
            let keys = |id| {
                crate::snapshot::metadata::raw_entries(state, Some(id))
                    .map(move |(key, _)| (Some(id), key.to_owned()))
            };
            let notes: Vec<_> = state
                .mailboxes()
                .flat_map(|(id, _)| keys(id))
                .filter(|(_, key)| key.starts_with(&under))
                .collect();

            let stamp = self.stamp(now);
            for (mailbox, key) in notes {
                self.issue(stamp, Op::Metadata { mailbox, key, value: None });
            }
        }
        counts
    }

    fn legacy_damage_prefix(&self) -> String {
        format!("{KEY_PREFIX}/{}/", self.setup.site.slot())
    }
}
