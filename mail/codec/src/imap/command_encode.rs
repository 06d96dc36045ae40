//! Encodes IMAP commands as a client would send them.
//!
//! A session uses this to forward a command to another session. Tests and the fuzzer use it to check that
//! parsing is the inverse of encoding.
//!
//! String literals are non-synchronising, so the output can be sent without waiting for a continuation.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use model::Flag;
use model::rights::RightsUpdate;

use super::access::SetAcl;
use super::command::{
    AppendCommand, AppendMessage, Authenticate, Body, Command, FetchCommand, ListCommand, ListReturn,
    ListSelection, PartPosition, PartSource, ReplaceCommand, SearchCommand, SearchReturn, Select,
    SortCommand, StatusItem, StoreAction, StoreCommand, Tag, ThreadCommand,
};
use super::encode::{crlf, list, put, quoted};
use super::fetch::FetchItem;
use super::fetch_encode::ResponseName;
use super::mailbox::{ListPattern, WireMailbox};
use super::metadata::{Depth, GetMetadata, SetMetadata};
use super::notify::{Event, MailboxFilter, NotifySet};
use super::quota::SetQuota;
use super::search::SearchKey;

/// Writes the command and CRLF. For APPEND, the output ends before the message data.
pub fn encode_command(command: &Command, out: &mut BytesMut) {
    put(out, format_args!("{} ", command.tag));
    body(out, &command.body);
    if command.body.message().is_none() {
        crlf(out);
    }
}

fn body(out: &mut BytesMut, body: &Body) {
    match body {
        Body::Capability => put(out, "CAPABILITY"),
        Body::Noop => put(out, "NOOP"),
        Body::Logout => put(out, "LOGOUT"),
        Body::StartTls => put(out, "STARTTLS"),
        Body::Compress => put(out, "COMPRESS DEFLATE"),
        Body::Unauthenticate => put(out, "UNAUTHENTICATE"),
        Body::Notify(None) => put(out, "NOTIFY NONE"),
        Body::Notify(Some(set)) => notify(out, set),
        Body::MultiSearch { sources, search } => multi_search(out, sources, search),
        Body::CancelUpdate(tags) => cancel_update(out, tags),
        Body::Idle => put(out, "IDLE"),
        Body::Namespace => put(out, "NAMESPACE"),
        Body::Unselect => put(out, "UNSELECT"),
        Body::Close => put(out, "CLOSE"),
        Body::Check => put(out, "CHECK"),
        Body::Expunge => put(out, "EXPUNGE"),
        Body::UidExpunge(set) => put(out, format_args!("UID EXPUNGE {set}")),
        Body::Id(None) => put(out, "ID NIL"),
        Body::Id(Some(fields)) => {
            put(out, "ID ");
            list(out, fields, |out, (name, value)| {
                string(out, name.as_bytes());
                put(out, " ");
                match value {
                    Some(value) => string(out, value.as_bytes()),
                    None => put(out, "NIL"),
                }
            });
        }
        Body::Authenticate(command) => authenticate(out, command),
        Body::Login(login) => {
            put(out, "LOGIN ");
            string(out, &login.user);
            put(out, " ");
            string(out, &login.password);
        }
        Body::Enable(names) => put(out, format_args!("ENABLE {}", names.join(" "))),
        Body::Select(command) => select(out, "SELECT", command),
        Body::Examine(command) => select(out, "EXAMINE", command),
        Body::Create { mailbox: name, special_use } => {
            mailbox(out, "CREATE", name);
            if !special_use.is_empty() {
                put(out, " (USE ");
                list(out, special_use, |out, purpose| put(out, purpose.as_str()));
                put(out, ")");
            }
        }
        Body::Delete(name) => mailbox(out, "DELETE", name),
        Body::Rename { from, to } => {
            mailbox(out, "RENAME", from);
            mailbox(out, "", to);
        }
        Body::Subscribe(name) => mailbox(out, "SUBSCRIBE", name),
        Body::Unsubscribe(name) => mailbox(out, "UNSUBSCRIBE", name),
        Body::List(command) => list_command(out, command),
        Body::Lsub { reference, pattern } => {
            mailbox(out, "LSUB", reference);
            put(out, " ");
            string(out, pattern.as_bytes());
        }
        Body::Status { mailbox: name, items } => {
            mailbox(out, "STATUS", name);
            put(out, " ");
            status_items(out, items);
        }
        Body::GetMetadata(command) => get_metadata(out, command),
        Body::SetMetadata(command) => set_metadata(out, command),
        Body::GetAcl(name) => mailbox(out, "GETACL", name),
        Body::SetAcl(command) => set_acl(out, command),
        Body::DeleteAcl { mailbox, identifier } => acl_command(out, "DELETEACL", mailbox, identifier),
        Body::ListRights { mailbox, identifier } => acl_command(out, "LISTRIGHTS", mailbox, identifier),
        Body::MyRights(name) => mailbox(out, "MYRIGHTS", name),
        Body::GetQuota(root) => {
            put(out, "GETQUOTA ");
            string(out, root);
        }
        Body::GetQuotaRoot(name) => mailbox(out, "GETQUOTAROOT", name),
        Body::SetQuota(command) => set_quota(out, command),
        Body::Append(command) => append(out, "APPEND", command),
        Body::Replace(ReplaceCommand { uid, set, append: command }) => {
            append(out, &format!("{}REPLACE {set}", prefix(*uid)), command);
        }
        Body::Search(command) => search(out, command),
        Body::Sort(command) => sort(out, command),
        Body::Thread(command) => thread(out, command),
        Body::Fetch(command) => fetch(out, command),
        Body::Store(command) => store(out, command),
        Body::Copy { uid, set, mailbox: name } => {
            put(out, format_args!("{}COPY {set}", prefix(*uid)));
            mailbox(out, "", name);
        }
        Body::Move { uid, set, mailbox: name } => {
            put(out, format_args!("{}MOVE {set}", prefix(*uid)));
            mailbox(out, "", name);
        }
    }
}

