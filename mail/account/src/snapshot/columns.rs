//! Compact storage for a few dozen messages of a view.
//!
//! The data is split into three pages that are [paged out](model::spill) independently: mutable values in
//! columns, packed immutable values, and the rarely used body checksums.
//!
//! Invariants:
//! - A message reads back exactly as it was stored.
//! - A flag change copies only the mutable columns.
//! - A base name is expanded, and a checksum is loaded, only when it is accessed.

use std::fmt;
use std::ops::{Deref, Range};
use std::sync::{Arc, OnceLock};

use model::packing::{FileNameFields, PackedReader, PackedWriter};
use model::spill::{EvictionSweep, Extent, Page, PageRows, PageSlot, Spill};
use model::{ContentId, EntryId, Keyword, MessageId, ModSeq, SystemFlags, Uid};

use crate::snapshot::{MessageFlags, MessageView};

/// Maximum messages in one [`Columns`]. Row numbers and keyword set numbers must fit in one byte.
pub(crate) const ROWS_MAX: usize = 64;

const HAS_OWN_MESSAGE: u8 = 1;
const HAS_UIDL: u8 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Columns {
    marks: PageSlot<FlagColumns>,
    fixed: Arc<FixedColumns>,
}

/// The data that a flag change does not affect.
#[derive(Debug)]
struct FixedColumns {
    /// The UID of the last message.
    last: [u8; 4],
    count: u8,
    facts: PageSlot<PackedRows>,
    contents: PageSlot<ChecksumColumn>,
}

pub(crate) struct FlagColumns {
    uids: Box<[Uid]>,
    modseqs: Box<[ModSeq]>,
    /// Each message's system flags and its 1-based index into `keywords`, or 0 for no keywords.
    flags: Box<[(SystemFlags, u8)]>,
    keywords: Vec<Arc<[Keyword]>>,
}

/// Identity, sizes, dates and location.
struct PackedRows {
    /// The offset of each row in `octets`.
    starts: Box<[u32]>,
    octets: Box<[u8]>,
    /// The dates and abbreviated base name of the first message. Rows store their differences from these,
    /// which are usually small.
    dates: [i64; 2],
    name: Box<[u8]>,
}

struct ChecksumColumn(Box<[ContentId]>);

/// Builds the immutable pages of a list on first use, from messages that are stored in other lists.
pub(crate) struct DerivedPages {
    facts: Arc<dyn Spill>,
    contents: Arc<dyn Spill>,
}

/// Builds one kind of page. An extent's offset is the position of the page's first message in the list.
struct PageBuilder<F>(F);

impl<F: Fn(Range<usize>) -> Vec<u8> + Send + Sync> Spill for PageBuilder<F> {
    fn write(&self, _: &[u8]) -> Option<Extent> {
        None
    }

    fn read(&self, at: Extent, rows: PageRows<'_>) -> Vec<u8> {
        self.0(at.offset as usize..at.offset as usize + rows.count)
    }
}

impl DerivedPages {
    /// `messages` returns the messages at a range of positions. Their UIDs and flags are ignored.
    pub(crate) fn new(messages: impl Fn(Range<usize>) -> Vec<MessageView> + Send + Sync + 'static) -> Self {
        let messages = Arc::new(messages);
        let same = Arc::clone(&messages);
        Self {
            facts: Arc::new(PageBuilder(move |range| PackedRows::of(&messages(range)).write())),
            contents: Arc::new(PageBuilder(move |range| ChecksumColumn::of(&same(range)).write())),
        }
    }
}

/// Keeps the flag and row pages in memory while it is held.
pub(crate) struct LoadedColumns {
    marks: Arc<FlagColumns>,
    facts: Arc<PackedRows>,
    fixed: Arc<FixedColumns>,
}

impl FixedColumns {
    fn rows(&self) -> PageRows<'_> {
        PageRows { last: &self.last, count: self.count.into() }
    }
}

impl Columns {
    /// Packs between 1 and [`ROWS_MAX`] messages.
    pub(crate) fn of(messages: &[MessageView]) -> Self {
        let last = messages.last().map_or(0, |last| last.uid.get()).to_be_bytes();
        let facts = PageSlot::of(PackedRows::of(messages));
        let contents = PageSlot::of(ChecksumColumn::of(messages));
        let marks: Vec<_> = messages.iter().map(MessageView::flag_state).collect();
        let fixed = Arc::new(FixedColumns { last, count: messages.len() as u8, facts, contents });
        Self { marks: PageSlot::of(FlagColumns::of(&marks)), fixed }
    }

