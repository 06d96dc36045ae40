//! The [compact encoding](crate::packing) of an entry. There can be millions of entries, and nearly all stay
//! unchanged for years.
//!
//! Invariants:
//! - Every entry round-trips, even one that no site would create.
//! - The encoding depends only on the entry.
//! - The fields that determine a message's mailbox come first, and can be read without the rest.

use super::entry::{Entry, EntryTag, FlagId, FlagRegister};
use crate::op::EntryHeader;
use crate::packing::{FileNameFields, PackedReader, PackedWriter};
use crate::{ContentId, DeliveryKey, Dot, EntryId, MailboxId, MessageId, Stamp, Uid, UidValidity};

const HAS_DELIVERY: u8 = 1;
const HAS_OWN_MESSAGE: u8 = 2;
const HAS_UIDL: u8 = 4;

/// The leading fields of a packed entry.
pub(super) struct EntryPrefix {
    pub(super) tags: Vec<EntryTag>,
    pub(super) delivery: Option<DeliveryKey>,
    creation: (Stamp, Dot),
    has: u8,
}

/// Replaces the contents of `into` with the packed entry. `name` is a scratch buffer.
pub(super) fn pack(id: EntryId, entry: &Entry, name: &mut Vec<u8>, into: &mut Vec<u8>) {
    into.clear();
    let mut out = PackedWriter(into);
    let (created, creation) = entry.creation();
    let header = entry.header();
    let own = Some(header.message.as_bytes()).filter(|own| *own != id.as_bytes());
    let uidl = header.uidl.as_deref();

    out.array(&[header.delivery.map_or(0, |_| HAS_DELIVERY)
        | own.map_or(0, |_| HAS_OWN_MESSAGE)
        | uidl.map_or(0, |_| HAS_UIDL)]);
    if let Some(key) = header.delivery {
        out.array(&key.0.to_le_bytes());
    }
    out.number(created.0);
    pack_dot(&mut out, creation, id.creation());

    out.number(entry.tags().len() as u64);
    for tag in entry.tags() {
        out.array(tag.mailbox.as_bytes());
        out.number(tag.uid.map_or(0, |(validity, _)| validity.get().into()));
        out.number(tag.uid.map_or(0, |(_, uid)| uid.get().into()));
        pack_dot(&mut out, tag.dot, creation);
        out.number(tag.stamp.0 ^ created.0);
    }

    out.number(entry.flags().len() as u64);
    for flag in entry.flags() {
        out.number(u64::from(flag.id.0) << 1 | u64::from(flag.on));
        out.number(flag.stamp.0 ^ created.0);
    }

    let EntryHeader { content, size, wire_size, internal_date, save_date, .. } = *header;
    if let Some(own) = own {
        out.array(own);
    }
    if let Some(uidl) = uidl {
        out.prefixed(uidl.as_bytes());
    }

    out.array(content.as_bytes());
    out.number(size);
    out.number(wire_size ^ size);
    for date in [internal_date, save_date] {
        out.number(date.cast_unsigned() ^ seconds(created));
    }

    FileNameFields { entry: id, size, wire_size }.abridge(&header.base, name);
    out.array(name);
}

pub(super) fn unpack(id: EntryId, packed: &[u8]) -> Entry {
    let mut from = PackedReader(packed);
    let EntryPrefix { tags, delivery, creation: (created, creation), has } = unpack_prefix(id, &mut from);
    let flags = collect_exact((0..from.number()).map(|_| {
        let flag = from.number();
        let stamp = Stamp(from.number() ^ created.0);
        FlagRegister { id: FlagId((flag >> 1) as u32), on: flag & 1 == 1, stamp }
    }));

    let message =
        MessageId::from_bytes(if has & HAS_OWN_MESSAGE == 0 { *id.as_bytes() } else { from.array() });
    let uidl = (has & HAS_UIDL != 0).then(|| from.text());
    let content = ContentId::from_bytes(from.array());
    let size = from.number();
    let wire_size = from.number() ^ size;
    let internal_date = (from.number() ^ seconds(created)).cast_signed();
    let save_date = (from.number() ^ seconds(created)).cast_signed();
    let base = FileNameFields { entry: id, size, wire_size }.expand(&[from.0]);

    let header =
        EntryHeader { message, content, size, wire_size, internal_date, save_date, base, delivery, uidl };
    Entry::from_parts(header, (created, creation), tags, flags)
}

pub(super) fn unpack_prefix(id: EntryId, from: &mut PackedReader<'_>) -> EntryPrefix {
    let [has] = from.array();
    let delivery = (has & HAS_DELIVERY != 0).then(|| DeliveryKey(u64::from_le_bytes(from.array())));
    let created = Stamp(from.number());
    let creation = unpack_dot(from, id.creation());
    let tags = collect_exact((0..from.number()).map(|_| {
        let mailbox = MailboxId::from_bytes(from.array());
        let validity = UidValidity::new(from.number() as u32);
        let uid = validity.zip(Uid::new(from.number() as u32));
        EntryTag { mailbox, uid, dot: unpack_dot(from, creation), stamp: Stamp(from.number() ^ created.0) }
    }));
    EntryPrefix { tags, delivery, creation: (created, creation), has }
}

/// Collects without spare capacity. There is nearly always one item, and `collect` would allocate for four.
fn collect_exact<T>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut all = Vec::with_capacity(items.size_hint().0);
    all.extend(items);
    all
}

fn seconds(stamp: Stamp) -> u64 {
    stamp.unix_ms() / 1000
}

fn pack_dot(out: &mut PackedWriter<'_>, dot: Dot, near: Dot) {
    let ours = dot.parts();
    let theirs = near.parts();
    out.number((ours.0 ^ theirs.0).into());
    out.number(ours.1 ^ theirs.1);
}

fn unpack_dot(from: &mut PackedReader<'_>, near: Dot) -> Dot {
    let (replica, seq) = near.parts();
    Dot::from_parts(from.number() as u32 ^ replica, from.number() ^ seq)
}
