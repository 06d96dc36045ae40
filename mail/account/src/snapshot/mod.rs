//! Immutable views of an account, for readers.
//!
//! Invariants:
//! - A snapshot shares its unchanged parts with the previous one. Building it costs only what changed, and
//!   comparing two skips the shared parts ([`MailboxView::changes_since`]).
//! - A mailbox's messages ascend by UID. A message's rank is its sequence number minus one (RFC 3501
//!   §2.3.1.2).

pub mod acl;
pub mod change_log;
pub(crate) mod chunks;
pub(crate) mod columns;
pub mod first_uids;
pub mod legacy_metadata;
mod mailboxes;
pub mod metadata;
pub(crate) mod origins;
pub mod private_seen;
pub mod quota;
pub mod scripts;
pub(crate) mod seen_counters;
pub mod sieve_history;
pub mod thread_rule;
pub mod uidl;
pub mod user_history;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use model::op::EntryHeader;
use model::{
    AccountId, ContentId, Dot, EntryId, Epoch, Keyword, MailboxId, MailboxName, MessageId, ModSeq,
    SpecialUse, SystemFlags, Uid, UidValidity, VersionVector,
};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::snapshot::acl::AccessLists;
use crate::snapshot::change_log::ChangeLog;
use crate::snapshot::chunks::{MessageList, is_unseen};
use crate::snapshot::metadata::Metadata;
use crate::snapshot::origins::Origins;
use crate::snapshot::private_seen::{PrivateSeen, SeenMarks};
use crate::snapshot::quota::{QuotaAmount, QuotaLimits};
use crate::snapshot::scripts::Scripts;

pub use crate::snapshot::columns::{BaseName, BodyChecksum};
pub use mailboxes::{MailboxChange, Mailboxes};

/// An account at one point in its journal.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub account: AccountId,
    /// The epoch of the owner that published the snapshot, or 0 if it was read without an owner.
    pub epoch: Epoch,
    /// The LSN of the last record applied.
    pub lsn: u64,
    /// INBOX and every other name that LIST may show, including implicit parents.
    pub mailboxes: Mailboxes,
    /// Subscribed names. The mailboxes need not exist.
    pub subscriptions: Arc<std::collections::BTreeSet<MailboxName>>,
    /// Mailbox and account metadata (RFC 5464).
    pub metadata: Arc<Metadata>,
    pub scripts: Arc<Scripts>,
    pub access: Arc<AccessLists>,
    pub private_seen: PrivateSeen,
    /// The users who may share mailboxes with this account's user. The node adds them for that user's sessions.
    pub sharers: Vec<Arc<str>>,
    /// The total wire size of all visible messages.
    pub used_bytes: u64,
    pub messages: u64,
    /// The current quota limits. They can change after the snapshot is taken.
    pub quota: Arc<QuotaLimits>,
    /// This site's last operation in the snapshot. A peer that has it also has all earlier ones from this
    /// site.
    pub last_own: Option<Dot>,
    /// The number of messages that are hidden until they get a UID.
    pub pending_uids: usize,
    /// The quota usage of those messages, by mailbox.
    pub pending_uid_usage: BTreeMap<MailboxId, QuotaAmount>,
    /// The folders of another server that look empty until a request needs their messages, with their estimated usage.
    pub unadopted: BTreeMap<MailboxId, QuotaAmount>,
    /// The visible messages whose bodies are missing, by mailbox. They use no quota.
    pub missing_usage: BTreeMap<MailboxId, QuotaAmount>,
    /// `None` while bodies are pending, because clients then see less than the version vector covers.
    pub shown: Option<VisibleVersion>,
    /// `None` until the account has used JMAP.
    pub changes: Option<Arc<ChangeLog>>,
}

/// Relates a site's mod-sequence to its version vector. A client with `modseq` has seen everything in `seen`,
/// and a client with a lower one has seen nothing outside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VisibleVersion {
    pub modseq: ModSeq,
    pub seen: VersionVector,
}

impl Snapshot {
    /// The snapshot of an account without records.
    pub(crate) fn empty(account: AccountId) -> Arc<Self> {
        Arc::new(Self::blank(account))
    }

