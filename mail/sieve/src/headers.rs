//! The Sieve tests `header`, `address`, `envelope` and `exists` (RFC 5228 §5).

use message::decode::undeclared;
use message::{Address, header, words};

use crate::address::AddressPart;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::index::Index;
use crate::matching::{Keys, Matcher};
use crate::mime::{MimeOption, MimeScope};
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, text};

/// Scripts see at most this many octets of a header.
const HEADER_BYTES_MAX: usize = 1 << 20;
/// Scripts see at most this many octets of a field.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Scripts see at most this many addresses in a field.
const ADDRESSES_MAX: usize = 1000;

#[derive(Debug)]
pub(crate) struct HeaderTest {
    scope: Option<MimeScope>,
    aspect: Option<MimeOption>,
    index: Option<Index>,
    matcher: Matcher,
    names: Vec<Text>,
    keys: Keys,
}

impl HeaderTest {
    pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Self, SieveError> {
        let scope = MimeScope::read(checker, a)?;
        let aspect = if scope.is_some() { MimeOption::read(checker, a)? } else { None };
        let index = Index::read(checker, a)?;
        let matcher = checker.matcher(a)?;
        let names = a.texts("the name of a header field")?;
        let names = checker.texts(&names, a.line)?;
        Ok(Self { scope, aspect, index, matcher, names, keys: checker.keys(matcher, a)? })
    }

    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let names = run.texts(&self.names)?;
        let mut values = Vec::new();
        for (name, value) in run.fields(self.scope, &names, self.index)? {
            match &self.aspect {
                None => values.push(words::decode(&value)),
                Some(aspect) => values.extend(aspect.extract(run, name, &value)?),
            }
        }
        run.matches(self.matcher, &values, &self.keys)
    }
}

#[derive(Debug)]
pub(crate) struct AddressTest {
    scope: Option<MimeScope>,
    index: Option<Index>,
    part: AddressPart,
    matcher: Matcher,
    names: Vec<Text>,
    keys: Keys,
}

impl AddressTest {
    pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Self, SieveError> {
        let scope = MimeScope::read(checker, a)?;
        let index = Index::read(checker, a)?;
        let part = AddressPart::read(checker, a)?;
        let matcher = checker.matcher(a)?;
        let names = a.texts("the name of a header field")?;
        let names = checker.texts(&names, a.line)?;
        Ok(Self { scope, index, part, matcher, names, keys: checker.keys(matcher, a)? })
    }

    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let names = run.texts(&self.names)?;
        let mut values = Vec::new();
        for (_, field) in run.fields(self.scope, &names, self.index)? {
            let entries = message::addresses(&field, ADDRESSES_MAX);
            for (local, domain) in complete(&entries) {
                run.charge_memory(local.len() + domain.len())?;
                values.extend(self.part.extract(&local, &domain, run.delivery.delimiter));
            }

            // A malformed address has no parts to match (RFC 5228 §2.7.4), but `:all` compares the raw field,
            // as Pigeonhole does.
            if self.part == AddressPart::All && is_malformed(&entries) {
                values.push(undeclared(&field));
            }
        }
        run.matches(self.matcher, &values, &self.keys)
    }
}

/// Returns the local part and domain of each complete address in a field. Group names are skipped.
pub(crate) fn addresses(field: &[u8]) -> Vec<(String, String)> {
    complete(&message::addresses(field, ADDRESSES_MAX)).collect()
}

fn complete(entries: &[Address]) -> impl Iterator<Item = (String, String)> {
    entries.iter().filter_map(Address::parts).map(|(local, domain)| (undeclared(local), undeclared(domain)))
}

/// Whether a field begins with a syntax error, or has only incomplete addresses.
fn is_malformed(entries: &[Address]) -> bool {
    let mut addresses = entries.iter().filter(|entry| entry.host.is_some()).peekable();
    addresses
        .peek()
        .copied()
        .is_some_and(|first| first.is_malformed() || addresses.all(|one| one.parts().is_none()))
}

#[derive(Clone, Copy, Debug)]
enum EnvelopePart {
    From,
    To,
}

#[derive(Debug)]
pub(crate) struct EnvelopeTest {
    part: AddressPart,
    matcher: Matcher,
    envelope: Vec<EnvelopePart>,
    keys: Keys,
}

