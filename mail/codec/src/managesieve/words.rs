//! Reads the space-separated atoms, numbers and strings of a ManageSieve command (RFC 5804 §4).

use super::command::ManageSieveSyntaxError;

pub(super) struct Words<'a> {
    rest: &'a [u8],
}

impl<'a> Words<'a> {
    pub(super) fn new(command: &'a [u8]) -> Self {
        Self { rest: command }
    }

    /// Reads the command name and returns it in upper case.
    pub(super) fn verb(&mut self) -> String {
        let end = self.rest.iter().position(|byte| *byte == b' ').unwrap_or(self.rest.len());
        let (verb, rest) = self.rest.split_at(end);
        self.rest = rest;
        String::from_utf8_lossy(verb).to_ascii_uppercase()
    }

    /// Fails unless only white space remains.
    pub(super) fn end(&self) -> Result<(), ManageSieveSyntaxError> {
        if self.rest.trim_ascii().is_empty() { Ok(()) } else { Err(ManageSieveSyntaxError::Arguments) }
    }

    pub(super) fn number(&mut self) -> Result<u64, ManageSieveSyntaxError> {
        self.rest = self.rest.trim_ascii_start();
        let end = self.rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(self.rest.len());
        let (digits, rest) = self.rest.split_at(end);
        self.rest = rest;
        std::str::from_utf8(digits)
            .ok()
            .and_then(|digits| digits.parse().ok())
            .ok_or(ManageSieveSyntaxError::Number)
    }

    /// Reads a string, or returns `None` at the end of the command.
    pub(super) fn try_string(&mut self) -> Result<Option<Vec<u8>>, ManageSieveSyntaxError> {
        if self.end().is_ok() { Ok(None) } else { self.string().map(Some) }
    }

    pub(super) fn text(&mut self) -> Result<String, ManageSieveSyntaxError> {
        String::from_utf8(self.string()?).map_err(|_| ManageSieveSyntaxError::NotUtf8)
    }

    pub(super) fn string(&mut self) -> Result<Vec<u8>, ManageSieveSyntaxError> {
        self.rest = self.rest.trim_ascii_start();
        match self.rest.split_first() {
            Some((b'"', rest)) => self.quoted(rest),
            Some((b'{', rest)) => self.literal(rest),
            Some(_) | None => Err(ManageSieveSyntaxError::Arguments),
        }
    }

    fn quoted(&mut self, mut rest: &'a [u8]) -> Result<Vec<u8>, ManageSieveSyntaxError> {
        let mut text = Vec::new();
        loop {
            match rest.split_first() {
                Some((b'"', after)) => {
                    self.rest = after;
                    return Ok(text);
                }
                Some((b'\\', [escaped @ (b'"' | b'\\'), after @ ..])) => {
                    text.push(*escaped);
                    rest = after;
                }
                Some((b'\\' | b'\r' | b'\n' | 0, _)) | None => return Err(ManageSieveSyntaxError::Arguments),
                Some((byte, after)) => {
                    text.push(*byte);
                    rest = after;
                }
            }
        }
    }

    /// Reads the rest of a literal after `{`: the size, the line ending and the data.
    fn literal(&mut self, rest: &'a [u8]) -> Result<Vec<u8>, ManageSieveSyntaxError> {
        self.rest = rest;
        let length = usize::try_from(self.number()?).map_err(|_| ManageSieveSyntaxError::Number)?;
        let rest = self.rest.strip_prefix(b"+").unwrap_or(self.rest);
        let rest = rest.strip_prefix(b"}").ok_or(ManageSieveSyntaxError::Arguments)?;
        let rest = rest
            .strip_prefix(b"\r")
            .unwrap_or(rest)
            .strip_prefix(b"\n")
            .ok_or(ManageSieveSyntaxError::Arguments)?;
        let (octets, rest) = rest.split_at_checked(length).ok_or(ManageSieveSyntaxError::Arguments)?;
        self.rest = rest;
        Ok(octets.to_vec())
    }
}
