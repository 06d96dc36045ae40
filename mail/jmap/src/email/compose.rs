//! Writes the message for a new Email's properties (RFC 8621 §4.6).
//!
//! Invariant: no text from a client can end a header field and begin another.

use std::collections::BTreeMap;

use chrono::DateTime;
use mail_builder::headers::HeaderType;
use mail_builder::headers::address::Address;
use mail_builder::headers::content_type::ContentType;
use mail_builder::headers::date::Date;
use mail_builder::headers::message_id::MessageId;
use mail_builder::headers::raw::Raw;
use mail_builder::headers::text::Text;
use mail_builder::headers::url::URL;
use mail_builder::mime::{BodyPart, MimePart};
use serde::Deserialize;
use serde_json::Value;

use super::header::{AddressGroup, EmailAddress, Form, HeaderProperty};
use crate::standard::property;
use crate::{Error, Object, Result};

const BODY_PROPERTIES: [&str; 5] = ["bodyStructure", "textBody", "htmlBody", "attachments", "bodyValues"];
const PART_PROPERTIES: [&str; 11] = [
    "partId",
    "blobId",
    "size",
    "name",
    "type",
    "charset",
    "disposition",
    "cid",
    "language",
    "location",
    "subParts",
];
const PARTS_MAX: usize = 1000;

