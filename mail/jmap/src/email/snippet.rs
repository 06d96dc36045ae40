//! `SearchSnippet/get`: the subject and a piece of the body, as HTML in which the filter's words are marked.

use std::ops::Range;

use account::reader::query::Query;
use message::collation::folded;
use serde::Deserialize;
use serde_json::{Value, json};

use super::body::{is_html, leaves, parse_message, text_of};
use super::budget::{Budget, Caller};
use super::filter::EmailCondition;
use super::get::unless_gone;
use super::header;
use crate::blob::read_message;
use crate::standard::filter::Filter;
use crate::{Account, Result, Work};

/// RFC 8621 §5.
const PREVIEW_BYTES_MAX: usize = 255;
/// How much text comes before the first match.
const CONTEXT_BYTES: usize = 40;
/// A match beyond this much of a part is not shown.
const TEXT_BYTES_MAX: usize = 256 << 10;
const OPEN: &str = "<mark>";
const CLOSE: &str = "</mark>";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Arguments {
    filter: Option<Value>,
    email_ids: Vec<String>,
}

/// The words that a filter looks for, folded.
#[derive(Default)]
struct Words {
    subject: Vec<String>,
    body: Vec<String>,
}

impl Words {
    fn add_filter(&mut self, filter: &Filter<EmailCondition>) {
        if let Filter::And(parts) | Filter::Or(parts) = filter {
            parts.iter().for_each(|part| self.add_filter(part));
        } else if let Filter::Condition(EmailCondition::Content(query)) = filter {
            self.add_query(query);
        }
    }

    fn add_query(&mut self, query: &Query) {
        if let Query::And(parts) | Query::Or(parts) = query {
            parts.iter().for_each(|part| self.add_query(part));
        } else if let Query::Body(word) = query {
            self.body.push(folded(word));
        } else if let Query::Header { name, contains } = query
            && name.eq_ignore_ascii_case("subject")
        {
            self.subject.push(folded(contains));
        }
    }

    fn snippet(&self, id: &str, wire: &[u8]) -> Value {
        let root = parse_message(wire);
        let subject = header::subject(root.header.of(wire));
        let in_subject = find(&subject, &self.subject);

        let texts = leaves(&root)
            .into_iter()
            .filter(|part| !self.body.is_empty() && part.mime.content_type.is_kind("text"));
        let mut texts = texts.map(|part| {
            let text = text_of(part, wire);
            let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
            let visible = if is_html(part) { &message::html::visible_text(text) } else { text };
            visible.split_whitespace().collect::<Vec<_>>().join(" ")
        });
        let preview = texts.find_map(|text| {
            let matches = find(&text, &self.body);
            let start = text.ceil_char_boundary(matches.first()?.start.saturating_sub(CONTEXT_BYTES));
            Some(marked(&text, start, &matches, PREVIEW_BYTES_MAX))
        });

        let subject = (!in_subject.is_empty()).then(|| marked(&subject, 0, &in_subject, usize::MAX));
        json!({ "emailId": id, "subject": subject, "preview": preview })
    }
}

/// Where the words are in the text, ascending by start.
fn find(text: &str, words: &[String]) -> Vec<Range<usize>> {
    let mut searched = String::new();
    // For each byte of `searched`, the position of the letter that it comes from.
    let mut origins = Vec::new();
    for (position, letter) in text.char_indices() {
        match letter {
            _ if letter.is_ascii() => searched.push(letter.to_ascii_uppercase()),
            _ => searched.push_str(&folded(letter.encode_utf8(&mut [0; 4]))),
        }
        origins.resize(searched.len(), position);
    }

    let found = words
        .iter()
        .filter(|word| !word.is_empty())
        .flat_map(|word| searched.match_indices(word.as_str()).take(PREVIEW_BYTES_MAX));
    let range =
        |(at, word): (usize, &str)| origins[at]..text.ceil_char_boundary(origins[at + word.len() - 1] + 1);
    let mut ranges: Vec<Range<usize>> = found.map(range).collect();
    ranges.sort_by_key(|range| range.start);
    ranges
}

fn marked(text: &str, start: usize, matches: &[Range<usize>], bytes_max: usize) -> String {
    let mut html = String::new();
    let mut is_open = false;
    let mut matches = matches.iter().peekable();
    let mut marked_until = 0;
    for (offset, letter) in text[start..].char_indices() {
        while let Some(range) = matches.next_if(|range| range.start <= start + offset) {
            marked_until = marked_until.max(range.end);
        }

        let is_match = start + offset < marked_until;
        let mut piece = String::new();
        if is_match != is_open {
            piece.push_str(if is_match { OPEN } else { CLOSE });
        }
        match letter {
            '&' => piece.push_str("&amp;"),
            '<' => piece.push_str("&lt;"),
            '>' => piece.push_str("&gt;"),
            _ => piece.push(letter),
        }

        if html.len() + piece.len() + CLOSE.len() > bytes_max {
            break;
        }
        html.push_str(&piece);
        is_open = is_match;
    }
    html + if is_open { CLOSE } else { "" }
}

impl Account {
    pub(crate) async fn get_snippets(&self, arguments: Arguments) -> Result<Value> {
        let mut words = Words::default();
        words.add_filter(&Filter::parse(arguments.filter.as_ref())?);
        let selection = self.select(Some(self.distinct_ids(&arguments.email_ids)?)).await?;
        let caller = Caller::of(self);
        let budget = Budget::of(&caller);

        self.blocking(Work::Read(selection.bytes()), move |host| {
            let mut list = Vec::new();
            let mut not_found = Vec::new();
            for id in selection.ids {
                let wanted = crate::standard::email_id(&id);
                let Some(one) = selection.found.iter().find(|one| Some(one.id) == wanted) else {
                    not_found.push(id);
                    continue;
                };
                let wire = unless_gone(read_message(&host.reader()?, one.mailbox, &one.message))?;
                list.push(budget.charge(words.snippet(&id, &wire.unwrap_or_default()))?);
            }
            Ok(json!({ "list": list, "notFound": (!not_found.is_empty()).then_some(not_found) }))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_are_marked_in_any_case_and_the_rest_is_escaped() {
        let words = Words { subject: vec![folded("grün")], body: vec![folded("b c")] };
        let wire = format!("Subject: <GRÜN> & co\r\n\r\n{} B\r\nc {}", "x".repeat(500), "<".repeat(500));
        let snippet = words.snippet("id", wire.as_bytes());

        assert_eq!(snippet["subject"], "&lt;<mark>GRÜN</mark>&gt; &amp; co");
        let preview = snippet["preview"].as_str().unwrap();
        assert!(preview.contains("x <mark>B c</mark> &lt;") && preview.ends_with("&lt;"), "{preview}");
        assert!(preview.len() <= PREVIEW_BYTES_MAX);
    }
}
