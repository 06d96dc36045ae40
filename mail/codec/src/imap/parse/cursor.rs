//! Reads the tokens of the IMAP grammar (RFC 3501 §9) from a buffer that holds one command.
//!
//! The buffer contains the command's lines and literals, without the final line ending. It may instead end
//! just after the announcement of a literal, in which case reading further returns `Incomplete`. This lets
//! the server report a syntax error before it asks the client for the literal.
//!
//! Clients that were only tested against Dovecot rely on its tolerance, so this parser matches it. Any number
//! of spaces may appear between arguments, inside parentheses and at the end. The space after a closing
//! parenthesis or quote is optional.
//!
//! Invariants:
//! - The cursor never moves backwards or past the end.
//! - Allocations are sized by the bytes received, never by a number that the client supplied.

use std::borrow::Cow;

use model::Flag;

/// Why parsing stopped early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ParseStop {
    /// The command is valid so far, but a literal's data has not arrived.
    Incomplete,
    Syntax(Cow<'static, str>),
    /// An unknown special-use attribute, which gets NO rather than BAD (RFC 6154 §3).
    UseAttr,
}

pub(crate) type Parsed<T> = Result<T, ParseStop>;

pub(crate) fn syntax<T>(message: impl Into<Cow<'static, str>>) -> Parsed<T> {
    Err(ParseStop::Syntax(message.into()))
}

/// Any CHAR except atom-specials.
pub(crate) fn is_atom_char(byte: u8) -> bool {
    byte > b' ' && byte < 0x7f && !b"(){%*\"\\]".contains(&byte)
}

pub(crate) fn is_astring_char(byte: u8) -> bool {
    is_atom_char(byte) || byte == b']'
}

/// Returns whether `byte` is accepted in an unquoted string. This is more lenient than the grammar, which
/// forbids backslash and allows `%` and `*` only in LIST patterns.
fn is_bare_char(byte: u8) -> bool {
    is_astring_char(byte) || b"%*\\".contains(&byte)
}

/// The `{size}` or `{size+}` prefix of a literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) size: u64,
    pub(crate) non_sync: bool,
}