type HeaderFields = Vec<(String, HeaderType<'static>)>;

/// A valid Email whose blobs have yet to be read.
pub(crate) struct Draft {
    fields: HeaderFields,
    root: Part,
}

struct Part {
    fields: HeaderFields,
    content: PartContent,
}

enum PartContent {
    Text(String),
    Blob(String),
    Multipart(Vec<Part>),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BodyValue {
    value: String,
    #[serde(default)]
    is_encoding_problem: bool,
    #[serde(default)]
    is_truncated: bool,
}

/// Reads body parts.
struct PartReader {
    values: BTreeMap<String, BodyValue>,
    /// What the parts so far take. A value or a blob can be used many times.
    text_bytes: usize,
    parts: usize,
}

impl Draft {
    pub(crate) fn parse(new: &Object) -> Result<Self> {
        let properties =
            new.iter().filter(|(name, _)| *name != "@type" && !BODY_PROPERTIES.contains(&name.as_str()));
        let fields = header_fields(properties, HeaderProperty::of_email)?;
        if let Some((name, _)) =
            fields.iter().find(|(name, _)| name.to_ascii_lowercase().starts_with("content-"))
        {
            return Err(Error::invalid_property(
                &format!("header:{name}"),
                "this field belongs to a body part",
            ));
        }

        let values = property(new, "bodyValues")?.unwrap_or_default();
        let mut reader = PartReader { values, text_bytes: 0, parts: 0 };
        let root = match property::<Object>(new, "bodyStructure")? {
            Some(_)
                if BODY_PROPERTIES[1..4]
                    .iter()
                    .any(|name| new.get(*name).is_some_and(|value| !value.is_null())) =>
            {
                return Err(Error::invalid_property(
                    "bodyStructure",
                    "it excludes textBody, htmlBody and attachments",
                ));
            }
            Some(root) => reader.part(&root, None).map_err(within("bodyStructure"))?,
            None => reader.assemble(new)?,
        };

        if let Some((name, _)) = root.fields.iter().find(|(name, _)| has_field(&fields, name)) {
            return Err(Error::invalid_property(
                &format!("header:{name}"),
                "the root part has this field too",
            ));
        }
        Ok(Self { fields, root })
    }

    /// Once for each use.
    pub(crate) fn blob_ids(&self) -> Vec<&str> {
        self.root.blob_ids()
    }

    /// `domain` is for the `Message-ID`, if the client has given none.
    pub(crate) fn write(self, blobs: &BTreeMap<String, Vec<u8>>, now_s: i64, domain: &str) -> Vec<u8> {
        let Self { mut fields, mut root } = self;
        let id = format!("{:032x}@{domain}", rand::random::<u128>());
        let defaults: [(&str, HeaderType<'static>); 3] = [
            ("Message-ID", MessageId::new(id).into()),
            ("Date", Date::new(now_s).into()),
            ("MIME-Version", Raw::new("1.0").into()),
        ];

        fields.append(&mut root.fields);
        for (name, value) in defaults {
            if !has_field(&fields, name) {
                fields.insert(0, (name.to_owned(), value));
            }
        }

        let mut written = Vec::new();
        Part { fields, ..root }.into_mime(blobs).write_part(&mut written);
        if message::wire::is_wire(&written) { written } else { message::wire::convert(&written) }
    }
}

impl Part {
    fn multipart(subtype: &str, parts: Vec<Self>) -> Self {
        let kind = ContentType::new(format!("multipart/{subtype}"));
        Self {
            fields: vec![("Content-Type".to_owned(), kind.into())],
            content: PartContent::Multipart(parts),
        }
    }

    /// A multipart of one part is that part.
    fn combined(subtype: &str, mut parts: Vec<Self>) -> Option<Self> {
        if parts.len() > 1 { Some(Self::multipart(subtype, parts)) } else { parts.pop() }
    }

    fn blob_ids(&self) -> Vec<&str> {
        match &self.content {
            PartContent::Text(_) => Vec::new(),
            PartContent::Blob(id) => vec![id],
            PartContent::Multipart(parts) => parts.iter().flat_map(Self::blob_ids).collect(),
        }
    }

    fn into_mime(self, blobs: &BTreeMap<String, Vec<u8>>) -> MimePart<'_> {
        let kind = self
            .fields
            .iter()
            .find_map(|(name, value)| value.as_content_type().filter(|_| name == "Content-Type"));
        // An attached message must not be encoded (RFC 2046 §5.2.1).
        let is_message = kind.is_some_and(|kind| kind.c_type == "message/rfc822");

        let contents = match self.content {
            PartContent::Text(text) => BodyPart::Text(text.into()),
            PartContent::Blob(id) => BodyPart::Binary(blobs.get(&id).map_or(&[][..], Vec::as_slice).into()),
            PartContent::Multipart(parts) => {
                BodyPart::Multipart(parts.into_iter().map(|part| part.into_mime(blobs)).collect())
            }
        };
        let part = MimePart {
            headers: self.fields.into_iter().map(|(name, value)| (name.into(), value)).collect(),
            contents,
        };
        if is_message { part.transfer_encoding("8bit") } else { part }
    }
}

/// Reports a fault in a part as one in the Email's property.
fn within(name: &str) -> impl Fn(Error) -> Error {
    move |error| Error::invalid_property(name, error.description)
}

fn invalid_part(why: &str) -> Error {
    Error::invalid_property("bodyStructure", why)
}

impl PartReader {
    /// Builds the tree for `textBody`, `htmlBody` and `attachments`.
    fn assemble(&mut self, new: &Object) -> Result<Part> {
        let text = self.body(new, "textBody", "text/plain")?;
        let html = self.body(new, "htmlBody", "text/html")?;

        let mut related = Vec::from_iter(html);
        let mut files = Vec::new();
        for mut given in property::<Vec<Object>>(new, "attachments")?.unwrap_or_default() {
            let is_set = |given: &Object, name| given.get(name).is_some_and(|value| !value.is_null());
            let is_embedded = !related.is_empty()
                && is_set(&given, "cid")
                && given.get("disposition").is_none_or(|kind| kind != "attachment");
            if !is_set(&given, "disposition")
                && !given
                    .keys()
                    .any(|name| name.to_ascii_lowercase().starts_with("header:content-disposition"))
            {
                given.insert(
                    "disposition".to_owned(),
                    if is_embedded { "inline" } else { "attachment" }.into(),
                );
            }
            if is_embedded { &mut related } else { &mut files }
                .push(self.part(&given, None).map_err(within("attachments"))?);
        }

        let shown = Part::combined(
            "alternative",
            text.into_iter().chain(Part::combined("related", related)).collect(),
        );
        if files.is_empty() {
            let kind = ContentType::new("text/plain").attribute("charset", "utf-8");
            let empty = || Part {
                fields: vec![("Content-Type".to_owned(), kind.into())],
                content: PartContent::Text(String::new()),
            };
            return Ok(shown.unwrap_or_else(empty));
        }
        Ok(Part::multipart("mixed", shown.into_iter().chain(files).collect()))
    }

    fn body(&mut self, new: &Object, name: &str, kind: &str) -> Result<Option<Part>> {
        match property::<Vec<Object>>(new, name)?.as_deref() {
            None | Some([]) => Ok(None),
            Some([part]) => self.part(part, Some(kind)).map(Some).map_err(within(name)),
            Some(_) => Err(Error::invalid_property(name, "it takes one part")),
        }
    }

    fn part(&mut self, given: &Object, required_type: Option<&str>) -> Result<Part> {
        self.parts += 1;
        if self.parts > PARTS_MAX {
            return Err(invalid_part("there are too many parts"));
        }

        let content = self.content(given)?;
        let default = match &content {
            PartContent::Text(_) => "text/plain",
            PartContent::Blob(_) => "application/octet-stream",
            PartContent::Multipart(_) => "multipart/mixed",
        };
        let kind =
            property::<String>(given, "type")?.unwrap_or_else(|| required_type.unwrap_or(default).to_owned());
        let mut kind = kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let is_valid = kind.split_once('/').is_some_and(|(top, sub)| is_token(top) && is_token(sub));
        let fits = kind.starts_with("multipart/") == matches!(content, PartContent::Multipart(_));
        // Browsers give a file no type, or one such as multipart/related for `.mht`.
        let is_file = matches!(content, PartContent::Blob(_)) && is_line(&kind);
        if is_file && !(is_valid && fits) {
            default.clone_into(&mut kind);
        }
        if !(is_file || is_valid && fits) || required_type.is_some_and(|required| required != kind) {
            return Err(invalid_part("a part's type is invalid, or does not fit its content"));
        }

        let mut fields = mime_fields(given, kind, &content)?;
        let others = given.iter().filter(|(name, _)| !PART_PROPERTIES.contains(&name.as_str()));
        let others = header_fields(others, HeaderProperty::parse)?;
        if others.iter().any(|(name, _)| {
            has_field(&fields, name) || name.eq_ignore_ascii_case("content-transfer-encoding")
        }) {
            return Err(invalid_part("a part sets a header field twice, or its transfer encoding"));
        }
        fields.extend(others);
        Ok(Part { fields, content })
    }

    fn content(&mut self, given: &Object) -> Result<PartContent> {
        let part_id: Option<String> = property(given, "partId")?;
        let children: Option<Vec<Object>> = property(given, "subParts")?;
        match (part_id, property(given, "blobId")?, children) {
            (Some(id), None, None) => {
                let value =
                    self.values.get(&id).filter(|value| !value.is_encoding_problem && !value.is_truncated);
                let value =
                    value.ok_or_else(|| invalid_part("a partId has no complete value in bodyValues"))?;

                self.text_bytes += value.value.len();
                if self.text_bytes > crate::limits::REQUEST_BYTES_MAX {
                    return Err(invalid_part("the parts have too much text"));
                }
                Ok(PartContent::Text(value.value.clone()))
            }
            (None, Some(blob), None) => Ok(PartContent::Blob(blob)),
            (None, None, Some(children)) if !children.is_empty() => children
                .iter()
                .map(|child| self.part(child, None))
                .collect::<Result<_>>()
                .map(PartContent::Multipart),
            _ => Err(invalid_part("a part needs exactly one of partId, blobId and subParts")),
        }
    }
}

fn mime_fields(given: &Object, kind: String, content: &PartContent) -> Result<HeaderFields> {
    let checked = |name: &str, is_valid: fn(&str) -> bool| match property::<String>(given, name)? {
        Some(text) if text.is_empty() => Ok(None),
        Some(text) if !is_valid(&text) => Err(invalid_part(&format!("a part's {name} is invalid"))),
        text => Ok(text),
    };
    let name = checked("name", is_line)?;
    let charset = if let PartContent::Text(_) = content {
        Some("utf-8".to_owned())
    } else {
        checked("charset", is_token)?
    };

    let mut content_type = ContentType::new(kind);
    content_type.attributes.extend(charset.map(|charset| ("charset".into(), charset.into())));
    content_type.attributes.extend(name.clone().map(|name| ("name".into(), name.into())));
    let mut fields: Vec<(&str, HeaderType<'static>)> = vec![("Content-Type", content_type.into())];

    if let Some(kind) = checked("disposition", is_token)? {
        let mut disposition = ContentType::new(kind.to_ascii_lowercase());
        disposition.attributes.extend(name.map(|name| ("filename".into(), name.into())));
        fields.push(("Content-Disposition", disposition.into()));
    }
    let id = checked("cid", |id| is_bracketable(unbracketed(id)))?;
    fields.extend(id.map(|id| ("Content-ID", MessageId::new(unbracketed(&id).to_owned()).into())));
    fields.extend(checked("location", is_line)?.map(|url| ("Content-Location", Raw::new(url).into())));

    let languages: Vec<String> = property(given, "language")?.unwrap_or_default();
    if !languages.iter().all(|tag| is_token(tag)) {
        return Err(invalid_part("a part's language is invalid"));
    }
    fields
        .extend((!languages.is_empty()).then(|| ("Content-Language", Raw::new(languages.join(", ")).into())));
    Ok(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect())
}

fn has_field(fields: &HeaderFields, name: &str) -> bool {
    fields.iter().any(|(known, _)| known.eq_ignore_ascii_case(name))
}

fn is_line(text: &str) -> bool {
    !text.chars().any(|letter| letter.is_control() && letter != '\t')
}

/// RFC 2045 §5.1.
fn is_token(text: &str) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_graphic() && !b"()<>@,;:\\\"/[]?=".contains(&byte))
}

/// Whether the text can stand between angle brackets.
pub(crate) fn is_bracketable(text: &str) -> bool {
    is_line(text) && !text.contains(['<', '>'])
}

/// Clients copy an id from a header field, together with its angle brackets.
fn unbracketed(id: &str) -> &str {
    id.trim().strip_prefix('<').and_then(|id| id.strip_suffix('>')).unwrap_or(id)
}

fn header_fields<'a>(
    properties: impl Iterator<Item = (&'a String, &'a Value)>,
    parse: fn(&str) -> Option<HeaderProperty>,
) -> Result<HeaderFields> {
    let mut fields = HeaderFields::new();
    let mut names = std::collections::BTreeSet::new();
    for (name, value) in properties.filter(|(_, value)| !value.is_null()) {
        let invalid = |why| Error::invalid_property(name, why);
        let header = parse(name).ok_or_else(|| invalid("this property cannot be set"))?;
        if !names.insert(header.field.to_ascii_lowercase()) {
            return Err(invalid("two properties set this header field"));
        }

        let instances = if header.is_all {
            value.as_array().ok_or_else(|| invalid("not a list"))?
        } else {
            std::slice::from_ref(value)
        };
        for instance in
            instances.iter().filter(|instance| instance.as_array().is_none_or(|list| !list.is_empty()))
        {
            let value = field_value(header.form, instance);
            fields.push((
                header.field.clone(),
                value.ok_or_else(|| invalid("the value does not fit this header field"))?,
            ));
        }
    }
    Ok(fields)
}

