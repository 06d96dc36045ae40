//! Parses the untagged responses that dsync uses.
//!
//! Servers differ in what they omit and add, so unparsable parts of a response are ignored. The caller must
//! check for the items it needs.

use codec::imap::date::DateTime;
use model::{Flag, SpecialUse};

use super::wire::Value;
use crate::Flags;

/// An untagged response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Capability(Vec<String>),
    Enabled(Vec<String>),
    /// LIST.
    Listed(SourceListEntry),
    /// LSUB: a subscribed mailbox and its hierarchy separator.
    Subscribed(SourceListEntry),
    Namespace(Namespace),
    /// STATUS: the mailbox name and its status items.
    Status(Vec<u8>, Vec<(String, u64)>),
    Exists(u32),
    Fetched(FetchedItems),
    /// The first and last UID of each expunged range (RFC 7162 §3.2.10).
    Vanished(Vec<(u32, u32)>),
    Found(Vec<u32>),
    /// An untagged response code, such as `UIDVALIDITY`, with its number (0 if it has none).
    Code(String, u64),
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceListEntry {
    pub wire: Vec<u8>,
    pub separator: Option<char>,
    /// True if the name is `\Noselect` or `\NonExistent`.
    pub is_empty_name: bool,
    pub special_use: Option<SpecialUse>,
}

/// The server's namespaces (RFC 2342).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    /// Prefixes of the user's own mailboxes, the main one first.
    pub own: Vec<Vec<u8>>,
    /// Prefixes of other users' mailboxes and of public ones. One of them can be empty.
    pub foreign: Vec<Vec<u8>>,
}

/// The kind of namespace that a mailbox is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceNamespaceKind {
    Personal,
    /// A namespace of shared or public mailboxes that has a prefix.
    Shared,
    /// A shared or public namespace without a prefix. Its names look like the user's own.
    SharedAtRoot,
    /// Outside every namespace that the server declares.
    Undeclared,
}

