//! Parses SEARCH (RFC 3501 §6.4.4, RFC 4731, RFC 5032, RFC 7162 §3.1.5, RFC 8474), SORT and THREAD (RFC
//! 5256).
//!
//! Invariant: parsing does not recurse, and a key is at most `SEARCH_DEPTH_MAX` levels deep. This bounds the
//! recursion of all code that walks a key.

use std::collections::VecDeque;

use model::Keyword;

use super::command::{bare_set, set};
use super::cursor::{Cursor, ParseStop, Parsed, shortened, syntax};
use crate::imap::command::{
    Body, PartialRange, SearchCommand, SearchReturn, SortBy, SortCommand, SortCriterion, Tag,
    ThreadAlgorithm, ThreadCommand,
};
use crate::imap::date::Date;
use crate::imap::notify::MailboxFilter;
use crate::imap::search::{SEARCH_DEPTH_MAX, SearchKey};

/// Maximum number of SORT criteria. A longer list would have to repeat one.
const SORT_CRITERIA_MAX: usize = 2 * SortBy::ALL.len();

pub(super) fn search(cursor: &mut Cursor<'_>, uid: bool) -> Parsed<Body> {
    search_command(cursor, uid).map(Body::Search)
}

/// `ESEARCH IN (personal) RETURN (COUNT) UNSEEN`
pub(super) fn multi_search(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    let mut sources = vec![MailboxFilter::Selected];
    if cursor.try_word("IN") {
        cursor.space()?;
        sources = cursor.non_empty_list(super::notify::filter)?;
    }

    let mut search = search_command(cursor, true)?;
    let returns = search.returns.get_or_insert(SearchReturn { all: true, ..SearchReturn::default() });
    if sources.contains(&MailboxFilter::SelectedDelayed) {
        return syntax("SELECTED-DELAYED is only for NOTIFY");
    }
    if returns.save && !sources.iter().all(MailboxFilter::is_selected) {
        return syntax("SAVE is only for the selected mailbox");
    }

    Ok(Body::MultiSearch { sources, search })
}

pub(super) fn cancel_update(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let mut tags = Vec::new();
    while tags.is_empty() || cursor.more() {
        tags.push(Tag::new(&text(cursor)?).map_or_else(|| syntax("Invalid tag"), Ok)?);
    }
    Ok(Body::CancelUpdate(tags))
}

fn search_command(cursor: &mut Cursor<'_>, uid: bool) -> Parsed<SearchCommand> {
    let returns = returns(cursor)?;
    let mut charset = None;
    if cursor.try_word("CHARSET") {
        cursor.space()?;
        charset = Some(charset_name(cursor)?);
        cursor.space()?;
    }
    Ok(SearchCommand { uid, returns, charset, key: top_level_key(cursor)? })
}

/// `SORT (REVERSE DATE SUBJECT) UTF-8 UNSEEN`
pub(super) fn sort(cursor: &mut Cursor<'_>, uid: bool) -> Parsed<Body> {
    let returns = returns(cursor)?;
    let criteria = cursor.non_empty_list(|cursor| {
        let reverse = cursor.try_word("REVERSE");
        if reverse {
            cursor.space()?;
        }
        let by = SortBy::parse(&cursor.word()?).map_or_else(|| syntax("Unknown sort criterion"), Ok)?;
        Ok(SortCriterion { reverse, by })
    })?;
    if criteria.len() > SORT_CRITERIA_MAX {
        return syntax("Too many sort criteria");
    }

    let (charset, key) = charset_and_key(cursor)?;
    Ok(Body::Sort(SortCommand { uid, returns, criteria, charset, key }))
}

/// `THREAD REFERENCES UTF-8 SINCE 5-Mar-2000`
pub(super) fn thread(cursor: &mut Cursor<'_>, uid: bool) -> Parsed<Body> {
    cursor.space()?;
    let algorithm = ThreadAlgorithm::parse(&cursor.word()?);
    let algorithm = algorithm.map_or_else(|| syntax("Unknown threading algorithm"), Ok)?;
    let (charset, key) = charset_and_key(cursor)?;
    Ok(Body::Thread(ThreadCommand { uid, algorithm, charset, key }))
}

