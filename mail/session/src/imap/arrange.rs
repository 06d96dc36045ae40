//! SORT and THREAD (RFC 5256, RFC 5957).
//!
//! Both commands start with a search (see `search`). The session then reads the sort values of the matches in
//! batches. The backend orders the full set, because that may be slow. The response is written as fast as the
//! client reads it.

use std::sync::Arc;

use account::arrange::{Arranged, Arrangement, By, Forest, Place, SortKey};
use account::{MailboxView, MessageView};
use bytes::BytesMut;
use codec::imap::command::{SearchCommand, SortBy, SortCommand, ThreadAlgorithm, ThreadCommand};
use codec::imap::encode::number;
use codec::imap::{Code, Tag};
use model::{ModSeq, Uid};

use super::out::STEP;
use super::progress::Progress;
use super::search::{ending, modseq_of};
use super::sync::Moment;
use super::{Begun, Imap, What};
use crate::{Question, Read, ReadFailed};

/// Messages per request for sort values.
const BATCH: usize = 2000;

pub(super) struct Arrange {
    pub(super) uid: bool,
    pub(super) arrangement: Arc<Arrangement>,
    pub(super) held: Arc<MailboxView>,
    pub(super) latest: Arc<MailboxView>,
    /// Matches whose sort values have not been requested yet.
    pub(super) found: std::vec::IntoIter<Uid>,
    pub(super) places: Vec<Place>,
    pub(super) modseq: Option<ModSeq>,
    /// The response code for the tagged NO if some messages could not be read.
    pub(super) unreadable: Option<Code>,
    progress: Progress,
}

impl Imap {
    pub(super) fn sort(&mut self, sort: SortCommand) -> Begun {
        let SortCommand { uid, criteria, charset, key } = sort;
        let keys =
            criteria.iter().map(|criterion| SortKey { by: by(criterion.by), reverse: criterion.reverse });
        let arrangement = Arrangement::Sorted(keys.collect());
        self.find(SearchCommand { uid, returns: None, charset: Some(charset), key }, Some(arrangement))
    }

    pub(super) fn thread(&mut self, thread: ThreadCommand) -> Begun {
        let ThreadCommand { uid, algorithm, charset, key } = thread;
        let arrangement = match algorithm {
            ThreadAlgorithm::OrderedSubject => Arrangement::BySubject,
            ThreadAlgorithm::References => Arrangement::ByReferences,
        };
        self.find(SearchCommand { uid, returns: None, charset: Some(charset), key }, Some(arrangement))
    }

    /// Requests the next batch of sort values, or the final order once all are known.
    pub(super) fn arrange_step(&mut self, tag: Tag, name: &'static str, mut arrange: Box<Arrange>) -> bool {
        let (held, latest) = (Arc::clone(&arrange.held), Arc::clone(&arrange.latest));
        let done = arrange.places.len();
        self.tell_progress(&tag, &mut arrange.progress, done, done + arrange.found.len());
        let mut find = latest.finder();
        let view = |uid: Uid| find(uid).or_else(|| held.by_uid(uid));
        let messages: Vec<MessageView> = arrange.found.by_ref().filter_map(view).take(BATCH).collect();
        let arrangement = Arc::clone(&arrange.arrangement);
        self.ask(Question::Read(if messages.is_empty() {
            Read::Arrange { places: std::mem::take(&mut arrange.places), arrangement }
        } else {
            Read::Place { mailbox: held.id, messages, arrangement }
        }));
        self.keep(tag, name, What::Arrange(arrange));
        true
    }

    pub(super) fn placed(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut arrange: Box<Arrange>,
        places: Vec<Result<Place, ReadFailed>>,
    ) {
        for place in places {
            match place {
                Ok(place) => arrange.places.push(place),
                Err(ReadFailed::Gone) => {}
                Err(ReadFailed::Failed(error)) => {
                    tracing::warn!(%error, "cannot read a message for SORT or THREAD; omitting it");
                    arrange.unreadable.get_or_insert(Code::ServerBug);
                }
                Err(ReadFailed::Unavailable(_)) => {
                    arrange.unreadable.get_or_insert(Code::Unavailable);
                }
            }
        }
        self.keep(tag, name, What::Arrange(arrange));
    }

