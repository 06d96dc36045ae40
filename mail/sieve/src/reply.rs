//! The messages that scripts write: answers of `vacation` (RFC 5230 §5) and notifications (RFC 5436 §2.7).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::address::{quoted, sendable};
use crate::outcome::{Key, Remembered};
use crate::{Delivery, date, text};

/// Octets of a text in one encoded word: with what stands around them fewer than 75 (RFC 2047 §2).
const WORD_BYTES: usize = 42;
/// Octets of a subject.
const SUBJECT_BYTES_MAX: usize = 900;
/// Messages that `References:` names.
const REFERENCES_MAX: usize = 20;

/// A message that a script wrote. It is sent as nobody's: `MAIL FROM:<>` (RFC 5230 §5.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Letter {
    pub to: String,
    /// Header and body, in wire form.
    pub message: Vec<u8>,
    /// Once it is sent.
    pub remembered: Option<Remembered>,
}

pub(crate) struct Draft {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) subject: String,
    /// What `Auto-Submitted:` says (RFC 3834 §5).
    pub(crate) kind: String,
    /// `Message-ID` and `References` of the message that is answered; may be empty.
    pub(crate) answers: Vec<u8>,
    pub(crate) references: Vec<u8>,
    /// The text begins with header fields.
    pub(crate) mime: bool,
    pub(crate) text: String,
    /// Makes the answer's own id unique.
    pub(crate) key: Key,
}

impl Draft {
    pub(crate) fn written(&self, delivery: Delivery<'_>) -> Vec<u8> {
        let Delivery { recipient, now, zone_minutes, host, .. } = delivery;
        // Hosts may have names that are nobody's outside; the user's domain is somebody's.
        let host = recipient.rsplit_once('@').map_or(host, |(_, domain)| domain);
        let id = u128::from_le_bytes(self.key.0);
        let mut message = format!(
            "Date: {}\r\nMessage-ID: <{id:x}.{now}@{host}>\r\nFrom: {}\r\nTo: <{}>\r\nSubject: {}\r\n",
            date::for_header(now, zone_minutes),
            from(&self.from),
            self.to,
            header_text(text::cut(&self.subject, SUBJECT_BYTES_MAX)),
        );
        let answered = ids(&self.answers).next();
        if let Some(id) = &answered {
            message.push_str(&format!("In-Reply-To: {id}\r\n"));
        }
        let mut references: Vec<String> = ids(&self.references).chain(answered).collect();
        references.drain(..references.len().saturating_sub(REFERENCES_MAX));
        if !references.is_empty() {
            message.push_str(&format!("References: {}\r\n", references.join("\r\n ")));
        }
        message.push_str(&format!("Auto-Submitted: {}\r\nMIME-Version: 1.0\r\n", self.kind));
        message.push_str(&self.body());
        if !message.ends_with("\r\n") {
            message.push_str("\r\n");
        }
        message.into_bytes()
    }

    fn body(&self) -> String {
        if self.mime {
            return self.text.clone();
        }
        let is_short = |line: &str| line.len() < 900;
        let (encoding, text) = if self.text.is_ascii() && self.text.lines().all(is_short) {
            ("7bit", self.text.clone())
        } else {
            let encoded = STANDARD.encode(&self.text);
            let lines: Vec<&str> =
                encoded.as_bytes().chunks(76).filter_map(|line| std::str::from_utf8(line).ok()).collect();
            ("base64", lines.join("\r\n"))
        };
        format!(
            "Content-Type: text/plain; charset=utf-8\r\nContent-Transfer-Encoding: {encoding}\r\n\r\n{text}"
        )
    }
}

/// Ids that can stand in a header, with their brackets.
fn ids(field: &[u8]) -> impl Iterator<Item = String> {
    let is_plain = |id: &Vec<u8>| id.len() < 900 && id.iter().all(u8::is_ascii_graphic);
    message::ids(field).filter(is_plain).map(|id| format!("<{}>", String::from_utf8_lossy(&id)))
}

/// An address with its name, if it has one.
fn from(text: &str) -> String {
    let address = sendable(text).unwrap_or_default();
    let list = message::addresses(text.as_bytes(), 1);
    let name = list.first().and_then(|address| address.name.as_deref()).map(message::decode::undeclared);
    match name.as_deref().map(printable) {
        Some(name) if name.is_ascii() => format!("{} <{address}>", quoted(&name)),
        Some(name) => format!("{} <{address}>", header_text(&name)),
        None => format!("<{address}>"),
    }
}

/// A text that ends no header field.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// A text as it stands in a header: as it is, or in encoded words (RFC 2047).
fn header_text(text: &str) -> String {
    let text = printable(text);
    let text = text.trim();
    if text.is_ascii() && !text.contains("=?") && text.len() < 900 {
        text.to_owned()
    } else {
        encoded_words(text)
    }
}

pub(crate) fn encoded_words(mut rest: &str) -> String {
    let mut words = Vec::new();
    while !rest.is_empty() {
        let part = text::cut(rest, WORD_BYTES);
        words.push(format!("=?utf-8?B?{}?=", STANDARD.encode(part)));
        rest = rest.get(part.len()..).unwrap_or_default();
    }
    words.join("\r\n ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draft() -> Draft {
        Draft {
            from: "Ada Ü <ada@example.org>".into(),
            to: "bob@example.org".into(),
            subject: "Fort\r\nBcc: x@example.org".into(),
            kind: "auto-replied".into(),
            answers: b"<1@example.org>".to_vec(),
            references: b"<0@example.org>".to_vec(),
            mime: false,
            text: "Grüße".into(),
            key: Key([1; 16]),
        }
    }

    #[test]
    fn an_answer_is_a_message_that_says_what_it_answers() {
        let wire = draft().written(Delivery {
            sender: "",
            recipient: "ada@example.org",
            delimiter: "+",
            now: 0,
            zone_minutes: 60,
            host: "mx",
            protected: &[],
        });
        let message = message::parse(&wire, &message::Limits::default());
        let header = String::from_utf8(message.root.header.of(&wire).to_vec()).unwrap();
        assert!(header.contains("\r\nSubject: Fort  Bcc: x@example.org\r\n"), "{header}");
        assert!(header.contains("\r\nReferences: <0@example.org>\r\n <1@example.org>\r\n"));
        assert!(header.contains("\r\nAuto-Submitted: auto-replied"));
        assert!(header.starts_with("Date: Thu, 01 Jan 1970 01:00:00 +0100\r\n"));
        let name = message.envelope.from[0].name.clone().unwrap();
        assert_eq!(message::words::decode(&name), "Ada Ü");
        assert!(message::search::Needle::new("grüße").is_in_body(&message.root, &mut wire.as_slice()));
    }

    #[test]
    fn long_subjects_come_back_whole() {
        let subject = "Übermäßig langer Betreff ".repeat(10);
        assert_eq!(message::words::decode(header_text(&subject).as_bytes()), subject.trim());
    }
}