/// Horde leaves the charset out once it has enabled UTF-8.
fn charset_and_key(cursor: &mut Cursor<'_>) -> Parsed<(Option<String>, SearchKey)> {
    cursor.space()?;
    if matches!(simple_key(&mut cursor.clone(), &mut Vec::new()), Ok(_) | Err(ParseStop::Incomplete)) {
        return Ok((None, top_level_key(cursor)?));
    }

    let charset = charset_name(cursor)?;
    cursor.space()?;
    Ok((Some(charset), top_level_key(cursor)?))
}

fn charset_name(cursor: &mut Cursor<'_>) -> Parsed<String> {
    String::from_utf8(cursor.astring()?).or_else(|_| syntax("Invalid charset"))
}

/// Parses the rest of the command as a conjunction of search keys.
///
/// Clients join hundreds of keys by nesting OR to the left or the right, with or without parentheses. Pending
/// operators are therefore kept on an explicit stack, and each such chain is flattened into one key.
fn top_level_key(cursor: &mut Cursor<'_>) -> Parsed<SearchKey> {
    let mut open = Vec::new();
    let mut whole = None;

    loop {
        let mut done = KeyTree::of(simple_key(cursor, &mut open)?);
        loop {
            match open.pop() {
                Some(PendingOperator::Not) => done.is_negated = !done.is_negated,
                Some(PendingOperator::Or(None)) => {
                    cursor.space()?;
                    open.push(PendingOperator::Or(Some(done)));
                    break;
                }
                Some(PendingOperator::Or(first)) => done = done.after(first, Join::Or)?,
                Some(PendingOperator::List(before)) => {
                    done = done.after(before, Join::And)?;
                    if cursor.more() {
                        open.push(PendingOperator::List(Some(done)));
                        break;
                    }
                    cursor.close()?;
                }
                None => {
                    done = done.after(whole, Join::And)?;
                    if !cursor.more() {
                        return Ok(done.into_key());
                    }
                    whole = Some(done);
                    break;
                }
            }
        }
    }
}

/// Parses the next leaf key, and pushes the operators that precede it onto `open`.
fn simple_key(cursor: &mut Cursor<'_>, open: &mut Vec<PendingOperator>) -> Parsed<SearchKey> {
    loop {
        match cursor.peek() {
            Some(b'(') => {
                cursor.open()?;
                open.push(PendingOperator::List(None));
            }
            Some(b'0'..=b'9' | b'*' | b'$') => return bare_set(cursor).map(SearchKey::Sequence),
            Some(_) | None => {
                open.push(match cursor.word()?.as_str() {
                    "NOT" => PendingOperator::Not,
                    "OR" => PendingOperator::Or(None),
                    name => return simple(name).map_or_else(|| with_argument(name, cursor), Ok),
                });
                cursor.space()?;
            }
        }
    }
}

