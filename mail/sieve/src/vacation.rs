//! The `vacation` (RFC 5230) and `vacation-seconds` (RFC 6131) extensions. Decides which senders get a reply,
//! and how often.

use std::time::Duration;

use message::words;

use crate::address::{AddressPart, sendable};
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::headers::addresses;
use crate::outcome::{Action, ExpiringKey, Key};
use crate::reply::{Draft, GeneratedMail};
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, text};

const DAY: Duration = Duration::from_secs(86_400);
/// Default interval between replies to the same sender (RFC 5230 §4.1).
const PERIOD_DEFAULT: Duration = DAY.saturating_mul(7);
/// Minimum interval, which limits the rate of a loop between two autoresponders.
const PERIOD_MIN: Duration = Duration::from_secs(60);
const PERIOD_MAX: Duration = DAY.saturating_mul(365);

#[derive(Debug)]
pub(crate) struct Vacation {
    period: Duration,
    subject: Option<Text>,
    from: Option<Text>,
    addresses: Vec<Text>,
    handle: Option<Text>,
    /// The reason has a MIME header of its own.
    mime: bool,
    reason: Text,
}

pub(crate) fn vacation(checker: &Checker, a: &mut Arguments<'_>) -> Result<Vacation, SieveError> {
    checker.needs("vacation", "'vacation'", a.line)?;
    let period = match (a.tag_number("days")?, a.tag_number("seconds")?) {
        (Some(_), Some(_)) => return Err(a.error("only one of :days and :seconds can be used")),
        (Some(days), None) => DAY.saturating_mul(u32::try_from(days).unwrap_or(u32::MAX)).max(DAY),
        (None, Some(seconds)) => {
            checker.needs("vacation-seconds", "':seconds'", a.line)?;
            Duration::from_secs(seconds)
        }
        (None, None) => PERIOD_DEFAULT,
    };

    let mut tagged = |tag| match a.tag_text(tag)? {
        Some(text) => checker.text(text, a.line).map(Some),
        None => Ok(None),
    };
    let subject = tagged("subject")?;
    let from = tagged("from")?;
    let handle = tagged("handle")?;
    if let Some(bad) = from.as_ref().and_then(Text::constant).filter(|from| sendable(from).is_none()) {
        return Err(a.error(format!("\":from\" must be an address, not \"{}\"", text::cut(bad, 200))));
    }

    let own = a.tag_texts("addresses")?.unwrap_or_default();
    let addresses = checker.texts(&own, a.line)?;
    let mime = a.tag("mime");
    let reason = checker.text(a.text("the reason")?, a.line)?;
    let period = period.clamp(PERIOD_MIN, PERIOD_MAX);
    Ok(Vacation { period, subject, from, addresses, handle, mime, reason })
}

impl Vacation {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let subject = self.subject.as_ref().map(|text| run.text(text)).transpose()?;
        let from = self.from.as_ref().map(|text| run.text(text)).transpose()?;
        let reason = run.text(&self.reason)?;
        let handle = match &self.handle {
            Some(handle) => run.text(handle)?,
            // Without a handle, a reply is identified by its arguments before variable expansion (RFC 5230
            // §4.2).
            None => {
                let parts = [self.subject.as_ref(), self.from.as_ref(), Some(&self.reason)];
                let parts = parts.map(|text| text.map(Text::unexpanded).unwrap_or_default());
                format!("{:?} {}", Key::of(&parts.each_ref().map(String::as_str)), self.mime)
            }
        };

        let Some(to) = sendable(run.delivery.sender) else { return Ok(()) };
        let own = self.own_addresses(run)?;
        if is_own(&own, &to) || is_machine(&to) || run.is_sent_by_machine()? {
            return Ok(());
        }
        // "Vacation MUST NOT respond unless the recipient is in a To, Cc, Bcc or Resent- field" (RFC 5230 §4.5).
        let addressed = run.addressed_as(&own)?;
        if addressed.is_none() && run.delivery.options.vacation_checks_recipient {
            return Ok(());
        }
        let key = Key::of(&["vacation", &handle, &to.to_ascii_lowercase()]);
        if run.account.remembers(key) {
            return Ok(());
        }

        let mut first =
            |name: &str| Ok::<_, SieveError>(run.field(name)?.into_iter().next().unwrap_or_default());
        let their_subject = first("Subject")?;
        let message_id = first("Message-ID")?;
        let references = first("References")?;
        let subject = subject.unwrap_or_else(|| format!("Auto: {}", words::decode(&their_subject)));

