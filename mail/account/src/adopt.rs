//! Taking over a store that other programs made, or that outlived its journal.
//!
//! Invariants
//! - UIDVALIDITY, UIDs, UIDNEXT, flags, keywords, dates, GUIDs, POP3 UIDLs and subscriptions survive (design decision 6), what
//!   [`crate::former`] notes, and [mod-sequences](crate::carried_over).
//! - Nothing of the old store is changed but for a file of ours in each mailbox directory, which names the id, and the names of directories
//!   that were called in UTF-8.
//! - A mailbox that is not taken over completely says so in the journal ([`TAKING_OVER`]): after a crash it is gone on
//!   with, and until it is complete no new message can take a number that an old one has.

use std::sync::Arc;

use model::{MailboxId, MailboxName, Op, Stamp, Uid, UidValidity};
use nfs_compat::ErrorKind;
use store::format::FoundMailbox;

use crate::append::refused_by_disk;
use crate::door::Refused;
use crate::owner::Owner;
use crate::setup::Now;

/// Metadata of a mailbox whose old messages are not all in the journal yet.
const TAKING_OVER: &str = "/private/vendor/roost/taking-over";

/// The mailbox of which an operation says that all its old messages are in the journal.
pub(crate) fn taken_over(op: &Op) -> Option<MailboxId> {
    let Op::Metadata { mailbox, key, value: None } = op else { return None };
    mailbox.filter(|_| key == TAKING_OVER)
}

impl Owner {
    /// Whether a mailbox is still being taken over.
    pub(crate) fn is_taking_over(&self, id: MailboxId) -> bool {
        let known = self.image.state.mailbox(id);
        known.is_some_and(|known| known.metadata().any(|(key, _)| key == TAKING_OVER))
    }

    /// Whether taking a mailbox over stops at this error, to be gone on with: a file that is read only later would not get the number that
    /// clients know. What is wrong with the file itself, and not with the volume, is left out.
    pub(crate) fn has_to_wait_for(&self, id: MailboxId, error: &nfs_compat::Error) -> bool {
        let is_volume = error.source.raw_os_error().is_some() && error.kind != ErrorKind::NotPermitted;
        is_volume && !error.is_not_found() && self.is_taking_over(id) && !self.lost_state
    }

    fn note_taking_over(&mut self, now: Now, id: MailboxId, on: bool) {
        let stamp = self.stamp(now);
        let (key, value) = (TAKING_OVER.to_owned(), on.then(Vec::new));
        self.issue(stamp, Op::Metadata { mailbox: Some(id), key, value });
    }

    /// Takes over one mailbox directory, messages included.
    pub(crate) fn adopt_mailbox(&mut self, now: Now, found: &FoundMailbox) -> Result<(), Refused> {
        let status = self.setup.format.former_status(&found.name).unwrap_or_else(|error| {
            // The clock is beyond its mod-sequences as a rule, and the UIDVALIDITY must not wait.
            self.report("a neighbour's list cannot be read", &error.to_string());
            None
        });
        self.carrying_over(now, &found.name, status, |owner| owner.take_over_directory(now, found))
    }

    fn take_over_directory(&mut self, now: Now, found: &FoundMailbox) -> Result<(), Refused> {
        let format = Arc::clone(&self.setup.format);
        let mut former = format.former_lists(&found.name).map_err(|error| refused_by_disk(&error))?;
        // Where the list has lost it, the index can have it.
        if former.uid_validity.is_none() && !self.lost_state {
            let known = format.former_knowledge(&found.name).map_err(|error| refused_by_disk(&error))?;
            (former.uid_validity, former.uid_next) = (known.uid_validity, known.uid_next);
        }
        let id = self.claim_found(now, found, former.uid_validity.and_then(UidValidity::new))?;
        self.finish_turn(now, Vec::new());
        self.check_sound()?;
        format.adopt(&found.name, id).map_err(|error| refused_by_disk(&error))?;
        // What outlived its journal may have been opened to others, or closed, since that list was written.
        if self.is_taking_over(id) && !self.lost_state {
            let access = format.former_access(&found.name).map_err(|error| refused_by_disk(&error))?;
            self.adopt_access(now, id, &access);
            self.note_guid(now, id, former.guid)?;
        }
        self.observe_mailbox(now, id, true)?;
        let same = self.uid_validity(id).ok().map(UidValidity::get) == former.uid_validity;
        if same {
            self.raise_uid_next(now, id, former.uid_next.unwrap_or(0));
        }
        if self.lost_state {
            self.skip_uids(now, id);
        }
        self.end_taking_over(now, id);
        self.finish_turn(now, Vec::new());
        self.check_sound()
    }

