//! Parses one IMAP command from a buffer assembled by the framer.

mod access;
mod command;
mod cursor;
mod fetch;
mod list;
mod metadata;
mod notify;
mod quota;
mod search;

use super::command::{AppendMessage, BadCommand, BadKind, Command, PartPosition, Tag};
use cursor::{Cursor, ParseStop};

pub(crate) use cursor::is_astring_char;

/// The result of parsing a complete or partial command.
pub(crate) enum ParseOutcome {
    Command(Command),
    /// An APPEND whose first part is a URL, and the number of bytes that follow the URL.
    UrlPart(Command, usize),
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
        Ok(body) if body.message().is_some_and(|message| message.part.is_url()) => {
            return ParseOutcome::UrlPart(Command { tag, body }, cursor.remaining());
        }
        Ok(body) => return ParseOutcome::Command(Command { tag, body }),
        Err(ParseStop::Incomplete) => return ParseOutcome::Incomplete,
        Err(ParseStop::Syntax(message)) => (BadKind::Syntax, message.into_owned()),
        Err(ParseStop::UseAttr) => (BadKind::UseAttr, "No such special use".to_owned()),
    };
    ParseOutcome::Bad(BadCommand { tag: Some(tag), kind, message })
}

/// Parses one complete command from its encoded form. Its literals must be inline.
pub fn parse_command(bytes: &[u8]) -> Result<Command, BadCommand> {
    match parse(bytes.strip_suffix(b"\r\n").unwrap_or(bytes), true) {
        ParseOutcome::Command(command) => Ok(command),
        ParseOutcome::Bad(bad) => Err(bad),
        ParseOutcome::UrlPart(..) | ParseOutcome::Incomplete => Err(super::framer::incomplete(None)),
    }
}

/// Parses a section specifier without its brackets.
pub(crate) fn parse_section(bytes: &[u8]) -> Option<super::Section> {
    let mut cursor = Cursor::new(bytes, true);
    let section = fetch::section(&mut cursor).ok()?;
    (cursor.remaining() == 0).then_some(section)
}

/// Parses the next message of a MULTIAPPEND (RFC 3502), or the next part in a CATENATE list. Also returns how
/// much of `line`, which includes its line ending, was read.
pub(crate) fn further_message(line: &[u8], in_list: bool) -> Result<(AppendMessage, usize), BadCommand> {
    let mut cursor = Cursor::new(line, true);
    let message = if in_list {
        cursor.space().and_then(|()| command::listed_part(&mut cursor, PartPosition::Next))
    } else {
        command::message(&mut cursor)
    };
    message.map(|message| (message, line.len() - cursor.remaining())).map_err(|stop| {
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
