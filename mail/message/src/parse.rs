//! Builds the MIME tree in a single pass over the lines of a message.
//!
//! Unfinished parts are kept on a stack, so the parser does not recurse. A delimiter of any open multipart
//! closes all parts nested in it. As in Dovecot, a delimiter only has to be a prefix of the line, and the
//! longest match wins. Outer delimiters are also recognized inside headers (RFC 2046 §5.1.2).

use memchr::memchr_iter;

use crate::mime::{ContentType, MimeBuilder};
use crate::source::{PIECE_BYTES_MIN, Source};
use crate::{Content, Envelope, Limits, Message, Mime, MimePart, Span, footprint, header};

/// Parses a message in wire form. Never fails, even for malformed mail.
pub fn parse(mut wire: &[u8], limits: &Limits) -> Message {
    parse_source(&mut wire, limits)
}

/// Like [`parse`], but reads the message sequentially from `source`. Only one header is buffered at a time.
pub fn parse_source(source: &mut dyn Source, limits: &Limits) -> Message {
    let mut parser = Parser {
        source,
        limits,
        position: LinePosition::default(),
        line_end: LinePosition::default(),
        stack: Vec::new(),
        watched: 0,
        parts: 0,
        tree_bytes: 0,
    };
    parser.open(ContentType::text_plain());
    parser.read_lines();

    let end = parser.position;
    parser.close_above(0, end);
    let (envelope, root) = match parser.stack.pop() {
        Some(open) => open.close(end).0,
        None => unreachable!("the root is opened first and closed here"),
    };
    Message { envelope: envelope.unwrap_or_default(), root }
}

/// An offset in the message and the number of line endings before it.
#[derive(Clone, Copy, Default)]
struct LinePosition {
    at: usize,
    lines: u64,
}

impl LinePosition {
    fn later(self, other: Self) -> Self {
        if other.at > self.at { other } else { self }
    }
}

/// A part whose end has not been seen.
struct OpenPart {
    mime: Mime,
    /// Set for the root of a message.
    envelope: Option<Envelope>,
    header_start: usize,
    body_start: LinePosition,
    inside: OpenContent,
}

enum OpenContent {
    Leaf,
    /// `delimiter` is `None` after the closing delimiter, or if the part declares no boundary.
    Multipart {
        delimiter: Option<Vec<u8>>,
        digest: bool,
        children: Vec<MimePart>,
    },
    /// Holds the embedded message once it is complete.
    Message(Option<Box<Message>>),
}

impl OpenContent {
    fn expects_delimiter(&self) -> bool {
        matches!(self, Self::Multipart { delimiter: Some(_), .. })
    }
}

impl OpenPart {
    /// Ends the part at `end`, or where its header ends if that is later.
    fn close(self, end: LinePosition) -> ((Option<Envelope>, MimePart), LinePosition) {
        let end = end.later(self.body_start);
        let mut part = MimePart {
            mime: self.mime,
            header: span(self.header_start, self.body_start.at),
            body: span(self.body_start.at, end.at),
            lines: end.lines.saturating_sub(self.body_start.lines),
            content: Content::Leaf,
        };
        part.content = match self.inside {
            OpenContent::Multipart { children, .. } if children.is_empty() => {
                Content::Multipart(vec![only_part(&part)])
            }
            OpenContent::Multipart { children, .. } => Content::Multipart(children),
            OpenContent::Message(Some(message)) => Content::Message(message),
            OpenContent::Message(None) | OpenContent::Leaf => Content::Leaf,
        };
        ((self.envelope, part), end)
    }
}

/// Turns the body of a multipart without delimiters into a text part. IMAP requires at least one part, and
/// clients would otherwise not show the text.
fn only_part(multipart: &MimePart) -> MimePart {
    let mut mime = MimeBuilder::default().finish(ContentType::text_plain());
    mime.encoding.clone_from(&multipart.mime.encoding);
    if let Some(charset) = multipart.mime.content_type.param("charset") {
        mime.content_type.params = vec![(b"charset".to_vec(), charset.to_vec())];
    }
    let MimePart { body, lines, .. } = *multipart;
    MimePart { mime, header: Span { len: 0, ..body }, body, lines, content: Content::Leaf }
}

fn span(start: usize, end: usize) -> Span {
    Span { offset: start as u64, len: end.saturating_sub(start) as u64 }
}

