//! Splits a Sieve script into tokens (RFC 5228 §2 and §8.1).
//!
//! Strings are unquoted, and their line endings become CRLF because they may be used in mail. A string that
//! is not valid UTF-8 is read as Latin-1, which old scripts use in comments and folder names.

use message::decode::undeclared;

use crate::SieveError;

/// A lexical token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// Name of a command or test, in lower case.
    Word(String),
    /// `:name`, without the colon, in lower case.
    Tag(String),
    Number(u64),
    Text(String),
    /// One of `;,()[]{}`.
    Mark(char),
    End,
}

impl Token {
    /// Describes the token for an error message.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Word(word) => format!("'{word}'"),
            Self::Tag(tag) => format!("':{tag}'"),
            Self::Number(number) => format!("the number {number}"),
            Self::Text(_) => "a text".to_owned(),
            Self::Mark(mark) => format!("'{mark}'"),
            Self::End => "the end of the script".to_owned(),
        }
    }
}

pub(crate) struct Lexer<'a> {
    rest: &'a [u8],
    line: u32,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        // Some editors begin a file with a byte order mark.
        Self { rest: text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text), line: 1 }
    }

    /// Returns the next token and the line it begins on.
    pub(crate) fn next(&mut self) -> Result<(Token, u32), SieveError> {
        self.skip_space()?;
        let line = self.line;
        let Some(&first) = self.rest.first() else { return Ok((Token::End, line)) };

        let token = match first {
            b';' | b',' | b'(' | b')' | b'[' | b']' | b'{' | b'}' => {
                self.take(1);
                Token::Mark(char::from(first))
            }
            b'"' => self.quoted()?,
            b':' => {
                self.take(1);
                match self.word() {
                    Some(tag) => Token::Tag(tag),
                    None => return Err(SieveError::new(line, "a name must follow ':', as in ':contains'")),
                }
            }
            b'0'..=b'9' => self.number()?,
            _ => match self.word() {
                Some(word) if word == "text" && self.rest.first() == Some(&b':') => self.multi_line()?,
                Some(word) => Token::Word(word),
                None => return Err(self.stray(first)),
            },
        };
        Ok((token, line))
    }

    fn stray(&self, byte: u8) -> SieveError {
        let shown = if byte.is_ascii_graphic() {
            format!("'{}'", char::from(byte))
        } else {
            format!("octet {byte} (not ASCII)")
        };
        SieveError::new(self.line, format!("{shown} is not allowed here; write strings in double quotes"))
    }

    fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at_checked(count).unwrap_or((self.rest, b""));
        self.rest = rest;
        let ends = memchr::memchr_iter(b'\n', taken).count();
        self.line = self.line.saturating_add(u32::try_from(ends).unwrap_or(u32::MAX));
        taken
    }

    /// Skips white space and comments.
    fn skip_space(&mut self) -> Result<(), SieveError> {
        loop {
            match self.rest {
                [b' ' | b'\t' | b'\r' | b'\n', ..] => _ = self.take(1),
                [b'#', ..] => _ = self.rest_of_line()?,
                [b'/', b'*', inside @ ..] => match memchr::memmem::find(inside, b"*/") {
                    Some(end) => _ = self.take(end + 4),
                    None => {
                        return Err(SieveError::new(
                            self.line,
                            "this comment is not closed: write '*/' after it",
                        ));
                    }
                },
                _ => return Ok(()),
            }
        }
    }

    fn word(&mut self) -> Option<String> {
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
        let len = self.rest.iter().take_while(|byte| is_part(byte)).count();
        if self.rest.first().is_none_or(u8::is_ascii_digit) || len == 0 {
            return None;
        }
        Some(String::from_utf8_lossy(self.take(len)).to_ascii_lowercase())
    }

    /// `1*DIGIT [ "K" / "M" / "G" ]`
    fn number(&mut self) -> Result<Token, SieveError> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = String::from_utf8_lossy(self.take(len)).into_owned();

        let unit = match self.rest.first().map(u8::to_ascii_lowercase) {
            Some(b'k') => 1 << 10,
            Some(b'm') => 1 << 20,
            Some(b'g') => 1 << 30,
            Some(_) | None => 1,
        };
        if unit > 1 {
            self.take(1);
        }
        if self.rest.first().is_some_and(|byte| byte.is_ascii_alphanumeric()) {
            return Err(SieveError::new(self.line, "after a number only K, M or G can follow, as in 100K"));
        }

        let value = digits.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
        value.map(Token::Number).ok_or_else(|| SieveError::new(self.line, "this number is too large"))
    }

    /// Reads a quoted string. A backslash is dropped, and the character after it is taken literally.
    fn quoted(&mut self) -> Result<Token, SieveError> {
        let line = self.line;
        self.take(1);
        let mut text = Vec::new();
        loop {
            let plain = memchr::memchr2(b'"', b'\\', self.rest).unwrap_or(self.rest.len());
            text.extend_from_slice(self.take(plain));
            match self.take(1) {
                b"\\" => text.extend_from_slice(self.take(1)),
                b"\"" => return Ok(Token::Text(text_of(&text))),
                _ => return Err(SieveError::new(line, "this string is not closed: write '\"' after it")),
            }
        }
    }

    /// Reads a `text:` string, which ends at a line with a single dot. The input starts at the colon.
    fn multi_line(&mut self) -> Result<Token, SieveError> {
        let line = self.line;
        self.take(1);
        let head = self.rest_of_line()?;
        if !head.is_empty() && !head.starts_with(b"#") {
            return Err(SieveError::new(line, "after 'text:' the text begins on the next line"));
        }

        let mut text = Vec::new();
        while !self.rest.is_empty() {
            let taken = self.take_line();
            if taken.strip_suffix(b"\r").unwrap_or(taken) == b"." {
                return Ok(Token::Text(text_of(&text)));
            }
            // Undo dot-stuffing.
            text.extend_from_slice(if taken.starts_with(b"..") {
                taken.get(1..).unwrap_or(taken)
            } else {
                taken
            });
            text.push(b'\n');
        }

        Err(SieveError::new(
            line,
            "this multi-line string is not closed: write a line with only '.' after it",
        ))
    }

    /// Consumes and trims the rest of a comment or `text:` line. A bare CR is an error, because in a script
    /// with CR line endings the following lines would be skipped silently.
    fn rest_of_line(&mut self) -> Result<&'a [u8], SieveError> {
        let line = self.line;
        let text = self.take_line().trim_ascii_end();
        if text.contains(&b'\r') {
            return Err(SieveError::new(
                line,
                "a line ends with CR alone; save the script with LF or CRLF line ends",
            ));
        }
        Ok(text.trim_ascii_start())
    }

    /// Consumes the rest of the line and returns it without the LF.
    fn take_line(&mut self) -> &'a [u8] {
        let len = memchr::memchr(b'\n', self.rest).map_or(self.rest.len(), |at| at + 1);
        let line = self.take(len);
        line.strip_suffix(b"\n").unwrap_or(line)
    }
}

