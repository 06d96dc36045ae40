//! Parses QUERY: IMAP search keys plus `MAILBOX NAME`, given as separate shell arguments or as one quoted
//! argument.
//!
//! A key's value is taken literally, so `subject "two words"` needs no second pair of quotes. Only an
//! argument in key position is split at spaces and parentheses, as IMAP would split it.
//!
//! Invariant: recursion is limited to [`DEPTH_MAX`] levels.

use std::collections::VecDeque;

use account::MailboxView;
use account::reader::query::Query;
use codec::imap::{Body, Frame, Framer, Limits, SearchKey};
use config::Size;
use model::{MailboxName, Uid, wildcard};
use session::imap::criteria::Criteria;

use super::AdminError;
use crate::time::format;
use crate::time::typed::{self, Form, TypedTime};

/// Maximum nesting of parentheses, NOT and OR.
const DEPTH_MAX: usize = 100;
const DAY_S: i64 = 86_400;
/// A later time in a query that removes mail is taken for a typing error. As UNIX seconds, 2026120112 is in 2034.
const REMOVAL_AHEAD_MAX_S: i64 = 366 * DAY_S;

/// A parsed QUERY that is not yet bound to a mailbox.
#[derive(Clone, Debug, PartialEq)]
pub enum ParsedQuery {
    And(Vec<ParsedQuery>),
    Or(Box<ParsedQuery>, Box<ParsedQuery>),
    Not(Box<ParsedQuery>),
    /// Matches all messages in mailboxes whose name matches the pattern.
    Mailbox(String),
    MailboxGuid(String),
    Key(Box<SearchKey>),
    Query(Query),
}

impl ParsedQuery {
    /// Parses the arguments. At least one key is required, so selecting every message takes an explicit ALL.
    pub fn parse(words: &[String], now_unix_s: i64) -> Result<Self, AdminError> {
        Parser::new(words, now_unix_s).all_keys()
    }

    /// Like [`Self::parse`], but refuses a time that is so far off that it would select all mail or none.
    pub(crate) fn parse_for_removal(words: &[String], now_unix_s: i64) -> Result<Self, AdminError> {
        let mut parser = Parser::new(words, now_unix_s);
        let query = parser.all_keys()?;

        match parser.implausible {
            Some(why) => Err(AdminError::usage(why)),
            None => Ok(query),
        }
    }

    /// Whether the query has an age, such as `30d`, so that its result depends on the clock.
    pub(crate) fn has_age(words: &[String]) -> Result<bool, AdminError> {
        let mut parser = Parser::new(words, crate::time::unix_s());
        parser.all_keys()?;
        Ok(parser.has_age)
    }

    /// The patterns of its MAILBOX keys, except those below a NOT.
    pub fn mailboxes(&self) -> Vec<&str> {
        match self {
            Self::And(all) => all.iter().flat_map(Self::mailboxes).collect(),
            Self::Or(one, other) => [one.mailboxes(), other.mailboxes()].concat(),
            Self::Mailbox(pattern) => vec![pattern],
            Self::Not(_) | Self::MailboxGuid(_) | Self::Key(_) | Self::Query(_) => Vec::new(),
        }
    }

    /// The pattern of a MAILBOX key that every matching message has to meet.
    pub fn required_mailbox(&self) -> Option<&str> {
        match self {
            Self::And(all) => all.iter().find_map(Self::required_mailbox),
            Self::Mailbox(pattern) => Some(pattern),
            Self::Or(..) | Self::Not(_) | Self::MailboxGuid(_) | Self::Key(_) | Self::Query(_) => None,
        }
    }

    /// Compiles the query for one mailbox. A mailbox condition that does not match becomes `Query::None`.
    pub(crate) fn for_mailbox(
        &self,
        name: &MailboxName,
        view: &MailboxView,
        now_unix_s: i64,
    ) -> Result<Query, AdminError> {
        let recent = Uid::new(view.recent.load(std::sync::atomic::Ordering::Acquire).saturating_add(1));
        let last = Uid::new(u32::MAX);
        let recent = recent.zip(last).into_iter().collect();
        let criteria = Criteria { saved: &[], view, recent, now_unix_s, site: None, translated: None };
        self.compile(name, &criteria)
    }