fn prefix(uid: bool) -> &'static str {
    if uid { "UID " } else { "" }
}

/// Writes a quoted string if possible, and a non-synchronising literal otherwise.
fn string(out: &mut BytesMut, bytes: &[u8]) {
    let printable = |byte: &u8| (0x20..0x7f).contains(byte);
    if bytes.iter().all(printable) {
        quoted(out, bytes);
    } else {
        put(out, format_args!("{{{}+}}\r\n", bytes.len()));
        out.extend_from_slice(bytes);
    }
}

/// Writes `word`, a space and a mailbox name.
fn mailbox(out: &mut BytesMut, word: &str, name: &WireMailbox) {
    put(out, format_args!("{word} "));
    string(out, name.as_bytes());
}

fn authenticate(out: &mut BytesMut, command: &Authenticate) {
    put(out, format_args!("AUTHENTICATE {}", command.mechanism));
    match &command.initial {
        None => {}
        Some(initial) if initial.is_empty() => put(out, " ="),
        Some(initial) => put(out, format_args!(" {}", STANDARD.encode(initial))),
    }
}

fn select(out: &mut BytesMut, word: &str, command: &Select) {
    mailbox(out, word, &command.mailbox);
    let parameters = &command.parameters;
    if !parameters.condstore && parameters.qresync.is_none() {
        return;
    }

    put(out, " (");
    if parameters.condstore {
        put(out, if parameters.qresync.is_some() { "CONDSTORE " } else { "CONDSTORE" });
    }
    if let Some(qresync) = &parameters.qresync {
        put(out, format_args!("QRESYNC ({} {}", qresync.uid_validity, qresync.modseq));
        if let Some(known) = &qresync.known_uids {
            put(out, format_args!(" {known}"));
        }
        if let Some((numbers, uids)) = &qresync.matches {
            put(out, format_args!(" ({numbers} {uids})"));
        }
        put(out, ")");
    }
    put(out, ")");
}

fn status_items(out: &mut BytesMut, items: &[StatusItem]) {
    list(out, items, |out, item| put(out, item.as_str()));
}

fn list_command(out: &mut BytesMut, command: &ListCommand) {
    put(out, "LIST ");
    let ListSelection { subscribed, remote, recursive_match, special_use } = command.selection;
    let options = [
        (subscribed, "SUBSCRIBED"),
        (remote, "REMOTE"),
        (recursive_match, "RECURSIVEMATCH"),
        (special_use, "SPECIAL-USE"),
    ];
    if command.extended {
        list(out, options.iter().filter(|(asked, _)| *asked), |out, (_, option)| put(out, option));
        put(out, " ");
    }

    string(out, command.reference.as_bytes());
    put(out, " ");
    let pattern = |out: &mut BytesMut, pattern: &ListPattern| string(out, pattern.as_bytes());
    match command.patterns.as_slice() {
        [only] => pattern(out, only),
        many => list(out, many, pattern),
    }

    if command.returns != ListReturn::default() {
        put(out, " RETURN ");
        list_returns(out, &command.returns);
    }
}

