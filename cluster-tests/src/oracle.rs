//! Model of what clients have seen and which changes they may see next.
//!
//! The oracle follows the owners' snapshots in order. Only requested changes may occur between two snapshots.
//! A request permits its changes, and a definite refusal withdraws that permission. The next owner's first
//! snapshot resolves all unknown outcomes (L-CM2).
//!
//! Invariants:
//! - The oracle uses only what clients can see. It never reads files, journals or an owner's memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use account::api::{Expunge, FlagEdit};
use account::snapshot::{MessageView, Snapshot};
use account::{Change, Refused, Request};
use model::{
    ContentId, DeliveryKey, EntryId, Flag, MailboxId, MailboxName, MessageId, ModSeq, SystemFlag, Uid,
};

use crate::invariants;

/// The known outcome of an attempt to store a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOutcome {
    /// The request was sent, but has no conclusive reply.
    Unknown,
    Acknowledged,
    /// The message was not stored and must not appear.
    NotStored,
}

/// A message that was submitted for storage, identified by its content.
pub struct TrackedMessage {
    pub number: u32,
    pub wire: Vec<u8>,
    pub flags: BTreeSet<Flag>,
    pub internal_date: Option<i64>,
    pub key: Option<DeliveryKey>,
    pub mailbox: MailboxName,
    /// True if another program wrote the message into the store.
    pub by_neighbour: bool,
    pub outcome: StoreOutcome,
    pub requested_at_us: u64,
    pub messages: BTreeSet<MessageId>,
    pub entries: BTreeSet<EntryId>,
    /// Number of copies requested, whether or not they succeeded.
    pub copies: usize,
    /// True if one batch may have both stored and removed this delivery, for example by deleting its mailbox,
    /// so that no snapshot showed it. A retry is then correctly acknowledged without being stored again.
    pub may_have_gone: bool,
}

/// An entry that has appeared in a snapshot.
pub struct TrackedEntry {
    pub content: ContentId,
    pub base: Arc<str>,
    pub mailbox: MailboxId,
    pub uid: Uid,
    pub flags: BTreeSet<Flag>,
    pub is_gone: bool,
    pub may_go: bool,
    pub may_move: bool,
    /// Requested flag changes. `true` sets the flag.
    pub may_change: BTreeSet<(Flag, bool)>,
    /// True if another program renamed the file. Its flags are not checked after that.
    pub is_wild: bool,
    /// True if another program removed the file.
    pub is_unreadable: bool,
}

/// A mailbox as cached by a client that never discards state.
pub struct TrackedMailbox {
    pub name: MailboxName,
    pub uid_validity: u32,
    pub uid_next: u32,
    pub highest_modseq: ModSeq,
    pub messages: BTreeMap<Uid, (EntryId, ModSeq, BTreeSet<Flag>)>,
    pub is_gone: bool,
    pub may_go: bool,
    pub may_be_called: BTreeSet<MailboxName>,
}

#[derive(Default)]
pub struct Oracle {
    pub tokens: BTreeMap<ContentId, TrackedMessage>,
    /// Original bytes of each message, for retries.
    pub octets: BTreeMap<ContentId, Vec<u8>>,
    pub entries: BTreeMap<EntryId, TrackedEntry>,
    pub mailboxes: BTreeMap<MailboxId, TrackedMailbox>,
    pub uids: BTreeMap<(MailboxId, u32, Uid), EntryId>,
    pub names: BTreeMap<(MailboxName, u32), MailboxId>,
    /// Mailbox names that requests have tried to create.
    pub creatable: BTreeSet<MailboxName>,
    pub lsn: u64,
    pub last: Option<Arc<Snapshot>>,
    /// Base names of the files that other programs delivered to INBOX.
    pub arrivals: BTreeMap<ContentId, String>,
    /// Base names of the files that other programs renamed, including messages not yet seen. `removed` is the
    /// same for removals.
    pub renamed: BTreeSet<String>,
    pub removed: BTreeSet<String>,
    /// See [`SimPlan::only`](crate::SimPlan::only).
    pub only: Option<&'static str>,
}

