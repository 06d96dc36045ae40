//! FETCH and UID FETCH (RFC 3501 §6.4.5, RFC 7162 §3.1.4, §3.2.6).
//!
//! Messages are processed in batches and their bodies in chunks. For each batch, the session sets `\Seen` and
//! requests parsed fields if the items require it. It then writes responses (see `fetch_line`) as fast as the
//! client reads them.
//!
//! Invariants:
//! - However large the FETCH, memory holds only one batch, one chunk and the prefetched messages.
//! - A response is started only once its first body bytes have been read. A message that fails earlier is
//!   omitted and the command returns NO. A read failure after the literal's size was sent closes the
//!   connection, because the client would take later output for message data.
//! - Flags come from the latest view. The set of messages and their sequence numbers come from the held view.
//! - Flags and mod-sequences never regress (RFC 7162 §3.1). An expunged message exists only in the held view,
//!   so it is omitted if the client has seen a later state.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use account::api::{EditFlags, FlagEdit};
use account::{Change, Fields, MailboxView, MessageView, Request};
use bytes::{Bytes, BytesMut};
use codec::imap::command::{FetchCommand, PartialRange};
use codec::imap::{Code, FetchItem, Tag};
use model::rights::Right;
use model::{Flag, ModSeq, SystemFlag, Uid};

use super::fetch_binary::KnownLayout;
use super::fetch_line::{FetchLine, FetchNeed, FetchPlan};
use super::modseq::ClientModSeq;
use super::origin::Origin;
use super::selected::Selected;
use super::updates::UpdateMode;
use super::{CloseReason, CommandState, Imap, StartResult, Step, TaggedReply, bad, no, ok, prefetch};
use crate::{BackendReply, BackendRequest, Description, Read, ReadFailed, ReadReply};

/// Messages per batch. Large enough to amortize the thread switch of a backend request.
const BATCH: usize = 1024;
/// Maximum total message size per batch, because larger messages tend to have larger structures.
const BATCH_BYTES: u64 = 4 << 20;
/// The most that one message contributes to `BATCH_BYTES`. Size beyond this is content, not structure.
const MESSAGE_BYTES: u64 = 128 << 10;
/// Bytes per read.
const CHUNK: u32 = 128 * 1024;

pub(super) struct Fetch {
    uid: bool,
    plan: FetchPlan,
    changed_since: Option<ModSeq>,
    sets_seen: bool,
    held: Arc<MailboxView>,
    /// Ranges of ranks (zero-based sequence numbers) still to process.
    todo: VecDeque<Range<u32>>,
    /// Messages that are ready to be written.
    batch: VecDeque<Message>,
    wait: FetchWait,
    line: Option<Box<FetchLine>>,
    /// Buffer reused for each response.
    buffer: BytesMut,
    some_gone: bool,
    /// True if a FETCH of only UID, FLAGS and MODSEQ omitted an expunged message. The client misses no data,
    /// so the result is still OK.
    some_left_out: bool,
    /// The response code for the tagged NO if some messages could not be read.
    unreadable: Option<Code>,
}

/// The backend request that a FETCH is waiting for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchWait {
    Nothing,
    Seen,
    Descriptions,
    Octets,
    Layout(message::Span),
    /// A prefetch of this many messages.
    Ahead(usize),
}

/// A message in the current batch.
pub(super) struct Message {
    pub(super) rank: u32,
    pub(super) view: MessageView,
    /// The message's mod-sequence in the held view.
    held_modseq: ModSeq,
    pub(super) description: Option<Description>,
    /// True if this FETCH set `\Seen`, in which case FLAGS is sent even if not requested.
    pub(super) seen_now: bool,
    /// The prefetched message. Empty if the prefetch failed, and `None` if none was attempted.
    pub(super) ahead: Option<Bytes>,
    /// Set just before the response is written, if X-MAILBOX or X-REAL-UID is requested.
    pub(super) origin: Option<Origin>,
}

impl Fetch {
    pub(super) fn is_mid_response(&self) -> bool {
        self.line.as_ref().is_some_and(|line| line.is_begun())
    }

    /// Whether the last reply of the backend has stopped short of the next message.
    fn lacks_next_description(&self) -> bool {
        self.plan.fields != Fields::NONE && self.batch.front().is_some_and(|next| next.description.is_none())
    }

    fn sync_mode(&self) -> UpdateMode {
        UpdateMode::of_message_command(self.uid)
    }

