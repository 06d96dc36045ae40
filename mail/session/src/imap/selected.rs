//! The selected mailbox as this session's client knows it.
//!
//! Invariants:
//! - `held` is the view last reported to the client. Sequence numbers refer to it, even if the mailbox has
//!   changed since. A message's rank is its sequence number minus one.
//! - A message is `\Recent` in at most one read-write session (RFC 3501 §2.3.2).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use account::{MailboxView, Snapshot};
use codec::imap::SequenceSet;
use codec::imap::set::Bound;
use model::{Keyword, MailboxName, ModSeq, Uid};

/// Maximum entries in `Selected::reported`. Beyond this, sending some flags twice is cheaper than tracking them.
const REPORTED_MAX: usize = 10_000;
/// Maximum ranges of `\Recent` messages per session. The oldest range loses the flag first.
const RECENT_RUNS_MAX: usize = 64;

/// As many as the owner remembers former UIDs.
const MARKED_MAX: usize = 10_000;

pub(super) struct Selected {
    pub(super) name: MailboxName,
    pub(super) held: Arc<MailboxView>,
    pub(super) read_only: bool,
    pub(super) recent: Recent,
    /// The UID ranges that `$` stands for (RFC 5182).
    pub(super) saved: Vec<(Uid, Uid)>,
    pub(super) contexts: Vec<super::context::SearchContext>,
    /// The UIDs that this session has marked `\Deleted`, of which UID EXPUNGE needs those that were renumbered.
    marked: BTreeSet<Uid>,
    /// New messages whose items NOTIFY has yet to send.
    pub(super) unfetched: Vec<Uid>,
    /// The layout of the last BINARY section, which a download in pieces needs again.
    pub(super) layout: Option<Box<super::fetch_binary::KnownLayout>>,
    /// Messages whose flags STORE or FETCH reported from a view newer than `held`, with the mod-sequence at
    /// that time. Zero means that the flags must still be sent.
    reported: BTreeMap<Uid, ModSeq>,
    /// Whether `reported` reached its limit and has lost entries.
    reported_overflowed: bool,
    /// Keywords that FLAGS has announced.
    keywords: BTreeSet<Keyword>,
}

impl Selected {
    pub(super) fn new(name: MailboxName, view: Arc<MailboxView>, read_only: bool, has_recent: bool) -> Self {
        let mut selected = Self::restored(
            name,
            Arc::clone(&view),
            read_only,
            Recent::default(),
            BTreeMap::new(),
            BTreeSet::new(),
        );
        if has_recent {
            selected.recent.claim(&view, read_only, 0);
        }
        selected.learn_keywords(view.keywords.iter());
        selected
    }

    /// Restores a selection that another node exported.
    pub(super) fn restored(
        name: MailboxName,
        held: Arc<MailboxView>,
        read_only: bool,
        recent: Recent,
        reported: BTreeMap<Uid, ModSeq>,
        keywords: BTreeSet<Keyword>,
    ) -> Self {
        Self {
            name,
            held,
            read_only,
            recent,
            reported,
            reported_overflowed: false,
            keywords,
            saved: Vec::new(),
            contexts: Vec::new(),
            marked: BTreeSet::new(),
            unfetched: Vec::new(),
            layout: None,
        }
    }

    /// Resolves a set, which may be `$`, in the held view.
    pub(super) fn ranks(&self, set: &SequenceSet, uid: bool) -> Result<Vec<Range<u32>>, super::TaggedReply> {
        if set.is_saved() {
            return Ok(ranks_of_uids(&self.saved, &self.held));
        }
        ranks(set, uid, &self.held).map_err(|NoSuchMessage| super::bad("No such message"))
    }

    pub(super) fn note_marked(&mut self, uids: &[Uid]) {
        self.marked.extend(uids);
        while self.marked.len() > MARKED_MAX {
            self.marked.pop_first();
        }
    }

