//! Parses GETMETADATA and SETMETADATA (RFC 5464 §5), and the METADATA option of LIST (RFC 9590 §3).

use super::command::mailbox;
use super::cursor::{Cursor, Parsed, syntax};
use crate::imap::command::Body;
use crate::imap::metadata::{Depth, GetMetadata, SetMetadata};

/// Parses `[options] mailbox entries`. Options are also accepted after the mailbox, because the RFC's
/// examples and real clients put them there.
pub(super) fn get(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    cursor.space()?;
    let mut options = Vec::new();
    if cursor.peek() == Some(b'(') {
        options = cursor.non_empty_list(entry)?;
        cursor.space()?;
    }

    let mailbox = crate::imap::WireMailbox::new(cursor.astring()?);
    cursor.space()?;
    let mut entries = entries(cursor)?;
    if options.is_empty() && cursor.more() {
        options = std::mem::replace(&mut entries, self::entries(cursor)?);
    }

    let (max_size, depth) = read_options(&options)?;
    Ok(Body::GetMetadata(GetMetadata { mailbox, max_size, depth, entries }))
}

pub(super) fn set(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let mailbox = mailbox(cursor)?;
    cursor.space()?;
    let values = cursor.non_empty_list(|cursor| {
        let name = entry(cursor)?;
        cursor.space()?;
        Ok((name, cursor.nstring8()?))
    })?;
    Ok(Body::SetMetadata(SetMetadata { mailbox, values }))
}

/// Parses one entry name or a parenthesised list of them.
pub(super) fn entries(cursor: &mut Cursor<'_>) -> Parsed<Vec<String>> {
    if cursor.peek() == Some(b'(') { cursor.non_empty_list(entry) } else { Ok(vec![entry(cursor)?]) }
}

/// RFC 5464 §4.1: names are printable ASCII.
fn entry(cursor: &mut Cursor<'_>) -> Parsed<String> {
    let name = cursor.astring()?;
    match String::from_utf8(name) {
        Ok(name) if name.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => Ok(name),
        Ok(_) | Err(_) => syntax("Metadata entry is not printable ASCII"),
    }
}

fn read_options(words: &[String]) -> Parsed<(Option<u32>, Depth)> {
    let mut max_size = None;
    let mut depth = Depth::default();
    for option in words.chunks(2) {
        let [name, value] = option else { return syntax("GETMETADATA option without a value") };
        match name.to_ascii_uppercase().as_str() {
            "MAXSIZE" => {
                max_size = Some(value.parse().or_else(|_| syntax("Invalid MAXSIZE"))?);
            }
            "DEPTH" => depth = Depth::parse(value).map_or_else(|| syntax("Invalid DEPTH"), Ok)?,
            _ => return syntax("Invalid GETMETADATA option"),
        }
    }
    Ok((max_size, depth))
}
