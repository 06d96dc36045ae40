//! Plans a restore, which adds the mail of a store that the account lacks.
//!
//! A path can hold another backup each time, so differences between two runs say nothing about the user's
//! intent. A restore therefore compares the store with the account alone, and uses no sync state.
//!
//! Invariants:
//! - The plan has no removal, flag change, rename or unsubscription.
//! - Repeating a restore adds only what has gone missing since.

mod mailboxes;
mod messages;
mod query;

use std::sync::Arc;

use account::reader::query::Query;
use account::{MailboxView, Refused, Snapshot};
use model::{MailboxName, wildcard};
use store::volume_io::IoClass;

use super::plan::{self, MailboxTask, SubscriptionPlan, SyncPlan};
use super::{SyncEnvironment, SyncError, SyncRun};
use crate::brain::messages::MessagePlan;
use crate::listing::{SourceMailbox, SourceMessage};
use crate::report::MailboxDisposition;
use crate::source::Source;
use crate::source::survey::{SkippedMailbox, SourceSurvey};
use crate::sync_state::SourceState;
use messages::Comparison;

/// Where a restore puts mail, and where it looks for the mail that is still there.
#[derive(Clone)]
pub enum Restore {
    /// Follows renamed mailboxes. A message that was moved to another mailbox is not missing.
    InPlace,
    /// As in `doveadm import`, each destination is found by name, and no other mailbox counts.
    Import(ImportOptions),
}

#[derive(Clone)]
pub struct ImportOptions {
    pub parent: Option<MailboxName>,
    pub query: Arc<MailboxQuery>,
    /// Whether to subscribe to the mailboxes that get mail.
    pub subscribes: bool,
}

/// Compiles the search query for one mailbox of the store.
pub type MailboxQuery = dyn Fn(&MailboxName, &MailboxView) -> Result<Query, String> + Send + Sync;

/// A mailbox of the store, and what the account has of it.
struct BackupMailbox {
    source: SourceMailbox,
    local: Option<Arc<MailboxView>>,
    /// A mailbox that is not restored is still compared, so that its messages are not taken for moved ones.
    is_wanted: bool,
    /// The messages that have not been found in the account, in UID order.
    missing: Vec<SourceMessage>,
    /// The number of messages that were found in other mailboxes.
    moved: usize,
}

impl BackupMailbox {
    /// The local mailbox, if a UID means the same in both.
    fn with_same_uids(&self) -> Option<&MailboxView> {
        self.local.as_deref().filter(|local| local.uid_validity.get() == self.source.status.uid_validity)
    }

    fn into_task(self) -> MailboxTask {
        let local = self.local.as_deref();
        let status = self.source.status;
        let work = MessagePlan { to_copy: self.missing, ..MessagePlan::default() };
        let state = if local.is_some() { MailboxDisposition::Known } else { MailboxDisposition::New };

        MailboxTask {
            report: plan::report(&self.source, state, &work, local, &status),
            mailbox: self.source,
            is_view: false,
            is_new_arrival: local.is_some_and(has_had_mail),
            local: local.map(|local| local.id),
            sync_state: None,
            previous: None,
            renamed_from: None,
            status,
            work,
        }
    }
}

fn has_had_mail(mailbox: &MailboxView) -> bool {
    mailbox.uid_next.get() > 1
}

impl SyncRun<'_> {
    pub(super) async fn plan_restore(
        &mut self,
        restore: &Restore,
        environment: &SyncEnvironment,
    ) -> Result<SyncPlan, SyncError> {
        let Source::Store(source) = &mut self.source else {
            return Err(SyncError::Refused("mail can be restored only from a path".into()));
        };
        let mut survey = source.survey().await?;
        let store = source.scanned().await?;

        let snapshot = self.account.rescan().await?;
        let reader = self.account.reader().ok_or(Refused::NotOwner)?;
        let here = snapshot.mailboxes.views().map(|(name, view)| (name.clone(), view.id)).collect();
        crate::names::adapt(&mut survey.mailboxes, &here, reader.supports_every_name());
        match restore {
            Restore::InPlace => mailboxes::follow_renames(&mut survey.mailboxes, &snapshot, &store),
            Restore::Import(ImportOptions { parent: None, .. }) => {}
            Restore::Import(ImportOptions { parent: Some(parent), .. }) => {
                mailboxes::move_below(parent, &mut survey.mailboxes, &snapshot)?;
            }
        }

        let describe = |source: &SourceMailbox| BackupMailbox {
            source: source.clone(),
            local: snapshot.by_name(&source.name).and_then(|entry| entry.view.clone()),
            is_wanted: self.is_wanted(&source.path),
            missing: store.messages(&source.path),
            moved: 0,
        };
        let backups = survey.mailboxes.iter().map(describe).collect();
        let comparison = Comparison::new(store, Arc::clone(&environment.fs), reader);
        let compare = {
            let restore = restore.clone();
            let snapshot = Arc::clone(&snapshot);
            move || comparison.find_missing(backups, &snapshot, &restore)
        };
        let backups = environment.volume.run(IoClass::Command, compare).await??;

        Ok(self.plan_additions(restore, backups, survey, &snapshot))
    }

    fn plan_additions(
        &self,
        restore: &Restore,
        backups: Vec<BackupMailbox>,
        survey: SourceSurvey,
        snapshot: &Snapshot,
    ) -> SyncPlan {
        let is_same_account = backups.iter().any(|backup| backup.with_same_uids().is_some());
        let mut planned = SyncPlan {
            remembered: SourceState::read(&self.job.label, Default::default()),
            tasks: Vec::new(),
            gone: Vec::new(),
            unchanged: 0,
            left_out: self.unmatched_patterns(&survey),
            subscriptions: SubscriptionPlan::default(),
            messages: snapshot.messages,
            elsewhere: 0,
        };

        for backup in backups.into_iter().filter(|backup| backup.is_wanted) {
            planned.elsewhere += backup.moved as u64;
            let adds_empty_mailbox = matches!(restore, Restore::InPlace)
                && backup.source.status.messages == 0
                && backup.local.as_deref().is_none_or(|local| !is_same_account && !has_had_mail(local));
            if backup.missing.is_empty() && !adds_empty_mailbox {
                planned.unchanged += 1;
            } else {
                planned.tasks.push(backup.into_task());
            }
        }

        match restore {
            Restore::InPlace => {
                let mut names = self.subscriptions(&survey, &planned.remembered, snapshot).on;
                // The user has unsubscribed from the other mailboxes since the backup.
                if is_same_account {
                    let created = || planned.tasks.iter().filter(|task| task.local.is_none());
                    names.retain(|name| created().any(|task| task.mailbox.name == *name));
                }
                planned.subscriptions.on = names;
            }
            Restore::Import(options) => {
                for task in &mut planned.tasks {
                    task.is_new_arrival |= options.parent.is_some();
                    if options.subscribes {
                        planned.subscriptions.on.push(task.mailbox.name.clone());
                    }
                }
            }
        }
        planned.left_out.extend(survey.damage);
        planned
    }

    fn unmatched_patterns(&self, survey: &SourceSurvey) -> Vec<SkippedMailbox> {
        let is_unmatched = |pattern: &&String| {
            !survey.mailboxes.iter().any(|mailbox| wildcard::matches(pattern, &mailbox.path))
        };
        let error = |pattern: &String| SkippedMailbox {
            path: pattern.clone(),
            why: "the source has no such mailbox".into(),
            is_error: true,
        };
        self.job.only.iter().filter(is_unmatched).map(error).collect()
    }
}
