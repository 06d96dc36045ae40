//! Serialized form of a session that moves to another node at a command boundary (L-CN3).
//!
//! The account's old owner writes the export and the new owner reads it, without the client noticing. The
//! export holds all state that the client may rely on. That includes the mailbox as last reported to the
//! client (see `mailbox`), so the new owner can report exactly the differences.
//!
//! Invariants:
//! - An export states its version and protocol. One that is malformed or has trailing data is rejected.
//! - Allocation while decoding is bounded by the size of the export plus the data already in the account.
//!
//! Format: a version byte, a protocol byte, then protocol-specific data. Unsigned numbers are LEB128. Strings
//! and lists are prefixed with their length.

pub(crate) mod mailbox;

use bytes::{BufMut, Bytes, BytesMut};

/// Format version. Increment it when an older node would misread the export.
pub const VERSION: u8 = 1;
/// A session with a larger export is closed instead of moved. A mailbox of a million messages takes a few
/// kilobytes, unless its UIDs are heavily fragmented.
pub const EXPORT_BYTES_MAX: usize = 4 << 20;
/// Maximum length of a user name, tag, mailbox name or message file name.
pub(crate) const TEXT_BYTES_MAX: usize = 4096;
/// Maximum unprocessed client input in an export. This exceeds what a session ever buffers.
pub(crate) const UNREAD_BYTES_MAX: usize = 512 * 1024;

/// A serialized session.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionExport(Bytes);

/// The protocol of an exported session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Imap,
    Pop3,
    ManageSieve,
}

/// Why an exported session cannot be resumed on this node. The client must reconnect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResumeError {
    #[error(
        "the session export has version {0}, but this node reads {VERSION}: run the same version \
         of roost on all nodes"
    )]
    Version(u8),
    #[error("invalid session export: {0}")]
    Corrupt(&'static str),
    /// The export is valid, but the account has changed in a way that cannot be hidden from the client.
    #[error("cannot resume the session: {0}")]
    Changed(&'static str),
}

impl std::fmt::Debug for SessionExport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SessionExport({} bytes)", self.0.len())
    }
}

impl SessionExport {
    /// Wraps bytes received from another node, after checking their length, version and protocol.
    pub fn read(bytes: Bytes) -> Result<Self, ResumeError> {
        let export = Self(bytes);
        if export.0.len() > EXPORT_BYTES_MAX {
            return Err(ResumeError::Corrupt("too long"));
        }
        export.open()?;
        Ok(export)
    }

    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub fn protocol(&self) -> Result<Protocol, ResumeError> {
        self.open().map(|(protocol, _)| protocol)
    }

    /// Returns a reader for the data after the header. Fails if the protocol is not `wanted`.
    pub(crate) fn reader(&self, wanted: Protocol) -> Result<Reader<'_>, ResumeError> {
        let (protocol, reader) = self.open()?;
        if protocol == wanted { Ok(reader) } else { Err(ResumeError::Corrupt("wrong protocol")) }
    }

    fn open(&self) -> Result<(Protocol, Reader<'_>), ResumeError> {
        let mut reader = Reader(&self.0);
        match reader.byte()? {
            VERSION => {}
            other => return Err(ResumeError::Version(other)),
        }
        let protocol = match reader.byte()? {
            1 => Protocol::Imap,
            2 => Protocol::Pop3,
            3 => Protocol::ManageSieve,
            _ => return Err(ResumeError::Corrupt("an unknown protocol")),
        };
        Ok((protocol, reader))
    }
}

/// Encodes a session export.
pub(crate) struct Writer(BytesMut);

impl Writer {
    pub(crate) fn begin(protocol: Protocol) -> Self {
        let mut writer = Self(BytesMut::new());
        writer.byte(VERSION);
        writer.byte(match protocol {
            Protocol::Imap => 1,
            Protocol::Pop3 => 2,
            Protocol::ManageSieve => 3,
        });
        writer
    }