    /// Columns for the messages from `position` on in a derived list.
    pub(crate) fn derived(flags: &[MessageFlags], pages: &DerivedPages, position: usize) -> Self {
        let at = Extent { offset: position as u64, ..Extent::default() };
        let fixed = FixedColumns {
            last: flags.last().map_or(0, |last| last.uid.get()).to_be_bytes(),
            count: flags.len() as u8,
            facts: PageSlot::from_spill(&pages.facts, at),
            contents: PageSlot::from_spill(&pages.contents, at),
        };
        Self { marks: PageSlot::of(FlagColumns::of(flags)), fixed: Arc::new(fixed) }
    }

    /// Returns a copy with the flags and mod-sequences of `rows`, or `None` if anything else in them changed.
    pub(crate) fn with_flag_edits(&self, rows: &[(usize, &MessageView)]) -> Option<Self> {
        let loaded = self.load();
        let mut marks: Vec<_> = (0..self.len()).map(|at| loaded.marks.at(at)).collect();
        for (at, message) in rows {
            let MessageView { flags, modseq, ref keywords, .. } = **message;
            if **message != (MessageView { flags, modseq, keywords: keywords.clone(), ..loaded.message(*at) })
            {
                return None;
            }
            marks[*at] = message.flag_state();
        }
        Some(Self { marks: PageSlot::of(FlagColumns::of(&marks)), fixed: Arc::clone(&self.fixed) })
    }

    pub(crate) fn len(&self) -> usize {
        self.fixed.count.into()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.marks.is_same(&other.marks)
    }

    pub(crate) fn flag_columns(&self) -> Arc<FlagColumns> {
        self.marks.get(self.fixed.rows())
    }

    pub(crate) fn load(&self) -> LoadedColumns {
        LoadedColumns {
            marks: self.flag_columns(),
            facts: self.fixed.facts.get(self.fixed.rows()),
            fixed: Arc::clone(&self.fixed),
        }
    }

    /// All messages. A page that is not in memory is read for this call only.
    pub(crate) fn scan(&self) -> impl Iterator<Item = MessageView> + use<> {
        let fixed = Arc::clone(&self.fixed);
        let rows = self.fixed.rows();
        let contents = fixed.contents.get_uncached(rows);
        let facts = fixed.facts.get_uncached(rows);
        let loaded = LoadedColumns { marks: self.marks.get_uncached(rows), facts, fixed };
        (0..rows.count).map(move |at| MessageView { content: contents.0[at].into(), ..loaded.message(at) })
    }

    pub(crate) fn sweep(&self, sweep: &mut EvictionSweep) {
        self.marks.sweep(sweep);
        self.fixed.facts.sweep(sweep);
        self.fixed.contents.sweep(sweep);
    }

    /// Writes any pages that the spill file lacks. Returns `None` if it is full.
    pub(crate) fn copy_to(&self, spill: &Arc<dyn Spill>) -> Option<[Extent; 3]> {
        let FixedColumns { facts, contents, .. } = &*self.fixed;
        let rows = self.fixed.rows();
        Some([self.marks.copy_to(spill, rows)?, facts.copy_to(spill, rows)?, contents.copy_to(spill, rows)?])
    }

    /// Restores the columns from a spill file without loading any page.
    pub(crate) fn from_spill(
        spill: &Arc<dyn Spill>,
        [marks, facts, contents]: [Extent; 3],
        last: Uid,
        count: u8,
    ) -> Self {
        let facts = PageSlot::from_spill(spill, facts);
        let contents = PageSlot::from_spill(spill, contents);
        Self {
            marks: PageSlot::from_spill(spill, marks),
            fixed: Arc::new(FixedColumns { last: last.get().to_be_bytes(), count, facts, contents }),
        }
    }

    /// The three pages, serialized.
    pub(crate) fn pages(&self) -> [Vec<u8>; 3] {
        let FixedColumns { facts, contents, .. } = &*self.fixed;
        let rows = self.fixed.rows();
        [self.flag_columns().write(), facts.get(rows).write(), contents.get(rows).write()]
    }

    /// Memory use in bytes while the messages are loaded.
    #[cfg(test)]
    pub(crate) fn weight(&self) -> usize {
        /// Three slots, allocator overhead for twelve allocations, and reference counts for three of them.
        const OVERHEAD_BYTES: usize = 3 * 72 + 12 * 16 + 3 * 16;
        let LoadedColumns { marks, facts, .. } = self.load();
        let marks = size_of_val(&*marks.uids) + size_of_val(&*marks.modseqs) + size_of_val(&*marks.flags);
        let facts = size_of_val(&*facts.starts) + facts.octets.len() + facts.name.len();
        size_of::<(FixedColumns, FlagColumns, PackedRows)>() + OVERHEAD_BYTES + marks + facts
    }
}

