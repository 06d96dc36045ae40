//! The envelope of a message as IMAP defines it (RFC 3501 §7.4.2).

use serde::{Deserialize, Serialize};

use crate::header::{Field, fields};
use crate::{Address, Limits, addresses};

/// Length of the longest envelope field name.
const NAME_BYTES_MAX: usize = "in-reply-to".len();

/// The envelope fields, unfolded but not decoded. `None` means that the field is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub date: Option<Vec<u8>>,
    pub subject: Option<Vec<u8>>,
    pub from: Vec<Address>,
    pub sender: Vec<Address>,
    pub reply_to: Vec<Address>,
    pub to: Vec<Address>,
    pub cc: Vec<Address>,
    pub bcc: Vec<Address>,
    pub in_reply_to: Option<Vec<u8>>,
    pub message_id: Option<Vec<u8>>,
}

impl Envelope {
    /// Builds a partial envelope from only the named fields, which is cheaper when scanning many messages.
    /// `names` are in lower case.
    pub fn from_fields(header: &[u8], names: &[&[u8]], limits: &Limits) -> Self {
        let mut envelope = Self::default();
        for field in fields(header).filter(|field| names.iter().any(|name| field.is(name))) {
            envelope.add_field(&field, limits);
        }
        envelope
    }

    /// Records a header field if it belongs in the envelope.
    pub(crate) fn add_field(&mut self, field: &Field<'_>, limits: &Limits) {
        let mut name = [0; NAME_BYTES_MAX];
        let Some(name) = name.get_mut(..field.name.len()) else { return };
        name.copy_from_slice(field.name);
        name.make_ascii_lowercase();
        // Repeated address fields are concatenated, so that a duplicate cannot hide the sender that was
        // verified. For other repeated fields, the first wins.
        match &*name {
            b"date" => keep_first(&mut self.date, field, limits),
            b"subject" => keep_first(&mut self.subject, field, limits),
            b"in-reply-to" => keep_first(&mut self.in_reply_to, field, limits),
            b"message-id" => keep_first(&mut self.message_id, field, limits),
            b"from" => add_addresses(&mut self.from, field, limits),
            b"sender" => add_addresses(&mut self.sender, field, limits),
            b"reply-to" => add_addresses(&mut self.reply_to, field, limits),
            b"to" => add_addresses(&mut self.to, field, limits),
            b"cc" => add_addresses(&mut self.cc, field, limits),
            b"bcc" => add_addresses(&mut self.bcc, field, limits),
            _ => {}
        }
    }

    /// "If the Sender or Reply-To lines are absent or empty, the server sets the corresponding member of the envelope
    /// to be the same value as the from member" (RFC 3501 §7.4.2).
    pub(crate) fn apply_defaults(&mut self) {
        if self.sender.is_empty() {
            self.sender.clone_from(&self.from);
        }
        if self.reply_to.is_empty() {
            self.reply_to.clone_from(&self.from);
        }
    }
}

fn keep_first(text: &mut Option<Vec<u8>>, field: &Field<'_>, limits: &Limits) {
    if text.is_none() {
        *text = Some(field.unfolded(limits.value_bytes_max));
    }
}

fn add_addresses(list: &mut Vec<Address>, field: &Field<'_>, limits: &Limits) {
    let space = limits.addresses_max.saturating_sub(list.len());
    if space > 0 {
        let more = addresses(&field.unfolded(limits.value_bytes_max), space);
        if list.is_empty() { *list = more } else { list.extend(more) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_envelope_agrees_with_the_full_one() {
        let wire = b"Date: Mon, 1 Jan 2024 00:00:00 +0000\r\nfrom: a@x\r\nSubject: one\r\n two\r\nFrom: b@x\r\n\r\nhi\r\n";
        let whole = crate::parse(wire, &Limits::default()).envelope;
        let part = Envelope::from_fields(wire, &[b"subject", b"from"], &Limits::default());
        assert_eq!((&part.subject, &part.from), (&whole.subject, &whole.from));
        assert_eq!((whole.from.len(), part.date), (2, None));
    }
}
