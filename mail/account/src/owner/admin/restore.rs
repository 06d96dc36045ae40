//! Operator requests that list, restore or write off lost and deleted mail.

use crate::api::admin::{Restore, Restored};
use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;

impl Owner {
    pub(crate) fn restore(&mut self, now: Now, wanted: Restore) -> Result<Reply, Refused> {
        Ok(Reply::Restored(match wanted {
            Restore::CountMissingBodies => Restored::MissingBodies(self.count_missing_bodies(now)),
            Restore::ExpungeMissingBodies => Restored::MissingBodies(self.expunge_missing_bodies(now)),
            Restore::ReviewLegacyDamage { accept } => {
                Restored::MissingBodies(self.review_legacy_damage(now, accept))
            }
            Restore::RepairBodies(messages) => {
                self.repair_bodies(now, &messages);
                Restored::MissingBodies(self.count_missing_bodies(now))
            }
            Restore::RepairKept(messages) => {
                self.repair_kept(now, &messages);
                Restored::MissingBodies(self.count_missing_bodies(now))
            }
            Restore::ListHidden => Restored::Hidden(Box::new(self.list_hidden_mail(now))),
            Restore::ListDeletedMailboxes => Restored::DeletedMailboxes(self.list_deleted_mailboxes(now)),
            Restore::Undelete { mailbox, name } => Restored::Undeleted(self.undelete(now, mailbox, &name)?),
            Restore::PlanUndo { since_ms, scope } => {
                Restored::UndoPlan(self.plan_undo(now, since_ms, scope)?)
            }
            Restore::Undo(step) => Restored::Undone(self.undo(now, &step)?),
            Restore::ListExpunged => Restored::Expunged(self.list_expunged(now, Vec::new())),
            Restore::DeletionObstacle => Restored::DeletionObstacle(self.deletion_obstacle(now)),
            Restore::Unexpunge { messages, into } => {
                Restored::Undeleted(self.unexpunge(now, &messages, &into)?)
            }
        }))
    }
}