    /// Returns the marked UIDs in `set` that have left the view. The client may have sent the command before it read
    /// that they were renumbered (R-U11).
    pub(super) fn take_marked(&mut self, set: &SequenceSet) -> Vec<Uid> {
        let Some(last) = self.marked.last() else { return Vec::new() };
        let last = self
            .held
            .len()
            .checked_sub(1)
            .and_then(|rank| self.held.get(rank))
            .map_or(*last, |one| one.uid.max(*last));
        let ranges = set.resolve(last.get());

        let is_named = |uid: &Uid| {
            let at = ranges.partition_point(|range| *range.end() < uid.get());
            ranges.get(at).is_some_and(|range| range.contains(&uid.get()))
        };
        let named = self.marked.extract_if(.., is_named);
        named.filter(|uid| self.held.flags_of(*uid).is_none()).collect()
    }

    /// The mailbox's name and view in `snapshot`. `None` if it was deleted or its UIDVALIDITY changed.
    pub(super) fn find<'a>(&self, snapshot: &'a Snapshot) -> Option<(&'a MailboxName, &'a Arc<MailboxView>)> {
        let (name, entry) = match snapshot.mailboxes.get_key_value(&self.name) {
            Some((name, entry)) if entry.view.as_ref().is_some_and(|view| view.id == self.held.id) => {
                (name, entry)
            }
            Some(_) | None => snapshot.by_id(self.held.id)?,
        };
        let view = entry.view.as_ref()?;
        (view.uid_validity == self.held.uid_validity).then_some((name, view))
    }

    /// Records keywords in use. Returns whether any is new to the client.
    pub(super) fn learn_keywords<'a>(&mut self, keywords: impl IntoIterator<Item = &'a Keyword>) -> bool {
        let mut has_changed = false;
        let mut last: Option<&Keyword> = None;
        for keyword in keywords {
            if last == Some(keyword) {
                continue;
            }
            last = Some(keyword);
            if !self.keywords.contains(keyword) {
                self.keywords.insert(keyword.clone());
                has_changed = true;
            }
        }
        has_changed
    }

    pub(super) fn keywords(&self) -> impl Iterator<Item = &Keyword> {
        self.keywords.iter()
    }

    /// Records that the client knows the message's flags as of `modseq`.
    pub(super) fn mark_reported(&mut self, uid: Uid, modseq: ModSeq) {
        if self.reported.len() >= REPORTED_MAX {
            self.reported.clear();
            self.reported_overflowed = true;
        }
        self.reported.insert(uid, modseq);
    }

    /// Records that the client knows of a change up to `modseq` but may not know the flags, so they must
    /// still be sent.
    pub(super) fn mark_partly_reported(&mut self, uid: Uid, modseq: ModSeq) {
        if !self.was_reported(uid, modseq) {
            self.mark_reported(uid, ModSeq(0));
        }
    }

    /// Whether the client may know a later state of the message than its state in `held`.
    pub(super) fn is_ahead(&self, uid: Uid, held_modseq: ModSeq) -> bool {
        self.reported.get(&uid).map_or(self.reported_overflowed, |reported| *reported != held_modseq)
    }

    pub(super) fn was_reported(&self, uid: Uid, modseq: ModSeq) -> bool {
        self.reported.get(&uid) == Some(&modseq)
    }

    /// The messages whose flags were reported at a mod-sequence above `modseq`.
    pub(super) fn reported_since(&self, modseq: ModSeq) -> impl Iterator<Item = (Uid, ModSeq)> + '_ {
        self.reported
            .iter()
            .filter(move |(_, reported)| **reported > modseq)
            .map(|(uid, reported)| (*uid, *reported))
    }

    /// Makes `view` the held view, once its changes are reported to the client.
    pub(super) fn hold(&mut self, view: Arc<MailboxView>) {
        self.held = view;
        self.reported = BTreeMap::new();
        self.reported_overflowed = false;
    }
}

/// The messages that are `\Recent` in this session, as ascending inclusive UID ranges.
#[derive(Clone, Debug, Default)]
pub(super) struct Recent(Vec<(u32, u32)>);

impl Recent {
    /// Adds the messages in `view` that no session has claimed, and claims them unless `read_only`. `known`
    /// is the highest UID that this session has seen.
    pub(super) fn claim(&mut self, view: &MailboxView, read_only: bool, known: u32) {
        // "If it is not possible to determine whether or not this session is the first session to be notified about
        // a message, then that message SHOULD be considered recent" (RFC 3501 §2.3.2); here it is possible.
        let taken = if read_only { view.recent.load(Ordering::Acquire) } else { view.claim_recent() };
        let first = taken.max(known).saturating_add(1);
        let last = view.uid_next.get() - 1;
        if first > last {
            return;
        }

        match self.0.last_mut() {
            Some((_, before)) if *before + 1 == first => *before = last,
            Some(_) | None => self.0.push((first, last)),
        }
        if self.0.len() > RECENT_RUNS_MAX {
            self.0.remove(0);
        }
    }

