//! Body parts: their properties, their text, and which of them to show (RFC 8621 §4.1.4).
//!
//! A part's id is its position among the parts that are not multiparts. An attached message is one such part.

use std::collections::BTreeMap;

use message::decode::{TransferEncoding, knows_charset, to_text};
use message::{Content, Limits, MimePart, decoded_param};
use serde::Deserialize;
use serde_json::{Value, json};

use super::budget::Budget;
use super::header::{HeaderProperty, all_fields, lossy};
use crate::standard::get::distinct_properties;
use crate::{Error, Result};

/// Each level takes two levels of JSON, which parsers limit.
const DEPTH_MAX: usize = 40;
const DEFAULT_PROPERTIES: [&str; 10] =
    ["partId", "blobId", "size", "name", "type", "charset", "disposition", "cid", "language", "location"];

pub(crate) fn parse_message(wire: &[u8]) -> MimePart {
    message::parse(wire, &Limits { depth_max: DEPTH_MAX, ..Limits::default() }).root
}

/// In the order of the message.
pub(crate) fn leaves(root: &MimePart) -> Vec<&MimePart> {
    match &root.content {
        Content::Multipart(children) => children.iter().flat_map(leaves).collect(),
        Content::Leaf | Content::Message(_) => vec![root],
    }
}

fn decode(part: &MimePart, wire: &[u8], take: &mut dyn FnMut(&[u8]) -> bool) {
    TransferEncoding::named(part.mime.encoding.as_deref()).decode(part.body.of(wire), take);
}

/// A part's content without its transfer encoding.
pub(crate) fn decoded(part: &MimePart, wire: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    decode(part, wire, &mut |piece| {
        content.extend_from_slice(piece);
        true
    });
    content
}

fn decoded_size(part: &MimePart, wire: &[u8]) -> usize {
    let mut size = 0;
    decode(part, wire, &mut |piece| {
        size += piece.len();
        true
    });
    size
}

/// With line feeds as line ends.
pub(super) fn text_of(part: &MimePart, wire: &[u8]) -> String {
    to_text(part.mime.content_type.param("charset").unwrap_or_default(), &decoded(part, wire))
        .replace("\r\n", "\n")
}

fn name_of(part: &MimePart) -> Option<String> {
    let file_name = part.mime.disposition.as_ref().and_then(|given| decoded_param(&given.params, "filename"));
    file_name.or_else(|| decoded_param(&part.mime.content_type.params, "name"))
}

fn disposition_of(part: &MimePart) -> Option<String> {
    part.mime.disposition.as_ref().map(|given| lossy(&given.kind).to_ascii_lowercase())
}

pub(super) fn is_html(part: &MimePart) -> bool {
    part.mime.content_type.is("text", "html")
}

fn is_plain(part: &MimePart) -> bool {
    part.mime.content_type.is("text", "plain")
}

fn is_media(part: &MimePart) -> bool {
    ["image", "audio", "video"].iter().any(|kind| part.mime.content_type.is_kind(kind))
}

/// The parts to show in sequence, for a client that prefers plain text or HTML, and the parts to offer for download.
#[derive(Default)]
pub(super) struct Roles<'a> {
    pub(super) text: Vec<&'a MimePart>,
    pub(super) html: Vec<&'a MimePart>,
    attachments: Vec<&'a MimePart>,
}

/// Where in the tree a part is.
#[derive(Clone, Copy)]
struct Branch {
    in_alternative: bool,
    is_for_text: bool,
    is_for_html: bool,
}

impl<'a> Roles<'a> {
    pub(super) fn of(root: &'a MimePart) -> Self {
        let mut roles = Self::default();
        let everywhere = Branch { in_alternative: false, is_for_text: true, is_for_html: true };
        roles.add_children("mixed", std::slice::from_ref(root), everywhere);
        roles
    }

    pub(super) fn has_attachment(&self) -> bool {
        self.attachments.iter().any(|part| disposition_of(part).as_deref() != Some("inline"))
    }

    fn add_children(&mut self, subtype: &str, children: &'a [MimePart], mut branch: Branch) {
        let text_before = self.text.len();
        let html_before = self.html.len();
        for (position, part) in children.iter().enumerate() {
            if let Content::Multipart(below) = &part.content {
                let subtype = lossy(&part.mime.content_type.subtype).to_ascii_lowercase();
                let in_alternative = branch.in_alternative || subtype == "alternative";
                self.add_children(&subtype, below, Branch { in_alternative, ..branch });
                continue;
            }

            // Only the first part of a related multipart is shown. A later text with a name is a file.
            let is_placed =
                position == 0 || (subtype != "related" && (is_media(part) || name_of(part).is_none()));
            let can_show = is_plain(part) || is_html(part) || is_media(part);
            if !is_placed || !can_show || disposition_of(part).as_deref() == Some("attachment") {
                self.attachments.push(part);
            } else if subtype == "alternative" {
                self.add_alternative(part, branch);
            } else {
                self.add_shown(part, &mut branch);
            }
        }

        // An alternative with only one kind of text serves both kinds of client.
        if subtype == "alternative" && branch.is_for_text && branch.is_for_html {
            if self.text.len() == text_before {
                self.text.extend(&self.html[html_before..]);
            } else if self.html.len() == html_before {
                self.html.extend(&self.text[text_before..]);
            }
        }
    }

