//! Turns the tokenizer's events into text.

use std::cell::Cell;
use std::convert::Infallible;

use html5gum::{Emitter, Error, State};

use crate::text::{TakeText, TextKind};

/// Text is passed on when there is this much.
const PIECE_BYTES: usize = 8 << 10;
/// The targets of further links in a part, and the descriptions of further images, are left out.
pub(super) const LINK_BYTES_MAX: usize = 256 << 10;
/// Longer than the name of any element or attribute that matters here.
const NAME_BYTES_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum TagKind {
    Start,
    SelfClosing,
    End,
}

pub(super) struct VisibleText<'a, 't> {
    take: &'a mut TakeText<'t>,
    is_wanted: &'a Cell<bool>,
    /// UTF-8, whose last character may be incomplete.
    text: Vec<u8>,
    links: Vec<u8>,
    has_text: bool,
    /// True if a space belongs before the next text.
    has_gap: bool,
    /// True within an element whose content is not shown.
    is_hidden: bool,
    quote_depth: u32,
    tag_kind: TagKind,
    tag: Vec<u8>,
    last_start_tag: Vec<u8>,
    /// Collected only for links and images.
    attribute: Vec<u8>,
}

/// Whether a browser sets the element apart from the text around it.
#[rustfmt::skip]
fn separates_words(tag: &[u8]) -> bool {
    matches!(
        tag,
        b"address" | b"article" | b"aside" | b"blockquote" | b"body" | b"br" | b"button" | b"caption" | b"center"
            | b"dd" | b"details" | b"div" | b"dl" | b"dt" | b"fieldset" | b"figcaption" | b"figure" | b"footer"
            | b"form" | b"h1" | b"h2" | b"h3" | b"h4" | b"h5" | b"h6" | b"header" | b"hr" | b"img" | b"input"
            | b"legend" | b"li" | b"main" | b"nav" | b"ol" | b"option" | b"p" | b"pre" | b"section" | b"select"
            | b"summary" | b"table" | b"td" | b"textarea" | b"th" | b"tr" | b"ul"
    )
}

fn push_within(buffer: &mut Vec<u8>, bytes: &[u8], bytes_max: usize) {
    let room = bytes_max.saturating_sub(buffer.len());
    buffer.extend_from_slice(&bytes[..bytes.len().min(room)]);
}

/// The text up to an incomplete last character.
fn complete(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes)
        .unwrap_or_else(|_| bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid()))
}

impl<'a, 't> VisibleText<'a, 't> {
    pub(super) fn new(take: &'a mut TakeText<'t>, is_wanted: &'a Cell<bool>) -> Self {
        Self {
            take,
            is_wanted,
            text: Vec::new(),
            links: Vec::new(),
            has_text: false,
            has_gap: false,
            is_hidden: false,
            quote_depth: 0,
            tag_kind: TagKind::Start,
            tag: Vec::new(),
            last_start_tag: Vec::new(),
            attribute: Vec::new(),
        }
    }

    fn flush(&mut self) {
        let kind = if self.quote_depth > 0 { TextKind::Quoted } else { TextKind::Ordinary };
        let text = complete(&self.text);
        if !text.is_empty() && self.is_wanted.get() {
            self.is_wanted.set((self.take)(kind, text));
        }

        let passed = text.len();
        self.text.drain(..passed);
    }

    fn set_quote_depth(&mut self, depth: u32) {
        if (depth == 0) != (self.quote_depth == 0) {
            self.flush();
        }
        self.quote_depth = depth;
    }

    fn init_tag(&mut self, kind: TagKind) {
        self.tag_kind = kind;
        self.tag.clear();
        self.attribute.clear();
    }

    /// Returns how the element's content is to be read, if it is not HTML.
    fn open_element(&mut self) -> Option<State> {
        let state = match self.tag.as_slice() {
            b"script" => State::ScriptData,
            b"style" => State::RawText,
            b"title" | b"textarea" => State::RcData,
            b"blockquote" => {
                self.set_quote_depth(self.quote_depth.saturating_add(1));
                return None;
            }
            _ => return None,
        };

        self.is_hidden = self.tag != b"textarea";
        self.last_start_tag.clone_from(&self.tag);
        Some(state)
    }

    fn is_in_searched_attribute(&self) -> bool {
        matches!((self.tag.as_slice(), self.attribute.as_slice()), (b"a", b"href") | (b"img", b"alt"))
    }