    /// Fills the batch from the latest view, falling back to the held view for expunged messages.
    fn fill(&mut self, latest: &Arc<MailboxView>, selected: &Selected) {
        let held = Arc::clone(&self.held);
        let is_latest = Arc::ptr_eq(latest, &held);
        let mut space = BATCH_BYTES;

        while self.batch.len() < BATCH && space > 0 {
            let Some(range) = self.todo.front_mut() else { return };
            for known in held.iter_from(range.start).take((range.end - range.start) as usize) {
                let rank = range.start;
                range.start += 1;
                let current = if is_latest { None } else { latest.by_known_uid(known.uid) };
                let is_gone = !is_latest && current.is_none();
                let held_modseq = known.modseq;
                let view = current.unwrap_or(known);

                if self.changed_since.is_some_and(|since| is_gone || view.modseq <= since) {
                    continue;
                }
                if is_gone && self.plan.sends_state() && selected.is_ahead(view.uid, held_modseq) {
                    self.some_gone |= !self.uid;
                    continue;
                }

                space = space.saturating_sub(view.wire_size.min(MESSAGE_BYTES));
                self.batch.push_back(Message {
                    rank,
                    view,
                    held_modseq,
                    description: None,
                    seen_now: false,
                    ahead: None,
                    origin: None,
                });
                if self.batch.len() == BATCH || space == 0 {
                    break;
                }
            }

            if range.start >= range.end {
                self.todo.pop_front();
            }
        }
    }

    fn unseen(&self, latest: &MailboxView) -> Vec<Uid> {
        let unseen = |message: &&Message| {
            !message.view.flags.contains(SystemFlag::Seen)
                && latest.flags_of_known(message.view.uid).is_some()
        };
        self.batch.iter().filter(unseen).map(|message| message.view.uid).collect()
    }

    fn tagged_reply(&self) -> TaggedReply {
        if let Some(code) = &self.unreadable {
            no(code.clone(), "Some of the messages could not be read")
        } else if self.some_gone {
            no(Code::ExpungeIssued, "Some of the messages no longer exist")
        } else {
            ok("Fetch completed").with((self.some_left_out && !self.uid).then_some(Code::ExpungeIssued))
        }
    }

    fn failed(&mut self, why: &ReadFailed) {
        match why {
            ReadFailed::Gone => self.some_gone = true,
            ReadFailed::Failed(error) => {
                tracing::warn!(%error, "cannot read a message for FETCH; omitting it");
                self.unreadable.get_or_insert(Code::ServerBug);
            }
            ReadFailed::Unavailable(_) => {
                self.unreadable.get_or_insert(Code::Unavailable);
            }
        }
    }
}

/// Restricts ranges of ranks to the PARTIAL modifier's page (RFC 9394 §3.3).
fn page(ranges: Vec<Range<u32>>, partial: PartialRange) -> Vec<Range<u32>> {
    let wanted = partial.within(ranges.iter().map(ExactSizeIterator::len).sum());
    let mut before = 0;
    let cut = |range: Range<u32>| {
        let [start, end] = [wanted.start, wanted.end]
            .map(|at| range.start + at.saturating_sub(before).min(range.len()) as u32);
        before += range.len();
        (start < end).then_some(start..end)
    };
    ranges.into_iter().filter_map(cut).collect()
}

impl Imap {
    pub(super) fn fetch(&mut self, fetch: FetchCommand) -> StartResult {
        let FetchCommand { uid, set, items, changed_since, vanished, partial } = fetch;
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        let held = Arc::clone(&selected.held);
        let mut todo = selected.ranks(&set, uid)?;
        if let Some(partial) = partial {
            todo = page(todo, partial);
        }

        if vanished && !self.user.as_ref().is_some_and(|user| user.qresync) {
            return Err(bad("QRESYNC is not enabled"));
        }
        if changed_since.is_some() || items.contains(&FetchItem::ModSeq) {
            self.enable_condstore();
        }

        let changed_since = changed_since.map(|since| self.client_modseq(since));
        if vanished && let Some(since) = changed_since {
            // `*` is the last message that the client knows, which may be one that vanished.
            let runs: Vec<_> = set.resolve(u32::MAX).iter().map(|run| (*run.start(), *run.end())).collect();
            let gone = super::select::vanished_among(&held, since, &runs);
            self.send_vanished(gone, true);
        }

        self.fetch_ranks(uid, todo, items, changed_since)
    }