impl EnvelopeTest {
    pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Self, SieveError> {
        checker.needs("envelope", "'envelope'", a.line)?;
        let part = AddressPart::read(checker, a)?;
        let matcher = checker.matcher(a)?;

        let mut envelope = Vec::new();
        for name in a.texts("\"from\" or \"to\"")? {
            envelope.push(match name.to_ascii_lowercase().as_str() {
                "from" => EnvelopePart::From,
                "to" => EnvelopePart::To,
                _ => {
                    return Err(a.error(format!(
                        "an envelope has \"from\" and \"to\", but no \"{}\"",
                        text::cut(name, 40)
                    )));
                }
            });
        }
        Ok(Self { part, matcher, envelope, keys: checker.keys(matcher, a)? })
    }

    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let header = run.delivery.options.original_recipient_header.as_deref();
        let original = header.map(|name| run.field(name)).transpose()?.unwrap_or_default();
        let original = original.first().and_then(|field| addresses(field).into_iter().next());
        let original = original.map(|(local, domain)| format!("{local}@{domain}"));

        let mut values = Vec::new();
        for part in &self.envelope {
            let address = match part {
                EnvelopePart::From => run.delivery.sender,
                EnvelopePart::To => {
                    run.delivery.original_recipient.or(original.as_deref()).unwrap_or(run.delivery.recipient)
                }
            };
            if address.is_empty() {
                // "The null reverse-path is matched against as the empty string, regardless of the
                // address-part" (RFC 5228 §5.4). Its `:count` is 0 (RFC 5231 §4.2).
                if !self.matcher.is_count() {
                    values.push(String::new());
                }
                continue;
            }

            let (local, domain) = address.rsplit_once('@').unwrap_or((address, ""));
            values.extend(self.part.extract(&unquoted(local), domain, run.delivery.delimiter));
        }
        run.matches(self.matcher, &values, &self.keys)
    }
}

/// The local part of an envelope address without its quoting, which is not part of the name (RFC 5321 §4.1.2).
fn unquoted(local: &str) -> String {
    let Some(inside) = local.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else {
        return local.to_owned();
    };
    let mut letters = inside.chars();
    std::iter::from_fn(|| {
        letters.next().and_then(|letter| if letter == '\\' { letters.next() } else { Some(letter) })
    })
    .collect()
}

/// Unfolds a value. A tab at the start of a continuation line becomes a space, for compatibility with scripts
/// written for other servers.
pub(crate) fn unfolded(field: &header::Field<'_>) -> Vec<u8> {
    let mut value = field.value.to_vec();
    let mut before = 0;
    for byte in &mut value {
        if before == b'\n' && *byte == b'\t' {
            *byte = b' ';
        }
        before = *byte;
    }
    header::unfold(&value, VALUE_BYTES_MAX)
}

/// Returns the message's header, truncated to `HEADER_BYTES_MAX`.
pub(crate) fn visible_header(octets: &[u8]) -> &[u8] {
    let shown = octets.get(..HEADER_BYTES_MAX).unwrap_or(octets);
    shown.get(..header::header_len(shown)).unwrap_or(shown)
}

impl Run<'_> {
    /// Returns the unfolded values of the named fields, grouped by name. `index` selects one of them.
    pub(crate) fn fields<'n>(
        &mut self,
        scope: Option<MimeScope>,
        names: &'n [String],
        index: Option<Index>,
    ) -> Result<Vec<(&'n str, Vec<u8>)>, SieveError> {
        let mut fields = Vec::new();
        for name in names {
            fields.extend(self.field_in(scope, name)?.into_iter().map(|value| (name.as_str(), value)));
        }
        Ok(Index::pick(index, fields))
    }

    pub(crate) fn field(&mut self, name: &str) -> Result<Vec<Vec<u8>>, SieveError> {
        self.field_in(None, name)
    }

    fn field_in(&mut self, scope: Option<MimeScope>, name: &str) -> Result<Vec<Vec<u8>>, SieveError> {
        let mut values = Vec::new();
        for header in self.headers(scope)? {
            // Charge for finding the end of the header and then scanning its fields.
            self.charge_scan(4 * header.len())?;
            for field in header::fields(&header).filter(|field| field.is(name.trim().as_bytes())) {
                let value = unfolded(&field);
                self.charge_memory(value.len())?;
                values.push(value);
            }
        }
        Ok(values)
    }
}

/// The `exists` test.
#[derive(Debug)]
pub(crate) struct ExistsTest {
    scope: Option<MimeScope>,
    names: Vec<Text>,
}

impl ExistsTest {
    pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Self, SieveError> {
        let scope = MimeScope::read(checker, a)?;
        let names = a.texts("the name of a header field")?;
        Ok(Self { scope, names: checker.texts(&names, a.line)? })
    }

    /// Returns whether all of the named fields are present (RFC 5228 §5.5).
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        for name in run.texts(&self.names)? {
            if run.field_in(self.scope, &name)?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
