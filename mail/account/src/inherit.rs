//! Taking over a store whose messages stay where a former server put them: Dovecot's mdbox and sdbox.
//!
//! Invariants
//! - What clients have seen stays: UIDVALIDITY, UIDs, UIDNEXT, flags, keywords, dates, POP3 UIDLs, subscriptions.
//! - Until all of it is in the journal the account is not served; a start that was interrupted is gone on with.
//! - A message that cannot be read is left out, and told. A volume that does not answer leaves nothing out.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;

use model::op::{Append, Header};
use model::{Flag, MailboxId, MailboxName, MessageId, Op, UidValidity};
use store::dovecot::{FormerMailbox, FormerMessage, FormerStore};
use store::format::inherited::Inherited;
use store::format::{Examined, FoundMailbox};

use crate::append::refused_by_disk;
use crate::door::Refused;
use crate::observe::imported_message;
use crate::owner::Owner;
use crate::setup::Now;

/// Metadata of an account whose former store is not all in the journal yet.
const INHERITING: &str = "/private/vendor/roost/inheriting";
/// Messages of one turn.
const TURN: usize = 500;

impl Owner {
    /// Takes over what another server left in the account's home, if this account is new, or was interrupted at it.
    pub(crate) fn inherit(&mut self, now: Now, is_new: bool) -> Result<(), Refused> {
        let was_begun = self.image.state.metadata().any(|(key, _)| key == INHERITING);
        if !is_new && !was_begun {
            return Ok(());
        }
        let store = self.setup.format.former_store().map_err(|error| refused_by_disk(&error))?;
        // The first record of all: whoever is interrupted after any other would be taken for an account without a former store.
        if store.is_some() {
            self.note_inheriting(now, true)?;
        }
        // What outlived its journal had its scripts there.
        if !self.lost_state {
            self.adopt_scripts(now)?;
        }
        let Some(store) = store else { return Ok(()) };
        self.heal_former("".as_ref(), &store.damage);
        let names = self.names_of_inherited(&store);
        for mailbox in &store.mailboxes {
            self.inherit_mailbox(now, names.get(&mailbox.name).unwrap_or(&mailbox.name), mailbox)?;
        }
        for name in &store.subscriptions {
            self.subscribe(now, names.get(name).unwrap_or(name), true)?;
        }
        self.note_inheriting(now, false)
    }

    fn note_inheriting(&mut self, now: Now, on: bool) -> Result<(), Refused> {
        let stamp = self.stamp(now);
        let (key, value) = (INHERITING.to_owned(), on.then(Vec::new));
        self.issue(stamp, Op::Metadata { mailbox: None, key, value });
        self.count(now)
    }

    fn count(&mut self, now: Now) -> Result<(), Refused> {
        self.finish_turn(now, Vec::new());
        self.check_sound()
    }

    /// Dots are for levels in a Maildir: a name with one in a level gets another, which no other mailbox has.
    fn names_of_inherited(&self, store: &FormerStore) -> BTreeMap<MailboxName, MailboxName> {
        let can_be = |name: &MailboxName| self.setup.format.check_name(name).is_ok();
        let all = || store.mailboxes.iter().map(|mailbox| &mailbox.name);
        let mut names: BTreeMap<_, _> =
            all().filter(|name| can_be(name)).map(|name| (name.clone(), name.clone())).collect();
        let mut taken: BTreeSet<_> = names.keys().cloned().collect();
        for former in all().filter(|name| !can_be(name)) {
            let mut text = former.as_str().replace('.', "_");
            let name = loop {
                match MailboxName::new(&text) {
                    Ok(name) if taken.contains(&name) => text.push('_'),
                    Ok(name) => break name,
                    // One that cannot be given is refused, and told, when it is claimed.
                    Err(_) => break former.clone(),
                }
            };
            taken.insert(name.clone());
            names.insert(former.clone(), name);
        }
        names
    }

    fn inherit_mailbox(
        &mut self,
        now: Now,
        name: &MailboxName,
        former: &FormerMailbox,
    ) -> Result<(), Refused> {
        if *name != former.name {
            self.report("a mailbox has another name now", &format!("{} was {}", name, former.name));
        }
        let name = name.clone();
        let found = FoundMailbox { name, id: None };
        let id = self.claim_found(now, &found, former.uid_validity.and_then(UidValidity::new))?;
        self.count(now)?;
        if !self.is_taking_over(id) {
            return Ok(());
        }
        self.adopt_access(now, id, &former.access);
        for messages in former.messages.chunks(TURN) {
            for message in messages {
                self.inherit_message(now, id, message)?;
            }
            self.count(now)?;
        }
        self.raise_uid_next(now, id, former.uid_next);
        self.note_seen_before(id, former.first_recent.saturating_sub(1));
        self.end_taking_over(now, id);
        self.count(now)
    }

    fn inherit_message(&mut self, now: Now, id: MailboxId, message: &FormerMessage) -> Result<(), Refused> {
        let uid_validity = self.uid_validity(id)?;
        let guid = message.guid.as_deref().unwrap_or_default();
        let entry = self.imported_entry(id, (uid_validity.get(), message.uid), guid.as_bytes())?;
        if self.image.state.entry(entry).is_some() {
            return Ok(());
        }
        let unread = Inherited::base_of(entry, message, message.wire_size.unwrap_or(0));
        let examined = match self.setup.format.examine(id, &unread) {
            Ok(examined) => examined,
            Err(error) if is_damage(&error) => {
                let lost = self.which(id, [message.uid].into_iter());
                self.left_out(&error.path, format!("a message cannot be read: {}", error.source), &lost);
                return Ok(());
            }
            Err(error) => return Err(refused_by_disk(&error)),
        };
        let header = Header {
            message: message_id(guid, &examined),
            content: examined.content,
            size: examined.size,
            wire_size: examined.wire_size,
            internal_date: message.internal_date,
            save_date: message.save_date.unwrap_or(message.internal_date),
            base: Inherited::base_of(entry, message, examined.wire_size),
            delivery: None,
            uidl: message.pop3_uidl.as_ref().map(Arc::clone),
        };
        let keywords = message.keywords.iter().cloned().map(Flag::Keyword);
        let flags = message.flags.iter().map(Flag::System).chain(keywords).collect();
        let uid = Some((uid_validity, message.uid));
        let stamp = self.stamp(now);
        self.issue(stamp, Op::Append(Append { entry, mailbox: id, header, flags, uid }));
        // It lies where it stays.
        self.image.dues.place.remove(&entry);
        Ok(())
    }
}

/// Whether the file is not what its store says, or is not there; and not just out of reach.
pub(crate) fn is_damage(error: &nfs_compat::Error) -> bool {
    error.is_not_found() || matches!(error.source.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

/// Dovecot's GUIDs are as long as ours, and clients may know them.
fn message_id(guid: &str, examined: &Examined) -> MessageId {
    MessageId::parse_hex(guid).unwrap_or_else(|| imported_message(guid.as_bytes(), examined))
}