struct Parser<'a> {
    source: &'a mut dyn Source,
    limits: &'a Limits,
    position: LinePosition,
    /// The start of the line ending before `position`. If a delimiter follows, that line ending is part of it.
    line_end: LinePosition,
    stack: Vec<OpenPart>,
    /// Number of multiparts on the stack that still expect a delimiter.
    watched: usize,
    /// Number of parts so far. A multipart's first child is counted in advance, because it always has one.
    parts: usize,
    /// The memory of the parts so far.
    tree_bytes: usize,
}

/// A line that matches the boundary of an open multipart.
struct Delimiter {
    /// Index of the multipart in the stack.
    level: usize,
    closing: bool,
}

/// The classification of a line.
enum MimeLineKind {
    Delimiter(Delimiter),
    Blank,
    Text,
}

impl Parser<'_> {
    /// Classifies the line at `position`. Returns `None` at the end of the message.
    fn peek(&mut self) -> Option<MimeLineKind> {
        let piece = self.source.piece(self.position.at as u64);
        Some(match piece {
            [] => return None,
            [b'\n', ..] | [b'\r', b'\n', ..] => MimeLineKind::Blank,
            [b'-', b'-', ..] if self.watched > 0 => {
                let line = header::line(piece.get(..PIECE_BYTES_MIN).unwrap_or(piece));
                delimiter(&self.stack, line).map_or(MimeLineKind::Text, MimeLineKind::Delimiter)
            }
            _ => MimeLineKind::Text,
        })
    }

    /// Consumes the line at `position` and passes its chunks to `take`.
    fn skip(&mut self, mut take: impl FnMut(&[u8])) {
        let mut after_cr = false;
        while let line @ [.., last] = header::line(self.source.piece(self.position.at as u64)) {
            take(line);
            self.position.at += line.len();
            if *last == b'\n' {
                let has_cr = line.ends_with(b"\r\n") || line.len() == 1 && after_cr;
                self.line_end =
                    LinePosition { at: self.position.at - 1 - usize::from(has_cr), ..self.position };
                self.position.lines += 1;
                return;
            }
            after_cr = *last == b'\r';
        }
    }

    fn has_room_for_parts(&self) -> bool {
        self.parts < self.limits.parts_max && self.tree_bytes < self.limits.tree_bytes_max
    }

    fn read_lines(&mut self) {
        while self.has_room_for_parts()
            && self.watched > 0
            && let Some(line) = self.peek()
        {
            let end = self.line_end;
            self.skip(|_| {});
            if let MimeLineKind::Delimiter(delimiter) = line {
                self.close_above(delimiter.level, end);
                self.pass_delimiter(&delimiter);
            }
        }

        while let piece @ [_, ..] = self.source.piece(self.position.at as u64) {
            self.position.lines += memchr_iter(b'\n', piece).count() as u64;
            self.position.at += piece.len();
        }
    }

    /// Ends the delimiter's multipart or opens its next child. All parts nested in it must already be closed.
    fn pass_delimiter(&mut self, delimiter: &Delimiter) {
        let Some(OpenPart { inside: OpenContent::Multipart { delimiter: name, digest, children }, .. }) =
            self.stack.last_mut()
        else {
            return;
        };
        if delimiter.closing {
            *name = None;
            self.watched = self.watched.saturating_sub(1);
            return;
        }
        let default = if *digest { ContentType::message_rfc822() } else { ContentType::text_plain() };
        self.parts -= usize::from(children.is_empty());
        self.open(default);
    }

    /// Closes the parts above `level`, innermost first. A part never ends before its children.
    fn close_above(&mut self, level: usize, mut end: LinePosition) {
        while self.stack.len() > level + 1 {
            let Some(open) = self.stack.pop() else { return };
            if open.inside.expects_delimiter() {
                self.watched = self.watched.saturating_sub(1);
            }

            let ((envelope, part), closed_at) = open.close(end);
            end = closed_at;
            match self.stack.last_mut().map(|parent| &mut parent.inside) {
                Some(OpenContent::Multipart { children, .. }) => children.push(part),
                Some(OpenContent::Message(message)) => {
                    *message = Some(Box::new(Message { envelope: envelope.unwrap_or_default(), root: part }));
                }
                Some(OpenContent::Leaf) | None => {
                    unreachable!("a leaf has no children, and the root is not closed here")
                }
            }
        }
    }

    /// Parses the header at `position` and opens its part. For `message/rfc822`, also opens the embedded message.
    fn open(&mut self, mut default: ContentType) {
        loop {
            self.parts += 1;
            let is_message = match self.stack.last() {
                None => true,
                Some(parent) => matches!(parent.inside, OpenContent::Message(_)),
            };
            // An embedded message starts at its parent's body. That is before `position` if a delimiter truncated
            // the parent's header.
            let start = match self.stack.last() {
                Some(OpenPart { inside: OpenContent::Message(_), body_start, .. }) => *body_start,
                Some(_) | None => self.position,
            };

            let (fields, body_start) = self.read_header(start);
            let mut envelope = is_message.then(Envelope::default);
            let mut mime = self.interpret(&fields, default, envelope.as_mut());
            self.tree_bytes += footprint::of_header(&mime, envelope.as_ref());
            let inside = self.classify(&mut mime);

            let embeds = matches!(inside, OpenContent::Message(_));
            self.parts += usize::from(matches!(inside, OpenContent::Multipart { .. }));
            self.watched += usize::from(inside.expects_delimiter());
            self.stack.push(OpenPart { mime, envelope, header_start: start.at, body_start, inside });

            if !embeds {
                return;
            }
            default = ContentType::text_plain();
        }
    }

    /// Consumes the header. Returns its raw fields and the start of the body.
    fn read_header(&mut self, start: LinePosition) -> (Vec<u8>, LinePosition) {
        // Keep one octet beyond the limit, to detect that the last field is truncated.
        let bytes_max = self.limits.header_bytes_max.saturating_add(1);
        let mut fields = Vec::new();
        while let Some(line) = self.peek() {
            match line {
                // A delimiter truncates the header. The preceding line ending belongs to the delimiter.
                MimeLineKind::Delimiter(_) => return (fields, start.later(self.line_end)),
                MimeLineKind::Blank => {
                    self.skip(|_| {});
                    break;
                }
                MimeLineKind::Text => self.skip(|piece| {
                    fields.extend_from_slice(piece.get(..bytes_max - fields.len()).unwrap_or(piece));
                }),
            }
        }
        (fields, self.position)
    }

    fn interpret(&self, fields: &[u8], default: ContentType, mut envelope: Option<&mut Envelope>) -> Mime {
        let mut mime = MimeBuilder::default();
        let mut left = self.limits.header_bytes_max;
        for field in header::fields(fields) {
            let Some(after) = left.checked_sub(field.raw.len()) else { break };
            left = after;
            mime.add_field(&field, self.limits);
            if let Some(envelope) = envelope.as_deref_mut() {
                envelope.add_field(&field, self.limits);
            }
        }

        if let Some(envelope) = envelope {
            envelope.apply_defaults();
        }
        mime.finish(default)
    }

    /// Decides whether the part is a leaf or a container, subject to the limits.
    fn classify(&self, mime: &mut Mime) -> OpenContent {
        let content_type = &mime.content_type;
        let compound = content_type.is_kind("multipart") || content_type.is("message", "rfc822");
        if !compound {
            return OpenContent::Leaf;
        }
        if self.stack.len() + 1 >= self.limits.depth_max || !self.has_room_for_parts() {
            // Report the part as opaque data, because IMAP cannot describe a multipart without children.
            mime.content_type = ContentType::opaque();
            return OpenContent::Leaf;
        }

        if content_type.is_kind("multipart") {
            let name =
                content_type.param("boundary").map(<[u8]>::trim_ascii_end).filter(|name| !name.is_empty());
            let delimiter = name.map(<[u8]>::to_vec);
            let digest = content_type.is("multipart", "digest");
            return OpenContent::Multipart { delimiter, digest, children: Vec::new() };
        }
        OpenContent::Message(None)
    }
}

