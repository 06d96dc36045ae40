//! Looks up mail charsets by name and decodes them incrementally.
//!
//! `encoding_rs` provides the web charsets. Mail also uses UTF-7 (from the `charset` crate), DOS code pages
//! (from `oem_cp`), UTF-32 and further ISO 2022 variants. Decoding never fails: invalid input becomes U+FFFD.

mod iso2022;

use encoding_rs::{
    BIG5, EUC_JP, EUC_KR, Encoding, GBK, ISO_2022_JP, SHIFT_JIS, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_874,
    WINDOWS_1252,
};
use iso2022::Iso2022;
use oem_cp::code_table::DECODING_TABLE_CP_MAP;

/// A charset that can be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charset(Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Web(&'static Encoding),
    /// The number of the code page.
    Dos(u16),
    Iso2022(Iso2022),
    Utf7,
    /// The byte order is detected from the start of the text.
    Utf16,
    /// If `big_endian` is `None`, the byte order is detected from the start of the text.
    Utf32 {
        big_endian: Option<bool>,
    },
}

impl Charset {
    /// Looks a name up. Case, surrounding quotes and a language suffix (RFC 2231 §5) are ignored.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let name = name.split(|&byte| byte == b'*').next().unwrap_or_default();
        let name = std::str::from_utf8(name).ok()?.trim_matches(|c: char| !c.is_ascii_alphanumeric());
        if name.eq_ignore_ascii_case("utf-8") {
            return Some(Self(Kind::Web(UTF_8)));
        }

        let key = name.replace(['-', '_'], "").to_ascii_lowercase();
        let kind = match key.as_str() {
            // 8-bit text that is labelled ASCII is more often UTF-8 than Latin-1.
            "usascii" | "ascii" => Kind::Web(UTF_8),
            "utf7" => Kind::Utf7,
            "utf16" | "ucs2" | "iso10646ucs2" | "unicode" | "csunicode" => Kind::Utf16,
            "utf16be" | "ucs2be" => Kind::Web(UTF_16BE),
            "utf16le" | "ucs2le" => Kind::Web(UTF_16LE),
            "utf32" | "ucs4" | "iso10646ucs4" => Kind::Utf32 { big_endian: None },
            "utf32be" | "ucs4be" => Kind::Utf32 { big_endian: Some(true) },
            "utf32le" | "ucs4le" => Kind::Utf32 { big_endian: Some(false) },
            "iso2022kr" | "csiso2022kr" => Kind::Iso2022(Iso2022::KOREAN),
            "iso2022jp1" | "iso2022jp2" | "iso2022jp3" | "csiso2022jp2" => Kind::Iso2022(Iso2022::JAPANESE),
            "eucjp" | "eucjpms" | "ujis" => Kind::Web(EUC_JP),
            "euckr" | "uhc" => Kind::Web(EUC_KR),
            "latin9" => labelled("iso-8859-15")?,
            _ => labelled(name).or_else(|| labelled(&key)).or_else(|| code_page(&key))?,
        };
        Some(Self(kind))
    }

    /// Returns whether an encoded word with these octets needs a fresh decoder, instead of continuing the
    /// previous word.
    pub(crate) fn restarts_at(self, octets: &[u8]) -> bool {
        match self.0 {
            // A UTF-7 base64 run ends with its encoded word.
            Kind::Utf7 => true,
            Kind::Utf16 | Kind::Utf32 { .. } => {
                matches!(octets, [0xfe, 0xff, ..] | [0xff, 0xfe, ..] | [0, 0, 0xfe, 0xff, ..])
            }
            Kind::Web(_) | Kind::Dos(_) | Kind::Iso2022(_) => false,
        }
    }

    pub(crate) fn decode(self, bytes: &[u8]) -> String {
        let mut text = CharsetDecoder::new(self);
        text.push(bytes, true);
        text.piece
    }
}

fn labelled(label: &str) -> Option<Kind> {
    let found = ::charset::Charset::for_label_no_replacement(label.as_bytes())?;
    if found == ::charset::UTF_7 {
        return Some(Kind::Utf7);
    }
    let encoding = Encoding::for_label(found.name().as_bytes())?;
    // The `encoding_rs` decoder rejects two consecutive escape sequences, which adjacent encoded words always
    // produce.
    Some(if encoding == ISO_2022_JP { Kind::Iso2022(Iso2022::JAPANESE) } else { Kind::Web(encoding) })
}

