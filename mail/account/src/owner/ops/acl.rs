//! Mailbox access control lists (RFC 4314), edited by the account's user and by users with the right to
//! administer them.
//!
//! Invariants:
//! - An ACL follows its mailbox through renames. A new mailbox starts with a copy of its parent's ACL.
//! - If two sites set one identifier's rights concurrently, the result grants no more than each of them did
//!   (conflict table row 33; `model::state`).
//! - An entry follows its user, and not the name ([`crate::snapshot::user_history`]).
//! - This module does not authorize the caller. [`crate::access`] has already done so.

use std::collections::{BTreeMap, BTreeSet};

use model::rights::{AccessList, Rights};
use model::{MailboxId, MailboxName, Op, Stamp};
use store::dovecot::LegacyAcl;

use crate::api::acl::{Grant, GrantRefused, IDENTIFIER_BYTES_MAX, IDENTIFIERS_MAX, OWNER_RESTRICTED};
use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::snapshot::acl::shown_list;
use crate::snapshot::user_history::{shown_identifier, stored_identifier};

pub use model::rights::RightsUpdate;

impl Owner {
    /// Applies all the grants, or none.
    pub(crate) fn grant(&mut self, now: Now, name: &MailboxName, grants: &[Grant]) -> Result<Reply, Refused> {
        let mailbox = self.writable_mailbox(name)?;
        // The caller only wants a current snapshot.
        if grants.is_empty() {
            return Ok(Reply::Done);
        }

        let shown = shown_list(&self.image.state, &*self.setup.users, mailbox);
        let mut known: BTreeMap<&str, Rights> = shown.iter().collect();
        let mut changed = BTreeMap::new();
        for Grant { identifier, change, rights } in grants {
            if !is_identifier(identifier) {
                return Err(Refused::Access(GrantRefused::BadIdentifier(identifier.clone())));
            }
            let before = known.get(identifier.as_str()).copied().unwrap_or_default();
            let after = match change {
                RightsUpdate::Replace => *rights,
                RightsUpdate::Add => before | *rights,
                RightsUpdate::Remove => before.without(*rights),
            };
            known.insert(identifier, after);
            changed.insert(identifier, after);
        }

        let grows = changed.values().any(|rights| !rights.is_empty());
        if grows && known.values().filter(|rights| !rights.is_empty()).count() > IDENTIFIERS_MAX {
            return Err(Refused::Access(GrantRefused::TooMany));
        }

        let stamp = self.stamp(now);
        let mut entries = self.entries_by_shown(mailbox);
        for (identifier, rights) in changed {
            let new = || vec![stored_identifier(&*self.setup.users, identifier)];
            for stored in entries.remove(identifier).unwrap_or_else(new) {
                self.issue_rights(stamp, mailbox, &stored, rights);
            }
        }
        Ok(Reply::Done)
    }

    /// Copies the parent's ACL to a new mailbox, so that sharing a folder also shares its future subfolders.
    pub(crate) fn inherit_access(&mut self, stamp: Stamp, mailbox: MailboxId, name: &MailboxName) {
        let top = self.setup.limits.is_public.then(MailboxName::inbox);
        let mut parents = std::iter::successors(name.parent(), MailboxName::parent).chain(top);
        // A `\NonExistent` parent has no ACL.
        let parent = parents.find_map(|parent| {
            self.image.view_builder.named(&self.image.state, &parent).filter(|named| named.exists)
        });
        let Some(parent) = parent else { return };
        for (identifier, rights) in self.granted(parent.id) {
            self.issue_rights(stamp, mailbox, &identifier, rights);
        }
    }

