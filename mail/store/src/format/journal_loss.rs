//! One part of [`Format`](super::Format). Finds the messages whose journal records are lost.

use std::sync::Arc;

use model::{MailboxId, SystemFlags};
use nfs_compat::Result;

use super::{BodyStore, CommittedOps, Flags, MailboxDirectories};

pub trait JournalLossRecovery: BodyStore + MailboxDirectories {
    /// Returns the bases of complete bodies that Roost staged in this mailbox. Used after journal loss. The
    /// owner decides which of them the journal refers to.
    fn staged(&self, mailbox: MailboxId) -> Result<Vec<Arc<str>>>;

    /// Makes a staged body that has no journal record visible to the next [`observe`](super::ExternalChanges::observe).
    fn expose_staged(&self, mailbox: MailboxId, base: &str, now_unix_s: i64) -> Result<()> {
        let flags = Flags { system: SystemFlags::NONE, keywords: &[], fresh: true };
        self.place(mailbox, base, &[], flags, now_unix_s)
    }

    /// Called when there is no journal. Returns true if the store has data from a lost one, which
    /// [`mailboxes`](super::MailboxDirectories::mailboxes) and [`observe`](super::ExternalChanges::observe) then report.
    fn outlives_journal(&self, now_unix_us: u64) -> Result<bool> {
        Ok(self.mailboxes(now_unix_us)?.iter().any(|found| found.id.is_some()))
    }

    /// Durably records that part of the journal is lost, for formats in which a scan does not reveal
    /// unjournaled messages. Until [`end_search`](Self::end_search), every open searches for them and
    /// purging is disabled.
    fn begin_search(&self) -> Result<()> {
        Ok(())
    }

    /// True if any owner began a search that has not ended.
    fn is_search_pending(&self) -> Result<bool> {
        Ok(false)
    }

    /// Scans the whole store. [`mailboxes`](super::MailboxDirectories::mailboxes) and [`staged`](Self::staged) then report the
    /// messages that match `is_lost`.
    fn search(&self, _is_lost: &dyn Fn(&str) -> bool) -> Result<()> {
        Ok(())
    }

    /// Ends the search after its results are journaled. If `is_whole` is false or files were unreadable, the
    /// search stays pending for up to a week.
    fn end_search(&self, _is_whole: bool, _now_unix_s: i64) -> Result<()> {
        Ok(())
    }

    /// Records which operations are committed, so that uncommitted bodies in shared files are not recovered
    /// after journal loss. A new owner calls this before it stores anything.
    ///
    /// `None` means that no marker is needed. `begins` is true if the journal cannot vouch for the work of
    /// earlier owners.
    fn write_commit_marker(&self, _counted: Option<&dyn Fn() -> CommittedOps>, _begins: bool) -> Result<()> {
        Ok(())
    }
}
