//! SEARCH and UID SEARCH (RFC 3501 §6.4.4, RFC 4731, RFC 5032, RFC 7162 §3.1.5).
//!
//! The session evaluates the query on the snapshot where it can. Messages whose content is needed go to the
//! backend in batches. The search covers the messages in the held view, with their latest flags. Messages
//! expunged since then do not match.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use account::reader::query::{Query, uid_ranges};
use account::reader::sort::SortSpec;
use account::{MailboxView, MessageView};
use codec::imap::command::{SearchCommand, SearchReturn};
use codec::imap::encode::number;
use codec::imap::{Code, SearchKey, Tag};
use message::decode;
use model::{MailboxName, ModSeq, Uid};

use super::criteria::{Criteria, CriteriaError};
use super::esearch::numbers;
use super::multi_search::MultiSearch;
use super::out::STEP;
use super::progress::Progress;
use super::selected::ranks_of_uids;
use super::sort::begin_sort;
use super::updates::{UpdateMode, put};
use super::{CommandState, Imap, Modes, StartResult, Step, TaggedReply, no, ok};
use crate::{BackendRequest, Read, ReadFailed};

/// Messages per content search. Large enough to amortize the thread switch of a backend request.
const BATCH: usize = 2000;
/// Maximum bytes per batch, so that a slow volume can read one between two progress notifications.
const BATCH_BYTES: u64 = 64 << 20;
/// Charsets that need no conversion. BADCHARSET names only these, although every charset that mail is decoded from is accepted.
const CHARSETS: [&str; 2] = ["US-ASCII", "UTF-8"];

pub(super) struct Search {
    /// Its texts are in UTF-8.
    pub(super) command: SearchCommand,
    /// How to order the matches, for SORT and THREAD.
    pub(super) sort_spec: Option<Arc<SortSpec>>,
    pub(super) purpose: SearchPurpose,
    query: Arc<Query>,
    /// True until the text index has been asked.
    needs_narrowing: bool,
    pub(super) held: Arc<MailboxView>,
    pub(super) latest: Arc<MailboxView>,
    /// The ranks in `latest` that are still to be tested.
    todo: VecDeque<Range<u32>>,
    /// The messages in the pending backend request.
    requested: Vec<Uid>,
    pub(super) found: Vec<Uid>,
    /// The response code for the tagged NO if some messages could not be searched.
    pub(super) unreadable: Option<Code>,
    pub(super) progress: Progress,
}

pub(super) enum SearchPurpose {
    Command,
    /// Tests the `changed` messages again for the search context with this index.
    Update {
        context: usize,
        changed: Vec<Uid>,
    },
    /// One mailbox of an ESEARCH.
    Multi(MailboxName, Box<MultiSearch>),
}

impl Search {
    pub(super) fn set_query(&mut self, query: Arc<Query>) {
        self.todo = match query.candidates() {
            Some(ranges) => ranks_of_uids(&ranges, &self.latest).into(),
            None => std::iter::once(0..self.latest.len()).collect(),
        };
        self.query = query;
    }

    /// Tests only these messages, in the state that the client knows.
    pub(super) fn restrict(&mut self, uids: &[Uid]) {
        self.latest = Arc::clone(&self.held);
        self.set_query(Arc::new(Query::And(vec![
            Query::Uids(uid_ranges(uids.iter().copied())),
            Query::clone(&self.query),
        ])));
    }

    /// Tests messages until a batch of those that need their content is full or none remain.
    fn next_batch(&mut self) -> Vec<MessageView> {
        let is_held = Arc::ptr_eq(&self.latest, &self.held);
        let mut messages = Vec::new();
        let mut octets = 0;

        while let Some(range) = self.todo.front_mut() {
            for message in self.latest.iter_from(range.start).take(range.len()) {
                range.start += 1;
                match self.query.decide(&message) {
                    Some(false) => {}
                    _ if !is_held && self.held.rank_of(message.uid).is_err() => {}
                    Some(true) => self.found.push(message.uid),
                    None => {
                        self.requested.push(message.uid);
                        octets += message.wire_size;
                        messages.push(message);
                    }
                }
                if messages.len() == BATCH || octets >= BATCH_BYTES {
                    return messages;
                }
            }
            self.todo.pop_front();
        }
        messages
    }
}

impl Imap {
    pub(super) fn search(&mut self, mut command: SearchCommand) -> StartResult {
        // IMAP4rev2 has no SEARCH response.
        if self.has_mode(Modes::REV2) {
            command.returns.get_or_insert(SearchReturn { all: true, ..SearchReturn::default() });
        }
        self.begin_search(command, None)
    }

