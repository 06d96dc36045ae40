//! The `enotify` extension (RFC 5435). Only the `mailto` method (RFC 5436, RFC 6068) is supported, because it
//! needs no additional service.
//!
//! `:importance` and `:options` are parsed and ignored.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use message::words;

use crate::address::{quoted, sendable};
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::outcome::{Action, Key};
use crate::reply::{Draft, GeneratedMail};
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, text};

/// Maximum number of recipients for one `notify`.
const ADDRESSES_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Notify {
    from: Option<Text>,
    message: Option<Text>,
    method: Text,
}

pub(crate) fn notify(checker: &Checker, a: &mut Arguments<'_>) -> Result<Notify, SieveError> {
    checker.needs("enotify", "'notify'", a.line)?;

    let mut tagged = |tag| match a.tag_text(tag)? {
        Some(text) => checker.text(text, a.line).map(Some),
        None => Ok(None),
    };
    let from = tagged("from")?;
    let message = tagged("message")?;
    let importance = tagged("importance")?;
    if importance.as_ref().and_then(Text::constant).is_some_and(|one| !["1", "2", "3"].contains(&one)) {
        return Err(a.error("':importance' is \"1\" (high), \"2\" or \"3\" (low)"));
    }
    a.tag_texts("options")?;

    let method = checker.text(a.text("the method")?, a.line)?;
    if let Some(constant) = method.constant().filter(|method| Mailto::read(method).is_none()) {
        return Err(a.error(invalid_method(constant)));
    }
    Ok(Notify { from, message, method })
}

fn invalid_method(method: &str) -> String {
    let method = text::cut(method, 200);
    format!("\"{method}\" is not a supported notification method; write \"mailto:name@example.org\"")
}

/// `mailto:a@example.org,b@example.org?subject=s&body=b`
#[derive(Debug, Default, PartialEq, Eq)]
struct Mailto {
    to: Vec<String>,
    subject: Option<String>,
    body: Option<String>,
}

impl Mailto {
    fn read(uri: &str) -> Option<Self> {
        let (scheme, rest) = uri.split_once(':')?;
        let (to, fields) = rest.split_once('?').unwrap_or((rest, ""));

        let mut mailto = Self::default();
        mailto.add(to)?;
        for (name, value) in fields.split('&').filter_map(|field| field.split_once('=')) {
            match name.to_ascii_lowercase().as_str() {
                "to" | "cc" => mailto.add(value)?,
                "subject" => mailto.subject = Some(decoded(value)),
                "body" => mailto.body = Some(decoded(value)),
                // "implementations MUST ignore" unsafe header fields (RFC 5436 §2.3).
                _ => {}
            }
        }

        let is_bearable = (1..=ADDRESSES_MAX).contains(&mailto.to.len());
        (scheme.eq_ignore_ascii_case("mailto") && is_bearable).then_some(mailto)
    }

    fn add(&mut self, addresses: &str) -> Option<()> {
        for address in addresses.split(',').filter(|address| !address.is_empty()) {
            self.to.push(sendable(&decoded(address))?);
        }
        Some(())
    }
}

/// Decodes percent encoding.
fn decoded(text: &str) -> String {
    message::decode::undeclared(&message::decode::percent(text.as_bytes()))
}

/// Implements `:encodeurl` (RFC 5435 §6): percent-encodes all but the unreserved characters of RFC 3986.
pub(crate) fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

impl Notify {
    pub(crate) fn to(method: String) -> Self {
        Self { from: None, message: None, method: Text::plain(method) }
    }

    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let method = run.text(&self.method)?;
        let Some(mailto) = Mailto::read(&method) else { return Err(run.failure(invalid_method(&method))) };
        let from = self.from.as_ref().map(|text| run.text(text)).transpose()?;
        let message = self.message.as_ref().map(|text| run.text(text)).transpose()?;

        // Skip automatic mail, or two accounts could notify each other forever (RFC 5436 §2.7.1).
        let is_no = |field: &Vec<u8>| field.to_ascii_lowercase().starts_with(b"no");
        if run.delivery.sender.is_empty() || !run.field("Auto-Submitted")?.iter().all(is_no) {
            return Ok(());
        }