    /// Not all mailboxes on disk are taken over. One that configuration made now could take the place of such a one, and its messages
    /// would get other numbers: so that waits for the next opening, and an account whose INBOX is among them is not served.
    pub(crate) fn create_beside_untaken(&mut self, now: Now) -> Result<(), Refused> {
        let inbox = self.image.state.inbox();
        if self.uid_validity(inbox).is_ok() && (self.lost_state || !self.is_taking_over(inbox)) {
            return Ok(());
        }
        let found = self.setup.format.mailboxes(now.unix_us).map_err(|error| refused_by_disk(&error))?;
        if found.iter().any(|found| found.name.is_inbox()) {
            let why = "INBOX cannot be taken over from its old server: the log says which file is to be made readable";
            return Err(Refused::Unavailable(why.to_owned()));
        }
        self.create_configured(now)
    }

    /// As long as nobody subscribed here, the list is a former server's.
    pub(crate) fn look_for_subscriptions(&mut self, now: Now) {
        let is_former = self.image.state.subscriptions().next().is_none() && !self.image.dues.subscriptions;
        let trouble = is_former.then(|| self.adopt_subscriptions(now).err()).flatten();
        if let Some(trouble) = trouble.as_ref().filter(|_| !self.lacks_subscriptions) {
            self.report("subscriptions are not taken over", &trouble.to_string());
        }
        self.lacks_subscriptions = trouble.is_some();
    }

    /// Says which directories of other programs stay as they are.
    pub(crate) fn tell_unnamed(&mut self) -> nfs_compat::Result<()> {
        for directory in self.setup.format.unnamed()? {
            let wrong =
                "its name is not a valid mailbox name: rename it, in modified UTF-7 and without empty levels";
            self.left_out(&directory, wrong, "this mailbox, until it is renamed");
        }
        Ok(())
    }

    /// All of its old messages are in the journal.
    pub(crate) fn end_taking_over(&mut self, now: Now, id: MailboxId) {
        if self.is_taking_over(id) {
            self.count_carried_over(id);
            let stamp = self.stamp(now);
            self.declare_home(stamp, id);
            self.note_taking_over(now, id, false);
        }
    }

    /// The id of a mailbox of this name, made if there is none.
    pub(crate) fn claim_found(
        &mut self,
        now: Now,
        found: &FoundMailbox,
        former: Option<UidValidity>,
    ) -> Result<MailboxId, Refused> {
        let named = self.named_exactly(&found.name);
        if let Some(named) = named.filter(|named| named.exists) {
            return Ok(named.id);
        }
        let uid_validity = match former {
            Some(former) => former,
            None if self.lost_state => self.found_uid_validity(now)?,
            None => {
                // A peer site may have found the same directory.
                self.setup.past.require_agreement();
                self.new_uid_validity(now.unix_s())?
            }
        };
        let stamp = self.stamp(now);
        let id = match found.id.filter(|_| named.is_none()) {
            _ if found.name.is_inbox() => {
                self.claim_inbox(now, uid_validity);
                self.image.state.inbox()
            }
            Some(id) => {
                self.claim_as(stamp, stamp.into(), &found.name, id, uid_validity, None)?;
                id
            }
            None => self.claim_new(stamp, stamp.into(), &found.name, uid_validity, None)?,
        };
        self.note_taking_over(now, id, true);
        Ok(id)
    }

    /// INBOX is made by configuration: two sites make the same (R-ID2).
    pub(crate) fn claim_inbox(&mut self, now: Now, uid_validity: UidValidity) {
        let id = self.image.state.inbox();
        let modseq = self.stamp(now).into();
        // INBOX has a valid name and no parent, so nothing can refuse it.
        if let Err(refused) =
            self.claim_as(Stamp::ZERO, modseq, &MailboxName::inbox(), id, uid_validity, None)
        {
            self.report("INBOX cannot be made", &refused.to_string());
        }
    }

    /// Sees to it that UIDs below `uid_next` are never given to a message (R-U0).
    pub(crate) fn raise_uid_next(&mut self, now: Now, mailbox: MailboxId, uid_next: u32) {
        let greatest = self
            .image
            .state
            .mailbox(mailbox)
            .and_then(|known| known.uid_validity().map(|uid_validity| known.greatest_uid(uid_validity)));
        if Uid::new(uid_next).is_none()
            || greatest.is_none_or(|greatest| greatest >= uid_next.saturating_sub(1))
        {
            return;
        }
        let stamp = self.stamp(now);
        self.issue(stamp, Op::UidLate { mailbox, tags: Vec::new(), exposed_next: uid_next });
    }

    /// Subscriptions that a former server left.
    pub(crate) fn adopt_subscriptions(&mut self, now: Now) -> Result<(), Refused> {
        let names = self.setup.format.former_subscriptions().map_err(|error| refused_by_disk(&error))?;
        for name in names {
            self.subscribe(now, &name, true)?;
        }
        Ok(())
    }
}
