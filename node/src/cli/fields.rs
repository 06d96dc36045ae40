//! Parses and evaluates the FIELDS of `roost fetch`. The names are the same as in doveadm.

use account::snapshot::first_uids::FirstUids;
use account::snapshot::uidl::UidlFormat;
use account::{CachedFields, Fields, MailboxView, MessageView, Reader};
use bytes::Bytes;
use message::section::{self, SectionKind};
use message::{Envelope, Limits};
use model::MailboxName;
use store::body::Body;

use crate::admin::AdminError;
use crate::admin::search::unreadable;
use crate::time;
use crate::time::format;

/// Octets read at a time.
pub(crate) const CHUNK: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    User,
    Mailbox,
    MailboxGuid,
    Seq,
    Uid,
    Guid,
    Flags,
    ModSeq,
    Headers,
    Header(String),
    Body,
    Section(Vec<u32>, SectionKind),
    Text,
    SizePhysical,
    SizeVirtual,
    Date(FetchDateKind, FetchDateFormat),
    Envelope,
    BodyShort,
    BodyStructure,
    Uidl,
    StorageId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchDateKind {
    Received,
    Sent,
    Saved,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FetchDateFormat {
    ForEyes,
    UnixTime,
}

const KNOWN: &str = "user mailbox mailbox-guid seq uid guid flags modseq hdr hdr.NAME body body.SECTION text \
                     size.physical size.virtual date.received date.sent date.saved (and .unixtime of each) \
                     imap.envelope imap.body imap.bodystructure pop3.uidl storageid";

/// Parses FIELDS, keeping each name's spelling for the output.
pub(crate) fn parse(text: &str) -> Result<Vec<(String, Field)>, AdminError> {
    let mut fields: Vec<(String, Field)> = Vec::new();
    for name in text.split([' ', ',']).filter(|name| !name.is_empty()) {
        let Some(field) = field(name) else {
            return Err(AdminError::usage(format!("unknown field {name}; expected one of {KNOWN}")));
        };
        if !fields.iter().any(|(typed, known)| *known == field && (field != Field::User || typed == name)) {
            fields.push((name.to_owned(), field));
        }
    }
    if fields.is_empty() { Err(AdminError::usage(format!("specify FIELDS: {KNOWN}"))) } else { Ok(fields) }
}

fn field(name: &str) -> Option<Field> {
    let lower = name.to_ascii_lowercase();
    if let Some(header) = lower.strip_prefix("hdr.") {
        let good = !header.is_empty() && header.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
        return good.then(|| Field::Header(header.to_owned()));
    }
    if let Some(section) = lower.strip_prefix("body.") {
        return parse_section(section);
    }

    let (base, written) = match lower.strip_suffix(".unixtime") {
        Some(base) => (base, FetchDateFormat::UnixTime),
        None => (lower.as_str(), FetchDateFormat::ForEyes),
    };
    let moment = match base {
        "date.received" => Some(FetchDateKind::Received),
        "date.sent" => Some(FetchDateKind::Sent),
        "date.saved" => Some(FetchDateKind::Saved),
        _ => None,
    };
    if let Some(moment) = moment {
        return Some(Field::Date(moment, written));
    }

    Some(match lower.as_str() {
        "user" | "username" => Field::User,
        "mailbox" => Field::Mailbox,
        "mailbox-guid" => Field::MailboxGuid,
        "seq" => Field::Seq,
        "uid" => Field::Uid,
        "guid" => Field::Guid,
        "flags" => Field::Flags,
        "modseq" => Field::ModSeq,
        "hdr" => Field::Headers,
        "body" => Field::Body,
        "text" => Field::Text,
        "size.physical" => Field::SizePhysical,
        "size.virtual" => Field::SizeVirtual,
        "imap.envelope" => Field::Envelope,
        "imap.body" => Field::BodyShort,
        "imap.bodystructure" => Field::BodyStructure,
        "pop3.uidl" => Field::Uidl,
        "storageid" => Field::StorageId,
        _ => return None,
    })
}

/// Parses a body section such as `1.2`, `1.2.mime` or `header`.
fn parse_section(text: &str) -> Option<Field> {
    let mut path = Vec::new();
    let mut kind = SectionKind::Whole;
    for part in text.split('.') {
        match part.parse::<u32>() {
            Ok(number) if number > 0 && kind == SectionKind::Whole && path.len() < 100 => path.push(number),
            Ok(_) => return None,
            Err(_) if kind != SectionKind::Whole => return None,
            Err(_) => {
                kind = match part {
                    "header" => SectionKind::Header,
                    "text" => SectionKind::Text,
                    "mime" => SectionKind::Mime,
                    _ => return None,
                }
            }
        }
    }
    Some(Field::Section(path, kind))
}

/// The value of a field for one message.
pub(crate) enum FetchFieldValue {
    Text(String),
    Number(u64),
    List(Vec<String>),
    /// A byte range of the message in its wire form.
    Octets {
        offset: u64,
        length: u64,
    },
    /// The message has no such header, section or date.
    Missing,
}

/// Reads the fields of one message.
pub(crate) struct FetchSource<'a> {
    pub(crate) user: &'a str,
    pub(crate) name: &'a MailboxName,
    pub(crate) view: &'a MailboxView,
    pub(crate) message: &'a MessageView,
    pub(crate) reader: &'a Reader,
    pub(crate) uidl: &'a UidlFormat,
    pub(crate) first_uids: &'a FirstUids,
    pub(crate) body: Option<Body>,
}

