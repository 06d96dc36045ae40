//! Taking over a store whose messages stay where a former server put them: Dovecot's mdbox and sdbox.
//!
//! Invariants
//! - What clients have seen stays: UIDVALIDITY, UIDs, UIDNEXT, flags, keywords, dates, GUIDs, POP3 UIDLs, subscriptions, the names of
//!   mailboxes, what [`crate::former`] notes, and [mod-sequences](crate::carried_over).
//! - Until all of it is in the journal the account is not served; a start that was interrupted is gone on with.
//! - After the journal was lost the store is taken over once more. What came since is there once, and no UID that was given since is given again.
//! - A message that cannot be read is told, and is without its bytes or left out ([`crate::spoilt`]). A volume that does not
//!   answer makes no message so.
//! - Where nothing tells any more how far UIDs went, they go on far above all that are known.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::sync::Arc;

use model::op::{Append, Header};
use model::{ContentId, EntryId, Flag, MailboxId, MessageId, Op, Stamp, UidValidity};
use store::dovecot::{FormerMailbox, FormerMessage, Spoilt};
use store::format::inherited::Inherited;
use store::format::{Examined, FormerStatus, FoundMailbox};

use crate::append::refused_by_disk;
use crate::door::Refused;
use crate::import::{Numbers, REACH};
use crate::observe::imported_message;
use crate::owner::Owner;
use crate::recover::is_lost;
use crate::setup::Now;

/// Metadata of an account whose former store is not all in the journal yet.
const INHERITING: &str = "/private/vendor/roost/inheriting";
/// Its value, if the account has had a journal before.
const AFTER_LOSS: &[u8] = b"after a loss";
/// Messages of one turn.
const TURN: usize = 500;

impl Owner {
    /// Takes over what another server left in the account's home, if this account is new, or was interrupted at it.
    pub(crate) fn inherit(&mut self, now: Now, is_new: bool) -> Result<(), Refused> {
        let begun =
            self.image.state.metadata().find(|(key, _)| *key == INHERITING).map(|(_, why)| why == AFTER_LOSS);
        if !is_new && begun.is_none() {
            return Ok(());
        }
        self.lost_state |= begun == Some(true);
        let store = self.setup.format.former_store().map_err(|error| refused_by_disk(&error))?;
        // The first record of all: whoever is interrupted after any other would be taken for an account without a former store.
        if store.is_some() || self.has_former_maildir(now) {
            self.issue_inheriting(now, true);
            self.count(now)?;
        }
        self.note_quota(now)?;
        // What outlived its journal had its scripts there.
        if !self.lost_state {
            self.adopt_scripts(now)?;
        }
        let Some(store) = store else { return Ok(()) };
        self.heal_former(&store.root, &store.damage);
        for mailbox in &store.mailboxes {
            let gone = mailbox.spoilt.iter().filter(|spoilt| !spoilt.is_cut).count();
            let is_last = mailbox.is_whole && mailbox.has_last_modseqs;
            let messages = is_last.then_some(mailbox.messages.len() + gone);
            let status = Some(FormerStatus { highest_modseq: mailbox.highest_modseq, messages });
            let inherit = |owner: &mut Self| owner.inherit_mailbox(now, &store.root, mailbox);
            self.carrying_over(now, &mailbox.name, status, inherit)?;
        }
        for name in &store.subscriptions {
            self.subscribe(now, name, true)?;
        }
        self.join_outlived(now)?;
        self.setup.format.note_inherited().map_err(|error| refused_by_disk(&error))
    }

    /// Whether a former server's mail is being taken over, and nobody was served yet.
    pub(crate) fn is_inheriting(&self) -> bool {
        self.image.state.metadata().any(|(key, _)| key == INHERITING)
    }

    /// All is in the journal, and a Maildir's mailboxes as far as they can be read now: the account is served with that.
    pub(crate) fn end_inheriting(&mut self, now: Now) {
        if self.is_inheriting() {
            self.issue_inheriting(now, false);
        }
    }

    /// Only for the sake of its [mod-sequences](crate::carried_over).
    fn has_former_maildir(&self, now: Now) -> bool {
        let has_mailboxes = || self.setup.format.mailboxes(now.unix_us).is_ok_and(|found| !found.is_empty());
        !self.lost_state && self.setup.sites.count() == 0 && has_mailboxes()
    }

    /// After a loss. If `nothing_is_left` of the journal, what a former server left is to be taken over as by a new account. If its
    /// beginning is, what is lost may have said that clients were served.
    pub(crate) fn inherit_anew(&mut self, now: Now, nothing_is_left: bool) -> nfs_compat::Result<()> {
        if self.is_inheriting() || nothing_is_left && self.setup.format.former_store()?.is_some() {
            self.issue_inheriting(now, true);
        }
        Ok(())
    }