    /// Restores exported ranges. Returns `None` if there are too many.
    pub(super) fn from_runs(runs: Vec<(u32, u32)>) -> Option<Self> {
        (runs.len() <= RECENT_RUNS_MAX).then_some(Self(runs))
    }

    pub(super) fn contains(&self, uid: Uid) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < uid.get());
        self.0.get(at).is_some_and(|(first, _)| *first <= uid.get())
    }

    pub(super) fn runs(&self) -> impl Iterator<Item = (Uid, Uid)> + '_ {
        self.0.iter().filter_map(|(first, last)| Some((Uid::new(*first)?, Uid::new(*last)?)))
    }

    pub(super) fn count(&self, view: &MailboxView) -> u32 {
        self.runs().map(|(first, last)| rank_above(view, last.get()) - rank_at_least(view, first.get())).sum()
    }
}

/// Rank of the first message whose UID is at least `uid`.
fn rank_at_least(view: &MailboxView, uid: u32) -> u32 {
    Uid::new(uid).map_or(0, |uid| view.rank_of(uid).unwrap_or_else(|next| next))
}

/// Rank of the first message whose UID is above `uid`.
fn rank_above(view: &MailboxView, uid: u32) -> u32 {
    uid.checked_add(1).map_or(view.len(), |next| rank_at_least(view, next))
}

/// A sequence number that names no message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NoSuchMessage;

/// Resolves a set to ascending, disjoint ranges of ranks in `view`.
///
/// Nonexistent UIDs are ignored (RFC 3501 §6.4.8). An out-of-range sequence number is an error, except for
/// `*` in an empty mailbox and the `n` of `n:*`, which clients use to poll for new mail.
fn ranks(set: &SequenceSet, uid: bool, view: &MailboxView) -> Result<Vec<Range<u32>>, NoSuchMessage> {
    let beyond = |bound: Bound| matches!(bound, Bound::Number(number) if number > view.len());
    let wrong = |(first, last): &(Bound, Bound)| {
        let star = *first == Bound::Star || *last == Bound::Star;
        !star && (beyond(*first) || beyond(*last))
    };
    if !uid && set.ranges().iter().any(wrong) {
        return Err(NoSuchMessage);
    }
    Ok(existing_ranks(set, uid, view))
}

/// Like [`ranks`], but ignores out-of-range sequence numbers.
pub(super) fn existing_ranks(set: &SequenceSet, uid: bool, view: &MailboxView) -> Vec<Range<u32>> {
    let mut chosen: Vec<Range<u32>> = Vec::new();
    let mut add = |range: Range<u32>| match chosen.last_mut() {
        _ if range.is_empty() => {}
        Some(before) if before.end == range.start => before.end = range.end,
        Some(_) | None => chosen.push(range),
    };

    if uid {
        let greatest = view.last_uid().map_or(0, Uid::get);
        for range in set.resolve(greatest) {
            add(rank_at_least(view, *range.start())..rank_above(view, *range.end()));
        }
        return chosen;
    }

    for range in set.resolve(view.len()) {
        add((range.start() - 1).min(view.len())..(*range.end()).min(view.len()));
    }
    chosen
}

/// The non-empty ranges of ranks that these UID ranges cover.
pub(super) fn ranks_of_uids(ranges: &[(Uid, Uid)], view: &MailboxView) -> Vec<Range<u32>> {
    ranges
        .iter()
        .map(|(first, last)| rank_at_least(view, first.get())..rank_above(view, last.get()))
        .filter(|range| !range.is_empty())
        .collect()
}

/// UIDs of the messages at these ranks.
pub(super) fn uids(ranks: &[Range<u32>], view: &MailboxView) -> Vec<Uid> {
    let of = |range: &Range<u32>| {
        view.flags_from(range.start).take((range.end - range.start) as usize).map(|message| message.uid)
    };
    ranks.iter().flat_map(of).collect()
}