    /// Starts a search of the selected mailbox. With a `sort_spec`, the matches are then sorted or threaded.
    pub(super) fn begin_search(
        &mut self,
        command: SearchCommand,
        sort_spec: Option<SortSpec>,
    ) -> StartResult {
        let saves = command.returns.is_some_and(|returns| returns.save);
        let search = self.new_search(command, sort_spec.map(Arc::new), None);

        // A failed search leaves an empty result (RFC 5182 §2.1).
        if saves
            && search.is_err()
            && let Some(selected) = self.selected()
        {
            selected.saved.clear();
        }
        Ok(Step::Running(CommandState::Search(search?)))
    }

    /// Prepares a search of `other`, or else of the selected mailbox.
    pub(super) fn new_search(
        &mut self,
        mut command: SearchCommand,
        sort_spec: Option<Arc<SortSpec>>,
        other: Option<Arc<MailboxView>>,
    ) -> Result<Box<Search>, TaggedReply> {
        let is_utf8 =
            |name: &String| name.is_empty() || CHARSETS.iter().any(|known| known.eq_ignore_ascii_case(name));
        if let Some(charset) = command.charset.take().filter(|name| !is_utf8(name)) {
            if !decode::knows_charset(charset.as_bytes()) {
                return Err(bad_charset());
            }
            command.key.edit_leaves(&|key| convert_to_utf8(key, charset.as_bytes()));
        }

        let latest = other.clone().or_else(|| self.latest());
        if let Some(view) = &latest {
            command.key.edit_leaves(&|key| self.resolve_origin_key(key, view));
        }

        let now_unix_s = self.unix_s();
        let site = self.options.site;
        let translated = self.translated();
        let (held, recent, saved) = match (other, self.selected()) {
            (Some(view), _) => (view, Vec::new(), &[][..]),
            (None, Some(selected)) => {
                (Arc::clone(&selected.held), selected.recent.runs().collect(), &selected.saved[..])
            }
            (None, None) => return Err(super::client_bug("Select a mailbox first")),
        };

        let criteria = Criteria { view: &held, recent, saved, now_unix_s, site, translated };
        let query = Arc::new(criteria.query(&command.key).map_err(|CriteriaError::Charset| bad_charset())?);
        if command.returns.is_some_and(|returns| returns.update) {
            command.key.edit_leaves(&|key| super::context::pin_messages(key, &criteria));
        }
        if modseq_in(&command.key).is_some() {
            self.enable_condstore();
        }

        let latest = latest.unwrap_or_else(|| Arc::clone(&held));
        let mut search = Box::new(Search {
            command,
            progress: Progress::new(self.now, latest.len(), sort_spec.is_some()),
            sort_spec,
            purpose: SearchPurpose::Command,
            needs_narrowing: query.has_key(Query::is_text_key),
            query: Arc::clone(&query),
            held,
            latest,
            todo: VecDeque::new(),
            requested: Vec::new(),
            found: Vec::new(),
            unreadable: None,
        });
        search.set_query(query);
        Ok(search)
    }

    pub(super) fn search_step(&mut self, tag: Tag, name: &'static str, mut search: Box<Search>) -> bool {
        // ESEARCH sends one response for each mailbox, and must not outrun the client.
        if matches!(search.purpose, SearchPurpose::Multi(..))
            && !self.out.has_capacity(super::COMMAND_RESERVE)
        {
            self.suspend(tag, name, CommandState::Search(search));
            return false;
        }

        let query = Arc::clone(&search.query);
        let read = if std::mem::take(&mut search.needs_narrowing) {
            Read::Narrow { view: Arc::clone(&search.latest), query }
        } else {
            let done = search.todo.front().map_or(0, |range| range.start);
            let messages = search.next_batch();
            if messages.is_empty() {
                self.search_done(tag, name, search);
                return true;
            }
            self.send_progress(&tag, &mut search.progress, done as usize, search.latest.len() as usize);
            Read::Search { mailbox: search.held.id, messages, query }
        };

        self.request(BackendRequest::Read(read));
        self.suspend(tag, name, CommandState::Search(search));
        true
    }

