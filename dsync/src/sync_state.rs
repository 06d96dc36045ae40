//! The sync state of a source, stored in the account's metadata. The crate documentation explains why.
//!
//! Invariants:
//! - A mailbox's state is stored in chunks of [`CHUNK_UIDS`] UIDs, so that a change rewrites little.
//! - An undecodable entry is treated as absent. That causes another comparison, but never a duplicate
//!   message.

use std::collections::{BTreeMap, BTreeSet};

use account::api::import::ImportNote;
use bincode::Options;
use model::{Dot, EntryId, MailboxId, MessageId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::Flags;

const PREFIX: &str = "/private/vendor/roost/dsync/";
const HEAD: &str = "head";
const SUBSCRIPTIONS: &str = "subscriptions";
const CHUNK_UIDS: u32 = 4096;
/// Format version, stored in the first byte of every entry.
const VERSION: u8 = 1;

/// The sync state of all mailboxes of one source.
#[derive(Clone, Debug)]
pub struct SourceState {
    source: String,
    pub mailboxes: Vec<SyncState>,
    /// The source's subscribed paths at the last sync, or `None` before the first sync.
    pub subscriptions: Option<BTreeSet<String>>,
}

/// The sync state of one source mailbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncState {
    key: String,
    pub head: SyncHeader,
    /// Encoded chunks by number, until `SyncState::decode_messages` decodes them.
    unread: BTreeMap<u32, Vec<u8>>,
    /// Processed messages that are believed to still exist at the source, by UID.
    messages: BTreeMap<u32, SyncedMessage>,
    changed: BTreeSet<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncHeader {
    /// The source path at the first sync. It never changes, because message IDs are derived from it.
    pub first_path: String,
    pub path: String,
    pub uid_validity: u32,
    /// The local mailbox. It may have been deleted or renamed since.
    pub here: MailboxId,
    /// Every message with a lower UID has been processed.
    pub next: u32,
    /// The source's HIGHESTMODSEQ when the mailbox was last synced completely.
    pub settled: Option<SyncedModSeq>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncedModSeq {
    /// The server that reported `modseq`. Each replica of a source account has its own mod-sequences.
    pub server: u64,
    pub modseq: u64,
}

/// The sync state of one source message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncedMessage {
    /// The flags that the message had at the source.
    pub flags: Flags,
    /// The matching local message, if it was not imported under this source UID.
    pub duplicate: Option<EntryId>,
}

#[derive(Serialize, Deserialize)]
struct SyncChunk {
    flags: Vec<Flags>,
    runs: Vec<FlagRun>,
    twins: Vec<(u16, EntryId)>,
}

/// Messages with consecutive UIDs and the same flags.
#[derive(Serialize, Deserialize)]
struct FlagRun {
    /// Number of UIDs between the previous run and this one.
    skip: u16,
    count: u16,
    flags: u16,
}

fn encode<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    let mut bytes = vec![VERSION];
    // Writing to a `Vec` does not fail. If it did, `None` would delete the entry, which is safe.
    bincode::DefaultOptions::new().serialize_into(&mut bytes, value).ok()?;
    Some(bytes)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (version, body) = bytes.split_first()?;
    let options = bincode::DefaultOptions::new().with_limit(body.len() as u64 * 8 + 4096);
    if *version == VERSION { options.deserialize(body).ok() } else { None }
}

fn short_hash(context: &str, texts: &[&str], numbers: &[u32]) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key(context);
    for text in texts {
        hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
    }
    for number in numbers {
        hasher.update(&number.to_le_bytes());
    }
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

/// Derives a stable ID from a server's name.
pub fn server_id(name: &str) -> u64 {
    short_hash("roost 2026 dsync server", &[name], &[])
}

impl SourceState {
    /// The prefix of all metadata keys for a source.
    pub fn prefix(label: &str) -> String {
        format!("{PREFIX}{:016x}/", short_hash("roost 2026 dsync source", &[label], &[]))
    }

    pub fn read(label: &str, notes: BTreeMap<String, Vec<u8>>) -> Self {
        let source = Self::prefix(label);
        let mut subscriptions = None;
        let mut heads = BTreeMap::new();
        let mut pieces: BTreeMap<String, BTreeMap<u32, Vec<u8>>> = BTreeMap::new();
        for (key, value) in notes {
            let Some(rest) = key.strip_prefix(&source) else { continue };
            match rest.split_once('/') {
                None if rest == SUBSCRIPTIONS => subscriptions = decode(&value),
                Some((mailbox, HEAD)) => {
                    heads.extend(decode::<SyncHeader>(&value).map(|head| (mailbox.to_owned(), head)));
                }
                Some((mailbox, piece)) => {
                    let number = u32::from_str_radix(piece, 16).ok();
                    pieces.entry(mailbox.to_owned()).or_default().extend(number.map(|at| (at, value)));
                }
                None => {}
            }
        }

        let memory = |(mailbox, head): (String, SyncHeader)| SyncState {
            key: format!("{source}{mailbox}/"),
            head,
            unread: pieces.remove(&mailbox).unwrap_or_default(),
            messages: BTreeMap::new(),
            changed: BTreeSet::new(),
        };
        let mailboxes = heads.into_iter().map(memory).collect();
        Self { source, mailboxes, subscriptions }
    }

