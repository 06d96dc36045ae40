//! A simulated site for the tests. Like an account's owner, it issues operations against its own state and
//! sends its journal to peers.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::STAMP_EPOCH_UNIX_MS;
use crate::op::{Append, EntryHeader, MailboxClaim, MailboxPath, QualifiedUid, digest};
use crate::state::{
    AccountState, Applied, Conflict, ConflictFinder, Effects, EntryPlacement, Home, Mailbox, PartialState,
    ShownScript,
};
use crate::view::{self, ShownMailbox};
use crate::{
    AccountId, Clock, ContentId, DeliveryKey, Dot, EntryId, Flag, MailboxId, MailboxName, MessageId, ModSeq,
    Op, Record, ReplicaId, SiteId, Stamp, SystemFlags, Uid, UidValidity, VersionVector,
};

pub(crate) type Apply = fn(&mut AccountState, &Record) -> Applied;

pub(crate) const NOW_MS: u64 = STAMP_EPOCH_UNIX_MS + 1_000;

pub(crate) fn account() -> AccountId {
    AccountId::derive("test", "ada@example.org", 0)
}

pub(crate) fn content_digest(record: &Record) -> u64 {
    digest(record.dot, record.stamp, &bincode::serialize(&record.op).unwrap())
}

pub(crate) fn real_apply(state: &mut AccountState, record: &Record) -> Applied {
    state.apply(record, content_digest(record))
}

pub(crate) fn flag(text: &str) -> Flag {
    Flag::parse(text).unwrap()
}

fn flags(text: &str) -> Vec<Flag> {
    text.split_whitespace().map(flag).collect()
}

#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) state: AccountState,
    /// A copy of the state from some earlier point.
    pub(crate) earlier: AccountState,
    pub(crate) journal: Vec<Record>,
    /// The version at the start of the journal.
    base: VersionVector,
    pub(crate) now_ms: u64,
    rid: ReplicaId,
    apply: Apply,
    /// Allocates the UIDVALIDITY of a new mailbox.
    pub(crate) new_validity: fn(&AccountState, SiteId) -> UidValidity,
    finder: ConflictFinder,
    pub(crate) conflicts: Vec<Conflict>,
}

impl Site {
    pub(crate) fn new(slot: u8, apply: Apply) -> Self {
        let site = SiteId::new(slot).unwrap();
        let state = AccountState::new(account(), site);
        Self {
            earlier: state.clone(),
            state,
            journal: Vec::new(),
            base: VersionVector::default(),
            now_ms: NOW_MS,
            rid: ReplicaId::new(site, 1),
            apply,
            new_validity: |_, site| validity_of(site.slot()),
            finder: ConflictFinder::default(),
            conflicts: Vec::new(),
        }
    }

    /// Creates a site with the given state that writes operations to its journal without applying them.
    pub(crate) fn dry_run(
        slot: u8,
        mut state: AccountState,
        now_ms: u64,
        new_validity: fn(&AccountState, SiteId) -> UidValidity,
    ) -> Self {
        let site = SiteId::new(slot).unwrap();
        let newest = state.newest_stamp();
        *state.clock_mut() = Clock::new(site);
        state.clock_mut().observe(newest);
        let unapplied = |_: &mut AccountState, _: &Record| Applied::Done(Effects::default());
        Self { state, now_ms, new_validity, ..Self::new(slot, unapplied) }
    }

    pub(crate) fn site(&self) -> SiteId {
        self.rid.site()
    }

    pub(crate) fn own_seq(&self) -> u64 {
        self.state.version().seq(self.rid)
    }

    pub(crate) fn covers_own_of(&self, other: &Site) -> bool {
        self.state.version().seq(other.rid) == other.own_seq()
    }

    fn next_dot(&self) -> Dot {
        self.state.version().next_dot(self.rid).unwrap()
    }

    pub(crate) fn issue(&mut self, op: Op) -> Dot {
        let stamp = self.state.clock_mut().issue(self.now_ms);
        self.issue_at(stamp, op)
    }

    pub(crate) fn issue_at(&mut self, stamp: Stamp, op: Op) -> Dot {
        let dot = self.next_dot();
        let record = Record { dot, stamp, modseq: ModSeq::from(stamp), op, kept: None };
        assert!(matches!(self.receive(&record), Applied::Done(_)));
        dot
    }

