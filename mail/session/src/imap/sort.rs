//! SORT and THREAD (RFC 5256, RFC 5957).
//!
//! Both commands start with a search (see `search`). The session then reads the sort values of the matches in
//! batches. The backend orders the full set, because that may be slow. The response is written as fast as the
//! client reads it.

use std::sync::Arc;

use account::MessageView;
use account::reader::sort::{Forest, SortField, SortKey, SortOutput, SortSpec, SortValues};
use bytes::BytesMut;
use codec::imap::command::{SearchCommand, SortBy, SortCommand, ThreadAlgorithm, ThreadCommand};
use codec::imap::encode::number;
use codec::imap::{Code, NameEncoding, Tag};
use model::Uid;

use super::out::STEP;
use super::tagged::{TaggedReply, bad};

use super::search::{Search, search_reply};
use super::updates::UpdateMode;
use super::{CommandState, Imap, StartResult};
use crate::{BackendRequest, Read, ReadFailed};

/// Messages per request for sort values.
const BATCH: usize = 2000;

pub(super) struct SortState {
    search: Box<Search>,
    sort_spec: Arc<SortSpec>,
    /// Matches whose sort values have not been requested yet.
    found: std::vec::IntoIter<Uid>,
    values: Vec<SortValues>,
}

impl Imap {
    pub(super) fn sort(&mut self, sort: SortCommand) -> StartResult {
        let SortCommand { uid, returns, criteria, charset, key } = sort;
        self.require_charset(charset.as_deref())?;
        let keys = criteria
            .iter()
            .map(|criterion| SortKey { by: sort_field(criterion.by), reverse: criterion.reverse });
        let sort_spec = SortSpec::Sorted(keys.collect());
        self.begin_search(SearchCommand { uid, returns, charset, key }, Some(sort_spec))
    }

    pub(super) fn thread(&mut self, thread: ThreadCommand) -> StartResult {
        let ThreadCommand { uid, algorithm, charset, key } = thread;
        self.require_charset(charset.as_deref())?;
        let sort_spec = match algorithm {
            ThreadAlgorithm::OrderedSubject => SortSpec::BySubject,
            ThreadAlgorithm::References => SortSpec::ByReferences,
            ThreadAlgorithm::Refs => SortSpec::ByReplies,
        };
        self.begin_search(SearchCommand { uid, returns: None, charset, key }, Some(sort_spec))
    }

    /// Only a client that has enabled UTF-8 can do without.
    fn require_charset(&self, charset: Option<&str>) -> Result<(), TaggedReply> {
        let is_utf8 = self.options.names.encoding == NameEncoding::Utf8;
        if charset.is_some() || is_utf8 { Ok(()) } else { Err(bad("Missing charset")) }
    }

    /// Requests the next batch of sort values, or the final order once all are known.
    pub(super) fn sort_step(&mut self, tag: Tag, name: &'static str, mut arrange: Box<SortState>) -> bool {
        let held = Arc::clone(&arrange.search.held);
        let latest = Arc::clone(&arrange.search.latest);
        let done = arrange.values.len();
        self.send_progress(&tag, &mut arrange.search.progress, done, done + arrange.found.len());

        let mut find = latest.finder();
        let view = |uid: Uid| find(uid).or_else(|| held.by_uid(uid));
        let messages: Vec<MessageView> = arrange.found.by_ref().filter_map(view).take(BATCH).collect();

        let sort_spec = Arc::clone(&arrange.sort_spec);
        self.request(BackendRequest::Read(if messages.is_empty() {
            Read::Sort { values: std::mem::take(&mut arrange.values), sort_spec }
        } else {
            Read::SortValues { mailbox: held.id, messages, sort_spec }
        }));
        self.suspend(tag, name, CommandState::Sort(arrange));
        true
    }

    pub(super) fn on_sort_values(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut arrange: Box<SortState>,
        values: Vec<Result<SortValues, ReadFailed>>,
    ) {
        for place in values {
            match place {
                Ok(place) => arrange.values.push(place),
                Err(ReadFailed::Gone) => {}
                Err(ReadFailed::Failed(error)) => {
                    tracing::warn!(%error, "cannot read a message for SORT or THREAD; omitting it");
                    arrange.search.unreadable.get_or_insert(Code::ServerBug);
                }
                Err(ReadFailed::Unavailable(_)) => {
                    arrange.search.unreadable.get_or_insert(Code::Unavailable);
                }
            }
        }
        self.suspend(tag, name, CommandState::Sort(arrange));
    }