/// Reads names such as `cp932`, `ibm850` and `windows949`.
fn code_page(key: &str) -> Option<Kind> {
    let key = key.strip_prefix('x').unwrap_or(key);
    let prefixes = ["cp", "ibm", "csibm", "ms", "windows", "win", "dos", ""];
    let number: u16 = prefixes.iter().find_map(|prefix| key.strip_prefix(prefix)?.parse().ok())?;
    Some(match number {
        874 => Kind::Web(WINDOWS_874),
        932 => Kind::Web(SHIFT_JIS),
        936 => Kind::Web(GBK),
        949 => Kind::Web(EUC_KR),
        950 => Kind::Web(BIG5),
        1250..=1258 => labelled(&format!("windows-{number}"))?,
        50220..=50222 => Kind::Iso2022(Iso2022::JAPANESE),
        51932 => Kind::Web(EUC_JP),
        _ => DECODING_TABLE_CP_MAP.contains_key(&number).then_some(Kind::Dos(number))?,
    })
}

/// Returns the charset with this name. US-ASCII and unknown names are treated as UTF-8.
pub fn charset(name: &[u8]) -> Charset {
    Charset::named(name).unwrap_or(Charset(Kind::Web(UTF_8)))
}

/// Returns whether the named charset is supported.
pub fn knows_charset(name: &[u8]) -> bool {
    Charset::named(name).is_some()
}

/// Decodes a short text.
pub fn to_text(charset_name: &[u8], bytes: &[u8]) -> String {
    charset(charset_name).decode(bytes)
}

/// Decodes text that has no declared charset: as UTF-8 if it is valid, and otherwise as Windows-1252, which
/// suits most old mail.
pub fn undeclared(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => WINDOWS_1252.decode_without_bom_handling(bytes).0.into_owned(),
    }
}

/// An incremental charset decoder. It strips a byte order mark.
pub struct CharsetDecoder {
    kind: Kind,
    /// Created on the first input after `kind` becomes `Web`.
    decoder: Option<encoding_rs::Decoder>,
    /// Input that cannot be decoded until more follows.
    pending: Vec<u8>,
    piece: String,
}

impl CharsetDecoder {
    pub fn new(charset: Charset) -> Self {
        Self { kind: charset.0, decoder: None, pending: Vec::new(), piece: String::new() }
    }

    /// Decodes the next chunk. If `last` is set, an incomplete final character becomes U+FFFD.
    pub fn push(&mut self, bytes: &[u8], last: bool) -> &str {
        self.piece.clear();
        if let Kind::Web(encoding) = self.kind {
            self.web(encoding, bytes, last);
            return &self.piece;
        }

        let mut input = std::mem::take(&mut self.pending);
        input.extend_from_slice(bytes);
        let used = self.decode(&input, bytes.len(), last);
        input.drain(..used);

        if last && !input.is_empty() {
            self.piece.push(char::REPLACEMENT_CHARACTER);
        }
        self.pending = input;
        &self.piece
    }

