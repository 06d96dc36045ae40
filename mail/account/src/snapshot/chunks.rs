//! Copy-on-write list of a mailbox's messages. Messages are stored in chunks and chunks in groups, so an edit
//! copies only its own chunk and group.
//!
//! Invariants:
//! - Messages ascend by UID. Chunks and groups are never empty, and are bounded by [`CHUNK_MESSAGES_MAX`] and
//!   [`GROUP_CHUNKS_MAX`].
//! - A chunk or group without edits keeps its allocation.
//! - A chunk's pages are loaded only when its messages are accessed.
//! - A mailbox remembers at most [`VANISHED_MAX`] expunged UIDs. Older ones are dropped a chunk at a time,
//!   which advances [`Vanished::forgotten_to`](crate::snapshot::Vanished).

use std::collections::BTreeMap;
use std::sync::Arc;

use model::spill::{EvictionSweep, Extent, PageRows, Pageable, Spill};
use model::{ModSeq, SystemFlag, Uid};
use serde::{Deserialize, Serialize};

use crate::snapshot::columns::{self, Columns, DerivedPages, LoadedColumns};
use crate::snapshot::{MessageFlags, MessageView, Vanished};

pub(crate) const CHUNK_MESSAGES_MAX: usize = columns::ROWS_MAX;
/// With this limit, a mailbox of 200,000 messages has about fifty groups.
const GROUP_CHUNKS_MAX: usize = 64;
/// A chunk that shrinks below this size is merged into the previous one if both fit. Groups are merged in the
/// same way.
const CHUNK_MESSAGES_LOW: usize = CHUNK_MESSAGES_MAX / 4;
const GROUP_CHUNKS_LOW: usize = GROUP_CHUNKS_MAX / 4;
/// Maximum expunged UIDs that a mailbox remembers. A client whose state is older gets a full
/// resynchronization (RFC 7162 §3.2.5.1 allows it).
pub const VANISHED_MAX: usize = 65_536;
const VANISHED_CHUNK: usize = 1024;

/// The new state of each edited UID. `None` removes the message.
pub(crate) type Edits = BTreeMap<Uid, Option<MessageView>>;

/// All messages of a mailbox, ascending by UID. Cloning is linear in the number of groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct MessageList {
    groups: Vec<Group>,
    count: u32,
}

#[derive(Clone, Debug)]
struct Group {
    chunks: Arc<[Chunk]>,
    last: Uid,
    /// The rank of the group's first message in the mailbox.
    rank: u32,
    count: u32,
}

/// Consecutive messages, with lookup keys stored inline so that a search loads no other chunk.
#[derive(Clone, Debug)]
struct Chunk {
    columns: Columns,
    summary: ChunkSummary,
    /// The rank of the chunk's first message within its group.
    rank: u32,
}

/// Aggregate values of a range of messages, available without loading them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkSummary {
    first: Uid,
    last: Uid,
    pub(crate) has_unseen: bool,
    pub(crate) has_deleted: bool,
    /// The highest modseq in the range.
    pub(crate) modseq: ModSeq,
}

impl ChunkSummary {
    fn of(marks: &MessageFlags) -> Self {
        let has_unseen = !marks.flags.contains(SystemFlag::Seen);
        let has_deleted = marks.flags.contains(SystemFlag::Deleted);
        Self { first: marks.uid, last: marks.uid, has_unseen, has_deleted, modseq: marks.modseq }
    }

    fn combine(self, next: Self) -> Self {
        let has_unseen = self.has_unseen || next.has_unseen;
        let has_deleted = self.has_deleted || next.has_deleted;
        Self {
            first: self.first,
            last: next.last,
            has_unseen,
            has_deleted,
            modseq: self.modseq.max(next.modseq),
        }
    }
}

/// The location of a mailbox's messages in a spill file: the count, summary and pages of each chunk.
#[derive(Serialize, Deserialize)]
pub(crate) struct SpilledChunks(Vec<(u8, ChunkSummary, [Extent; 3])>);

impl Chunk {
    /// Returns `None` if `messages` is empty.
    fn of(messages: &[MessageView]) -> Option<Self> {
        Self::from_columns(Columns::of(messages))
    }