/// A snapshot with a flat list of all its messages.
pub struct FlatSnapshot<'a> {
    pub snapshot: &'a Snapshot,
    pub messages: Vec<(MailboxId, MessageView)>,
}

impl<'a> FlatSnapshot<'a> {
    pub fn new(snapshot: &'a Snapshot) -> Self {
        let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
        let messages = views.flat_map(|view| view.iter().map(|message| (view.id, message))).collect();
        Self { snapshot, messages }
    }
}

/// Returns the message's system flags and keywords.
pub fn flags_of(message: &MessageView) -> BTreeSet<Flag> {
    let keywords = message.keywords.iter().flat_map(|keywords| keywords.iter().cloned()).map(Flag::Keyword);
    message.flags.iter().map(Flag::System).chain(keywords).collect()
}

/// Permissions.
impl Oracle {
    /// Permits the changes that `requests` can make. Pass `first = false` to permit the same requests again
    /// after [`forbid`](Self::forbid).
    pub fn permit<'a>(&mut self, requests: impl IntoIterator<Item = &'a Request>, first: bool) {
        let requests: Vec<_> = requests.into_iter().collect();
        let (mut deletes, mut removes) = (false, false);
        for request in &requests {
            self.permit_one(request, first);
            deletes |= matches!(request, Request::Change(Change::Delete { .. }));
            removes |= matches!(request, Request::Change(Change::Delete { .. } | Change::Expunge { .. }));
        }
        if removes {
            requests.iter().for_each(|request| self.may_go_unseen(request));
        }
        // A message may be moved into a mailbox that the same batch deletes.
        if deletes {
            self.entries.values_mut().filter(|known| known.may_move).for_each(|known| known.may_go = true);
        }
        // One batch can find a neighbour's delivery, move it away by renaming INBOX, and delete the new mailbox.
        let is_deleted = |to: &MailboxName| {
            requests
                .iter()
                .any(|request| matches!(request, Request::Change(Change::Delete { name }) if name == to))
        };
        if requests.iter().any(
            |request| matches!(request, Request::Change(Change::Rename { from, to }) if from.is_inbox() && is_deleted(to)),
        ) {
            self.arrivals.clear();
        }
    }

    /// Withdraws all permissions for changes that have not happened.
    pub fn forbid(&mut self) {
        for known in self.entries.values_mut() {
            known.may_go = known.is_unreadable;
            known.may_move = false;
            known.may_change.clear();
        }
        for mailbox in self.mailboxes.values_mut() {
            mailbox.may_go = false;
            mailbox.may_be_called.clear();
        }
    }

    fn permit_one(&mut self, request: &Request, first: bool) {
        // There is no other site in these histories.
        let Request::Change(change) = request else { return };
        match change {
            Change::Append(append) => {
                if append.create {
                    self.permit_name(&append.mailbox);
                }
                if first {
                    for message in &append.messages {
                        self.mark_requested(message.body.content);
                    }
                }
            }
            Change::Replace { from, uid, append } => {
                let messages = append.messages.iter().filter(|_| first);
                messages.for_each(|message| self.mark_requested(message.body.content));
                self.permit_expunge(from.mailbox, &Expunge::Exactly(vec![*uid]));
            }
            Change::Copy { from, uids, .. } if first => self.permit_copies(from.mailbox, uids),
            Change::Copy { .. } => {}
            Change::Move { from, uids, .. } => {
                if first {
                    self.permit_copies(from.mailbox, uids);
                }
                for known in self.entries_with_uids(from.mailbox, uids) {
                    known.may_move = true;
                    // If the target already has a file of this name, the move becomes a copy and a removal.
                    known.may_go |= account_of(&known.base).is_none();
                }
            }
            Change::EditFlags(edit) => {
                for known in self.entries_with_uids(edit.mailbox.mailbox, &edit.uids) {
                    permit_edit(known, edit.edit, &edit.flags);
                }
            }
            Change::Expunge { mailbox, which } => self.permit_expunge(mailbox.mailbox, which),
            Change::Create { name, .. } => self.permit_name(name),
            Change::Delete { name } => self.permit_delete(name),
            Change::Rename { from, to } => self.permit_rename(from, to),
            Change::Subscribe { .. }
            | Change::Annotate { .. }
            | Change::Grant { .. }
            | Change::PrivateSeen { .. }
            | Change::EditScript(_)
            | Change::Discard(_)
            | Change::RecordSieveHistory(_) => {}
        }
    }

    /// Records that the batch may remove a delivery before any snapshot shows it. A retry does not store it
    /// again.
    fn may_go_unseen(&mut self, request: &Request) {
        let Request::Change(Change::Append(append)) = request else { return };
        for message in &append.messages {
            let token = self.tokens.get_mut(&message.body.content).filter(|token| token.key.is_some());
            token.into_iter().for_each(|token| token.may_have_gone = true);
        }
    }

    fn mark_requested(&mut self, content: ContentId) {
        if let Some(token) = self.tokens.get_mut(&content)
            && token.outcome == StoreOutcome::NotStored
        {
            token.outcome = StoreOutcome::Unknown;
        }
    }

    fn permit_name(&mut self, name: &MailboxName) {
        self.creatable.insert(name.clone());
    }

    fn entries_with_uids<'a>(
        &'a mut self,
        mailbox: MailboxId,
        uids: &'a [Uid],
    ) -> impl Iterator<Item = &'a mut TrackedEntry> {
        let there = move |known: &&mut TrackedEntry| !known.is_gone && known.mailbox == mailbox;
        self.entries.values_mut().filter(there).filter(|known| uids.contains(&known.uid))
    }

    fn permit_copies(&mut self, mailbox: MailboxId, uids: &[Uid]) {
        let contents: Vec<_> = self.entries_with_uids(mailbox, uids).map(|known| known.content).collect();
        for content in contents {
            if let Some(token) = self.tokens.get_mut(&content) {
                token.copies += 1;
            }
        }
    }

    fn permit_expunge(&mut self, mailbox: MailboxId, which: &Expunge) {
        let deleted = Flag::System(SystemFlag::Deleted);
        // The expunge may also remove messages that an earlier request in the batch moved here.
        let is_there =
            |known: &&mut TrackedEntry| !known.is_gone && (known.mailbox == mailbox || known.may_move);
        for known in self.entries.values_mut().filter(is_there) {
            let may_be_deleted = known.is_wild
                || known.flags.contains(&deleted)
                || known.may_change.contains(&(deleted.clone(), true));
            let is_meant = match which {
                Expunge::Deleted => may_be_deleted,
                Expunge::DeletedAmong(uids) => may_be_deleted && uids.contains(&known.uid),
                Expunge::Exactly(uids) | Expunge::ByOperator(uids) => uids.contains(&known.uid),
                Expunge::These(entries) => panic!("simulated clients never expunge by entry: {entries:?}"),
            };
            known.may_go |= is_meant;
        }
    }

    fn permit_delete(&mut self, name: &MailboxName) {
        for (id, mailbox) in &mut self.mailboxes {
            if !mailbox.is_gone && (mailbox.name == *name || mailbox.may_be_called.contains(name)) {
                mailbox.may_go = true;
                let inside = self.entries.values_mut().filter(|known| known.mailbox == *id);
                inside.for_each(|known| known.may_go = true);
            }
        }
    }

    fn permit_rename(&mut self, from: &MailboxName, to: &MailboxName) {
        self.creatable.insert(to.clone());
        // Mailboxes created earlier in the batch are renamed too.
        let below: Vec<_> = self.creatable.iter().filter_map(|name| renamed(name, from, to)).collect();
        self.creatable.extend(below);
        for (id, mailbox) in self.mailboxes.iter_mut().filter(|(_, mailbox)| !mailbox.is_gone) {
            if from.is_inbox() {
                if mailbox.name.is_inbox() {
                    let inside = self.entries.values_mut().filter(|known| known.mailbox == *id);
                    inside.for_each(|known| known.may_move = true);
                }
                continue;
            }
            let names: Vec<_> = mailbox.may_be_called.iter().chain([&mailbox.name]).cloned().collect();
            mailbox.may_be_called.extend(names.iter().filter_map(|name| renamed(name, from, to)));
        }
    }
}