    fn compile(&self, name: &MailboxName, criteria: &Criteria<'_>) -> Result<Query, AdminError> {
        let whether = |holds: bool| Ok(if holds { Query::All } else { Query::None });
        match self {
            Self::And(all) => {
                Ok(Query::And(all.iter().map(|one| one.compile(name, criteria)).collect::<Result<_, _>>()?))
            }
            Self::Or(a, b) => Ok(Query::Or(vec![a.compile(name, criteria)?, b.compile(name, criteria)?])),
            Self::Not(one) => Ok(Query::Not(Box::new(one.compile(name, criteria)?))),
            Self::Mailbox(pattern) => whether(mailbox_matches(pattern, name)),
            Self::MailboxGuid(guid) => whether(criteria.view.id.to_string().eq_ignore_ascii_case(guid)),
            Self::Key(key) => criteria.query(key).map_err(|error| AdminError::usage(error.to_string())),
            Self::Query(query) => Ok(query.clone()),
        }
    }
}

/// Matches a mailbox name against a pattern. `INBOX` is case-insensitive, and `*` and `%` work as in LIST.
pub(crate) fn mailbox_matches(pattern: &str, name: &MailboxName) -> bool {
    if pattern.contains(['*', '%', '?']) {
        return wildcard::matches(pattern, name.as_str());
    }
    MailboxName::new(pattern).is_ok_and(|wanted| wanted == *name)
}

enum QueryToken {
    /// A shell argument that has not been split.
    Typed(String),
    /// A token from a split argument. It is not split again.
    Piece(String),
    Open,
    Close,
}

struct Parser {
    words: VecDeque<QueryToken>,
    now_unix_s: i64,
    has_age: bool,
    /// Why a time is unfit to select mail for removal.
    implausible: Option<String>,
}

impl Parser {
    fn new(words: &[String], now_unix_s: i64) -> Self {
        Self {
            words: words.iter().cloned().map(QueryToken::Typed).collect(),
            now_unix_s,
            has_age: false,
            implausible: None,
        }
    }

    fn all_keys(&mut self) -> Result<ParsedQuery, AdminError> {
        let mut keys = Vec::new();
        while self.split_next()? {
            keys.push(self.key(0)?);
        }
        if keys.is_empty() {
            return Err(AdminError::usage("a QUERY is missing: write search keys, or ALL"));
        }
        Ok(all_of(keys))
    }

    /// Splits the next argument into tokens. Returns `false` at the end of the input.
    fn split_next(&mut self) -> Result<bool, AdminError> {
        while let Some(QueryToken::Typed(word)) = self.words.front() {
            let pieces = tokenize(word)?;
            self.words.pop_front();
            for piece in pieces.into_iter().rev() {
                self.words.push_front(piece);
            }
        }
        Ok(!self.words.is_empty())
    }

