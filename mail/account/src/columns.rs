//! A few dozen messages of a view, in columns: what can change of each, and packed beside it what cannot.
//!
//! Invariants
//! - A message is read as it was put in.
//! - Other flags cost a copy of the columns that can change, and nothing of the rest.
//! - The name of a message's bytes is spelled out only for who looks at it.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use model::packing::{Packing, Repeated, Unpacking};
use model::{ContentId, EntryId, Keyword, MessageId, ModSeq, SystemFlags, Uid};

use crate::snapshot::{Marks, MessageView};

/// Messages of one [`Columns`] at most: an octet tells them apart, and their sets of keywords.
pub(crate) const ROWS_MAX: usize = 64;

const HAS_OWN_MESSAGE: u8 = 1;
const HAS_UIDL: u8 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Columns {
    uids: Box<[Uid]>,
    modseqs: Box<[ModSeq]>,
    /// With which of `keywords` each has, counted from 1.
    flags: Box<[(SystemFlags, u8)]>,
    keywords: Vec<Arc<[Keyword]>>,
    facts: Arc<Facts>,
}

/// Identity, sizes, dates and location.
#[derive(Debug)]
struct Facts {
    /// Where the octets of each begin.
    starts: Box<[u32]>,
    octets: Box<[u8]>,
    /// Of the first message, which others mostly differ little from: its dates, and the abridged name of its bytes.
    dates: [i64; 2],
    name: Box<[u8]>,
}

impl Columns {
    /// Of at most [`ROWS_MAX`] messages.
    pub(crate) fn of(messages: &[MessageView]) -> Self {
        let mut columns = Self {
            uids: messages.iter().map(|message| message.uid).collect(),
            modseqs: messages.iter().map(|message| message.modseq).collect(),
            flags: Box::default(),
            keywords: Vec::new(),
            facts: Arc::new(Facts::of(messages)),
        };
        columns.set_flags(messages.iter().map(MessageView::marks));
        columns
    }

    /// These with other flags and mod-sequences, if nothing else is new in these rows.
    pub(crate) fn marked(&self, rows: &[(usize, &MessageView)]) -> Option<Self> {
        let mut marks: Vec<_> = (0..self.uids.len()).map(|at| self.marks(at)).collect();
        for (at, message) in rows {
            let MessageView { flags, modseq, ref keywords, .. } = **message;
            if **message != (MessageView { flags, modseq, keywords: keywords.clone(), ..self.message(*at) }) {
                return None;
            }
            marks[*at] = message.marks();
        }
        let mut marked = Self { modseqs: marks.iter().map(|marks| marks.modseq).collect(), ..self.clone() };
        marked.set_flags(marks.into_iter());
        Some(marked)
    }

    fn set_flags<'a>(&mut self, all: impl Iterator<Item = Marks<'a>>) {
        let sets = &mut self.keywords;
        sets.clear();
        let mut number = |set: &Arc<[Keyword]>| {
            // Keywords that are equal can be spelled differently.
            let known = sets.iter().position(|known| Arc::ptr_eq(known, set));
            1 + known.unwrap_or_else(|| {
                sets.push(Arc::clone(set));
                sets.len() - 1
            }) as u8
        };
        self.flags = all.map(|marks| (marks.flags, marks.keywords.map_or(0, &mut number))).collect();
    }

    /// Ascending.
    pub(crate) fn uids(&self) -> &[Uid] {
        &self.uids
    }

    #[inline]
    pub(crate) fn marks(&self, at: usize) -> Marks<'_> {
        let (flags, set) = self.flags[at];
        let keywords = set.checked_sub(1).map(|set| &self.keywords[usize::from(set)]);
        Marks { uid: self.uids[at], flags, keywords, modseq: self.modseqs[at] }
    }

    pub(crate) fn message(&self, at: usize) -> MessageView {
        let (Marks { uid, flags, keywords, modseq }, mut from) = (self.marks(at), self.facts.row(at));
        let Repeated { entry, size, wire_size } = repeated(&mut from);
        from.counted();
        let [internal_date, save_date] = self.facts.dates.map(|first| from.number().cast_signed() ^ first);
        let (content, [has]) = (ContentId::from_bytes(from.array()), from.array());
        MessageView {
            uid,
            flags,
            keywords: keywords.cloned(),
            modseq,
            internal_date,
            save_date,
            wire_size,
            size,
            entry,
            content,
            message: MessageId::from_bytes(if has & HAS_OWN_MESSAGE == 0 {
                *entry.as_bytes()
            } else {
                from.array()
            }),
            uidl: (has & HAS_UIDL != 0).then(|| from.text()),
            base: Base(Spelling::InRow {
                facts: Arc::clone(&self.facts),
                at: at as u8,
                spelled: OnceLock::new(),
            }),
        }
    }

    /// The octets of memory that it takes.
    #[cfg(test)]
    pub(crate) fn weight(&self) -> usize {
        /// What the allocator needs for each of the eight allocations, and the counters of two of them.
        const BESIDES: usize = 8 * 16 + 2 * 16;
        let Facts { starts, octets, name, .. } = &*self.facts;
        let marks = size_of_val(&*self.uids) + size_of_val(&*self.modseqs) + size_of_val(&*self.flags);
        size_of::<(Self, Facts)>() + BESIDES + marks + size_of_val(&**starts) + octets.len() + name.len()
    }
}

