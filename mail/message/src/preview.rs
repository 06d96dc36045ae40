//! The first words of a message, which clients show in a message list (RFC 8970).

use crate::source::Source;
use crate::{MimePart, decode};

/// RFC 8970 §3.3.
const PREVIEW_CHARS: usize = 200;
/// The most text that is examined. HTML mail often starts with long style sheets.
const TEXT_BYTES_MAX: usize = 128 << 10;
/// HTML elements whose content is left out.
const HIDDEN: [&str; 5] = ["head", "title", "style", "script", "blockquote"];
/// HTML elements that do not separate words.
const INLINE: [&str; 8] = ["a", "b", "i", "u", "em", "font", "span", "strong"];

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

fn of_part(part: &MimePart, source: &mut dyn Source) -> String {
    let is_html = part.mime.content_type.is("text", "html");
    let mut text = String::new();
    if is_html || part.mime.content_type.is("text", "plain") {
        decode::text_of(part, source, &mut |piece| {
            text.push_str(piece);
            text.len() < TEXT_BYTES_MAX
        });
    }

    if is_html {
        return first_words(html_escape::decode_html_entities(&without_tags(&text)).lines());
    }
    let unquoted = first_words(text.lines().filter(|line| !line.starts_with('>')));
    if unquoted.is_empty() { first_words(text.lines()) } else { unquoted }
}

fn first_words<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    // Newsletters pad their first line with invisible characters.
    let is_padding =
        |letter: char| matches!(letter, '\u{ad}' | '\u{34f}' | '\u{200b}' | '\u{200c}' | '\u{feff}');
    let words =
        lines.flat_map(|line| line.split(|letter: char| letter.is_whitespace() || letter.is_control()));
    let words = words.map(|word| word.trim_matches(is_padding)).filter(|word| !word.is_empty());
    words.flat_map(|word| std::iter::once(' ').chain(word.chars())).skip(1).take(PREVIEW_CHARS).collect()
}

fn without_tags(mut html: &str) -> String {
    let mut text = String::new();
    let mut hidden = 0_usize;
    while !html.is_empty() {
        let (before, tag) = html.split_once('<').unwrap_or((html, ""));
        if hidden == 0 {
            text.push_str(before);
        }
        if !tag.starts_with(|first: char| first.is_ascii_alphabetic() || "/!?".contains(first)) {
            if hidden == 0 && !tag.is_empty() {
                text.push('<');
            }
            html = tag;
            continue;
        }

        html = tag.split_once(if tag.starts_with("!--") { "-->" } else { ">" }).map_or("", |(_, rest)| rest);
        let name = tag
            .trim_start_matches('/')
            .split(|letter: char| !letter.is_ascii_alphanumeric())
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();

        if HIDDEN.contains(&name.as_str()) {
            hidden = if tag.starts_with('/') { hidden.saturating_sub(1) } else { hidden + 1 };
        } else if name == "body" {
            hidden = 0;
        }
        if !INLINE.contains(&name.as_str()) {
            text.push(' ');
        }
    }
    text
}
