//! Messages that were expunged, and can be brought back (R-GC2).
//!
//! Invariants
//! - For [`Limits::hold_expunged`](crate::setup::Limits::hold_expunged) after a message was expunged, at whichever site, it stays in the
//!   state, in no mailbox, and its bytes stay where the store keeps what left. They count for no quota, and no client is shown them.
//! - When the volume runs out of room they go as soon as an owner looks.
//! - What is brought back is a copy with a new UID: clients were told that the old one is gone (I8), and other sites may have forgotten
//!   the message.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use model::op::Header;
use model::removals::is_burst;
use model::state::Mailbox;
use model::{EntryId, Flag, MailboxId, MailboxName, MessageId, SpecialUse, Stamp, SystemFlag, Uid};
use serde::{Deserialize, Serialize};

use crate::door::Refused;
use crate::held::HeldMessage;
use crate::owner::Owner;
use crate::setup::Now;
use crate::snapshot::{MailboxView, MessageView};

/// Removals within this time are looked at together.
const BURST_US: u64 = 300_000_000;

/// Where and when a message was last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expunged {
    pub(crate) mailbox: MailboxId,
    pub(crate) uid: Uid,
    pub(crate) stamp: Stamp,
    /// Where messages share files: the store was not told yet that there is room to be given back.
    pub(crate) is_kept_back: bool,
    /// A copy of it is in a mailbox again.
    pub(crate) is_back: bool,
}

/// Messages that can be brought back, by the mailbox that they were in, under the UIDs that they had there. The mod-sequence of each says
/// when it was expunged.
#[derive(Clone, Debug, Default)]
pub struct ExpungedMail(pub BTreeMap<MailboxName, Arc<MailboxView>>);

impl PartialEq for ExpungedMail {
    fn eq(&self, other: &Self) -> bool {
        let entries = |mail: &Self| -> Vec<_> {
            let all = mail.0.iter().flat_map(|(name, view)| view.iter().map(move |message| (name, message)));
            all.map(|(name, message)| (name.clone(), message.entry)).collect()
        };
        entries(self) == entries(other)
    }
}

impl Eq for ExpungedMail {}

/// Removals that came close together.
#[derive(Debug, Default)]
pub(crate) struct Burst {
    began_us: u64,
    removed: u64,
    /// The most messages that the account had meanwhile.
    of: u64,
    is_told: bool,
}

impl Owner {
    /// Those whose time is not over, with the names of their bytes.
    pub(crate) fn held_expunged(&self, now: Now) -> impl Iterator<Item = (EntryId, &Expunged, Header)> {
        let has_room = self.has_room();
        let held = self.image.expunged.iter().filter(move |(_, gone)| has_room && self.is_kept(gone, now));
        held.filter_map(|(entry, gone)| {
            Some((*entry, gone, self.image.state.entry(*entry)?.header().clone()))
        })
    }

    fn is_kept(&self, gone: &Expunged, now: Now) -> bool {
        let hold_ms = u64::try_from(self.setup.limits.hold_expunged.as_millis()).unwrap_or(u64::MAX);
        !gone.is_back && now.unix_ms() < gone.stamp.unix_ms().saturating_add(hold_ms)
    }

    fn is_held(&self, entry: EntryId, now: Now) -> bool {
        self.image.expunged.get(&entry).is_some_and(|gone| self.is_kept(gone, now)) && self.has_room()
    }

    pub(crate) fn has_room(&self) -> bool {
        let space = self.setup.tenure.watched.space();
        space.is_none_or(|space| self.setup.limits.full(space).is_none())
    }

    /// Whether the room that a message takes is not to be given back yet: [`let_go_of_expunged`](Self::let_go_of_expunged) does it then.
    pub(crate) fn keeps_back(&mut self, entry: EntryId, now: Now) -> bool {
        let is_held = self.is_held(entry, now);
        if let Some(gone) = self.image.expunged.get_mut(&entry).filter(|_| is_held) {
            gone.is_kept_back = true;
        }
        is_held
    }

    /// Those whose time is over, or all if there is no room for them.
    pub(crate) fn let_go_of_expunged(&mut self, now: Now) {
        let has_room = self.has_room();
        let over = self.image.expunged.iter().filter(|(_, gone)| !has_room || !self.is_kept(gone, now));
        let over: Vec<_> = over.map(|(entry, gone)| (*entry, *gone)).collect();
        for (entry, gone) in over {
            self.image.expunged.remove(&entry);
            if let Some(known) = self.image.state.entry(entry).filter(|_| gone.is_kept_back) {
                self.give_up_bytes(gone.mailbox, &known.header().base, now);
            }
        }
    }