    pub(super) fn search_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut search: Box<Search>,
        found: &[Result<bool, ReadFailed>],
    ) {
        let asked = std::mem::take(&mut search.requested);
        if asked.len() != found.len() {
            return self.fail("wrong number of search results in backend reply".to_owned());
        }

        for (uid, found) in asked.into_iter().zip(found) {
            match found {
                Ok(true) => search.found.push(uid),
                Ok(false) | Err(ReadFailed::Gone) => {}
                Err(ReadFailed::Failed(error)) => {
                    tracing::warn!(%error, "cannot read a message for SEARCH; omitting it");
                    search.unreadable.get_or_insert(Code::ServerBug);
                }
                Err(ReadFailed::Unavailable(_)) => {
                    search.unreadable.get_or_insert(Code::Unavailable);
                }
            }
        }

        self.suspend(tag, name, CommandState::Search(search));
    }

    fn search_done(&mut self, tag: Tag, name: &'static str, mut search: Box<Search>) {
        if let SearchPurpose::Update { context, changed } = &search.purpose
            && !self.complete_matches(*context, changed, &mut search.found)
        {
            return;
        }
        search.found.sort_unstable();
        match search.sort_spec.clone() {
            Some(sort_spec) => self.suspend(tag, name, begin_sort(search, sort_spec)),
            None => self.send_result(&tag, *search),
        }
    }

    /// Reports `found`, which is complete and in its final order.
    pub(super) fn send_result(&mut self, tag: &Tag, mut search: Search) {
        let uid = search.command.uid;
        let is_sort = search.sort_spec.is_some();
        match (std::mem::replace(&mut search.purpose, SearchPurpose::Command), search.command.returns) {
            (SearchPurpose::Update { context, .. }, _) => return self.set_matches(context, search.found),
            (SearchPurpose::Multi(name, multi), _) => return self.mailbox_searched(tag, name, multi, search),
            (SearchPurpose::Command, None) => self.send_matches(
                if is_sort { "SORT" } else { "SEARCH" },
                numbers(&search.found, uid, &search.held),
                search.modseq_of(&search.found),
            ),
            (SearchPurpose::Command, Some(returns)) => {
                self.send_esearch(tag, &search, None);
                if returns.update {
                    self.add_context(tag, &search);
                }
            }
        }

        self.finish(
            tag,
            search_reply(if is_sort { "Sort" } else { "Search" }, search.unreadable),
            UpdateMode::of_message_command(uid),
        );
    }

    /// Writes a response such as `* SEARCH 2 3 5` lazily, because only the mailbox's size bounds its length.
    pub(super) fn send_matches(&mut self, word: &str, numbers: Vec<u32>, modseq: Option<ModSeq>) {
        put(self.out.text(), format_args!("* {word}"));

        let mut numbers = numbers.into_iter();
        self.out.lazy(Box::new(move |out| {
            while out.len() < STEP {
                match numbers.next() {
                    Some(next) => {
                        out.extend_from_slice(b" ");
                        number(out, next.into());
                    }
                    None => {
                        if let Some(modseq) = modseq {
                            put(out, format_args!(" (MODSEQ {modseq})"));
                        }
                        out.extend_from_slice(b"\r\n");
                        return false;
                    }
                }
            }
            true
        }));
    }
}

/// The tagged response for SEARCH, SORT or THREAD: NO if `unreadable` holds a code, otherwise OK.
pub(super) fn search_reply(command: &str, unreadable: Option<Code>) -> TaggedReply {
    unreadable.map_or_else(|| ok(format!("{command} completed")), some_unreadable)
}

pub(super) fn some_unreadable(code: Code) -> TaggedReply {
    no(code, "Some of the messages could not be read")
}

/// The value of the first MODSEQ search key, if any.
pub(super) fn modseq_in(key: &SearchKey) -> Option<u64> {
    key.leaves()
        .into_iter()
        .find_map(|key| if let SearchKey::ModSeq(from) = key { Some(*from) } else { None })
}

/// Converts the texts to search for from the charset that the command names.
fn convert_to_utf8(key: &mut SearchKey, charset: &[u8]) {
    if let SearchKey::Bcc(text)
    | SearchKey::Body(text)
    | SearchKey::Cc(text)
    | SearchKey::From(text)
    | SearchKey::Header { value: text, .. }
    | SearchKey::Subject(text)
    | SearchKey::Text(text)
    | SearchKey::To(text) = key
    {
        *text = decode::to_text(charset, text).into_bytes();
    }
}

fn bad_charset() -> TaggedReply {
    let charsets = CHARSETS.iter().map(|charset| (*charset).to_owned()).collect();
    no(Code::BadCharset(charsets), "Unknown charset")
}