impl FetchSource<'_> {
    pub(crate) fn value(&mut self, field: &Field) -> Result<FetchFieldValue, AdminError> {
        let message = self.message;
        Ok(match field {
            Field::User => FetchFieldValue::Text(self.user.to_owned()),
            Field::Mailbox => FetchFieldValue::Text(self.name.as_str().to_owned()),
            Field::MailboxGuid => FetchFieldValue::Text(self.view.id.to_string()),
            Field::Seq => {
                FetchFieldValue::Number(self.view.rank_of(message.uid).map_or(0, |rank| u64::from(rank) + 1))
            }
            Field::Uid => FetchFieldValue::Number(u64::from(message.uid.get())),
            Field::Guid => FetchFieldValue::Text(message.message.to_string()),
            Field::Flags => FetchFieldValue::List(flags(message)),
            Field::ModSeq => FetchFieldValue::Number(message.modseq.0),
            Field::SizePhysical => FetchFieldValue::Number(message.size),
            Field::SizeVirtual => FetchFieldValue::Number(message.wire_size),
            Field::Date(FetchDateKind::Sent, written) => self.sent(*written)?,
            Field::Date(FetchDateKind::Received, written) => date(message.internal_date, *written),
            Field::Date(FetchDateKind::Saved, written) => date(message.save_date, *written),
            Field::Uidl => FetchFieldValue::Text(self.uidl.uidl(self.view, self.first_uids, message)),
            Field::StorageId => FetchFieldValue::Text(message.base.to_string()),
            Field::Text => FetchFieldValue::Octets { offset: 0, length: message.wire_size },
            Field::Headers => self.section(&[], SectionKind::Header)?,
            Field::Body => self.section(&[], SectionKind::Text)?,
            Field::Section(path, kind) => self.section(path, *kind)?,
            Field::Header(name) => self.header(name)?,
            Field::Envelope | Field::BodyShort | Field::BodyStructure => self.structure(field)?,
        })
    }

    fn describe(&self, fields: Fields) -> Result<CachedFields, AdminError> {
        let message = std::slice::from_ref(self.message);
        let described = self.reader.fetch_fields(time::wall(), self.view.id, message, fields).next();
        described
            .unwrap_or(Err(account::ReadError::Gone))
            .map_err(|error| unreadable(self.name, self.message, error))
    }

    /// Reads `length` bytes of the wire form, capped at `CHUNK`. The result is shorter only at the end of the
    /// message.
    pub(crate) fn read(&mut self, offset: u64, length: u64) -> Result<Vec<u8>, AdminError> {
        if self.body.is_none() {
            let opened = self.reader.open(self.view.id, self.message);
            self.body = Some(opened.map_err(|error| unreadable(self.name, self.message, error))?);
        }
        let length = usize::try_from(length).unwrap_or(usize::MAX).min(CHUNK);
        let Some(body) = &mut self.body else { return Ok(Vec::new()) };
        body.read_wire(offset, length).map_err(|error| unreadable(self.name, self.message, error.into()))
    }

    fn section(&mut self, path: &[u32], kind: SectionKind) -> Result<FetchFieldValue, AdminError> {
        let parts = self.describe(Fields::PARTS)?.parts;
        let span = parts.and_then(|parts| section::span(&parts, path, kind));
        Ok(span.map_or(FetchFieldValue::Missing, |span| FetchFieldValue::Octets {
            offset: span.offset,
            length: span.len,
        }))
    }

    /// Returns all header fields with this name, unfolded, one per line. MIME encoded words are not decoded.
    fn header(&mut self, name: &str) -> Result<FetchFieldValue, AdminError> {
        /// Longer values are truncated.
        const VALUE_BYTES_MAX: usize = 64 << 10;
        let header = self.header_with(name)?;
        let fields = message::header::fields(&header).filter(|field| field.is(name.as_bytes()));
        let values: Vec<_> = fields.map(|field| field.unfolded(VALUE_BYTES_MAX)).collect();
        Ok(match values.as_slice() {
            [] => FetchFieldValue::Missing,
            values => FetchFieldValue::Text(String::from_utf8_lossy(&values.join(&b'\n')).into_owned()),
        })
    }

    /// Returns header text that includes all fields with this name: cached fields if available, otherwise the
    /// whole header.
    fn header_with(&mut self, name: &str) -> Result<Bytes, AdminError> {
        let described = self.describe(Fields::named([name]))?;
        if let Some(header) = described.header(Fields::named([name])) {
            return Ok(header);
        }

        let span = described.header_span();
        let mut octets = Vec::new();
        while (octets.len() as u64) < span.len {
            let more = self.read(span.offset + octets.len() as u64, span.len - octets.len() as u64)?;
            if more.is_empty() {
                break;
            }
            octets.extend_from_slice(&more);
        }
        Ok(octets.into())
    }

    fn sent(&mut self, written: FetchDateFormat) -> Result<FetchFieldValue, AdminError> {
        let envelope = Envelope::from_fields(&self.header_with("date")?, &[b"date"], &Limits::default());
        let date = envelope.date.as_deref().and_then(message::date::parse);
        Ok(match (date, written) {
            (None, _) => FetchFieldValue::Missing,
            (Some(date), FetchDateFormat::UnixTime) => unix_time(date.unix),
            (Some(date), FetchDateFormat::ForEyes) => {
                FetchFieldValue::Text(format::text_in_zone(date.unix, date.zone_minutes))
            }
        })
    }

    /// Returns ENVELOPE, BODY or BODYSTRUCTURE as in a FETCH response, without the item name.
    fn structure(&mut self, field: &Field) -> Result<FetchFieldValue, AdminError> {
        let text = if *field == Field::Envelope {
            self.describe(Fields::ENVELOPE)?.envelope().to_vec()
        } else if *field == Field::BodyShort {
            self.describe(Fields::PARTS)?
                .parts
                .map(|parts| codec::imap::body(&parts).to_vec())
                .unwrap_or_default()
        } else {
            self.describe(Fields::STRUCTURE)?.body_structure().to_vec()
        };
        Ok(FetchFieldValue::Text(String::from_utf8_lossy(&text).into_owned()))
    }
}