    pub(super) fn on_sorted(
        &mut self,
        tag: &Tag,
        arrange: SortState,
        arranged: Result<SortOutput, ReadFailed>,
    ) {
        let arranged = match arranged {
            Ok(arranged) => arranged,
            Err(why) => return self.fail(format!("cannot sort messages: {why:?}")),
        };
        let mut search = *arrange.search;
        let forest = match arranged {
            SortOutput::Sorted(found) => {
                search.found = found;
                return self.send_result(tag, search);
            }
            SortOutput::Threads(forest) => forest,
        };

        let uid = search.command.uid;
        let held = search.held;
        // The held view is fixed while a command runs, so every match has a sequence number.
        let number =
            move |found: Uid| if uid { found.get() } else { held.rank_of(found).map_or(0, |rank| rank + 1) };

        let begin: &[u8] = if forest.roots.is_empty() { b"* THREAD" } else { b"* THREAD " };
        self.out.text().extend_from_slice(begin);
        let mut writing = ThreadWriter::new(forest);
        self.out.lazy(Box::new(move |out| writing.write(out, &number)));
        self.finish(tag, search_reply("Thread", search.unreadable), UpdateMode::of_message_command(uid));
    }
}

pub(super) fn begin_sort(mut search: Box<Search>, sort_spec: Arc<SortSpec>) -> CommandState {
    search.progress = search.progress.next_phase();
    let found = std::mem::take(&mut search.found).into_iter();
    CommandState::Sort(Box::new(SortState { search, sort_spec, found, values: Vec::new() }))
}

pub(super) fn sort_field(by: SortBy) -> SortField {
    match by {
        SortBy::Arrival => SortField::Arrival,
        SortBy::Cc => SortField::Cc,
        SortBy::Date => SortField::Date,
        SortBy::DisplayFrom => SortField::DisplayFrom,
        SortBy::DisplayTo => SortField::DisplayTo,
        SortBy::From => SortField::From,
        SortBy::Size => SortField::Size,
        SortBy::Subject => SortField::Subject,
        SortBy::To => SortField::To,
    }
}

/// Incremental writer for a THREAD response such as `(2)(3 6 (4 23)(44 7 96))` (RFC 5256 §4).
struct ThreadWriter {
    forest: Forest,
    /// Stack of tokens still to write.
    todo: Vec<ThreadToken>,
}

#[derive(Clone, Copy)]
enum ThreadToken {
    Open(u32),
    /// The only child of the message written last.
    On(u32),
    Close,
    End,
}

impl ThreadWriter {
    fn new(forest: Forest) -> Self {
        let mut todo = vec![ThreadToken::End];
        todo.extend(forest.roots.iter().rev().map(|root| ThreadToken::Open(*root)));
        Self { forest, todo }
    }

    /// Writes about [`STEP`] bytes. Returns whether to call it again.
    fn write(&mut self, out: &mut BytesMut, told: &impl Fn(Uid) -> u32) -> bool {
        while out.len() < STEP {
            let Some(mark) = self.todo.pop() else { return false };
            match mark {
                ThreadToken::End => out.extend_from_slice(b"\r\n"),
                ThreadToken::Close => out.extend_from_slice(b")"),
                ThreadToken::Open(at) => {
                    out.extend_from_slice(b"(");
                    self.message(at, out, told);
                }
                ThreadToken::On(at) => {
                    out.extend_from_slice(b" ");
                    self.message(at, out, told);
                }
            }
        }
        true
    }

    /// Writes a message's number and pushes its children onto the stack.
    fn message(&mut self, at: u32, out: &mut BytesMut, told: &impl Fn(Uid) -> u32) {
        let Some(node) = self.forest.nodes.get_mut(at as usize) else { return };
        let children = std::mem::take(&mut node.children);
        if let Some(uid) = node.uid {
            number(out, told(uid).into());
        }

        match children.as_slice() {
            [] => self.todo.push(ThreadToken::Close),
            [only] => self.todo.push(ThreadToken::On(*only)),
            several => {
                if node.uid.is_some() {
                    out.extend_from_slice(b" ");
                }
                self.todo.push(ThreadToken::Close);
                self.todo.extend(several.iter().rev().map(|child| ThreadToken::Open(*child)));
            }
        }
    }
}