fn list_returns(out: &mut BytesMut, returns: &ListReturn) {
    let options = [
        (returns.subscribed, "SUBSCRIBED"),
        (returns.children, "CHILDREN"),
        (returns.special_use, "SPECIAL-USE"),
        (returns.my_rights, "MYRIGHTS"),
        (returns.status.is_some(), "STATUS"),
        (returns.metadata.is_some(), "METADATA"),
    ];

    list(out, options.iter().filter(|(asked, _)| *asked), |out, (_, option)| {
        put(out, option);
        if let (&"STATUS", Some(items)) = (option, &returns.status) {
            put(out, " ");
            status_items(out, items);
        }
        if let (&"METADATA", Some(entries)) = (option, &returns.metadata) {
            put(out, " ");
            list(out, entries, |out, entry| string(out, entry.as_bytes()));
        }
    });
}

fn get_metadata(out: &mut BytesMut, command: &GetMetadata) {
    put(out, "GETMETADATA ");
    let size = command.max_size.map(|size| format!("MAXSIZE {size}"));
    let depth = (command.depth != Depth::Zero).then(|| format!("DEPTH {}", command.depth.as_str()));
    if size.is_some() || depth.is_some() {
        list(out, size.into_iter().chain(depth), put);
        put(out, " ");
    }
    string(out, command.mailbox.as_bytes());
    put(out, " ");
    list(out, &command.entries, |out, entry| string(out, entry.as_bytes()));
}

fn set_metadata(out: &mut BytesMut, command: &SetMetadata) {
    mailbox(out, "SETMETADATA", &command.mailbox);
    put(out, " ");
    list(out, &command.values, |out, (entry, value)| {
        string(out, entry.as_bytes());
        put(out, " ");
        match value {
            Some(value) if value.contains(&0) => {
                put(out, format_args!("~{{{}+}}\r\n", value.len()));
                out.extend_from_slice(value);
            }
            Some(value) => string(out, value),
            None => put(out, "NIL"),
        }
    });
}

/// Writes `word`, a mailbox name and an ACL identifier.
fn acl_command(out: &mut BytesMut, word: &str, name: &WireMailbox, identifier: &str) {
    mailbox(out, word, name);
    put(out, " ");
    string(out, identifier.as_bytes());
}

fn set_acl(out: &mut BytesMut, command: &SetAcl) {
    acl_command(out, "SETACL", &command.mailbox, &command.identifier);
    let sign = match command.change {
        RightsUpdate::Replace => "",
        RightsUpdate::Add => "+",
        RightsUpdate::Remove => "-",
    };
    put(out, format_args!(" \"{sign}{}\"", command.rights));
}

fn set_quota(out: &mut BytesMut, command: &SetQuota) {
    put(out, "SETQUOTA ");
    string(out, &command.root);
    put(out, " ");
    list(out, &command.limits, |out, (resource, limit)| put(out, format_args!("{resource} {limit}")));
}

fn flags(out: &mut BytesMut, flags: &[Flag]) {
    list(out, flags, |out, flag| put(out, flag.as_str()));
}

/// Announces the next message of a MULTIAPPEND, after the previous message's data (RFC 3502).
pub fn encode_next_message(message: &AppendMessage, out: &mut BytesMut) {
    put(out, " ");
    append_message(out, message);
}

fn append(out: &mut BytesMut, words: &str, command: &AppendCommand) {
    mailbox(out, words, &command.mailbox);
    put(out, " ");
    append_message(out, &command.message);
}

fn append_message(out: &mut BytesMut, message: &AppendMessage) {
    let AppendMessage { flags: named, date, literal, part } = message;
    if !named.is_empty() {
        flags(out, named);
        put(out, " ");
    }
    if let Some(date) = date {
        put(out, format_args!("\"{date}\" "));
    }

    if part.position == PartPosition::First {
        put(out, "CATENATE (");
    }
    if let PartSource::Url(url) = &part.source {
        put(out, "URL ");
        return string(out, url);
    }

    let text = if part.position == PartPosition::Only { "" } else { "TEXT " };
    let tilde = if part.source == PartSource::Binary { "~" } else { "" };
    let plus = if literal.non_sync { "+" } else { "" };
    put(out, format_args!("{text}{tilde}{{{}{plus}}}\r\n", literal.size));
}

fn search(out: &mut BytesMut, command: &SearchCommand) {
    put(out, format_args!("{}SEARCH ", prefix(command.uid)));
    search_arguments(out, command);
}

fn multi_search(out: &mut BytesMut, sources: &[MailboxFilter], command: &SearchCommand) {
    put(out, "ESEARCH IN ");
    list(out, sources, filter);
    put(out, " ");
    search_arguments(out, command);
}

fn cancel_update(out: &mut BytesMut, tags: &[Tag]) {
    put(out, "CANCELUPDATE");
    for tag in tags {
        put(out, format_args!(" \"{tag}\""));
    }
}

