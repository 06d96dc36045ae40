//! Follows a mailbox name into a public namespace or another user's account, as the user's IMAP session would.
//!
//! Invariant: a command does there only what the user's rights allow, because a panel may pass on a name that the user
//! has typed. The operator names the other account itself to do more.

use account::access::{InboxName, SharedAccount};
use model::MailboxName;
use model::rights::Right;

use super::acl::EffectiveRights;
use super::mailboxes::ListMailboxes;
use super::users::{OpenAccount, TargetUser, UserLookup};
use super::{AdminContext, AdminError, ErrorKind};

/// A mailbox of another account.
pub struct SharedMailbox {
    pub owner: TargetUser,
    /// Its name in that account.
    pub name: MailboxName,
    /// Its name for the user.
    pub typed: MailboxName,
    user: String,
    is_public: bool,
}

impl OpenAccount {
    /// The other account that a name leads to. Of a pattern, the levels before its first wildcard count.
    pub fn other_account(&self, pattern: &str) -> Result<Option<SharedAccount>, AdminError> {
        let levels: Vec<&str> =
            pattern.split('/').take_while(|level| !level.contains(['*', '%', '?'])).collect();
        let Ok(name) = MailboxName::new(&levels.join("/")) else { return Ok(None) };
        let sharing = &self.services.sharing;
        if sharing.namespace_of(self.name()).is_some() {
            return Ok(None);
        }
        Ok(sharing.account_for(&*self.snapshot()?, &name))
    }

    /// For the pattern `PREFIX/*`, a pattern for each account that this user's LIST would ask.
    pub fn patterns_of_sharers(&self, pattern: &str) -> Vec<String> {
        let sharing = &self.services.sharing;
        if sharing.prefix.as_ref().is_none_or(|prefix| pattern != format!("{prefix}/*")) {
            return Vec::new();
        }

        let sharers = self.account.sharers();
        let users = sharers.iter().map(|user| &**user).chain(sharing.public.iter().map(String::as_str));
        let roots = users.filter(|user| *user != self.name()).filter_map(|user| sharing.root_of(user));
        roots.map(|root| format!("{root}/*")).collect()
    }

    /// Fails for a name that this account must not have, because it would hide the mailboxes of others.
    pub fn require_own(&self, name: &MailboxName) -> Result<(), AdminError> {
        let sharing = &self.services.sharing;
        let is_prefix = sharing.prefix.as_ref() == Some(name) && self.snapshot()?.by_name(name).is_none();
        match self.other_account(name.as_str())? {
            Some(other) => Err(elsewhere(name.as_str(), &other)),
            None if is_prefix => {
                Err(AdminError::new(ErrorKind::Data, format!("{name} is the prefix of shared mailboxes")))
            }
            None => Ok(()),
        }
    }
}

/// For a command that cannot follow this name.
pub fn elsewhere(name: &str, other: &SharedAccount) -> AdminError {
    let SharedAccount { user, root } = other;
    let root = root.as_ref().map(MailboxName::as_str).unwrap_or_default();
    AdminError::new(
        ErrorKind::Data,
        format!("{name} is in another account: run the command for {user}, without {root}/"),
    )
}

impl AdminContext {
    /// Returns `None` for a name in the user's own account.
    pub async fn shared_mailbox(
        &self,
        one: &OpenAccount,
        typed: &MailboxName,
    ) -> Result<Option<SharedMailbox>, AdminError> {
        let Some(other) = one.other_account(typed.as_str())? else { return Ok(None) };
        let name =
            local_part(typed.as_str(), &other).map_or_else(|| Ok(MailboxName::inbox()), MailboxName::new);
        let name = name.map_err(|_| AdminError::no_mailbox(typed.as_str()))?;
        self.in_account(one, &other, name, typed.clone()).await.map(Some)
    }