impl FlagColumns {
    fn of(all: &[MessageFlags]) -> Self {
        let mut sets: Vec<Arc<[Keyword]>> = Vec::new();
        let mut number = |set: &Arc<[Keyword]>| {
            // Keywords that are equal can be spelled differently.
            let is_it = |known: &Arc<[Keyword]>| {
                Arc::ptr_eq(known, set)
                    || known.iter().map(Keyword::as_str).eq(set.iter().map(Keyword::as_str))
            };
            1 + sets.iter().position(is_it).unwrap_or_else(|| {
                sets.push(Arc::clone(set));
                sets.len() - 1
            }) as u8
        };
        Self {
            uids: all.iter().map(|marks| marks.uid).collect(),
            modseqs: all.iter().map(|marks| marks.modseq).collect(),
            flags: all
                .iter()
                .map(|marks| (marks.flags, marks.keywords.as_ref().map_or(0, &mut number)))
                .collect(),
            keywords: sets,
        }
    }

    /// Finds the row of `uid`. UIDs are usually contiguous, so the offset from the first UID is tried first.
    /// It is also an upper bound for the search.
    pub(crate) fn find(&self, uid: Uid) -> Result<usize, usize> {
        let limit = uid.get().saturating_sub(self.uids.first().unwrap_or(&uid).get()) as usize;
        if self.uids.get(limit) == Some(&uid) {
            Ok(limit)
        } else {
            self.uids.get(..limit).unwrap_or(&self.uids).binary_search(&uid)
        }
    }

    #[inline]
    pub(crate) fn at(&self, at: usize) -> MessageFlags {
        let (flags, set) = self.flags[at];
        let keywords = set.checked_sub(1).map(|set| Arc::clone(&self.keywords[usize::from(set)]));
        MessageFlags { uid: self.uids[at], flags, keywords, modseq: self.modseqs[at] }
    }
}

impl Page for FlagColumns {
    fn write(&self) -> Vec<u8> {
        let mut octets = Vec::with_capacity(self.uids.len() * 16);
        let mut out = PackedWriter(&mut octets);
        for uid in &self.uids {
            out.array(&uid.get().to_le_bytes());
        }
        for modseq in &self.modseqs {
            out.array(&modseq.0.to_le_bytes());
        }
        for (flags, set) in &self.flags {
            out.array(&[flags.bits(), *set]);
        }

        out.number(self.keywords.len() as u64);
        for set in &self.keywords {
            out.number(set.len() as u64);
            for keyword in set.iter() {
                out.prefixed(keyword.as_str().as_bytes());
            }
        }
        octets
    }

    fn read(octets: &[u8], count: usize) -> Self {
        let mut from = PackedReader(octets);
        let uids =
            (0..count).map(|_| Uid::new(u32::from_le_bytes(from.array())).unwrap_or(Uid::FIRST)).collect();
        let modseqs = (0..count).map(|_| ModSeq(u64::from_le_bytes(from.array()))).collect();
        let flags = (0..count)
            .map(|_| from.array())
            .map(|[flags, set]| (SystemFlags::from_bits(flags), set))
            .collect();
        let sets = 0..from.number();
        let keywords =
            sets.map(|_| (0..from.number()).filter_map(|_| Keyword::new(&from.text())).collect()).collect();
        Self { uids, modseqs, flags, keywords }
    }
}

impl LoadedColumns {
    pub(crate) fn find(&self, uid: Uid) -> Option<MessageView> {
        self.marks.find(uid).ok().map(|at| self.message(at))
    }

    pub(crate) fn message(&self, at: usize) -> MessageView {
        let MessageFlags { uid, flags, keywords, modseq } = self.marks.at(at);
        let mut from = self.facts.row(at);
        let FileNameFields { entry, size, wire_size } = repeated(&mut from);
        from.prefixed();
        let [internal_date, save_date] = self.facts.dates.map(|first| from.number().cast_signed() ^ first);
        let [has] = from.array();

        let at = at as u8;
        MessageView {
            uid,
            flags,
            keywords,
            modseq,
            internal_date,
            save_date,
            wire_size,
            size,
            entry,
            content: BodyChecksum(ChecksumRepr::InRow { fixed: Arc::clone(&self.fixed), at }),
            message: MessageId::from_bytes(if has & HAS_OWN_MESSAGE == 0 {
                *entry.as_bytes()
            } else {
                from.array()
            }),
            uidl: (has & HAS_UIDL != 0).then(|| from.text()),
            base: BaseName(BaseNameRepr::InRow {
                facts: Arc::clone(&self.facts),
                at,
                spelled: OnceLock::new(),
            }),
        }
    }
}