fn field_value(form: Form, value: &Value) -> Option<HeaderType<'static>> {
    let bracketed = || -> Option<Vec<String>> {
        let all = Vec::<String>::deserialize(value).ok()?;
        all.iter()
            .map(|one| Some(unbracketed(one)).filter(|one| is_bracketable(one)).map(str::to_owned))
            .collect()
    };
    Some(match form {
        Form::Raw => {
            let unfolded = value.as_str()?.replace("\r\n ", " ").replace("\r\n\t", "\t");
            Raw::new(Some(unfolded.trim_start_matches(' ')).filter(|text| is_line(text))?.to_owned()).into()
        }
        Form::Text => Text::new(
            value
                .as_str()
                .map(|text| text.trim_matches(['\r', '\n']))
                .filter(|text| is_line(text))?
                .to_owned(),
        )
        .into(),
        Form::Addresses => Address::new_list(addresses(Vec::deserialize(value).ok()?)?).into(),
        Form::GroupedAddresses => {
            let mut all = Vec::new();
            for group in Vec::<AddressGroup>::deserialize(value).ok()? {
                let members = addresses(group.addresses)?;
                match group.name {
                    Some(name) => {
                        all.push(Address::new_group(Some(Some(name).filter(|name| is_line(name))?), members))
                    }
                    None => all.extend(members),
                }
            }
            Address::new_list(all).into()
        }
        Form::MessageIds => MessageId::from(bracketed()?).into(),
        Form::Date => Raw::new(
            DateTime::parse_from_rfc3339(value.as_str()?).ok()?.format("%a, %d %b %Y %T %z").to_string(),
        )
        .into(),
        Form::Urls => URL::from(bracketed()?).into(),
    })
}

