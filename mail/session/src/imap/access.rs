//! GETACL, SETACL, DELETEACL, LISTRIGHTS and MYRIGHTS (RFC 4314).
//!
//! Invariants:
//! - The mailbox's owner always has all rights. The owner is listed first and cannot be added to an ACL.
//! - A user who may not administer a mailbox learns nothing about its ACL. A user who may not see the mailbox
//!   does not learn that it exists (RFC 4314 §6).

use std::collections::BTreeMap;

use account::api::acl::Grant;
use account::owner::ops::acl::RightsUpdate;
use account::{Change, Request};
use codec::imap::access::{AclEntry, SetAcl};
use codec::imap::{Code, Encoder, Tag, WireMailbox};
use model::rights::{AclSubject, Identifier, Right, Rights};
use model::{MailboxId, MailboxName};

use super::updates::UpdateMode;
use super::{Imap, OnReply, StartResult, TaggedReply, bad, no, ok};
use crate::{BackendRequest, SharedRequest};

/// Whom a user's grant to `anyone` covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnyoneReach {
    /// It is refused.
    Nobody,
    OwnDomain,
    AllDomains,
}

/// MYRIGHTS requires any one of these rights (RFC 4314 §4).
const SHOW_RIGHTS: [Right; 6] =
    [Right::Lookup, Right::Read, Right::Insert, Right::Create, Right::Delete, Right::Administer];

/// An ACL query that is waiting for a fresh snapshot.
pub(super) struct AclQuery {
    name: MailboxName,
    what: AclQueryKind,
}

enum AclQueryKind {
    List,
    /// LISTRIGHTS. The identifier is echoed as the client wrote it.
    Grantable {
        identifier: String,
        always: Rights,
    },
    Mine,
}

impl Imap {
    pub(super) fn get_acl(&mut self, mailbox: &WireMailbox) -> StartResult {
        self.query_rights(mailbox, AclQueryKind::List)
    }

    pub(super) fn list_rights(&mut self, mailbox: &WireMailbox, identifier: String) -> StartResult {
        let always = match self.identifier(&identifier)?.subject {
            AclSubject::Owner => Rights::ALL,
            AclSubject::Anyone | AclSubject::Authenticated | AclSubject::Group(_) | AclSubject::User(_) => {
                Rights::NONE
            }
        };
        self.query_rights(mailbox, AclQueryKind::Grantable { identifier, always })
    }

    pub(super) fn my_rights(&mut self, mailbox: &WireMailbox) -> StartResult {
        self.query_rights(mailbox, AclQueryKind::Mine)
    }

    fn query_rights(&mut self, mailbox: &WireMailbox, what: AclQueryKind) -> StartResult {
        let name = self.name(mailbox)?;
        // An empty change returns a snapshot that includes the changes of all sessions.
        let rescan = Request::Change(Change::Grant { mailbox: name.clone(), grants: Vec::new() });
        self.request_account(rescan, OnReply::Rights(Box::new(AclQuery { name, what })))
    }

    pub(super) fn rights_answered(&mut self, tag: &Tag, wanted: AclQuery) {
        let ending = self.send_rights(wanted).map_or_else(|refused| refused, ok);
        self.finish(tag, ending, UpdateMode::Any);
    }

