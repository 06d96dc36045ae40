//! The first words of a message, which clients show in a message list (RFC 8970).

use crate::MimePart;
use crate::collation::is_invisible;
use crate::source::Source;
use crate::text::{self, TextKind};

/// RFC 8970 §3.3.
const PREVIEW_CHARS: usize = 200;
/// The most text that is examined.
const TEXT_BYTES_MAX: usize = 128 << 10;

/// Uses the first part with text that is not an attachment. Returns an empty string if there is none.
pub fn preview(root: &MimePart, source: &mut dyn Source) -> String {
    let is_inline = |part: &&MimePart| {
        part.mime
            .disposition
            .as_ref()
            .is_none_or(|disposition| !disposition.kind.eq_ignore_ascii_case(b"attachment"))
    };
    root.walk()
        .filter(is_inline)
        .map(|part| of_part(part, source))
        .find(|text| !text.is_empty())
        .unwrap_or_default()
}

/// Quoted text is used only if there is no other.
fn of_part(part: &MimePart, source: &mut dyn Source) -> String {
    let kind = &part.mime.content_type;
    if !kind.is("text", "html") && !kind.is("text", "plain") {
        return String::new();
    }

    let mut ordinary = String::new();
    let mut quoted = String::new();
    text::read(part, source, &mut |kind, piece| {
        match kind {
            TextKind::Ordinary => ordinary.push_str(piece),
            TextKind::Quoted if quoted.len() < TEXT_BYTES_MAX => quoted.push_str(piece),
            TextKind::Quoted | TextKind::Links => {}
        }
        ordinary.len() < TEXT_BYTES_MAX
    });

    let unquoted = first_words(ordinary.lines().filter(|line| !line.starts_with('>')));
    if unquoted.is_empty() { first_words(ordinary.lines().chain([quoted.as_str()])) } else { unquoted }
}

fn first_words<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let words =
        lines.flat_map(|line| line.split(|letter: char| letter.is_whitespace() || letter.is_control()));
    // Newsletters pad their first line with invisible characters.
    let words = words.map(|word| word.trim_matches(is_invisible)).filter(|word| !word.is_empty());
    words.flat_map(|word| std::iter::once(' ').chain(word.chars())).skip(1).take(PREVIEW_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Limits, parse};

    #[test]
    fn a_preview_has_the_first_words_that_a_reader_sees() {
        let image = format!("<img src=\"data:{}\">Hello", "A".repeat(150_000));
        for (kind, body) in [
            ("html", "<a title=\"Shop > Sale\" href=\"x\">Hello</a>"),
            ("html", &image),
            ("html", "<blockquote>Hello</blockquote>"),
            ("html", "<blockquote>Quoted</blockquote>&zwnj;&nbsp;Hello"),
            ("plain", "> Quoted\r\nHello"),
        ] {
            let wire = format!("Content-Type: text/{kind}\r\n\r\n{body}");
            let root = parse(wire.as_bytes(), &Limits::default()).root;
            assert_eq!(preview(&root, &mut wire.as_bytes()), "Hello", "{body:.40}");
        }
    }
}
