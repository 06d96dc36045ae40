//! The `body` extension (RFC 5173).
//!
//! Except with `:raw`, the transfer encoding and charset are decoded before matching. `:text` also strips
//! HTML tags.

use message::decode::undeclared;

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::parts::{FlatPart, Kind, PART_BYTES_MAX};
use crate::run::Run;
use crate::text::Text;

/// The cost of one content type comparison, as an equivalent number of scanned octets.
const TYPE_BYTES: usize = 16;

#[derive(Debug)]
enum BodyTransform {
    /// The undecoded message body.
    Raw,
    /// The visible text of `text/*` parts.
    Text,
    /// The parts that match one of these content types.
    Content(Vec<Text>),
}

#[derive(Debug)]
pub(crate) struct BodyTest {
    what: BodyTransform,
    matcher: Matcher,
    keys: Keys,
}

pub(crate) fn body(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<BodyTest, SieveError> {
    checker.needs("body", "'body'", a.line)?;
    checker.reads_body = true;
    let raw = a.tag("raw");
    let text = a.tag("text");
    let content = a.tag_texts("content")?;
    let what = match (raw, text, content) {
        (true, false, None) => BodyTransform::Raw,
        (false, _, None) => BodyTransform::Text,
        (false, false, Some(types)) => BodyTransform::Content(checker.texts(&types, a.line)?),
        (_, _, _) => return Err(a.error("only one of :raw, :text and :content can be used")),
    };
    let matcher = checker.matcher(a)?;
    Ok(BodyTest { what, matcher, keys: checker.keys(matcher, a)? })
}

impl BodyTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let octets = run.mail.octets;
        run.charge_scan(4 * octets.len())?;
        let parts = run.parts()?;

        let values = match &self.what {
            BodyTransform::Raw => {
                let message = parts.first().filter(|message| message.has_body(octets));
                message.map(|message| raw(message.body.of(octets))).into_iter().collect()
            }
            BodyTransform::Text => values(&parts, octets, &["text".to_owned()], FlatPart::visible_text),
            BodyTransform::Content(types) => {
                let types = run.texts(types)?;
                run.charge_scan(TYPE_BYTES.saturating_mul(parts.len()).saturating_mul(types.len()))?;
                values(&parts, octets, &types, FlatPart::decoded)
            }
        };

        // "MUST NOT set match variables" (RFC 5173 §6).
        Ok(run.find(self.matcher, &values, &self.keys)?.is_some())
    }
}

/// Returns the text of each part that matches `types` and has a body. A multipart contributes its prologue
/// and epilogue, and an embedded message contributes its header (RFC 5173 §5.2).
fn values(
    parts: &[FlatPart],
    octets: &[u8],
    types: &[String],
    read: fn(&FlatPart, &[u8]) -> String,
) -> Vec<String> {
    let is_wanted =
        |part: &FlatPart| part.has_body(octets) && types.iter().any(|wanted| is_type(part, wanted));
    let mut values = Vec::new();
    for (at, part) in parts.iter().enumerate().filter(|(_, part)| is_wanted(part)) {
        match part.kind {
            Kind::Leaf => values.push(read(part, octets)),
            Kind::Multipart => values.extend(part.prologue_and_epilogue(octets).map(raw)),
            Kind::Message => {
                values.extend(parts.get(at + 1).map(|inner| undeclared(inner.header.of(octets))))
            }
        }
    }
    values
}

fn raw(octets: &[u8]) -> String {
    undeclared(octets.get(..PART_BYTES_MAX).unwrap_or(octets))
}

/// `""` matches every type, and `"text"` matches `text/*` (RFC 5173 §5.2).
fn is_type(part: &FlatPart, wanted: &str) -> bool {
    let kind = &part.mime.content_type;
    match wanted.split_once('/') {
        Some((main, subtype)) => kind.is(main, subtype),
        None => wanted.is_empty() || kind.is_kind(wanted),
    }
}
