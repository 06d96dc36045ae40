//! Copies the stored data that a CATENATE URL names into the message being appended (RFC 4469, RFC 5550 §5.7).
//!
//! A URL is resolved in this session's snapshot, so it reaches only mail that the user may read.

use account::{Fields, MessageView};
use codec::imap::url::MessageUrl;
use codec::imap::{Code, MailboxNaming, NameEncoding, Tag};
use message::Span;
use model::MailboxId;

use super::append::Append;
use super::fetch_line::{clip, is_filtered, section_kind};
use super::{CommandState, Imap, TaggedReply, no};
use crate::{Description, Read, ReadReply};

/// Bytes per read.
const CHUNK: u64 = 64 * 1024;

pub(super) struct UrlPart {
    text: Vec<u8>,
    url: MessageUrl,
    mailbox: MailboxId,
    message: MessageView,
    /// The range that remains to be copied, once the section is located.
    rest: Option<Span>,
}

impl UrlPart {
    /// Returns `None` when the part is complete.
    pub(super) fn next_read(&self) -> Option<Read> {
        let mailbox = self.mailbox;
        let message = self.message.clone();
        let Some(rest) = self.rest else {
            return Some(Read::Describe { mailbox, messages: vec![message], fields: Fields::PARTS });
        };
        (rest.len > 0).then(|| Read::Octets {
            mailbox,
            message,
            offset: rest.offset,
            length: rest.len.min(CHUNK) as u32,
        })
    }

    fn locate(&self, description: &Description) -> Option<Span> {
        let MessageUrl { section, partial, .. } = &self.url;
        Some(clip(
            message::section::span(description.parts.as_ref()?, &section.part, section_kind(section))?,
            *partial,
        ))
    }
}

impl Imap {
    pub(super) fn begin_url(&mut self, tag: Tag, name: &'static str, mut append: Box<Append>, text: Vec<u8>) {
        append.url = self.resolve_url(&text);
        if append.url.is_none() {
            return self.abandon_append(&tag, &append, bad_url(text));
        }
        self.suspend(tag, name, CommandState::Append(append));
    }

    fn resolve_url(&self, text: &[u8]) -> Option<UrlPart> {
        let url = MessageUrl::parse(text).filter(|url| !is_filtered(&url.section))?;
        let view = match &url.mailbox {
            Some(name) => self.view_of(
                &name.name(MailboxNaming { encoding: NameEncoding::Utf8, ..self.options.names }).ok()?,
            )?,
            None => self.latest()?,
        };
        if url.uid_validity.is_some_and(|wanted| wanted != view.uid_validity) {
            return None;
        }

        let message = view.by_uid(url.uid)?;
        Some(UrlPart { text: text.to_vec(), url, mailbox: view.id, message, rest: None })
    }

    pub(super) fn url_answered(
        &mut self,
        tag: Tag,
        name: &'static str,
        mut append: Box<Append>,
        answer: ReadReply,
    ) {
        let Some(part) = &mut append.url else { return };
        if let ReadReply::Described(described) = &answer
            && let [Ok(description)] = &described[..]
            && let Some(span) = part.locate(description)
        {
            part.rest = Some(span);
            self.suspend(tag, name, CommandState::Append(append));
        } else if let ReadReply::Octets(Ok(octets)) = answer
            && !octets.is_empty()
        {
            part.rest = part.rest.map(|rest| rest.after(octets.len()));
            self.spool_octets(tag, name, append, octets);
        } else {
            let ending = bad_url(part.text.clone());
            self.abandon_append(&tag, &append, ending);
        }
    }
}

fn bad_url(text: Vec<u8>) -> TaggedReply {
    no(Code::BadUrl(text), "The URL names no readable message or section in the account of the destination")
}
