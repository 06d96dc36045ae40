//! The `environment` extension (RFC 5183).

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::run::Run;
use crate::text::Text;

#[derive(Debug)]
pub(crate) struct EnvironmentTest {
    matcher: Matcher,
    item: Text,
    keys: Keys,
}

pub(crate) fn environment(
    checker: &mut Checker,
    a: &mut Arguments<'_>,
) -> Result<EnvironmentTest, SieveError> {
    checker.needs("environment", "'environment'", a.line)?;
    let matcher = checker.matcher(a)?;
    let item = checker.text(a.text("the name of an item")?, a.line)?;
    Ok(EnvironmentTest { matcher, item, keys: checker.keys(matcher, a)? })
}

impl EnvironmentTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let item = run.text(&self.item)?.to_ascii_lowercase();
        // "If an item is unknown, the test evaluates to false" (RFC 5183 §4).
        let Some(value) = run.environment(&item).map(str::to_owned) else { return Ok(false) };
        run.matches(self.matcher, &[value], &self.keys)
    }
}

impl Run<'_> {
    /// The items about the MTA's remote client are unknown.
    fn environment(&self, item: &str) -> Option<&str> {
        let host = self.delivery.host;
        Some(match (item, self.account.imap_event()) {
            ("host", _) => host,
            ("domain", _) => host.split_once('.').map_or("", |(_, domain)| domain),
            ("location", None) => "MDA",
            ("location", Some(_)) => "MS",
            ("phase", None) => "during",
            ("phase", Some(_)) => "post",
            ("name", _) => "Roost",
            ("version", _) => env!("CARGO_PKG_VERSION"),
            ("vnd.dovecot.username", _) | ("imap.user" | "imap.email", Some(_)) => self.account.user(),
            ("vnd.dovecot.default-mailbox" | "vnd.dovecot.default_mailbox", None) => "INBOX",
            ("imap.cause", Some(event)) => event.cause,
            ("imap.mailbox", Some(event)) => &event.mailbox,
            ("imap.changedflags", Some(event)) => &event.changed_flags,
            _ => {
                let name = item.strip_prefix("vnd.dovecot.config.")?;
                let mut configured = self.delivery.options.environment.iter();
                configured.find(|(key, _)| key.eq_ignore_ascii_case(name))?.1
            }
        })
    }
}

impl crate::text::Values for Run<'_> {
    fn variable(&self, name: &str) -> &str {
        match name.strip_prefix("env.") {
            Some(item) => self.environment(item).unwrap_or_default(),
            None => self.scope.variable(name),
        }
    }

    fn capture(&self, number: usize) -> &str {
        self.scope.capture(number)
    }
}
