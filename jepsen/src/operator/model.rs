//! People and their mail: which messages must exist, and who may read them.
//!
//! A message belongs to a person, never to a name. The one exception is mail that arrives once its owner's deletion
//! has begun, which may reach the next user of the name. Likewise, a rule that has selected one of a person's names
//! applies to the person from then on.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::rules::Rules;
use super::run::Outage;
use super::site::{SITE_NAMES, SiteId};
use super::volumes::Volume;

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
    /// The volume that each site's user database names. Without one, the home is where the site's layout has it.
    pub(super) volumes: [Option<Volume>; 2],
    pub(super) account: Account,
    /// Whether the person was removed from the user databases.
    pub(super) has_left: bool,
    /// A site whose user database must not have the person yet, because it may not know that the name was freed.
    pub(super) withheld_from: Option<SiteId>,
    /// The site of the operator's commands since the last audit. The other site may not know of them.
    pub(super) managed_at: Option<SiteId>,
    /// Whether the home was moved by hand while a site was stopped, which has not looked for it since.
    pub(super) has_unseen_home: bool,
    /// Whether mail of another account may still be on its way to this one.
    pub(super) is_merging: bool,
    pub(super) is_held: bool,
    /// Whether a hold has been released.
    pub(super) was_held: bool,
    /// Whether a retention rule has selected one of the names.
    pub(super) is_retained: bool,
    /// Whether both sites know that `semi-require` applies to the present name.
    pub(super) needs_confirmation: bool,
    /// Whether the account is deleted, and `roost account undelete` would bring it back.
    pub(super) can_return: bool,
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

    /// Whether the account cannot be deleted.
    pub(super) fn is_protected(&self) -> bool {
        self.is_held || self.is_retained
    }

    /// Whether both sites have carried out all commands about the person.
    pub(super) fn is_settled(&self) -> bool {
        self.managed_at.is_none() && !self.is_merging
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

/// What a deletion of its owner's account has done to a message that was not removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Untouched,
    /// It is gone until the account is brought back.
    Deleted,
    /// The deletion could not know of it. It may be in any listed account: a kept one, or the next one of the name.
    Survived,
    /// Like `Survived`, but it was sent to a name that is not replicated, and may be in that name's next account.
    SurvivedLocally,
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) owner: PersonId,
    pub(super) site: SiteId,
    pub(super) progress: Progress,
    /// Whether its owner or the operator has tried to remove it.
    pub(super) is_removed: bool,
    /// Whether a hold keeps it, even if it is removed.
    pub(super) is_held: bool,
    /// Whether a retention rule keeps it, even if it is removed.
    pub(super) is_retained: bool,
    /// Whether Dovecot has had it in a dbox, whose space Roost does not reclaim.
    pub(super) was_with_dovecot: bool,
    pub(super) fate: Fate,
    /// The outage that has lasted ever since it was sent.
    outage: Option<Outage>,
    /// Whether it was not yet acknowledged when its owner's deletion began.
    is_late: bool,
}

impl Message {
    pub(super) fn must_be_readable(&self) -> bool {
        self.progress != Progress::Sent && !self.is_removed && self.fate != Fate::Deleted
    }
}

pub(super) struct Model {
    pub(super) rules: Rules,
    pub(super) people: Vec<Person>,
    pub(super) messages: Vec<Message>,
    outage: Option<Outage>,
}

impl Model {
    pub(super) fn new(rules: Rules) -> Self {
        Self { rules, people: Vec::new(), messages: Vec::new(), outage: None }
    }

    /// Call it before the message is sent.
    pub(super) fn new_message(&mut self, owner: PersonId, site: SiteId) -> MessageId {
        let account = self.people[owner].account;
        let fate = if account == Account::Live { Fate::Untouched } else { self.late_fate(owner) };
        self.messages.push(Message {
            owner,
            site,
            progress: Progress::Sent,
            is_removed: account == Account::Deleting,
            is_held: false,
            is_retained: false,
            was_with_dovecot: false,
            fate,
            outage: self.outage,
            is_late: account != Account::Live,
        });
        self.messages.len() - 1
    }

