//! People and their mail: which messages must exist, and who may read them.
//!
//! A message belongs to a person, never to a name. The one exception is mail that arrives once its owner's deletion
//! has begun, which may reach the next user of the name.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::site::{SITE_NAMES, SiteId};

/// An index into [`Model::people`].
pub(super) type PersonId = usize;
/// An index into [`Model::messages`].
pub(super) type MessageId = usize;

/// Most names are in one domain, and leave it out.
pub(super) fn address(name: &str) -> String {
    if name.contains('@') { name.to_owned() } else { format!("{name}@example.org") }
}

pub(super) fn password(person: PersonId) -> String {
    format!("secret{person}")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Account {
    #[default]
    Live,
    Deleting,
    Deleted,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Person {
    pub(super) id: PersonId,
    pub(super) name: String,
    pub(super) former_names: Vec<String>,
    pub(super) alias: Option<String>,
    /// The last part of the home, if the user database names it.
    pub(super) home: Option<String>,
    pub(super) account: Account,
    /// Whether the person was removed from the user databases.
    pub(super) has_left: bool,
    /// A site whose user database must not have the person yet, because it may not know that the name was freed.
    pub(super) withheld_from: Option<SiteId>,
    /// The site of the operator's commands since the last audit. The other site may not know of them.
    pub(super) managed_at: Option<SiteId>,
    /// Whether mail of another account may still be on its way to this one.
    pub(super) is_merging: bool,
    pub(super) is_held: bool,
    /// Whether a hold has been released.
    pub(super) was_held: bool,
    pub(super) app_password: Option<String>,
    /// The people who may read the INBOX.
    pub(super) guests: BTreeSet<PersonId>,
}

impl Person {
    pub(super) fn address(&self) -> String {
        address(&self.name)
    }

    /// The domain, if the person has one of their own.
    pub(super) fn own_domain(&self) -> Option<&str> {
        self.name.split_once('@').map(|(_, domain)| domain)
    }

    pub(super) fn is_user_at(&self, site: SiteId) -> bool {
        !self.has_left && self.withheld_from != Some(site)
    }

    pub(super) fn has_had(&self, name: &String) -> bool {
        self.name == *name || self.former_names.contains(name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Sent,
    Acknowledged,
    /// An audit has found it at both sites.
    Replicated,
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) owner: PersonId,
    site: SiteId,
    pub(super) progress: Progress,
    /// Whether its owner or the operator has tried to remove it.
    pub(super) is_removed: bool,
    /// Whether a hold keeps it, even if it is removed.
    pub(super) is_held: bool,
    /// Whether the link has been cut ever since it was sent.
    is_isolated: bool,
    /// Whether it was not yet acknowledged when its owner's deletion began.
    is_late: bool,
}

impl Message {
    pub(super) fn must_be_readable(&self) -> bool {
        self.progress != Progress::Sent && !self.is_removed
    }
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) people: Vec<Person>,
    pub(super) messages: Vec<Message>,
    is_cut: bool,
}

impl Model {
    /// Call it before the message is sent.
    pub(super) fn new_message(&mut self, owner: PersonId, site: SiteId) -> MessageId {
        let account = self.people[owner].account;
        self.messages.push(Message {
            owner,
            site,
            progress: Progress::Sent,
            is_removed: account == Account::Deleting,
            is_held: false,
            is_isolated: self.is_cut,
            is_late: account != Account::Live,
        });
        self.messages.len() - 1
    }

    pub(super) fn link_is_cut(&mut self) {
        self.is_cut = true;
    }

    pub(super) fn link_is_healed(&mut self) {
        self.is_cut = false;
        for message in &mut self.messages {
            message.is_isolated = false;
        }
    }

    fn mail_of(&mut self, person: PersonId) -> impl Iterator<Item = &mut Message> {
        self.messages.iter_mut().filter(move |message| message.owner == person)
    }

    /// A deletion at `site` destroys only the mail that it could know of.
    pub(super) fn begin_deletion(&mut self, person: PersonId, site: SiteId) {
        for message in 0..self.messages.len() {
            if self.inherits(person, message) {
                self.messages[message].is_removed = true;
            }
        }

        self.people[person].account = Account::Deleting;
        for message in self.mail_of(person) {
            message.is_late = message.progress == Progress::Sent;
            message.is_removed |= message.site == site || !message.is_isolated;
        }
    }

    pub(super) fn merge(&mut self, from: PersonId, into: PersonId) {
        self.people[from].account = Account::Deleted;
        self.people[into].is_merging = true;
        for message in self.mail_of(from) {
            message.owner = into;
        }
    }

    /// Records that a hold keeps the person's replicated mail from now on.
    pub(super) fn hold_mail(&mut self, person: PersonId) {
        for message in self.mail_of(person) {
            message.is_held |= message.progress == Progress::Replicated && !message.is_removed;
        }
    }

    pub(super) fn release_hold(&mut self, person: PersonId) {
        self.people[person].is_held = false;
        self.people[person].was_held = true;
        for message in self.mail_of(person) {
            message.is_held = false;
        }
    }

    /// Records that both sites have all mail, and know of all commands.
    pub(super) fn sites_agree(&mut self) {
        for message in self.messages.iter_mut().filter(|message| message.must_be_readable()) {
            message.progress = Progress::Replicated;
            message.is_held |= self.people[message.owner].is_held;
        }
        for person in &mut self.people {
            person.managed_at = None;
            person.is_merging = false;
        }
    }

    /// Whether the person has had the name of one who was deleted.
    pub(super) fn may_have_inherited(&self, heir: PersonId) -> bool {
        let mut deleted = self.people.iter().filter(|person| person.account == Account::Deleted);
        deleted.any(|person| self.people[heir].has_had(&person.name))
    }

    fn inherits(&self, heir: PersonId, message: MessageId) -> bool {
        let Message { owner, is_late, .. } = self.messages[message];
        is_late && heir > owner && self.people[heir].has_had(&self.people[owner].name)
    }

    /// Fails unless `reader` may see the message.
    pub(super) fn check_access(&self, reader: PersonId, site: SiteId, message: MessageId) -> Result<()> {
        let mut hosts = self.people.iter().filter(|host| host.id == reader || host.guests.contains(&reader));
        ensure!(
            hosts.any(|host| self.messages[message].owner == host.id || self.inherits(host.id, message)),
            "exposed: person {reader} ({}) can read, at {}, {}",
            self.people[reader].name,
            SITE_NAMES[site],
            self.describe(message)
        );
        Ok(())
    }

    pub(super) fn describe(&self, message: MessageId) -> String {
        let Message { owner, site, .. } = self.messages[message];
        let Person { name, account, .. } = &self.people[owner];
        format!("message {message} of person {owner} ({name}, {account:?}), sent to {}", SITE_NAMES[site])
    }
}