fn text_of(octets: &[u8]) -> String {
    let text = undeclared(octets);
    if text.contains('\n') { text.replace("\r\n", "\n").replace('\n', "\r\n") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(script: &str) -> Result<Vec<(Token, u32)>, SieveError> {
        let mut lexer = Lexer::new(script.as_bytes());
        let mut tokens = Vec::new();
        loop {
            match lexer.next()? {
                (Token::End, _) => return Ok(tokens),
                token => tokens.push(token),
            }
        }
    }

    fn text(script: &str) -> String {
        let Token::Text(text) = read(script).unwrap().remove(0).0 else { panic!("{script} is no text") };
        text
    }

    #[test]
    fn tokens_have_line_numbers() {
        let found = read("# one\r\nSize :Over /* two\n */ 100K;").unwrap();
        let expected = [
            (Token::Word("size".into()), 2),
            (Token::Tag("over".into()), 2),
            (Token::Number(102_400), 3),
            (Token::Mark(';'), 3),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn strings_are_unquoted() {
        assert_eq!(text(r#""a \"b\" \\ \c""#), r#"a "b" \ c"#);
        assert_eq!(text("text: # comment\r\n..dot\n.x\n\r\n.\r\n"), ".dot\r\n.x\r\n\r\n");
        assert_eq!(text("\"two\nlines\""), "two\r\nlines");
    }

    #[test]
    fn cr_alone_is_refused_where_it_would_hide_lines() {
        for script in ["# a\rkeep;\r", "keep;\rstop; # a\rkeep;", "text:\rgone\r.\r", "keep;\n#\rstop;\n"] {
            assert!(read(script).unwrap_err().text.contains("CR alone"), "{script:?}");
        }
        assert_eq!(read("# a\r\r\nkeep;\rstop; # b\r").unwrap().len(), 4);
    }

    #[test]
    fn unterminated_tokens_report_their_first_line() {
        for script in ["\n\"abc\n", "\ntext:\nabc\n", "\n/* abc\n"] {
            let error = read(script).unwrap_err();
            assert_eq!(error.line, 2, "{script:?}");
            assert!(error.text.contains("not closed"), "{error}");
        }
    }
}
