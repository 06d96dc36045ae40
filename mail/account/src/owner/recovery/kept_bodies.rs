//! Finds and repairs damage to the bodies of kept mail ([`crate::owner::replica::kept_mail`]).
//!
//! No mailbox shows such mail, so no scan or client notices its loss. Once it is recorded as missing, a body is
//! requested from the peer sites.

use std::collections::HashSet;
use std::sync::Arc;

use model::{BodyLocation, ContentId, EntryId, MailboxId, MailboxName, Op};
use store::format::{Format, examine};
use store::heal::DamageKind;

use crate::owner::{Now, Owner};
use crate::reader::failures::is_damage;

/// What is needed to check a kept message without the owner.
pub(crate) struct KeptBody {
    pub(crate) entry: EntryId,
    pub(crate) mailbox_name: MailboxName,
    pub(crate) base: Arc<str>,
    pub(crate) size: u64,
    mailbox: MailboxId,
    wire_size: u64,
    content: ContentId,
}

impl KeptBody {
    /// Reads the whole body, and returns whether it is the message that was saved.
    pub(crate) fn is_intact(&self, format: &dyn Format) -> nfs_compat::Result<bool> {
        // `Format::examine` bypasses the cache of objects, but does not look into a Maildir's hold.
        let examined = if format.is_listed(&self.base) {
            examine(&format.open_sized(self.mailbox, &self.base, (self.size, self.wire_size))?, 0)?
        } else {
            format.examine(self.mailbox, &self.base)?
        };
        Ok(examined.content == self.content)
    }
}

impl Owner {
    /// The bodies of those entries that are kept mail.
    pub(crate) fn kept_bodies(&self, now: Now, entries: impl IntoIterator<Item = EntryId>) -> Vec<KeptBody> {
        let describe = |entry| {
            let mailbox = self.kept_in(entry, now)?;
            let known = self.image.state.entry(entry)?;
            let header = known.header();
            Some(KeptBody {
                entry,
                mailbox_name: self.last_name(mailbox).unwrap_or_else(MailboxName::inbox),
                base: Arc::clone(&header.base),
                size: header.size,
                mailbox,
                wire_size: header.wire_size,
                content: header.content,
            })
        };
        let mut bodies: Vec<_> = entries.into_iter().filter_map(describe).collect();

        // A file that another program has moved belongs to a new message, and is checked as that.
        if bodies.iter().any(|body| self.setup.format.is_listed(&body.base)) {
            let placed: HashSet<_> = self.image.state.placed_bases().collect();
            bodies.retain(|body| !placed.contains(&body.base));
        }
        bodies
    }

    /// Checks the kept messages among `suspects`. Damaged bodies are salvaged, or recorded as missing.
    pub(crate) fn repair_kept(&mut self, now: Now, suspects: &[EntryId]) {
        let format = Arc::clone(&self.setup.format);
        let pending = &self.image.view_builder.pending;
        let mut damaged =
            self.kept_bodies(now, suspects.iter().copied().filter(|entry| pending.has_body(*entry)));

        // An unreachable volume, bucket or key does not mean that the body is lost.
        let is_damaged = |body: &KeptBody| match body.is_intact(&*format) {
            Ok(is_intact) => !is_intact,
            Err(error) => is_damage(&error),
        };
        damaged
            .retain(|body| is_damaged(body) && !matches!(format.salvage(&body.base, body.content), Ok(true)));
        if damaged.is_empty() || !self.has_journal() {
            return;
        }

        let wrong = format!("{} removed messages that must be kept are damaged or missing", damaged.len());
        self.record_missing_bodies(now, damaged.into_iter().map(|body| (body.entry, body.base)).collect());
        let home = self.setup.home.home().to_owned();
        self.report_missing_bodies(DamageKind::BodyDamaged, &home, wrong);
    }

    /// Journals the return of missing kept bodies, whose files an operator has restored.
    pub(crate) fn recheck_kept(&mut self, now: Now) {
        for body in self.kept_bodies(now, self.image.view_builder.pending.lost.iter().copied()) {
            if matches!(body.is_intact(&*self.setup.format), Ok(true)) {
                let stamp = self.stamp(now);
                let location = BodyLocation::of_filled(&[&body.base]);
                self.issue_with_bodies(stamp, Op::Filled { entries: vec![body.entry] }, location);
            }
        }
    }
}