    /// Returns `None` if the export exceeds the size limit.
    pub(crate) fn finish(self) -> Option<SessionExport> {
        (self.0.len() <= EXPORT_BYTES_MAX).then(|| SessionExport(self.0.freeze()))
    }

    pub(crate) fn byte(&mut self, byte: u8) {
        self.0.put_u8(byte);
    }

    pub(crate) fn number(&mut self, number: impl Into<u64>) {
        let mut number = number.into();
        while number >= 0x80 {
            self.byte(number as u8 | 0x80);
            number >>= 7;
        }
        self.byte(number as u8);
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    pub(crate) fn signed(&mut self, number: i64) {
        self.0.put_i64_le(number);
    }

    pub(crate) fn array(&mut self, bytes: &[u8]) {
        self.0.put_slice(bytes);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.put_slice(bytes);
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }
}

/// Decodes a session export, treating it as untrusted input.
pub(crate) struct Reader<'a>(&'a [u8]);

const TRUNCATED: ResumeError = ResumeError::Corrupt("truncated");

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], ResumeError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, ResumeError> {
        let (byte, rest) = self.0.split_first().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*byte)
    }

    pub(crate) fn number(&mut self) -> Result<u64, ResumeError> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                break;
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(ResumeError::Corrupt("malformed number"))
    }

    pub(crate) fn number_32(&mut self) -> Result<u32, ResumeError> {
        u32::try_from(self.number()?).map_err(|_| ResumeError::Corrupt("number too large"))
    }

    pub(crate) fn signed(&mut self) -> Result<i64, ResumeError> {
        self.array().map(i64::from_le_bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], ResumeError> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED)
    }

    pub(crate) fn bytes(&mut self, limit: usize) -> Result<&'a [u8], ResumeError> {
        let count = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        if count > limit { Err(ResumeError::Corrupt("field too long")) } else { self.take(count) }
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, ResumeError> {
        std::str::from_utf8(self.bytes(TEXT_BYTES_MAX)?)
            .map_err(|_| ResumeError::Corrupt("text is not UTF-8"))
    }

    /// Reads a list. Each entry takes at least one byte, so the count cannot exceed the remaining bytes.
    pub(crate) fn list<T>(
        &mut self,
        mut entry: impl FnMut(&mut Self) -> Result<T, ResumeError>,
    ) -> Result<Vec<T>, ResumeError> {
        let count = self.number()?;
        if count > self.0.len() as u64 {
            return Err(TRUNCATED);
        }
        (0..count).map(|_| entry(self)).collect()
    }

    /// Fails if any input remains.
    pub(crate) fn finish(self) -> Result<(), ResumeError> {
        if self.0.is_empty() { Ok(()) } else { Err(ResumeError::Corrupt("trailing data")) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_round_trip(numbers in proptest::collection::vec(any::<u64>(), 0..20)) {
            let mut writer = Writer::begin(Protocol::Imap);
            writer.count(numbers.len());
            numbers.iter().for_each(|number| writer.number(*number));
            let export = writer.finish().unwrap();
            let mut reader = export.reader(Protocol::Imap).unwrap();
            prop_assert_eq!(reader.list(Reader::number).unwrap(), numbers);
            prop_assert_eq!(reader.finish(), Ok(()));
        }
    }

    #[test]
    fn other_versions_and_protocols_are_refused() {
        let refused = |bytes: &'static [u8]| SessionExport::read(Bytes::from_static(bytes)).unwrap_err();
        assert_eq!(refused(b"\x02\x01"), ResumeError::Version(2));
        assert_eq!(refused(b"\x01\x09"), ResumeError::Corrupt("an unknown protocol"));
        assert_eq!(refused(b""), TRUNCATED);
        let pop3 = SessionExport::read(Bytes::from_static(b"\x01\x02")).unwrap();
        assert!(pop3.reader(Protocol::Imap).is_err());
    }
}