    /// Starts a FETCH of the messages at these ranks of the held view.
    pub(super) fn fetch_ranks(
        &mut self,
        uid: bool,
        todo: Vec<Range<u32>>,
        items: Vec<FetchItem>,
        changed_since: Option<ClientModSeq>,
    ) -> StartResult {
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        let held = Arc::clone(&selected.held);
        let read_only = selected.read_only;
        let condstore = self.user.as_ref().is_some_and(|user| user.condstore);
        let own_rule = self.user.as_ref().and_then(|user| user.snapshot.metadata.thread_rule);
        let may_set_seen = !read_only && self.rights_in(held.id).contains(Right::Seen);
        let sets_seen = may_set_seen && items.iter().any(FetchItem::sets_seen);

        Ok(Step::Running(CommandState::Fetch(Box::new(Fetch {
            uid,
            plan: FetchPlan::new(
                items,
                uid,
                changed_since.is_some(),
                condstore,
                self.has_mode(super::Modes::UID_ONLY),
                own_rule.unwrap_or(self.options.thread_rule),
            ),
            changed_since: changed_since.map(ClientModSeq::modseq),
            sets_seen,
            held,
            todo: todo.into(),
            batch: VecDeque::new(),
            wait: FetchWait::Nothing,
            line: None,
            buffer: BytesMut::new(),
            some_gone: false,
            some_left_out: false,
            unreadable: None,
        }))))
    }

    pub(super) fn fetch_step(&mut self, tag: Tag, name: &'static str, mut fetch: Box<Fetch>) -> bool {
        while self.waiting.is_none() {
            if !self.out.has_capacity(CHUNK as usize) {
                self.suspend(tag, name, CommandState::Fetch(fetch));
                return false;
            }

            if let Some(line) = fetch.line.take() {
                self.write_line(&mut fetch, *line);
            } else if fetch.lacks_next_description() {
                self.describe_batch(&mut fetch);
            } else if fetch.plan.sends_whole()
                && let Some(messages) = prefetch::next(&fetch.batch)
            {
                fetch.wait = FetchWait::Ahead(messages.len());
                self.request(BackendRequest::Read(Read::Whole { mailbox: fetch.held.id, messages }));
            } else if let Some(mut message) = fetch.batch.pop_front() {
                if fetch.plan.sends_origin() {
                    message.origin = self.origin(&fetch.held, message.view.uid);
                }
                let recent =
                    self.selected().is_some_and(|selected| selected.recent.contains(message.view.uid));
                let line =
                    FetchLine::begin(message, recent, fetch.plan.uid_only, std::mem::take(&mut fetch.buffer));
                self.write_line(&mut fetch, line);
            } else if fetch.todo.is_empty() {
                let ending = fetch.tagged_reply();
                let moment = fetch.sync_mode();
                self.finish(&tag, ending, moment);
                return true;
            } else if fetch.plan.marks.is_some() {
                self.write_marks(&mut fetch);
            } else {
                self.next_batch(&mut fetch);
            }
        }

        self.suspend(tag, name, CommandState::Fetch(fetch));
        true
    }

    /// Writes one chunk of responses for a FETCH of only UID, FLAGS and MODSEQ.
    fn write_marks(&mut self, fetch: &mut Fetch) {
        let latest = self.latest().filter(|latest| !Arc::ptr_eq(latest, &fetch.held));
        self.announce_keywords(fetch);
        let Fetch { plan, changed_since, held, todo, buffer, some_left_out, .. } = fetch;
        let (Some(items), Some(range), Some(selected)) = (&plan.marks, todo.front_mut(), self.selected())
        else {
            return todo.clear();
        };
        let tells_flags = plan.sends_flags(false);
        let tells_state = plan.sends_state();

        for known in held.flags_from(range.start).take((range.end - range.start) as usize) {
            let rank = range.start;
            range.start += 1;
            let current = latest.as_ref().map(|latest| latest.flags_of_known(known.uid));
            let marks = current.as_ref().and_then(Option::as_ref).unwrap_or(&known);

            if changed_since.is_some_and(|since| current == Some(None) || marks.modseq <= since) {
                continue;
            }
            if tells_state && current == Some(None) && selected.is_ahead(known.uid, known.modseq) {
                *some_left_out = true;
                continue;
            }

            items.write(buffer, rank, marks, selected.recent.contains(marks.uid), plan.uid_only);
            if tells_flags && marks.modseq != known.modseq {
                selected.mark_reported(marks.uid, marks.modseq);
            } else if tells_state && marks.modseq != known.modseq {
                selected.mark_partly_reported(marks.uid, marks.modseq);
            }
            if buffer.len() >= CHUNK as usize {
                break;
            }
        }

        todo.pop_front_if(|range| range.start >= range.end);
        self.out.append(buffer);
    }