/// Returns the new name of a mailbox after it or an ancestor is renamed, or `None` if it is unaffected.
fn renamed(name: &MailboxName, from: &MailboxName, to: &MailboxName) -> Option<MailboxName> {
    let rest = name.as_str().strip_prefix(from.as_str())?;
    let is_it = rest.is_empty() || rest.starts_with(model::name::SEPARATOR);
    MailboxName::new(&format!("{to}{rest}")).ok().filter(|_| is_it)
}

fn permit_edit(known: &mut TrackedEntry, edit: FlagEdit, flags: &[Flag]) {
    match edit {
        FlagEdit::Add => known.may_change.extend(flags.iter().map(|flag| (flag.clone(), true))),
        FlagEdit::Remove => known.may_change.extend(flags.iter().map(|flag| (flag.clone(), false))),
        FlagEdit::Replace | FlagEdit::ReplaceWithin(_) => {
            let asked = known.may_change.iter().map(|(flag, _)| flag);
            let others: Vec<_> =
                known.flags.iter().chain(asked).filter(|flag| !flags.contains(flag)).cloned().collect();
            known.may_change.extend(others.into_iter().map(|flag| (flag, false)));
            known.may_change.extend(flags.iter().map(|flag| (flag.clone(), true)));
        }
    }
}