    /// Creates an empty sync state for a mailbox.
    pub fn new_mailbox(&self, path: &str, uid_validity: u32, here: MailboxId) -> SyncState {
        let mailbox = short_hash("roost 2026 dsync mailbox", &[path], &[uid_validity]);
        let head = SyncHeader {
            first_path: path.to_owned(),
            path: path.to_owned(),
            uid_validity,
            here,
            next: 1,
            settled: None,
        };
        let key = format!("{}{mailbox:016x}/", self.source);
        SyncState { key, head, unread: BTreeMap::new(), messages: BTreeMap::new(), changed: BTreeSet::new() }
    }

    pub fn subscriptions_entry(&self, paths: &BTreeSet<String>) -> ImportNote {
        (format!("{}{SUBSCRIPTIONS}", self.source), encode(paths))
    }
}

impl SyncState {
    /// Decodes the per-message state.
    pub fn decode_messages(&mut self) {
        for (number, bytes) in std::mem::take(&mut self.unread) {
            let Some(piece) = decode::<SyncChunk>(&bytes) else { continue };
            let first = number.saturating_mul(CHUNK_UIDS);
            let mut at = first;
            for run in piece.runs {
                at = at.saturating_add(run.skip.into());
                let Some(flags) = piece.flags.get(usize::from(run.flags)) else { break };
                for _ in 0..run.count {
                    self.messages.insert(at, SyncedMessage { flags: flags.clone(), duplicate: None });
                    at = at.saturating_add(1);
                }
            }

            for (offset, twin) in piece.twins {
                if let Some(known) = self.messages.get_mut(&first.saturating_add(offset.into())) {
                    known.duplicate = Some(twin);
                }
            }
        }
    }

    pub fn get(&self, uid: u32) -> Option<&SyncedMessage> {
        self.messages.get(&uid)
    }

    pub fn len(&self) -> usize {
        self.messages.len()
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u32, &SyncedMessage)> {
        self.messages.iter().map(|(uid, known)| (*uid, known))
    }

    /// Records the state of a source message. `None` means that the UID no longer exists.
    pub fn record(&mut self, uid: u32, known: Option<SyncedMessage>) {
        let before = match known {
            Some(known) => self.messages.insert(uid, known),
            None => self.messages.remove(&uid),
        };
        if before.as_ref() != self.messages.get(&uid) {
            self.changed.insert(uid / CHUNK_UIDS);
        }
    }

    /// The local ID of an imported message. It is the same at every site and in every run (R-ID5).
    pub fn entry(&self, uid: u32) -> EntryId {
        let SyncHeader { first_path, uid_validity, .. } = &self.head;
        let name = short_hash("roost 2026 dsync message", &[&self.key, first_path], &[*uid_validity, uid]);
        // No site issues operations as incarnation 0 of the first slot, so this ID cannot clash with theirs.
        EntryId::new(Dot::unpack(1), name)
    }

    /// The message ID that an imported message shares with its copies.
    pub fn message(&self, uid: u32) -> MessageId {
        MessageId::from_bytes(*self.entry(uid).as_bytes())
    }

    /// The metadata entries to write: the header, and the chunks changed since the last `SyncState::mark_written`.
    pub fn pending_entries(&self) -> Vec<ImportNote> {
        let changed = self.changed.iter();
        let mut notes: Vec<ImportNote> =
            changed.map(|number| (format!("{}{number:x}", self.key), self.encode_chunk(*number))).collect();
        notes.push((format!("{}{HEAD}", self.key), encode(&self.head)));
        notes
    }

    /// Records that the pending entries have been committed to the account.
    pub fn mark_written(&mut self) {
        self.changed.clear();
    }

    /// The metadata updates that delete this mailbox's sync state.
    pub fn removal_entries(&self) -> Vec<ImportNote> {
        let pieces = self.messages.keys().map(|uid| uid / CHUNK_UIDS).chain(self.unread.keys().copied());
        let pieces: BTreeSet<_> = pieces.chain(self.changed.iter().copied()).collect();
        let names = pieces.into_iter().map(|number| format!("{number:x}")).chain([HEAD.to_owned()]);
        names.map(|name| (format!("{}{name}", self.key), None)).collect()
    }

