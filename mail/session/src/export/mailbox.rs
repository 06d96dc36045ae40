//! Serializes a session's held view of a mailbox, for a move to another node.
//!
//! The new owner has the same messages, so the export lists only the UIDs, their flags and the highest
//! mod-sequence. It includes full metadata only for messages whose expunge has not been reported to the
//! client.
//!
//! Invariants:
//! - The client cannot distinguish the restored view from the exported one.
//! - An unchanged message is taken from the new owner's view. A changed message is restored with the flags
//!   that the client knows and an older mod-sequence, so that the change is reported.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::Arc;

use account::{MailboxView, MessageView};
use model::{ContentId, EntryId, Keyword, MailboxId, MessageId, ModSeq, SystemFlags, Uid, UidValidity};

use crate::export::{Reader, ResumeError, Writer};

/// Maximum expunged messages in a restored view. A client that is further behind must reconnect.
const EXPUNGED_MAX: usize = 100_000;

/// A client's view of a mailbox, restored from an export.
pub(crate) struct MailboxExport {
    pub(crate) view: Arc<MailboxView>,
    /// Number of messages expunged after the export was written. Only their UIDs and flags are known.
    pub(crate) unknown: usize,
}

/// A set of keywords, shared between messages.
type Keywords = Option<Arc<[Keyword]>>;

/// Writes `held`. `latest` is the current view, or `None` if the mailbox no longer exists.
pub(crate) fn write(out: &mut Writer, held: &MailboxView, latest: Option<&MailboxView>) {
    out.array(held.id.as_bytes());
    out.number(held.uid_validity.get());
    out.number(held.uid_next.get());
    out.number(held.highest_modseq.0);
    write_uids(out, held);
    write_flags(out, held);

    let gone = |message: &MessageView| latest.is_none_or(|latest| latest.rank_of(message.uid).is_err());
    let is_latest = latest.is_some_and(|latest| std::ptr::eq(latest, held));
    // If the mailbox is gone, the session will end without needing any of its messages.
    let gone: Vec<MessageView> =
        if is_latest || latest.is_none() { Vec::new() } else { held.iter().filter(gone).collect() };
    out.count(gone.len());
    for message in &gone {
        write_message(out, message);
    }
}

/// Writes the UIDs as ranges.
fn write_uids(out: &mut Writer, held: &MailboxView) {
    let mut runs: Vec<(u32, u32)> = Vec::new();
    for uid in held.flags_from(0).map(|message| message.uid.get()) {
        match runs.last_mut() {
            Some((_, last)) if *last + 1 == uid => *last = uid,
            Some(_) | None => runs.push((uid, uid)),
        }
    }
    write_runs(out, &runs);
}

/// Writes ascending, disjoint, inclusive ranges. Each is encoded as its distance from the end of the previous
/// range, then its length minus one.
pub(crate) fn write_runs(out: &mut Writer, runs: &[(u32, u32)]) {
    let mut next = 0;
    out.count(runs.len());
    for (first, last) in runs {
        out.number(first - next);
        out.number(last - first);
        next = *last;
    }
}

pub(crate) fn read_runs(from: &mut Reader<'_>) -> Result<Vec<(u32, u32)>, ResumeError> {
    let mut next = 0u32;
    from.list(|from| {
        let gap = from.number_32()?;
        let more = from.number_32()?;
        let first = next.checked_add(gap).filter(|first| *first > next);
        let run = first.and_then(|first| Some((first, first.checked_add(more)?)));
        let run = run.ok_or(ResumeError::Corrupt("ranges are not ascending"))?;
        next = run.1;
        Ok(run)
    })
}

/// Writes a table of keywords, a table of keyword sets, and the run-length encoded flags and set index of the
/// messages.
fn write_flags(out: &mut Writer, held: &MailboxView) {
    let mut words: BTreeMap<Keyword, usize> = BTreeMap::new();
    let mut sets: BTreeMap<Vec<usize>, usize> = BTreeMap::new();
    let mut last: (Option<Arc<[Keyword]>>, usize) = (None, 0);
    let mut runs: Vec<(u64, u8, usize)> = Vec::new();
    for message in held.flags_from(0) {
        let keywords = message.keywords;
        if last.0 != keywords {
            let number = |word: &Keyword| {
                let next = words.len();
                *words.entry(word.clone()).or_insert(next)
            };
            let set: Option<Vec<usize>> =
                keywords.as_ref().map(|keywords| keywords.iter().map(number).collect());
            let next = sets.len();
            // Index 0 means no keywords.
            last = (keywords, set.map_or(0, |set| 1 + *sets.entry(set).or_insert(next)));
        }

        let flags = message.flags.bits();
        match runs.last_mut() {
            Some((count, with, set)) if (*with, *set) == (flags, last.1) => *count += 1,
            Some(_) | None => runs.push((1, flags, last.1)),
        }
    }

    let mut words: Vec<(Keyword, usize)> = words.into_iter().collect();
    words.sort_by_key(|(_, number)| *number);
    out.count(words.len());
    for (word, _) in words {
        out.text(word.as_str());
    }

    let mut sets: Vec<(Vec<usize>, usize)> = sets.into_iter().collect();
    sets.sort_by_key(|(_, number)| *number);
    out.count(sets.len());
    for (set, _) in sets {
        out.count(set.len());
        for word in set {
            out.count(word);
        }
    }

    out.count(runs.len());
    for (count, flags, set) in runs {
        out.number(count);
        out.byte(flags);
        out.count(set);
    }
}