    pub(crate) fn receive(&mut self, record: &Record) -> Applied {
        if record.dot.rid() != self.rid && !self.state.version().covers(record.dot) {
            self.conflicts.extend(self.finder.find(&self.state, record));
        }
        let applied = (self.apply)(&mut self.state, record);
        if matches!(applied, Applied::Done(_)) {
            self.journal.push(record.clone());
        }
        applied
    }

    /// What this site would send to `to`, in order (R-JR3).
    pub(crate) fn missing_at(&self, to: &Site) -> Vec<Record> {
        self.journal.iter().filter(|record| !to.state.version().covers(record.dot)).cloned().collect()
    }

    /// Whether the journal goes back to the peer's version. If not, the peer needs the whole state (R-JR4).
    pub(crate) fn journal_reaches(&self, to: &Site) -> bool {
        to.state.version().covers_all(&self.base)
    }

    pub(crate) fn merge(&mut self, from: &Site) -> Effects {
        let theirs = PartialState::from(from.state.clone());
        self.conflicts.extend(ConflictFinder::find_between(&self.state, &theirs));
        let merged =
            self.state.merge(&theirs, &self.state.version().clone(), &mut |_, header| header.base.clone());
        self.journal.clear();
        self.base = self.state.version().clone();
        merged.unwrap()
    }

    pub(crate) fn send_all(&self, to: &mut Site) {
        for record in self.missing_at(to) {
            assert!(matches!(to.receive(&record), Applied::Done(_)));
        }
    }
}

/// User actions.
impl Site {
    fn append_op(&self, mailbox: MailboxId, text: &str, key: Option<u64>) -> Append {
        let content = ContentId::of(text.as_bytes());
        let entry = EntryId::new(self.next_dot(), 7);
        let mut message = [0; 16];
        message.copy_from_slice(&content.as_bytes()[..16]);
        let header = EntryHeader {
            message: MessageId::from_bytes(message),
            content,
            size: text.len() as u64,
            wire_size: text.len() as u64,
            internal_date: -1,
            save_date: 1,
            base: text.into(),
            delivery: key.map(DeliveryKey),
            uidl: None,
        };
        Append { entry, mailbox, header, flags: Vec::new(), uid: None }
    }

    pub(crate) fn append(&mut self, mailbox: MailboxId, text: &str) -> EntryId {
        self.deliver(mailbox, text, None)
    }

    pub(crate) fn deliver(&mut self, mailbox: MailboxId, text: &str, key: Option<u64>) -> EntryId {
        let append = self.append_op(mailbox, text, key);
        let entry = append.entry;
        self.issue(Op::Append(append));
        entry
    }

    pub(crate) fn append_with_uid(&mut self, mailbox: MailboxId, text: &str, uid: Option<QualifiedUid>) {
        let append = Append { uid, ..self.append_op(mailbox, text, None) };
        self.issue(Op::Append(append));
    }

    pub(crate) fn copy(&mut self, source: EntryId, mailbox: MailboxId) -> EntryId {
        let header = self.state.entry(source).unwrap().header().clone();
        let append = Append { header, ..self.append_op(mailbox, "", None) };
        let entry = append.entry;
        self.issue(Op::Copy { source, append });
        entry
    }

    pub(crate) fn move_to(&mut self, entry: EntryId, to: MailboxId) -> Dot {
        let observed = self.state.observed_tags(entry);
        self.issue(Op::Move { entry, observed, to, uid: None })
    }

    pub(crate) fn expunge(&mut self, entry: EntryId) {
        let observed = self.state.observed_tags(entry);
        self.issue(Op::Expunge { entries: vec![(entry, observed)] });
    }

    pub(crate) fn store(&mut self, entry: EntryId, set: &str, clear: &str) {
        self.issue(Op::Flags { entries: vec![entry], set: flags(set), clear: flags(clear) });
    }

    pub(crate) fn assign_uid(&mut self, entry: EntryId, uid: u32) {
        let placement = self.state.place_of(entry).unwrap();
        let validity = self.state.mailbox(placement.mailbox).and_then(Mailbox::uid_validity);
        let uid: QualifiedUid = (validity.unwrap_or(validity_of(1)), Uid::new(uid).unwrap());
        self.issue(Op::AssignUid { uids: vec![(entry, placement.tag, uid)] });
    }

