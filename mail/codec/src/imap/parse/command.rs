//! Dispatches on the command name and parses the simpler commands. Larger grammars have their own modules.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use model::{Flag, SpecialUse, UidValidity};

use super::cursor::{Cursor, ParseStop, Parsed, syntax};
use super::{access, fetch, list, metadata, notify, quota, search};
use crate::imap::command::{
    AppendCommand, AppendLiteral, AppendMessage, Authenticate, Body, IdField, Login, MessagePart,
    PartPosition, PartSource, QresyncParameters, ReplaceCommand, Select, SelectParameters, StatusItem,
    StoreAction, StoreCommand,
};
use crate::imap::date::DateTime;
use crate::imap::mailbox::WireMailbox;
use crate::imap::set::SequenceSet;

/// Parses everything after the tag and its space.
pub(super) fn body(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let name = cursor.word()?;
    let body = match name.as_str() {
        "CAPABILITY" => Body::Capability,
        "NOOP" => Body::Noop,
        "LOGOUT" => Body::Logout,
        "STARTTLS" => Body::StartTls,
        "IDLE" => Body::Idle,
        "UNAUTHENTICATE" => Body::Unauthenticate,
        "NAMESPACE" => Body::Namespace,
        "UNSELECT" => Body::Unselect,
        "CLOSE" => Body::Close,
        "CHECK" => Body::Check,
        "EXPUNGE" => Body::Expunge,
        "UID" => uid_command(cursor)?,
        "APPEND" => append(cursor).map(Body::Append)?,
        "REPLACE" => replace(cursor, false)?,
        _ => with_arguments(&name, cursor)?,
    };
    // APPEND and REPLACE continue with the message data, so they do not end here.
    if body.message().is_none() {
        cursor.end()?;
    }
    Ok(body)
}

fn with_arguments(name: &str, cursor: &mut Cursor<'_>) -> Parsed<Body> {
    match name {
        "ID" => id(cursor),
        "COMPRESS" => compress(cursor),
        "NOTIFY" => notify::notify(cursor),
        "ESEARCH" => search::multi_search(cursor),
        "CANCELUPDATE" => search::cancel_update(cursor),
        "AUTHENTICATE" => authenticate(cursor),
        "LOGIN" => login(cursor),
        "ENABLE" => enable(cursor),
        "SELECT" => select(cursor).map(Body::Select),
        "EXAMINE" => select(cursor).map(Body::Examine),
        "CREATE" => create(cursor),
        "DELETE" => mailbox(cursor).map(Body::Delete),
        "RENAME" => Ok(Body::Rename { from: mailbox(cursor)?, to: mailbox(cursor)? }),
        "SUBSCRIBE" => mailbox(cursor).map(Body::Subscribe),
        "UNSUBSCRIBE" => mailbox(cursor).map(Body::Unsubscribe),
        "LIST" => list::list(cursor),
        "LSUB" => list::lsub(cursor),
        "STATUS" => status(cursor),
        "GETMETADATA" => metadata::get(cursor),
        "SETMETADATA" => metadata::set(cursor),
        "GETACL" => mailbox(cursor).map(Body::GetAcl),
        "SETACL" => access::set(cursor),
        "DELETEACL" => {
            Ok(Body::DeleteAcl { mailbox: mailbox(cursor)?, identifier: access::identifier(cursor)? })
        }
        "LISTRIGHTS" => {
            Ok(Body::ListRights { mailbox: mailbox(cursor)?, identifier: access::identifier(cursor)? })
        }
        "MYRIGHTS" => mailbox(cursor).map(Body::MyRights),
        "GETQUOTA" => quota::root(cursor).map(Body::GetQuota),
        "GETQUOTAROOT" => mailbox(cursor).map(Body::GetQuotaRoot),
        "SETQUOTA" => quota::set(cursor),
        "SEARCH" => search::search(cursor, false),
        "SORT" => search::sort(cursor, false),
        "THREAD" => search::thread(cursor, false),
        "FETCH" => fetch::fetch(cursor, false),
        "STORE" => store(cursor, false),
        "COPY" => Ok(Body::Copy { uid: false, set: set(cursor)?, mailbox: mailbox(cursor)? }),
        "MOVE" => Ok(Body::Move { uid: false, set: set(cursor)?, mailbox: mailbox(cursor)? }),
        // Do not echo the name: it may be a password sent at the wrong time.
        _ => syntax("Unknown command"),
    }
}

fn uid_command(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    let name = cursor.word()?;
    match name.as_str() {
        "SEARCH" => search::search(cursor, true),
        "SORT" => search::sort(cursor, true),
        "THREAD" => search::thread(cursor, true),
        "FETCH" => fetch::fetch(cursor, true),
        "STORE" => store(cursor, true),
        "REPLACE" => replace(cursor, true),
        "EXPUNGE" => set(cursor).map(Body::UidExpunge),
        "COPY" => Ok(Body::Copy { uid: true, set: set(cursor)?, mailbox: mailbox(cursor)? }),
        "MOVE" => Ok(Body::Move { uid: true, set: set(cursor)?, mailbox: mailbox(cursor)? }),
        _ => syntax("Unknown UID command"),
    }
}

