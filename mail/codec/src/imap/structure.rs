//! Encodes the ENVELOPE, BODY and BODYSTRUCTURE of a parsed message (RFC 3501 §7.4.2).
//!
//! These values never change for a given message, so callers can cache the encoded bytes.
//!
//! Invariants:
//! - The output conforms to RFC 3501 §9 for any message.
//! - Recursion is as deep as the MIME tree, which the parser limits.

use bytes::BytesMut;
use message::{Address, Content, Disposition, Envelope, Message, Mime, MimePart, Param};

use super::encode::{list, nstring, put, string};
use super::fetch_encode::FetchWriter;

/// Encodes the ENVELOPE value.
pub fn envelope(envelope: &Envelope) -> BytesMut {
    /// An initial capacity that fits most envelopes.
    const USUAL_BYTES: usize = 768;
    let mut out = BytesMut::with_capacity(USUAL_BYTES);
    put_envelope(&mut out, envelope);
    out
}

/// Encodes the BODY value, which is the structure without extension data.
pub fn body(root: &MimePart) -> BytesMut {
    let mut out = BytesMut::new();
    put_part(&mut out, root, false);
    out
}

/// Encodes the BODYSTRUCTURE value.
pub fn body_structure(root: &MimePart) -> BytesMut {
    let mut out = BytesMut::new();
    put_part(&mut out, root, true);
    out
}

impl FetchWriter {
    /// Writes the ENVELOPE item. `value` is the output of [`envelope`].
    pub fn envelope(&mut self, out: &mut BytesMut, value: &[u8]) {
        self.item(out, "ENVELOPE ");
        out.extend_from_slice(value);
    }

    /// Writes the BODY item. `value` is the output of [`body`].
    pub fn body(&mut self, out: &mut BytesMut, value: &[u8]) {
        self.item(out, "BODY ");
        out.extend_from_slice(value);
    }

    /// Writes the BODYSTRUCTURE item. `value` is the output of [`body_structure`].
    pub fn body_structure(&mut self, out: &mut BytesMut, value: &[u8]) {
        self.item(out, "BODYSTRUCTURE ");
        out.extend_from_slice(value);
    }
}

fn put_envelope(out: &mut BytesMut, envelope: &Envelope) {
    out.extend_from_slice(b"(");
    nstring(out, envelope.date.as_deref());
    out.extend_from_slice(b" ");
    nstring(out, envelope.subject.as_deref());

    let lists =
        [&envelope.from, &envelope.sender, &envelope.reply_to, &envelope.to, &envelope.cc, &envelope.bcc];
    for addresses in lists {
        out.extend_from_slice(b" ");
        put_addresses(out, addresses);
    }

    out.extend_from_slice(b" ");
    nstring(out, envelope.in_reply_to.as_deref());
    out.extend_from_slice(b" ");
    nstring(out, envelope.message_id.as_deref());
    out.extend_from_slice(b")");
}

/// Writes an address list, which has no spaces between its addresses (RFC 3501 §9 env-from).
fn put_addresses(out: &mut BytesMut, addresses: &[Address]) {
    if addresses.is_empty() {
        return out.extend_from_slice(b"NIL");
    }
    out.extend_from_slice(b"(");
    for address in addresses {
        list(out, [&address.name, &address.adl, &address.mailbox, &address.host], |out, field| {
            nstring(out, field.as_deref());
        });
    }
    out.extend_from_slice(b")");
}

fn put_part(out: &mut BytesMut, part: &MimePart, extended: bool) {
    put(out, "(");
    match &part.content {
        Content::Multipart(children) => {
            put_multipart(out, part, children, extended);
        }
        Content::Message(message) => {
            put_fields(out, &part.mime, part.body.len);
            put_message(out, message, part.lines, extended);
        }
        Content::Leaf => {
            put_leaf_fields(out, &part.mime, part.body.len);
            if part.mime.content_type.is_kind("text") {
                put(out, format_args!(" {}", part.lines));
            }
        }
    }

    if extended && !matches!(part.content, Content::Multipart(_)) {
        put(out, " ");
        nstring(out, part.mime.md5.as_deref());
        put_extension(out, &part.mime);
    }
    put(out, ")");
}

