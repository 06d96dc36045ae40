//! The `editheader` extension (RFC 5293): `addheader` and `deleteheader`.
//!
//! Invariants:
//! - An edit applies to later store and redirect actions, but not to earlier ones (RFC 5293 §7).
//! - If the script fails, the original message is kept.
//! - `Received` and `Auto-Submitted` are never deleted, and `Subject` can always be edited (RFC 5293 §6).
//! - Fields that the operator protects are neither added nor deleted. A forbidden edit is silently ignored.

use std::ops::Deref;
use std::sync::Arc;

use message::{header, words};

use crate::arguments::Arguments;
use crate::check::Checker;
use crate::headers::{unfolded, visible_header};
use crate::index::Index;
use crate::matching::{Keys, Matcher};
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, reply, text};

/// Maximum length of an added value. Matches Pigeonhole's `sieve_editheader_max_header_size`.
const VALUE_BYTES_MAX: usize = 2048;
/// The line length at which values are folded, where spaces allow it (RFC 5322 §2.1.1).
const LINE_BYTES: usize = 78;
/// Maximum length of an unbroken word, leaving space on the line for the field name.
const LINE_BYTES_MAX: usize = 900;
/// Fields that scripts cannot delete.
const UNDELETABLE: [&str; 2] = ["Received", "Auto-Submitted"];

/// An original or edited header, including its final blank line.
#[derive(Clone)]
pub(crate) enum Header<'a> {
    Original(&'a [u8]),
    Changed(Arc<[u8]>),
}

impl Deref for Header<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Original(header) => header,
            Self::Changed(header) => header,
        }
    }
}

#[derive(Debug)]
pub(crate) struct AddHeader {
    last: bool,
    name: Text,
    value: Text,
}

pub(crate) fn add(checker: &Checker, a: &mut Arguments<'_>) -> Result<AddHeader, SieveError> {
    checker.needs("editheader", "'addheader'", a.line)?;
    let last = a.tag("last");
    let name = name(checker, a)?;
    let value = checker.text(a.text("the value")?, a.line)?;
    if value.constant().is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
        return Err(a.error(too_long()));
    }
    Ok(AddHeader { last, name, value })
}

fn too_long() -> String {
    format!("the value of a header field is limited to {VALUE_BYTES_MAX} octets")
}

fn name(checker: &Checker, a: &mut Arguments<'_>) -> Result<Text, SieveError> {
    let name = checker.text(a.text("the name of a header field")?, a.line)?;
    match name.constant().filter(|name| !is_name(name)) {
        Some(bad) => Err(a.error(invalid_name(bad))),
        None => Ok(name),
    }
}

fn invalid_name(text: &str) -> String {
    format!("\"{}\" is not a header field name; write it as \"X-Spam\"", text::cut(text, 40))
}

/// RFC 5322 §3.6.8: printable ASCII without a colon, in one line.
fn is_name(name: &str) -> bool {
    (1..LINE_BYTES).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':')
}

impl AddHeader {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let name = run.text(&self.name)?;
        let value = run.text(&self.value)?;
        if !is_name(&name) {
            return Err(run.failure(invalid_name(&name)));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(run.failure(too_long()));
        }
        if run.is_protected(&name) {
            return Ok(());
        }

        let field = format!("{name}: {}\r\n", fold_value(&value, name.len() + 2));
        let last = self.last;
        run.change_header(|header, changed| {
            let mut fields = header::fields(header);
            let len: usize = fields.by_ref().map(|field| field.raw.len()).sum();
            let before = if last { header.get(..len).unwrap_or(header) } else { b"" };

            changed.extend_from_slice(before);
            if !before.is_empty() && !before.ends_with(b"\n") {
                changed.extend_from_slice(b"\r\n");
            }
            changed.extend_from_slice(field.as_bytes());
            changed.extend_from_slice(header.get(before.len()..).unwrap_or_default());
        })
    }
}

