//! An immutable state for readers: what one moment of the account looks like.
//!
//! Invariants
//! - A snapshot shares whatever did not change with the one before it: making one costs what the change touched, and
//!   comparing two skips what they share ([`MailboxView::changes_since`]).
//! - Messages of a mailbox ascend by UID; a message's sequence number is its rank (RFC 3501 §2.3.1.2).

mod mailboxes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use model::op::Header;
use model::{
    AccountId, ContentId, Dot, EntryId, Epoch, Keyword, MailboxId, MailboxName, MessageId, ModSeq,
    SpecialUse, SystemFlags, Uid, UidValidity, VersionVector,
};
use serde::{Deserialize, Serialize};

use crate::access::AccessLists;
use crate::allowance::{Allowance, Amount};
use crate::chunks::{Messages, is_unseen};
pub use crate::columns::{Base, Content};
use crate::metadata::Metadata;
use crate::scripts::Scripts;
pub use mailboxes::Mailboxes;

/// One moment of an account.
#[derive(Debug)]
pub struct Snapshot {
    pub account: AccountId,
    /// Of the owner that made it; 0 where none did.
    pub epoch: Epoch,
    /// Records applied.
    pub lsn: u64,
    /// By name: INBOX and all that a client may see, parents without a mailbox included.
    pub mailboxes: Mailboxes,
    /// Subscribed names, of mailboxes that need not exist.
    pub subscriptions: Arc<std::collections::BTreeSet<MailboxName>>,
    /// What users wrote beside their mail.
    pub metadata: Arc<Metadata>,
    pub scripts: Arc<Scripts>,
    pub access: Arc<AccessLists>,
    /// Octets of all visible messages.
    pub used_bytes: u64,
    pub messages: u64,
    /// What the account may hold: as it is now, not as it was in this moment.
    pub quota: Arc<Allowance>,
    /// The last operation of this site in it: who has seen that has seen all that this site did before.
    pub last_own: Option<Dot>,
    /// Messages that are not shown because the site that numbers them has not done so yet.
    pub unnumbered: usize,
    /// The room that those take, by mailbox.
    pub unnumbered_room: BTreeMap<MailboxId, Amount>,
    /// `None` while the bytes of some messages have not come: clients are not shown all that has been seen here.
    pub shown: Option<Shown>,
}

/// What clients know: whoever was told this mod-sequence has been shown all of that, whoever was told a lower one nothing
/// else.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    pub modseq: ModSeq,
    pub seen: VersionVector,
}

impl Snapshot {
    /// Before anything.
    pub(crate) fn empty(account: AccountId) -> Arc<Self> {
        Arc::new(Self {
            account,
            epoch: Epoch::from_u64(0),
            lsn: 0,
            mailboxes: Mailboxes::default(),
            subscriptions: Arc::default(),
            metadata: Arc::default(),
            scripts: Arc::default(),
            access: Arc::default(),
            used_bytes: 0,
            messages: 0,
            quota: Arc::default(),
            last_own: None,
            unnumbered: 0,
            unnumbered_room: BTreeMap::new(),
            shown: None,
        })
    }

    /// Looks a name up, under any equivalent spelling.
    pub fn by_name(&self, name: &MailboxName) -> Option<&MailboxEntry> {
        self.mailboxes.get(&self.mailboxes.spelling(name))
    }

    /// The mailbox of this id, under whatever name it has now.
    pub fn by_id(&self, id: MailboxId) -> Option<(&MailboxName, &MailboxEntry)> {
        self.mailboxes.by_id(id)
    }

    pub fn is_subscribed(&self, name: &MailboxName) -> bool {
        self.subscriptions.contains(name)
    }
}

/// A name in the hierarchy.
#[derive(Clone, Debug)]
pub struct MailboxEntry {
    /// `None`: a parent that is no mailbox itself (`\NonExistent`).
    pub view: Option<Arc<MailboxView>>,
    pub special_use: Option<SpecialUse>,
}

/// One mailbox at one moment.
#[derive(Clone, Debug)]
pub struct MailboxView {
    pub id: MailboxId,
    pub uid_validity: UidValidity,
    pub uid_next: Uid,
    pub highest_modseq: ModSeq,
    pub unseen: u32,
    pub size_bytes: u64,
    /// Keywords that its messages have.
    pub keywords: Arc<BTreeSet<Keyword>>,
    /// Greatest UID that some session has been told is `\Recent`; shared by all snapshots of the mailbox.
    pub recent: Arc<AtomicU32>,
    pub(crate) messages: Messages,
    pub(crate) vanished: Vanished,
}

/// UIDs that were expunged, with the modseq of each expunge, ascending by modseq (RFC 7162 §3.2.10).
#[derive(Clone, Debug, Default)]
pub struct Vanished {
    /// What was expunged at or before this is no longer known one by one.
    pub(crate) forgotten_to: ModSeq,
    pub(crate) chunks: Vec<Arc<Vec<(ModSeq, Uid)>>>,
}