    fn from_columns(columns: Columns) -> Option<Self> {
        let marks = columns.flag_columns();
        let summary =
            (0..columns.len()).map(|at| ChunkSummary::of(&marks.at(at))).reduce(ChunkSummary::combine)?;
        Some(Self { columns, summary, rank: 0 })
    }

    fn len(&self) -> usize {
        self.columns.len()
    }

    fn messages(&self) -> impl DoubleEndedIterator<Item = MessageView> + use<> {
        self.messages_from(0)
    }

    fn messages_from(&self, first: usize) -> impl DoubleEndedIterator<Item = MessageView> + use<> {
        let loaded = self.columns.load();
        (first..self.len()).map(move |at| loaded.message(at))
    }

    fn marks_from(&self, first: usize) -> impl Iterator<Item = MessageFlags> + use<> {
        let marks = self.columns.flag_columns();
        (first..self.len()).map(move |at| marks.at(at))
    }

    /// Finds the index of `uid`, which must not exceed the chunk's last UID. Loads no page if the chunk's
    /// UIDs are contiguous.
    fn find(&self, uid: Uid) -> Result<usize, usize> {
        let ChunkSummary { first, last, .. } = self.summary;
        match uid.get().checked_sub(first.get()) {
            None => Err(0),
            Some(at) if (last.get() - first.get()) as usize + 1 == self.len() => Ok(at as usize),
            Some(_) => self.columns.flag_columns().find(uid),
        }
    }

    /// Applies the edits if they change only flags and modseqs of existing messages. Otherwise returns
    /// `None`.
    fn with_flag_edits(&self, edits: &[(Uid, Option<MessageView>)]) -> Option<Self> {
        let marks = self.columns.flag_columns();
        let rows = edits.iter().map(|(uid, message)| Some((marks.find(*uid).ok()?, message.as_ref()?)));
        Self::from_columns(self.columns.with_flag_edits(&rows.collect::<Option<Vec<_>>>()?)?)
    }
}

impl MessageList {
    /// Builds the list from messages in ascending UID order.
    pub(crate) fn from_ascending(mut messages: impl Iterator<Item = MessageView>) -> Self {
        let mut all = Self::default();
        let mut some = Vec::new();
        let chunks = std::iter::from_fn(|| {
            some.clear();
            some.extend(messages.by_ref().take(CHUNK_MESSAGES_MAX));
            Chunk::of(&some)
        });
        all.push(chunks.collect());
        all
    }

    /// Builds the list from flags in ascending UID order. The rest of each message comes from `pages`.
    pub(crate) fn derived(flags: &[MessageFlags], pages: &DerivedPages) -> Self {
        let positions = (0..).step_by(CHUNK_MESSAGES_MAX);
        let chunk = |(flags, position)| Chunk::from_columns(Columns::derived(flags, pages, position));
        let mut all = Self::default();
        all.push(flags.chunks(CHUNK_MESSAGES_MAX).zip(positions).filter_map(chunk).collect());
        all
    }

    pub(crate) fn len(&self) -> u32 {
        self.count
    }

    pub(crate) fn last_uid(&self) -> Option<Uid> {
        self.groups.last().map(|group| group.last)
    }

