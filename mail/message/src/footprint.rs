//! Estimates the memory of a parsed message, which can be a hundred times the size of its text.

use crate::{Address, Content, Envelope, Message, Mime, MimePart, Param};

/// What the allocator adds to a short string.
const ALLOCATION_BYTES: usize = 16;

impl MimePart {
    /// The approximate memory of this part and all parts in it.
    pub fn memory_bytes(&self) -> usize {
        let of_part = |part: &Self| match &part.content {
            Content::Message(inner) => of_header(&part.mime, Some(&inner.envelope)),
            Content::Leaf | Content::Multipart(_) => of_header(&part.mime, None),
        };
        self.walk().map(of_part).sum()
    }
}

/// The memory of one part without its children.
pub(crate) fn of_header(mime: &Mime, envelope: Option<&Envelope>) -> usize {
    size_of::<MimePart>() + of_mime(mime) + envelope.map_or(0, of_envelope)
}

fn of_mime(mime: &Mime) -> usize {
    let Mime { content_type, encoding, id, description, md5, disposition, language, location } = mime;
    let optional = [encoding, id, description, md5, location].into_iter().flatten();
    let names = [&content_type.kind, &content_type.subtype].into_iter().chain(optional).chain(language);
    let disposition = disposition.as_ref().map_or(0, |one| of_texts([&one.kind]) + of_params(&one.params));

    of_texts(names) + size_of_val(&language[..]) + of_params(&content_type.params) + disposition
}

fn of_params(params: &[Param]) -> usize {
    size_of_val(params) + of_texts(params.iter().flat_map(|(name, value)| [name, value]))
}

fn of_envelope(envelope: &Envelope) -> usize {
    let Envelope { date, subject, from, sender, reply_to, to, cc, bcc, in_reply_to, message_id } = envelope;
    let texts = of_texts([date, subject, in_reply_to, message_id].into_iter().flatten());
    let addresses: usize = [from, sender, reply_to, to, cc, bcc].into_iter().flatten().map(of_address).sum();

    size_of::<Message>() + texts + addresses
}

fn of_address(address: &Address) -> usize {
    let Address { name, adl, mailbox, host } = address;
    size_of::<Address>() + of_texts([name, adl, mailbox, host].into_iter().flatten())
}

fn of_texts<'a>(texts: impl IntoIterator<Item = &'a Vec<u8>>) -> usize {
    texts.into_iter().map(|text| text.len() + ALLOCATION_BYTES).sum()
}
