//! SEARCH and UID SEARCH (RFC 3501 §6.4.4, RFC 4731, RFC 5032, RFC 7162 §3.1.5).
//!
//! The session evaluates the query on the snapshot where it can. Messages whose content is needed go to the
//! backend in batches. The search covers the messages in the held view, with their latest flags. Messages
//! expunged since then do not match.

use std::sync::Arc;

use account::MailboxView;
use account::reader::query::Query;
use account::reader::sort::SortSpec;
use codec::imap::command::{SearchCommand, SearchReturn};
use codec::imap::encode::number;
use codec::imap::response::SearchResult;
use codec::imap::{Code, SearchKey, Tag};
use message::decode;
use model::{ModSeq, Uid};

use super::criteria::{Criteria, CriteriaError};
use super::out::STEP;
use super::progress::Progress;
use super::sort::begin_sort;
use super::updates::{UpdateMode, put};
use super::{CommandState, Imap, StartResult, TaggedReply, no, ok};
use crate::{BackendRequest, Read, ReadFailed};

/// Messages per content search. Large enough to amortize the thread switch of a backend request.
const BATCH: usize = 2000;
/// Maximum bytes per batch, so that a slow volume can read one between two progress notifications.
const BATCH_BYTES: u64 = 64 << 20;
/// Charsets that need no conversion. BADCHARSET names only these, although every charset that mail is decoded from is accepted.
const CHARSETS: [&str; 2] = ["US-ASCII", "UTF-8"];

pub(super) struct Search {
    uid: bool,
    returns: Option<SearchReturn>,
    /// How to order the matches, for SORT and THREAD.
    sort_spec: Option<Arc<SortSpec>>,
    reports_modseq: bool,
    query: Arc<Query>,
    held: Arc<MailboxView>,
    latest: Arc<MailboxView>,
    /// Rank in `latest` of the next message to test.
    next: u32,
    /// The messages in the pending backend request.
    requested: Vec<Uid>,
    found: Vec<Uid>,
    /// The response code for the tagged NO if some messages could not be searched.
    unreadable: Option<Code>,
    progress: Progress,
}

impl Imap {
    /// Starts a search. With an `sort_spec`, the matches are then sorted or threaded.
    pub(super) fn begin_search(&mut self, search: SearchCommand, sort_spec: Option<SortSpec>) -> StartResult {
        let SearchCommand { uid, returns, charset, mut key } = search;
        let is_utf8 =
            |name: &String| name.is_empty() || CHARSETS.iter().any(|known| known.eq_ignore_ascii_case(name));
        if let Some(charset) = charset.filter(|name| !is_utf8(name)) {
            if !decode::knows_charset(charset.as_bytes()) {
                return Err(bad_charset());
            }
            convert_to_utf8(&mut key, charset.as_bytes());
        }
        let (now_unix_s, site, translated) = (self.unix_s(), self.options.site, self.translated());
        let reports_modseq = modseq_in(&key).is_some();
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        let recent = selected.recent.runs().collect();
        let criteria = Criteria { view: &selected.held, recent, now_unix_s, site, translated };
        let query = criteria.query(&key).map_err(|CriteriaError::Charset| bad_charset())?;
        let held = Arc::clone(&selected.held);
        if reports_modseq {
            self.enable_condstore();
        }
        let latest = self.latest().unwrap_or_else(|| Arc::clone(&held));
        let first = Uid::new(*query.uids().start()).unwrap_or(Uid::FIRST);
        let (Ok(next) | Err(next)) = latest.rank_of(first);
        Ok(CommandState::Search(Box::new(Search {
            uid,
            returns,
            progress: Progress::new(self.now, latest.len(), sort_spec.is_some()),
            sort_spec: sort_spec.map(Arc::new),
            reports_modseq,
            query: Arc::new(query),
            held,
            latest,
            next,
            requested: Vec::new(),
            found: Vec::new(),
            unreadable: None,
        })))
    }