    fn chunks(&self) -> impl DoubleEndedIterator<Item = &Chunk> {
        self.groups.iter().flat_map(|group| group.chunks.iter())
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = MessageView> {
        self.chunks().flat_map(Chunk::messages)
    }

    pub(crate) fn scan(&self) -> impl Iterator<Item = MessageView> {
        self.chunks().flat_map(|chunk| chunk.columns.scan())
    }

    /// Messages from this rank on.
    pub(crate) fn iter_from(&self, rank: u32) -> impl Iterator<Item = MessageView> {
        self.chunks_from(rank).flat_map(|(chunk, first)| chunk.messages_from(first))
    }

    pub(crate) fn marks_from(&self, rank: u32) -> impl Iterator<Item = MessageFlags> {
        self.chunks_from(rank).flat_map(|(chunk, first)| chunk.marks_from(first))
    }

    /// The UIDs of the messages that match a predicate, ascending. The predicate must match a chunk's summary
    /// whenever it matches one of its messages.
    pub(crate) fn matching_uids(
        &self,
        is_so: impl Fn(ChunkSummary) -> bool + Copy,
    ) -> impl Iterator<Item = Uid> {
        let marks =
            self.chunks().filter(move |chunk| is_so(chunk.summary)).flat_map(|chunk| chunk.marks_from(0));
        marks.filter(move |marks| is_so(ChunkSummary::of(marks))).map(|marks| marks.uid)
    }

    /// The chunks from `rank` on, each with the index of its first message in that range.
    fn chunks_from(&self, rank: u32) -> impl Iterator<Item = (&Chunk, usize)> {
        let (group, chunk) = self.locate_rank(rank);
        let (first, others) = self.groups.get(group..).and_then(<[_]>::split_first).unzip();
        let chunks = first.and_then(|first| first.chunks.get(chunk..)).unwrap_or_default();
        let before = first.zip(chunks.first()).map_or(0, |(group, chunk)| group.rank + chunk.rank);
        let others = others.unwrap_or_default().iter().flat_map(|group| group.chunks.iter());
        let firsts = std::iter::once(rank.saturating_sub(before) as usize).chain(std::iter::repeat(0));
        chunks.iter().chain(others).zip(firsts).filter(|(chunk, first)| *first < chunk.len())
    }

    pub(crate) fn get(&self, rank: u32) -> Option<MessageView> {
        self.iter_from(rank).next()
    }

    /// The indexes of the last group, and of the last chunk in it, that start at or before `rank`.
    fn locate_rank(&self, rank: u32) -> (usize, usize) {
        let at = self.groups.partition_point(|group| group.rank <= rank).saturating_sub(1);
        let chunk = self.groups.get(at).map_or(0, |group| {
            group.chunks.partition_point(|chunk| group.rank + chunk.rank <= rank).saturating_sub(1)
        });
        (at, chunk)
    }

    /// The first group and chunk whose last UID is at least `uid`.
    fn locate_uid(&self, uid: Uid) -> Option<(&Group, &Chunk)> {
        let group = self.groups.get(self.groups.partition_point(|group| group.last < uid))?;
        let chunk = group.chunks.get(group.chunks.partition_point(|chunk| chunk.summary.last < uid))?;
        Some((group, chunk))
    }

    pub(crate) fn by_uid(&self, uid: Uid) -> Option<MessageView> {
        self.finder()(uid)
    }

    pub(crate) fn finder(&self) -> impl FnMut(Uid) -> Option<MessageView> {
        let mut last: Option<(ChunkSummary, LoadedColumns)> = None;
        move |uid| {
            if last.as_ref().is_none_or(|(summary, _)| !(summary.first..=summary.last).contains(&uid)) {
                let (_, chunk) = self.locate_uid(uid)?;
                last = Some((chunk.summary, chunk.columns.load()));
            }
            last.as_ref()?.1.find(uid)
        }
    }

    pub(crate) fn marks_of(&self, uid: Uid) -> Option<MessageFlags> {
        let marks = self.locate_uid(uid)?.1.columns.flag_columns();
        Some(marks.at(marks.find(uid).ok()?))
    }

    /// Rank of the message with this UID, or of the first with a greater one.
    pub(crate) fn rank_of(&self, uid: Uid) -> Result<u32, u32> {
        let Some((group, chunk)) = self.locate_uid(uid) else { return Err(self.count) };
        let rank = |within: usize| group.rank + chunk.rank + within as u32;
        chunk.find(uid).map(rank).map_err(rank)
    }

    /// The messages of `old` and of `self`, excluding the leading and trailing chunks that both share.
    pub(crate) fn unshared<'a>(&'a self, old: &'a Self) -> [impl Iterator<Item = MessageFlags>; 2] {
        let groups = differing(&old.groups, &self.groups, |a, b| Arc::ptr_eq(&a.chunks, &b.chunks));
        let [old, new] =
            groups.map(|groups| groups.iter().flat_map(|group| group.chunks.iter()).collect::<Vec<_>>());
        let chunks = differing(&old, &new, |a, b| a.columns.is_same(&b.columns));
        let chunks = chunks.map(<[_]>::to_vec);
        chunks.map(|chunks| chunks.into_iter().flat_map(|chunk| chunk.marks_from(0)))
    }