    /// Sends FLAGS for new keywords before a FETCH response uses them (RFC 3501 §7.2.6). Call this whenever
    /// flags are taken from the latest view.
    fn announce_keywords(&mut self, fetch: &Fetch) {
        if !fetch.plan.sends_flags(fetch.sets_seen) {
            return;
        }

        let Some(latest) = self.latest().filter(|latest| !Arc::ptr_eq(latest, &fetch.held)) else { return };
        if self.selected().is_some_and(|selected| selected.learn_keywords(latest.keywords.iter())) {
            self.send_flags();
        }
    }

    fn next_batch(&mut self, fetch: &mut Fetch) {
        let latest = self.latest().unwrap_or_else(|| Arc::clone(&fetch.held));
        self.announce_keywords(fetch);
        let Some(selected) = self.selected() else { return fetch.todo.clear() };
        fetch.fill(&latest, selected);

        let unseen = if fetch.sets_seen { fetch.unseen(&latest) } else { Vec::new() };
        if unseen.is_empty() {
            return self.describe_batch(fetch);
        }

        let edit = EditFlags {
            mailbox: (&*fetch.held).into(),
            uids: unseen,
            edit: FlagEdit::Add,
            flags: vec![Flag::System(SystemFlag::Seen)],
            unchanged_since: None,
        };
        // A guest may have lost the right since the FETCH began.
        let Ok(request) = self.authorize(Request::Change(Change::EditFlags(edit))) else {
            return self.describe_batch(fetch);
        };
        fetch.wait = FetchWait::Seen;
        self.request(BackendRequest::Account(request));
    }

    fn describe_batch(&mut self, fetch: &mut Fetch) {
        fetch.wait = FetchWait::Nothing;
        if fetch.plan.fields != Fields::NONE && !fetch.batch.is_empty() {
            fetch.wait = FetchWait::Descriptions;
            let messages = fetch.batch.iter().map(|message| message.view.clone()).collect();
            let mailbox = fetch.held.id;
            let fields = fetch.plan.fields;
            self.request(BackendRequest::Read(Read::Describe { mailbox, messages, fields }));
        }
    }

    /// Writes as much of a response as the available bytes allow, then requests more.
    fn write_line(&mut self, fetch: &mut Fetch, mut line: FetchLine) {
        let mut need = line.advance(&fetch.plan);
        while let FetchNeed::Octets { offset, length } = need
            && let Some(octets) = line.message().prefetched(offset, length)
        {
            line.push_octets(&octets);
            need = line.advance(&fetch.plan);
        }

        match need {
            FetchNeed::Layout(parts, span) => {
                let message = line.message().view.clone();
                match self
                    .selected()
                    .and_then(|selected| selected.layout.as_ref())
                    .filter(|known| known.of == (message.entry, span))
                {
                    Some(known) => line.layouts.push((span, Arc::clone(&known.layout))),
                    None => {
                        fetch.wait = FetchWait::Layout(span);
                        self.request(BackendRequest::Read(Read::Layout {
                            mailbox: fetch.held.id,
                            message: Box::new(message),
                            parts,
                            span,
                        }));
                    }
                }
                fetch.line = Some(Box::new(line));
            }
            FetchNeed::Nothing => {
                self.out.append(line.text());
                self.record_fetched(fetch, &line);
                fetch.buffer = std::mem::take(line.text());
            }
            FetchNeed::Octets { offset, length } => {
                if line.is_begun() {
                    self.out.append(line.text());
                }

                fetch.wait = FetchWait::Octets;
                let message = line.message().view.clone();
                let length = u32::try_from(length).map_or(CHUNK, |length| length.min(CHUNK));
                self.request(BackendRequest::Read(Read::Octets {
                    mailbox: fetch.held.id,
                    message,
                    offset,
                    length,
                }));
                fetch.line = Some(Box::new(line));
            }
        }
    }