fn write_message(out: &mut Writer, message: &MessageView) {
    out.number(message.uid.get());
    out.byte(message.flags.bits());

    let keywords = message.keywords.as_deref().unwrap_or_default();
    out.count(keywords.len());
    for keyword in keywords {
        out.text(keyword.as_str());
    }

    out.number(message.modseq.0);
    out.signed(message.internal_date);
    out.signed(message.save_date);
    out.number(message.wire_size);
    out.number(message.size);
    out.array(message.entry.as_bytes());
    out.array(message.message.as_bytes());
    out.array(message.content.id().as_bytes());
    out.text(&message.base);
    out.text(message.uidl.as_deref().unwrap_or_default());
}

fn read_message(from: &mut Reader<'_>) -> Result<MessageView, ResumeError> {
    let uid = read_uid(from)?;
    let flags = SystemFlags::from_bits(from.byte()?);
    let keywords = from.list(read_keyword)?;
    let keywords = (!keywords.is_empty()).then(|| keywords.into());

    let modseq = ModSeq(from.number()?);
    let internal_date = from.signed()?;
    let save_date = from.signed()?;
    let wire_size = from.number()?;
    let size = from.number()?;
    let entry = EntryId::from_bytes(from.array()?);
    let message = MessageId::from_bytes(from.array()?);
    let content = ContentId::from_bytes(from.array()?);
    let base = from.text()?.into();
    let uidl = Some(from.text()?).filter(|uidl| !uidl.is_empty()).map(Arc::from);

    Ok(MessageView {
        uid,
        flags,
        keywords,
        modseq,
        internal_date,
        save_date,
        wire_size,
        size,
        entry,
        message,
        content: content.into(),
        base,
        uidl,
    })
}

pub(crate) fn read_uid(from: &mut Reader<'_>) -> Result<Uid, ResumeError> {
    Uid::new(from.number_32()?).ok_or(ResumeError::Corrupt("invalid UID"))
}

pub(crate) fn read_keyword(from: &mut Reader<'_>) -> Result<Keyword, ResumeError> {
    Keyword::new(from.text()?).ok_or(ResumeError::Corrupt("invalid keyword"))
}

/// A decoded mailbox export, before it is combined with the current view.
struct DecodedView {
    id: MailboxId,
    uid_validity: UidValidity,
    uid_next: Uid,
    highest_modseq: ModSeq,
    uids: Vec<(u32, u32)>,
    sets: Vec<Keywords>,
    flags: Vec<(u64, u8, usize)>,
    gone: BTreeMap<Uid, MessageView>,
}

fn decode(from: &mut Reader<'_>) -> Result<DecodedView, ResumeError> {
    let id = MailboxId::from_bytes(from.array()?);
    let uid_validity = UidValidity::new(from.number_32()?);
    let uid_validity = uid_validity.ok_or(ResumeError::Corrupt("invalid UIDVALIDITY"))?;
    let uid_next = read_uid(from)?;
    let highest_modseq = ModSeq(from.number()?);
    let uids = read_runs(from)?;

    let words = from.list(read_keyword)?;
    let mut sets: Vec<Keywords> = vec![None];
    sets.extend(from.list(|from| {
        let set = from.list(|from| {
            let word = usize::try_from(from.number()?).ok().and_then(|word| words.get(word));
            word.cloned().ok_or(ResumeError::Corrupt("keyword index out of range"))
        });
        Ok(Some(set?.into()))
    })?);

    let flags = from.list(|from| {
        let count = from.number()?;
        let flags = from.byte()?;
        let set = usize::try_from(from.number()?).ok().filter(|set| *set < sets.len());
        Ok((count, flags, set.ok_or(ResumeError::Corrupt("keyword set index out of range"))?))
    })?;

    let gone = from.list(read_message)?;
    let gone = gone.into_iter().map(|message| (message.uid, message)).collect();
    Ok(DecodedView { id, uid_validity, uid_next, highest_modseq, uids, sets, flags, gone })
}