fn notify(out: &mut BytesMut, set: &NotifySet) {
    put(out, if set.status { "NOTIFY SET STATUS" } else { "NOTIFY SET" });
    for group in &set.groups {
        put(out, " (");
        filter(out, &group.filter);
        put(out, " ");

        if group.events.is_empty() {
            put(out, "NONE");
        } else {
            list(out, &group.events, |out, event| {
                put(out, event.as_str());
                if *event == Event::MessageNew && !group.fetch.is_empty() {
                    put(out, " ");
                    list(out, &group.fetch, fetch_item);
                }
            });
        }
        put(out, ")");
    }
}

fn filter(out: &mut BytesMut, filter: &MailboxFilter) {
    let (word, names) = filter.parts();
    put(out, word);
    if !names.is_empty() {
        put(out, " ");
        list(out, names, |out, name| string(out, name.as_bytes()));
    }
}

fn search_returns(out: &mut BytesMut, returns: Option<SearchReturn>) {
    let Some(SearchReturn { min, max, all, count, save, update, partial }) = returns else { return };
    let options =
        [(min, "MIN"), (max, "MAX"), (all, "ALL"), (count, "COUNT"), (save, "SAVE"), (update, "UPDATE")];
    let partial = partial.map(|range| format!("PARTIAL {range}"));
    put(out, "RETURN ");
    list(
        out,
        options.into_iter().filter_map(|(asked, option)| asked.then_some(option)).chain(partial.as_deref()),
        put,
    );
    put(out, " ");
}

fn search_arguments(out: &mut BytesMut, command: &SearchCommand) {
    search_returns(out, command.returns);
    if let Some(charset) = &command.charset {
        put(out, "CHARSET ");
        string(out, charset.as_bytes());
        put(out, " ");
    }
    top_level_key(out, &command.key);
}

fn sort(out: &mut BytesMut, command: &SortCommand) {
    put(out, format_args!("{}SORT ", prefix(command.uid)));
    search_returns(out, command.returns);
    list(out, &command.criteria, |out, criterion| {
        let reverse = if criterion.reverse { "REVERSE " } else { "" };
        put(out, format_args!("{reverse}{}", criterion.by.as_str()));
    });
    put(out, " ");
    if let Some(charset) = &command.charset {
        string(out, charset.as_bytes());
        put(out, " ");
    }
    top_level_key(out, &command.key);
}

fn thread(out: &mut BytesMut, command: &ThreadCommand) {
    put(out, format_args!("{}THREAD {} ", prefix(command.uid), command.algorithm.as_str()));
    if let Some(charset) = &command.charset {
        string(out, charset.as_bytes());
        put(out, " ");
    }
    top_level_key(out, &command.key);
}

/// Writes the search key of a command. The top-level list has no parentheses.
fn top_level_key(out: &mut BytesMut, whole: &SearchKey) {
    let SearchKey::And(keys) = whole else { return key(out, whole) };
    for (index, each) in keys.iter().enumerate() {
        put(out, if index == 0 { "" } else { " " });
        key(out, each);
    }
}

