//! Parses a single mbox file.
//!
//! Invariants:
//! - A message starts with a line `From SENDER DATE`, at the start of the file or after an empty line.
//!   Elsewhere in a body, a header field must follow that line.
//! - `Content-Length` is trusted only if it points to a message boundary.
//! - Memory use is bounded by the longest header, which is limited to [`HEADER_BYTES_MAX`].

use message::date;
use message::wire::WireSizeCounter;
use model::{Keyword, SystemFlag, SystemFlags};
use nfs_compat::{File, Result};

use crate::dovecot::dbox::read_at;

const READ_BYTES: usize = 256 << 10;
/// The size of the reads for one header. A longer line enlarges them.
const HEADER_READ_BYTES: usize = 2 << 10;
/// Header data beyond this size is treated as body text.
const HEADER_BYTES_MAX: usize = 1 << 20;
/// Appears in the subject of the pseudo-message that holds mailbox metadata.
const PSEUDO_SUBJECT: &[u8] = b"FOLDER INTERNAL DATA";
/// The flags in `X-Status`.
pub(crate) const STATUS_LETTERS: [(char, SystemFlag); 4] = [
    ('A', SystemFlag::Answered),
    ('F', SystemFlag::Flagged),
    ('D', SystemFlag::Deleted),
    ('T', SystemFlag::Draft),
];
/// Fields that mail readers add or change when they rewrite a file.
const READER_FIELDS: [&[u8]; 5] = [b"lines:", b"x-label:", b"x-uidl:", b"x-mozilla-", b"x-evolution:"];
const BOM: &[u8] = b"\xef\xbb\xbf";
/// How much is read to see whether a header follows a line.
const PEEK_BYTES: usize = 2048;
const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];

/// Identifies a message in a file, also after a mail reader has rewritten it. It is stored in the journal.
pub type MboxFingerprint = [u8; 12];

/// A message's position in the file and the metadata from its header.
#[derive(Clone, Debug, Default)]
pub(super) struct MboxEntry {
    /// Offset of the `From` line.
    pub(super) at: u64,
    /// Length in the file, starting at `at`.
    pub(super) stored: u64,
    pub(super) sent: FromLineDate,
    pub(super) notes: InternalHeaders,
    /// Size of the message itself with the stored line endings. `wire_size` is the size with CRLF.
    pub(super) size: u64,
    pub(super) wire_size: u64,
    pub(super) fingerprint: MboxFingerprint,
    /// The offset of a line that may start another message, but is no valid separator.
    pub(super) doubtful_line: Option<u64>,
}

/// The arrival time from the `From` line, in UNIX seconds. It is local time if the line has no zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FromLineDate {
    pub(super) unix_s: i64,
    pub(super) is_local: bool,
}

/// Metadata that servers store in header fields and hide from clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct InternalHeaders {
    pub(super) numbers: Option<ImapBase>,
    pub(super) uid: Option<u32>,
    pub(super) flags: SystemFlags,
    pub(super) keywords: Vec<Keyword>,
    length: Option<u64>,
}

/// The mailbox's UID state, from `X-IMAPbase` in the first message or `X-IMAP` in a pseudo-message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ImapBase {
    pub(super) uid_validity: u32,
    pub(super) last: u32,
    /// True for a pseudo-message, which exists only to hold this state and is hidden from clients.
    pub(super) is_pseudo_message: bool,
}

/// Returns all messages from an offset on, or `None` if none starts there.
pub(super) fn scan_messages(file: &dyn File, from: u64) -> Result<Option<Vec<MboxEntry>>> {
    let mut lines = Lines::new(file, from, READ_BYTES);
    let mut letters = Vec::new();
    let mut open: Option<PartialEntry> = None;
    let mut follows_blank = true;

    while let Some(line) = lines.next()? {
        let may_begin = line.is_start && open.as_ref().is_none_or(|open| line.at >= open.ends_at);
        let text = if line.at == 0 { without_bom(line.octets) } else { line.octets };
        // With CR alone as the line end, all of the file would be this one line.
        let is_one_line = open.is_some() || !text.trim_ascii_end().contains(&b'\r');
        if may_begin && is_one_line && text.starts_with(b"From ") {
            let following = || read_at(file, line.at + line.octets.len() as u64, PEEK_BYTES);
            let is_in_body = open.as_ref().is_some_and(|open| open.header.is_none());
            if let Some(sent) = parse_from_line(text)
                && (follows_blank || is_in_body && leading_fields(&following()?).next().is_some())
            {
                letters.extend(open.take().map(PartialEntry::end));
                open = Some(PartialEntry::new(line.at, line.octets.len(), sent));
                follows_blank = false;
                continue;
            }
            if let Some(open) = &mut open
                && is_mail_header(&following()?)
            {
                open.entry.doubtful_line.get_or_insert(line.at);
            }
        }

        if open.is_none() && text.trim_ascii().is_empty() {
            continue;
        }
        let Some(open) = &mut open else { return Ok(None) };
        follows_blank = line.is_start && is_blank(line.octets);
        open.push_line(file, &line)?;
    }

    letters.extend(open.map(PartialEntry::end));
    Ok(Some(letters))
}

