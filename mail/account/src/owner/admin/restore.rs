//! Operator requests that list, restore or write off lost and deleted mail.

use crate::api::admin::{Restore, Restored};
use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;

impl Owner {
    pub(crate) fn restore(&mut self, now: Now, wanted: Restore) -> Result<Reply, Refused> {
        Ok(Reply::Restored(match wanted {
            Restore::Lost => Restored::Lost(self.count_missing_bodies()),
            Restore::GiveUpLost => Restored::Lost(self.expunge_missing_bodies(now)),
            Restore::LegacyDamage { accept } => Restored::Lost(self.review_legacy_damage(now, accept)),
            Restore::Fetch(messages) => {
                self.repair_bodies(now, &messages);
                Restored::Lost(self.count_missing_bodies())
            }
            Restore::Held => Restored::Held(self.list_retained(now)),
            Restore::Undelete { mailbox, name } => Restored::Undeleted(self.undelete(now, mailbox, &name)?),
            Restore::Expunged => Restored::Expunged(self.list_expunged(now, Vec::new())),
            Restore::AllRetained => {
                Restored::Expunged(self.list_expunged(now, self.in_deleted_mailboxes(now)))
            }
            Restore::Protection => Restored::Protected(self.deletion_obstacle(now)),
            Restore::Unexpunge { messages, into } => {
                Restored::Undeleted(self.unexpunge(now, &messages, &into)?)
            }
        }))
    }
}
