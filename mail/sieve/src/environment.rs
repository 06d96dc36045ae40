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
        let host = run.delivery.host;
        let value = match (item.as_str(), run.account.imap_event()) {
            ("host", _) => host,
            ("domain", _) => host.split_once('.').map_or("", |(_, domain)| domain),
            ("location", None) => "MDA",
            ("location", Some(_)) => "MS",
            ("phase", None) => "during",
            ("phase", Some(_)) => "post",
            ("name", _) => "Roost",
            ("version", _) => env!("CARGO_PKG_VERSION"),
            ("vnd.dovecot.username", _) | ("imap.user" | "imap.email", Some(_)) => run.account.user(),
            ("imap.cause", Some(event)) => event.cause,
            ("imap.mailbox", Some(event)) => &event.mailbox,
            ("imap.changedflags", Some(event)) => &event.changed_flags,
            // "If an item is unknown, the test evaluates to false" (RFC 5183 §4). That includes the items
            // about the MTA's remote client.
            _ => return Ok(false),
        };
        run.matches(self.matcher, &[value.to_owned()], &self.keys)
    }
}