#[inline]
fn repeated(from: &mut Unpacking<'_>) -> Repeated {
    let (entry, size) = (EntryId::from_bytes(from.array()), from.number());
    Repeated { entry, size, wire_size: from.number() ^ size }
}

impl Facts {
    fn of(messages: &[MessageView]) -> Self {
        let dates = messages.first().map_or([0; 2], |first| [first.internal_date, first.save_date]);
        let (mut octets, mut name, mut first) = (Vec::with_capacity(messages.len() * 128), Vec::new(), None);
        let starts = messages.iter().map(|message| {
            let MessageView { entry, size, wire_size, .. } = *message;
            let (start, mut out) = (octets.len() as u32, Packing(&mut octets));
            out.array(entry.as_bytes());
            out.number(size);
            out.number(wire_size ^ size);
            Repeated { entry, size, wire_size }.abridge(&message.base, &mut name);
            pack_name(&mut out, &name, first.get_or_insert_with(|| name.clone()));
            out.number((message.internal_date ^ dates[0]).cast_unsigned());
            out.number((message.save_date ^ dates[1]).cast_unsigned());
            out.array(message.content.as_bytes());
            let own = Some(message.message.as_bytes()).filter(|own| *own != entry.as_bytes());
            out.array(&[own.map_or(0, |_| HAS_OWN_MESSAGE) | message.uidl.as_ref().map_or(0, |_| HAS_UIDL)]);
            own.iter().for_each(|own| out.array(*own));
            message.uidl.iter().for_each(|uidl| out.counted(uidl.as_bytes()));
            start
        });
        // A copy: to shrink it would leave a hole behind each.
        Self {
            starts: starts.collect(),
            octets: octets[..].into(),
            dates,
            name: first.unwrap_or_default().into(),
        }
    }

    #[inline]
    fn row(&self, at: usize) -> Unpacking<'_> {
        Unpacking(&self.octets[self.starts[at] as usize..])
    }

    fn base(&self, at: usize) -> Arc<str> {
        let mut from = self.row(at);
        let repeated = repeated(&mut from);
        let mut name = Unpacking(from.counted());
        let [front, back] = name.array().map(usize::from);
        repeated.expand(&[&self.name[..front], name.0, &self.name[self.name.len() - back..]])
    }
}

/// How much it begins and ends with of what another does, and what lies between.
fn pack_name(out: &mut Packing<'_>, name: &[u8], other: &[u8]) {
    let most = usize::from(u8::MAX);
    let front = name.iter().zip(other).take(most).take_while(|(a, b)| a == b).count();
    let back =
        name[front..].iter().rev().zip(other.iter().rev()).take(most).take_while(|(a, b)| a == b).count();
    let between = &name[front..name.len() - back];
    out.number(2 + between.len() as u64);
    out.array(&[front as u8, back as u8]);
    out.array(between);
}

/// The store's name for the bytes of a message.
#[derive(Clone)]
pub struct Base(Spelling);

#[derive(Clone)]
enum Spelling {
    Whole(Arc<str>),
    InRow { facts: Arc<Facts>, at: u8, spelled: OnceLock<Arc<str>> },
}

impl Base {
    /// For who keeps it, and not the message.
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(self.spelled())
    }

    fn spelled(&self) -> &Arc<str> {
        match &self.0 {
            Spelling::Whole(name) => name,
            Spelling::InRow { facts, at, spelled } => spelled.get_or_init(|| facts.base(usize::from(*at))),
        }
    }
}

impl Deref for Base {
    type Target = str;

    fn deref(&self) -> &str {
        self.spelled()
    }
}

impl<T: Into<Arc<str>>> From<T> for Base {
    fn from(name: T) -> Self {
        Self(Spelling::Whole(name.into()))
    }
}

impl PartialEq for Base {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for Base {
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
                content: ContentId::from_bytes(content),
                base: base.into(),
                uidl: uidl.map(Into::into),
            },
        )
    }

    fn all(columns: &Columns) -> Vec<MessageView> {
        (0..columns.uids().len()).map(|at| columns.message(at)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        #[test]
        fn any_messages_are_read_as_they_were_put_in_also_with_other_flags(
            mut messages in prop::collection::vec(any_message(), 1..=ROWS_MAX),
            other in any_message(),
            at in any::<prop::sample::Index>(),
        ) {
            let (columns, at) = (Columns::of(&messages), at.index(messages.len()));
            prop_assert_eq!(&all(&columns), &messages);
            let MessageView { flags, keywords, modseq, .. } = other;
            messages[at] = MessageView { flags, keywords, modseq, ..columns.message(at) };
            let marked = columns.marked(&[(at, &messages[at])]).unwrap();
            prop_assert!(Arc::ptr_eq(&marked.facts, &columns.facts));
            prop_assert_eq!(&all(&marked), &messages);
            let moved = MessageView { base: "elsewhere".into(), ..columns.message(at) };
            prop_assert!(columns.marked(&[(at, &moved)]).is_none());
        }
    }
}
