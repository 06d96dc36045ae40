//! Tells the changes that were made at this site from those of others, for webhooks and for push.
//!
//! Local requests and replication are committed separately, so the snapshots around a commit differ by the
//! changes of one side only. A new message can stay hidden until another site assigns its UID. It is announced
//! when it appears.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::api::AccountResponse;
use account::snapshot::quota::QuotaRoot;
use account::{MailboxView, Maintenance, Owner, Refused, Request, Snapshot};
use config::EventKind;
use model::{EntryId, Uid};
use serde_json::json;

use super::pushes::PendingPush;
use crate::accounts::quota::reports::crossed_root;
use crate::accounts::{Account, now};
use crate::integrations::events::MessageChanges;

type Answers = Vec<Result<AccountResponse, Refused>>;

#[derive(Default)]
pub(in crate::accounts) struct Announcements {
    /// This site's new messages that have no UID yet.
    pub(in crate::accounts) awaited: parking_lot::Mutex<std::collections::BTreeSet<EntryId>>,
    /// Whether the account has been announced as full, and has not shrunk since.
    is_full: std::sync::atomic::AtomicBool,
}

/// What has caused the difference between two snapshots.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::accounts) enum Cause {
    /// A client, a delivery or a command at this site.
    Local,
    /// The owner's timers. What they remove is this site's doing, but what they reveal can be a peer's mail.
    Background,
    /// Replication or migration, which are not news.
    Elsewhere,
}

impl Cause {
    fn of(request: &Request) -> Self {
        let is_from_elsewhere = matches!(
            request,
            Request::Sync(_)
                | Request::Numbering(_)
                | Request::Import(_)
                | Request::Maintenance(Maintenance::RebuildIndex)
        );
        if is_from_elsewhere { Self::Elsewhere } else { Self::Local }
    }
}

impl Account {
    /// Only an account that has used JMAP can have or get a push subscription.
    fn has_listeners(&self, owner: &Owner) -> bool {
        self.shared.events.is_active() || (self.shared.pushes.is_some() && owner.snapshot().changes.is_some())
    }

    fn queue_push(&self, before: &Arc<Snapshot>, after: &Arc<Snapshot>, cause: Cause) {
        if let Some(pushes) = &self.shared.pushes
            && after.metadata.push_subscriptions().next().is_some()
            && let Some(account) = self.this.upgrade()
        {
            let has_local_change = cause == Cause::Local;
            pushes.add(PendingPush {
                account,
                before: Arc::clone(before),
                after: Arc::clone(after),
                has_local_change,
            });
        }
    }

    /// Commits the requests in order, and publishes their events.
    pub(in crate::accounts) fn commit_announced(
        &self,
        owner: &mut Owner,
        mut requests: Vec<Request>,
    ) -> Answers {
        if !self.has_listeners(owner) {
            let before = self.attachment_cache().map(|cache| (cache, owner.snapshot()));
            let answers = owner.commit(now(), requests);
            if let Some((cache, before)) = before {
                cache.remove_expunged(&before, &owner.snapshot());
            }
            return answers;
        }

        // Adopted mail is not news.
        owner.adopt_for(now(), &requests);

        let mut answers = Vec::new();
        while let Some(cause) = requests.first().map(Cause::of) {
            let count = requests.iter().take_while(|request| Cause::of(request) == cause).count();
            let batch = requests.drain(..count).collect();
            let before = owner.snapshot();
            let some = if cause == Cause::Local {
                self.commit_local(owner, batch)
            } else {
                owner.commit(now(), batch)
            };

            self.announce(owner, &before, cause);
            if cause == Cause::Local && self.shared.events.wants(EventKind::Quota) {
                self.announce_quota([&before, &owner.snapshot()], &some);
            }
            answers.extend(some);
        }
        answers
    }

    /// Commits this site's requests, and notes the messages that they leave without a UID.
    fn commit_local(&self, owner: &mut Owner, requests: Vec<Request>) -> Answers {
        let hidden = owner.entries_without_uid();
        let answers = owner.commit(now(), requests);
        self.announcements.awaited.lock().extend(owner.entries_without_uid().difference(&hidden));
        answers
    }

