//! What an operator wants to know or to do about mail that was lost here, or deleted.

use std::collections::BTreeMap;

use model::{EntryId, MailboxId, MailboxName, Uid};

use crate::door::{Refused, Reply};
use crate::expunged::ExpungedMail;
use crate::held::HeldMailbox;
use crate::owner::Owner;
use crate::setup::Now;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restore {
    /// Which messages have lost their bytes. Changes nothing.
    Lost,
    /// Somebody removed those on purpose: they are removed, at all sites.
    GiveUpLost,
    /// Which messages a former server's store had lost, wholly or in part. Once that is accepted they are not named any more.
    Spoilt { accept: bool },
    /// The bytes of these messages are damaged or gone: other sites are asked for them.
    Fetch(Vec<(MailboxName, Uid)>),
    /// Which deleted mailboxes can be brought back. Changes nothing.
    Held,
    /// Brings one back, under this name.
    Undelete { mailbox: MailboxId, name: MailboxName },
    /// Which messages were expunged and can be brought back. Changes nothing.
    Expunged,
    /// Brings some of them back into this mailbox.
    Unexpunge { messages: Vec<EntryId>, into: MailboxName },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// How many messages in each mailbox are without their bytes now, or were until they were given up.
    Lost(BTreeMap<MailboxName, u64>),
    Held(Vec<HeldMailbox>),
    /// So many messages.
    Undeleted(u64),
    Expunged(ExpungedMail),
}

impl Owner {
    pub(crate) fn restore(&mut self, now: Now, wanted: Restore) -> Result<Reply, Refused> {
        Ok(Reply::Restored(match wanted {
            Restore::Lost => Restored::Lost(self.lost()),
            Restore::GiveUpLost => Restored::Lost(self.give_up_lost(now)),
            Restore::Spoilt { accept } => Restored::Lost(self.spoilt(now, accept)),
            Restore::Fetch(messages) => {
                self.fetch(now, &messages);
                Restored::Lost(self.lost())
            }
            Restore::Held => Restored::Held(self.held_list(now)),
            Restore::Undelete { mailbox, name } => Restored::Undeleted(self.undelete(now, mailbox, &name)?),
            Restore::Expunged => Restored::Expunged(self.expunged(now)),
            Restore::Unexpunge { messages, into } => {
                Restored::Undeleted(self.unexpunge(now, &messages, &into)?)
            }
        }))
    }
}
