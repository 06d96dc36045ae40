//! The access list of a mailbox. Identifiers and rights have Dovecot's names.

use std::collections::BTreeMap;

use account::Change;
use account::access::rights_of;
use account::api::acl::Grant;
use account::handle::AccountHandle;
use account::owner::ops::acl::RightsUpdate;
use async_trait::async_trait;
use model::rights::{AclSubject, Identifier, Right, Rights};
use model::{MailboxId, MailboxName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::namespaces::SharedMailbox;
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};

const ALL: &str = "all";

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AclEntry {
    pub id: String,
    pub rights: Vec<String>,
    /// The negative rights.
    pub taken_away: Vec<String>,
}

impl AclEntry {
    /// The rights, with a `-` before each negative one.
    pub fn signed_rights(&self) -> Vec<String> {
        let negative = self.taken_away.iter().map(|right| format!("-{right}"));
        self.rights.iter().cloned().chain(negative).collect()
    }
}

/// Lists the entries, starting with the owner's.
#[derive(Serialize)]
pub struct GetAcl {
    pub mailbox: MailboxName,
}

#[async_trait]
impl AccountOperation for GetAcl {
    type Reply = Vec<AclEntry>;
    const COMMAND: &str = "acl get";
    const OPERANDS: &[&str] = &["user", "mailbox"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        if let Some(shared) = administered(context, user, &self.mailbox).await? {
            return context.at_owner(&shared.owner, &Self { mailbox: shared.name }).await;
        }

        let place = AclMailbox::find(context, user, &self.mailbox).await?;
        let owner = (AclSubject::Owner, EntryRights { granted: Rights::ALL, denied: Rights::NONE });
        Ok(std::iter::once(owner)
            .chain(place.entries()?)
            .map(|(subject, rights)| rights.entry(&subject))
            .collect())
    }
}

/// A leading `-` on the identifier or on a right means negative rights.
#[derive(Serialize)]
pub struct AclChange {
    pub mailbox: MailboxName,
    pub id: String,
    pub rights: Vec<String>,
}

#[derive(Serialize)]
pub struct SetRights(pub AclChange);

#[async_trait]
impl AccountOperation for SetRights {
    type Reply = AclEntry;
    const COMMAND: &str = "acl set";
    const OPERANDS: &[&str] = &["user", "mailbox", "id", "rights"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        if let Some(shared) = administered(context, user, &self.0.mailbox).await? {
            return context.at_owner(&shared.owner, &Self(self.0.of(shared.name))).await;
        }
        self.0.apply(context, user, RightsUpdate::Replace).await
    }
}

#[derive(Serialize)]
pub struct AddRights(pub AclChange);

#[async_trait]
impl AccountOperation for AddRights {
    type Reply = AclEntry;
    const COMMAND: &str = "acl add";
    const OPERANDS: &[&str] = &["user", "mailbox", "id", "rights"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        if let Some(shared) = administered(context, user, &self.0.mailbox).await? {
            return context.at_owner(&shared.owner, &Self(self.0.of(shared.name))).await;
        }
        self.0.apply(context, user, RightsUpdate::Add).await
    }
}

#[derive(Serialize)]
pub struct RemoveRights(pub AclChange);

#[async_trait]
impl AccountOperation for RemoveRights {
    type Reply = AclEntry;
    const COMMAND: &str = "acl remove";
    const OPERANDS: &[&str] = &["user", "mailbox", "id", "rights"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        if let Some(shared) = administered(context, user, &self.0.mailbox).await? {
            return context.at_owner(&shared.owner, &Self(self.0.of(shared.name))).await;
        }
        self.0.apply(context, user, RightsUpdate::Remove).await
    }
}

/// The mailbox that a name leads to, if it is another account's.
async fn administered(
    context: &AdminContext,
    user: &TargetUser,
    name: &MailboxName,
) -> Result<Option<SharedMailbox>, AdminError> {
    let shared = context.shared_mailbox(&context.open(&user.record).await?, name).await?;
    if let Some(shared) = &shared {
        shared.require_admin(context).await?;
    }
    Ok(shared)
}