    /// Returns a copy with the edits applied.
    pub(crate) fn edited(&self, edits: Edits) -> Self {
        let mut edits = edits.into_iter().peekable();
        let mut next = Self { groups: Vec::with_capacity(self.groups.len() + 1), count: 0 };
        for group in &self.groups {
            if edits.peek().is_none_or(|(uid, _)| *uid > group.last) {
                next.add(group.clone());
                continue;
            }

            let mut chunks = Vec::with_capacity(group.chunks.len() + 1);
            for chunk in group.chunks.iter() {
                if edits.peek().is_none_or(|(uid, _)| *uid > chunk.summary.last) {
                    chunks.push(chunk.clone());
                    continue;
                }

                let mine: Vec<_> =
                    std::iter::from_fn(|| edits.next_if(|(uid, _)| *uid <= chunk.summary.last)).collect();
                match chunk.with_flag_edits(&mine) {
                    Some(marked) => chunks.push(marked),
                    None => push_chunk(&mut chunks, merge(chunk, mine)),
                }
            }
            next.push(chunks);
        }

        next.extend(edits.filter_map(|(_, message)| message).collect());
        next
    }

    /// Appends messages, filling the last chunk before starting new ones.
    fn extend(&mut self, mut added: Vec<MessageView>) {
        if added.is_empty() {
            return;
        }
        let mut chunks = self.pop().map_or_else(Vec::new, |last| last.chunks.to_vec());
        if let Some(last) = chunks.pop_if(|last| last.len() < CHUNK_MESSAGES_MAX) {
            added.splice(..0, last.messages());
        }
        chunks.extend(added.chunks(CHUNK_MESSAGES_MAX).filter_map(Chunk::of));
        self.push(chunks);
    }

    /// Appends the chunks of an edited group. A small group is merged into the previous one, and a large one
    /// is split.
    fn push(&mut self, mut chunks: Vec<Chunk>) {
        let fits = |before: &Group| before.chunks.len() + chunks.len() <= GROUP_CHUNKS_MAX;
        if chunks.len() < GROUP_CHUNKS_LOW
            && self.groups.last().is_some_and(fits)
            && let Some(before) = self.pop()
        {
            chunks.splice(..0, before.chunks.iter().cloned());
        }

        for piece in split_evenly(&mut chunks, GROUP_CHUNKS_MAX) {
            let mut rank = 0;
            for chunk in piece.iter_mut() {
                chunk.rank = rank;
                rank += chunk.len() as u32;
            }
            if let Some(last) = piece.last().map(|last| last.summary.last) {
                self.add(Group { chunks: (&*piece).into(), last, rank: 0, count: rank });
            }
        }
    }

    fn add(&mut self, group: Group) {
        let rank = self.count;
        self.count += group.count;
        self.groups.push(Group { rank, ..group });
    }

    fn pop(&mut self) -> Option<Group> {
        let last = self.groups.pop()?;
        self.count = last.rank;
        Some(last)
    }
}

/// Paging.
impl MessageList {
    /// Writes any pages that the spill file lacks. Returns `None` if it is full.
    pub(crate) fn copy_to(&self, spill: &Arc<dyn Spill>) -> Option<SpilledChunks> {
        let copy = |chunk: &Chunk| Some((chunk.len() as u8, chunk.summary, chunk.columns.copy_to(spill)?));
        self.chunks().map(copy).collect::<Option<_>>().map(SpilledChunks)
    }

    /// Restores the list from a spill file without loading any page.
    pub(crate) fn from_spill(spill: &Arc<dyn Spill>, SpilledChunks(chunks): SpilledChunks) -> Self {
        let chunk = |(count, summary, pages): (u8, ChunkSummary, _)| Chunk {
            columns: Columns::from_spill(spill, pages, summary.last, count),
            summary,
            rank: 0,
        };
        let mut all = Self::default();
        all.push(chunks.into_iter().map(chunk).collect());
        all
    }
}

impl Pageable for MessageList {
    fn sweep(&self, sweep: &mut EvictionSweep) {
        for chunk in self.chunks() {
            chunk.columns.sweep(sweep);
        }
    }

    fn pages_of(&self, PageRows { last, count }: PageRows<'_>) -> Vec<Vec<u8>> {
        let last = last.try_into().ok().map(u32::from_be_bytes).and_then(Uid::new);
        let first = last.and_then(|last| (self.rank_of(last).ok()? + 1).checked_sub(count as u32));
        let messages = first.map(|first| self.iter_from(first).take(count).collect::<Vec<_>>());
        messages.map_or_else(Vec::new, |messages| Columns::of(&messages).pages().into())
    }
}

