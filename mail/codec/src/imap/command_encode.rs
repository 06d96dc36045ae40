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
    ListSelection, ReplaceCommand, SearchCommand, SearchReturn, Select, SortCommand, StatusItem, StoreAction,
    StoreCommand, ThreadCommand,
};
use super::encode::{crlf, list, put, quoted};
use super::fetch::FetchItem;
use super::mailbox::{ListPattern, WireMailbox};
use super::metadata::{Depth, GetMetadata, SetMetadata};
use super::quota::SetQuota;
use super::search::SearchKey;

/// Writes the command and CRLF. For APPEND, the output ends before the message data.
pub fn encode_command(command: &Command, out: &mut BytesMut) {
    put(out, format_args!("{} ", command.tag));
    body(out, &command.body);
    crlf(out);
}

fn body(out: &mut BytesMut, body: &Body) {
    match body {
        Body::Capability => put(out, "CAPABILITY"),
        Body::Noop => put(out, "NOOP"),
        Body::Logout => put(out, "LOGOUT"),
        Body::StartTls => put(out, "STARTTLS"),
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
    crlf(out);
}

fn append(out: &mut BytesMut, words: &str, command: &AppendCommand) {
    mailbox(out, words, &command.mailbox);
    put(out, " ");
    append_message(out, &command.message);
}

fn append_message(out: &mut BytesMut, message: &AppendMessage) {
    let AppendMessage { flags: named, date, literal } = message;
    if !named.is_empty() {
        flags(out, named);
        put(out, " ");
    }
    if let Some(date) = date {
        put(out, format_args!("\"{date}\" "));
    }
    let plus = if literal.non_sync { "+" } else { "" };
    put(out, format_args!("{{{}{plus}}}", literal.size));
}

fn search(out: &mut BytesMut, command: &SearchCommand) {
    put(out, format_args!("{}SEARCH ", prefix(command.uid)));
    if let Some(SearchReturn { min, max, all, count }) = command.returns {
        put(out, "RETURN ");
        let options = [(min, "MIN"), (max, "MAX"), (all, "ALL"), (count, "COUNT")];
        list(out, options.iter().filter(|(asked, _)| *asked), |out, (_, option)| put(out, option));
        put(out, " ");
    }
    if let Some(charset) = &command.charset {
        put(out, "CHARSET ");
        string(out, charset.as_bytes());
        put(out, " ");
    }
    top_level_key(out, &command.key);
}

fn sort(out: &mut BytesMut, command: &SortCommand) {
    put(out, format_args!("{}SORT ", prefix(command.uid)));
    list(out, &command.criteria, |out, criterion| {
        let reverse = if criterion.reverse { "REVERSE " } else { "" };
        put(out, format_args!("{reverse}{}", criterion.by.as_str()));
    });
    put(out, " ");
    string(out, command.charset.as_bytes());
    put(out, " ");
    top_level_key(out, &command.key);
}

fn thread(out: &mut BytesMut, command: &ThreadCommand) {
    put(out, format_args!("{}THREAD {} ", prefix(command.uid), command.algorithm.as_str()));
    string(out, command.charset.as_bytes());
    put(out, " ");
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
    if let Some(modseq) = command.changed_since {
        let vanished = if command.vanished { " VANISHED" } else { "" };
        put(out, format_args!(" (CHANGEDSINCE {modseq}{vanished})"));
    }
}

fn fetch_item(out: &mut BytesMut, item: &FetchItem) {
    match item {
        FetchItem::Section { peek, section, partial } => {
            let peek = if *peek { ".PEEK" } else { "" };
            put(out, format_args!("BODY{peek}[{section}]"));
            if let Some(partial) = partial {
                put(out, format_args!("<{}.{}>", partial.offset, partial.length));
            }
        }
        FetchItem::Uid => put(out, "UID"),
        FetchItem::Flags => put(out, "FLAGS"),
        FetchItem::InternalDate => put(out, "INTERNALDATE"),
        FetchItem::SaveDate => put(out, "SAVEDATE"),
        FetchItem::Rfc822Size => put(out, "RFC822.SIZE"),
        FetchItem::Envelope => put(out, "ENVELOPE"),
        FetchItem::Body => put(out, "BODY"),
        FetchItem::BodyStructure => put(out, "BODYSTRUCTURE"),
        FetchItem::ModSeq => put(out, "MODSEQ"),
        FetchItem::EmailId => put(out, "EMAILID"),
        FetchItem::ThreadId => put(out, "THREADID"),
        FetchItem::Rfc822 => put(out, "RFC822"),
        FetchItem::Rfc822Header => put(out, "RFC822.HEADER"),
        FetchItem::Rfc822Text => put(out, "RFC822.TEXT"),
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
