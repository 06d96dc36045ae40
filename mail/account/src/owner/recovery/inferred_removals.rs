//! Keeps a file that vanished at one site from costing the copies at the others.
//!
//! Invariants:
//! - A message that is expunged only because its file vanished gets a keyword first. Every site that has its body then
//!   retains it for [`Limits::hold`](crate::owner::setup::Limits::hold). A keyword travels with operations and with
//!   merged states, is dropped with its entry, and is understood by every release.
//! - A file that a restored Maildir lacks is no removal, because a backup of a live Maildir skips the files that are
//!   renamed meanwhile. It is fetched from a peer.

use model::{EntryId, Flag, Keyword, MailboxId};

use crate::api::Refused;
use crate::owner::{Now, Owner};
use crate::snapshot::MessageView;

const VANISHED: &str = "$RoostFileVanished";

pub(crate) fn vanished_flag() -> Flag {
    Flag::Keyword(Keyword::new(VANISHED).unwrap_or_else(|| unreachable!("the name is an atom")))
}

impl Owner {
    /// Prepares the expunge of messages whose files have left a mailbox. Those that only moved need no protection.
    pub(crate) fn protect_vanished(
        &mut self,
        now: Now,
        id: MailboxId,
        missing: &[MessageView],
    ) -> Result<(), Refused> {
        if self.has_no_peers() {
            return Ok(());
        }
        let moved = self.found_elsewhere(id, missing)?;
        let gone = || missing.iter().filter(|message| !moved.contains(&*message.base));

        self.record_missing_bodies(
            now,
            gone().map(|message| (message.entry, message.base.shared())).collect(),
        );
        self.mark_vanished(now, &gone().map(|message| message.entry).collect::<Vec<_>>());
        Ok(())
    }

    /// Asks the peer sites to retain these messages when they are expunged.
    pub(crate) fn mark_vanished(&mut self, now: Now, entries: &[EntryId]) {
        if !self.has_no_peers() {
            let stamp = self.stamp(now);
            self.issue_flags(stamp, entries, &[vanished_flag()], &[]);
        }
    }

    /// Whether this site has the body of a message whose file vanished at another.
    pub(crate) fn may_be_last_copy(&self, entry: EntryId) -> bool {
        self.image.view_builder.pending.has_body(entry)
            && self.image.state.keywords(entry).iter().any(|keyword| keyword.as_str() == VANISHED)
    }

    /// Has every mailbox checked for files that a restore left out.
    pub(crate) fn note_restored(&mut self) {
        if self.can_fetch_files() {
            let all: Vec<_> = self.existing_mailboxes().into_iter().map(|(id, _)| id).collect();
            self.note_recreated(&all);
        }
    }

    /// Notices a restore that the peers cannot report, because they are down or the backup has the whole journal.
    ///
    /// Roost's own changes give the journal directory the same mtime and ctime. rsync, tar and `cp -a` set the mtime back.
    pub(crate) fn detect_copied_home(&mut self) {
        if self.can_fetch_files()
            && let Ok(directory) = self.setup.fs.metadata(&self.setup.home.journal())
            && directory.changed > directory.modified
        {
            self.note_restored();
        }
    }

    fn can_fetch_files(&self) -> bool {
        !self.has_no_peers() && self.setup.format.maildir().is_some()
    }
}
