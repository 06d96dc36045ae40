//! `[acl]`: the namespaces of shared and public mailboxes.

use std::collections::BTreeSet;

use auth::UserName;
use auth::passdb::{PassdbEntry, Secret};
use model::rights::Rights;

use crate::file::Reader;
use crate::section::{Tables, section};
use crate::{MailLocation, UserPath};

/// The domain of the public namespaces' accounts. No real user can have it (RFC 2606).
const PUBLIC_DOMAIN: &str = "public.invalid";

section! {
    /// `[acl]`
    Acl requires [] {
        /// Whether users see mailboxes that others share with them.
        enabled: bool = true,
        /// Whether users can grant rights to "anyone" and "authenticated". If unset, such a grant covers only the
        /// domain of the mailbox's user. With `true`, it covers all domains, as those of `roost acl` always do.
        allow_anyone: Option<bool> = None,
        /// Prefix of the shared namespace. With "shared", bob's mailboxes appear as
        /// shared/bob@example.org/NAME.
        prefix: String = "shared".to_owned(),
        /// With false, bob's INBOX appears as shared/bob@example.org, which is Dovecot's default.
        explicit_inbox: bool = true,
        /// Whether the adoption of a store subscribes the users in a mailbox's ACL to it, if its owner is subscribed.
        /// Dovecot keeps their subscriptions in the owner's list if its shared namespace has subscriptions = yes.
        adopt_owners_subscriptions: bool = false,
        /// Whether each user of a shared mailbox has a \Seen of their own.
        private_seen: bool = false,
        /// Dovecot's INDEXPVT, from which a user's own \Seen flags are adopted, such as "~/Maildir/shared/%%u".
        /// %%u, %%n and %%d stand for the sharing user.
        private_index: Option<UserPath> = None,
        /// Accounts that every user's LIST asks for mailboxes. Others are asked if they share with that user.
        public: Vec<String> = Vec::new(),
        /// Mailboxes that belong to no user. Each site has its own location and private_index.
        namespace: Tables<PublicNamespace> = Tables::default(),
    }
}

section! {
    /// `[[acl.namespace]]`
    PublicNamespace requires ["name", "prefix"] {
        /// Commands take the namespace as the user NAME@public.invalid. Do not change it later.
        name: String = String::new(),
        /// The top level under which users see the mailboxes, such as "Public".
        prefix: String = String::new(),
        /// An existing store to serve in place, such as "maildir:/var/vmail/public".
        location: Option<String> = None,
        /// Rights that every user has on all of its mailboxes, such as "lrs". ACLs can add to them.
        rights: String = String::new(),
        /// Whether each user has a \Seen of their own.
        private_seen: bool = false,
        /// Dovecot's INDEXPVT, from which those flags are adopted, such as "~/Maildir/public".
        private_index: Option<UserPath> = None,
    }
}

impl PublicNamespace {
    /// The name of the account that holds the mailboxes. `None` if `name` is invalid.
    pub fn user(&self) -> Option<UserName> {
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
        UserName::parse(&self.name, Some(PUBLIC_DOMAIN)).ok().filter(|_| self.name.chars().all(is_plain))
    }

    /// What the user databases say of that account.
    pub fn entry(&self) -> Option<PassdbEntry> {
        let user = self.user()?;
        Some(PassdbEntry {
            home: Some([PUBLIC_DOMAIN, user.local()].iter().collect()),
            mail: self.location.clone(),
            nologin: true,
            ..PassdbEntry::new(user, Secret::Never)
        })
    }

    pub fn store(&self) -> Option<MailLocation> {
        MailLocation::of_user(self.location.as_ref()?).ok()
    }
}

pub(super) fn check(acl: &Acl, reader: &mut Reader<'_>) {
    if !is_level(&acl.prefix) {
        reader.complain_at("acl.prefix", "write the name of one level, such as \"shared\"");
    }
    if acl.private_index.is_some() && !acl.private_seen {
        reader.complain_at("acl.private_index", "this needs acl.private_seen = true");
    }

    let mut users = BTreeSet::new();
    let mut prefixes: BTreeSet<&str> = acl.enabled.then_some(acl.prefix.as_str()).into_iter().collect();
    for (index, namespace) in acl.namespace.iter().enumerate() {
        let mut complain =
            |key: &str, why: &str| reader.complain_at(&format!("acl.namespace[{index}].{key}"), why);
        if !namespace.user().is_some_and(|user| users.insert(user)) {
            complain("name", "write a name of letters, digits, - and _ that no other namespace has");
        }
        if !is_level(&namespace.prefix) || !prefixes.insert(&namespace.prefix) {
            complain("prefix", "write the name of one level that no other namespace has, such as \"Public\"");
        }
        if let Err(why) = Rights::parse(&namespace.rights) {
            complain("rights", &why.to_string());
        }
        if namespace.private_index.is_some() && !namespace.private_seen {
            complain("private_index", "this needs private_seen = true");
        }

        match namespace.location.as_deref().map(MailLocation::of_user) {
            Some(Err(why)) => complain("location", &why),
            Some(Ok(store)) if store.root.fixed().is_none() => {
                complain("location", "write an absolute path without variables");
            }
            Some(Ok(_)) | None => {}
        }
    }
}

fn is_level(prefix: &str) -> bool {
    model::MailboxName::new(prefix).is_ok_and(|name| !name.is_inbox())
        && !prefix.chars().any(|letter| "/%*\\".contains(letter))
}