impl Namespace {
    /// The longest matching prefix decides. INBOX is always personal (RFC 2342 §5).
    pub fn kind_of(&self, wire: &[u8]) -> SourceNamespaceKind {
        let is_below = |prefix: &&Vec<u8>| {
            wire.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        };
        let own = self.own.iter().filter(is_below).map(Vec::len).max();
        let own = own.or(self.own.is_empty().then_some(0));
        let foreign = self.foreign.iter().filter(|prefix| wire.starts_with(prefix)).map(Vec::len).max();
        match foreign {
            _ if wire.eq_ignore_ascii_case(b"INBOX") || (own.is_some() && own >= foreign) => {
                SourceNamespaceKind::Personal
            }
            Some(0) => SourceNamespaceKind::SharedAtRoot,
            Some(_) => SourceNamespaceKind::Shared,
            None => SourceNamespaceKind::Undeclared,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedItems {
    pub uid: Option<u32>,
    pub flags: Option<Flags>,
    /// UNIX seconds.
    pub internal_date: Option<i64>,
    /// When the message was added to this mailbox (RFC 8514), in UNIX seconds.
    pub save_date: Option<i64>,
    pub size: Option<u64>,
    /// Gmail's X-GM-MSGID, or the Message-ID field.
    pub id: Option<Vec<u8>>,
    /// The message body. A quoted string is held inline; a literal has already been streamed to the caller.
    pub text: Option<FetchedBody>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchedBody {
    Streamed,
    Inline(Vec<u8>),
}

impl Value {
    fn atom(&self) -> Option<&str> {
        if let Self::Atom(atom) = self { std::str::from_utf8(atom).ok() } else { None }
    }

    fn number(&self) -> Option<u64> {
        self.atom()?.parse().ok()
    }

    /// The value as a string. Returns `None` for NIL.
    fn text(&self) -> Option<&[u8]> {
        match self {
            Self::Text(text) => Some(text),
            Self::Atom(atom) => (!atom.eq_ignore_ascii_case(b"NIL")).then_some(atom),
            Self::List(_) | Self::Octets => None,
        }
    }

    /// A mailbox name is never absent, so NIL is a name like any other.
    fn name(&self) -> Option<&[u8]> {
        if let Self::Atom(atom) = self { Some(atom) } else { self.text() }
    }

    fn list(&self) -> &[Self] {
        if let Self::List(list) = self { list } else { &[] }
    }
}

/// Parses an untagged response.
pub(super) fn parse(values: &[Value]) -> Response {
    try_parse(values).unwrap_or(Response::Other)
}

fn try_parse(values: &[Value]) -> Option<Response> {
    let [_, first, rest @ ..] = values else { return None };
    if let Some(number) = first.number() {
        return match (rest.first()?.atom()?.to_ascii_uppercase().as_str(), rest.get(1)) {
            ("EXISTS", _) => Some(Response::Exists(u32::try_from(number).ok()?)),
            ("FETCH", Some(items)) => Some(Response::Fetched(parse_fetch(items.list()))),
            _ => None,
        };
    }

    let words = |values: &[Value]| {
        values.iter().filter_map(|value| value.atom().map(str::to_ascii_uppercase)).collect::<Vec<_>>()
    };
    match first.atom()?.to_ascii_uppercase().as_str() {
        "CAPABILITY" => Some(Response::Capability(words(rest))),
        "ENABLED" => Some(Response::Enabled(words(rest))),
        "LIST" => parse_list(rest).map(Response::Listed),
        "LSUB" => parse_list(rest).map(Response::Subscribed),
        "NAMESPACE" => Some(Response::Namespace(namespace(rest))),
        "STATUS" => {
            let items = rest.get(1)?.list().chunks_exact(2);
            let items =
                items.filter_map(|pair| Some((pair[0].atom()?.to_ascii_uppercase(), pair[1].number()?)));
            Some(Response::Status(rest.first()?.name()?.to_vec(), items.collect()))
        }
        "VANISHED" => {
            let runs = rest.last()?.atom()?.split(',').filter_map(|run| {
                let (first, last) = run.split_once(':').unwrap_or((run, run));
                Some((first.parse().ok()?, last.parse().ok()?))
            });
            Some(Response::Vanished(runs.collect()))
        }
        "SEARCH" => {
            let uids = rest.iter().filter_map(|value| value.number()?.try_into().ok());
            Some(Response::Found(uids.collect()))
        }
        _ => None,
    }
}

fn parse_list(rest: &[Value]) -> Option<SourceListEntry> {
    let [attributes, separator, name, ..] = rest else { return None };
    let attributes: Vec<&str> = attributes.list().iter().filter_map(Value::atom).collect();
    let has = |wanted: &str| attributes.iter().any(|attribute| attribute.eq_ignore_ascii_case(wanted));
    Some(SourceListEntry {
        wire: name.name()?.to_vec(),
        separator: separator.text().and_then(|text| text.first()).map(|byte| char::from(*byte)),
        is_empty_name: has("\\Noselect") || has("\\NonExistent"),
        special_use: attributes.iter().find_map(|attribute| SpecialUse::parse(attribute)),
    })
}

fn namespace(rest: &[Value]) -> Namespace {
    let prefixes = |value: &Value| {
        value
            .list()
            .iter()
            .filter_map(|space| Some(space.list().first()?.text()?.to_vec()))
            .collect::<Vec<_>>()
    };
    Namespace {
        own: rest.first().map(prefixes).unwrap_or_default(),
        foreign: rest.iter().skip(1).flat_map(prefixes).collect(),
    }
}

fn parse_fetch(items: &[Value]) -> FetchedItems {
    let mut fetched = FetchedItems::default();
    for pair in items.chunks_exact(2) {
        let [name, value] = pair else { continue };
        let Some(name) = name.atom().map(str::to_ascii_uppercase) else { continue };

        match name.as_str() {
            "UID" => fetched.uid = value.number().and_then(|uid| uid.try_into().ok()),
            "FLAGS" => {
                let flags = value.list().iter().filter_map(|flag| Flag::parse(flag.atom()?));
                fetched.flags = Some(flags.collect());
            }
            "INTERNALDATE" => fetched.internal_date = date(value),
            // The value is NIL if the mailbox does not store save dates.
            "SAVEDATE" => fetched.save_date = date(value),
            "RFC822.SIZE" => fetched.size = value.number(),
            "BODY[]" | "RFC822" => {
                fetched.text = match value {
                    Value::Octets => Some(FetchedBody::Streamed),
                    Value::Text(_) | Value::Atom(_) | Value::List(_) => {
                        value.text().map(|text| FetchedBody::Inline(text.to_vec()))
                    }
                };
            }
            name if name == "X-GM-MSGID" || name.starts_with("BODY[HEADER.FIELDS") => {
                fetched.id = value.text().map(<[u8]>::trim_ascii).filter(|id| !id.is_empty()).map(Vec::from);
            }
            _ => {}
        }
    }
    fetched
}

fn date(value: &Value) -> Option<i64> {
    value.text().and_then(DateTime::parse).map(DateTime::unix_s)
}

/// Returns the upper-cased words of the response code in a status text such as `[CODE 5] text`.
pub(super) fn code(text: &[u8]) -> Vec<String> {
    let inside = text.strip_prefix(b"[").and_then(|rest| {
        let end = rest.iter().position(|byte| *byte == b']')?;
        rest.get(..end)
    });
    let text = String::from_utf8_lossy(inside.unwrap_or_default()).to_ascii_uppercase();
    text.split_whitespace().map(str::to_owned).collect()
}