/// Encodes and folds a field value. `before` is the number of octets that precede it on the first line.
fn fold_value(value: &str, before: usize) -> String {
    let value = reply::printable(value);
    let value = value.trim();
    if !value.is_ascii() || value.split(' ').any(|word| word.len() > LINE_BYTES_MAX) {
        return reply::encoded_words(value);
    }

    let mut folded = String::with_capacity(value.len());
    let mut at = before;
    for (index, word) in value.split(' ').enumerate() {
        // Never create a line of only spaces, which some parsers treat as the end of the field.
        let is_over = index > 0 && !word.is_empty() && at + 1 + word.len() > LINE_BYTES;
        if is_over {
            folded.push_str("\r\n");
            at = 0;
        }
        if index > 0 {
            folded.push(' ');
        }
        folded.push_str(word);
        at += 1 + word.len();
    }
    folded
}

#[derive(Debug)]
pub(crate) struct DeleteHeader {
    index: Option<Index>,
    matcher: Matcher,
    name: Text,
    /// The values to match. `None` deletes the field regardless of its value.
    values: Option<Keys>,
}

pub(crate) fn delete(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<DeleteHeader, SieveError> {
    checker.needs("editheader", "'deleteheader'", a.line)?;
    let index = Index::tagged(a)?;
    let matcher = checker.matcher(a)?;
    let name = name(checker, a)?;
    let values = if a.count() > 0 { Some(checker.keys(matcher, a)?) } else { None };
    Ok(DeleteHeader { index, matcher, name, values })
}

impl DeleteHeader {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let name = run.text(&self.name)?;
        if !is_name(&name) {
            return Err(run.failure(invalid_name(&name)));
        }
        if run.is_protected(&name) || UNDELETABLE.iter().any(|kept| kept.eq_ignore_ascii_case(&name)) {
            return Ok(());
        }

        let header = run.header();
        run.charge_scan(4 * header.len())?;
        let fields = header::fields(&header).enumerate();
        let named = fields.filter(|(_, field)| field.is(name.as_bytes())).collect();

        let mut deleted = Vec::new();
        for (at, field) in Index::pick(self.index, named) {
            let is_meant = match &self.values {
                None => true,
                Some(keys) => {
                    let value = words::decode(&unfolded(&field));
                    run.charge_memory(value.len())?;
                    run.find(self.matcher, &[value], keys)?.is_some()
                }
            };
            if is_meant {
                deleted.push(at);
            }
        }
        if deleted.is_empty() {
            return Ok(());
        }

        run.change_header(|header, changed| {
            let mut fields = header::fields(header);
            for (at, field) in fields.by_ref().enumerate() {
                if deleted.binary_search(&at).is_err() {
                    changed.extend_from_slice(field.raw);
                }
            }
            changed.extend_from_slice(fields.rest());
        })
    }
}

impl<'a> Run<'a> {
    /// Returns the header with the edits made so far.
    pub(crate) fn header(&self) -> Header<'a> {
        match &self.changed_header {
            Some(header) => Header::Changed(Arc::clone(header)),
            None => Header::Original(visible_header(self.mail.octets)),
        }
    }

    fn has_whole_header(&self) -> bool {
        let header = visible_header(self.mail.octets);
        header.ends_with(b"\n\r\n") || header == b"\r\n" || header.len() as u64 == self.mail.size
    }

    fn is_protected(&self, name: &str) -> bool {
        !name.eq_ignore_ascii_case("Subject")
            && self.delivery.protected.iter().any(|known| known.eq_ignore_ascii_case(name))
    }

    /// Replaces the header with the one that `change` builds from it.
    fn change_header(&mut self, change: impl FnOnce(&[u8], &mut Vec<u8>)) -> Result<(), SieveError> {
        let header = self.header();
        if !self.has_whole_header() {
            self.warn("the header of the message is too long to be changed, and stays as it is");
            return Ok(());
        }
        self.charge_memory(header.len() + VALUE_BYTES_MAX)?;
        let mut changed = Vec::with_capacity(header.len());
        change(&header, &mut changed);
        self.size = self.size.saturating_sub(header.len() as u64).saturating_add(changed.len() as u64);
        self.changed_header = Some(changed.into());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folded_values_round_trip() {
        for value in ["a", "one  two", &"word ".repeat(60), &"x".repeat(1000), &"Grüße ".repeat(100)] {
            let written = fold_value(value, 10);
            assert!(written.split("\r\n").all(|line| line.len() <= LINE_BYTES), "{written}");
            let field = format!("X: {written}\r\n");
            let field = header::fields(field.as_bytes()).next().unwrap();
            assert_eq!(words::decode(&unfolded(&field)), value.trim());
        }
    }
}
