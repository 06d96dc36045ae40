//! A window of fixed size onto an open message, through which it is parsed and searched.
//!
//! Invariants
//! - A message that fits the window is read from its file once, however often it is scanned.
//! - A scan from start to end reads each octet once and never seeks back, which is slow in a file with LF line ends.
//! - After a failed read the message appears to end, and [`Window::checked`] returns the error.

use message::source::{PIECE_BYTES_MIN, Source};
use store::body::Body;

use super::ReadError;

/// Octets read at a time.
const WINDOW_BYTES: usize = 512 << 10;
const _: () = assert!(WINDOW_BYTES >= PIECE_BYTES_MIN);

pub(super) struct Window {
    body: Body,
    /// The number of wire bytes that are parsed and searched.
    len: usize,
    /// Offset of `octets` in the message.
    start: usize,
    octets: Vec<u8>,
    error: Option<ReadError>,
}

impl Window {
    pub(super) fn new(body: Body, len: usize) -> Self {
        Self { body, len, start: 0, octets: Vec::new(), error: None }
    }

    /// Returns `result`, unless it was computed from a message that could not be read.
    pub(super) fn checked<T>(&self, result: T) -> Result<T, ReadError> {
        self.error.clone().map_or(Ok(result), Err)
    }

    /// Moves the window to `offset`, keeping the bytes already read from there on.
    fn slide(&mut self, offset: usize) {
        let kept = offset.checked_sub(self.start).and_then(|skip| self.octets.get(skip..));
        let kept = kept.unwrap_or_default().to_vec();
        self.start = offset;
        self.octets = Vec::new();

        let from = offset + kept.len();
        let wanted = WINDOW_BYTES.min(self.len.saturating_sub(from));
        self.octets = self.body.read_wire(from as u64, wanted).unwrap_or_else(|error| {
            self.error = Some(error.into());
            Vec::new()
        });
        if self.octets.len() < wanted {
            self.len = from + self.octets.len();
        }

        self.octets.reserve_exact(kept.len());
        self.octets.splice(..0, kept);
    }
}

impl Source for Window {
    fn piece(&mut self, offset: u64) -> &[u8] {
        let Some(offset) = usize::try_from(offset).ok().filter(|offset| *offset < self.len) else {
            return b"";
        };
        if offset < self.start || self.start + self.octets.len() < self.len.min(offset + PIECE_BYTES_MIN) {
            self.slide(offset);
        }
        &self.octets[offset - self.start..]
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use message::Span;
    use nfs_compat::sim::Operation;
    use nfs_compat::{ErrorKind, Fs, SimFs};

    use super::*;

    fn window(fs: &SimFs, stored: &[u8], len: usize) -> Window {
        let file = fs.create(Path::new("/message")).unwrap();
        file.write_at(stored, 0).unwrap();
        Window::new(Body::new(file, false), len)
    }

    #[test]
    fn a_window_shows_the_wire_octets_at_any_offset_and_stays_small() {
        let stored: String = (0..200_000).map(|number| format!("{number}\n")).collect();
        let wire = message::wire::convert(stored.as_bytes());
        let mut window = window(&SimFs::new(1), stored.as_bytes(), wire.len() + 7);
        for offset in [0, WINDOW_BYTES - 1, 5, 2 * WINDOW_BYTES, wire.len() - 1, wire.len() + 1, 9] {
            let (piece, rest) = (window.piece(offset as u64), wire.get(offset..).unwrap_or_default());
            assert!(rest.starts_with(piece) && piece.len() >= rest.len().min(PIECE_BYTES_MIN), "{offset}");
            assert!(window.octets.len() <= WINDOW_BYTES + PIECE_BYTES_MIN);
        }
        assert!(window.copy(Span { offset: 0, len: u64::MAX }, usize::MAX) == wire);
        assert_eq!(window.checked(()), Ok(()));
    }

    #[test]
    fn a_failed_read_is_an_error_and_not_a_short_message() {
        let fs = SimFs::new(1);
        let mut window = window(&fs, b"Subject: x\n\n", 14);
        fs.fail_when(ErrorKind::Failed, |call| call.operation == Operation::Read);
        assert_eq!(window.piece(0), b"");
        assert!(window.checked(()).is_err());
    }
}