    pub(crate) fn blank(account: AccountId) -> Self {
        Self {
            account,
            epoch: Epoch::from_u64(0),
            lsn: 0,
            mailboxes: Mailboxes::default(),
            subscriptions: Arc::default(),
            metadata: Arc::default(),
            scripts: Arc::default(),
            access: Arc::default(),
            private_seen: PrivateSeen::default(),
            sharers: Vec::new(),
            used_bytes: 0,
            messages: 0,
            quota: Arc::default(),
            last_own: None,
            pending_uids: 0,
            pending_uid_usage: BTreeMap::new(),
            unadopted: BTreeMap::new(),
            missing_usage: BTreeMap::new(),
            shown: None,
            changes: None,
        }
    }

    /// Looks a name up, under any equivalent spelling.
    pub fn by_name(&self, name: &MailboxName) -> Option<&MailboxEntry> {
        self.mailboxes.get(&self.mailboxes.spelling(name))
    }

    /// The mailbox with this id, and its current name.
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
    /// `None` for an implicit parent (`\NonExistent`).
    pub view: Option<Arc<MailboxView>>,
    pub special_use: Option<SpecialUse>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MailboxKind {
    Stored,
    /// A [virtual mailbox](crate::virtual_mailbox).
    Virtual,
    /// A virtual mailbox that no session has opened. Only the view's id is valid.
    Unloaded,
}

/// An immutable view of one mailbox.
#[derive(Clone, Debug)]
pub struct MailboxView {
    pub id: MailboxId,
    pub kind: MailboxKind,
    pub uid_validity: UidValidity,
    pub uid_next: Uid,
    pub highest_modseq: ModSeq,
    pub unseen: u32,
    pub size_bytes: u64,
    /// The keywords in use in the mailbox.
    pub keywords: Arc<BTreeSet<Keyword>>,
    /// The highest UID reported to any session as `\Recent`. All snapshots of the mailbox share it.
    pub recent: Arc<AtomicU32>,
    pub(crate) messages: MessageList,
    pub(crate) vanished: Vanished,
    /// Renumbered messages by their former UIDs. Each has its present UID, or the last one if it waits for another.
    pub(crate) renumbered: RedBlackTreeMapSync<Uid, MessageView>,
    /// The flags that replace `\Seen` in `messages`, if this is the view of a guest with flags of their own.
    pub(crate) reader: Option<Arc<SeenMarks>>,
    /// Where the messages of a virtual mailbox are.
    pub(crate) origins: Option<Arc<Origins>>,
}

/// UIDs that were expunged, with the modseq of each expunge, ascending by modseq (RFC 7162 §3.2.10).
#[derive(Clone, Debug, Default)]
pub struct Vanished {
    /// Expunges at or before this modseq are no longer listed.
    pub(crate) forgotten_to: ModSeq,
    pub(crate) chunks: Vec<Arc<Vec<(ModSeq, Uid)>>>,
}

/// One message as a reader sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct MessageView {
    pub uid: Uid,
    pub flags: SystemFlags,
    /// Sorted. `None` represents the empty set without an allocation.
    pub keywords: Option<Arc<[Keyword]>>,
    pub modseq: ModSeq,
    /// UNIX seconds.
    pub internal_date: i64,
    /// When the message was saved to this mailbox.
    pub save_date: i64,
    /// RFC822.SIZE: octets with every line end as CRLF.
    pub wire_size: u64,
    /// The stored size in bytes.
    pub size: u64,
    pub entry: EntryId,
    pub message: MessageId,
    pub content: BodyChecksum,
    pub base: BaseName,
    /// The POP3 UIDL adopted from a legacy server.
    pub uidl: Option<Arc<str>>,
}

/// A message's UID and mutable attributes. Iterating over these costs a tenth of iterating over full
/// messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageFlags {
    pub uid: Uid,
    pub flags: SystemFlags,
    pub keywords: Option<Arc<[Keyword]>>,
    pub modseq: ModSeq,
}

impl MessageFlags {
    /// The keywords, sorted.
    pub fn keywords(&self) -> &[Keyword] {
        self.keywords.as_deref().unwrap_or_default()
    }
}

