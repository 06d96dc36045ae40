//! Gives a backup the committed state, and keeps its bodies readable for as long as the backup takes.

use std::sync::Arc;

use model::MailboxId;

use crate::api::Refused;
use crate::api::capture::{Capture, DirectoryTimes};
use crate::owner::{Now, Owner};

/// A larger mailbox is listed only if a client's scan would list it, because deliveries wait meanwhile.
const THOROUGH_MESSAGES_MAX: u32 = 20_000;

impl Owner {
    pub(crate) fn capture(&mut self, now: Now, times: DirectoryTimes) -> Result<Capture, Refused> {
        let scanned = self.scan_for_capture(now, times);
        self.commit_now(now)?;
        self.settle_files(now);
        self.check_healthy()?;

        let pin = self.bodies.pin.read().upgrade().unwrap_or_default();
        *self.bodies.pin.write() = Arc::downgrade(&pin);

        let retained = if self.keeps_mail() { self.retained_messages(now) } else { Default::default() };
        Ok(Capture {
            state: self.image.state.clone(),
            kept: retained.into_keys().filter(|entry| self.kept_in(*entry, now).is_some()).collect(),
            arriving: self.image.view_builder.pending.without_body.clone(),
            unscanned: scanned.err().map(|refused| refused.to_string()),
            pin,
        })
    }

    fn scan_for_capture(&mut self, now: Now, times: DirectoryTimes) -> Result<(), Refused> {
        // An empty home waits for the mailboxes of a peer site.
        if !self.needs_rescans() || self.existing_mailboxes().is_empty() {
            return Ok(());
        }

        self.follow_mboxes(now, None)?;
        self.scan_for_mailboxes(now)?;
        self.commit_now(now)?;

        let had_unreadable = std::mem::take(&mut self.scan.has_unreadable);
        let lists_again = had_unreadable || times == DirectoryTimes::Recent;
        let scanned = self.existing_mailboxes().into_iter().try_for_each(|(id, _)| {
            let view = self.image.view_builder.view(&self.image.state, id);
            let is_small = view.is_none_or(|view| view.len() <= THOROUGH_MESSAGES_MAX);
            if is_small && lists_again {
                self.setup.format.observe_again(id);
            }
            self.rescan_mailbox(now, id, is_small)
        });
        let has_unreadable = self.scan.has_unreadable;
        self.scan.has_unreadable |= had_unreadable;
        self.scan.removed_externally = false;
        scanned?;

        if has_unreadable || !(self.setup.sites.is_standby() || self.has_all_mbox_mail(now)) {
            return Err(Refused::Unavailable("a file with new mail is locked or unreadable".to_owned()));
        }
        Ok(())
    }

    /// Whether a backup may still read removed bodies. New mail matters more, so a full volume ends that.
    pub(crate) fn is_pinned(&self) -> bool {
        self.bodies.pin.read().strong_count() > 0 && self.has_free_space()
    }

    pub(crate) fn check_unpinned(&self) -> Result<(), Refused> {
        if self.is_pinned() {
            return Err(Refused::Unavailable("a backup is reading it; try again afterwards".to_owned()));
        }
        Ok(())
    }

    /// Tells a backup that a body has moved to a mailbox, or to the hold.
    pub(crate) fn note_body_moved(&self, base: &Arc<str>, to: Option<MailboxId>) {
        if let Some(pin) = self.bodies.pin.read().upgrade() {
            pin.moved.lock().insert(Arc::clone(base), to);
        }
    }
}