        let mut first = |name: &str| {
            let fields = run.field(name)?;
            Ok::<_, SieveError>(words::decode(fields.first().map_or(b"", Vec::as_slice)))
        };
        let sender = first("From")?;
        let subject = first("Subject")?;
        let id = first("Message-ID")?;

        let recipient = run.delivery.recipient;
        // The notification must identify the script's owner (RFC 5436 §2.7.1).
        let owner = match sendable(recipient) {
            Some(address) => format!("owner-email={}", quoted(&address)),
            None => format!("owner-token={:x}", u128::from_le_bytes(Key::of(&["owner", recipient]).0)),
        };

        for to in mailto.to {
            let draft = Draft {
                // If the user has no deliverable address, use the notification's recipient as the author.
                from: from
                    .iter()
                    .map(String::as_str)
                    .chain([recipient, &to])
                    .find(|from| sendable(from).is_some())
                    .unwrap_or_default()
                    .to_owned(),
                to: to.clone(),
                subject: message.as_ref().or(mailto.subject.as_ref()).unwrap_or(&subject).clone(),
                kind: format!("auto-notified; {owner}"),
                answers: Vec::new(),
                references: Vec::new(),
                mime: false,
                text: mailto.body.clone().unwrap_or_else(|| format!("From: {sender}\r\nSubject: {subject}")),
                key: Key::of(&["notify", &id, &to, message.as_deref().unwrap_or_default()]),
            };

            let message = draft.render(run.delivery);
            run.charge_scan(message.len())?;
            run.add_action(Action::Write(GeneratedMail { to, message, remembered: None }))?;
        }
        Ok(())
    }
}

/// Parses the `valid_notify_method` test.
pub(crate) fn valid(checker: &Checker, a: &mut Arguments<'_>) -> Result<Vec<Text>, SieveError> {
    checker.needs("enotify", "'valid_notify_method'", a.line)?;
    let methods = a.texts("the method")?;
    checker.texts(&methods, a.line)
}

pub(crate) fn all_valid(run: &mut Run<'_>, methods: &[Text]) -> Result<bool, SieveError> {
    Ok(run.texts(methods)?.iter().all(|method| Mailto::read(method).is_some()))
}

/// The `notify_method_capability` test.
#[derive(Debug)]
pub(crate) struct Capability {
    matcher: Matcher,
    method: Text,
    capability: Text,
    keys: Keys,
}

pub(crate) fn capability(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Capability, SieveError> {
    checker.needs("enotify", "'notify_method_capability'", a.line)?;
    let matcher = checker.matcher(a)?;
    let method = checker.text(a.text("the method")?, a.line)?;
    let capability = checker.text(a.text("the capability")?, a.line)?;
    Ok(Capability { matcher, method, capability, keys: checker.keys(matcher, a)? })
}

impl Capability {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let method = run.text(&self.method)?;
        let capability = run.text(&self.capability)?;
        if Mailto::read(&method).is_none() || !capability.eq_ignore_ascii_case("online") {
            return Ok(false);
        }
        // The server cannot know whether a mail recipient is online (RFC 5436 §2.6).
        run.matches(self.matcher, &["maybe".to_owned()], &self.keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_fields_are_read_from_the_uri() {
        let read =
            Mailto::read("MAILTO:a@example.org,b%40example.org?Subject=New%20mail&bcc=c@d&body=x").unwrap();
        assert_eq!(read.to, ["a@example.org", "b@example.org"]);
        assert_eq!((read.subject.as_deref(), read.body.as_deref()), (Some("New mail"), Some("x")));
        for bad in ["xmpp:a@example.org", "mailto:", "mailto:a", "a@example.org", "mailto:a@b.org%0d%0aX: y"]
        {
            assert_eq!(Mailto::read(bad), None, "{bad}");
        }
        assert_eq!(decoded(&encoded("ü &%?")), "ü &%?");
    }
}
