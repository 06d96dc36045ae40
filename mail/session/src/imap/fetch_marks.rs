//! Fast path for a FETCH of only UID, FLAGS and MODSEQ, which clients use to resynchronize a whole mailbox.
//! It reads only those columns.
//!
//! The output must be identical to that of `fetch_line`.

use account::MessageFlags;
use bytes::BytesMut;
use codec::imap::FetchItem;

use super::updates::flag_names;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    Uid,
    Flags,
    ModSeq,
}

/// The items in each response, in order.
pub(super) struct MarksPlan(Vec<Item>);

impl MarksPlan {
    /// Returns `None` if any other item is requested. With `condstore`, FLAGS implies MODSEQ (RFC 7162 §3.1).
    pub(super) fn new(asked: &[FetchItem], condstore: bool) -> Option<Self> {
        let known =
            [(FetchItem::Uid, Item::Uid), (FetchItem::Flags, Item::Flags), (FetchItem::ModSeq, Item::ModSeq)];
        let item = |asked: &FetchItem| known.iter().find(|(known, _)| known == asked).map(|(_, item)| *item);
        let mut items: Vec<_> = asked.iter().map(item).collect::<Option<_>>()?;
        if condstore && items.contains(&Item::Flags) && !items.contains(&Item::ModSeq) {
            items.push(Item::ModSeq);
        }
        Some(Self(items))
    }

    pub(super) fn write(
        &self,
        out: &mut BytesMut,
        rank: u32,
        marks: &MessageFlags,
        recent: bool,
        uid_only: bool,
    ) {
        let mut writer = super::updates::begin_fetch(out, rank, marks.uid, uid_only);
        for item in &self.0 {
            match item {
                Item::Uid => writer.uid(out, marks.uid),
                Item::Flags => writer.flags(out, flag_names(marks), recent),
                Item::ModSeq => writer.modseq(out, marks.modseq),
            }
        }
        writer.end(out);
    }
}
