//! Parses the arguments of the ACL commands (RFC 4314 §4).

use model::rights::{Rights, RightsUpdate};

use super::command::mailbox;
use super::cursor::{Cursor, Parsed, syntax};
use crate::imap::access::SetAcl;
use crate::imap::command::Body;

pub(super) fn set(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let mailbox = mailbox(cursor)?;
    let identifier = identifier(cursor)?;
    cursor.space()?;
    let text = utf8(cursor.astring()?)?;
    let (change, letters) = match text.as_bytes().first() {
        Some(b'+') => (RightsUpdate::Add, &text[1..]),
        Some(b'-') => (RightsUpdate::Remove, &text[1..]),
        Some(_) | None => (RightsUpdate::Replace, &text[..]),
    };
    // "an unrecognized right MUST cause the command to return the BAD response" (RFC 4314 §3.1).
    let rights = Rights::parse(letters).or_else(|error| syntax(error.to_string()))?;
    Ok(Body::SetAcl(SetAcl { mailbox, identifier, change, rights }))
}

/// Parses a space and an ACL identifier.
pub(super) fn identifier(cursor: &mut Cursor<'_>) -> Parsed<String> {
    cursor.space()?;
    utf8(cursor.astring()?)
}

/// Identifiers must be valid UTF-8 (RFC 4314 §2).
fn utf8(text: Vec<u8>) -> Parsed<String> {
    String::from_utf8(text).or_else(|_| syntax("Identifiers and rights are UTF-8"))
}