    /// Decodes `input`, of which the last `fresh` octets are new. Returns how many octets it consumed.
    fn decode(&mut self, input: &[u8], fresh: usize, last: bool) -> usize {
        match &mut self.kind {
            &mut Kind::Web(encoding) => self.web(encoding, input, last),
            Kind::Dos(number) => {
                let table = DECODING_TABLE_CP_MAP.get(number);
                self.piece.extend(table.map(|table| table.decode_string_lossy(input)));
            }
            Kind::Iso2022(state) => return state.decode(input, &mut self.piece),
            Kind::Utf7 => {
                // Any non-base64 octet ends a base64 run, so it is safe to split after one.
                let in_run = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
                let open = input.iter().rev().take(fresh).take_while(in_run).count();
                let used = match open {
                    _ if last => input.len(),
                    _ if open == fresh => 0,
                    _ => input.len() - open,
                };
                self.piece.push_str(&::charset::UTF_7.decode_without_bom_handling(&input[..used]).0);
                return used;
            }
            Kind::Utf16 => {
                // The byte order mark decides (RFC 2781 §4.3). Without one, a leading zero octet means big-endian.
                self.kind = match input {
                    [] | [_] => return 0,
                    [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Kind::Web(UTF_16BE),
                    _ => Kind::Web(UTF_16LE),
                };
                return self.decode(input, fresh, last);
            }
            Kind::Utf32 { big_endian } => {
                let (units, rest) = input.as_chunks::<4>();
                for &unit in units {
                    let is_big = *big_endian.get_or_insert(unit.starts_with(&[0, 0]));
                    let value = if is_big { u32::from_be_bytes(unit) } else { u32::from_le_bytes(unit) };
                    let character = char::from_u32(value).unwrap_or(char::REPLACEMENT_CHARACTER);
                    if character != '\u{feff}' {
                        self.piece.push(character);
                    }
                }
                return input.len() - rest.len();
            }
        }

        input.len()
    }

    fn web(&mut self, encoding: &'static Encoding, bytes: &[u8], last: bool) {
        let decoder = self.decoder.get_or_insert_with(|| encoding.new_decoder_with_bom_removal());
        self.piece.reserve(decoder.max_utf8_buffer_length(bytes.len()).unwrap_or(bytes.len()));
        // The buffer has the worst-case capacity that the decoder reported, so one call consumes all input.
        let (_, read, _) = decoder.decode_to_string(bytes, &mut self.piece, last);
        debug_assert_eq!(read, bytes.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLES: &[(&str, &[u8], &str)] = &[
        ("cp932", b"\x97\x5c\x92\xe8\x95\x5c", "予定表"),
        ("CP949", b"\x8cc\xb9\xe6", "똠방"),
        ("cp936", b"\xb1\xa8\xb8\xe6", "报告"),
        ("cp950", b"\xb3\xf8\xa7i", "報告"),
        ("cp874", b"\xe4\xb7\xc2", "ไทย"),
        ("ibm437", b"se\xa4or", "señor"),
        ("ibm850", b"S\x9bren", "Søren"),
        ("cp-850", b"S\x9bren", "Søren"),
        ("cp852", b"\x9d\xa2d\xab", "Łódź"),
        ("utf-7", b"1 +- 1 +AD0 tv+AOU, +ZeVnLA-", "1 + 1 = två, 日本"),
        ("utf-16", b"\xff\xfet\x00v\x00\xe5\x00", "två"),
        ("utf-32", b"\xff\xfe\x00\x00t\x00\x00\x00v\x00\x00\x00\xe5\x00\x00\x00", "två"),
        ("utf-32be", b"\x00\x00\x00t\x00\x00\x00v\x00\x00\x00\xe5", "två"),
        ("iso-2022-kr", b"\x1b$)C\x0e@OA$\x0f a", "일정 a"),
        ("iso-2022-jp-2", b"\x1b$(D+1\x1b$BM=\x1b$(CGQ\x1b$A<r\x1b(B", "é予한简"),
        ("'ISO-8859-1'", b"caf\xe9", "café"),
        ("utf-8*de", b"\xef\xbb\xbf\xe2\x82\xac", "€"),
        ("utf-8", b"a\xe2", "a\u{fffd}"),
        ("utf-16", b"\xfe\xff\x00\xe4\xd8\x3d\xde\x00", "ä😀"),
        ("utf-16", b"\x00a\x00b", "ab"),
        ("utf-16", b"a\x00b\x00", "ab"),
        ("utf-32", b"\x00\x00\xfe\xff\x00\x01\xf6\x00\x00", "😀\u{fffd}"),
        ("iso-2022-kr", b"\x0eGQ\x0f", "한"),
        ("iso-2022-jp", b"\x1b$B$3\x1b(B\x1b$B$s\x1b(I1\x1b(J\\", "こんｱ¥"),
        ("iso-2022-jp", b"\x1b$B$\r\n\x1b(Bx\x1bx\xe4\x1b$", "\u{fffd}\r\nx\u{fffd}x\u{fffd}\u{fffd}"),
        ("iso-2022-jp-2", b"\x1b.A\x1bNd\x1b.F\x1bNa", "äα"),
    ];

    #[test]
    fn every_charset_decodes_with_any_chunk_size() {
        for (name, bytes, expected) in SAMPLES {
            assert!(knows_charset(name.as_bytes()), "{name}");
            assert_eq!(to_text(name.as_bytes(), bytes), *expected, "{name}");
            for size in 1..bytes.len() {
                let mut text = CharsetDecoder::new(charset(name.as_bytes()));
                let mut all = String::new();
                bytes.chunks(size).for_each(|piece| all.push_str(text.push(piece, false)));
                assert_eq!(all + text.push(b"", true), *expected, "{name} in pieces of {size}");
            }
        }
    }

    #[test]
    fn unknown_charsets_are_read_as_utf_8_and_undeclared_ones_also_as_latin_1() {
        for name in ["", "cp1", "klingon", "hz-gb-2312"] {
            assert!(!knows_charset(name.as_bytes()), "{name}");
            assert_eq!(to_text(name.as_bytes(), "é".as_bytes()), "é");
        }
        assert_eq!(undeclared(b"\xe9"), "é");
    }
}
