//! The visible text of HTML, by the tokenizer of the HTML standard.
//!
//! Entities are decoded, and each run of white space and block elements becomes one space. Style sheets are not
//! applied, so text that they hide is included.
//!
//! Invariant: memory does not grow with the input.

mod input;
mod visible;
mod word_filter;

use std::cell::Cell;

use html5gum::Tokenizer;

use crate::text::{TakeText, TextKind};
use input::{Fill, HtmlInput};
use visible::VisibleText;
pub(crate) use word_filter::WordFilter;

pub(crate) fn read(fill: &mut Fill<'_>, take: &mut TakeText<'_>) {
    let is_wanted = Cell::new(true);
    let input = HtmlInput::new(fill, &is_wanted);
    let Ok(()) = Tokenizer::new_with_emitter(input, VisibleText::new(take, &is_wanted)).finish();
}

/// The text of a whole document, without the targets of its links.
pub fn visible_text(html: &str) -> String {
    let mut rest = Some(html);
    let mut fill = |buffer: &mut Vec<u8>| rest.take().map(|html| buffer.extend(html.as_bytes())).is_some();

    let mut text = String::new();
    read(&mut fill, &mut |kind, piece| {
        if kind != TextKind::Links {
            text.push_str(piece);
        }
        true
    });
    text.replace('\u{a0}', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `html` in steps of `step` octets.
    fn pieces(html: &str, step: usize) -> Vec<(TextKind, String)> {
        let mut chunks = html.as_bytes().chunks(step);
        let mut fill = |buffer: &mut Vec<u8>| chunks.next().map(|chunk| buffer.extend(chunk)).is_some();
        let mut pieces = Vec::new();
        read(&mut fill, &mut |kind, piece| {
            pieces.push((kind, piece.to_owned()));
            true
        });
        pieces
    }

    fn joined(html: &str, step: usize) -> String {
        pieces(html, step).into_iter().map(|(_, piece)| piece).collect()
    }

    #[test]
    fn only_visible_text_is_kept() {
        for (html, text) in [
            ("hello <b>wor</b>ld", "hello world"),
            ("<p>one</p>\r\n  <P>two<br/>three<td>four</td> ", "one two three four"),
            ("<title>t</title><style>p { }</style>a<SCRIPT>x</y></Script >b<!-- c > -->d", "abd"),
            ("<title/>a<o:p>b</o:p>", "ab"),
            ("<a title=\"Shop > Sale\" href='x'>Hello</a>", "Hello"),
            ("1 < 2 &amp; &uuml;&#65;&#x42;&euro;&#150;&nbsp;&auml &nope; &", "1 < 2 & üAB€– ä &nope; &"),
            ("<textarea><b></textarea>", "<b>"),
            ("<é a<", "<é a<"),
            ("a<b", "a"),
            ("<script>x", ""),
        ] {
            assert_eq!(visible_text(html), text, "{html}");
            assert_eq!(joined(html, 1), joined(html, 1000), "{html}");
        }
    }

    #[test]
    fn quotations_are_marked_and_links_come_last() {
        let html = "a<blockquote>b<blockquote>c</blockquote>d</blockquote>e <a href=\"x?a&amp;b\">f</a> g";
        let expected = [
            (TextKind::Ordinary, "a"),
            (TextKind::Quoted, " b c d"),
            (TextKind::Ordinary, " e f g"),
            (TextKind::Links, " x?a&b"),
        ];
        assert_eq!(pieces(html, 1000), expected.map(|(kind, text)| (kind, text.to_owned())));
    }

    #[test]
    fn no_construct_of_any_length_is_collected() {
        for start in
            ["", "<", "<a href=\"", "<a ", "<!--", "<?", "<!doctype ", "<textarea></", "<script><!--<", "&"]
        {
            for letter in ["x", "é"] {
                let html = start.to_owned() + &letter.repeat(400_000);
                let longest = pieces(&html, 8192).iter().map(|(_, piece)| piece.len()).max().unwrap_or(0);
                assert!(longest <= visible::LINK_BYTES_MAX, "{start}{letter}: {longest}");
            }
        }
        assert!(joined(&"é<é".repeat(20_000), 4097) == "é<é".repeat(20_000));
    }

    #[test]
    fn reading_stops_when_no_more_text_is_wanted() {
        let mut fills = 0;
        let mut fill = |buffer: &mut Vec<u8>| {
            buffer.extend([b'x'; 8192]);
            fills += 1;
            true
        };
        read(&mut fill, &mut |_, _| false);
        assert!(fills < 5, "{fills}");
    }
}