    pub(super) fn arranged(&mut self, tag: &Tag, arrange: &Arrange, arranged: Result<Arranged, ReadFailed>) {
        let arranged = match arranged {
            Ok(arranged) => arranged,
            Err(why) => return self.fail(format!("cannot sort messages: {why:?}")),
        };
        let Arrange { uid, modseq, .. } = *arrange;
        let held = Arc::clone(&arrange.held);
        // The held view is fixed while a command runs, so every match has a sequence number.
        let told =
            move |found: Uid| if uid { found.get() } else { held.rank_of(found).map_or(0, |rank| rank + 1) };
        match arranged {
            Arranged::Sorted(uids) => {
                let numbers: Vec<u32> = uids.into_iter().map(told).collect();
                self.tell_found("SORT", numbers, modseq);
            }
            Arranged::Threads(forest) => {
                let begin: &[u8] = if forest.roots.is_empty() { b"* THREAD" } else { b"* THREAD " };
                self.out.text().extend_from_slice(begin);
                let mut writing = Writing::new(forest);
                self.out.lazy(Box::new(move |out| writing.write(out, &told)));
            }
        }
        let command = if matches!(*arrange.arrangement, Arrangement::Sorted(_)) { "Sort" } else { "Thread" };
        self.finish(tag, ending(command, arrange.unreadable.clone()), Moment::of_message_command(uid));
    }
}

pub(super) fn arrange(
    uid: bool,
    arrangement: Arc<Arrangement>,
    (held, latest): (Arc<MailboxView>, Arc<MailboxView>),
    found: Vec<Uid>,
    (tells_modseq, unreadable): (bool, Option<Code>),
    progress: Progress,
) -> Arrange {
    let modseq = if tells_modseq { modseq_of(&latest, &found, None) } else { None };
    let (found, places) = (found.into_iter(), Vec::new());
    Arrange { uid, arrangement, held, latest, found, places, modseq, unreadable, progress }
}

fn by(by: SortBy) -> By {
    match by {
        SortBy::Arrival => By::Arrival,
        SortBy::Cc => By::Cc,
        SortBy::Date => By::Date,
        SortBy::DisplayFrom => By::DisplayFrom,
        SortBy::DisplayTo => By::DisplayTo,
        SortBy::From => By::From,
        SortBy::Size => By::Size,
        SortBy::Subject => By::Subject,
        SortBy::To => By::To,
    }
}

/// Incremental writer for a THREAD response such as `(2)(3 6 (4 23)(44 7 96))` (RFC 5256 §4).
struct Writing {
    forest: Forest,
    /// Stack of tokens still to write.
    todo: Vec<Mark>,
}

#[derive(Clone, Copy)]
enum Mark {
    Open(u32),
    /// The only child of the message written last.
    On(u32),
    Close,
    End,
}

impl Writing {
    fn new(forest: Forest) -> Self {
        let mut todo = vec![Mark::End];
        todo.extend(forest.roots.iter().rev().map(|root| Mark::Open(*root)));
        Self { forest, todo }
    }

    /// Writes about [`STEP`] bytes. Returns whether to call it again.
    fn write(&mut self, out: &mut BytesMut, told: &impl Fn(Uid) -> u32) -> bool {
        while out.len() < STEP {
            let Some(mark) = self.todo.pop() else { return false };
            match mark {
                Mark::End => out.extend_from_slice(b"\r\n"),
                Mark::Close => out.extend_from_slice(b")"),
                Mark::Open(at) => {
                    out.extend_from_slice(b"(");
                    self.message(at, out, told);
                }
                Mark::On(at) => {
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
            [] => self.todo.push(Mark::Close),
            [only] => self.todo.push(Mark::On(*only)),
            several => {
                if node.uid.is_some() {
                    out.extend_from_slice(b" ");
                }
                self.todo.push(Mark::Close);
                self.todo.extend(several.iter().rev().map(|child| Mark::Open(*child)));
            }
        }
    }
}