    /// Without what somebody has only put elsewhere, as a copy.
    pub(crate) fn expunged(&self, now: Now) -> ExpungedMail {
        let building = &self.image.building;
        let shown: HashSet<MessageId> =
            building.views().flat_map(|(_, view)| view.iter().map(|message| message.message)).collect();
        let mut last: BTreeMap<MessageId, (EntryId, &Expunged, Header)> = BTreeMap::new();
        let held = self.held_expunged(now).filter(|(entry, ..)| building.awaited.has_bytes(*entry));
        for held in held.filter(|(.., header)| !shown.contains(&header.message)) {
            if last.get(&held.2.message).is_none_or(|last| last.1.stamp < held.1.stamp) {
                last.insert(held.2.message, held);
            }
        }
        let mut mailboxes: BTreeMap<MailboxId, Vec<_>> = BTreeMap::new();
        for held in last.into_values() {
            mailboxes.entry(held.1.mailbox).or_default().push(held);
        }
        // One that was made anew has the name of the one before.
        let mut named: BTreeMap<MailboxName, (MailboxId, Vec<_>)> = BTreeMap::new();
        for (id, messages) in mailboxes {
            if let Some(name) = self.former_name(id) {
                named.entry(name).or_insert((id, Vec::new())).1.extend(messages);
            }
        }
        let views = named.into_iter().filter_map(|(name, (id, messages))| {
            let uid_validity = self.image.state.mailbox(id)?.uid_validity()?;
            let view = MailboxView::from_messages(id, uid_validity, self.as_they_were(messages));
            Some((name, Arc::new(view)))
        });
        ExpungedMail(views.collect())
    }

    /// Under the UIDs that they had, or later ones where several had the same.
    fn as_they_were(&self, mut messages: Vec<(EntryId, &Expunged, Header)>) -> Vec<MessageView> {
        messages.sort_by_key(|(entry, gone, _)| (gone.uid, gone.stamp, *entry));
        let mut next = messages.first().map(|(_, gone, _)| gone.uid);
        let numbered = messages.into_iter().map_while(|(entry, gone, header)| {
            let uid = gone.uid.max(next?);
            next = uid.next();
            Some(self.as_it_was(entry, gone, &header, uid))
        });
        numbered.collect()
    }

    fn as_it_was(&self, entry: EntryId, gone: &Expunged, header: &Header, uid: Uid) -> MessageView {
        let state = &self.image.state;
        let keywords = state.keywords(entry);
        MessageView {
            flags: state.system_flags(entry),
            keywords: (!keywords.is_empty()).then(|| keywords.into()),
            ..MessageView::bare(entry, header, uid, gone.stamp.into())
        }
    }

    /// Brings some back into this mailbox, all of them or none; but for those that are not kept any more, or whose bytes are gone.
    pub(crate) fn unexpunge(
        &mut self,
        now: Now,
        entries: &[EntryId],
        into: &MailboxName,
    ) -> Result<u64, Refused> {
        let id = self.existing(into)?;
        let held = entries.iter().copied().filter(|entry| self.is_held(*entry, now));
        let messages = held.filter_map(|entry| {
            let header = self.image.state.entry(entry)?.header().clone();
            Some(HeldMessage { entry, header, uid: None })
        });
        let messages: Vec<_> = messages.collect();
        self.check_room(id, messages.len())?;
        let count = messages.len();
        let uids = self.assign_uids(id, count)?.numbered().collect();
        let (_, missing) = self.copy_back(now, id, messages, uids, &[Flag::System(SystemFlag::Deleted)])?;
        for entry in &missing {
            self.image.expunged.remove(entry);
        }
        Ok((count - missing.len()) as u64)
    }

    /// A mail program may have removed more than its user meant (`replication.md` §11). He may have meant it: it is only told, and not of
    /// what was thrown away before.
    pub(crate) fn note_removals(&mut self, now: Now, mailbox: MailboxId, removed: u64) {
        let special_use = self.image.state.mailbox(mailbox).and_then(Mailbox::special_use);
        if matches!(special_use, Some(SpecialUse::Trash | SpecialUse::Junk)) {
            return;
        }
        let burst = &mut self.burst;
        if now.unix_us.saturating_sub(burst.began_us) > BURST_US {
            *burst = Burst { began_us: now.unix_us, ..Burst::default() };
        }
        burst.removed += removed;
        burst.of = burst.of.max(self.snapshot.messages).max(burst.removed);
        if !burst.is_told && is_burst(burst.removed, burst.of) {
            burst.is_told = true;
            let is_kept = !self.setup.limits.hold_expunged.is_zero();
            let advice =
                if is_kept { "`roost undelete` brings them back" } else { "mail.hold_expunged keeps none" };
            tracing::warn!(
                account = %self.setup.account,
                user = self.setup.user,
                removed = burst.removed,
                of = burst.of,
                "many messages were removed within five minutes; if that was a mistake: {advice}"
            );
        }
    }
}