/// Returns the part of a base name before `.roost`, or `None` if another program named the file.
fn account_of(base: &str) -> Option<&str> {
    base.split(',').next()?.strip_suffix(".roost")
}

/// Replies.
impl Oracle {
    /// Records the replies to a batch. A batch can contain several attempts at one delivery, so refusals are
    /// applied first, then unknown outcomes, then acknowledgements.
    pub fn record_replies(&mut self, answered: &[(Request, Result<(), Refused>)]) {
        let contents = |request: &Request| {
            let Request::Change(Change::Append(append)) = request else { return Vec::new() };
            append.messages.iter().map(|message| message.body.content).collect()
        };
        let ranked = |answer: &Result<(), Refused>| match answer {
            Err(refused) if nothing_was_done(refused) => 0,
            Err(_) => 1,
            Ok(()) => 2,
        };
        for rank in 0..3 {
            for (request, _) in answered.iter().filter(|(_, answer)| ranked(answer) == rank) {
                for content in contents(request) {
                    let Some(token) = self.tokens.get_mut(&content) else { continue };
                    match (rank, token.outcome) {
                        // A refused retry says nothing about a first attempt that has been seen.
                        (0, StoreOutcome::Unknown) if token.entries.is_empty() => {
                            token.outcome = StoreOutcome::NotStored
                        }
                        (1, StoreOutcome::NotStored) => token.outcome = StoreOutcome::Unknown,
                        (2, _) => token.outcome = StoreOutcome::Acknowledged,
                        _ => {}
                    }
                }
            }
        }
        let stand = |answer: &Result<(), Refused>| ranked(answer) > 0;
        self.forbid();
        let standing = answered.iter().filter(|(_, answer)| stand(answer)).map(|(request, _)| request);
        self.permit(standing, false);
    }
}

/// Changes by other programs. The file may belong to a message that no snapshot has shown yet.
impl Oracle {
    pub fn renamed_by_neighbour(&mut self, base: &str) {
        self.renamed.insert(base.to_owned());
        self.entries.values_mut().filter(|known| *known.base == *base).for_each(|known| known.is_wild = true);
    }

    pub fn removed_by_neighbour(&mut self, base: &str) {
        self.removed.insert(base.to_owned());
        for known in self.entries.values_mut().filter(|known| *known.base == *base) {
            (known.is_unreadable, known.may_go) = (true, true);
        }
    }
}