/// Appends an edited chunk. A small chunk is merged into the previous one, and a large one is split.
fn push_chunk(chunks: &mut Vec<Chunk>, mut messages: Vec<MessageView>) {
    let fits = |before: &mut Chunk| before.len() + messages.len() <= CHUNK_MESSAGES_MAX;
    if messages.len() < CHUNK_MESSAGES_LOW
        && !messages.is_empty()
        && let Some(before) = chunks.pop_if(fits)
    {
        messages.splice(..0, before.messages());
    }
    chunks.extend(split_evenly(&mut messages, CHUNK_MESSAGES_MAX).filter_map(|piece| Chunk::of(piece)));
}

/// Splits a slice into the fewest pieces of at most `max` items, all of similar length.
fn split_evenly<T>(all: &mut [T], max: usize) -> std::slice::ChunksMut<'_, T> {
    let pieces = all.len().div_ceil(max).max(1);
    all.chunks_mut(all.len().div_ceil(pieces).max(1))
}

/// Strips the common prefix and suffix from two slices.
fn differing<'a, T>(old: &'a [T], new: &'a [T], same: impl Fn(&T, &T) -> bool) -> [&'a [T]; 2] {
    let front = old.iter().zip(new).take_while(|(a, b)| same(a, b)).count();
    let [old, new] = [old, new].map(|list| list.get(front..).unwrap_or_default());
    let back = old.iter().rev().zip(new.iter().rev()).take_while(|(a, b)| same(a, b)).count();
    [old, new].map(|list| list.get(..list.len() - back).unwrap_or_default())
}

/// Merges a chunk's messages with its edits. Both ascend by UID.
fn merge(chunk: &Chunk, edits: Vec<(Uid, Option<MessageView>)>) -> Vec<MessageView> {
    let mut merged = Vec::with_capacity(chunk.len() + edits.len());
    let mut old = chunk.messages().peekable();
    for (uid, message) in edits {
        while let Some(before) = old.next_if(|before| before.uid < uid) {
            merged.push(before);
        }
        old.next_if(|same| same.uid == uid);
        merged.extend(message);
    }
    merged.extend(old);
    merged
}

impl Vanished {
    pub(crate) fn new(forgotten_to: ModSeq, known: Vec<(ModSeq, Uid)>) -> Self {
        let mut vanished = Self { forgotten_to, chunks: Vec::new() };
        vanished.extend(known);
        vanished
    }

    /// Appends expunged UIDs. Their modseqs must ascend and follow those already recorded.
    pub(crate) fn extend(&mut self, expunged: Vec<(ModSeq, Uid)>) {
        let mut expunged = expunged.into_iter().peekable();
        while expunged.peek().is_some() {
            let roomy = self.chunks.last().is_some_and(|last| last.len() < VANISHED_CHUNK);
            if !roomy {
                self.chunks.push(Arc::new(Vec::new()));
            }
            if let Some(last) = self.chunks.last_mut() {
                let space = VANISHED_CHUNK - last.len();
                Arc::make_mut(last).extend(expunged.by_ref().take(space));
            }
        }

        while self.chunks.len() > VANISHED_MAX / VANISHED_CHUNK {
            let forgotten = self.chunks.remove(0);
            self.forgotten_to =
                forgotten.last().map_or(self.forgotten_to, |(modseq, _)| self.forgotten_to.max(*modseq));
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ModSeq, Uid)> + '_ {
        self.chunks.iter().flat_map(|chunk| chunk.iter().copied())
    }
}

/// Whether a message counts towards `UNSEEN`.
pub(crate) fn is_unseen(message: &MessageView) -> bool {
    !message.flags.contains(SystemFlag::Seen)
}

#[cfg(test)]
mod tests {
    use model::{EntryId, MessageId};
    use proptest::prelude::*;

    use super::*;

    fn message(uid: u32, modseq: u64) -> MessageView {
        MessageView::blank(Uid::new(uid).unwrap(), ModSeq(modseq))
    }

    fn messages(count: u32) -> MessageList {
        MessageList::from_ascending((1..=count).map(|uid| message(uid, 1)))
    }

    fn chunks(of: &MessageList) -> Vec<&Columns> {
        of.chunks().map(|chunk| &chunk.columns).collect()
    }