    fn close_element(&mut self) {
        self.is_hidden = false;
        if self.tag == b"blockquote" {
            self.set_quote_depth(self.quote_depth.saturating_sub(1));
        }
    }
}

impl Emitter for VisibleText<'_, '_> {
    type Token = Infallible;

    fn emit_string(&mut self, mut bytes: &[u8]) {
        if self.is_hidden {
            return;
        }

        while !bytes.is_empty() {
            let trimmed = bytes.trim_ascii_start();
            self.has_gap |= trimmed.len() < bytes.len();
            let word_len = trimmed.iter().position(u8::is_ascii_whitespace).unwrap_or(trimmed.len());
            if word_len > 0 {
                if std::mem::take(&mut self.has_gap) && self.has_text {
                    self.text.push(b' ');
                }
                self.text.extend_from_slice(&trimmed[..word_len]);
                self.has_text = true;
            }
            bytes = &trimmed[word_len..];
        }

        if self.text.len() >= PIECE_BYTES {
            self.flush();
        }
    }

    fn emit_eof(&mut self) {
        self.flush();
        if !self.links.is_empty() && self.is_wanted.get() {
            (self.take)(TextKind::Links, complete(&self.links));
        }
    }

    fn init_start_tag(&mut self) {
        self.init_tag(TagKind::Start);
    }

    fn init_end_tag(&mut self) {
        self.init_tag(TagKind::End);
    }

    fn push_tag_name(&mut self, bytes: &[u8]) {
        push_within(&mut self.tag, bytes, NAME_BYTES_MAX);
    }

    fn set_self_closing(&mut self) {
        if self.tag_kind == TagKind::Start {
            self.tag_kind = TagKind::SelfClosing;
        }
    }

    fn emit_current_tag(&mut self) -> Option<State> {
        self.has_gap |= separates_words(&self.tag);
        match self.tag_kind {
            TagKind::Start => return self.open_element(),
            TagKind::End => self.close_element(),
            // A browser would hide all that follows `<title/>`, but programs that write XHTML mean an empty element.
            TagKind::SelfClosing => {}
        }
        None
    }

    fn current_is_appropriate_end_tag_token(&mut self) -> bool {
        self.tag_kind == TagKind::End && self.tag == self.last_start_tag
    }

    fn init_attribute(&mut self) {
        self.attribute.clear();
    }

    fn push_attribute_name(&mut self, bytes: &[u8]) {
        if self.tag == b"a" || self.tag == b"img" {
            push_within(&mut self.attribute, bytes, NAME_BYTES_MAX);
        }
    }

    fn init_attribute_value(&mut self) {
        if self.is_in_searched_attribute() {
            push_within(&mut self.links, b" ", LINK_BYTES_MAX);
        }
    }

    fn push_attribute_value(&mut self, bytes: &[u8]) {
        if self.is_in_searched_attribute() {
            push_within(&mut self.links, bytes, LINK_BYTES_MAX);
        }
    }

    fn should_emit_errors(&mut self) -> bool {
        false
    }

    fn pop_token(&mut self) -> Option<Infallible> {
        None
    }

    // Errors, comments, declarations and processing instructions are not shown.
    fn emit_error(&mut self, _: Error) {}
    fn set_last_start_tag(&mut self, _: Option<&[u8]>) {}
    fn init_comment(&mut self) {}
    fn push_comment(&mut self, _: &[u8]) {}
    fn emit_current_comment(&mut self) {}
    fn init_doctype(&mut self) {}
    fn push_doctype_name(&mut self, _: &[u8]) {}
    fn set_doctype_public_identifier(&mut self, _: &[u8]) {}
    fn set_doctype_system_identifier(&mut self, _: &[u8]) {}
    fn push_doctype_public_identifier(&mut self, _: &[u8]) {}
    fn push_doctype_system_identifier(&mut self, _: &[u8]) {}
    fn set_force_quirks(&mut self) {}
    fn emit_current_doctype(&mut self) {}
    fn init_processing_instruction(&mut self) {}
    fn push_processing_instruction_target(&mut self, _: &[u8]) {}
    fn push_processing_instruction_data(&mut self, _: &[u8]) {}
    fn emit_current_processing_instruction(&mut self) {}
}