fn key(out: &mut BytesMut, search_key: &SearchKey) {
    let text = |out: &mut BytesMut, name: &str, value: &[u8]| {
        put(out, format_args!("{name} "));
        string(out, value);
    };

    match search_key {
        SearchKey::And(keys) => list(out, keys, key),
        SearchKey::Or(keys) => any_of(out, keys),
        SearchKey::Not(inner) => {
            put(out, "NOT ");
            key(out, inner);
        }
        SearchKey::Bcc(value) => text(out, "BCC", value),
        SearchKey::Body(value) => text(out, "BODY", value),
        SearchKey::Cc(value) => text(out, "CC", value),
        SearchKey::From(value) => text(out, "FROM", value),
        SearchKey::Subject(value) => text(out, "SUBJECT", value),
        SearchKey::Text(value) => text(out, "TEXT", value),
        SearchKey::To(value) => text(out, "TO", value),
        SearchKey::Header { name, value } => {
            text(out, "HEADER", name);
            text(out, "", value);
        }
        SearchKey::Before(date) => put(out, format_args!("BEFORE {date}")),
        SearchKey::On(date) => put(out, format_args!("ON {date}")),
        SearchKey::SavedBefore(date) => put(out, format_args!("SAVEDBEFORE {date}")),
        SearchKey::SavedOn(date) => put(out, format_args!("SAVEDON {date}")),
        SearchKey::SavedSince(date) => put(out, format_args!("SAVEDSINCE {date}")),
        SearchKey::SentBefore(date) => put(out, format_args!("SENTBEFORE {date}")),
        SearchKey::SentOn(date) => put(out, format_args!("SENTON {date}")),
        SearchKey::SentSince(date) => put(out, format_args!("SENTSINCE {date}")),
        SearchKey::Since(date) => put(out, format_args!("SINCE {date}")),
        SearchKey::EmailId(id) => put(out, format_args!("EMAILID {id}")),
        SearchKey::ThreadId(id) => put(out, format_args!("THREADID {id}")),
        SearchKey::Keyword(keyword) => put(out, format_args!("KEYWORD {}", keyword.as_str())),
        SearchKey::Unkeyword(keyword) => put(out, format_args!("UNKEYWORD {}", keyword.as_str())),
        SearchKey::Larger(size) => put(out, format_args!("LARGER {size}")),
        SearchKey::Smaller(size) => put(out, format_args!("SMALLER {size}")),
        SearchKey::ModSeq(modseq) => put(out, format_args!("MODSEQ {modseq}")),
        SearchKey::Older(seconds) => put(out, format_args!("OLDER {seconds}")),
        SearchKey::Younger(seconds) => put(out, format_args!("YOUNGER {seconds}")),
        SearchKey::Sequence(set) => put(out, set),
        SearchKey::Uid(set) => put(out, format_args!("UID {set}")),
        SearchKey::Mailbox(pattern) => text(out, "X-MAILBOX", pattern),
        SearchKey::RealUid(set) => put(out, format_args!("X-REAL-UID {set}")),
        SearchKey::All => put(out, "ALL"),
        SearchKey::Answered => put(out, "ANSWERED"),
        SearchKey::Deleted => put(out, "DELETED"),
        SearchKey::Draft => put(out, "DRAFT"),
        SearchKey::Flagged => put(out, "FLAGGED"),
        SearchKey::New => put(out, "NEW"),
        SearchKey::Old => put(out, "OLD"),
        SearchKey::Recent => put(out, "RECENT"),
        SearchKey::SaveDateSupported => put(out, "SAVEDATESUPPORTED"),
        SearchKey::Seen => put(out, "SEEN"),
        SearchKey::Unanswered => put(out, "UNANSWERED"),
        SearchKey::Undeleted => put(out, "UNDELETED"),
        SearchKey::Undraft => put(out, "UNDRAFT"),
        SearchKey::Unflagged => put(out, "UNFLAGGED"),
        SearchKey::Unseen => put(out, "UNSEEN"),
    }
}

/// Writes the keys as `OR a OR b c`.
fn any_of(out: &mut BytesMut, keys: &[SearchKey]) {
    for (index, each) in keys.iter().enumerate() {
        let last = index + 1 == keys.len();
        put(out, if index == 0 { "" } else { " " });
        put(out, if last { "" } else { "OR " });
        key(out, each);
    }
}

fn fetch(out: &mut BytesMut, command: &FetchCommand) {
    put(out, format_args!("{}FETCH {} ", prefix(command.uid), command.set));
    list(out, &command.items, fetch_item);
    let modifiers = [
        command.changed_since.map(|modseq| format!("CHANGEDSINCE {modseq}")),
        command.vanished.then(|| "VANISHED".to_owned()),
        command.partial.map(|range| format!("PARTIAL {range}")),
    ];
    if modifiers.iter().any(Option::is_some) {
        put(out, " ");
        list(out, modifiers.iter().flatten(), put);
    }
}

fn fetch_item(out: &mut BytesMut, item: &FetchItem) {
    let (FetchItem::Section { peek, section, partial } | FetchItem::Binary { peek, section, partial }) = item
    else {
        return put(out, ResponseName(item));
    };
    let name = if matches!(item, FetchItem::Binary { .. }) { "BINARY" } else { "BODY" };
    let peek = if *peek { ".PEEK" } else { "" };
    put(out, format_args!("{name}{peek}[{section}]"));
    if let Some(partial) = partial {
        put(out, format_args!("<{}.{}>", partial.offset, partial.length));
    }
}

fn store(out: &mut BytesMut, command: &StoreCommand) {
    put(out, format_args!("{}STORE {} ", prefix(command.uid), command.set));
    if let Some(modseq) = command.unchanged_since {
        put(out, format_args!("(UNCHANGEDSINCE {modseq}) "));
    }

    put(
        out,
        match command.action {
            StoreAction::Replace => "FLAGS",
            StoreAction::Add => "+FLAGS",
            StoreAction::Remove => "-FLAGS",
        },
    );
    put(out, if command.silent { ".SILENT " } else { " " });
    flags(out, &command.flags);
}
