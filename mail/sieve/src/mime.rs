//! The `mime` extension (RFC 5703 §4), which tests the header fields of MIME parts and their components.

use message::{ContentType, Disposition, decoded_param};

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::editheader::Header;
use crate::run::Run;
use crate::text::Text;

/// The `:mime` tag. The test reads the header of the current `foreverypart` part, or of the message outside a
/// loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MimeScope {
    /// `:anychild`: also read the headers of all descendant parts.
    any_child: bool,
}

impl MimeScope {
    pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Option<Self>, SieveError> {
        if !a.tag("mime") {
            return if a.tag("anychild") {
                Err(a.error("':anychild' needs ':mime' beside it"))
            } else {
                Ok(None)
            };
        }
        checker.needs("mime", "':mime'", a.line)?;
        let any_child = a.tag("anychild");
        checker.reads_body |= any_child;
        Ok(Some(Self { any_child }))
    }
}

impl<'a> Run<'a> {
    /// Returns the headers that a test with this scope reads.
    pub(crate) fn headers(&mut self, scope: Option<MimeScope>) -> Result<Vec<Header<'a>>, SieveError> {
        let at = scope.and(self.part).unwrap_or_default();
        let any_child = scope.is_some_and(|scope| scope.any_child);
        if at == 0 && !any_child {
            return Ok(vec![self.header()]);
        }

        let parts = self.parts()?;
        let octets = self.mail.octets;
        let end = if any_child { parts.get(at).map_or(at, |part| part.end) } else { at + 1 };
        let within = parts.get(at..end).unwrap_or_default();
        self.charge_memory(within.len())?;

        let header = |(index, part): (usize, &crate::parts::FlatPart)| match at + index {
            0 => self.header(),
            _ => Header::Original(part.header.of(octets)),
        };
        Ok(within.iter().enumerate().map(header).collect())
    }
}

/// The component of a structured field that a test compares.
#[derive(Debug)]
pub(crate) enum MimeOption {
    Type,
    Subtype,
    /// Type and subtype together.
    ContentType,
    Parameters(Vec<Text>),
}

impl MimeOption {
    pub(crate) fn read(checker: &Checker, a: &mut Arguments<'_>) -> Result<Option<Self>, SieveError> {
        let mut aspects = Vec::new();
        for (tag, aspect) in
            [("type", Self::Type), ("subtype", Self::Subtype), ("contenttype", Self::ContentType)]
        {
            if a.tag(tag) {
                aspects.push(aspect);
            }
        }
        if let Some(names) = a.tag_texts("param")? {
            aspects.push(Self::Parameters(checker.texts(&names, a.line)?));
        }
        if aspects.len() > 1 {
            return Err(a.error("only one of :type, :subtype, :contenttype and :param can be used"));
        }
        Ok(aspects.pop())
    }

    /// Extracts the values to compare from a field. An invalid Content-Type yields none.
    pub(crate) fn extract(
        &self,
        run: &mut Run<'_>,
        name: &str,
        value: &[u8],
    ) -> Result<Vec<String>, SieveError> {
        run.charge_scan(4 * value.len())?;
        let text = |octets: &[u8]| message::decode::undeclared(octets);
        let (kind, subtype, parameters) = if name.trim().eq_ignore_ascii_case("Content-Type") {
            let Some(read) = ContentType::parse(value) else { return Ok(Vec::new()) };
            (text(&read.kind), text(&read.subtype), read.params)
        } else {
            let read = Disposition::parse(value);
            let is_disposition = name.trim().eq_ignore_ascii_case("Content-Disposition");
            let kind = match &read {
                Some(read) if is_disposition => text(&read.kind),
                // "For other MIME headers, uses a blank string" (RFC 5703 §4.1).
                Some(_) | None => String::new(),
            };
            (kind, String::new(), read.map(|read| read.params).unwrap_or_default())
        };

        Ok(match self {
            Self::Type => vec![kind],
            Self::Subtype => vec![subtype],
            Self::ContentType if subtype.is_empty() => vec![kind],
            Self::ContentType => vec![format!("{kind}/{subtype}")],
            Self::Parameters(names) => {
                let mut values = Vec::new();
                for name in run.texts(names)? {
                    run.charge_scan(parameters.len() * 16)?;
                    if let Some(value) = decoded_param(&parameters, &name) {
                        run.charge_memory(value.len())?;
                        values.push(value);
                    }
                }
                values
            }
        })
    }
}