/// True if the refusal guarantees that nothing changed.
pub fn nothing_was_done(refused: &Refused) -> bool {
    match refused {
        Refused::Unknown => false,
        Refused::NoMailbox(_)
        | Refused::MailboxGone
        | Refused::MailboxExists(_)
        | Refused::CannotDo { .. }
        | Refused::BadName(_)
        | Refused::Script(_)
        | Refused::Annotation(_)
        | Refused::Access(_)
        | Refused::Limit { .. }
        | Refused::OverQuota { .. }
        | Refused::NoSpace(_)
        | Refused::NotOwner
        | Refused::NoMajority
        | Refused::NotStored(_)
        | Refused::Unavailable(_) => true,
    }
}

/// Snapshots.
impl Oracle {
    /// Checks the next snapshot against the permitted changes, then records it. `opened` marks a new owner's
    /// first snapshot, which resolves all unknown outcomes.
    pub fn check_snapshot(&mut self, snapshot: &Arc<Snapshot>, opened: bool) -> Result<(), String> {
        let shown = FlatSnapshot::new(snapshot);
        let counts = |tag: &str| self.only.is_none_or(|only| tag.contains(only));
        for (tag, check) in invariants::SNAPSHOT_CHECKS.into_iter().filter(|(tag, _)| counts(tag)) {
            check(self, &shown).map_err(|what| format!("{tag}: {what}"))?;
        }
        self.learn(&shown);
        self.forbid();
        if opened {
            let unsettled =
                |token: &&mut TrackedMessage| token.outcome == StoreOutcome::Unknown && !token.by_neighbour;
            for token in self.tokens.values_mut().filter(unsettled) {
                if token.entries.is_empty() {
                    token.outcome = StoreOutcome::NotStored;
                    let is_gone = snapshot.by_name(&token.mailbox).is_none_or(|entry| entry.view.is_none());
                    token.may_have_gone |= token.key.is_some() && is_gone;
                }
            }
        }
        self.lsn = snapshot.lsn;
        self.last = Some(Arc::clone(snapshot));
        Ok(())
    }

    fn learn(&mut self, shown: &FlatSnapshot<'_>) {
        self.entries.values_mut().for_each(|known| known.is_gone = true);
        for (mailbox, message) in &shown.messages {
            let flags = flags_of(message);
            if let Some(token) = self.tokens.get_mut(&message.content.id()) {
                token.entries.insert(message.entry);
                token.messages.insert(message.message);
            }
            let known = self.entries.entry(message.entry).or_insert_with(|| TrackedEntry {
                content: message.content.id(),
                base: message.base.shared(),
                mailbox: *mailbox,
                uid: message.uid,
                flags: BTreeSet::new(),
                is_gone: false,
                may_go: false,
                may_move: false,
                may_change: BTreeSet::new(),
                is_wild: self.renamed.contains(&*message.base),
                is_unreadable: self.removed.contains(&*message.base),
            });
            (known.mailbox, known.uid, known.flags, known.is_gone) = (*mailbox, message.uid, flags, false);
        }
        self.learn_mailboxes(shown);
    }

    fn learn_mailboxes(&mut self, shown: &FlatSnapshot<'_>) {
        self.mailboxes.values_mut().for_each(|mailbox| mailbox.is_gone = true);
        for (name, entry) in &shown.snapshot.mailboxes {
            let Some(view) = &entry.view else { continue };
            let uid_validity = view.uid_validity.get();
            self.names.insert((name.clone(), uid_validity), view.id);
            let messages = view.iter().map(|message| {
                self.uids.insert((view.id, uid_validity, message.uid), message.entry);
                (message.uid, (message.entry, message.modseq, flags_of(&message)))
            });
            let cached = TrackedMailbox {
                name: name.clone(),
                uid_validity,
                uid_next: view.uid_next.get(),
                highest_modseq: view.highest_modseq,
                messages: messages.collect(),
                is_gone: false,
                may_go: false,
                may_be_called: BTreeSet::new(),
            };
            self.mailboxes.insert(view.id, cached);
        }
    }
}