/// Returns the header of the message at `at` and the offset of its body, or `None` if no message starts
/// there. The header includes the final empty line and excludes internal fields.
pub(super) fn header(file: &dyn File, at: u64) -> Result<Option<(Vec<u8>, u64)>> {
    let mut lines = Lines::new(file, at, HEADER_READ_BYTES);
    if lines.next()?.and_then(|line| parse_from_line(without_bom(line.octets))).is_none() {
        return Ok(None);
    }

    let mut header = Vec::new();
    while let Some(line) = lines.next()? {
        if line.is_start && is_blank(line.octets) {
            let (mut shown, _) = split(&header);
            shown.extend_from_slice(line.octets);
            return Ok(Some((shown, line.at + line.octets.len() as u64)));
        }
        header.extend_from_slice(line.octets);
        if header.len() > HEADER_BYTES_MAX {
            break;
        }
    }

    let text = lines.offset;
    Ok(Some((split(&header).0, text)))
}

/// The message currently being parsed.
struct PartialEntry {
    entry: MboxEntry,
    /// `None` once the parser has reached the body.
    header: Option<Vec<u8>>,
    counter: WireSizeCounter,
    fingerprint: blake3::Hasher,
    /// A buffered empty line. It belongs to the message only if more of the message follows.
    held: Vec<u8>,
    /// The earliest offset at which the message can end, from `Content-Length`.
    ends_at: u64,
}

impl PartialEntry {
    fn new(at: u64, line: usize, sent: FromLineDate) -> Self {
        let entry = MboxEntry { at, stored: line as u64, sent, ..MboxEntry::default() };
        Self {
            entry,
            header: Some(Vec::new()),
            counter: WireSizeCounter::default(),
            fingerprint: blake3::Hasher::new(),
            held: Vec::new(),
            ends_at: 0,
        }
    }

    fn push_line(&mut self, file: &dyn File, line: &Line<'_>) -> Result<()> {
        let is_blank = line.is_start && is_blank(line.octets);
        let Some(header) = &mut self.header else {
            self.fingerprint.update(line.octets.trim_ascii_end());
            let held = std::mem::take(&mut self.held);
            self.count(&held);
            if is_blank && line.at >= self.ends_at {
                line.octets.clone_into(&mut self.held);
            } else {
                self.count(line.octets);
            }
            return Ok(());
        };

        if !is_blank {
            header.extend_from_slice(line.octets);
        }
        if is_blank || header.len() > HEADER_BYTES_MAX {
            self.end_header();
            if is_blank {
                self.count(line.octets);
            }

            let text = line.at + line.octets.len() as u64;
            if let Some(end) = self.entry.notes.length.and_then(|length| text.checked_add(length))
                && is_message_end(file, end)?
            {
                self.ends_at = end;
            }
        }
        Ok(())
    }

    fn end_header(&mut self) {
        let Some(header) = self.header.take() else { return };
        let (shown, notes) = split(&header);
        self.entry.stored += (header.len() - shown.len()) as u64;
        self.entry.notes = notes;
        self.count(&shown);

        for line in shown.to_ascii_lowercase().split(|byte| *byte == b'\n') {
            if !READER_FIELDS.iter().any(|name| line.starts_with(name)) {
                self.fingerprint.update(line.trim_ascii_end());
            }
        }
    }

    fn count(&mut self, octets: &[u8]) {
        self.counter.push(octets);
        self.entry.size += octets.len() as u64;
        self.entry.stored += octets.len() as u64;
    }