fn put_multipart(out: &mut BytesMut, part: &MimePart, children: &[MimePart], extended: bool) {
    for child in children {
        put_part(out, child, extended);
    }
    put(out, " ");
    string(out, &part.mime.content_type.subtype);
    if extended {
        put(out, " ");
        put_params(out, &part.mime.content_type.params);
        put_extension(out, &part.mime);
    }
}

/// Writes the envelope, structure and line count of a `message/rfc822` part.
fn put_message(out: &mut BytesMut, message: &Message, lines: u64, extended: bool) {
    put(out, " ");
    put_envelope(out, &message.envelope);
    put(out, " ");
    put_part(out, &message.root, extended);
    put(out, format_args!(" {lines}"));
}

/// Writes the type, subtype and body-fields.
fn put_fields(out: &mut BytesMut, mime: &Mime, octets: u64) {
    string(out, &mime.content_type.kind);
    put(out, " ");
    string(out, &mime.content_type.subtype);
    put_common_fields(out, mime, octets);
}

/// Writes the fields of a leaf. A multipart or message that the parser did not descend into is reported as
/// `application/octet-stream`, because its real type would require a nested structure.
fn put_leaf_fields(out: &mut BytesMut, mime: &Mime, octets: u64) {
    let content_type = &mime.content_type;
    if content_type.is_kind("multipart") || content_type.is("message", "rfc822") {
        put(out, "\"application\" \"octet-stream\"");
        put_common_fields(out, mime, octets);
    } else {
        put_fields(out, mime, octets);
    }
}

fn put_common_fields(out: &mut BytesMut, mime: &Mime, octets: u64) {
    put(out, " ");
    put_params(out, &mime.content_type.params);
    put(out, " ");
    nstring(out, mime.id.as_deref());
    put(out, " ");
    nstring(out, mime.description.as_deref());
    put(out, " ");
    string(out, mime.encoding.as_deref().unwrap_or(b"7bit"));
    put(out, format_args!(" {octets}"));
}

/// Writes the disposition, language and location, each preceded by a space.
fn put_extension(out: &mut BytesMut, mime: &Mime) {
    put(out, " ");
    match &mime.disposition {
        None => put(out, "NIL"),
        Some(Disposition { kind, params }) => {
            put(out, "(");
            string(out, kind);
            put(out, " ");
            put_params(out, params);
            put(out, ")");
        }
    }

    put(out, " ");
    match mime.language.as_slice() {
        [] => put(out, "NIL"),
        [only] => string(out, only),
        many => list(out, many, |out, language| string(out, language)),
    }

    put(out, " ");
    nstring(out, mime.location.as_deref());
}

fn put_params(out: &mut BytesMut, params: &[Param]) {
    if params.is_empty() {
        return put(out, "NIL");
    }
    list(out, params, |out, (name, value)| {
        string(out, name);
        put(out, " ");
        string(out, value);
    });
}

#[cfg(test)]
mod tests {
    use message::{Limits, parse};

    use super::*;

    fn show(wire: &str, what: fn(&mut FetchWriter, &mut BytesMut, &Message)) -> String {
        let message = parse(wire.replace('\n', "\r\n").as_bytes(), &Limits::default());
        let mut out = BytesMut::new();
        let mut writer = FetchWriter::begin(&mut out, 1);
        what(&mut writer, &mut out, &message);
        assert!(writer.end(&mut out));
        String::from_utf8(out.to_vec()).unwrap()
    }

    fn envelope_of(wire: &str) -> String {
        show(wire, |writer, out, message| writer.envelope(out, &envelope(&message.envelope)))
    }

    fn body_of(wire: &str) -> String {
        show(wire, |writer, out, message| writer.body(out, &body(&message.root)))
    }

    fn structure_of(wire: &str) -> String {
        show(wire, |writer, out, message| writer.body_structure(out, &body_structure(&message.root)))
    }