    /// Records that flags newer than the held view were sent, so that `sync` does not repeat them.
    fn record_fetched(&mut self, fetch: &Fetch, line: &FetchLine) {
        let message = line.message();
        let uid = message.view.uid;
        let modseq = message.view.modseq;
        if message.held_modseq == modseq {
            return;
        }

        let Some(selected) = self.selected() else { return };
        if fetch.plan.sends_flags(message.seen_now) {
            selected.mark_reported(uid, modseq);
        } else if fetch.plan.sends_state() {
            selected.mark_partly_reported(uid, modseq);
        }
    }

    pub(super) fn fetch_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut fetch: Box<Fetch>,
        answer: BackendReply,
    ) {
        let asked = std::mem::replace(&mut fetch.wait, FetchWait::Nothing);
        match (asked, answer) {
            (FetchWait::Seen, BackendReply::Account(Ok(response))) => {
                self.update_snapshot(response.snapshot);
                self.refresh_batch(&mut fetch);
                self.describe_batch(&mut fetch);
            }
            (FetchWait::Seen, BackendReply::Account(Err(account::Refused::Unknown))) => {
                return self.unknown_outcome();
            }
            // Mail stays readable when flags cannot be stored, for example on a full volume.
            (FetchWait::Seen, BackendReply::Account(Err(refused))) => {
                tracing::info!(%refused, "cannot set the Seen flag; fetched messages stay unseen");
                self.describe_batch(&mut fetch);
            }
            (FetchWait::Descriptions, BackendReply::Read(ReadReply::Described(answers))) => {
                let mut batch = std::mem::take(&mut fetch.batch).into_iter();
                if !(1..=batch.len()).contains(&answers.len()) {
                    return self.fail("wrong number of message descriptions in backend reply".to_owned());
                }

                for (answer, mut message) in answers.into_iter().zip(&mut batch) {
                    match answer {
                        Ok(description) => {
                            message.description = Some(description);
                            fetch.batch.push_back(message);
                        }
                        Err(why) => fetch.failed(&why),
                    }
                }
                fetch.batch.extend(batch);
            }
            (FetchWait::Layout(span), BackendReply::Read(ReadReply::Layout(layout))) => {
                match (layout, fetch.line.take().zip(self.selected())) {
                    (Ok(layout), Some((line, selected))) if !layout.has_unknown_encoding => {
                        selected.layout =
                            Some(Box::new(KnownLayout { of: (line.message().view.entry, span), layout }));
                        fetch.line = Some(line);
                    }
                    (Ok(_), _) => fetch.unreadable = Some(Code::UnknownCte),
                    (Err(why), _) => fetch.failed(&why),
                }
            }
            (FetchWait::Ahead(count), BackendReply::Read(ReadReply::Octets(octets))) => {
                prefetch::distribute(&mut fetch.batch, count, octets.unwrap_or_default());
            }
            (FetchWait::Octets, BackendReply::Read(ReadReply::Octets(result))) => {
                return self.on_fetch_octets(tag, name, fetch, result);
            }
            _ => return self.fail("unexpected backend reply to FETCH".to_owned()),
        }

        self.suspend(tag, name, CommandState::Fetch(fetch));
    }

    /// Reloads the batch from the latest view after `\Seen` was set.
    fn refresh_batch(&mut self, fetch: &mut Fetch) {
        let Some(latest) = self.latest() else { return };
        self.announce_keywords(fetch);
        for message in &mut fetch.batch {
            let Some(current) = latest.by_known_uid(message.view.uid) else { continue };
            message.seen_now =
                current.flags.contains(SystemFlag::Seen) && !message.view.flags.contains(SystemFlag::Seen);
            message.view = current.clone();
        }
    }

    fn on_fetch_octets(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut fetch: Box<Fetch>,
        result: Result<Bytes, ReadFailed>,
    ) {
        let Some(mut line) = fetch.line.take() else {
            return self.fail("message data arrived without a pending FETCH response".to_owned());
        };

        let why = match result {
            Ok(octets) if !octets.is_empty() => {
                line.push_octets(&octets);
                if !line.is_filtering() {
                    self.out.append(line.text());
                }
                fetch.line = Some(line);
                return self.suspend(tag, name, CommandState::Fetch(fetch));
            }
            Ok(_) => ReadFailed::Failed("the message is shorter than its recorded size".to_owned()),
            Err(why) => why,
        };

        if line.is_begun() {
            // The literal's size is already sent. Disconnect, or the client would take later output for
            // message data.
            return self
                .end(CloseReason::Failed(format!("cannot read all of message {}", line.message().view.uid)));
        }
        fetch.failed(&why);
        self.suspend(tag, name, CommandState::Fetch(fetch));
    }
}
