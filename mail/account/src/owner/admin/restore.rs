//! Operator requests that list, restore or write off lost and deleted mail.

use std::collections::BTreeMap;

use model::{EntryId, MailboxId, MailboxName, Uid};

use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::ops::deleted_mailboxes::RetainedMailbox;
use crate::owner::ops::retained_messages::ExpungedMail;
use crate::owner::setup::Now;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restore {
    /// Counts the messages whose bodies are missing. Read-only.
    Lost,
    /// Expunges those messages at all sites, because their files were removed on purpose.
    GiveUpLost,
    /// Counts the messages that were missing or truncated before adoption. With `accept`, they are no longer
    /// reported.
    Spoilt { accept: bool },
    /// Salvages the damaged or missing bodies of these messages, or requests them from peer sites.
    Fetch(Vec<(MailboxName, Uid)>),
    /// Lists the deleted mailboxes that can be restored. Read-only.
    Held,
    /// Restores a deleted mailbox under `name`.
    Undelete { mailbox: MailboxId, name: MailboxName },
    /// Lists the expunged messages that can be restored. Read-only.
    Expunged,
    /// Restores expunged messages into a mailbox.
    Unexpunge { messages: Vec<EntryId>, into: MailboxName },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The number of messages in each mailbox whose bodies are missing, or were until this request wrote them
    /// off.
    Lost(BTreeMap<MailboxName, u64>),
    Held(Vec<RetainedMailbox>),
    /// The number of messages restored.
    Undeleted(u64),
    Expunged(ExpungedMail),
}

impl Owner {
    pub(crate) fn restore(&mut self, now: Now, wanted: Restore) -> Result<Reply, Refused> {
        Ok(Reply::Restored(match wanted {
            Restore::Lost => Restored::Lost(self.count_missing_bodies()),
            Restore::GiveUpLost => Restored::Lost(self.expunge_missing_bodies(now)),
            Restore::Spoilt { accept } => Restored::Lost(self.review_legacy_damage(now, accept)),
            Restore::Fetch(messages) => {
                self.repair_bodies(now, &messages);
                Restored::Lost(self.count_missing_bodies())
            }
            Restore::Held => Restored::Held(self.list_retained(now)),
            Restore::Undelete { mailbox, name } => Restored::Undeleted(self.undelete(now, mailbox, &name)?),
            Restore::Expunged => Restored::Expunged(self.list_expunged(now)),
            Restore::Unexpunge { messages, into } => {
                Restored::Undeleted(self.unexpunge(now, &messages, &into)?)
            }
        }))
    }
}
