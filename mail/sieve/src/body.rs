//! The `body` extension (RFC 5173).
//!
//! Except with `:raw`, the transfer encoding and charset are decoded before matching. `:text` also strips
//! HTML tags.

use message::decode::undeclared;

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::parts::{FlatPart, Kind};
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
        let parts = run.parts()?;

        let values = match &self.what {
            BodyTransform::Raw => {
                run.charge_scan(4 * octets.len())?;
                let message = parts.first().filter(|message| message.has_body(octets));
                message.map(|message| undeclared(message.body.of(octets))).into_iter().collect()
            }
            BodyTransform::Text => values(run, &parts, &["text".to_owned()], FlatPart::visible_text)?,
            BodyTransform::Content(types) => {
                let types = run.texts(types)?;
                values(run, &parts, &types, FlatPart::decoded)?
            }
        };

        // "MUST NOT set match variables" (RFC 5173 §6).
        Ok(run.find(self.matcher, &values, &self.keys)?.is_some())
    }
}

/// Returns the text of each part that matches `types` and has a body. A multipart contributes its prologue
/// and epilogue, and an embedded message contributes its header (RFC 5173 §5.2).
fn values(
    run: &mut Run<'_>,
    parts: &[FlatPart],
    types: &[String],
    read: fn(&FlatPart, &[u8]) -> String,
) -> Result<Vec<String>, SieveError> {
    let octets = run.mail.octets;
    run.charge_scan(TYPE_BYTES.saturating_mul(parts.len()).saturating_mul(types.len()))?;
    let is_wanted =
        |part: &FlatPart| part.has_body(octets) && types.iter().any(|wanted| is_type(part, wanted));

    let mut values = Vec::new();
    for (at, part) in parts.iter().enumerate().filter(|(_, part)| is_wanted(part)) {
        let sources = match part.kind {
            Kind::Leaf => {
                run.charge_scan(4 * part.body.of(octets).len())?;
                values.push(read(part, octets));
                continue;
            }
            Kind::Multipart => part.prologue_and_epilogue(octets).to_vec(),
            Kind::Message => parts.get(at + 1).map(|inner| inner.header.of(octets)).into_iter().collect(),
        };
        for source in sources {
            run.charge_scan(4 * source.len())?;
            values.push(undeclared(source));
        }
    }
    Ok(values)
}

/// `""` matches every type, and `"text"` matches `text/*` (RFC 5173 §5.2).
fn is_type(part: &FlatPart, wanted: &str) -> bool {
    let kind = &part.mime.content_type;
    match wanted.split_once('/') {
        Some((main, subtype)) => kind.is(main, subtype),
        None => wanted.is_empty() || kind.is_kind(wanted),
    }
}
