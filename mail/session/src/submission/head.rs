//! The beginning of a submitted message: its Message-ID, and the `Received` field that goes before it (RFC 5321 §4.4).
//!
//! Invariant: no text from the client can end the field, or make a line longer than RFC 5322 §2.1.1 allows.

use codec::imap::date::DateTime;
use codec::smtp::address_literal;

use super::SendingOptions;

/// Of a longer header, only this much is searched for the Message-ID.
const HEAD_BYTES_MAX: usize = 64 << 10;
const ADDRESS_BYTES_MAX: usize = 320;

/// What the `Received` field says about one message.
pub(super) struct Hop<'a> {
    pub(super) options: &'a SendingOptions,
    pub(super) id: &'a str,
    pub(super) sender: &'a str,
    /// Named only if there is no other, who might be in Bcc.
    pub(super) lone_recipient: Option<&'a str>,
    pub(super) now_unix_s: i64,
}

impl Hop<'_> {
    /// With its line end.
    pub(super) fn received_field(&self) -> String {
        let SendingOptions { host, host_name, remote, tls, .. } = self.options;
        let is_name = host_name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._[]:".contains(&byte));
        let client = if is_name { host_name } else { "unknown" };
        // RFC 3848 defines these protocol names.
        let protocol = if *tls { "ESMTPSA" } else { "ESMTPA" };

        let mut field = format!("Received: from {client} ({})", address_literal(*remote));
        field += &format!("\r\n\tby {host} with {protocol}\r\n\tid {}", self.id);
        if is_plain(self.sender) {
            field += &format!("\r\n\t(envelope-from <{}>)", self.sender);
        }
        if let Some(recipient) = self.lone_recipient.filter(|address| is_plain(address)) {
            field += &format!("\r\n\tfor <{recipient}>");
        }

        let date = DateTime::utc(self.now_unix_s).to_string();
        format!("{field}; {}\r\n", date.trim_start().replace('-', " "))
    }
}

fn is_plain(address: &str) -> bool {
    address.len() <= ADDRESS_BYTES_MAX
        && address.bytes().all(|byte| byte.is_ascii_graphic() && !br#"()<>\";"#.contains(&byte))
}

/// Whether `text` has the whole header, or enough of it. Its first `known` bytes did not.
pub(super) fn is_complete(text: &[u8], known: usize) -> bool {
    let new = text.get(known.saturating_sub(3)..).unwrap_or_default();
    text.len() >= HEAD_BYTES_MAX
        || text.starts_with(b"\r\n")
        || memchr::memmem::find(new, b"\r\n\r\n").is_some()
}

/// The Message-ID in the header with which `text` begins.
pub fn message_id(text: &[u8]) -> Option<String> {
    let header = text.get(..message::header::header_len(text))?;
    let field = message::header::fields_named(header, b"message-id").next()?;
    Some(String::from_utf8_lossy(field.unfolded(ADDRESS_BYTES_MAX).trim_ascii()).into_owned())
}

/// What must stand between an added field and `text`. Postfix mends these two faults only in a message's first line.
pub(super) fn joint(text: &[u8]) -> &'static str {
    let quotes = text.iter().take_while(|byte| **byte == b'>').count();
    match text.split_at(quotes).1 {
        // The separator of an mbox file would end the header.
        rest if rest.starts_with(b"From ") => "X-Mailbox-Line: ",
        // Indented text would continue the added field.
        [b' ' | b'\t', ..] if quotes == 0 => "\r\n",
        _ => "",
    }
}