/// One message as a reader sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageView {
    pub uid: Uid,
    pub flags: SystemFlags,
    /// Sorted; `None` is "no keyword" without an allocation.
    pub keywords: Option<Arc<[Keyword]>>,
    pub modseq: ModSeq,
    /// UNIX seconds.
    pub internal_date: i64,
    /// When it came into this mailbox.
    pub save_date: i64,
    /// RFC822.SIZE: octets with every line end as CRLF.
    pub wire_size: u64,
    /// Octets stored.
    pub size: u64,
    pub entry: EntryId,
    pub message: MessageId,
    pub content: Content,
    pub base: Base,
    /// POP3 UIDL kept from a former server.
    pub uidl: Option<Arc<str>>,
}

/// What can change of a message, and its UID: to go through these costs a tenth of going through messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    pub uid: Uid,
    pub flags: SystemFlags,
    pub keywords: Option<Arc<[Keyword]>>,
    pub modseq: ModSeq,
}

impl Marks {
    /// Sorted.
    pub fn keywords(&self) -> &[Keyword] {
        self.keywords.as_deref().unwrap_or_default()
    }
}

impl MessageView {
    pub fn marks(&self) -> Marks {
        Marks { uid: self.uid, flags: self.flags, keywords: self.keywords.clone(), modseq: self.modseq }
    }

    /// A message of which nothing else is known.
    pub fn blank(uid: Uid, modseq: ModSeq) -> Self {
        Self {
            uid,
            flags: SystemFlags::NONE,
            keywords: None,
            modseq,
            internal_date: 0,
            save_date: 0,
            wire_size: 0,
            size: 0,
            entry: EntryId::from_bytes([0; 16]),
            message: MessageId::from_bytes([0; 16]),
            content: ContentId::from_bytes([0; 32]).into(),
            base: "".into(),
            uidl: None,
        }
    }

    /// With what its header says, and no flags.
    pub(crate) fn bare(entry: EntryId, header: &Header, uid: Uid, modseq: ModSeq) -> Self {
        Self {
            uid,
            flags: SystemFlags::NONE,
            keywords: None,
            modseq,
            internal_date: header.internal_date,
            save_date: header.save_date,
            wire_size: header.wire_size,
            size: header.size,
            entry,
            message: header.message,
            content: header.content.into(),
            base: Arc::clone(&header.base).into(),
            uidl: header.uidl.clone(),
        }
    }
}

impl MailboxView {
    pub fn len(&self) -> u32 {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.messages.len() == 0
    }

    /// The message at this rank, counted from 0 (sequence number less one).
    pub fn get(&self, rank: u32) -> Option<MessageView> {
        self.messages.get(rank)
    }

    /// Rank of the message with this UID, or of the first with a greater one.
    pub fn rank_of(&self, uid: Uid) -> Result<u32, u32> {
        self.messages.rank_of(uid)
    }

    pub fn by_uid(&self, uid: Uid) -> Option<MessageView> {
        self.messages.by_uid(uid)
    }

    /// [`by_uid`](Self::by_uid) for many that lie near each other.
    pub fn finder(&self) -> impl FnMut(Uid) -> Option<MessageView> {
        self.messages.finder()
    }

    pub fn marks_of(&self, uid: Uid) -> Option<Marks> {
        self.messages.marks_of(uid)
    }

    /// The greatest UID that a message has.
    pub fn last_uid(&self) -> Option<Uid> {
        self.messages.last_uid()
    }