    #[test]
    fn the_envelope_matches_the_rfc_3501_example() {
        // RFC 3501 §8, the sample session.
        let wire = "Date: Wed, 17 Jul 1996 02:23:25 -0700 (PDT)\nFrom: Terry Gray <gray@cac.washington.edu>\n\
            Subject: IMAP4rev1 WG mtg summary and minutes\nTo: imap@cac.washington.edu\n\
            cc: minutes@CNRI.Reston.VA.US, John Klensin <KLENSIN@MIT.EDU>\n\
            Message-Id: <B27397-0100000@cac.washington.edu>\n\nx\n";
        let gray = "((\"Terry Gray\" NIL \"gray\" \"cac.washington.edu\"))";
        let expected = format!(
            "* 1 FETCH (ENVELOPE (\"Wed, 17 Jul 1996 02:23:25 -0700 (PDT)\" \
             \"IMAP4rev1 WG mtg summary and minutes\" {gray} {gray} {gray} \
             ((NIL NIL \"imap\" \"cac.washington.edu\")) \
             ((NIL NIL \"minutes\" \"CNRI.Reston.VA.US\")(\"John Klensin\" NIL \"KLENSIN\" \"MIT.EDU\")) \
             NIL NIL \"<B27397-0100000@cac.washington.edu>\"))\r\n"
        );
        assert_eq!(envelope_of(wire), expected);
        assert_eq!(envelope_of("\n"), "* 1 FETCH (ENVELOPE (NIL NIL NIL NIL NIL NIL NIL NIL NIL NIL))\r\n");
    }

    #[test]
    fn raw_eight_bit_headers_are_sent_as_literals() {
        assert!(envelope_of("Subject: caf\u{e9}\n\n").contains("(NIL {5}\r\ncaf\u{e9} NIL"));
    }

    #[test]
    fn a_text_part_reports_its_line_count() {
        let structure = body_of("Content-Type: text/plain; charset=us-ascii\n\none\ntwo\n");
        let expected =
            "* 1 FETCH (BODY (\"text\" \"plain\" (\"charset\" \"us-ascii\") NIL NIL \"7bit\" 10 2))\r\n";
        assert_eq!(structure, expected);
    }

    #[test]
    fn multiparts_and_messages_nest() {
        let wire = "Content-Type: multipart/mixed; boundary=b\n\n--b\n\nhi\n--b\n\
            Content-Type: message/rfc822\nContent-Disposition: attachment; filename=\"m.eml\"\n\n\
            Subject: in\n\nhello\n--b\nContent-Type: image/png\nContent-Transfer-Encoding: base64\n\
            Content-ID: <i@x>\nContent-Language: en, de\n\nAAAA\n--b--\n";
        let expected = "* 1 FETCH (BODYSTRUCTURE (\
            (\"text\" \"plain\" (\"charset\" \"us-ascii\") NIL NIL \"7bit\" 2 0 NIL NIL NIL NIL)\
            (\"message\" \"rfc822\" NIL NIL NIL \"7bit\" 20 \
            (NIL \"in\" NIL NIL NIL NIL NIL NIL NIL NIL) \
            (\"text\" \"plain\" (\"charset\" \"us-ascii\") NIL NIL \"7bit\" 5 0 NIL NIL NIL NIL) 2 \
            NIL (\"attachment\" (\"filename\" \"m.eml\")) NIL NIL)\
            (\"image\" \"png\" NIL \"<i@x>\" NIL \"base64\" 4 NIL NIL (\"en\" \"de\") NIL) \
            \"mixed\" (\"boundary\" \"b\") NIL NIL NIL))\r\n";
        assert_eq!(structure_of(wire), expected);
    }

    #[test]
    fn a_multipart_without_boundaries_reports_one_part() {
        let structure = body_of("Content-Type: multipart/mixed; boundary=b\n\nnothing\n");
        let expected = "* 1 FETCH (BODY ((\"text\" \"plain\" (\"charset\" \"us-ascii\") NIL NIL \"7bit\" 9 1) \"mixed\"))\r\n";
        assert_eq!(structure, expected);
    }
}