    fn key(&mut self, depth: usize) -> Result<ParsedQuery, AdminError> {
        if depth >= DEPTH_MAX {
            return Err(AdminError::usage("the QUERY is nested too deeply"));
        }
        if !self.split_next()? {
            return Err(AdminError::usage("the QUERY ends where a search key is expected"));
        }
        let name = match self.words.pop_front() {
            Some(QueryToken::Open) => return self.list(depth),
            Some(QueryToken::Close) => return Err(AdminError::usage("the QUERY has an unmatched )")),
            Some(QueryToken::Piece(name) | QueryToken::Typed(name)) => name,
            None => return Err(AdminError::usage("the QUERY ends where a search key is expected")),
        };

        let upper = name.to_ascii_uppercase();
        match upper.as_str() {
            "NOT" => Ok(ParsedQuery::Not(Box::new(self.key(depth + 1)?))),
            "OR" => Ok(ParsedQuery::Or(Box::new(self.key(depth + 1)?), Box::new(self.key(depth + 1)?))),
            "MAILBOX" => Ok(ParsedQuery::Mailbox(self.argument(&name)?)),
            "MAILBOX-GUID" => Ok(ParsedQuery::MailboxGuid(self.argument(&name)?)),
            "BEFORE" => Ok(ParsedQuery::Query(Query::ReceivedBefore(self.time_argument(&name)?))),
            "SINCE" => Ok(ParsedQuery::Query(Query::ReceivedFrom(self.time_argument(&name)?))),
            "SAVEDBEFORE" => Ok(ParsedQuery::Query(Query::SavedBefore(self.time_argument(&name)?))),
            "SAVEDSINCE" => Ok(ParsedQuery::Query(Query::SavedFrom(self.time_argument(&name)?))),
            "ON" => {
                let from = self.time_argument(&name)?;
                Ok(during(Query::ReceivedFrom(from), Query::ReceivedBefore(from.saturating_add(DAY_S))))
            }
            "SAVEDON" => {
                let from = self.time_argument(&name)?;
                Ok(during(Query::SavedFrom(from), Query::SavedBefore(from.saturating_add(DAY_S))))
            }
            _ => self.imap_key(&name, &upper),
        }
    }

    fn list(&mut self, depth: usize) -> Result<ParsedQuery, AdminError> {
        let mut keys = Vec::new();
        loop {
            if !self.split_next()? {
                return Err(AdminError::usage("the QUERY has an unmatched ("));
            }
            if matches!(self.words.front(), Some(QueryToken::Close)) {
                self.words.pop_front();
                break;
            }
            keys.push(self.key(depth + 1)?);
        }

        if keys.is_empty() {
            Err(AdminError::usage("the QUERY has nothing between ( and )"))
        } else {
            Ok(all_of(keys))
        }
    }

    /// Parses a standard search key with the IMAP parser. Strings are passed as literals, so that they are
    /// searched for verbatim.
    fn imap_key(&mut self, name: &str, upper: &str) -> Result<ParsedQuery, AdminError> {
        let mut line = name.as_bytes().to_vec();
        let texts = match upper {
            "BCC" | "BODY" | "CC" | "FROM" | "SUBJECT" | "TEXT" | "TO" => 1,
            "HEADER" => 2,
            _ => 0,
        };
        for _ in 0..texts {
            let text = self.argument(name)?;
            line.extend_from_slice(format!(" {{{}+}}\r\n", text.len()).as_bytes());
            line.extend_from_slice(text.as_bytes());
        }

        match upper {
            "EMAILID" | "KEYWORD" | "MODSEQ" | "THREADID" | "UID" | "UNKEYWORD" => {
                line.extend_from_slice(format!(" {}", self.argument(name)?).as_bytes())
            }
            "LARGER" | "SMALLER" => {
                let size = Size::parse(&self.argument(name)?);
                let Size(bytes) = size.map_err(|why| AdminError::usage(format!("{upper}: {why}")))?;
                line.extend_from_slice(format!(" {bytes}").as_bytes());
            }
            "OLDER" | "YOUNGER" => {
                let typed = self.argument(name)?;
                let start_s = typed.parse().map(|seconds| self.now_unix_s.saturating_sub(seconds));
                // Such a number is a UNIX time, and not an age.
                if start_s.is_ok_and(|start_s| start_s < typed::UNIX_SECONDS.start) {
                    self.implausible = Some(out_of_range(upper, &typed));
                }
                self.has_age = true;
                line.extend_from_slice(format!(" {typed}").as_bytes());
            }
            "SENTBEFORE" | "SENTON" | "SENTSINCE" => {
                let typed = self.argument(name)?;
                let time = self.time(name, &typed)?;
                let day = format::text(time).get(..10).and_then(typed::date);
                let day = day.ok_or_else(|| invalid_date(name, &typed))?;
                line.extend_from_slice(format!(" {day}").as_bytes());
            }
            _ => {}
        }

        parse_search_key(&line)
            .map(|key| ParsedQuery::Key(Box::new(key)))
            .map_err(|error| AdminError::usage(format!("QUERY: {error}")))
    }