    /// The least UID above all messages.
    pub(crate) fn after_last(&self) -> Uid {
        self.last_uid().and_then(Uid::next).unwrap_or(Uid::FIRST)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = MessageView> {
        self.messages.iter()
    }

    /// Messages from this rank on.
    pub fn iter_from(&self, rank: u32) -> impl Iterator<Item = MessageView> {
        self.messages.iter_from(rank)
    }

    /// The marks of the messages from this rank on.
    pub fn marks_from(&self, rank: u32) -> impl Iterator<Item = Marks> {
        self.messages.marks_from(rank)
    }

    /// The UIDs of those that are marked `\Deleted`, ascending.
    pub fn deleted(&self) -> impl Iterator<Item = Uid> {
        self.messages.such(|some| some.has_deleted)
    }

    /// The UIDs of those that were changed after this mod-sequence, ascending.
    pub fn changed_after(&self, modseq: ModSeq) -> impl Iterator<Item = Uid> {
        self.messages.such(move |some| some.modseq > modseq)
    }

    /// The rank of the first message without `\Seen`.
    pub fn first_unseen(&self) -> Option<u32> {
        if self.unseen == 0 {
            return None;
        }
        self.rank_of(self.messages.such(|some| some.has_unseen).next()?).ok()
    }

    /// Messages that no session has been told are `\Recent`.
    pub fn recent_count(&self) -> u32 {
        let first = self.recent.load(Ordering::Acquire).checked_add(1).and_then(Uid::new);
        first.map_or(0, |first| self.len() - self.rank_of(first).unwrap_or_else(|rank| rank))
    }

    /// Claims all messages up to now as `\Recent` for the caller: those above the returned UID are its own, and no
    /// other session's.
    pub fn claim_recent(&self) -> u32 {
        self.recent.fetch_max(self.uid_next.get() - 1, Ordering::AcqRel)
    }

    /// UIDs expunged after `modseq`, in no order; `None` if that is no longer known one by one.
    pub fn vanished_since(&self, modseq: ModSeq) -> Option<Vec<Uid>> {
        if modseq < self.vanished.forgotten_to {
            return None;
        }
        let mut uids = Vec::new();
        for chunk in self.vanished.chunks.iter().rev() {
            let after = chunk.partition_point(|(at, _)| *at <= modseq);
            uids.extend(chunk[after..].iter().map(|(_, uid)| *uid));
            if after > 0 {
                break;
            }
        }
        Some(uids)
    }

    /// What differs from an older view of the same mailbox and UIDVALIDITY. Costs what changed, plus a comparison of
    /// pointers for each group of chunks.
    pub fn changes_since(&self, old: &Self) -> Changes {
        let mut changes = Changes::default();
        let [before, after] = self.messages.unshared(&old.messages);
        let (mut before, mut after) = (before.peekable(), after.peekable());
        loop {
            match (before.peek(), after.peek()) {
                (None, None) => return changes,
                (Some(was), Some(is)) if was.uid == is.uid => {
                    if was != is {
                        changes.changed.push(is.uid);
                    }
                    before.next();
                    after.next();
                }
                (None, Some(is)) => {
                    changes.added.push(is.uid);
                    after.next();
                }
                (Some(was), Some(is)) if is.uid < was.uid => {
                    changes.added.push(is.uid);
                    after.next();
                }
                (Some(was), Some(_) | None) => {
                    changes.expunged.push(was.uid);
                    before.next();
                }
            }
        }
    }
}

/// UIDs, each list ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub expunged: Vec<Uid>,
    pub added: Vec<Uid>,
    pub changed: Vec<Uid>,
}

impl MailboxView {
    /// A view of these messages, ascending by UID, that no account stands behind: what tests of readers read.
    pub fn from_messages(id: MailboxId, uid_validity: UidValidity, messages: Vec<MessageView>) -> Self {
        let mut view = Self::empty(id, uid_validity, 0);
        view.fill(messages.into_iter());
        view.uid_next = view.after_last();
        view
    }

    /// `recent`: the greatest UID that some session has been told is `\Recent`.
    pub(crate) fn empty(id: MailboxId, uid_validity: UidValidity, recent: u32) -> Self {
        Self {
            id,
            uid_validity,
            uid_next: Uid::FIRST,
            highest_modseq: ModSeq::default(),
            unseen: 0,
            size_bytes: 0,
            keywords: Arc::default(),
            recent: Arc::new(AtomicU32::new(recent)),
            messages: Messages::default(),
            vanished: Vanished::default(),
        }
    }

    /// Gives one that is empty its messages, ascending by UID.
    pub(crate) fn fill(&mut self, messages: impl Iterator<Item = MessageView>) {
        self.messages = Messages::from_ascending(messages.inspect(|message| {
            self.highest_modseq = self.highest_modseq.max(message.modseq);
            self.unseen += u32::from(is_unseen(message));
            self.size_bytes += message.wire_size;
            self.learn_keywords([message]);
        }));
    }

    pub(crate) fn learn_keywords<'a>(&mut self, messages: impl IntoIterator<Item = &'a MessageView>) {
        let keywords = messages.into_iter().filter_map(|message| message.keywords.as_deref()).flatten();
        for keyword in keywords {
            if !self.keywords.contains(keyword) {
                Arc::make_mut(&mut self.keywords).insert(keyword.clone());
            }
        }
    }

    /// An earlier state of this mailbox that somebody knows: these messages, ascending by UID, up to this mod-sequence.
    pub fn as_known(&self, uid_next: Uid, highest_modseq: ModSeq, messages: Vec<MessageView>) -> Self {
        let known = Self::from_messages(self.id, self.uid_validity, messages);
        let (recent, vanished) = (Arc::clone(&self.recent), self.vanished.clone());
        Self { uid_next, highest_modseq, recent, vanished, ..known }
    }

    /// The same view with these expunges behind it, ascending by modseq; what was at or before `forgotten_to` is not
    /// known one by one.
    pub fn with_vanished(mut self, forgotten_to: ModSeq, known: Vec<(ModSeq, Uid)>) -> Self {
        self.vanished = Vanished { forgotten_to, chunks: vec![Arc::new(known)] };
        self
    }
}