    pub(in crate::accounts) fn announce(&self, owner: &Owner, before: &Arc<Snapshot>, cause: Cause) {
        let after = owner.snapshot();
        if let Some(cache) = self.attachment_cache().filter(|_| !Arc::ptr_eq(before, &after)) {
            cache.remove_expunged(before, &after);
        }

        let events = &self.shared.events;
        let mut awaited = self.announcements.awaited.lock();
        if !self.has_listeners(owner) || Arc::ptr_eq(before, &after) {
            return;
        }
        if cause == Cause::Elsewhere && awaited.is_empty() {
            return self.queue_push(before, &after, cause);
        }

        let mut is_news = cause == Cause::Local;
        for change in after.mailboxes.changes_since(&before.mailboxes) {
            let [old_name, new_name] =
                [change.old, change.new].map(|side| side.map(|(name, _)| name.as_str()));
            if cause != Cause::Elsewhere && old_name != new_name {
                events.publish(EventKind::MailboxChanged, &self.user, || match (old_name, new_name) {
                    (None, name) => json!({ "change": "created", "mailbox": name }),
                    (name, None) => json!({ "change": "deleted", "mailbox": name }),
                    (old, name) => json!({ "change": "renamed", "mailbox": name, "old_mailbox": old }),
                });
            }

            let new = change.new.filter(|(_, new)| !before.unadopted.contains_key(&new.id));
            let Some((name, new)) = new else { continue };
            let empty = || Arc::new(MailboxView::from_messages(new.id, new.uid_validity, Vec::new()));
            let old = change
                .old
                .map(|(_, old)| Arc::clone(old))
                .filter(|old| old.uid_validity == new.uid_validity)
                .unwrap_or_else(empty);

            let mut changes = new.changes_since(&old);
            changes.added.retain(|uid| {
                new.by_uid(*uid).is_some_and(|message| awaited.remove(&message.entry))
                    || cause == Cause::Local
            });
            if cause == Cause::Elsewhere {
                changes.changed.clear();
                changes.expunged.clear();
            }
            changes.changed.retain(|uid| have_flags_changed(&old, new, *uid));
            is_news |=
                [&changes.added, &changes.changed, &changes.expunged].iter().any(|uids| !uids.is_empty());

            events.publish_messages(
                &self.user,
                MessageChanges {
                    mailbox: name.clone(),
                    old,
                    new: Arc::clone(new),
                    changes,
                    reader: owner.reader(),
                },
            );
        }

        self.queue_push(before, &after, if is_news { Cause::Local } else { cause });
        if after.pending_uids == 0 {
            awaited.clear();
        }
    }

    fn announce_quota(&self, snapshots: [&Snapshot; 2], answers: &Answers) {
        let limits = &self.quota.limits;
        let [before, used] = snapshots.map(|snapshot| limits.current().used(snapshot));
        let publish = |root: QuotaRoot, percent: u32, below: bool| {
            self.shared.events.publish(EventKind::Quota, &self.user, || {
                let mut details = json!({
                    "percent": percent, "below": below,
                    "bytes": root.used.bytes, "bytes_limit": root.bytes,
                    "messages": root.used.messages, "messages_limit": root.messages,
                });
                if let Some(group) = &root.group {
                    details["group"] = json!(group);
                }
                details
            })
        };

        let warnings = self
            .shared
            .usage_reports
            .iter()
            .flat_map(|reports| &reports.warnings)
            .filter(|warning| warning.below || warning.percent != 100);
        for warning in warnings {
            if let Some(root) = crossed_root(warning, limits, before, used) {
                publish(root, warning.percent, warning.below);
            }
        }

        let is_at_limit = |used| limits.roots(used).any(|root| fullness(&root) >= 1.0);
        let is_refused = answers.iter().any(|answer| matches!(answer, Err(Refused::OverQuota { .. })));
        if used.bytes < before.bytes {
            self.announcements.is_full.store(false, Ordering::Relaxed);
        }
        if (is_refused || (is_at_limit(used) && !is_at_limit(before)))
            && !self.announcements.is_full.swap(true, Ordering::Relaxed)
            && let Some(fullest) =
                limits.roots(used).max_by(|one, other| fullness(one).total_cmp(&fullness(other)))
        {
            publish(fullest, 100, false);
        }
    }
}

/// The used share of the root's tighter limit.
fn fullness(root: &QuotaRoot) -> f64 {
    let share = |used: u64, limit: Option<u64>| limit.map_or(0.0, |limit| used as f64 / limit as f64);
    share(root.used.bytes, root.bytes).max(share(root.used.messages, root.messages))
}

/// A message also differs between two views when only its place in the store has changed.
fn have_flags_changed(old: &MailboxView, new: &MailboxView, uid: Uid) -> bool {
    old.flags_of(uid)
        .zip(new.flags_of(uid))
        .is_some_and(|(old, new)| old.flags != new.flags || old.keywords() != new.keywords())
}
