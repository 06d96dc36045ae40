//! ACL, metadata and expunge requests of the fake account.

use std::collections::BTreeMap;

use account::MessageView;
use account::api::acl::Grant;
use account::api::metadata::Annotation;
use account::api::{Expunge, MailboxRef, Refused, Reply};
use account::owner::ops::acl::RightsUpdate;
use account::snapshot::acl::AccessLists;
use model::Uid;
use model::rights::{AccessList, Rights};
use model::{MailboxId, MailboxName};

use super::World;

pub(crate) type Lists = BTreeMap<MailboxId, BTreeMap<String, Rights>>;

pub(super) fn lists(lists: &Lists) -> AccessLists {
    let list = |list: &BTreeMap<String, Rights>| -> AccessList {
        list.iter().map(|(identifier, rights)| (identifier.as_str(), rights.to_string())).collect()
    };
    lists.iter().map(|(mailbox, names)| (*mailbox, list(names))).collect()
}

impl World {
    pub(super) fn grant(&mut self, name: MailboxName, grants: Vec<Grant>) -> Result<Reply, Refused> {
        let Some(mailbox) = self.boxes.get(&name) else { return Err(Refused::NoMailbox(name)) };
        let list = self.access.entry(mailbox.id).or_default();
        for Grant { identifier, change, rights } in grants {
            let known = list.entry(identifier).or_default();
            *known = match change {
                RightsUpdate::Replace => rights,
                RightsUpdate::Add => *known | rights,
                RightsUpdate::Remove => known.without(rights),
            };
        }
        self.tick();
        Ok(Reply::Done)
    }

    pub(super) fn annotate(
        &mut self,
        name: Option<MailboxName>,
        changes: Vec<Annotation>,
    ) -> Result<Reply, Refused> {
        self.tick();
        let mailbox = name.as_ref().map(|name| self.boxes.get_mut(name));
        let of = match &mailbox {
            Some(None) => return Err(Refused::NoMailbox(name.unwrap())),
            Some(Some(mailbox)) => Some(mailbox.id),
            None => None,
        };
        let mut mailbox = mailbox.flatten();
        for change in changes {
            match change {
                Annotation::Value { key, value: Some(value) } => {
                    self.metadata.insert((of, key), value.into());
                }
                Annotation::Value { key, value: None } => _ = self.metadata.remove(&(of, key)),
                Annotation::SpecialUse(purpose) => {
                    mailbox.as_mut().expect("special use needs a mailbox").special_use = purpose;
                }
            }
        }
        Ok(Reply::Done)
    }

    pub(super) fn expunge_which(&mut self, mailbox: MailboxRef, which: Expunge) -> Result<Reply, Refused> {
        let tick = self.tick();
        let mailbox = self.numbered(mailbox)?;
        let deleted = |message: &&MessageView| message.flags.contains(model::SystemFlag::Deleted);
        let deleted: Vec<Uid> = mailbox.messages.iter().filter(deleted).map(|message| message.uid).collect();
        let uids = match which {
            Expunge::Deleted => deleted,
            Expunge::DeletedAmong(among) => deleted.into_iter().filter(|uid| among.contains(uid)).collect(),
            Expunge::Exactly(uids) | Expunge::ByOperator(uids) => uids,
            Expunge::These(entries) => panic!("IMAP knows messages by UIDs, not as {entries:?}"),
        };
        mailbox.expunge(tick, &uids);
        Ok(Reply::Expunged { uids })
    }
}