/// Finds the open multipart with the longest boundary that matches the start of `line`.
fn delimiter(stack: &[OpenPart], line: &[u8]) -> Option<Delimiter> {
    let text = line.strip_prefix(b"--")?;
    let mut best: Option<(usize, &[u8])> = None;
    for (level, open) in stack.iter().enumerate().rev() {
        let OpenContent::Multipart { delimiter: Some(name), .. } = &open.inside else { continue };
        if text.starts_with(name) && best.is_none_or(|(_, best)| best.len() < name.len()) {
            best = Some((level, name));
        }
    }
    let (level, name) = best?;
    // If an unquoted boundary contains spaces or parentheses, the parameter holds only its first word.
    let closing =
        matches!(text[name.len()..].trim_ascii_end(), [b'-', b'-', ..] | [b' ' | b'(', .., b'-', b'-']);
    Some(Delimiter { level, closing })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(wire: &str) -> Message {
        parse(wire.as_bytes(), &Limits::default())
    }

    fn body(wire: &str, part: &MimePart) -> String {
        String::from_utf8_lossy(part.body.of(wire.as_bytes())).into_owned()
    }

    fn children(part: &MimePart) -> &[MimePart] {
        match &part.content {
            Content::Multipart(children) => children,
            Content::Leaf | Content::Message(_) => panic!("not a multipart: {part:?}"),
        }
    }

    #[test]
    fn a_plain_message_is_one_leaf() {
        let wire = "From: a@b\r\nSubject: x\r\n\r\none\r\ntwo\r\n";
        let message = parsed(wire);
        assert_eq!(message.root.content, Content::Leaf);
        assert_eq!(message.root.lines, 2);
        assert_eq!(body(wire, &message.root), "one\r\ntwo\r\n");
        assert_eq!(message.envelope.subject.as_deref(), Some(&b"x"[..]));
        assert_eq!(message.envelope.sender, message.envelope.from);
        assert_eq!(message.root.span().len, wire.len() as u64);
    }

    #[test]
    fn line_ends_before_delimiters_belong_to_them() {
        let wire = "Content-Type: multipart/mixed; boundary=b\r\n\r\npreamble\r\n--b\r\n\r\nfirst\r\n\r\n--b\r\nContent-Type: text/html\r\n\r\n--b--\r\nepilogue\r\n--b\r\n";
        let message = parsed(wire);
        let parts = children(&message.root);
        assert_eq!(parts.len(), 2);
        assert_eq!(body(wire, &parts[0]), "first\r\n");
        assert_eq!(parts[0].lines, 1);
        assert_eq!(body(wire, &parts[1]), "");
        assert!(parts[1].mime.content_type.is("text", "html"));
        assert_eq!(message.root.body.end(), wire.len() as u64);
    }

    #[test]
    fn outer_delimiters_close_inner_parts() {
        let wire = "Content-Type: multipart/mixed; boundary=outer\r\n\r\n--outer\r\nContent-Type: multipart/mixed; boundary=outer2\r\n\r\n--outer2\r\n\r\ninner\r\n--outer\r\n\r\nlast";
        let message = parsed(wire);
        let parts = children(&message.root);
        assert_eq!(parts.len(), 2);
        assert_eq!(body(wire, &children(&parts[0])[0]), "inner");
        assert_eq!(body(wire, &parts[1]), "last");
    }

    #[test]
    fn a_header_broken_off_by_a_delimiter_has_an_empty_body() {
        let wire = "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nX: y\r\n--b\r\n--b--\r\n";
        let message = parsed(wire);
        let parts = children(&message.root);
        assert_eq!(parts[0].header.of(wire.as_bytes()), b"X: y");
        assert_eq!(parts[0].body.len, 0);
        assert_eq!(parts[1].header.len, 0);
        assert_eq!(parts.len(), 2);
    }

    #[test]
    fn digests_hold_messages() {
        let wire = "Content-Type: multipart/digest; boundary=b\r\n\r\n--b\r\n\r\nSubject: inner\r\n\r\ntext\r\n--b--\r\n";
        let message = parsed(wire);
        let part = &children(&message.root)[0];
        let Content::Message(inner) = &part.content else { panic!("not a message") };
        assert_eq!(inner.envelope.subject.as_deref(), Some(&b"inner"[..]));
        assert_eq!(body(wire, &inner.root), "text");
        assert_eq!(part.lines, 2);
        assert_eq!(inner.root.span(), part.body);
    }

    #[test]
    fn embedded_messages_end_with_their_part_even_without_body() {
        let wire = "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nContent-Type: message/rfc822\r\n\r\nSubject: s\r\n\r\n--b--\r\n";
        let message = parsed(wire);
        let part = &children(&message.root)[0];
        let Content::Message(inner) = &part.content else { panic!("not a message") };
        assert_eq!(inner.root.span(), part.body);
        assert_eq!(body(wire, part), "Subject: s\r\n\r\n");
    }

    #[test]
    fn ten_thousand_nested_multiparts_end_in_an_opaque_leaf() {
        let mut wire = String::new();
        for level in 0..10_000 {
            wire.push_str(&format!(
                "Content-Type: multipart/mixed; boundary=b{level}x\r\n\r\n--b{level}x\r\n"
            ));
        }
        let message = parsed(&wire);
        let (mut part, mut depth) = (&message.root, 1);
        while let Content::Multipart(children) = &part.content {
            part = &children[0];
            depth += 1;
        }
        assert_eq!(depth, Limits::default().depth_max);
        assert!(part.mime.content_type.is("application", "octet-stream"));
        assert_eq!(part.body.end(), wire.len() as u64);
    }

    #[test]
    fn ten_thousand_nested_messages_are_bounded_too() {
        let wire = "Content-Type: message/rfc822\r\n\r\n".repeat(10_000);
        let mut message = &parsed(&wire);
        let mut depth = 1;
        while let Content::Message(inner) = &message.root.content {
            message = inner;
            depth += 1;
        }
        assert_eq!(depth, Limits::default().depth_max);
    }

    #[test]
    fn the_number_of_parts_is_limited() {
        let mut wire = "Content-Type: multipart/mixed; boundary=b\r\n\r\n".to_owned();
        wire.push_str(&"--b\r\n\r\nx\r\n".repeat(20_000));
        let message = parsed(&wire);
        assert_eq!(children(&message.root).len() + 1, Limits::default().parts_max);
        assert_eq!(message.root.body.end(), wire.len() as u64);
    }

    #[test]
    fn the_memory_of_all_parts_is_limited() {
        let addresses = format!("--b\r\n\r\nFrom: {}\r\n\r\n", "a,".repeat(2000));
        let params: String = (0..250).map(|number| format!(";p{number}=v")).collect();
        let params = format!("--b\r\nContent-Type: a/b{params}\r\n\r\n");

        for (part, count) in [(addresses, 40), (params, 900)] {
            let wire = format!("Content-Type: multipart/digest; boundary=b\r\n\r\n{}", part.repeat(count));
            let root = parsed(&wire).root;
            assert!(root.memory_bytes() < Limits::default().tree_bytes_max * 5 / 4);
            assert!((5..count).contains(&children(&root).len()));
            assert_eq!(children(&root).last().unwrap().body.end(), wire.len() as u64, "no text is lost");
        }
    }

    #[test]
    fn headers_of_ten_mebibytes_are_cut_in_the_envelope_only() {
        let wire = format!("Subject: {}\r\nFrom: a@b\r\n\r\nx", "s".repeat(10 << 20));
        let message = parsed(&wire);
        assert_eq!(message.envelope.subject.as_ref().map(Vec::len), Some(Limits::default().value_bytes_max));
        assert_eq!(message.envelope.from.len(), 1);
        assert_eq!(body(&wire, &message.root), "x");
    }

    #[test]
    fn the_body_of_a_multipart_without_delimiters_is_its_only_part() {
        for params in ["", "; boundary=other"] {
            let wire = format!("Content-Type: multipart/mixed{params}\r\n\r\n--x\r\ntext\r\n");
            let message = parsed(&wire);
            let [only] = children(&message.root) else { panic!("{message:?}") };
            assert_eq!((body(&wire, only).as_str(), only.lines), ("--x\r\ntext\r\n", 2));
            assert!(only.mime.content_type.is("text", "plain"));
        }
    }

    #[test]
    fn sloppy_boundaries_still_delimit() {
        for (written, used) in [("a b", "a b"), ("a(b)c", "a(b)c"), ("a(comment)", "a"), ("\"a \"", "a")] {
            let wire = format!(
                "Content-Type: multipart/mixed; boundary={written}\r\n\r\n--{used}\r\n\r\nx\r\n--{used}--\r\n"
            );
            let bodies: Vec<_> = children(&parsed(&wire).root).iter().map(|part| body(&wire, part)).collect();
            assert_eq!(bodies, ["x"], "{written}");
        }
    }

    #[test]
    fn the_tree_round_trips_through_bincode() {
        let message = parsed(
            "Content-Type: multipart/digest; boundary=b\r\n\r\n--b\r\n\r\nFrom: a: b@c;\r\n\r\nx\r\n--b--",
        );
        let bytes = bincode::serialize(&message).unwrap();
        assert_eq!(bincode::deserialize::<Message>(&bytes).unwrap(), message);
    }
}