impl AclChange {
    fn of(&self, mailbox: MailboxName) -> Self {
        Self { mailbox, id: self.id.clone(), rights: self.rights.clone() }
    }

    async fn apply(
        &self,
        context: &AdminContext,
        user: &TargetUser,
        change: RightsUpdate,
    ) -> Result<AclEntry, AdminError> {
        let place = AclMailbox::find(context, user, &self.mailbox).await?;
        let identifier = place.identifier(&self.id)?;

        let mut entry = EntryRights::default();
        for word in &self.rights {
            let (is_taken, word) = word.strip_prefix('-').map_or((false, word.as_str()), |word| (true, word));
            if is_taken && identifier.is_negative {
                return Err(AdminError::usage("write `-` before ID or before rights, not before both"));
            }
            let side = entry.side(is_taken || identifier.is_negative);
            *side = *side | parse_rights(word)?;
        }

        place.change(identifier, change, entry).await
    }
}

#[derive(Serialize)]
pub struct DeleteAclEntry {
    pub mailbox: MailboxName,
    pub id: String,
}

#[async_trait]
impl AccountOperation for DeleteAclEntry {
    type Reply = AclEntry;
    const COMMAND: &str = "acl delete";
    const OPERANDS: &[&str] = &["user", "mailbox", "id"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        if let Some(shared) = administered(context, user, &self.mailbox).await? {
            return context
                .at_owner(&shared.owner, &Self { mailbox: shared.name, id: self.id.clone() })
                .await;
        }

        let place = AclMailbox::find(context, user, &self.mailbox).await?;
        let nothing = EntryRights { granted: Rights::NONE, denied: Rights::NONE };
        place.change(place.identifier(&self.id)?, RightsUpdate::Replace, nothing).await
    }
}

#[derive(Serialize)]
pub struct EffectiveRights {
    pub mailbox: MailboxName,
    /// The command's user by default.
    pub who: Option<String>,
    /// Groups to assume, in addition to those in the user database.
    #[serde(rename = "group")]
    pub groups: Vec<String>,
}

#[async_trait]
impl AccountOperation for EffectiveRights {
    type Reply = Vec<String>;
    const COMMAND: &str = "acl rights";
    const OPERANDS: &[&str] = &["user", "mailbox", "who"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let place = AclMailbox::find(context, user, &self.mailbox).await?;
        if let Some(shared) = context.shared_mailbox(&place.one, &self.mailbox).await? {
            let who = self.who.clone().or_else(|| Some(place.owner().to_owned()));
            return context
                .at_owner(&shared.owner, &Self { mailbox: shared.name, who, groups: self.groups.clone() })
                .await;
        }
        let mailbox = place.mailbox()?;

        let subject = match self.who.as_deref() {
            None => AclSubject::Owner,
            Some(who) => {
                let who = who.strip_prefix("user=").unwrap_or(who);
                let identifier = Identifier::of_dovecot(&format!("user={who}"), place.owner());
                identifier.map_err(|error| AdminError::usage(format!("{who}: {error}")))?.subject
            }
        };

        let rights = match subject {
            AclSubject::User(user) => {
                let who = place.one.services.acl_identity(user).await;
                let mut who = who.map_err(AdminError::try_again)?;
                who.groups.extend(self.groups.iter().cloned());
                let common =
                    place.one.services.sharing.namespace_of(place.owner()).map(|namespace| namespace.rights);
                rights_of(&who.visiting(place.owner()), &*place.one.snapshot()?, mailbox, common)
            }
            // Only `Owner` can occur here, because the identifier was parsed from a user name.
            AclSubject::Owner | AclSubject::Anyone | AclSubject::Authenticated | AclSubject::Group(_) => {
                Rights::ALL
            }
        };
        Ok(right_names(rights))
    }
}

/// The mailbox that an ACL command operates on, with its open account.
struct AclMailbox {
    one: OpenAccount,
    name: MailboxName,
}

impl AclMailbox {
    async fn find(context: &AdminContext, user: &TargetUser, name: &MailboxName) -> Result<Self, AdminError> {
        Ok(Self { one: context.open(&user.record).await?, name: name.clone() })
    }

