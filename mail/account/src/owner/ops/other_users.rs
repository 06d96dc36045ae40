//! Applies other users' renames and deletions to this account's ACLs and to its subscriptions to their mailboxes.

use model::name::SEPARATOR;
use model::{MailboxName, Op};

use crate::api::now::Now;
use crate::owner::Owner;

impl Owner {
    /// Publishes the ACLs with their users' present names. Call it between commits.
    pub fn refresh_access(&mut self) {
        if self.is_healthy()
            && !self.has_pending()
            && self.image.view_builder.follow(&self.image.state, &self.setup.users)
        {
            self.publish();
        }
    }

    /// Moves the subscriptions below `prefix/USER` if that user was renamed, and removes them after a deletion.
    /// LIST finds shared mailboxes through them. Call it between commits.
    pub fn follow_sharing_users(&mut self, now: Now, prefix: &MailboxName) {
        // A personal mailbox with the name of the prefix takes precedence.
        if !self.is_healthy() || self.has_pending() || self.snapshot.by_name(prefix).is_some() {
            return;
        }

        let prefix = format!("{prefix}{SEPARATOR}");
        let mut removed = Vec::new();
        let mut added = Vec::new();
        for (name, stamp) in self.image.state.stamped_subscriptions() {
            let Some(rest) = name.strip_prefix(&prefix) else { continue };
            let (user, mailbox) = rest.split_at(rest.find(SEPARATOR).unwrap_or(rest.len()));
            let today = self.setup.users.user_today(user, stamp.unix_ms() * 1000);
            if today.as_deref() != Some(user) {
                removed.push(Op::Subscribe { name: name.to_owned(), on: false });
                added.extend(
                    today.map(|user| Op::Subscribe { name: format!("{prefix}{user}{mailbox}"), on: true }),
                );
            }
        }

        // Additions come last, because two users may have swapped names.
        for op in removed.into_iter().chain(added) {
            let stamp = self.stamp(now);
            self.issue(stamp, op);
        }
        if self.has_pending() {
            self.finish_batch(now, Vec::new());
        }
    }
}
