//! Checks of quota, free space and account limits. Each runs before the request changes anything.

use std::collections::HashSet;

use model::{Flag, MailboxId, MailboxName};

use crate::api::{Change, Refused, Request, Scan};
use crate::owner::ops::append::keywords;
use crate::owner::{Now, Owner};
use crate::snapshot::quota::{MailboxAllowance, Quota, QuotaAmount, QuotaRoot};

/// The state numbers every keyword that it has seen, and keeps the number when no message has the keyword any more.
const KEYWORDS_EVER_MAX: u64 = 100_000;

impl Owner {
    /// Checks that the quota allows adding `more` to a mailbox.
    pub(crate) fn check_quota(
        &mut self,
        to: MailboxId,
        more: QuotaAmount,
        is_delivered: bool,
    ) -> Result<(), Refused> {
        let quota = self.setup.quota.current();
        if let Some(error) = &quota.invalid_rule {
            return Err(Refused::Unavailable(format!("the user database has an invalid quota: {error}")));
        }
        if !quota.is_limited() {
            return Ok(());
        }

        let builder = &mut self.image.view_builder;
        let state = &self.image.state;
        let mut used = builder.used();
        let unconfirmed = self.scan.missed.keys().filter(|entry| !builder.pending.lost.contains(entry));
        let mut missing = builder.usage_of(builder.pending.lost.iter().chain(unconfirmed));
        for name in quota.exempt_mailboxes() {
            if let Some(id) = builder.named(state, name).map(|named| named.id) {
                let QuotaAmount { bytes, messages } = builder.used_in(state, id);
                used = used.minus(bytes, messages);
                missing.remove(&id);
            }
        }
        for gone in missing.values() {
            used = used.minus(gone.bytes, gone.messages);
        }

        let name = if quota.mailboxes.is_empty() { None } else { builder.name_of(state, to) };
        quota.check(name.as_ref(), self.setup.quota.roots(used), more, is_delivered)
    }

    /// Whether the quota would refuse new mail, although another program may have removed files since the last scan.
    pub(crate) fn needs_recount(&mut self, request: &Request) -> bool {
        let Request::Change(Change::Append(append)) = request else { return false };
        if self.setup.format.maildir().is_none() || !self.setup.quota.current().is_limited() {
            return false;
        }
        let checked =
            self.writable_mailbox(&append.mailbox).and_then(|id| self.check_append(id, append, None));
        matches!(checked, Err(Refused::OverQuota { .. }))
    }

    pub(crate) fn recount(&mut self, now: Now) {
        for refused in self
            .commit(now, vec![Request::Scan(Scan::Messages { mailbox: None })])
            .into_iter()
            .filter_map(Result::err)
        {
            self.log_failure("cannot scan for removed files; they still count towards the quota", &refused);
        }
    }

    pub(crate) fn is_quota_exempt(&mut self, mailbox: MailboxId) -> bool {
        let quota = self.setup.quota.current();
        let builder = &mut self.image.view_builder;
        let state = &self.image.state;
        quota
            .exempt_mailboxes()
            .any(|name| builder.named(state, name).is_some_and(|named| named.id == mailbox))
    }

    /// Checks that the volume has space for new mail. A reserve is kept so that users can still delete.
    pub(crate) fn check_space(&self) -> Result<(), Refused> {
        let space = self.setup.fencing.watched.space();
        match space.and_then(|space| self.setup.limits.full(space)) {
            Some(why) => Err(Refused::NoSpace(why)),
            None => Ok(()),
        }
    }

    /// Checks that the mailbox may hold `more` additional messages.
    pub(crate) fn check_message_limit(&mut self, mailbox: MailboxId, more: usize) -> Result<(), Refused> {
        let limit = self.setup.limits.mailbox_messages;
        let have = self.image.view_builder.used_in(&self.image.state, mailbox).messages;
        if have + more as u64 > u64::from(limit) {
            return Err(Refused::Limit { what: "messages in a mailbox", limit: u64::from(limit) });
        }
        Ok(())
    }

    /// Checks the keyword limits of one message and of the account.
    pub(crate) fn check_keywords(&self, flags: &[Flag]) -> Result<(), Refused> {
        let limits = &self.setup.limits;
        let limit = u64::from(limits.message_keywords);
        if keywords(flags).count() as u64 > limit {
            return Err(Refused::Limit { what: "keywords on a message", limit });
        }

        let state = &self.image.state;
        let new = keywords(flags).filter(|keyword| !state.knows_keyword(keyword)).count();
        let known = (state.known_keywords().count() + new) as u64;
        if new > 0 && known > KEYWORDS_EVER_MAX {
            return Err(Refused::Limit {
                what: "keywords that an account has ever used",
                limit: KEYWORDS_EVER_MAX,
            });
        }

        let limit = u64::from(limits.keywords);
        if known <= limit || keywords(flags).next().is_none() {
            return Ok(());
        }

        let mut used: HashSet<_> =
            self.image.view_builder.views().flat_map(|(_, view)| view.keywords.iter()).collect();
        let before = used.len();
        used.extend(keywords(flags));
        if used.len() > before && used.len() as u64 > limit {
            return Err(Refused::Limit { what: "keywords of an account", limit });
        }
        Ok(())
    }
}

impl Quota {
    /// Checks that `more` may be added to the mailbox `to`, under each of the roots.
    pub fn check(
        &self,
        to: Option<&MailboxName>,
        roots: impl IntoIterator<Item = QuotaRoot>,
        more: QuotaAmount,
        is_delivered: bool,
    ) -> Result<(), Refused> {
        let extra = match to.and_then(|to| self.mailboxes.get(to)) {
            Some(MailboxAllowance::Exempt) => return Ok(()),
            Some(MailboxAllowance::More(extra)) => *extra,
            None => QuotaAmount::default(),
        };

        let check = |what, used: u64, more: u64, limit: Option<u64>, extra: u64, grace: u64| {
            let Some(limit) = limit.map(|limit| limit.saturating_add(extra)) else { return Ok(()) };
            let grace = if is_delivered && used < limit { grace } else { 0 };
            // An account that is over quota may still make changes that add nothing.
            if more > 0 && used.saturating_add(more) > limit.saturating_add(grace) {
                return Err(Refused::OverQuota { what, used, limit, more });
            }
            Ok(())
        };

        for QuotaRoot { group, used, bytes, messages, grace_bytes } in roots {
            let [of_bytes, of_messages] = if group.is_some() {
                ["bytes of the group", "messages of the group"]
            } else {
                ["bytes", "messages"]
            };
            check(of_bytes, used.bytes, more.bytes, bytes, extra.bytes, grace_bytes)?;
            check(of_messages, used.messages, more.messages, messages, extra.messages, 0)?;
        }
        Ok(())
    }
}
