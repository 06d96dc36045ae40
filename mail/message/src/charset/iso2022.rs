//! The 7-bit ISO 2022 charsets: ISO-2022-JP (RFC 1468), ISO-2022-JP-2 (RFC 1554) and ISO-2022-KR (RFC 1557).
//!
//! Escape sequences switch between character sets. Each set is also part of an 8-bit charset, with the high bit set, so
//! this module only tracks the switches and leaves the tables to `encoding_rs`.

use encoding_rs::{EUC_JP, EUC_KR, Encoding, GBK, ISO_8859_7, SHIFT_JIS, WINDOWS_1252};

const ESCAPE: u8 = 0x1b;
const SHIFT_OUT: u8 = 0x0e;
const SHIFT_IN: u8 = 0x0f;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Set {
    Ascii,
    /// JIS X 0201: ASCII with a yen sign and an overline.
    Roman,
    Katakana,
    Jis0208,
    Jis0212,
    Gb2312,
    Ksc5601,
}

/// The state of a decoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Iso2022 {
    normal: Set,
    /// The character set in effect between SO and SI.
    shifted: Set,
    is_shifted: bool,
    /// The charset of the single octet after `ESC N`.
    single: Option<&'static Encoding>,
}

impl Iso2022 {
    pub(super) const JAPANESE: Self =
        Self { normal: Set::Ascii, shifted: Set::Katakana, is_shifted: false, single: None };
    pub(super) const KOREAN: Self = Self { shifted: Set::Ksc5601, ..Self::JAPANESE };

    /// Returns how many octets it consumed. The rest is an incomplete character or escape sequence.
    pub(super) fn decode(&mut self, input: &[u8], out: &mut String) -> usize {
        let mut at = 0;
        while let Some(used) = self.step(&input[at..], out) {
            at += used;
        }
        at
    }

    /// Consumes one control character, escape sequence or run of characters. Returns `None` if more input is
    /// needed.
    fn step(&mut self, input: &[u8], out: &mut String) -> Option<usize> {
        match *input.first()? {
            ESCAPE => return self.escape(input, out),
            SHIFT_OUT => self.is_shifted = true,
            SHIFT_IN => self.is_shifted = false,
            b'!'..=b'~' => return self.characters(input, out),
            0x80.. => out.push(char::REPLACEMENT_CHARACTER),
            other => out.push(char::from(other)),
        }
        Some(1)
    }

    fn escape(&mut self, input: &[u8], out: &mut String) -> Option<usize> {
        let intermediates = input[1..].iter().take(2).take_while(|byte| b"$().N".contains(byte)).count();
        let len = if input.get(1) == Some(&b'N') { 3 } else { intermediates + 2 };

        match input.get(1..len)? {
            b"(B" => self.normal = Set::Ascii,
            b"(J" => self.normal = Set::Roman,
            b"(I" => self.normal = Set::Katakana,
            // The first plane of JIS X 0213 extends JIS X 0208.
            b"$@" | b"$B" | b"$(O" | b"$(Q" => self.normal = Set::Jis0208,
            b"$(D" => self.normal = Set::Jis0212,
            b"$A" => self.normal = Set::Gb2312,
            b"$(C" => self.normal = Set::Ksc5601,
            b"$)C" => self.shifted = Set::Ksc5601,
            b".A" => self.single = Some(WINDOWS_1252),
            b".F" => self.single = Some(ISO_8859_7),
            [b'N', byte] => {
                out.push_str(
                    &self.single.unwrap_or(WINDOWS_1252).decode_without_bom_handling(&[byte | 0x80]).0,
                );
            }
            _ => {
                out.push(char::REPLACEMENT_CHARACTER);
                return Some(1);
            }
        }
        Some(len)
    }

    fn characters(&self, input: &[u8], out: &mut String) -> Option<usize> {
        let run = &input[..input.iter().take_while(|byte| byte.is_ascii_graphic()).count()];
        let set = if self.is_shifted { self.shifted } else { self.normal };
        let (encoding, prefix, width) = match set {
            Set::Ascii | Set::Roman => {
                out.extend(run.iter().map(|&byte| match (set, byte) {
                    (Set::Roman, b'\\') => '¥',
                    (Set::Roman, b'~') => '‾',
                    _ => char::from(byte),
                }));
                return Some(run.len());
            }
            Set::Katakana => (SHIFT_JIS, None, 1),
            Set::Jis0208 => (EUC_JP, None, 2),
            Set::Jis0212 => (EUC_JP, Some(0x8f), 2),
            Set::Gb2312 => (GBK, None, 2),
            Set::Ksc5601 => (EUC_KR, None, 2),
        };
        if input.len() < width {
            return None;
        }

        // Half a character followed by a control character decodes to U+FFFD.
        let run = if run.len() < width { run } else { &run[..run.len() - run.len() % width] };
        let mut octets = Vec::with_capacity(run.len());
        for character in run.chunks(width) {
            octets.extend(prefix.into_iter().chain(character.iter().map(|byte| byte | 0x80)));
        }
        out.push_str(&encoding.decode_without_bom_handling(&octets).0);
        Some(run.len())
    }
}
