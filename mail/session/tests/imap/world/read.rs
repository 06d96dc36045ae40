//! Serves reads from the fake account.

use session::ReadReply;

use super::*;

impl World {
    pub(super) fn read(&self, read: Read) -> ReadReply {
        match read {
            Read::Describe { messages, fields, .. } => {
                let describe = |view: &MessageView| {
                    let wire = self.body(view)?;
                    // Simulate a header that is too long to cache.
                    let is_kept = |field: &Fields| fields.intersects(*field);
                    let others = [Fields::STRUCTURE, Fields::PARTS].into_iter().filter(is_kept);
                    let without_header = others.fold(Fields::ENVELOPE, |all, field| all | field);
                    let fields = if self.headers_uncached { without_header } else { fields };
                    Ok(Description::new(wire, wire.len() as u64, fields, 0))
                };
                ReadReply::Described(messages.iter().take(self.descriptions_max).map(describe).collect())
            }
            Read::Octets { message, offset, length, .. } => {
                let octets = self.body(&message).map(|body| {
                    let start = (offset as usize).min(body.len());
                    let end = (start + length as usize).min(body.len());
                    Bytes::copy_from_slice(&body[start..end])
                });
                ReadReply::Octets(octets)
            }
            Read::Whole { messages, .. } => {
                let bodies = messages.iter().map_while(|view| self.body(view).ok());
                ReadReply::Octets(Ok(bodies.collect::<Vec<_>>().concat().into()))
            }
            Read::Search { messages, query, .. } => {
                let search = |view: &MessageView| Ok(evaluate(&query, view, self.body(view)?));
                ReadReply::Found(messages.iter().map(search).collect())
            }
            Read::SortValues { messages, sort_spec, .. } => {
                let place = |view: &MessageView| {
                    let wire = self.body(view)?;
                    let message = message::parse(wire, &message::Limits::default());
                    let mut fields = message::header::fields(wire);
                    let references = fields.find(|field| field.is(b"references"));
                    let references = references.map_or_else(Vec::new, |field| field.unfolded(usize::MAX));
                    Ok(sort_spec.sort_values(view, Some(&message.envelope), &references))
                };
                ReadReply::SortValues(messages.iter().map(place).collect())
            }
            Read::Narrow { query, .. } => ReadReply::Narrowed(query),
            Read::Layout { message, parts, span, .. } => ReadReply::Layout(
                self.body(&message)
                    .map(|wire| Arc::new(message::binary::DecodedLayout::of(&parts, span, &mut &wire[..]))),
            ),
            Read::Sort { values, sort_spec } => ReadReply::Sorted(Ok(sort_spec.sort(values))),
        }
    }
}