/// An operator that is waiting for its last operand, with the operands parsed so far.
enum PendingOperator {
    Not,
    Or(Option<KeyTree>),
    List(Option<KeyTree>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Join {
    And,
    Or,
}

/// A search key under construction. Operands can be added at either end.
struct KeyTree {
    /// `None` if there is only one key.
    join: Option<Join>,
    keys: VecDeque<SearchKey>,
    /// The depth of the deepest of `keys`.
    depth: usize,
    is_negated: bool,
}

impl KeyTree {
    fn of(key: SearchKey) -> Self {
        Self { join: None, keys: [key].into(), depth: 1, is_negated: false }
    }

    /// Joins this tree to the one before it, if there is one.
    fn after(self, before: Option<Self>, join: Join) -> Parsed<Self> {
        let Some(before) = before else { return Ok(self) };
        let (mut left, left_depth) = before.operands(join);
        let (mut right, right_depth) = self.operands(join);
        let depth = left_depth.max(right_depth);
        // Reserve one level for the joined key and one for its negation.
        if depth + 2 > SEARCH_DEPTH_MAX {
            return syntax("Search is nested too deeply");
        }

        // Move only the shorter side, so that both left- and right-nested chains take linear time.
        let keys = if left.len() < right.len() {
            for key in left.into_iter().rev() {
                right.push_front(key);
            }
            right
        } else {
            left.append(&mut right);
            left
        };
        Ok(Self { join: Some(join), keys, depth, is_negated: false })
    }

    /// The keys that this tree contributes to a `join`, and their depth.
    fn operands(self, join: Join) -> (VecDeque<SearchKey>, usize) {
        if self.join == Some(join) && !self.is_negated {
            return (self.keys, self.depth);
        }
        let depth = self.depth + usize::from(self.join.is_some()) + usize::from(self.is_negated);
        ([self.into_key()].into(), depth)
    }

    fn into_key(mut self) -> SearchKey {
        let key = match self.join {
            Some(Join::And) => SearchKey::And(self.keys.into()),
            Some(Join::Or) => SearchKey::Or(self.keys.into()),
            None => self.keys.pop_front().unwrap_or(SearchKey::All),
        };
        if self.is_negated { SearchKey::Not(Box::new(key)) } else { key }
    }
}

/// Parses a space and a range such as `1:50` or `-1:-50` (RFC 9394 §4).
pub(super) fn partial_range(cursor: &mut Cursor<'_>) -> Parsed<PartialRange> {
    cursor.space()?;
    let from_end = cursor.try_byte(b'-');
    let one = cursor.nz_number()?;
    cursor.byte(b':')?;
    if from_end {
        cursor.byte(b'-')?;
    }
    let other = cursor.nz_number()?;
    Ok(PartialRange { first: one.min(other), last: one.max(other), from_end })
}

/// Parses the optional `RETURN (...)` and the spaces around it.
fn returns(cursor: &mut Cursor<'_>) -> Parsed<Option<SearchReturn>> {
    cursor.space()?;
    if !cursor.try_word("RETURN") {
        return Ok(None);
    }
    cursor.space()?;

    let mut returns = SearchReturn::default();
    cursor.list(|cursor| {
        match cursor.word()?.as_str() {
            "MIN" => returns.min = true,
            "MAX" => returns.max = true,
            "ALL" => returns.all = true,
            "COUNT" => returns.count = true,
            "SAVE" => returns.save = true,
            "UPDATE" => returns.update = true,
            "PARTIAL" if returns.partial.is_none() => returns.partial = Some(partial_range(cursor)?),
            // This is only a hint that the client will search again.
            "CONTEXT" => {}
            _ => return syntax("Invalid SEARCH return option"),
        }
        Ok(())
    })?;

    // RFC 4731 §3.1: an empty list means ALL.
    if returns == SearchReturn::default() {
        returns.all = true;
    }
    if returns.all && returns.partial.is_some() {
        return syntax("ALL and PARTIAL exclude each other");
    }

    cursor.space().map(|()| Some(returns))
}

fn simple(name: &str) -> Option<SearchKey> {
    let key = match name {
        "ALL" => SearchKey::All,
        "ANSWERED" => SearchKey::Answered,
        "DELETED" => SearchKey::Deleted,
        "DRAFT" => SearchKey::Draft,
        "FLAGGED" => SearchKey::Flagged,
        "NEW" => SearchKey::New,
        "OLD" => SearchKey::Old,
        "RECENT" => SearchKey::Recent,
        "SAVEDATESUPPORTED" => SearchKey::SaveDateSupported,
        "SEEN" => SearchKey::Seen,
        "UNANSWERED" => SearchKey::Unanswered,
        "UNDELETED" => SearchKey::Undeleted,
        "UNDRAFT" => SearchKey::Undraft,
        "UNFLAGGED" => SearchKey::Unflagged,
        "UNSEEN" => SearchKey::Unseen,
        _ => return None,
    };
    Some(key)
}

fn with_argument(name: &str, cursor: &mut Cursor<'_>) -> Parsed<SearchKey> {
    let key = match name {
        "BCC" => SearchKey::Bcc(text(cursor)?),
        "BEFORE" => SearchKey::Before(date(cursor)?),
        "BODY" => SearchKey::Body(text(cursor)?),
        "CC" => SearchKey::Cc(text(cursor)?),
        "EMAILID" => SearchKey::EmailId(object_id(cursor)?),
        "FROM" => SearchKey::From(text(cursor)?),
        "HEADER" => SearchKey::Header { name: text(cursor)?, value: text(cursor)? },
        "KEYWORD" => SearchKey::Keyword(keyword(cursor)?),
        "LARGER" => SearchKey::Larger(size(cursor)?),
        "MODSEQ" => SearchKey::ModSeq(modseq(cursor)?),
        "OLDER" => SearchKey::Older(interval(cursor)?),
        "ON" => SearchKey::On(date(cursor)?),
        "SAVEDBEFORE" => SearchKey::SavedBefore(date(cursor)?),
        "SAVEDON" => SearchKey::SavedOn(date(cursor)?),
        "SAVEDSINCE" => SearchKey::SavedSince(date(cursor)?),
        "SENTBEFORE" => SearchKey::SentBefore(date(cursor)?),
        "SENTON" => SearchKey::SentOn(date(cursor)?),
        "SENTSINCE" => SearchKey::SentSince(date(cursor)?),
        "SINCE" => SearchKey::Since(date(cursor)?),
        "SMALLER" => SearchKey::Smaller(size(cursor)?),
        "SUBJECT" => SearchKey::Subject(text(cursor)?),
        "TEXT" => SearchKey::Text(text(cursor)?),
        "THREADID" => SearchKey::ThreadId(object_id(cursor)?),
        "TO" => SearchKey::To(text(cursor)?),
        "UID" => SearchKey::Uid(set(cursor)?),
        "X-MAILBOX" => SearchKey::Mailbox(text(cursor)?),
        "X-REAL-UID" => SearchKey::RealUid(set(cursor)?),
        "UNKEYWORD" => SearchKey::Unkeyword(keyword(cursor)?),
        "YOUNGER" => SearchKey::Younger(interval(cursor)?),
        _ => return syntax(format!("Unknown search key {}", shortened(name))),
    };
    Ok(key)
}

// Each function below parses a space and one argument of a search key.

fn text(cursor: &mut Cursor<'_>) -> Parsed<Vec<u8>> {
    cursor.space()?;
    cursor.astring()
}

fn size(cursor: &mut Cursor<'_>) -> Parsed<u64> {
    cursor.space()?;
    let is_quoted = cursor.try_byte(b'"');
    let size = cursor.number64()?;
    if is_quoted { cursor.byte(b'"').map(|()| size) } else { Ok(size) }
}

fn interval(cursor: &mut Cursor<'_>) -> Parsed<u32> {
    cursor.space()?;
    cursor.nz_number()
}

/// Parses a date, with or without quotes.
fn date(cursor: &mut Cursor<'_>) -> Parsed<Date> {
    Date::parse(text(cursor)?.trim_ascii_start()).map_or_else(|| syntax("Invalid date"), Ok)
}

fn keyword(cursor: &mut Cursor<'_>) -> Parsed<Keyword> {
    Keyword::new(&String::from_utf8_lossy(&text(cursor)?)).map_or_else(|| syntax("Invalid keyword"), Ok)
}

/// RFC 8474 §7 objectid.
fn object_id(cursor: &mut Cursor<'_>) -> Parsed<String> {
    cursor.space()?;
    let id = cursor.atom()?;
    let good =
        id.len() <= 255 && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if good { Ok(id.to_owned()) } else { syntax("Invalid object id") }
}

/// `["/flags/\\Seen" all] 620162338`, RFC 7162 §7.
fn modseq(cursor: &mut Cursor<'_>) -> Parsed<u64> {
    cursor.space()?;
    if cursor.peek() == Some(b'"') {
        if !cursor.quoted()?.starts_with(b"/flags/") {
            return syntax("Invalid MODSEQ entry name");
        }
        cursor.space()?;
        if !matches!(cursor.word()?.as_str(), "ALL" | "PRIV" | "SHARED") {
            return syntax("Invalid MODSEQ entry type");
        }
        cursor.space()?;
    }
    cursor.number64()
}
