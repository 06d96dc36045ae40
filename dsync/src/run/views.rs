//! Views at the source: mailboxes marked `\All` or `\Flagged`, which show the messages of other mailboxes (RFC 6154 §2).
//!
//! Copying a view whole would copy most mail twice. Leaving it out would miss Gmail's archived mail, which is in All Mail alone.
//! So a run copies the messages of a view that no other mailbox holds, and does so before it removes anything.

use model::SpecialUse;

use super::{SyncError, SyncRun};
use crate::brain::views::{Identities, IdentityCounts};
use crate::listing::{SourceMailbox, SourceMessage};

/// The mailboxes that a view is compared with. They are read when the first view needs them.
pub(super) struct Originals {
    unread: Vec<SourceMailbox>,
    read: IdentityCounts,
    /// The path of a mailbox that the source refused in this run. Its messages would seem to be in the view alone.
    pub(super) refused: Option<String>,
}

impl Originals {
    pub(super) fn new(mailboxes: Vec<SourceMailbox>, refused: Option<String>) -> Self {
        Self { unread: mailboxes, read: IdentityCounts::default(), refused }
    }
}

impl SyncRun<'_> {
    /// Whether to treat a mailbox as a view. A mailbox selected with `--mailbox` is always copied in full.
    pub(super) fn is_view(&self, mailbox: &SourceMailbox) -> bool {
        self.job.only.is_empty() && matches!(mailbox.special_use, Some(SpecialUse::All | SpecialUse::Flagged))
    }

    /// Removes the messages that one of the originals also holds. The view then becomes an original for later
    /// views.
    pub(super) async fn drop_duplicates(
        &mut self,
        view: &SourceMailbox,
        messages: &mut Vec<SourceMessage>,
        originals: &mut Originals,
    ) -> Result<(), SyncError> {
        if messages.is_empty() {
            originals.unread.push(view.clone());
            return Ok(());
        }
        let incomparable = |path: &str| SyncError::Mailbox(format!("it cannot be compared with {path}"));
        if let Some(path) = &originals.refused {
            return Err(incomparable(path));
        }

        let shown = self.identities(view).await?;
        while let Some(original) = originals.unread.pop() {
            match self.identities(&original).await {
                Ok(identities) => originals.read.add(&identities),
                Err(SyncError::Mailbox(why)) => {
                    return Err(incomparable(&format!("{}: {why}", original.path)));
                }
                Err(error) => return Err(error),
            }
        }

        let duplicates = originals.read.duplicates(&shown);
        originals.read.add(&shown);
        messages.retain(|message| !duplicates.contains(&message.uid));
        for message in messages {
            message.facts = message.facts.or(shown.get(&message.uid).map(|identity| identity.facts));
        }
        Ok(())
    }

    async fn identities(&mut self, mailbox: &SourceMailbox) -> Result<Identities, SyncError> {
        loop {
            match self.source.identities(mailbox).await {
                Ok(identities) => {
                    self.failures = 0;
                    return Ok(identities);
                }
                Err(error) => self.back_off(error).await?,
            }
        }
    }
}
