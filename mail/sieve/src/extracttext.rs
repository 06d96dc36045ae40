//! The `extracttext` extension (RFC 5703 §7), which stores the text of a MIME part in a variable.

use message::decode::knows_charset;

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::parts::{FlatPart, Kind};
use crate::run::Run;
use crate::variables::{self, Modifier};

/// The supported transfer encodings (RFC 2045 §6).
const ENCODINGS: [&str; 5] = ["7bit", "8bit", "binary", "quoted-printable", "base64"];

#[derive(Debug)]
pub(crate) struct ExtractText {
    modifiers: Vec<Modifier>,
    /// `:first`: the maximum number of characters to extract.
    first: Option<usize>,
    name: String,
}

pub(crate) fn read(checker: &Checker, a: &mut Arguments<'_>) -> Result<ExtractText, SieveError> {
    checker.needs("extracttext", "'extracttext'", a.line)?;
    checker.needs("variables", "'extracttext'", a.line)?;
    if checker.loops.is_empty() {
        return Err(a.error("it is not inside 'foreverypart'"));
    }
    let modifiers = variables::modifiers(checker, a)?;
    let first = a.tag_number("first")?.map(|first| usize::try_from(first).unwrap_or(usize::MAX));
    Ok(ExtractText { modifiers, first, name: variables::name(checker, a)? })
}

impl ExtractText {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let parts = run.parts()?;
        let octets = run.mail.octets;
        let part = run.part.and_then(|at| parts.get(at)).filter(|part| is_readable(part));
        let text = match part {
            Some(part) => {
                run.charge_scan(4 * part.body.of(octets).len())?;
                part.visible_text(octets)
            }
            None => String::new(),
        };
        run.charge_memory(text.len())?;

        let text = match self.first {
            Some(first) => text.chars().take(first).collect(),
            None => text,
        };
        run.assign(&self.name, Modifier::apply_all(&self.modifiers, text))
    }
}

/// Returns whether the part is text in a supported charset and encoding. For other parts, "an empty string
/// will result" (RFC 5703 §7).
fn is_readable(part: &FlatPart) -> bool {
    let is_known = |name: &[u8]| ENCODINGS.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()));
    part.kind == Kind::Leaf
        && part.mime.content_type.is_kind("text")
        && part.mime.content_type.param("charset").is_none_or(knows_charset)
        && part.mime.encoding.as_deref().is_none_or(is_known)
}