/// Restores an exported view. `find` returns the current view for a mailbox ID.
pub(crate) fn read(
    from: &mut Reader<'_>,
    find: impl FnOnce(MailboxId) -> Option<Arc<MailboxView>>,
) -> Result<MailboxExport, ResumeError> {
    let told = decode(from)?;
    let latest = find(told.id).filter(|latest| latest.uid_validity == told.uid_validity);
    let Some(latest) = latest else {
        // The session will only report that the mailbox is gone, so an empty view is enough.
        let empty = MailboxView::from_messages(told.id, told.uid_validity, Vec::new());
        return Ok(MailboxExport { view: Arc::new(empty), unknown: 0 });
    };
    rebuild_view(told, &latest)
}

fn rebuild_view(mut told: DecodedView, latest: &Arc<MailboxView>) -> Result<MailboxExport, ResumeError> {
    let uids = told.uids.iter().map(|(first, last)| u64::from(last - first) + 1).sum();
    let flagged = told.flags.iter().fold(0, |sum: u64, (count, ..)| sum.saturating_add(*count));
    let is_as_far = (told.uid_next, told.highest_modseq) == (latest.uid_next, latest.highest_modseq);
    // Usually nothing has changed. Detect that without reading the messages of a large mailbox.
    if is_as_far && told.gone.is_empty() && [uids, flagged] == [u64::from(latest.len()); 2] {
        return Ok(MailboxExport { view: Arc::clone(latest), unknown: 0 });
    }

    let mut present = latest.iter().peekable();
    let mut flags = std::mem::take(&mut told.flags).into_iter().peekable();
    let mut messages = Vec::new();
    let mut same = true;
    let mut gone = 0;
    let mut unknown = 0;

    for (first, last) in std::mem::take(&mut told.uids) {
        for number in first..=last {
            let uid = Uid::new(number).ok_or(ResumeError::Corrupt("invalid UID"))?;
            let (bits, set) = next_flags(&mut flags)?;
            let known = ReportedFlags {
                flags: SystemFlags::from_bits(bits),
                keywords: told.sets.get(set).cloned().flatten(),
            };

            match seek_uid(&mut present, uid) {
                Some(message) if message.modseq <= told.highest_modseq => messages.push(message),
                Some(message) => {
                    same = false;
                    messages.push(known.apply_to(message, told.highest_modseq));
                }
                None => {
                    same = false;
                    gone += 1;
                    if gone > EXPUNGED_MAX {
                        return Err(ResumeError::Changed("too many unreported expunges"));
                    }

                    let before = told.gone.remove(&uid);
                    unknown += usize::from(before.is_none());
                    messages.push(before.unwrap_or_else(|| known.placeholder(uid, told.highest_modseq)));
                }
            }
        }
    }

    if flags.next().is_some() {
        return Err(ResumeError::Corrupt("more flag entries than messages"));
    }
    same &= messages.len() == latest.len() as usize;
    let view = if same && is_as_far {
        Arc::clone(latest)
    } else {
        Arc::new(latest.as_known(told.uid_next, told.highest_modseq, messages))
    };
    Ok(MailboxExport { view, unknown })
}

/// Advances to the message with this UID, if it exists. Calls must use ascending UIDs.
fn seek_uid(present: &mut Peekable<impl Iterator<Item = MessageView>>, uid: Uid) -> Option<MessageView> {
    while present.next_if(|message| message.uid < uid).is_some() {}
    present.next_if(|message| message.uid == uid)
}

/// Returns the flag bits and keyword set index of the next message.
fn next_flags(
    runs: &mut Peekable<impl Iterator<Item = (u64, u8, usize)>>,
) -> Result<(u8, usize), ResumeError> {
    while runs.next_if(|(count, _, _)| *count == 0).is_some() {}
    let (count, flags, set) = runs.peek_mut().ok_or(ResumeError::Corrupt("too few flag entries"))?;
    *count -= 1;
    let next = (*flags, *set);
    runs.next_if(|(count, _, _)| *count == 0);
    Ok(next)
}

/// A message's flags as last reported to the client.
struct ReportedFlags {
    flags: SystemFlags,
    keywords: Keywords,
}

impl ReportedFlags {
    /// Restores the client's version of a message that has changed since.
    fn apply_to(self, message: MessageView, modseq: ModSeq) -> MessageView {
        MessageView { flags: self.flags, keywords: self.keywords, modseq, ..message }
    }

    /// Builds a placeholder for a message that was expunged after the export.
    fn placeholder(self, uid: Uid, modseq: ModSeq) -> MessageView {
        MessageView { flags: self.flags, keywords: self.keywords, ..MessageView::blank(uid, modseq) }
    }
}