    fn shared(a: &MessageList, b: &MessageList) -> usize {
        let others = chunks(b);
        chunks(a).into_iter().filter(|chunk| others.iter().any(|other| chunk.is_same(other))).count()
    }

    #[test]
    fn one_flag_among_a_hundred_thousand_messages_copies_one_chunk_and_one_list_of_chunks() {
        let before = messages(100_000);
        let uid = Uid::new(50_000).unwrap();
        let after = before.edited(Edits::from([(uid, Some(message(50_000, 2)))]));
        assert_eq!(after.count, 100_000);
        assert_eq!(after.by_uid(uid).map(|message| message.modseq), Some(ModSeq(2)));
        assert_eq!(shared(&before, &after), chunks(&before).len() - 1);
        let groups = before.groups.iter().zip(&after.groups);
        let copied = groups.filter(|(before, after)| !Arc::ptr_eq(&before.chunks, &after.chunks)).count();
        assert_eq!((copied, after.groups.len()), (1, 25));
        assert_eq!(after.unshared(&before).map(Iterator::count), [CHUNK_MESSAGES_MAX; 2]);
    }

    #[test]
    fn a_message_takes_less_than_a_hundred_octets() {
        let delivered = |number: u32| {
            let entry = EntryId::new(model::Dot::unpack(number.into()), u64::from(number) << 32);
            // One message every ten minutes, of up to 100,000 octets.
            let (date, size) =
                (1_795_000_000 + 600 * i64::from(number), 1000 + u64::from(number) * 7919 % 99_000);
            let (wire_size, micros) = (size + size / 60, u64::from(number) * 104_729 % 1_000_000);
            MessageView {
                base: format!("{date}.M{micros:06}R{entry}E0000000100000007.roost,S={size},W={wire_size}")
                    .into(),
                internal_date: date,
                save_date: date,
                message: MessageId::from_bytes(*entry.as_bytes()),
                entry,
                size,
                wire_size,
                ..message(number, number.into())
            }
        };
        // A message with a Dovecot file name and its own GUID.
        let adopted = |number: u32| {
            let message @ MessageView { internal_date, size, wire_size, .. } = delivered(number);
            let (micros, process) = (u64::from(number) * 104_729 % 1_000_000, number * 7919 % 4_000_000);
            let base = format!("{internal_date}.M{micros}P{process}.mx1.example.org,S={size},W={wire_size}");
            MessageView { base: base.into(), message: MessageId::from_bytes([7; 16]), ..message }
        };
        for (limit, message) in [(80, &delivered as &dyn Fn(u32) -> MessageView), (100, &adopted)] {
            let all = MessageList::from_ascending((1..=6400).map(message));
            let octets: usize =
                chunks(&all).into_iter().map(|columns| size_of::<Chunk>() + columns.weight()).sum();
            assert!(octets / 6400 < limit, "{}", octets / 6400);
        }
    }

    #[test]
    fn a_derived_list_loads_only_the_chunks_whose_messages_are_read() {
        let whole =
            |uid| MessageView { size: u64::from(uid) * 3, base: format!("m{uid}").into(), ..message(uid, 1) };
        let (all, loads) =
            ((1..=1000).map(whole).collect::<Vec<_>>(), Arc::new(parking_lot::Mutex::new(Vec::new())));
        let (source, log) = (all.clone(), Arc::clone(&loads));
        let pages = DerivedPages::new(move |range| {
            log.lock().push(range.clone());
            source[range].to_vec()
        });
        let list = MessageList::derived(&all.iter().map(MessageView::flag_state).collect::<Vec<_>>(), &pages);
        assert!(list.marks_from(0).eq(all.iter().map(MessageView::flag_state)));
        assert_eq!([list.get(70), list.get(71)].map(|message| message.unwrap().size), [213, 216]);
        assert_eq!(*loads.lock(), vec![64..128; 1]);
        assert!(list.scan().eq(all.iter().cloned()));
        // The scan has not kept its pages.
        loads.lock().clear();
        assert_eq!((list.get(999).unwrap().size, loads.lock().len()), (3000, 1));
        assert!(list.iter().eq(all));
    }

    #[test]
    fn a_full_last_chunk_is_shared_when_mail_arrives() {
        let full = CHUNK_MESSAGES_MAX as u32;
        let before = messages(full);
        let after = before.edited(Edits::from([(Uid::new(full + 1).unwrap(), Some(message(full + 1, 2)))]));
        assert_eq!(shared(&before, &after), 1);
        assert_eq!(after.count, full + 1);
    }