    /// Adopts the ACL that a legacy server had for this mailbox. Its names stand for their first users.
    pub(crate) fn adopt_access(&mut self, now: Now, mailbox: MailboxId, former: &LegacyAcl) {
        for damage in &former.damage {
            let file = damage.file.as_ref().map_or_else(|| self.setup.home.home().to_owned(), Into::into);
            self.report_skipped(&file, &damage.what, "the rights granted by this access list");
        }

        if former.restricts_owner() {
            let mailbox = self.display_name(mailbox);
            tracing::warn!(
                user = self.setup.user,
                %mailbox,
                fault = OWNER_RESTRICTED,
                "dovecot-acl restricts the owner, who now has all rights"
            );
        }

        let list = former.list(&self.setup.user).into_iter();
        let list: Vec<_> = list.map(|(name, rights)| (name.to_string(), rights)).collect();
        let bad = list.iter().find(|(identifier, _)| !is_identifier(identifier));
        let bad = bad.map(|(identifier, _)| GrantRefused::BadIdentifier(identifier.clone()));
        // Drop the whole ACL: skipping a single entry could drop negative rights and widen access.
        if let Some(why) = bad.or_else(|| (list.len() > IDENTIFIERS_MAX).then_some(GrantRefused::TooMany)) {
            let home = self.setup.home.clone();
            let wrong = format!("the access list of {}: {why}", self.display_name(mailbox));
            return self.report_skipped(home.home(), wrong, "the rights granted by this access list");
        }

        let stamp = self.stamp(now);
        for (identifier, rights) in list {
            self.issue_rights(stamp, mailbox, &identifier, rights);
        }
    }

    /// Takes away the rights that `limit` does not grant, and adds its denials.
    pub(crate) fn narrow_access(&mut self, now: Now, mailbox: MailboxId, limit: &LegacyAcl) {
        let listed =
            limit.list(&self.setup.user).into_iter().map(|(name, rights)| (name.to_string(), rights));
        let listed: BTreeMap<String, Rights> = listed.filter(|(name, _)| is_identifier(name)).collect();
        let present = self.granted(mailbox);
        let stamp = self.stamp(now);

        for identifier in present.keys().chain(listed.keys()).collect::<BTreeSet<_>>() {
            let [has, lists] =
                [&present, &listed].map(|all| all.get(identifier).copied().unwrap_or_default());
            let rights =
                if identifier.starts_with('-') { has | lists } else { has.without(has.without(lists)) };
            if rights != has {
                self.issue_rights(stamp, mailbox, identifier, rights);
            }
        }
    }

    /// Clears a deleted mailbox's ACL, so that it does not apply to a later mailbox of the same name.
    pub(crate) fn remove_access(&mut self, stamp: Stamp, mailbox: MailboxId) {
        for identifier in self.granted(mailbox).into_keys() {
            self.issue_rights(stamp, mailbox, &identifier, Rights::NONE);
        }
    }

    /// The stored identifiers behind each one that clients see.
    fn entries_by_shown(&self, mailbox: MailboxId) -> BTreeMap<String, Vec<String>> {
        let mut entries: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for stored in self.granted(mailbox).into_keys() {
            if let Some(shown) = shown_identifier(&*self.setup.users, &stored) {
                entries.entry(shown).or_default().push(stored);
            }
        }
        entries
    }

    /// The rights of each stored identifier.
    fn granted(&self, mailbox: MailboxId) -> BTreeMap<String, Rights> {
        let known = self.image.state.mailbox(mailbox);
        let list: AccessList = known.into_iter().flat_map(|known| known.acl()).collect();
        list.iter().map(|(identifier, rights)| (identifier.to_owned(), rights)).collect()
    }

    fn issue_rights(&mut self, stamp: Stamp, mailbox: MailboxId, identifier: &str, rights: Rights) {
        let known = self.image.state.mailbox(mailbox);
        let observed = known.map_or_else(Vec::new, |known| known.acl_observed(identifier));
        // Do not journal the removal of an entry that does not exist.
        if rights.is_empty() && observed.is_empty() {
            return;
        }
        let rights = (!rights.is_empty()).then(|| rights.to_string());
        self.issue(stamp, Op::Acl { mailbox, identifier: identifier.to_owned(), rights, observed });
    }
}

fn is_identifier(identifier: &str) -> bool {
    let name = identifier.strip_prefix('-').unwrap_or(identifier);
    !name.is_empty() && identifier.len() <= IDENTIFIER_BYTES_MAX && !name.chars().any(char::is_control)
}