pub(crate) fn flags(message: &MessageView) -> Vec<String> {
    let system = message.flags.iter().map(|flag| flag.as_str().to_owned());
    let keywords = message.keywords.iter().flat_map(|keywords| keywords.iter());
    system.chain(keywords.map(|keyword| keyword.as_str().to_owned())).collect()
}

fn date(unix_s: i64, written: FetchDateFormat) -> FetchFieldValue {
    match written {
        FetchDateFormat::ForEyes => FetchFieldValue::Text(format::text(unix_s)),
        FetchDateFormat::UnixTime => unix_time(unix_s),
    }
}

/// A time before 1970 is returned as text, because `Number` is unsigned. Real mail is not that old.
fn unix_time(unix_s: i64) -> FetchFieldValue {
    u64::try_from(unix_s).map_or_else(|_| FetchFieldValue::Text(unix_s.to_string()), FetchFieldValue::Number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_named_as_doveadm_names_them() {
        let names = "uid hdr.Subject body.1.2.mime body.header date.saved.unixtime UID text";
        let fields: Vec<_> = parse(names).unwrap().into_iter().map(|(_, field)| field).collect();
        let expected = [
            Field::Uid,
            Field::Header("subject".into()),
            Field::Section(vec![1, 2], SectionKind::Mime),
            Field::Section(vec![], SectionKind::Header),
            Field::Date(FetchDateKind::Saved, FetchDateFormat::UnixTime),
            Field::Text,
        ];
        assert_eq!(fields, expected);
        for bad in ["", "nonsense", "hdr.", "hdr.a:b", "body.0", "body.mime.1", "date.sent.x"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