impl MessageView {
    pub fn flag_state(&self) -> MessageFlags {
        MessageFlags {
            uid: self.uid,
            flags: self.flags,
            keywords: self.keywords.clone(),
            modseq: self.modseq,
        }
    }

    /// A placeholder with only a UID and a modseq.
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

    /// A view with the values of `header` and no flags.
    pub(crate) fn from_header(entry: EntryId, header: &EntryHeader, uid: Uid, modseq: ModSeq) -> Self {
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
    /// This view with a guest's own `\Seen` flags.
    pub(crate) fn for_reader(&self, marks: Arc<SeenMarks>) -> Self {
        Self { unseen: marks.unseen(self.uid_validity, &self.messages), reader: Some(marks), ..self.clone() }
    }

    fn shown(&self, mut message: MessageView) -> MessageView {
        if let Some(marks) = &self.reader {
            marks.show(self.uid_validity, message.uid, &mut message.flags);
        }
        message
    }

    fn shown_flags(&self, mut message: MessageFlags) -> MessageFlags {
        if let Some(marks) = &self.reader {
            marks.show(self.uid_validity, message.uid, &mut message.flags);
        }
        message
    }

    /// The stored mailbox that has a message, and its UID there.
    pub fn origin(&self, uid: Uid) -> Option<(MailboxId, Uid)> {
        match &self.origins {
            Some(origins) => origins.of(uid).map(|(source, uid)| (source.id, uid)),
            None => Some((self.id, uid)),
        }
    }

    pub fn len(&self) -> u32 {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.messages.len() == 0
    }

    /// The message at this rank, counted from 0 (sequence number less one).
    pub fn get(&self, rank: u32) -> Option<MessageView> {
        self.messages.get(rank).map(|message| self.shown(message))
    }

    /// Rank of the message with this UID, or of the first with a greater one.
    pub fn rank_of(&self, uid: Uid) -> Result<u32, u32> {
        self.messages.rank_of(uid)
    }

    pub fn by_uid(&self, uid: Uid) -> Option<MessageView> {
        self.messages.by_uid(uid).map(|message| self.shown(message))
    }

    /// Like [`by_uid`](Self::by_uid), for a UID from an earlier view. A message that was renumbered since is returned
    /// under that UID (R-U11).
    pub fn by_known_uid(&self, uid: Uid) -> Option<MessageView> {
        self.by_uid(uid).or_else(|| self.by_former_uid(uid))
    }

    /// Like [`by_known_uid`](Self::by_known_uid), for the mutable attributes.
    pub fn flags_of_known(&self, uid: Uid) -> Option<MessageFlags> {
        self.flags_of(uid).or_else(|| Some(self.by_former_uid(uid)?.flag_state()))
    }

    fn by_former_uid(&self, uid: Uid) -> Option<MessageView> {
        Some(MessageView { uid, ..self.shown(self.renumbered.get(&uid)?.clone()) })
    }

    /// A faster [`by_uid`](Self::by_uid) for many lookups of nearby UIDs.
    pub fn finder(&self) -> impl FnMut(Uid) -> Option<MessageView> {
        let mut find = self.messages.finder();
        move |uid| find(uid).map(|message| self.shown(message))
    }

    pub fn flags_of(&self, uid: Uid) -> Option<MessageFlags> {
        self.messages.marks_of(uid).map(|message| self.shown_flags(message))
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
        self.messages.iter().map(|message| self.shown(message))
    }

    /// Like [`iter`](Self::iter), for a single pass over a large mailbox. It leaves no pages in memory.
    pub fn scan(&self) -> impl Iterator<Item = MessageView> {
        self.messages.scan().map(|message| self.shown(message))
    }

    /// Messages from this rank on.
    pub fn iter_from(&self, rank: u32) -> impl Iterator<Item = MessageView> {
        self.messages.iter_from(rank).map(|message| self.shown(message))
    }

    /// The mutable attributes of the messages from this rank on.
    pub fn flags_from(&self, rank: u32) -> impl Iterator<Item = MessageFlags> {
        self.messages.marks_from(rank).map(|message| self.shown_flags(message))
    }

    /// The UIDs of the messages flagged `\Deleted`, ascending.
    pub fn deleted(&self) -> impl Iterator<Item = Uid> {
        self.messages.matching_uids(|some| some.has_deleted)
    }

    /// The UIDs of the messages changed after `modseq`, ascending.
    pub fn changed_after(&self, modseq: ModSeq) -> impl Iterator<Item = Uid> {
        self.messages.matching_uids(move |some| some.modseq > modseq)
    }

    /// The rank of the first message without `\Seen`.
    pub fn first_unseen(&self) -> Option<u32> {
        if self.unseen == 0 {
            return None;
        }
        if let Some(marks) = &self.reader {
            return Some(marks.leading_seen(self.uid_validity, &self.messages));
        }
        self.rank_of(self.messages.matching_uids(|some| some.has_unseen).next()?).ok()
    }

    /// The number of messages that no session has claimed as `\Recent`.
    pub fn recent_count(&self) -> u32 {
        let first = self.recent.load(Ordering::Acquire).checked_add(1).and_then(Uid::new);
        first.map_or(0, |first| self.len() - self.rank_of(first).unwrap_or_else(|rank| rank))
    }

    /// Claims all current messages as `\Recent`. Those above the returned UID are recent for the caller
    /// alone.
    pub fn claim_recent(&self) -> u32 {
        self.recent.fetch_max(self.uid_next.get() - 1, Ordering::AcqRel)
    }

    /// The UIDs expunged after `modseq`, unordered. Returns `None` if the history does not reach back that
    /// far.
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

    /// The differences from an older view with the same mailbox and UIDVALIDITY. The cost depends on the
    /// changes, plus one pointer comparison for each group of chunks.
    pub fn changes_since(&self, old: &Self) -> Changes {
        let mut changes = Changes::default();
        let [before, after] = self.messages.unshared(&old.messages);
        let mut before = before.peekable();
        let mut after = after.peekable();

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

/// The UIDs that differ between two views. Each list ascends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub expunged: Vec<Uid>,
    pub added: Vec<Uid>,
    pub changed: Vec<Uid>,
}

impl MailboxView {
    /// A standalone view of these messages, which must ascend by UID.
    pub fn from_messages(id: MailboxId, uid_validity: UidValidity, messages: Vec<MessageView>) -> Self {
        let mut view = Self::empty(id, uid_validity, 0);
        view.fill(messages.into_iter());
        view.uid_next = view.after_last();
        view
    }

    /// An empty view. `recent` is the highest UID reported to any session as `\Recent`.
    pub(crate) fn empty(id: MailboxId, uid_validity: UidValidity, recent: u32) -> Self {
        Self {
            id,
            uid_validity,
            kind: MailboxKind::Stored,
            uid_next: Uid::FIRST,
            highest_modseq: ModSeq::default(),
            unseen: 0,
            size_bytes: 0,
            keywords: Arc::default(),
            recent: Arc::new(AtomicU32::new(recent)),
            messages: MessageList::default(),
            vanished: Vanished::default(),
            renumbered: RedBlackTreeMapSync::new_sync(),
            reader: None,
            origins: None,
        }
    }

    /// Adds messages, ascending by UID, to an empty view.
    pub(crate) fn fill(&mut self, messages: impl Iterator<Item = MessageView>) {
        self.messages = MessageList::from_ascending(messages.inspect(|message| {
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

    /// Reconstructs an earlier view of this mailbox from what a session knows. The messages must ascend by
    /// UID.
    pub fn as_known(&self, uid_next: Uid, highest_modseq: ModSeq, messages: Vec<MessageView>) -> Self {
        let known = Self::from_messages(self.id, self.uid_validity, messages);
        let recent = Arc::clone(&self.recent);
        let vanished = self.vanished.clone();
        let origins = self.origins.clone();
        Self { uid_next, highest_modseq, recent, vanished, origins, kind: self.kind, ..known }
    }

    /// Sets the expunge history, which must ascend by modseq. Expunges at or before `forgotten_to` are
    /// unknown.
    pub fn with_vanished(mut self, forgotten_to: ModSeq, known: Vec<(ModSeq, Uid)>) -> Self {
        self.vanished = Vanished { forgotten_to, chunks: vec![Arc::new(known)] };
        self
    }
}
