//! Parses one IMAP command from a buffer assembled by the framer.

mod access;
mod command;
mod cursor;
mod fetch;
mod list;
mod metadata;
mod quota;
mod search;

use super::command::{AppendMessage, BadCommand, BadKind, Command, Tag};
use cursor::{Cursor, ParseStop};

pub(crate) use cursor::is_astring_char;

/// The result of parsing a complete or partial command.
pub(crate) enum ParseOutcome {
    Command(Command),
    /// The command is valid so far and continues after a literal. Returned only for a partial command.
    Incomplete,
    Bad(BadCommand),
}

/// Parses a command.
///
/// If the second argument is true, `bytes` is the complete command without its final line ending. Otherwise
/// `bytes` ends with a line that announces a literal. If that literal is an APPEND message, the result is
/// `Command`.
pub(crate) fn parse(bytes: &[u8], whole: bool) -> ParseOutcome {
    let mut cursor = Cursor::new(bytes, whole);
    let word = cursor.take_while(|byte| is_astring_char(byte) && byte != b'+');
    let Some(tag) = Tag::new(word) else {
        return ParseOutcome::Bad(BadCommand {
            tag: None,
            kind: BadKind::Syntax,
            message: "Missing tag".into(),
        });
    };
    let body = match cursor.peek() {
        Some(b' ') | None => cursor.byte(b' ').and_then(|()| command::body(&mut cursor)),
        Some(_) => {
            return ParseOutcome::Bad(BadCommand {
                tag: None,
                kind: BadKind::Syntax,
                message: "Invalid tag".into(),
            });
        }
    };
    let (kind, message) = match body {
        Ok(body) => return ParseOutcome::Command(Command { tag, body }),
        Err(ParseStop::Incomplete) => return ParseOutcome::Incomplete,
        Err(ParseStop::Syntax(message)) => (BadKind::Syntax, message.into_owned()),
        Err(ParseStop::UseAttr) => (BadKind::UseAttr, "No such special use".to_owned()),
    };
    ParseOutcome::Bad(BadCommand { tag: Some(tag), kind, message })
}

/// Parses the announcement of the next message in a MULTIAPPEND (RFC 3502). `line` includes its line ending.
pub(crate) fn further_message(line: &[u8]) -> Result<AppendMessage, BadCommand> {
    command::message(&mut Cursor::new(line, true)).map_err(|stop| {
        let message = match stop {
            ParseStop::Syntax(message) => message.into_owned(),
            ParseStop::Incomplete | ParseStop::UseAttr => "Expected another message".to_owned(),
        };
        BadCommand { tag: None, kind: BadKind::Syntax, message }
    })
}

/// Extracts just the tag from a line that may be truncated.
pub(crate) fn tag_of(bytes: &[u8]) -> Option<Tag> {
    let end = bytes.iter().position(|byte| *byte == b' ')?;
    bytes.get(..end).and_then(Tag::new)
}