    /// Tests messages until a batch is ready for the backend or none remain.
    pub(super) fn search_step(&mut self, tag: Tag, name: &'static str, mut search: Box<Search>) -> bool {
        let latest = Arc::clone(&search.latest);
        let is_held = Arc::ptr_eq(&latest, &search.held);
        let (mut messages, mut octets, done) = (Vec::new(), 0, search.next);
        let last = *search.query.uids().end();
        for message in latest.iter_from(search.next).take_while(|message| message.uid.get() <= last) {
            search.next += 1;
            match search.query.decide(&message) {
                Some(false) => {}
                _ if !is_held && search.held.rank_of(message.uid).is_err() => {}
                Some(true) => search.found.push(message.uid),
                None => {
                    search.requested.push(message.uid);
                    octets += message.wire_size;
                    messages.push(message);
                }
            }
            if messages.len() == BATCH || octets >= BATCH_BYTES {
                break;
            }
        }
        if messages.is_empty() {
            self.search_done(tag, name, *search);
            return true;
        }
        self.send_progress(&tag, &mut search.progress, done as usize, latest.len() as usize);
        let (mailbox, query) = (search.held.id, Arc::clone(&search.query));
        self.request(BackendRequest::Read(Read::Search { mailbox, messages, query }));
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

    fn search_done(&mut self, tag: Tag, name: &'static str, mut search: Search) {
        search.found.sort_unstable();
        let Search {
            uid, returns, sort_spec, reports_modseq, held, latest, found, unreadable, progress, ..
        } = search;
        if let Some(sort_spec) = sort_spec {
            let told = (reports_modseq, unreadable);
            let arrange = begin_sort(uid, sort_spec, (held, latest), found, told, progress.next_phase());
            return self.suspend(tag, name, CommandState::Sort(Box::new(arrange)));
        }
        let number = |uid_found: &Uid| {
            if uid { Some(uid_found.get()) } else { held.rank_of(*uid_found).ok().map(|rank| rank + 1) }
        };
        let numbers: Vec<u32> = found.iter().filter_map(number).collect();
        let modseq = if reports_modseq { modseq_of(&latest, &found, returns) } else { None };
        match returns {
            None => self.send_matches("SEARCH", numbers, modseq),
            Some(returns) => {
                let count = u32::try_from(numbers.len()).unwrap_or(u32::MAX);
                let result = SearchResult {
                    min: numbers.first().copied().filter(|_| returns.min),
                    max: numbers.last().copied().filter(|_| returns.max),
                    count: returns.count.then_some(count),
                    all: returns.all.then_some(numbers),
                    modseq,
                };
                self.encoder().esearch(&tag, uid, &result);
            }
        }
        self.finish(&tag, search_reply("Search", unreadable), UpdateMode::of_message_command(uid));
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

/// The highest mod-sequence of the matches. If only MIN or MAX is requested, just those messages are
/// considered (RFC 7162 §3.1.10).
pub(super) fn modseq_of(view: &MailboxView, found: &[Uid], returns: Option<SearchReturn>) -> Option<ModSeq> {
    let of = |uid: &Uid| view.flags_of(*uid).map(|message| message.modseq);
    let ends = returns.filter(|returns| !returns.all && !returns.count && (returns.min || returns.max));
    match ends {
        Some(returns) => {
            let min = found.first().filter(|_| returns.min).and_then(of);
            let max = found.last().filter(|_| returns.max).and_then(of);
            min.max(max)
        }
        None => found.iter().filter_map(of).max(),
    }
}

/// The tagged response for SEARCH, SORT or THREAD: NO if `unreadable` holds a code, otherwise OK.
pub(super) fn search_reply(command: &str, unreadable: Option<Code>) -> TaggedReply {
    if let Some(code) = unreadable {
        no(code, "Some of the messages could not be read")
    } else {
        ok(format!("{command} completed"))
    }
}

/// The value of the first MODSEQ search key, if any.
pub(super) fn modseq_in(key: &SearchKey) -> Option<u64> {
    if let SearchKey::And(keys) | SearchKey::Or(keys) = key {
        return keys.iter().find_map(modseq_in);
    }
    if let SearchKey::Not(key) = key {
        return modseq_in(key);
    }
    if let SearchKey::ModSeq(from) = key { Some(*from) } else { None }
}

/// Converts the texts to search for from the charset that the command names.
fn convert_to_utf8(key: &mut SearchKey, charset: &[u8]) {
    if let SearchKey::And(keys) | SearchKey::Or(keys) = key {
        keys.iter_mut().for_each(|key| convert_to_utf8(key, charset));
    } else if let SearchKey::Not(key) = key {
        convert_to_utf8(key, charset);
    } else if let SearchKey::Bcc(text)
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