    /// The other accounts' mailboxes that these patterns name, as far as the user has the right. The patterns that
    /// lead to another account are taken out of the list.
    pub async fn shared_mailboxes(
        &self,
        one: &OpenAccount,
        patterns: &mut Vec<String>,
        right: Right,
    ) -> Result<Vec<SharedMailbox>, AdminError> {
        let mut found = Vec::new();
        for pattern in std::mem::take(patterns) {
            let Some(other @ SharedAccount { root: Some(root), .. }) = &one.other_account(&pattern)? else {
                patterns.push(pattern);
                continue;
            };

            let inbox = MailboxName::inbox();
            let top = self.in_account(one, other, inbox.clone(), root.clone()).await?;
            let inbox_name = if top.is_public { InboxName::Root } else { one.services.sharing.inbox };
            let wanted = local_part(&pattern, other).unwrap_or(inbox.as_str());
            let list = ListMailboxes { patterns: vec![wanted.to_owned()], subscribed: false };
            for name in self.at_owner(&top.owner, &list).await? {
                let Ok(name) = MailboxName::new(&name) else { continue };
                let Some(typed) = inbox_name.below(root, &name) else { continue };
                let mailbox =
                    SharedMailbox { owner: top.owner.clone(), name, typed, user: top.user.clone(), ..top };
                if mailbox.rights(self, &mailbox.name).await?.contains(&right) {
                    found.push(mailbox);
                }
            }
        }
        Ok(found)
    }

    async fn in_account(
        &self,
        one: &OpenAccount,
        other: &SharedAccount,
        name: MailboxName,
        typed: MailboxName,
    ) -> Result<SharedMailbox, AdminError> {
        let owner = match self.target(&other.user, UserLookup::Current).await {
            Err(error) if error.kind == ErrorKind::NoUser => {
                return Err(AdminError::no_mailbox(typed.as_str()));
            }
            owner => owner?,
        };
        let is_public = one.services.sharing.namespace_of(&other.user).is_some();
        Ok(SharedMailbox { owner, name, typed, user: one.name().to_owned(), is_public })
    }
}

/// What follows the other account's prefix. `None` for the prefix itself.
fn local_part<'a>(typed: &'a str, other: &SharedAccount) -> Option<&'a str> {
    let levels = other.root.as_ref().map_or(0, |root| root.levels().count());
    typed.splitn(levels + 1, '/').nth(levels).filter(|rest| !rest.is_empty())
}

impl SharedMailbox {
    /// Fails unless the user has all these rights on the mailbox.
    pub async fn require(&self, context: &AdminContext, needed: &[Right]) -> Result<(), AdminError> {
        match self.rights(context, &self.name).await {
            Err(error) if error.kind == ErrorKind::NotFound => {
                Err(AdminError::no_mailbox(self.typed.as_str()))
            }
            rights => self.check(&rights?, needed),
        }
    }

    /// Fails unless the user may create the mailbox, which its nearest parent decides (RFC 4314 §4).
    pub async fn require_create(&self, context: &AdminContext) -> Result<(), AdminError> {
        let top = self.is_public.then(MailboxName::inbox);
        for parent in std::iter::successors(self.name.parent(), MailboxName::parent).chain(top) {
            match self.rights(context, &parent).await {
                Err(error) if error.kind == ErrorKind::NotFound => {}
                rights => return self.check(&rights?, &[Right::Create]),
            }
        }
        self.check(&[], &[Right::Create])
    }

    /// As in Dovecot, any user's name will do for the ACL of a public mailbox.
    pub async fn require_admin(&self, context: &AdminContext) -> Result<(), AdminError> {
        self.require(context, if self.is_public { &[] } else { &[Right::Administer] }).await
    }

    async fn rights(&self, context: &AdminContext, name: &MailboxName) -> Result<Vec<Right>, AdminError> {
        let operation =
            EffectiveRights { mailbox: name.clone(), who: Some(self.user.clone()), groups: Vec::new() };
        let names = context.at_owner(&self.owner, &operation).await?;
        Ok(names.iter().filter_map(|name| Right::of_dovecot(name)).collect())
    }

    fn check(&self, rights: &[Right], needed: &[Right]) -> Result<(), AdminError> {
        let Some(lacking) = needed.iter().find(|right| !rights.contains(right)) else { return Ok(()) };
        let Self { owner, name, typed, user, .. } = self;
        let why = format!(
            "{user} lacks the right {} for {typed}. As the operator, run the command for {} and the mailbox {name}",
            lacking.dovecot(),
            owner.name
        );
        Err(AdminError::new(ErrorKind::NotPermitted, why))
    }
}