#[derive(Clone)]
pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
    /// Whether the last line of the command is in the buffer.
    whole: bool,
    /// Whether the last byte read separates arguments: a space, `)` or `"`.
    is_separated: bool,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(bytes: &'a [u8], whole: bool) -> Self {
        Self { rest: bytes, whole, is_separated: false }
    }

    pub(crate) fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    pub(crate) fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Consumes `text` if it is next, ignoring case.
    pub(crate) fn try_text(&mut self, text: &str) -> bool {
        let found =
            self.rest.get(..text.len()).is_some_and(|next| next.eq_ignore_ascii_case(text.as_bytes()));
        if found {
            self.advance(text.len());
        }
        found
    }

    fn advance(&mut self, count: usize) -> &'a [u8] {
        let (read, rest) = self.rest.split_at(count.min(self.rest.len()));
        self.rest = rest;
        self.is_separated = read.last().map_or(self.is_separated, |last| b" )\"".contains(last));
        read
    }

    /// Fails with `Incomplete` at the end of a partial command, and with a syntax error otherwise.
    pub(crate) fn fail<T>(&self, message: impl Into<Cow<'static, str>>) -> Parsed<T> {
        if self.rest.is_empty() && !self.whole { Err(ParseStop::Incomplete) } else { syntax(message) }
    }

    /// The command must end here.
    pub(crate) fn end(&mut self) -> Parsed<()> {
        self.skip_spaces();
        if self.rest.is_empty() && self.whole {
            Ok(())
        } else {
            self.fail("Unexpected text after the command")
        }
    }

    /// Reads `byte` if it is next.
    pub(crate) fn try_byte(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        if found {
            self.advance(1);
        }
        found
    }

    pub(crate) fn byte(&mut self, byte: u8) -> Parsed<()> {
        if self.try_byte(byte) {
            return Ok(());
        }
        self.fail(format!("Expected {:?}", char::from(byte)))
    }

    fn skip_spaces(&mut self) {
        self.take_while(|byte| byte == b' ');
    }

    /// Reads the space between arguments, and returns whether another argument follows.
    pub(crate) fn more(&mut self) -> bool {
        self.skip_spaces();
        self.is_separated && self.peek().is_some_and(|byte| byte != b')')
    }

    /// Reads the space before an argument that must follow.
    pub(crate) fn space(&mut self) -> Parsed<()> {
        if self.more() { Ok(()) } else { self.fail("Missing argument") }
    }

    /// Reads `(`.
    pub(crate) fn open(&mut self) -> Parsed<()> {
        self.byte(b'(')?;
        self.skip_spaces();
        Ok(())
    }

    /// Reads `)`.
    pub(crate) fn close(&mut self) -> Parsed<()> {
        self.skip_spaces();
        self.byte(b')')
    }

    pub(crate) fn take_while(&mut self, good: impl Fn(u8) -> bool) -> &'a [u8] {
        let count = self.rest.iter().position(|byte| !good(*byte)).unwrap_or(self.rest.len());
        self.advance(count)
    }

    pub(crate) fn atom(&mut self) -> Parsed<&'a str> {
        let word = self.take_while(is_atom_char);
        match std::str::from_utf8(word) {
            Ok(word) if !word.is_empty() => Ok(word),
            Ok(_) | Err(_) => self.fail("Expected an atom"),
        }
    }

    /// Reads a case-insensitive atom and returns it in upper case.
    pub(crate) fn word(&mut self) -> Parsed<String> {
        Ok(self.atom()?.to_ascii_uppercase())
    }

    /// Consumes `word` if it is the whole next atom, ignoring case.
    pub(crate) fn try_word(&mut self, word: &str) -> bool {
        !self.rest.get(word.len()).is_some_and(|byte| is_atom_char(*byte)) && self.try_text(word)
    }

    pub(crate) fn number64(&mut self) -> Parsed<u64> {
        let digits = self.take_while(|byte| byte.is_ascii_digit());
        if digits.is_empty() {
            return self.fail("Expected a number");
        }
        match std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u64>().ok()) {
            // Numbers are limited to 63 bits (RFC 9051 §9 number64, RFC 7162 §7).
            Some(number) if number <= i64::MAX as u64 => Ok(number),
            Some(_) | None => syntax("Number is too large"),
        }
    }

    pub(crate) fn number(&mut self) -> Parsed<u32> {
        u32::try_from(self.number64()?).or_else(|_| syntax("Number is too large"))
    }

    pub(crate) fn nz_number(&mut self) -> Parsed<u32> {
        match self.number()? {
            0 => syntax("Number must not be 0"),
            number => Ok(number),
        }
    }

    pub(crate) fn astring(&mut self) -> Parsed<Vec<u8>> {
        match self.peek() {
            Some(b'"' | b'{') => self.string(),
            Some(_) | None => self.bare(),
        }
    }

    fn bare(&mut self) -> Parsed<Vec<u8>> {
        let word = self.take_while(is_bare_char);
        if word.is_empty() { self.fail("Expected a string") } else { Ok(word.to_vec()) }
    }

    pub(crate) fn string(&mut self) -> Parsed<Vec<u8>> {
        match self.peek() {
            Some(b'"') => self.quoted(),
            Some(b'{') => self.literal().map(<[u8]>::to_vec),
            Some(_) | None => self.fail("Expected a quoted string or a literal"),
        }
    }

    pub(crate) fn nstring(&mut self) -> Parsed<Option<Vec<u8>>> {
        if self.try_word("NIL") { Ok(None) } else { self.string().map(Some) }
    }

    /// Reads an `nstring`, or a `~{n}` literal8, which may contain NUL (RFC 3516 §4.4).
    pub(crate) fn nstring8(&mut self) -> Parsed<Option<Vec<u8>>> {
        if self.try_byte(b'~') { self.octets().map(|octets| Some(octets.to_vec())) } else { self.nstring() }
    }

    /// Reads a quoted string. 8-bit bytes are accepted, because a session may have enabled UTF-8 (RFC 6855
    /// §3). The code that interprets the string validates them.
    pub(crate) fn quoted(&mut self) -> Parsed<Vec<u8>> {
        self.byte(b'"')?;
        let mut text = Vec::new();
        loop {
            text.extend_from_slice(self.take_while(|byte| !b"\"\\\r\n\0".contains(&byte)));
            match self.peek() {
                Some(b'"') => {
                    self.advance(1);
                    return Ok(text);
                }
                Some(b'\\') => {
                    self.advance(1);
                    match self.peek() {
                        Some(b'\r' | b'\n' | 0) | None => return syntax("Unterminated quoted string"),
                        Some(escaped) => text.push(escaped),
                    }
                    self.advance(1);
                }
                // A quoted string cannot span lines, so this is an error even in a partial command.
                Some(_) | None => return syntax("Unterminated quoted string"),
            }
        }
    }

    /// Reads `{12}` or `{12+}` and the end of the line.
    pub(crate) fn announcement(&mut self) -> Parsed<Announcement> {
        self.byte(b'{')?;
        let size = self.number64()?;
        let non_sync = self.try_byte(b'+');
        self.byte(b'}')?;
        self.try_byte(b'\r');
        self.byte(b'\n')?;
        Ok(Announcement { size, non_sync })
    }

    fn literal(&mut self) -> Parsed<&'a [u8]> {
        let octets = self.octets()?;
        if octets.contains(&0) { syntax("NUL in a literal") } else { Ok(octets) }
    }

    fn octets(&mut self) -> Parsed<&'a [u8]> {
        let announced = self.announcement()?;
        let octets = usize::try_from(announced.size).ok().and_then(|size| self.rest.get(..size));
        let Some(octets) = octets else {
            return if self.whole { syntax("Literal is cut short") } else { Err(ParseStop::Incomplete) };
        };
        self.advance(octets.len());
        Ok(octets)
    }

    /// Reads a list such as `(a b c)` or `()`, calling `item` at the first byte of each element.
    pub(crate) fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        self.open()?;
        let mut items = Vec::new();
        if self.try_byte(b')') {
            return Ok(items);
        }

        loop {
            items.push(item(self)?);
            if !self.more() {
                return self.close().map(|()| items);
            }
        }
    }

    /// Like [`Self::list`], but `()` is a syntax error.
    pub(crate) fn non_empty_list<T>(&mut self, item: impl FnMut(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let items = self.list(item)?;
        if items.is_empty() { syntax("List must not be empty") } else { Ok(items) }
    }

    pub(crate) fn flag(&mut self) -> Parsed<Flag> {
        let system = self.try_byte(b'\\');
        let name = self.atom()?;
        let parsed = if system { Flag::parse(&format!("\\{name}")) } else { Flag::parse(name) };
        match parsed {
            Some(flag) => Ok(flag),
            None if system => syntax(format!("Invalid system flag \\{}", shortened(name))),
            None => syntax(format!("Invalid keyword {}", shortened(name))),
        }
    }

    pub(crate) fn flag_list(&mut self) -> Parsed<Vec<Flag>> {
        self.list(Self::flag)
    }
}

/// Truncates client input for quoting in an error response.
pub(crate) fn shortened(text: &str) -> &str {
    text.char_indices().nth(40).map_or(text, |(end, _)| text.get(..end).unwrap_or(text))
}