impl ChecksumColumn {
    fn of(messages: &[MessageView]) -> Self {
        Self(messages.iter().map(|message| message.content.id()).collect())
    }
}

impl Page for ChecksumColumn {
    fn write(&self) -> Vec<u8> {
        self.0.iter().map(|content| *content.as_bytes()).collect::<Vec<_>>().into_flattened()
    }

    fn read(octets: &[u8], _: usize) -> Self {
        Self(octets.as_chunks().0.iter().copied().map(ContentId::from_bytes).collect())
    }
}

impl Page for PackedRows {
    fn write(&self) -> Vec<u8> {
        let mut octets =
            Vec::with_capacity(size_of_val(&*self.starts) + self.octets.len() + self.name.len() + 32);
        let mut out = PackedWriter(&mut octets);
        for start in &self.starts {
            out.array(&start.to_le_bytes());
        }
        for date in self.dates {
            out.array(&date.to_le_bytes());
        }
        out.prefixed(&self.name);
        out.array(&self.octets);
        octets
    }

    fn read(octets: &[u8], count: usize) -> Self {
        let mut from = PackedReader(octets);
        let starts = (0..count).map(|_| u32::from_le_bytes(from.array())).collect();
        let dates = [(); 2].map(|()| i64::from_le_bytes(from.array()));
        Self { starts, dates, name: from.prefixed().into(), octets: from.0.into() }
    }
}

#[inline]
fn repeated(from: &mut PackedReader<'_>) -> FileNameFields {
    let entry = EntryId::from_bytes(from.array());
    let size = from.number();
    FileNameFields { entry, size, wire_size: from.number() ^ size }
}

impl PackedRows {
    fn of(messages: &[MessageView]) -> Self {
        let dates = messages.first().map_or([0; 2], |first| [first.internal_date, first.save_date]);
        let mut octets = Vec::with_capacity(messages.len() * 128);
        let mut name = Vec::new();
        let mut first = None;

        let mut starts = Vec::with_capacity(messages.len());
        for message in messages {
            let MessageView { entry, size, wire_size, .. } = *message;
            starts.push(octets.len() as u32);
            let mut out = PackedWriter(&mut octets);
            out.array(entry.as_bytes());
            out.number(size);
            out.number(wire_size ^ size);

            FileNameFields { entry, size, wire_size }.abridge(&message.base, &mut name);
            pack_name(&mut out, &name, first.get_or_insert_with(|| name.clone()));
            out.number((message.internal_date ^ dates[0]).cast_unsigned());
            out.number((message.save_date ^ dates[1]).cast_unsigned());

            let own = Some(message.message.as_bytes()).filter(|own| *own != entry.as_bytes());
            out.array(&[own.map_or(0, |_| HAS_OWN_MESSAGE) | message.uidl.as_ref().map_or(0, |_| HAS_UIDL)]);
            if let Some(own) = own {
                out.array(own);
            }
            if let Some(uidl) = &message.uidl {
                out.prefixed(uidl.as_bytes());
            }
        }

        // Copy the buffer, because shrinking it in place would fragment the heap.
        Self {
            starts: starts.into(),
            octets: octets[..].into(),
            dates,
            name: first.unwrap_or_default().into(),
        }
    }

    #[inline]
    fn row(&self, at: usize) -> PackedReader<'_> {
        PackedReader(&self.octets[self.starts[at] as usize..])
    }

    fn base(&self, at: usize) -> Arc<str> {
        let mut from = self.row(at);
        let repeated = repeated(&mut from);
        let mut name = PackedReader(from.prefixed());
        let [front, back] = name.array().map(usize::from);
        repeated.expand(&[&self.name[..front], name.0, &self.name[self.name.len() - back..]])
    }
}

/// Encodes `name` as the lengths of the prefix and suffix that it shares with `other`, followed by the bytes
/// in between.
fn pack_name(out: &mut PackedWriter<'_>, name: &[u8], other: &[u8]) {
    let limit = usize::from(u8::MAX);
    let front = name.iter().zip(other).take(limit).take_while(|(a, b)| a == b).count();
    let back =
        name[front..].iter().rev().zip(other.iter().rev()).take(limit).take_while(|(a, b)| a == b).count();
    let between = &name[front..name.len() - back];
    out.number(2 + between.len() as u64);
    out.array(&[front as u8, back as u8]);
    out.array(between);
}

/// The checksum of a message body, loaded on first use.
#[derive(Clone)]
pub struct BodyChecksum(ChecksumRepr);