    /// Fails if the message needed a confirmation that the other site cannot have given.
    pub(super) fn acknowledge(&mut self, message: MessageId) -> Result<()> {
        self.messages[message].progress = Progress::Acknowledged;

        let Message { owner, outage, .. } = self.messages[message];
        ensure!(
            outage.is_none() || !self.people[owner].needs_confirmation,
            "confirmed: despite semi-require, and without the other site, Roost acknowledged {}",
            self.describe(message)
        );
        Ok(())
    }

    /// Call it once the sites are parted.
    pub(super) fn begin_outage(&mut self, outage: Outage) {
        self.outage = Some(outage);
    }

    /// Call it before the sites can reach each other.
    pub(super) fn end_outage(&mut self) {
        self.outage = None;
        for message in &mut self.messages {
            message.outage = None;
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
        self.people[person].needs_confirmation = false;
        let is_merging = self.people[person].is_merging;
        let late_fate = self.late_fate(person);

        for message in self.mail_of(person) {
            message.is_late = message.progress == Progress::Sent;
            let is_known = message.progress == Progress::Replicated || message.site == site;
            if message.site != site && message.outage == Some(Outage::Cut) {
                message.fate = if message.is_late { late_fate } else { Fate::Survived };
            } else if is_known && !message.is_late && !is_merging && message.fate == Fate::Untouched {
                message.fate = Fate::Deleted;
            } else {
                message.is_removed = true;
            }
        }
    }

    /// Records a hand-back at `site`. Mail that was on its way from the other site may now be in a kept account.
    pub(super) fn hand_back(&mut self, site: SiteId) {
        for index in 0..self.messages.len() {
            let Message { owner, site: sent_to, progress, fate, .. } = self.messages[index];
            if sent_to != site && progress != Progress::Replicated && fate == Fate::Untouched {
                self.messages[index].fate = self.late_fate(owner);
            }
        }
    }

    fn late_fate(&self, owner: PersonId) -> Fate {
        let is_replicated = self.rules.replicated.select(&self.people[owner].address());
        if is_replicated { Fate::Survived } else { Fate::SurvivedLocally }
    }

    /// Records that `roost account undelete` has brought the person back.
    pub(super) fn undelete(&mut self, person: PersonId) {
        self.people[person].account = Account::Live;
        self.people[person].can_return = false;
        for message in self.mail_of(person).filter(|message| message.fate == Fate::Deleted) {
            message.fate = Fate::Untouched;
        }
    }

    /// Each site keeps the files of deleted accounts by itself, and does not get them again.
    pub(super) fn lose_deleted_accounts(&mut self) {
        for person in &mut self.people {
            person.can_return = false;
        }
    }

    /// Call it before a name gets a user or an account. The name's deleted accounts are then out of reach.
    pub(super) fn give_out(&mut self, name: &str) {
        for person in self.people.iter_mut().filter(|person| person.name == name) {
            person.can_return = false;
        }
    }

    /// Call it before the command and the change of the user database. In between, a name has an account of its own.
    pub(super) fn begin_rename(&mut self, person: PersonId, name: &str) {
        self.give_out(name);
        self.people[person].is_retained |= self.rules.retained.select(&address(name));
        self.people[person].needs_confirmation = false;
    }

    /// Records that both sites know the person's name.
    pub(super) fn name_is_known(&mut self, person: PersonId) {
        let person = &mut self.people[person];
        let mut names = person.former_names.iter().chain([&person.name]);
        person.needs_confirmation = person.account == Account::Live
            && names.any(|name| self.rules.semi_require.select(&address(name)));
    }

    pub(super) fn dovecot_has_stored(&mut self, person: PersonId) {
        for message in self.mail_of(person) {
            message.was_with_dovecot = true;
        }
    }

    pub(super) fn merge(&mut self, from: PersonId, into: PersonId) {
        self.people[from].account = Account::Deleted;
        self.people[into].is_merging = true;
        self.people[from].needs_confirmation = false;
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
            if message.fate == Fate::Untouched {
                message.is_held |= self.people[message.owner].is_held;
                message.is_retained |= self.people[message.owner].is_retained;
            }
        }
        for person in 0..self.people.len() {
            self.people[person].managed_at = None;
            self.people[person].has_unseen_home = false;
            self.people[person].is_merging = false;
            self.name_is_known(person);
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
