//! Generates varied test messages from a seed, both realistic and malformed.
//!
//! Invariants:
//! - The same seed and number give the same bytes.
//! - Lines end in CRLF, except the last line of `NoFinalNewline`, and there is no NUL. Every message is
//!   therefore valid for APPEND (RFC 3501 §4.3.1).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::rng::SeedRng;

/// Minimum size of a plain-text [`typical_message`].
const TYPICAL_BYTES: usize = 4096;

/// The feature or defect that a message exercises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Plain,
    Html,
    Attachment,
    Nested,
    Forwarded,
    EightBit,
    BrokenMime,
    NoFinalNewline,
    NoBody,
    NoHeader,
    LongHeader,
    LongBodyLine,
    OddCharset,
    Dots,
    ManyRecipients,
    BareMinimum,
}

pub const KINDS: [Kind; 16] = [
    Kind::Plain,
    Kind::Html,
    Kind::Attachment,
    Kind::Nested,
    Kind::Forwarded,
    Kind::EightBit,
    Kind::BrokenMime,
    Kind::NoFinalNewline,
    Kind::NoBody,
    Kind::NoHeader,
    Kind::LongHeader,
    Kind::LongBodyLine,
    Kind::OddCharset,
    Kind::Dots,
    Kind::ManyRecipients,
    Kind::BareMinimum,
];