    fn send_rights(&mut self, AclQuery { name, what }: AclQuery) -> Result<&'static str, TaggedReply> {
        match what {
            AclQueryKind::List => {
                let mailbox = self.permitted(&name, Right::Administer.into())?;
                let entries = self.entries(mailbox);

                let last = entries.len().saturating_sub(1);
                let names = self.options.names;
                self.out.lines(
                    entries.into_iter().enumerate().collect(),
                    move |out, (index, (identifier, rights)): (usize, (String, Rights))| {
                        let identifier = &identifier;
                        let is_first = index == 0;
                        let is_last = index == last;
                        Encoder::new(out, names)
                            .acl(&name, AclEntry { identifier, rights, is_first, is_last });
                    },
                );
                Ok("Getacl completed")
            }
            AclQueryKind::Grantable { identifier, always } => {
                self.permitted(&name, Right::Administer.into())?;
                self.encoder().list_rights(&name, &identifier, always);
                Ok("Listrights completed")
            }
            AclQueryKind::Mine => {
                let mailbox = self.permitted(&name, Rights::of(&SHOW_RIGHTS))?;
                let rights = self.rights_in(mailbox);
                self.encoder().my_rights(&name, rights);
                Ok("Myrights completed")
            }
        }
    }

    /// The mailbox's ACL entries, preceded by one for its owner.
    fn entries(&self, mailbox: MailboxId) -> Vec<(String, Rights)> {
        let Some(user) = &self.user else { return Vec::new() };
        let listed = user.snapshot.access.get(mailbox).into_iter().flat_map(|list| list.iter());
        let same_domain = Identifier::same_domain().to_string();
        let mut shown: BTreeMap<String, Rights> = BTreeMap::new();
        for (identifier, rights) in listed {
            let name =
                if identifier == same_domain { AclSubject::Anyone.dovecot() } else { identifier.to_owned() };
            let known = shown.entry(name).or_default();
            *known = *known | rights;
        }
        std::iter::once((self.owner().to_owned(), Rights::ALL)).chain(shown).collect()
    }

    pub(super) fn set_acl(&mut self, set: &SetAcl) -> StartResult {
        self.grant(&set.mailbox, &set.identifier, (set.change, set.rights), "Setacl completed")
    }

    pub(super) fn delete_acl(&mut self, mailbox: &WireMailbox, identifier: &str) -> StartResult {
        self.grant(mailbox, identifier, (RightsUpdate::Replace, Rights::NONE), "Deleteacl completed")
    }

    fn grant(
        &mut self,
        mailbox: &WireMailbox,
        identifier: &str,
        (change, rights): (RightsUpdate, Rights),
        done: &'static str,
    ) -> StartResult {
        let mailbox = self.name(mailbox)?;
        let identifier = self.identifier(identifier)?;
        self.permitted(&mailbox, Right::Administer.into())?;
        if identifier.subject == AclSubject::Owner {
            return Err(no(Code::Cannot, "The owner of a mailbox always has all rights in it"));
        }

        let grant = Grant { identifier: identifier.to_string(), change, rights };
        let is_for_all = matches!(identifier.subject, AclSubject::Anyone | AclSubject::Authenticated)
            && !identifier.is_negative;
        let is_for_domain = identifier == Identifier::same_domain();
        let grants_rights = change != RightsUpdate::Remove && !rights.is_empty();
        if (is_for_all || is_for_domain) && grants_rights && self.options.anyone == AnyoneReach::Nobody {
            return Err(no(Code::NoPerm, "This server does not allow sharing with all users"));
        }

        let grants = if is_for_all { self.grants_for_anyone(grant) } else { vec![grant] };
        let request = Request::Change(Change::Grant { mailbox: mailbox.clone(), grants });
        self.request_account(request, OnReply::Granted { mailbox, identifier, done })
    }

    /// Clients see the entries for all users and for the domain as one. Rights are added to one of them, and taken from both.
    fn grants_for_anyone(&self, for_all: Grant) -> Vec<Grant> {
        let for_domain = Grant { identifier: Identifier::same_domain().to_string(), ..for_all.clone() };
        // A public namespace has no domain, and only the operator can give the right to administer it.
        let is_public =
            self.options.sharing.as_ref().is_some_and(|sharing| sharing.namespace_of(self.owner()).is_some());
        let (chosen, other) = if is_public || self.options.anyone == AnyoneReach::AllDomains {
            (for_all, for_domain)
        } else {
            (for_domain, for_all)
        };

        let taken = match chosen.change {
            RightsUpdate::Add => return vec![chosen],
            RightsUpdate::Remove => chosen.rights,
            RightsUpdate::Replace => Rights::ALL.without(chosen.rights),
        };
        vec![chosen, Grant { change: RightsUpdate::Remove, rights: taken, ..other }]
    }

    /// Completes SETACL or DELETEACL, and announces to the affected user whether the mailbox is now visible.
    pub(super) fn granted(&mut self, tag: &Tag, mailbox: MailboxName, to: Identifier, done: &'static str) {
        let view = self.view_of(&mailbox);
        let user = self.user.as_ref().filter(|user| user.guest.is_none());
        if let (Some(view), Some(user), AclSubject::User(to)) = (view, user, to.subject) {
            let on = user.snapshot.access.is_visible_to(view.id, &to);
            self.out.request(BackendRequest::Shared(SharedRequest::Announce { mailbox, to, on }));
        }
        self.finish(tag, ok(done), UpdateMode::Any);
    }

    /// Canonical name of the user who owns this account.
    fn owner(&self) -> &str {
        self.user.as_ref().map_or("", |user| &user.name)
    }

    /// Parses an identifier. "If the preparation of the identifier fails or results in an empty string, the
    /// server MUST refuse to perform the command with a BAD response" (RFC 4314 §3).
    fn identifier(&self, text: &str) -> Result<Identifier, TaggedReply> {
        Identifier::of_client(text, self.owner()).map_err(|error| bad(error.to_string()))
    }

    /// Returns the ID of the named mailbox if the user has at least one of `rights` on it.
    fn permitted(&self, name: &MailboxName, rights: Rights) -> Result<MailboxId, TaggedReply> {
        let missing = || no(Code::Nonexistent, "Mailbox does not exist");
        let mailbox = self.id_of(name).ok_or_else(missing)?;
        let own = self.rights_in(mailbox);
        if own.contains_any(rights) {
            Ok(mailbox)
        } else if own.contains(Right::Lookup) {
            Err(no(Code::NoPerm, "You may not administer this mailbox"))
        } else {
            Err(missing())
        }
    }
}