    /// Takes in what came into these mailboxes before the journal was lost, and gives up the UIDs that it may have had.
    fn join_outlived(&mut self, now: Now) -> Result<(), Refused> {
        let (format, refused) = (Arc::clone(&self.setup.format), |error| refused_by_disk(&error));
        if !self.lost_state {
            return Ok(());
        }
        if !format.is_searched().map_err(refused)? {
            // A Maildir's list has UIDs that clients know.
            for (id, _) in self.wanted() {
                self.observe_mailbox(now, id, true)?;
                self.skip_uids(now, id);
            }
            return self.count(now);
        }
        // An old message can have got a file of ours, too.
        format.search(&|base| is_lost(&self.image.state, base)).map_err(refused)?;
        let wanted = self.wanted();
        // All are known first: a message goes by the name of its mailbox only if none has the id.
        format.arrange(&wanted, &|_| false, now.unix_s()).map_err(refused)?;
        for (id, name) in wanted {
            self.skip_uids(now, id);
            format.adopt(&name, id).map_err(refused)?;
            self.observe_mailbox(now, id, true)?;
        }
        self.count(now)
    }

    fn issue_inheriting(&mut self, now: Now, on: bool) {
        let stamp = self.stamp(now);
        let (key, value) = (
            INHERITING.to_owned(),
            on.then(|| if self.lost_state { AFTER_LOSS.to_vec() } else { Vec::new() }),
        );
        self.issue(stamp, Op::Metadata { mailbox: None, key, value });
    }

    fn count(&mut self, now: Now) -> Result<(), Refused> {
        self.finish_turn(now, Vec::new());
        self.check_sound()
    }

    fn inherit_mailbox(
        &mut self,
        now: Now,
        root: &std::path::Path,
        former: &FormerMailbox,
    ) -> Result<(), Refused> {
        let found = FoundMailbox { name: former.name.clone(), id: None };
        // What its index has lost is numbered by counting what is in the files, and a purge has left fewer.
        let may_differ = self.lost_state && !former.is_whole && self.may_be_purged()?;
        let uid_validity = former.uid_validity.and_then(UidValidity::new).filter(|_| !may_differ);
        let id = self.claim_found(now, &found, uid_validity)?;
        self.count(now)?;
        if !self.is_taking_over(id) {
            return Ok(());
        }
        self.adopt_access(now, id, &former.access);
        self.note_guid(now, id, former.guid)?;
        if former.was_marked {
            self.note_marked(now, id)?;
        }
        let orders = former.messages.iter().filter_map(|message| Some((message.uid, message.pop3_order?)));
        self.note_pop3_orders(now, id, &orders.collect::<Vec<_>>())?;
        let spoilt = self.inherit_messages(now, id, former)?;
        self.note_spoilt(now, id, root, &spoilt)?;
        self.raise_uid_next(now, id, former.uid_next);
        if former.may_have_given_more() {
            self.keep_away(now, id, former)?;
        }
        self.note_seen_before(id, former.first_recent.saturating_sub(1));
        self.end_taking_over(now, id);
        self.count(now)
    }

    /// The setting speaks for earlier builds, which left no note of a purge.
    fn may_be_purged(&self) -> Result<bool, Refused> {
        let noted =
            Arc::clone(&self.setup.format).into_dbox().map_or(Ok(false), |dbox| dbox.was_former_purged());
        Ok(self.setup.limits.purge_adopted || noted.map_err(|error| refused_by_disk(&error))?)
    }

    /// UIDNEXT stays as clients may know it, and new messages get UIDs beyond all that the former server can have given.
    fn keep_away(&mut self, now: Now, id: MailboxId, former: &FormerMailbox) -> Result<(), Refused> {
        let numbers = Numbers { uid_validity: self.uid_validity(id)?, uid_next: former.uid_next };
        self.note_counted_elsewhere(now, id, numbers);
        // The first of those were given before the journal was lost.
        if self.lost_state {
            self.raise_uid_next(now, id, former.uid_next.saturating_add(REACH));
            self.skip_uids(now, id);
        }
        self.heal_uncounted(&former.name);
        Ok(())
    }