impl Kind {
    /// Whether MTAs relay this kind unchanged, without adding a newline or an empty line or folding a line.
    pub fn survives_mailers(self) -> bool {
        !matches!(
            self,
            Self::NoFinalNewline
                | Self::NoHeader
                | Self::NoBody
                | Self::LongHeader
                | Self::LongBodyLine
                | Self::BareMinimum
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub number: u64,
    pub kind: Kind,
    pub bytes: Vec<u8>,
}

impl Message {
    /// Returns the message with its last line terminated, as DATA and POP3 transmit it.
    pub fn with_final_newline(&self) -> Vec<u8> {
        let mut bytes = self.bytes.clone();
        if !bytes.is_empty() && !bytes.ends_with(b"\r\n") {
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }
}

/// Generates messages `0..count` of a seed, cycling through the kinds.
pub fn messages(seed: u64, count: u64) -> Vec<Message> {
    (0..count).map(|number| message(seed, number)).collect()
}

pub fn message(seed: u64, number: u64) -> Message {
    let mut rng = SeedRng::substream(seed, number);
    let at = usize::try_from(number % KINDS.len() as u64).unwrap_or(0);
    let kind = KINDS.get(at).copied().unwrap_or(Kind::Plain);
    Message { number, kind, bytes: of_kind(kind, number, &mut rng) }
}

fn of_kind(kind: Kind, number: u64, rng: &mut SeedRng) -> Vec<u8> {
    match kind {
        Kind::Plain => joined(&head(number, rng, ""), &text(rng)),
        Kind::Html => joined(
            &head(
                number,
                rng,
                "MIME-Version: 1.0\r\nContent-Type: text/html; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n",
            ),
            b"<p>caf=C3=A9 =\r\nun</p>\r\n",
        ),
        Kind::Attachment => attachment(number, rng),
        Kind::Nested => nested(number, rng),
        Kind::Forwarded => forwarded(number, rng),
        Kind::EightBit => eight_bit(number, rng),
        Kind::BrokenMime => broken_mime(number, rng),
        Kind::NoFinalNewline => {
            let mut bytes = joined(&head(number, rng, ""), &text(rng));
            bytes.extend_from_slice(b"and no end");
            bytes
        }
        Kind::NoBody => head(number, rng, ""),
        Kind::NoHeader => {
            joined(b"", &[&b"only a body, "[..], number.to_string().as_bytes(), b"\r\n", &text(rng)].concat())
        }
        Kind::LongHeader => long_header(number, rng),
        Kind::LongBodyLine => {
            let line = "x y ".repeat(500 + rng.index(4000));
            joined(&head(number, rng, ""), format!("{line}\r\n").as_bytes())
        }
        Kind::OddCharset => odd_charset(number, rng),
        Kind::Dots => joined(&head(number, rng, ""), b".\r\n..\r\n. \r\n...and more\r\n.\r\n\r\n.\r\n"),
        Kind::ManyRecipients => {
            let to: Vec<String> =
                (0..100).map(|each| format!("\"R {each}, the\" <r{each}@example.net>")).collect();
            joined(&head(number, rng, &format!("Cc: {}\r\n", to.join(",\r\n\t"))), &text(rng))
        }
        // One header field and an empty body: the smallest message that RFC 5322 parsers accept.
        Kind::BareMinimum => format!("X: {number}\r\n\r\n").into_bytes(),
    }
}

fn joined(head: &[u8], body: &[u8]) -> Vec<u8> {
    [head, b"\r\n", body].concat()
}

fn head(number: u64, rng: &mut SeedRng, more: &str) -> Vec<u8> {
    let names = ["Ada Lovelace", "\"Hopper, Grace\"", "=?utf-8?Q?J=C3=BCrgen?=", "", "a (comment (nested))"];
    let name = rng.pick(&names).copied().unwrap_or_default();
    let (day, hour, second) = (rng.between(1, 28), rng.below(24), rng.below(60));
    format!(
        "From: {name} <from{}@example.org>\r\nTo: you@example.org\r\nSubject: Sample {number}\r\n\
         Date: Mon, {day} Jan 2024 {hour:02}:30:{second:02} +0100\r\nMessage-ID: <{number}.{:x}@example.org>\r\n{more}",
        rng.below(9),
        rng.next_u64(),
    )
    .into_bytes()
}

fn text(rng: &mut SeedRng) -> Vec<u8> {
    let words = ["mail", "store", "the", "a", "From", "quick", "\t", ">From", "--", "=20", "end."];
    let mut text = Vec::new();
    for _ in 0..rng.between(1, 40) {
        for _ in 0..rng.below(14) {
            text.extend_from_slice(rng.pick(&words).map_or(&b""[..], |word| word.as_bytes()));
            text.push(b' ');
        }
        text.extend_from_slice(b"\r\n");
    }
    text
}

fn encoded(rng: &mut SeedRng, count: usize) -> Vec<u8> {
    let whole = STANDARD.encode(rng.bytes(count));
    let mut lines = Vec::new();
    for line in whole.as_bytes().chunks(76) {
        lines.extend_from_slice(line);
        lines.extend_from_slice(b"\r\n");
    }
    lines
}

fn attachment(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let more = "MIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=\"=_b 1\"\r\n";
    let size = if rng.once_in(20) { 200_000 } else { 100 + rng.index(8000) };
    let body = [
        &b"preamble\r\n--=_b 1\r\nContent-Type: text/plain\r\n\r\n"[..],
        &text(rng),
        b"--=_b 1\r\nContent-Type: application/octet-stream; name*=utf-8''na%C3%AFve.bin\r\nContent-Disposition: attachment;\r\n filename=\"naive.bin\"\r\nContent-Transfer-Encoding: base64\r\n\r\n",
        &encoded(rng, size),
        b"--=_b 1--\r\nepilogue\r\n",
    ];
    joined(&head(number, rng, more), &body.concat())
}

fn nested(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let depth = rng.between(2, 12);
    let mut inner = [&b"Content-Type: text/plain; format=flowed\r\n\r\n"[..], &text(rng)].concat();
    for level in 0..depth {
        let kind =
            rng.pick(&["mixed", "alternative", "related", "digest", "signed"]).copied().unwrap_or("mixed");
        let mut outer = format!("Content-Type: multipart/{kind}; boundary=b{level}\r\n\r\n").into_bytes();
        for part in [&inner[..], b"\r\nno header here\r\n"] {
            outer.extend_from_slice(format!("--b{level}\r\n").as_bytes());
            outer.extend_from_slice(part);
            outer.extend_from_slice(b"\r\n");
        }
        outer.extend_from_slice(format!("--b{level}--\r\n").as_bytes());
        inner = outer;
    }
    [&head(number, rng, "MIME-Version: 1.0\r\n")[..], &inner].concat()
}

fn forwarded(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let inner = nested(number + 1_000_000, rng);
    let body = [&b"--f\r\nContent-Type: message/rfc822\r\n\r\n"[..], &inner, b"\r\n--f--\r\n"].concat();
    joined(&head(number, rng, "MIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=f\r\n"), &body)
}

fn eight_bit(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let more =
        "MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: 8bit\r\n";
    let mut body = "Grüße aus München, 日本語, \u{1F4EC}\r\n".as_bytes().to_vec();
    // Add arbitrary octets other than NUL, CR and LF.
    body.extend(rng.bytes(300).into_iter().filter(|byte| !matches!(byte, 0 | b'\r' | b'\n')));
    body.extend_from_slice(b"\r\n");
    let mut head = head(number, rng, more);
    head.extend_from_slice("X-Raw: käse\r\n".as_bytes());
    joined(&head, &body)
}

fn broken_mime(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let ways = [
        "Content-Type: multipart/mixed; boundary=never\r\n",
        "Content-Type: multipart/mixed\r\n",
        "Content-Type: ///; ;;=\"\r\n",
        "Content-Type: text/plain; charset=\"unclosed\r\nContent-Transfer-Encoding: rot13\r\n",
        "Content-Type: message/rfc822\r\nContent-Transfer-Encoding: base64\r\n",
        "Content-Type: multipart/mixed; boundary=\"\"\r\n",
    ];
    let more = rng.pick(&ways).copied().unwrap_or_default();
    let body = [&b"--never\r\n\r\n--neve\r\n--never--x\r\nBinary=\r\n=ZZ=\r\n"[..], &text(rng)].concat();
    joined(&head(number, rng, more), &body)
}

fn long_header(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let references: Vec<String> =
        (0..rng.between(50, 400)).map(|each| format!("<{each}@ref.example>")).collect();
    let folded = references.join("\r\n ");
    let unfolded = "v".repeat(1000 + rng.index(9000));
    joined(&head(number, rng, &format!("References: {folded}\r\nX-Long: {unfolded}\r\n")), &text(rng))
}

fn odd_charset(number: u64, rng: &mut SeedRng) -> Vec<u8> {
    let charsets = ["iso-2022-jp", "koi8-r", "x-unknown", "utf-7", "windows-1252", "gb18030"];
    let charset = rng.pick(&charsets).copied().unwrap_or_default();
    let more = format!(
        "Comments: =?{charset}?B?GyRCRnxLXDhsGyhC?= =?x?Z?broken?=\r\nMIME-Version: 1.0\r\n\
         Content-Type: text/plain; charset={charset}\r\nContent-Transfer-Encoding: 8bit\r\n",
    );
    let mut body = b"\x1b$BF|K\\8l\x1b(B \xd0\xd2\xc9 +AGE- \x81\x30\x81\x30\r\n".to_vec();
    body.extend_from_slice(&text(rng));
    joined(&head(number, rng, &more), &body)
}

/// Generates a message of typical size.
pub fn typical_message(number: usize) -> Vec<u8> {
    let mut bytes = message(3, number as u64 % 16).with_final_newline();
    let mut text = format!(
        "From: Ada <ada@example.org>\r\nTo: Grace <grace@example.org>\r\nSubject: number {number}\r\nDate: Tue, 24 Nov \
         2026 08:00:00 +0000\r\nMessage-ID: <{number}@example.org>\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; \
         charset=utf-8\r\n\r\n"
    )
    .into_bytes();
    while text.len() < TYPICAL_BYTES {
        text.extend_from_slice(
            b"All work and no play makes Jack a dull boy, said nobody here, ever, at all.\r\n",
        );
    }
    // Every third message comes from the corpus, unless it is large. The rest are plain text.
    if number.is_multiple_of(3) && bytes.len() <= 4 * TYPICAL_BYTES {
        std::mem::swap(&mut bytes, &mut text);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_messages_and_all_of_them_differ() {
        let (first, again) = (messages(3, 320), messages(3, 320));
        assert_eq!(first, again);
        let distinct: std::collections::BTreeSet<&[u8]> = first.iter().map(|one| &one.bytes[..]).collect();
        assert_eq!(distinct.len(), first.len());
        assert_ne!(messages(4, 320), first);
    }

    #[test]
    fn lines_end_in_crlf_and_nothing_is_nul() {
        for message in messages(1, 640) {
            let bytes = message.with_final_newline();
            assert!(!bytes.contains(&0), "{:?}", message.kind);
            assert!(!bytes.is_empty());
            for line in bytes.split_inclusive(|byte| *byte == b'\n') {
                let bare = line.strip_suffix(b"\r\n").unwrap_or_else(|| panic!("{:?}", message.kind));
                assert!(!bare.contains(&b'\r'), "{:?}", message.kind);
            }
        }
    }
}