    /// Takes the next argument or token without splitting it.
    fn argument(&mut self, key: &str) -> Result<String, AdminError> {
        match self.words.pop_front() {
            Some(QueryToken::Typed(text) | QueryToken::Piece(text)) => Ok(text),
            Some(QueryToken::Open | QueryToken::Close) | None => {
                Err(AdminError::usage(format!("{} needs an argument", key.to_ascii_uppercase())))
            }
        }
    }

    fn time_argument(&mut self, key: &str) -> Result<i64, AdminError> {
        let typed = self.argument(key)?;
        self.time(key, &typed)
    }

    fn time(&mut self, key: &str, typed: &str) -> Result<i64, AdminError> {
        let time = TypedTime::parse(typed, self.now_unix_s.saturating_mul(1000));
        let time = time.ok_or_else(|| invalid_date(key, typed))?;
        self.has_age |= time.form == Form::Relative;
        if !(0..=self.now_unix_s.saturating_add(REMOVAL_AHEAD_MAX_S)).contains(&time.start_s()) {
            self.implausible = Some(out_of_range(key, typed));
        }
        if let Err(why) =
            model::period::check_unambiguous(typed.to_ascii_lowercase().trim_end_matches(" ago"))
        {
            self.implausible = Some(format!("{}: {why}", key.to_ascii_uppercase()));
        }
        Ok(time.start_s())
    }
}

fn out_of_range(key: &str, typed: &str) -> String {
    let key = key.to_ascii_uppercase();
    format!("{key} {typed} is too long ago, or more than a year ahead; correct it, or write ALL for all mail")
}

fn invalid_date(key: &str, typed: &str) -> AdminError {
    let key = key.to_ascii_uppercase();
    AdminError::usage(format!(
        "{key}: {typed:?} is not a date; use 2026-02-01, 1-Feb-2026 or an age such as 30d"
    ))
}

fn during(from: Query, before: Query) -> ParsedQuery {
    ParsedQuery::And(vec![ParsedQuery::Query(from), ParsedQuery::Query(before)])
}

fn all_of(mut keys: Vec<ParsedQuery>) -> ParsedQuery {
    if keys.len() == 1
        && let Some(only) = keys.pop()
    {
        return only;
    }
    ParsedQuery::And(keys)
}

/// Splits an argument at spaces and parentheses. Text in double quotes is one token.
fn tokenize(word: &str) -> Result<Vec<QueryToken>, AdminError> {
    let mut pieces = Vec::new();
    let mut characters = word.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '(' => pieces.push(QueryToken::Open),
            ')' => pieces.push(QueryToken::Close),
            '"' => {
                let mut text = String::new();
                loop {
                    match characters.next() {
                        Some('"') => break,
                        Some('\\') => text.extend(characters.next()),
                        Some(character) => text.push(character),
                        None => {
                            return Err(AdminError::usage(format!("QUERY: unterminated quote in {word:?}")));
                        }
                    }
                }
                pieces.push(QueryToken::Piece(text));
            }
            character if character.is_whitespace() => {}
            character => {
                let mut text = String::from(character);
                let more = |next: &char| !next.is_whitespace() && !matches!(next, '(' | ')' | '"');
                while let Some(next) = characters.next_if(more) {
                    text.push(next);
                }
                pieces.push(QueryToken::Piece(text));
            }
        }
    }
    Ok(pieces)
}