    fn add_alternative(&mut self, part: &'a MimePart, branch: Branch) {
        if is_plain(part) && branch.is_for_text {
            self.text.push(part);
        } else if is_html(part) && branch.is_for_html {
            self.html.push(part);
        } else {
            self.attachments.push(part);
        }
    }

    /// Within an alternative, a text decides which kind of client its later siblings are for.
    fn add_shown(&mut self, part: &'a MimePart, branch: &mut Branch) {
        if branch.in_alternative {
            branch.is_for_html &= !is_plain(part);
            branch.is_for_text &= !is_html(part);
        }

        self.text.extend(branch.is_for_text.then_some(part));
        self.html.extend(branch.is_for_html.then_some(part));
        let is_for_both = branch.is_for_text && branch.is_for_html;
        let is_for_none = !branch.is_for_text && !branch.is_for_html;
        if is_for_none || (is_media(part) && !is_for_both) {
            self.attachments.push(part);
        }
    }
}

/// The arguments of `Email/get` and `Email/parse` that concern body parts.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct BodyArguments {
    body_properties: Option<Vec<String>>,
    pub(super) fetch_text_body_values: bool,
    #[serde(rename = "fetchHTMLBodyValues")]
    pub(super) fetch_html_body_values: bool,
    pub(super) fetch_all_body_values: bool,
    max_body_value_bytes: u64,
}

impl BodyArguments {
    pub(super) fn checked(mut self) -> Result<Self> {
        self.body_properties = self.body_properties.map(distinct_properties).transpose()?;
        let names = self.body_properties.as_deref().unwrap_or_default();
        let is_known = |name: &str| {
            DEFAULT_PROPERTIES.contains(&name)
                || matches!(name, "headers" | "subParts")
                || HeaderProperty::parse(name).is_some()
        };
        match names.iter().find(|name| !is_known(name)) {
            Some(unknown) => Err(Error::invalid_arguments(format!("a body part has no property {unknown}"))),
            None => Ok(self),
        }
    }
}

/// A parsed message, from which properties are taken.
pub(super) struct Body<'a> {
    wire: &'a [u8],
    root: &'a MimePart,
    /// The message's own blob.
    blob: &'a str,
    arguments: &'a BodyArguments,
    budget: &'a Budget,
    leaves: Vec<&'a MimePart>,
    roles: Roles<'a>,
}

impl<'a> Body<'a> {
    pub(super) fn new(
        wire: &'a [u8],
        root: &'a MimePart,
        blob: &'a str,
        arguments: &'a BodyArguments,
        budget: &'a Budget,
    ) -> Self {
        Self { wire, root, blob, arguments, budget, leaves: leaves(root), roles: Roles::of(root) }
    }

    pub(super) fn property(&self, name: &str) -> Result<Value> {
        let list = |parts: &[&MimePart]| parts.iter().map(|part| self.describe(part)).collect();
        match name {
            "bodyStructure" => self.describe(self.root),
            "textBody" => list(&self.roles.text),
            "htmlBody" => list(&self.roles.html),
            "attachments" => list(&self.roles.attachments),
            _ => self.values(),
        }
    }

    /// `None` for a multipart.
    fn part_id(&self, part: &MimePart) -> Option<usize> {
        let first = self.leaves.partition_point(|leaf| leaf.header.offset < part.header.offset);
        let mut candidates =
            self.leaves[first..].iter().take_while(|leaf| leaf.header.offset == part.header.offset);
        candidates.position(|leaf| std::ptr::eq(*leaf, part)).map(|position| first + position + 1)
    }

    fn describe(&self, part: &MimePart) -> Result<Value> {
        let mut names: Vec<&str> = match &self.arguments.body_properties {
            Some(names) => names.iter().map(String::as_str).collect(),
            None => DEFAULT_PROPERTIES.to_vec(),
        };
        // Without its children a multipart says nothing.
        if matches!(part.content, Content::Multipart(_)) && !names.contains(&"subParts") {
            names.push("subParts");
        }

        let members = names.into_iter().map(|name| Ok((name, self.part_property(part, name)?)));
        Ok(self.budget.object(members)?.into())
    }