    fn encode_chunk(&self, number: u32) -> Option<Vec<u8>> {
        let first = number.saturating_mul(CHUNK_UIDS);
        let mut piece = SyncChunk { flags: Vec::new(), runs: Vec::new(), twins: Vec::new() };
        let mut end = first;
        for (uid, known) in self.messages.range(first..=first.saturating_add(CHUNK_UIDS - 1)) {
            let found = piece.flags.iter().rposition(|flags| *flags == known.flags);
            let flags = found.unwrap_or(piece.flags.len()) as u16;
            if found.is_none() {
                piece.flags.push(known.flags.clone());
            }
            piece.twins.extend(known.duplicate.map(|twin| ((uid - first) as u16, twin)));

            let skip = (uid - end) as u16;
            match piece.runs.last_mut().filter(|run| skip == 0 && run.flags == flags) {
                Some(run) => run.count += 1,
                None => piece.runs.push(FlagRun { skip, count: 1, flags }),
            }
            end = uid.saturating_add(1);
        }

        if piece.runs.is_empty() { None } else { encode(&piece) }
    }
}

#[cfg(test)]
mod tests {
    use model::Flag;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const LABEL: &str = "ada@old";

    fn local_id() -> MailboxId {
        MailboxId::from_bytes([7; 16])
    }

    #[test]
    fn sync_state_round_trips_through_metadata() {
        let mut random = StdRng::seed_from_u64(testkit::seed(0));
        let sets: [Flags; 3] = [&[][..], &["\\Seen"], &["\\Seen", "work"]]
            .map(|names| names.iter().map(|name| Flag::parse(name).unwrap()).collect());
        let mut notes: BTreeMap<String, Vec<u8>> = BTreeMap::new();
        let mut sync_state = SourceState::read(LABEL, notes.clone()).new_mailbox("Sent", 5, local_id());
        for round in 0..30 {
            for _ in 0..random.random_range(0..200) {
                let uid = random.random_range(1..20_000);
                let duplicate = random.random_bool(0.1).then(|| EntryId::from_bytes(random.random()));
                let known = SyncedMessage { flags: sets[random.random_range(0..3)].clone(), duplicate };
                sync_state.record(uid, random.random_bool(0.8).then_some(known));
            }
            sync_state.head.next = round;
            for (key, value) in sync_state.pending_entries() {
                match value {
                    Some(value) => drop(notes.insert(key, value)),
                    None => drop(notes.remove(&key)),
                }
            }
            sync_state.mark_written();
            let mut read = SourceState::read(LABEL, notes.clone()).mailboxes.remove(0);
            read.decode_messages();
            assert_eq!(read, sync_state, "round {round}");
        }
        for (key, _) in sync_state.removal_entries() {
            notes.remove(&key);
        }
        assert!(notes.is_empty(), "{notes:?}");
    }

    #[test]
    fn the_state_of_many_seen_messages_is_compact() {
        let mut sync_state = SourceState::read(LABEL, BTreeMap::new()).new_mailbox("INBOX", 5, local_id());
        let seen: Flags = [Flag::parse("\\Seen").unwrap()].into_iter().collect();
        for uid in 1..=100_000 {
            sync_state.record(uid, Some(SyncedMessage { flags: seen.clone(), duplicate: None }));
        }
        let all: usize = sync_state
            .pending_entries()
            .into_iter()
            .filter_map(|(_, value)| value)
            .map(|value| value.len())
            .sum();
        assert!(all < 1000, "{all} octets");
        sync_state.mark_written();
        sync_state.record(5, None);
        assert_eq!(sync_state.pending_entries().len(), 2, "one piece, and the head");
    }

    #[test]
    fn corrupt_entries_and_other_sources_are_ignored() {
        let mut sync_state = SourceState::read(LABEL, BTreeMap::new()).new_mailbox("INBOX", 5, local_id());
        sync_state.record(1, Some(SyncedMessage { flags: Flags::default(), duplicate: None }));
        let mut notes: BTreeMap<_, _> =
            sync_state.pending_entries().into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        assert!(SourceState::read("ada@other", notes.clone()).mailboxes.is_empty());
        for value in notes.values_mut() {
            value.truncate(3);
        }
        assert!(SourceState::read(LABEL, notes).mailboxes.is_empty());
    }

    #[test]
    fn imported_message_ids_are_stable_and_unique() {
        let remembered = SourceState::read(LABEL, BTreeMap::new());
        let mut sync_state = remembered.new_mailbox("Old", 5, local_id());
        let before = sync_state.entry(1);
        sync_state.head.path = "New".to_owned();
        assert_eq!(sync_state.entry(1), before, "its mailbox was renamed");
        let others = [
            sync_state.entry(2),
            remembered.new_mailbox("New", 5, local_id()).entry(1),
            remembered.new_mailbox("Old", 6, local_id()).entry(1),
            SourceState::read("other", BTreeMap::new()).new_mailbox("Old", 5, local_id()).entry(1),
        ];
        assert!(!others.contains(&before));
    }
}