    #[test]
    fn old_expunges_are_dropped_and_advance_forgotten_to() {
        let mut vanished = Vanished::default();
        let all = u64::try_from(VANISHED_MAX + 10).unwrap();
        vanished.extend((1..=all).map(|at| (ModSeq(at), Uid::new(at as u32).unwrap())).collect());
        assert!(vanished.iter().count() <= VANISHED_MAX);
        assert_eq!(vanished.forgotten_to, ModSeq(1024));
        assert_eq!(vanished.iter().next().map(|(at, _)| at), Some(ModSeq(1025)));
    }

    #[test]
    fn edits_all_over_a_large_mailbox_leave_it_in_order() {
        let (mut plain, mut messages) =
            ((1..=20_000).collect::<std::collections::BTreeSet<u32>>(), messages(20_000));
        for round in 1..40 {
            let removed: Vec<u32> =
                plain.iter().copied().filter(|uid| uid * round % 7 < 3 && uid % 9 < round).collect();
            let added = (1..=500).map(|at| 20_000 + round * 600 + at);
            removed.iter().for_each(|uid| _ = plain.remove(uid));
            plain.extend(added.clone());
            let removed = removed.into_iter().map(|uid| (Uid::new(uid).unwrap(), None));
            let added = added.map(|uid| (Uid::new(uid).unwrap(), Some(message(uid, 2))));
            messages = messages.edited(removed.chain(added).collect());
            assert!(messages.iter().map(|message| message.uid.get()).eq(plain.iter().copied()));
            assert!(messages.groups.iter().all(|group| (1..=GROUP_CHUNKS_MAX).contains(&group.chunks.len())));
            for (rank, uid) in (0..).zip(&plain).step_by(97) {
                assert_eq!(messages.rank_of(Uid::new(*uid).unwrap()), Ok(rank));
                assert_eq!(messages.iter_from(rank).next().map(|message| message.uid.get()), Some(*uid));
            }
        }
    }

    proptest! {
        #[test]
        fn edited_chunks_match_a_plain_map(
            rounds in prop::collection::vec(prop::collection::vec((1u32..2000, any::<bool>()), 1..400), 1..8)
        ) {
            let mut plain = BTreeMap::new();
            let mut messages = MessageList::default();
            for (round, changes) in rounds.iter().enumerate() {
                let mut edits = Edits::new();
                for (uid, stays) in changes {
                    edits.insert(Uid::new(*uid).unwrap(), stays.then(|| message(*uid, round as u64)));
                }
                for (uid, edit) in &edits {
                    match edit {
                        Some(_) => plain.insert(uid.get(), round as u64),
                        None => plain.remove(&uid.get()),
                    };
                }
                messages = messages.edited(edits);
                let seen: Vec<_> = messages.iter().map(|message| (message.uid.get(), message.modseq.0)).collect();
                prop_assert_eq!(&seen, &plain.clone().into_iter().collect::<Vec<_>>());
                prop_assert_eq!(messages.count as usize, plain.len());
                prop_assert!(chunks(&messages).iter().all(|c| (1..=CHUNK_MESSAGES_MAX).contains(&c.len())));
                prop_assert!(messages.groups.iter().all(|group| group.chunks.len() <= GROUP_CHUNKS_MAX));
                for uid in 1..2001 {
                    let rank = seen.binary_search_by_key(&uid, |(uid, _)| *uid);
                    let found = messages.rank_of(Uid::new(uid).unwrap());
                    prop_assert_eq!(found.map_err(|next| next as usize).map(|rank| rank as usize), rank);
                }
                let newest = seen.iter().filter(|(_, modseq)| *modseq == round as u64).map(|(uid, _)| *uid);
                prop_assert!(messages.matching_uids(|some| some.modseq.0 >= round as u64).map(Uid::get).eq(newest));
                for rank in 0..=seen.len() {
                    let wanted = seen.get(rank).map(|(uid, _)| *uid);
                    let uid = |message: MessageView| message.uid.get();
                    prop_assert_eq!(messages.get(rank as u32).map(uid), wanted);
                    prop_assert_eq!(messages.iter_from(rank as u32).next().map(uid), wanted);
                }
            }
        }
    }
}