    fn part_property(&self, part: &MimePart, name: &str) -> Result<Value> {
        let mime = &part.mime;
        let kind = &mime.content_type;
        let header = part.header.of(self.wire);
        let value: Value = match name {
            "partId" => self.part_id(part).map(|id| id.to_string()).into(),
            "blobId" => self.part_id(part).map(|id| format!("{}-{id}", self.blob)).into(),
            "size" => self.part_id(part).map_or(0, |_| decoded_size(part, self.wire)).into(),
            "headers" => return all_fields(header, self.budget),
            "name" => name_of(part).into(),
            "type" => format!("{}/{}", lossy(&kind.kind), lossy(&kind.subtype)).to_ascii_lowercase().into(),
            "charset" => kind
                .param("charset")
                .map(lossy)
                .or_else(|| kind.is_kind("text").then(|| "us-ascii".to_owned()))
                .into(),
            "disposition" => disposition_of(part).into(),
            "cid" => mime
                .id
                .as_deref()
                .map(|id| message::ids(id).next().map_or_else(|| lossy(id), |id| lossy(&id)))
                .into(),
            "language" if mime.language.is_empty() => Value::Null,
            "language" => mime.language.iter().map(|tag| lossy(tag)).collect(),
            "location" => mime.location.as_deref().map(lossy).into(),
            "subParts" => match &part.content {
                Content::Multipart(children) => {
                    return children.iter().map(|child| self.describe(child)).collect();
                }
                Content::Leaf | Content::Message(_) => Value::Null,
            },
            _ => match HeaderProperty::parse(name) {
                Some(property) => return property.value(header, self.budget),
                None => Value::Null,
            },
        };
        self.budget.charge(value)
    }

    fn values(&self) -> Result<Value> {
        let lists = [
            (self.arguments.fetch_text_body_values, &self.roles.text),
            (self.arguments.fetch_html_body_values, &self.roles.html),
            (self.arguments.fetch_all_body_values, &self.leaves),
        ];
        let wanted = lists.into_iter().filter(|(is_wanted, _)| *is_wanted).flat_map(|(_, parts)| parts);

        let texts = wanted.filter(|part| part.mime.content_type.is_kind("text"));
        let by_id: BTreeMap<String, &MimePart> =
            texts.map(|part| (self.part_id(part).unwrap_or_default().to_string(), *part)).collect();

        let members = by_id.iter().map(|(id, part)| Ok((id.as_str(), self.budget.charge(self.value(part))?)));
        Ok(self.budget.object(members)?.into())
    }

    fn value(&self, part: &MimePart) -> Value {
        let mut text = text_of(part, self.wire);
        let is_known = |encoding: &[u8]| {
            ["7bit", "8bit", "binary", "base64", "quoted-printable"]
                .iter()
                .any(|name| name.as_bytes().eq_ignore_ascii_case(encoding))
        };
        let is_encoding_problem = text.contains(char::REPLACEMENT_CHARACTER)
            || part.mime.content_type.param("charset").is_some_and(|charset| !knows_charset(charset))
            || part.mime.encoding.as_deref().is_some_and(|encoding| !is_known(encoding));

        let bytes_max = usize::try_from(self.arguments.max_body_value_bytes).unwrap_or(usize::MAX);
        let is_truncated = bytes_max > 0 && text.len() > bytes_max;
        if is_truncated {
            text.truncate(text.floor_char_boundary(bytes_max));
            if let Some(open) = text.rfind('<').filter(|open| is_html(part) && !text[*open..].contains('>')) {
                text.truncate(open);
            }
            text.shrink_to_fit();
        }

        let mut value = json!({ "isEncodingProblem": is_encoding_problem, "isTruncated": is_truncated });
        value["value"] = text.into();
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaf(kind: &str, more: &str) -> String {
        format!("Content-Type: {kind}\r\n{more}\r\nx")
    }

    fn multipart(subtype: &str, boundary: &str, parts: &[String]) -> String {
        let parts: String = parts.iter().map(|part| format!("--{boundary}\r\n{part}\r\n")).collect();
        format!("Content-Type: multipart/{subtype}; boundary={boundary}\r\n\r\n{parts}--{boundary}--")
    }

    fn lists(wire: &str) -> [Vec<usize>; 3] {
        let root = parse_message(wire.as_bytes());
        let arguments = BodyArguments::default();
        let budget = Budget::of(&Default::default());
        let body = Body::new(wire.as_bytes(), &root, "M", &arguments, &budget);
        [&body.roles.text, &body.roles.html, &body.roles.attachments]
            .map(|parts| parts.iter().filter_map(|part| body.part_id(part)).collect())
    }

    #[test]
    fn a_list_message_with_alternatives_is_divided_as_in_the_rfc() {
        let text = || leaf("text/plain", "");
        let image = || leaf("image/jpeg", "");
        let plain = multipart("mixed", "d", &[text(), image(), text()]);
        let rich = multipart("related", "e", &[leaf("text/html", ""), image()]);
        let inner = [
            multipart("alternative", "c", &[plain, rich]),
            leaf("image/jpeg", "Content-Disposition: attachment\r\n"),
            leaf("application/x-excel", ""),
            leaf("message/rfc822", ""),
        ];
        let wire = multipart("mixed", "a", &[text(), multipart("mixed", "b", &inner), text()]);

        assert_eq!(lists(&wire), [vec![1, 2, 3, 4, 10], vec![1, 5, 10], vec![3, 6, 7, 8, 9]]);
    }

    #[test]
    fn an_alternative_with_only_html_has_it_as_its_text_too() {
        assert_eq!(
            lists(&multipart("alternative", "a", &[leaf("text/html", "")])),
            [vec![1], vec![1], vec![]]
        );
    }
}
