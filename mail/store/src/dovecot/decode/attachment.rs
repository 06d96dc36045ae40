//! Reads an external attachment as it appeared in the message, re-encoding it as base64 with the original
//! line format if needed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nfs_compat::{Error, File, Fs, Result};

use crate::dovecot::extent::{Attachment, Base64Lines};
use crate::dovecot::legacy::Location;
use crate::transform::invalid;

/// Maximum number of encoded bytes that one read produces.
const ENCODED_BYTES: u64 = 64 * 1024;

pub(super) struct AttachmentReader {
    file: Box<dyn File>,
    length: u64,
    base64: Option<Base64Lines>,
}

impl AttachmentReader {
    pub(super) fn open(fs: &dyn Fs, at: &Location, attachment: &Attachment) -> Result<Self> {
        // The attachment is unreachable, so it must not be reported as missing.
        let Some(directory) = &at.attachments else {
            let what = "it is stored in the previous server's mail_attachment_dir: link that as \
             `attachments` into the account's home";
            let source = std::io::Error::other(what);
            return Err(Error::new("open attachment", attachment.file.as_ref().as_ref(), source));
        };

        let file = fs.open(&directory.join(&*attachment.file))?;
        let stored = file.metadata()?.length;
        let length = attachment.base64.map_or(stored, |lines| lines.encoded(stored));
        if length != attachment.length {
            return Err(invalid(
                file.path(),
                "the attachment's length differs from the length recorded in its message",
            ));
        }
        Ok(Self { file, length, base64: attachment.base64 })
    }

    pub(super) fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize> {
        let Some(lines) = self.base64 else { return self.file.read_at(buffer, offset) };
        let rest = self.length.saturating_sub(offset).min(ENCODED_BYTES);
        let length = buffer.len().min(usize::try_from(rest).unwrap_or(usize::MAX));

        // Three bytes encode to four characters, so align the range to whole groups.
        let first = lines.characters_before(offset) / 4;
        let last = lines.characters_before(offset + length as u64).div_ceil(4);
        let mut octets = vec![0; usize::try_from((last - first) * 3).unwrap_or(0)];
        let mut filled = 0;
        while filled < octets.len() {
            match self.file.read_at(&mut octets[filled..], first * 3 + filled as u64)? {
                0 => break,
                count => filled += count,
            }
        }

        let text = STANDARD.encode(&octets[..filled]);
        for (octet, at) in buffer[..length].iter_mut().zip(offset..) {
            *octet = match lines.end_at(at) {
                Some(end) => end,
                None => {
                    let character = usize::try_from(lines.characters_before(at) - first * 4).ok();
                    let character = character.and_then(|character| text.as_bytes().get(character));
                    *character.ok_or_else(|| {
                        invalid(self.file.path(), "the attachment was truncated during the read")
                    })?
                }
            };
        }
        Ok(length)
    }
}

impl Base64Lines {
    fn end_length(self) -> u64 {
        if self.has_crlf { 2 } else { 1 }
    }

    /// Returns the encoded length of `octets` bytes. The last line has no line ending.
    fn encoded(self, octets: u64) -> u64 {
        let characters = octets.div_ceil(3).saturating_mul(4);
        let ends = characters.saturating_sub(1) / u64::from(self.characters);
        characters.saturating_add(ends.saturating_mul(self.end_length()))
    }

    fn line_and_column(self, at: u64) -> (u64, u64) {
        let length = u64::from(self.characters) + self.end_length();
        (at / length, at % length)
    }

    fn characters_before(self, at: u64) -> u64 {
        let (line, column) = self.line_and_column(at);
        let characters = u64::from(self.characters);
        line * characters + column.min(characters)
    }

    /// Returns the byte at `at` if it is part of a line ending.
    fn end_at(self, at: u64) -> Option<u8> {
        let (_, column) = self.line_and_column(at);
        let past = column.checked_sub(u64::from(self.characters))?;
        Some(if self.has_crlf && past == 0 { b'\r' } else { b'\n' })
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    #[test]
    fn any_range_of_an_attachment_matches_the_original() {
        let octets: Vec<u8> = (0..500u32).map(|number| (number * 7) as u8).collect();
        for (characters, has_crlf, size) in
            [(76, false, 500), (72, true, 499), (4, true, 10), (10, false, 31)]
        {
            let lines = Base64Lines { characters, has_crlf };
            let end: &[u8] = if has_crlf { b"\r\n" } else { b"\n" };
            let encoded = STANDARD.encode(&octets[..size]);
            let expected = encoded.as_bytes().chunks(characters as usize).collect::<Vec<_>>().join(end);
            assert_eq!(lines.encoded(size as u64), expected.len() as u64);
            let fs = SimFs::new(1);
            let file = fs.create("/a".as_ref()).unwrap();
            file.write_at(&octets[..size], 0).unwrap();
            let attached = AttachmentReader { file, length: expected.len() as u64, base64: Some(lines) };
            for from in 0..expected.len() {
                for length in [1, 3, 80, 1000] {
                    let mut buffer = vec![0; length];
                    let read = attached.read_at(&mut buffer, from as u64).unwrap();
                    assert_eq!(buffer[..read], expected[from..expected.len().min(from + length)]);
                }
            }
        }
    }
}