    fn owner(&self) -> &str {
        self.one.name()
    }

    fn mailbox(&self) -> Result<MailboxId, AdminError> {
        let snapshot = self.one.snapshot()?;
        let view = snapshot.by_name(&self.name).and_then(|entry| entry.view.as_ref());
        view.map(|view| view.id).ok_or_else(|| AdminError::no_mailbox(self.name.as_str()))
    }

    /// The mailbox's ACL entries, by identifier.
    fn entries(&self) -> Result<BTreeMap<AclSubject, EntryRights>, AdminError> {
        let mailbox = self.mailbox()?;
        let snapshot = self.one.snapshot()?;
        let mut entries: BTreeMap<AclSubject, EntryRights> = BTreeMap::new();
        for (identifier, rights) in snapshot.access.get(mailbox).into_iter().flat_map(|list| list.iter()) {
            let Identifier { subject, is_negative } = Identifier::of_stored(identifier);
            *entries.entry(subject).or_default().side(is_negative) = rights;
        }
        Ok(entries)
    }

    /// Parses an ACL identifier. Refuses the owner, whose rights cannot be changed.
    fn identifier(&self, id: &str) -> Result<Identifier, AdminError> {
        let identifier = Identifier::of_dovecot(id, self.owner());
        let identifier = identifier.map_err(|error| AdminError::usage(error.to_string()))?;
        if identifier.subject == AclSubject::Owner {
            let message = format!("{} owns the mailbox and always has all rights", self.owner());
            return Err(AdminError::new(ErrorKind::Data, message));
        }
        Ok(identifier)
    }

    /// Applies `change` to an entry. A negative identifier leaves the granted rights unchanged.
    async fn change(
        &self,
        identifier: Identifier,
        change: RightsUpdate,
        rights: EntryRights,
    ) -> Result<AclEntry, AdminError> {
        let subject = &identifier.subject;
        let grant = |is_negative, rights| {
            let identifier = Identifier { subject: subject.clone(), is_negative }.to_string();
            Grant { identifier, change, rights }
        };
        let mut grants = Vec::new();
        if !identifier.is_negative {
            grants.push(grant(false, rights.granted));
        }
        grants.push(grant(true, rights.denied));

        let snapshot = self.one.account.change(Change::Grant { mailbox: self.name.clone(), grants }).await?;
        let view = snapshot.by_name(&self.name).and_then(|entry| entry.view.as_ref());
        if let (AclSubject::User(to), Some(view)) = (subject, view) {
            let on = snapshot.access.is_visible_to(view.id, to);
            self.one.services.announce_share(
                self.one.account.user.clone(),
                self.name.clone(),
                to.clone(),
                on,
            );
        }

        Ok(self.entries()?.remove(subject).unwrap_or_default().entry(subject))
    }
}

/// The granted and the negative (`denied`) rights of one identifier.
#[derive(Clone, Copy, Debug, Default)]
struct EntryRights {
    granted: Rights,
    denied: Rights,
}

impl EntryRights {
    fn side(&mut self, takes_away: bool) -> &mut Rights {
        if takes_away { &mut self.denied } else { &mut self.granted }
    }

    fn entry(&self, subject: &AclSubject) -> AclEntry {
        AclEntry {
            id: subject.dovecot(),
            rights: right_names(self.granted),
            taken_away: right_names(self.denied),
        }
    }
}

fn right_names(rights: Rights) -> Vec<String> {
    rights.iter().map(|right| right.dovecot().to_owned()).collect()
}

/// Parses a right's name, a single letter, or a group of letters that starts with `l`. Other groups are
/// refused, because typos such as `wirte` also consist of valid letters.
fn parse_rights(word: &str) -> Result<Rights, AdminError> {
    match Right::of_dovecot(word) {
        Some(right) => Ok(right.into()),
        None if word == ALL => Ok(Rights::ALL),
        None if word.len() == 1 || word.starts_with('l') => {
            Rights::parse(word).map_err(|error| AdminError::usage(format!("{word}: {error}")))
        }
        None => Err(AdminError::usage(format!("unknown right {word}; see --help"))),
    }
}