fn addresses(all: Vec<EmailAddress>) -> Option<Vec<Address<'static>>> {
    let valid = |EmailAddress { name, email }| {
        (is_bracketable(&email) && name.as_deref().is_none_or(is_line))
            .then(|| Address::new_address(name, email))
    };
    all.into_iter().flat_map(EmailAddress::unpasted).map(valid).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::email::describe_message;

    fn parse(new: &Value) -> Result<Draft> {
        Draft::parse(new.as_object().unwrap())
    }

    #[test]
    fn a_draft_reads_back_as_it_was_given() {
        let new = json!({
            "from": [{ "name": "Ada, the \"Gräfin\"", "email": "ada@example.org" }],
            "subject": "Grüße =?x?q?y?=",
            "sentAt": "2026-01-02T03:04:05+01:30",
            "references": ["a@x", "b@x"],
            "bodyValues": { "t": { "value": "one\ntwo ü" }, "h": { "value": "<img src=cid:i>" } },
            "textBody": [{ "partId": "t" }],
            "htmlBody": [{ "partId": "h" }],
            "attachments": [
                { "blobId": "B", "type": "image/png", "cid": "i" },
                { "blobId": "B", "type": "text/csv", "name": "Übersicht 1.csv" },
            ],
        });
        let blobs = [("B".to_owned(), b"a\nb\r\n\xff".to_vec())].into();
        let read = describe_message(&parse(&new).unwrap().write(&blobs, 0, "example.org")).unwrap();

        for name in ["from", "subject", "sentAt", "references"] {
            assert_eq!(read[name], new[name]);
        }
        assert_eq!(read["bodyValues"]["1"]["value"], "one\ntwo ü");
        let files: Vec<_> = read["attachments"]
            .as_array()
            .unwrap()
            .iter()
            .map(|part| json!([part["name"], part["cid"], part["size"]]))
            .collect();
        assert_eq!(files, [json!([null, "i", 6]), json!(["Übersicht 1.csv", null, 6])]);
    }

    #[test]
    fn a_draft_is_kept_if_its_fault_has_one_meaning() {
        let to = |email: &str| json!({ "to": [{ "email": email }] });
        let file = |name: &str, value: &str| json!({ "attachments": [{ "blobId": "B", name: value }] });
        let carol = |name: &str| json!([{ "name": name, "email": "carol@x" }]);
        let text = json!({ "bodyValues": { "t": { "value": "ü" } }, "textBody": [{ "partId": "t", "charset": "latin1", "size": 1 }] });

        for (new, path, expected) in [
            (to("Carol Smith <carol@x>"), "/to", carol("Carol Smith")),
            (to(" Müller, Carol <carol@x>;\n"), "/to", carol("Müller, Carol")),
            (to("\"Smith, C\" <carol@x>, dave@x"), "/to/1/email", json!("dave@x")),
            (to("<carol@x>"), "/to/0/email", json!("carol@x")),
            (file("type", "multipart/related"), "/attachments/0/type", json!("application/octet-stream")),
            (file("type", ""), "/attachments/0/type", json!("application/octet-stream")),
            (file("charset", ""), "/attachments/0/size", json!(0)),
            (file("cid", "<i@x>"), "/attachments/0/cid", json!("i@x")),
            (json!({ "inReplyTo": ["<a@x>"] }), "/inReplyTo", json!(["a@x"])),
            (json!({ "@type": "Email", "subject": "pasted\r\n" }), "/subject", json!("pasted")),
            (text, "/bodyValues/1/value", json!("ü")),
        ] {
            let written = parse(&new).unwrap().write(&BTreeMap::new(), 0, "example.org");
            assert_eq!(json!(describe_message(&written).unwrap()).pointer(path), Some(&expected), "{new}");
        }
    }

    #[test]
    fn no_text_can_add_a_header_field() {
        let evil = "x\r\nBcc: eve@example.org";
        let part = |name: &str, value: Value| json!({ "bodyStructure": { "blobId": "B", name: value } });
        let mut all = vec![
            json!({ "subject": evil }),
            json!({ "header:X": evil }),
            json!({ format!("header:{evil}"): "x" }),
            json!({ "to": [{ "email": evil }] }),
            json!({ "to": [{ "name": evil, "email": "a@x" }] }),
            json!({ "header:To:asGroupedAddresses": [{ "name": evil, "addresses": [] }] }),
            json!({ "messageId": [evil] }),
            json!({ "header:List-Post:asURLs": [evil] }),
            part("language", json!([evil])),
        ];
        all.extend(
            ["name", "type", "charset", "disposition", "cid", "location"].map(|name| part(name, evil.into())),
        );

        for new in all {
            assert_eq!(
                parse(&new).err().map(|error| error.kind),
                Some(crate::ErrorKind::InvalidProperties),
                "{new}"
            );
        }
    }
}