        let draft = Draft {
            // A reply to mail for an alias must not give away the user's own address. A user name may lack a domain.
            from: from
                .into_iter()
                .chain(addressed)
                .chain(own)
                .find(|from| sendable(from).is_some())
                .unwrap_or_default(),
            to: to.clone(),
            subject,
            kind: "auto-replied (vacation)".to_owned(),
            answers: message_id,
            references,
            mime: self.mime,
            text: reason,
            key,
        };

        let message = draft.render(run.delivery);
        run.charge_scan(message.len())?;
        let remembered = Some(ExpiringKey { key, seconds: self.period.as_secs() });
        run.reply(GeneratedMail { to, message, remembered })
    }

    /// Returns the user's addresses: the recipient with and without its detail, and those in `:addresses`.
    fn own_addresses(&self, run: &mut Run<'_>) -> Result<Vec<String>, SieveError> {
        let recipient = run.delivery.recipient;
        let (local, domain) = recipient.rsplit_once('@').unwrap_or((recipient, ""));
        let user = AddressPart::User
            .extract(local, domain, run.delivery.delimiter)
            .map(|user| format!("{user}@{domain}"));
        let mut own: Vec<String> = std::iter::once(recipient.to_owned()).chain(user).collect();
        own.extend(run.texts(&self.addresses)?);
        Ok(own)
    }
}

fn is_own(own: &[String], address: &str) -> bool {
    own.iter().any(|known| sendable(known).is_some_and(|known| known.eq_ignore_ascii_case(address)))
}

/// Returns whether the address belongs to an automated sender (RFC 5230 §4.6, RFC 3834 §2).
fn is_machine(address: &str) -> bool {
    let address = address.to_ascii_lowercase();
    let local = address.rsplit_once('@').map_or(address.as_str(), |(local, _)| local);
    let begins = ["owner-", "mailer-daemon", "listserv", "majordomo", "noreply", "no-reply"];
    begins.iter().any(|begin| local.starts_with(begin))
        || local.ends_with("-request")
        || local.ends_with("-owner")
}

impl Run<'_> {
    /// Returns whether the header marks the message as list or automated mail (RFC 5230 §4.6).
    fn is_sent_by_machine(&mut self) -> Result<bool, SieveError> {
        let header = self.header();
        self.charge_scan(4 * header.len())?;

        let word = |field: &message::header::Field<'_>| {
            let value = field.unfolded(100).to_ascii_lowercase();
            let word = value.split(|byte| b"; (,".contains(byte)).next().unwrap_or_default();
            String::from_utf8_lossy(word).into_owned()
        };

        Ok(message::header::fields(&header).any(|field| {
            let name = String::from_utf8_lossy(field.name).to_ascii_lowercase();
            match name.as_str() {
                "auto-submitted" => word(&field) != "no",
                "precedence" => ["bulk", "junk", "list"].contains(&word(&field).as_str()),
                "x-auto-response-suppress" => {
                    let value = field.unfolded(100).to_ascii_lowercase();
                    [&b"oof"[..], b"all"].iter().any(|word| memchr::memmem::find(&value, word).is_some())
                }
                name => name.starts_with("list-"),
            }
        }))
    }

    /// The first of the user's addresses that the header names as a recipient.
    fn addressed_as(&mut self, own: &[String]) -> Result<Option<String>, SieveError> {
        for name in ["To", "Cc", "Bcc", "Resent-To", "Resent-Cc", "Resent-Bcc"] {
            for field in self.field(name)? {
                let named: Vec<_> =
                    addresses(&field).iter().map(|(local, domain)| format!("{local}@{domain}")).collect();
                self.charge_scan(named.len() * own.len() * 100)?;

                let is_named =
                    |one: &&String| named.iter().any(|name| is_own(std::slice::from_ref(*one), name));
                if let Some(found) = own.iter().find(is_named) {
                    return Ok(Some(found.clone()));
                }
            }
        }
        Ok(None)
    }

    fn reply(&mut self, reply: GeneratedMail) -> Result<(), SieveError> {
        match self.answered {
            // "Vacation can only be executed once per script" (RFC 5230 §4.7).
            Some(script) if script == self.script => {
                Err(self.failure("'vacation' can only be executed once per script"))
            }
            // The user's and the operator's scripts are independent, so this is not an error. The first reply
            // wins.
            Some(_) => Ok(()),
            None => {
                self.answered = Some(self.script);
                self.add_action(Action::Write(reply))
            }
        }
    }
}