/// Parses a space and a mailbox name.
pub(super) fn mailbox(cursor: &mut Cursor<'_>) -> Parsed<WireMailbox> {
    cursor.space()?;
    cursor.astring().map(WireMailbox::new)
}

/// Parses a space and a sequence set.
pub(super) fn set(cursor: &mut Cursor<'_>) -> Parsed<SequenceSet> {
    cursor.space()?;
    bare_set(cursor)
}

pub(super) fn bare_set(cursor: &mut Cursor<'_>) -> Parsed<SequenceSet> {
    if cursor.try_byte(b'$') {
        return Ok(SequenceSet::SAVED);
    }
    let text = cursor.take_while(|byte| byte.is_ascii_digit() || b":,*".contains(&byte));
    if text.is_empty() {
        return cursor.fail("Expected a sequence set");
    }
    SequenceSet::parse(text.strip_suffix(b",").unwrap_or(text)).or_else(|error| syntax(error.to_string()))
}

fn set_without_star(cursor: &mut Cursor<'_>) -> Parsed<SequenceSet> {
    let set = bare_set(cursor)?;
    if set.is_saved() {
        return syntax("'$' has no meaning here");
    }
    if set.has_star() { syntax("'*' has no meaning here") } else { Ok(set) }
}

fn id(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    if !cursor.more() || cursor.try_word("NIL") {
        return Ok(Body::Id(None));
    }
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    let field = |cursor: &mut Cursor<'_>| -> Parsed<IdField> {
        let name = text(cursor.astring()?);
        let has_value = cursor.more() && !cursor.try_word("NIL");
        Ok((name, if has_value { Some(text(cursor.astring()?)) } else { None }))
    };
    cursor.list(field).map(|fields| Body::Id(Some(fields)))
}

fn authenticate(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    let mechanism = cursor.word()?;
    if !cursor.more() {
        return Ok(Body::Authenticate(Authenticate { mechanism, initial: None }));
    }
    let text = cursor.take_while(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte));
    let initial = match text {
        b"" => return cursor.fail("Missing initial response"),
        b"=" => Vec::new(),
        text => STANDARD.decode(text).or_else(|_| syntax("Initial response is not base64"))?,
    };
    Ok(Body::Authenticate(Authenticate { mechanism, initial: Some(initial) }))
}

fn login(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    let user = cursor.astring()?;
    cursor.space()?;
    let password = cursor.astring()?;
    Ok(Body::Login(Login { user, password }))
}

fn compress(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    if cursor.try_word("DEFLATE") { Ok(Body::Compress) } else { syntax("Unknown compression algorithm") }
}

fn enable(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let mut names = Vec::new();
    while cursor.more() {
        names.push(cursor.word()?);
    }
    Ok(Body::Enable(names))
}

fn select(cursor: &mut Cursor<'_>) -> Parsed<Select> {
    let mailbox = mailbox(cursor)?;
    let mut parameters = SelectParameters::default();
    if cursor.more() {
        cursor.list(|cursor| {
            match cursor.word()?.as_str() {
                "CONDSTORE" => parameters.condstore = true,
                "QRESYNC" if parameters.qresync.is_none() => parameters.qresync = Some(qresync(cursor)?),
                _ => return syntax("Invalid SELECT parameter"),
            }
            Ok(())
        })?;
    }
    Ok(Select { mailbox, parameters })
}

/// Parses ` (uidvalidity modseq [known-uids] [(sequence-numbers uids)])` (RFC 7162 §7).
fn qresync(cursor: &mut Cursor<'_>) -> Parsed<QresyncParameters> {
    cursor.space()?;
    cursor.open()?;
    let Some(uid_validity) = UidValidity::new(cursor.number()?) else {
        return syntax("UIDVALIDITY must not be 0");
    };
    cursor.space()?;
    let modseq = cursor.number64()?;

    let mut known_uids = None;
    let mut matches = None;
    let mut more = cursor.more();
    if more && cursor.peek() != Some(b'(') {
        known_uids = Some(set_without_star(cursor)?);
        more = cursor.more();
    }
    if more {
        cursor.open()?;
        let numbers = set_without_star(cursor)?;
        cursor.space()?;
        matches = Some((numbers, set_without_star(cursor)?));
        cursor.close()?;
    }

    cursor.close()?;
    Ok(QresyncParameters { uid_validity, modseq, known_uids, matches })
}

fn create(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let mailbox = mailbox(cursor)?;
    let mut special_use = Vec::new();
    if cursor.more() {
        cursor.list(|cursor| {
            if cursor.word()? != "USE" {
                return syntax("Invalid CREATE parameter");
            }
            cursor.space()?;
            special_use.extend(cursor.list(|cursor| {
                cursor.byte(b'\\')?;
                let name = cursor.atom()?;
                SpecialUse::parse(&format!("\\{name}")).ok_or(ParseStop::UseAttr)
            })?);
            Ok(())
        })?;
    }
    Ok(Body::Create { mailbox, special_use })
}

