//! Feeds the tokenizer with pieces of decoded text.

use std::cell::Cell;
use std::convert::Infallible;

use html5gum::Reader;

/// Appends more UTF-8 to a buffer. Returns false at the end.
pub(crate) type Fill<'a> = dyn FnMut(&mut Vec<u8>) -> bool + 'a;

/// The tokenizer collects some names that it reads octet by octet. A space ends such a name at this length.
const NAME_BYTES_MAX: usize = 16 << 10;

pub(super) struct HtmlInput<'a, 'f> {
    fill: &'a mut Fill<'f>,
    /// The input ends early when this becomes false.
    is_wanted: &'a Cell<bool>,
    /// Has no NUL and no CR, so a search for the end of a token can leave them out.
    buffer: Vec<u8>,
    at: usize,
    /// The octets that were last read one by one.
    single_reads: usize,
}

impl<'a, 'f> HtmlInput<'a, 'f> {
    pub(super) fn new(fill: &'a mut Fill<'f>, is_wanted: &'a Cell<bool>) -> Self {
        Self { fill, is_wanted, buffer: Vec::new(), at: 0, single_reads: 0 }
    }

    /// The unread octets: at least `count`, or all that remain.
    #[inline]
    fn unread(&mut self, count: usize) -> &[u8] {
        if self.buffer.len() - self.at < count {
            self.refill(count);
        }
        &self.buffer[self.at..]
    }

    #[cold]
    fn refill(&mut self, count: usize) {
        self.buffer.drain(..self.at);
        self.at = 0;
        while self.buffer.len() < count && self.is_wanted.get() && (self.fill)(&mut self.buffer) {}

        for byte in &mut self.buffer {
            *byte = if matches!(*byte, b'\0' | b'\r') { b' ' } else { *byte };
        }
    }
}

impl Reader for HtmlInput<'_, '_> {
    type Error = Infallible;

    #[inline]
    fn read_byte(&mut self) -> Result<Option<u8>, Infallible> {
        let Some(&byte) = self.unread(1).first() else { return Ok(None) };
        self.single_reads += 1;
        if self.single_reads > NAME_BYTES_MAX && byte.is_ascii() {
            self.single_reads = 0;
            return Ok(Some(b' '));
        }

        self.at += 1;
        Ok(Some(byte))
    }

    #[inline]
    fn try_read_string(&mut self, text: &[u8], case_sensitive: bool) -> Result<bool, Infallible> {
        let next = self.unread(text.len()).get(..text.len());
        let is_next = next.is_some_and(|next| {
            if case_sensitive { next.iter().eq(text) } else { next.eq_ignore_ascii_case(text) }
        });
        if is_next {
            self.at += text.len();
        }
        Ok(is_next)
    }

    /// Returns the octets before the first of `stops`, or that octet alone if it is next.
    #[inline(always)]
    fn read_until<'b>(
        &'b mut self,
        stops: &[u8],
        _: &'b mut [u8; 4],
    ) -> Result<Option<&'b [u8]>, Infallible> {
        self.single_reads = 0;
        let unread = self.unread(1);
        if unread.is_empty() {
            return Ok(None);
        }

        let stop = match *stops {
            [one, b'\0', b'\r'] => memchr::memchr(one, unread),
            [one, two, b'\0', b'\r'] => memchr::memchr2(one, two, unread),
            _ => unread.iter().position(|byte| stops.iter().any(|stop| stop == byte)),
        };
        let len = stop.unwrap_or(unread.len()).max(1);

        self.at += len;
        Ok(Some(&self.buffer[self.at - len..self.at]))
    }
}