    fn end(mut self) -> MboxEntry {
        self.end_header();
        self.fingerprint.update(&self.entry.sent.unix_s.to_le_bytes());
        self.fingerprint.finalize_xof().fill(&mut self.entry.fingerprint);
        MboxEntry { wire_size: self.counter.size(), ..self.entry }
    }
}

/// True if a message can end at `at`: either the file ends, or an empty line and another message follow.
fn is_message_end(file: &dyn File, at: u64) -> Result<bool> {
    let mut next = [0; 8];
    let count = file.read_at(&mut next, at)?;
    let next = &next[..count];
    let rest = next.strip_prefix(b"\r\n").or(next.strip_prefix(b"\n"));
    let length = file.metadata()?.length;
    Ok(at == length
        || rest.is_some_and(|rest| rest.starts_with(b"From ") || at + (count - rest.len()) as u64 == length))
}

fn is_blank(line: &[u8]) -> bool {
    matches!(line, b"\n" | b"\r\n")
}

fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(BOM).unwrap_or(text)
}

/// The names of the header fields with which `text` starts.
fn leading_fields(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !matches!(line.first(), Some(b' ' | b'\t')));
    lines.map_while(|line| {
        let name = &line[..memchr::memchr(b':', line)?];
        (!name.is_empty() && name.iter().all(u8::is_ascii_graphic)).then_some(name)
    })
}

fn is_mail_header(text: &[u8]) -> bool {
    const TYPICAL: [&[u8]; 6] = [b"from", b"to", b"subject", b"received", b"return-path", b"message-id"];
    leading_fields(text).any(|name| TYPICAL.iter().any(|typical| name.eq_ignore_ascii_case(typical)))
}

pub(super) fn starts_like_mbox(start: &[u8]) -> bool {
    without_bom(start).trim_ascii_start().starts_with(b"From ")
}

/// Whether the start of a file resembles a message or an mbox, even a damaged one.
pub(super) fn resembles_mail(start: &[u8]) -> bool {
    // Drop byte order marks, the zeros of UTF-16, and the separators of MMDF.
    let text: Vec<u8> = start.iter().copied().filter(|byte| (2..0x80).contains(byte)).collect();
    let is_separator =
        |at: usize| text[at..].split(|byte| *byte == b'\n').next().and_then(parse_from_line).is_some();
    starts_like_mbox(&text)
        || is_mail_header(text.trim_ascii_start())
        || memchr::memmem::find_iter(&text, b"From ").any(is_separator)
}

/// Parses a line such as `From ada@example.org Tue Nov 24 08:00:00 2026`. An optional zone may precede or
/// follow the year. Some exports write the date as in a header: `Tue, 24 Nov 2026 08:00:00 GMT`.
fn parse_from_line(line: &[u8]) -> Option<FromLineDate> {
    // The sender of spam is not always valid UTF-8.
    let line = String::from_utf8_lossy(line.strip_prefix(b"From ")?);
    let words: Vec<&str> = line.split_ascii_whitespace().collect();
    let is_weekday =
        |word: &&str| DAYS.iter().any(|day| day.eq_ignore_ascii_case(word.trim_end_matches(',')));
    let at = words.iter().rposition(is_weekday)?;

    let is_year = |word: &&&str| word.len() == 4 && word.bytes().all(|byte| byte.is_ascii_digit());
    let (day, month, year, time, rest) = match &words[at + 1..] {
        // Prose such as "From Mon 2 Mar 2026 10:00 on" has no sender.
        [day, month, year, time, rest @ ..] if at == 1 && is_year(&year) && time.contains(':') => {
            (day, month, year, time, rest)
        }
        [month, day, time, rest @ ..] => (day, month, rest.iter().find(is_year)?, time, rest),
        _ => return None,
    };

    let is_zone = |word: &&&str| word.starts_with(['+', '-']) || matches!(**word, "GMT" | "UTC" | "UT");
    let zone = rest.iter().find(is_zone);
    let text = format!("{day} {month} {year} {time} {}", zone.unwrap_or(&"+0000"));
    let unix_s = date::parse(text.as_bytes())?.unix;
    Some(FromLineDate { unix_s, is_local: zone.is_none() })
}