/// Parses one search key with the server's IMAP command parser.
fn parse_search_key(key: &[u8]) -> Result<SearchKey, String> {
    let mut framer = Framer::new(Limits::AFTER_LOGIN);
    framer.push(b"q SEARCH ");
    framer.push(key);
    framer.push(b"\r\n");

    match framer.next_frame() {
        Some(Frame::Command(Ok(command))) => {
            let Body::Search(search) = command.body else { return Err("not a search key".to_owned()) };
            Ok(search.key)
        }
        Some(Frame::Command(Err(bad)) | Frame::Fatal(bad)) => Err(bad.message),
        Some(
            Frame::NeedContinuation
            | Frame::AppendStart(_)
            | Frame::AppendNext(_)
            | Frame::LiteralChunk(_)
            | Frame::LiteralEnd(_)
            | Frame::Line(_),
        )
        | None => Err(format!("{} is not a search key", String::from_utf8_lossy(key))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<ParsedQuery, AdminError> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        ParsedQuery::parse(&words, 1_000_000)
    }

    fn key(key: SearchKey) -> ParsedQuery {
        ParsedQuery::Key(Box::new(key))
    }

    #[test]
    fn shell_arguments_are_taken_literally() {
        let expected = ParsedQuery::And(vec![
            ParsedQuery::Mailbox("Sent Items".into()),
            key(SearchKey::Subject(b"two \"words\" (x)".to_vec())),
        ]);
        assert_eq!(parse(&["mailbox", "Sent Items", "subject", "two \"words\" (x)"]).unwrap(), expected);
    }

    #[test]
    fn a_quoted_query_is_split_as_in_imap() {
        let expected = ParsedQuery::And(vec![
            ParsedQuery::Or(Box::new(key(SearchKey::Seen)), Box::new(ParsedQuery::Mailbox("a b".into()))),
            ParsedQuery::Not(Box::new(key(SearchKey::From(b"ada".to_vec())))),
        ]);
        assert_eq!(parse(&["OR (SEEN) MAILBOX \"a b\" NOT FROM ada"]).unwrap(), expected);
        assert_eq!(
            parse(&["or", "(", "seen", ")", "mailbox", "a b", "not", "from", "ada"]).unwrap(),
            expected
        );
    }

    #[test]
    fn dates_can_be_relative() {
        assert_eq!(parse(&["savedbefore", "1d"]).unwrap(), ParsedQuery::Query(Query::SavedBefore(913_600)));
        assert_eq!(parse(&["sentbefore", "1d"]).unwrap(), parse(&["sentbefore", "1970-01-11"]).unwrap());
    }

    #[test]
    fn sizes_can_have_units() {
        for (typed, bytes) in [("1M", "1048576"), ("10k", "10240"), ("2 GiB", "2147483648"), ("5B", "5")] {
            assert_eq!(parse(&["larger", typed]).unwrap(), parse(&["larger", bytes]).unwrap());
        }
        assert!(parse(&["smaller", "1X"]).is_err());
    }

    #[test]
    fn only_a_plausible_time_selects_mail_for_removal() {
        // 2026-11-24 03:40:00 in UTC.
        let is_taken =
            |query: &str| ParsedQuery::parse_for_removal(&[query.to_owned()], 1_795_491_600).is_ok();
        for query in
            ["since 1970-01-01", "before 2027-01-01", "savedbefore 0s", "on 1795491600", "older 3600"]
        {
            assert!(is_taken(query), "{query}");
        }
        for query in [
            "since 20261201",
            "before 2026120112",
            "before 202612011200",
            "savedbefore 1795491600000",
            "not sentsince 2062-12-01",
            "or seen (since 0026-12-01)",
            "savedsince 2026y",
            "since -1795491600",
            "younger 1795491600",
        ] {
            assert!(!is_taken(query), "{query}");
        }
    }

    #[test]
    fn an_invalid_query_is_a_usage_error() {
        let deep = "(".repeat(10_000);
        let not = "not ".repeat(10_000);
        for bad in [
            &[][..],
            &["nonsense"],
            &["from"],
            &["(", "seen"],
            &["seen", ")"],
            &["()"],
            &["from \"x"],
            &["before", "soon"],
            &["uid", "x"],
            &["header", "subject"],
            &[deep.as_str()],
            &[not.as_str()],
            &["text", "a\0b"],
        ] {
            assert_eq!(parse(bad).unwrap_err().kind, crate::admin::ErrorKind::Usage, "{bad:?}");
        }
    }
}
