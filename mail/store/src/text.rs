//! Normalizes the text files of Dovecot and Courier before parsing.
//!
//! Operators edit these files and copy them through other systems, which adds byte order marks and changes
//! line endings.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// DOS programs end a text file with it.
const CONTROL_Z: &[u8] = b"\x1a";

/// Returns the file without a byte order mark, converted from UTF-16 if the mark says so, and with LF line ends.
pub(crate) fn normalized(bytes: &[u8]) -> Cow<'_, [u8]> {
    let bytes = match Encoding::for_bom(bytes) {
        Some((encoding, _)) if encoding != UTF_8 => {
            Cow::Owned(encoding.decode(bytes).0.into_owned().into_bytes())
        }
        mark => {
            let bytes = &bytes[mark.map_or(0, |(_, length)| length)..];
            Cow::Borrowed(bytes.strip_suffix(CONTROL_Z).unwrap_or(bytes))
        }
    };
    if !bytes.contains(&b'\r') {
        return bytes;
    }
    // If the file contains LF, a CR is part of a line ending. Otherwise CR is the line ending.
    if bytes.contains(&b'\n') {
        bytes.iter().copied().filter(|byte| *byte != b'\r').collect()
    } else {
        bytes.iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte }).collect()
    }
}

/// Like [`normalized`], as a string. A line that is not UTF-8 is read as Latin-1.
pub(crate) fn decoded(bytes: &[u8]) -> String {
    let decode = |line| match std::str::from_utf8(line) {
        Ok(line) => Cow::Borrowed(line),
        Err(_) => line.iter().copied().map(char::from).collect(),
    };
    let bytes = normalized(bytes);
    bytes.split_inclusive(|byte| *byte == b'\n').map(decode).collect()
}

/// The same text as different editors save it.
#[cfg(test)]
pub(crate) fn variants(text: &str) -> Vec<Vec<u8>> {
    let crlf = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    let utf16 =
        [u16::to_le_bytes, u16::to_be_bytes].map(|bytes| marked.encode_utf16().flat_map(bytes).collect());
    let texts = [
        text.to_owned(),
        format!("\u{feff}{text}"),
        format!("{crlf}\x1a"),
        text.replace('\n', "\r"),
        text.replace('\n', "\r\r\n"),
        text.replace('\n', " \n"),
        text.replace('\n', "\t\r\n"),
        text.lines().map(|line| format!("  {line}\n")).collect(),
        format!("{text}\n \n"),
        marked,
        crlf,
    ];
    texts.into_iter().map(String::into_bytes).chain(utf16).collect()
}