fn status(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let mailbox = mailbox(cursor)?;
    cursor.space()?;
    Ok(Body::Status { mailbox, items: status_items(cursor)? })
}

/// Parses a list of STATUS items and removes duplicates.
pub(super) fn status_items(cursor: &mut Cursor<'_>) -> Parsed<Vec<StatusItem>> {
    let mut items = Vec::new();
    cursor.non_empty_list(|cursor| {
        match StatusItem::parse(cursor.atom()?) {
            Some(item) if !items.contains(&item) => items.push(item),
            Some(_) => {}
            None => return syntax("Invalid STATUS item"),
        }
        Ok(())
    })?;
    Ok(items)
}

fn append(cursor: &mut Cursor<'_>) -> Parsed<AppendCommand> {
    Ok(AppendCommand { mailbox: mailbox(cursor)?, message: message(cursor)? })
}

fn replace(cursor: &mut Cursor<'_>, uid: bool) -> Parsed<Body> {
    let set = set(cursor)?;
    if !matches!(set.ranges(), [(first, last)] if first == last) {
        return syntax("Expected one message");
    }
    Ok(Body::Replace(ReplaceCommand { uid, set, append: append(cursor)? }))
}

/// Parses a space, then the flags, date and literal announcement of one APPEND message.
pub(super) fn message(cursor: &mut Cursor<'_>) -> Parsed<AppendMessage> {
    cursor.space()?;
    let mut flags = Vec::new();
    if cursor.peek() == Some(b'(') {
        flags = cursor.flag_list()?;
        cursor.space()?;
    }

    let mut date = None;
    if cursor.peek() == Some(b'"') {
        let text = cursor.quoted()?;
        date = Some(DateTime::parse(&text).map_or_else(|| syntax("Invalid date-time"), Ok)?);
        cursor.space()?;
    }

    let data = if cursor.try_word("CATENATE") {
        cursor.space()?;
        cursor.open()?;
        listed_part(cursor, PartPosition::First)?
    } else if cursor.try_word("UTF8") {
        cursor.space()?;
        cursor.open()?;
        literal_part(cursor, PartPosition::First)?
    } else {
        literal_part(cursor, PartPosition::Only)?
    };
    Ok(AppendMessage { flags, date, ..data })
}

/// Parses one part in a CATENATE list (RFC 4469 §5).
pub(super) fn listed_part(cursor: &mut Cursor<'_>, position: PartPosition) -> Parsed<AppendMessage> {
    let kind = cursor.word()?;
    cursor.space()?;
    match kind.as_str() {
        "TEXT" => literal_part(cursor, position),
        "URL" => {
            let part = MessagePart { position, source: PartSource::Url(cursor.astring()?) };
            Ok(AppendMessage {
                flags: Vec::new(),
                date: None,
                literal: AppendLiteral { size: 0, non_sync: true },
                part,
            })
        }
        _ => syntax("Expected TEXT or URL"),
    }
}

fn literal_part(cursor: &mut Cursor<'_>, position: PartPosition) -> Parsed<AppendMessage> {
    let source = if cursor.try_byte(b'~') { PartSource::Binary } else { PartSource::Literal };
    if cursor.peek() != Some(b'{') {
        return cursor.fail("Expected the message as a literal");
    }
    let announced = cursor.announcement()?;
    let literal = AppendLiteral { size: announced.size, non_sync: announced.non_sync };
    Ok(AppendMessage { flags: Vec::new(), date: None, literal, part: MessagePart { position, source } })
}

fn store(cursor: &mut Cursor<'_>, uid: bool) -> Parsed<Body> {
    let set = set(cursor)?;
    cursor.space()?;

    let mut unchanged_since = None;
    if cursor.peek() == Some(b'(') {
        cursor.list(|cursor| {
            if cursor.word()? != "UNCHANGEDSINCE" || unchanged_since.is_some() {
                return syntax("Invalid STORE modifier");
            }
            cursor.space()?;
            unchanged_since = Some(cursor.number64()?);
            Ok(())
        })?;
        cursor.space()?;
    }

    let (action, silent) = match cursor.word()?.as_str() {
        "FLAGS" => (StoreAction::Replace, false),
        "FLAGS.SILENT" => (StoreAction::Replace, true),
        "+FLAGS" => (StoreAction::Add, false),
        "+FLAGS.SILENT" => (StoreAction::Add, true),
        "-FLAGS" => (StoreAction::Remove, false),
        "-FLAGS.SILENT" => (StoreAction::Remove, true),
        _ => return syntax("Expected FLAGS, +FLAGS or -FLAGS"),
    };

    cursor.space()?;
    let flags = store_flags(cursor)?;
    Ok(Body::Store(StoreCommand { uid, set, unchanged_since, action, silent, flags }))
}

/// Parses a parenthesised flag list, or one or more flags without parentheses.
fn store_flags(cursor: &mut Cursor<'_>) -> Parsed<Vec<Flag>> {
    if cursor.peek() == Some(b'(') {
        return cursor.flag_list();
    }
    let mut flags = vec![cursor.flag()?];
    while cursor.more() {
        flags.push(cursor.flag()?);
    }
    Ok(flags)
}