    /// Returns those that are left out, or cut.
    fn inherit_messages(
        &mut self,
        now: Now,
        id: MailboxId,
        former: &FormerMailbox,
    ) -> Result<Vec<Spoilt>, Refused> {
        // An old index has messages that were removed since, and so has any after we have purged.
        let is_sure = former.is_whole && !(self.lost_state && self.may_be_purged()?);
        // Without its GUID it would be another message than the one that another site has under this UID.
        let is_one = |message: &FormerMessage| message.guid.is_some() || self.setup.sites.count() == 0;
        let stays = |spoilt: &Spoilt| is_sure && spoilt.indexed.as_ref().is_some_and(is_one);
        let (gone, mut spoilt): (Vec<_>, Vec<_>) = former.spoilt.iter().cloned().partition(stays);
        let cut: HashSet<_> = spoilt.iter().filter(|spoilt| spoilt.is_cut).map(|spoilt| spoilt.uid).collect();
        let text = |message: &FormerMessage| if cut.contains(&message.uid) { Text::Cut } else { Text::Whole };
        let mut all: Vec<_> = former.messages.iter().map(|message| (message, text(message))).collect();
        all.extend(gone.iter().filter_map(|gone| Some((gone.indexed.as_ref()?, Text::Gone))));
        all.sort_by_key(|(message, _)| message.uid);
        for messages in all.chunks(TURN) {
            let mut guids = Vec::new();
            for (message, text) in messages {
                let taken = self.inherit_message(now, id, (message, *text), &mut spoilt)?;
                guids.extend(taken.zip(message.guid.as_deref()));
            }
            self.keep_guids(guids)?;
            self.count(now)?;
        }
        Ok(spoilt)
    }

    /// Returns its id, if it is taken in now.
    fn inherit_message(
        &mut self,
        now: Now,
        id: MailboxId,
        (message, text): (&FormerMessage, Text),
        spoilt: &mut Vec<Spoilt>,
    ) -> Result<Option<MessageId>, Refused> {
        let uid_validity = self.uid_validity(id)?;
        let guid = message.guid.as_deref().unwrap_or_default();
        let entry = self.imported_entry(id, (uid_validity.get(), message.uid), guid.as_bytes())?;
        if self.image.state.has_entry(entry) {
            return Ok(None);
        }
        let unread = Inherited::base_of(entry, message, message.wire_size.unwrap_or(0));
        let examined = match text {
            Text::Whole | Text::Cut => self.setup.format.examine(id, &unread),
            Text::Gone => Ok(unknown(entry, message)),
        };
        let examined = match examined {
            Ok(examined) => examined,
            Err(error) if is_damage(&error) => {
                let lost = self.which(id, [message.uid].into_iter());
                self.left_out(&error.path, format!("a message cannot be read: {}", error.source), &lost);
                let file = Arc::clone(&message.place.file);
                spoilt.push(Spoilt { uid: message.uid, file, is_cut: false, indexed: None });
                return Ok(None);
            }
            Err(error) => return Err(refused_by_disk(&error)),
        };
        let message_id = imported_message(guid, examined.content);
        let base = Inherited::base_of(entry, message, examined.wire_size);
        let header = Header {
            message: message_id,
            content: examined.content,
            size: examined.size,
            wire_size: examined.wire_size,
            internal_date: message.internal_date,
            save_date: message.save_date.unwrap_or(message.internal_date),
            base: Arc::clone(&base),
            delivery: None,
            uidl: self.setup.limits.uidl_format.of_former(uid_validity, message),
        };
        let keywords = message.keywords.iter().cloned().map(Flag::Keyword);
        let flags = message.flags.iter().map(Flag::System).chain(keywords).collect();
        let uid = Some((uid_validity, message.uid));
        let stamp = self.stamp(now);
        let modseq = self.modseq_of_former(Some(message.modseq), stamp.into());
        // A site that has all of it knows better what it is, whichever has taken it over first.
        let stamp = if text == Text::Whole { stamp } else { Stamp::ZERO };
        self.issue_at(stamp, modseq, Op::Append(Append { entry, mailbox: id, header, flags, uid }));
        if text == Text::Gone {
            self.note_lost(now, vec![(entry, base)]);
        }
        // It lies where it stays.
        self.image.dues.place.remove(&entry);
        Ok(Some(message_id))
    }
}

/// How much of a message its store has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Text {
    Whole,
    Cut,
    Gone,
}

/// Of a message that nobody has read: no octets have this content id.
fn unknown(entry: EntryId, message: &FormerMessage) -> Examined {
    let content = ContentId::from_bytes(blake3::derive_key("roost 2026 unknown content", entry.as_bytes()));
    Examined { content, size: message.size, wire_size: message.size, internal_date: message.internal_date }
}

/// Whether the file is not what its store says, or is not there; and not just out of reach.
pub(crate) fn is_damage(error: &nfs_compat::Error) -> bool {
    error.is_not_found() || matches!(error.source.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}