pub(crate) fn without_internal_fields(header: &[u8]) -> Vec<u8> {
    split(header).0
}

/// Splits a header into the visible fields and the parsed internal fields.
fn split(header: &[u8]) -> (Vec<u8>, InternalHeaders) {
    let mut shown = Vec::with_capacity(header.len());
    let mut notes = InternalHeaders::default();
    let mut rest = header;
    while !rest.is_empty() {
        // A line that starts with whitespace continues the previous field.
        let ends = |at: &usize| !matches!(rest.get(at + 1), Some(b' ' | b'\t'));
        let end = memchr::memchr_iter(b'\n', rest).find(ends).map_or(rest.len(), |at| at + 1);
        let (field, behind) = rest.split_at(end);
        if !notes.read(field) {
            shown.extend_from_slice(field);
        }
        rest = behind;
    }

    // Any sender can forge `X-IMAP`, so the field alone must not hide a message.
    if let Some(numbers) = &mut notes.numbers {
        numbers.is_pseudo_message &= memchr::memmem::find(&shown, PSEUDO_SUBJECT).is_some();
    }
    (shown, notes)
}

impl InternalHeaders {
    /// Parses `field` and returns true if it is an internal field.
    fn read(&mut self, field: &[u8]) -> bool {
        let field = String::from_utf8_lossy(field);
        let Some((name, value)) = field.split_once(':') else { return false };
        let mut words = value.split_ascii_whitespace();
        let mut flags = |letters: &[(char, SystemFlag)]| {
            for (letter, flag) in letters {
                if value.contains(*letter) {
                    self.flags.set(*flag, true);
                }
            }
        };

        match name.to_ascii_lowercase().as_str() {
            "status" => flags(&[('R', SystemFlag::Seen)]),
            "x-status" => flags(&STATUS_LETTERS),
            "x-keywords" => self.keywords.extend(words.filter_map(Keyword::new)),
            "x-uid" => self.uid = words.next().and_then(|uid| uid.parse().ok()),
            "content-length" => self.length = words.next().and_then(|length| length.parse().ok()),
            name @ ("x-imap" | "x-imapbase") => {
                let mut number = || words.next().and_then(|number| number.parse::<u32>().ok());
                let numbers = number().zip(number());
                self.numbers = numbers.map(|(uid_validity, last)| ImapBase {
                    uid_validity,
                    last,
                    is_pseudo_message: name == "x-imap",
                });
            }
            _ => return false,
        }
        true
    }
}

/// A line reader. Lines longer than the buffer are returned in pieces.
struct Lines<'a> {
    file: &'a dyn File,
    buffer: Vec<u8>,
    /// Bytes of the buffer already returned. The bytes from here to `filled` are unread.
    consumed: usize,
    filled: usize,
    /// File offset of the next line.
    offset: u64,
    is_start: bool,
}

struct Line<'a> {
    at: u64,
    /// Includes the line ending.
    octets: &'a [u8],
    /// False if this piece continues a long line.
    is_start: bool,
}

impl<'a> Lines<'a> {
    fn new(file: &'a dyn File, offset: u64, read_bytes: usize) -> Self {
        Self { file, buffer: vec![0; read_bytes], consumed: 0, filled: 0, offset, is_start: true }
    }

    fn next(&mut self) -> Result<Option<Line<'_>>> {
        let length = loop {
            let waiting = &self.buffer[self.consumed..self.filled];
            if let Some(end) = memchr::memchr(b'\n', waiting) {
                break end + 1;
            }

            let waits = waiting.len();
            if waits == READ_BYTES {
                break waits;
            }
            if waits == self.buffer.len() {
                self.buffer.resize(READ_BYTES.min(2 * waits), 0);
            }
            self.buffer.copy_within(self.consumed..self.filled, 0);
            self.consumed = 0;
            self.filled = waits;
            match self.file.read_at(&mut self.buffer[waits..], self.offset + waits as u64)? {
                0 if waits == 0 => return Ok(None),
                0 => break waits,
                count => self.filled += count,
            }
        };

        let octets = &self.buffer[self.consumed..self.consumed + length];
        let line = Line { at: self.offset, octets, is_start: self.is_start };
        self.consumed += length;
        self.offset += length as u64;
        self.is_start = octets.ends_with(b"\n");
        Ok(Some(line))
    }
}