#[derive(Clone)]
enum ChecksumRepr {
    Whole(ContentId),
    InRow { fixed: Arc<FixedColumns>, at: u8 },
}

impl BodyChecksum {
    pub fn id(&self) -> ContentId {
        match &self.0 {
            ChecksumRepr::Whole(id) => *id,
            ChecksumRepr::InRow { fixed, at } => fixed.contents.get(fixed.rows()).0[usize::from(*at)],
        }
    }
}

impl From<ContentId> for BodyChecksum {
    fn from(id: ContentId) -> Self {
        Self(ChecksumRepr::Whole(id))
    }
}

impl PartialEq for BodyChecksum {
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl fmt::Debug for BodyChecksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.id(), f)
    }
}

/// The store's name for a message body, expanded on first use.
#[derive(Clone)]
pub struct BaseName(BaseNameRepr);

#[derive(Clone)]
enum BaseNameRepr {
    Whole(Arc<str>),
    InRow { facts: Arc<PackedRows>, at: u8, spelled: OnceLock<Arc<str>> },
}

impl BaseName {
    /// Returns the name alone, so that keeping it does not keep the message's page in memory.
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(self.expanded())
    }

    fn expanded(&self) -> &Arc<str> {
        match &self.0 {
            BaseNameRepr::Whole(name) => name,
            BaseNameRepr::InRow { facts, at, spelled } => {
                spelled.get_or_init(|| facts.base(usize::from(*at)))
            }
        }
    }
}

impl Deref for BaseName {
    type Target = str;

    fn deref(&self) -> &str {
        self.expanded()
    }
}

impl<T: Into<Arc<str>>> From<T> for BaseName {
    fn from(name: T) -> Self {
        Self(BaseNameRepr::Whole(name.into()))
    }
}

impl PartialEq for BaseName {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_message() -> impl Strategy<Value = MessageView> {
        let ids = any::<([u8; 16], Option<[u8; 16]>, [u8; 32])>();
        let names = ("(17.M)?[0-9é]{0,4}(x{300})?(,S=7)?", any::<Option<String>>());
        (ids, names, any::<([u64; 3], [i64; 2], bool)>(), prop::option::of("[abAB]")).prop_map(
            |(
                (entry, message, content),
                (base, uidl),
                ([modseq, size, wire_size], dates, is_seen),
                keyword,
            )| MessageView {
                uid: Uid::FIRST,
                flags: is_seen.then_some(model::SystemFlag::Seen).into_iter().collect(),
                keywords: keyword.map(|keyword| [Keyword::new(&keyword).unwrap()].into()),
                modseq: ModSeq(modseq),
                internal_date: dates[0],
                save_date: dates[1],
                wire_size,
                size: if is_seen { 7 } else { size },
                entry: EntryId::from_bytes(entry),
                message: MessageId::from_bytes(message.unwrap_or(entry)),
                content: ContentId::from_bytes(content).into(),
                base: base.into(),
                uidl: uidl.map(Into::into),
            },
        )
    }

    /// The messages after a round trip through serialized pages.
    fn round_trip(columns: &Columns) -> Vec<MessageView> {
        let ([marks, facts, contents], count) = (columns.pages(), columns.len());
        let (facts, contents) = (
            PageSlot::of(PackedRows::read(&facts, count)),
            PageSlot::of(ChecksumColumn::read(&contents, count)),
        );
        let fixed = Arc::new(FixedColumns { facts, contents, ..*columns.fixed });
        let read = Columns { marks: PageSlot::of(FlagColumns::read(&marks, count)), fixed }.load();
        (0..count).map(|at| read.message(at)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn messages_round_trip_before_and_after_flag_edits(
            mut messages in prop::collection::vec(any_message(), 1..=ROWS_MAX),
            other in any_message(),
            at in any::<prop::sample::Index>(),
        ) {
            let (columns, at) = (Columns::of(&messages), at.index(messages.len()));
            prop_assert_eq!(&round_trip(&columns), &messages);
            let MessageView { flags, keywords, modseq, .. } = other;
            messages[at] = MessageView { flags, keywords, modseq, ..columns.load().message(at) };
            let marked = columns.with_flag_edits(&[(at, &messages[at])]).unwrap();
            prop_assert!(Arc::ptr_eq(&marked.fixed, &columns.fixed));
            prop_assert_eq!(&round_trip(&marked), &messages);
            let moved = MessageView { base: "elsewhere".into(), ..columns.load().message(at) };
            prop_assert!(columns.with_flag_edits(&[(at, &moved)]).is_none());
        }
    }
}