    fn claim(&self, mailbox: MailboxId, path: MailboxPath, left: Option<MailboxPath>) -> MailboxClaim {
        let known = self.state.mailbox(mailbox);
        MailboxClaim {
            mailbox,
            path,
            left,
            observed: known.map_or_else(Vec::new, Mailbox::observed_tags),
            seen_deletes: known.map_or_else(Vec::new, Mailbox::deletes_in_force),
            uid_validity: known
                .and_then(Mailbox::uid_validity)
                .unwrap_or_else(|| (self.new_validity)(&self.state, self.site())),
            special_use: None,
        }
    }

    pub(crate) fn create(&mut self, parent: Option<MailboxId>, level: &str) -> MailboxId {
        let path = MailboxPath { parent, level: level.to_owned() };
        let mailbox = self.state.mailbox_id_for(&path);
        let claim = self.claim(mailbox, path, None);
        self.issue(Op::MailboxCreate(claim));
        mailbox
    }

    pub(crate) fn create_inbox(&mut self) -> MailboxId {
        self.create_configured("INBOX")
    }

    /// Creates a mailbox as the configuration does, independently at every site (R-ID2).
    pub(crate) fn create_configured(&mut self, level: &str) -> MailboxId {
        let path = MailboxPath { parent: None, level: level.to_owned() };
        let mailbox = self.state.mailbox_id_for(&path);
        let claim = self.claim(mailbox, path, None);
        self.issue_at(Stamp::ZERO, Op::MailboxCreate(claim));
        mailbox
    }

    pub(crate) fn path_of(&self, mailbox: MailboxId) -> MailboxPath {
        self.state.mailbox(mailbox).and_then(Mailbox::name).unwrap().path.clone()
    }

    pub(crate) fn rename(&mut self, mailbox: MailboxId, parent: Option<MailboxId>, level: &str) {
        let left = Some(self.path_of(mailbox));
        let claim = self.claim(mailbox, MailboxPath { parent, level: level.to_owned() }, left);
        self.issue(Op::MailboxRename(claim));
    }

    pub(crate) fn undelete(&mut self, mailbox: MailboxId) {
        let claim = self.claim(mailbox, self.path_of(mailbox), None);
        self.issue(Op::MailboxUndelete(claim));
    }

    pub(crate) fn delete(&mut self, mailbox: MailboxId) {
        let observed = self.state.mailbox(mailbox).map_or_else(Vec::new, Mailbox::observed_tags);
        let (context, gone) = (self.state.version().clone(), self.path_of(mailbox));
        self.issue(Op::MailboxDelete { mailbox, observed, context, gone });
    }

    pub(crate) fn set_acl(&mut self, mailbox: MailboxId, identifier: &str, rights: Option<&str>) {
        let observed = self.state.mailbox(mailbox).map_or_else(Vec::new, |m| m.acl_observed(identifier));
        let (identifier, rights) = (identifier.to_owned(), rights.map(str::to_owned));
        self.issue(Op::Acl { mailbox, identifier, rights, observed });
    }

    pub(crate) fn put_script(&mut self, name: &str, text: &str) {
        let observed = self.script(name).map(|script| script.stamp);
        self.issue(Op::ScriptPut { name: name.to_owned(), text: text.into(), observed });
    }

    pub(crate) fn delete_script(&mut self, name: &str) {
        let observed = self.script(name).map(|script| script.stamp);
        self.issue(Op::ScriptDelete { name: name.to_owned(), observed });
    }

    pub(crate) fn script(&self, name: &str) -> Option<ShownScript> {
        self.state.scripts().into_iter().find(|script| script.name == name)
    }
}

/// Queries of the visible state.
impl Site {
    pub(crate) fn names(&self) -> Vec<String> {
        let shown = view::mailboxes(&self.state);
        shown.iter().filter(|mailbox| mailbox.selectable).map(|mailbox| mailbox.name.to_string()).collect()
    }

    pub(crate) fn name_of(&self, mailbox: MailboxId) -> Option<String> {
        let shown = view::mailboxes(&self.state);
        shown.iter().find(|shown| shown.id == mailbox).map(|shown| shown.name.to_string())
    }

