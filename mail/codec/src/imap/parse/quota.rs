//! Parses GETQUOTA and SETQUOTA (RFC 9208 §6).

use super::cursor::{Cursor, Parsed};
use crate::imap::command::Body;
use crate::imap::quota::SetQuota;

/// Parses a space and the name of a quota root.
pub(super) fn root(cursor: &mut Cursor<'_>) -> Parsed<Vec<u8>> {
    cursor.space()?;
    cursor.astring()
}

pub(super) fn set(cursor: &mut Cursor<'_>) -> Parsed<Body> {
    let root = root(cursor)?;
    cursor.space()?;
    // RFC 2087 also allows an empty list.
    let limits = cursor.list(|cursor| {
        let resource = cursor.word()?;
        cursor.space()?;
        Ok((resource, cursor.number64()?))
    })?;
    Ok(Body::SetQuota(SetQuota { root, limits }))
}