    pub(crate) fn messages(&self, mailbox: MailboxId) -> Vec<EntryId> {
        self.state.entries_in(mailbox).map(|(id, _)| id).collect()
    }

    pub(crate) fn flags(&self, entry: EntryId) -> String {
        let mut names: Vec<_> =
            self.state.system_flags(entry).iter().map(|flag| flag.as_str().to_owned()).collect();
        names.extend(self.state.keywords(entry).iter().map(|k| k.as_str().to_owned()));
        names.join(" ")
    }
}

pub(crate) fn validity_of(slot: u8) -> UidValidity {
    UidValidity::new(1_764_000_000 + u32::from(slot)).unwrap()
}

/// Everything that any client can see.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct VisibleState {
    pub(crate) entries: BTreeMap<EntryId, (EntryPlacement, SystemFlags, Vec<String>)>,
    pub(crate) mailboxes: Vec<ShownMailbox>,
    subscribed: Vec<MailboxName>,
    on_mailboxes: BTreeMap<MailboxId, MailboxAttrs>,
    metadata: Vec<(String, Vec<u8>)>,
    scripts: Vec<ShownScript>,
    active: Option<String>,
    home: Option<Home>,
}

/// Metadata, rights and horizon of one mailbox.
type MailboxAttrs = (Vec<(String, Vec<u8>)>, Vec<(String, String)>, Option<u32>);

pub(crate) fn shown(state: &AccountState) -> VisibleState {
    let owned = |(key, value): (&str, &[u8])| (key.to_owned(), value.to_vec());
    let mut entries = BTreeMap::new();
    let mut on_mailboxes = BTreeMap::new();
    for (id, mailbox) in state.mailboxes() {
        for (entry, placement) in state.entries_in(id) {
            let lower = |keyword: &crate::Keyword| keyword.as_str().to_ascii_lowercase();
            let keywords = state.keywords(entry).iter().map(lower).collect();
            let twice = entries.insert(entry, (placement, state.system_flags(entry), keywords));
            assert!(twice.is_none(), "{entry} is shown twice (I2)");
        }
        let rights = mailbox.acl().map(|(identifier, rights)| (identifier.to_owned(), rights)).collect();
        let horizon = mailbox.uid_validity().map(|validity| mailbox.horizon(validity));
        on_mailboxes.insert(id, (mailbox.metadata().map(owned).collect(), rights, horizon));
    }
    let mailboxes = view::mailboxes(state);
    VisibleState {
        entries,
        subscribed: view::subscriptions_without_mailbox(state, &mailboxes),
        mailboxes,
        on_mailboxes,
        metadata: state.metadata().map(owned).collect(),
        scripts: state.scripts(),
        active: state.active_script().map(str::to_owned),
        home: state.home(),
    }
}

impl VisibleState {
    /// Entries that look different in `after`.
    pub(crate) fn changed_entries(&self, after: &Self) -> BTreeSet<EntryId> {
        let ids = self.entries.keys().chain(after.entries.keys()).copied();
        ids.filter(|id| self.entries.get(id) != after.entries.get(id)).collect()
    }

    /// Mailboxes that appeared, disappeared or have different attributes in `after`.
    pub(crate) fn changed_mailboxes(&self, after: &Self) -> BTreeSet<MailboxId> {
        let facts = |shown: &Self, id: MailboxId| {
            let mailbox = shown.mailboxes.iter().find(|mailbox| mailbox.id == id && mailbox.selectable);
            let facts = mailbox.map(|mailbox| (mailbox.special_use, mailbox.uid_validity));
            let written = shown.on_mailboxes.get(&id).filter(|on| !on.0.is_empty() || !on.1.is_empty());
            (facts, written.cloned())
        };
        let ids = self.mailboxes.iter().chain(&after.mailboxes).map(|mailbox| mailbox.id);
        ids.filter(|id| facts(self, *id) != facts(after, *id)).collect()
    }

    /// Whether anything other than entries looks different in `after`.
    pub(crate) fn differs_apart_from_entries(&self, after: &Self) -> bool {
        let without = |shown: &Self| {
            let mut shown = shown.clone();
            shown.entries.clear();
            // Ignore mailboxes that are known but have no metadata or rights to show.
            shown.on_mailboxes.retain(|_, on| !on.0.is_empty() || !on.1.is_empty());
            shown
        };
        without(self) != without(after)
    }
}
