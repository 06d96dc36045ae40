//! The `duplicate` extension (RFC 7352), which tests whether a message with the same id was delivered before.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::outcome::{ExpiringKey, Key};
use crate::run::Run;
use crate::text::Text;

/// Default time for which an id is tracked.
const SECONDS_DEFAULT: u64 = 7 * 86_400;
/// Maximum time for which an id is tracked.
const SECONDS_MAX: u64 = 30 * 86_400;

#[derive(Debug)]
enum Identity {
    Header(Text),
    Value(Text),
}

#[derive(Debug)]
pub(crate) struct DuplicateTest {
    handle: Text,
    identity: Identity,
    seconds: u64,
    /// `:last`: measure the expiry from the latest occurrence instead of the first.
    last: bool,
}

pub(crate) fn duplicate(checker: &Checker, a: &mut Arguments<'_>) -> Result<DuplicateTest, SieveError> {
    checker.needs("duplicate", "'duplicate'", a.line)?;
    let handle = checker.text(a.tag_text("handle")?.unwrap_or_default(), a.line)?;
    let identity = match (a.tag_text("header")?, a.tag_text("uniqueid")?) {
        (Some(_), Some(_)) => return Err(a.error("only one of :header and :uniqueid can be used")),
        (None, Some(value)) => Identity::Value(checker.text(value, a.line)?),
        (name, None) => Identity::Header(checker.text(name.unwrap_or("Message-ID"), a.line)?),
    };
    let seconds = a.tag_number("seconds")?.unwrap_or(SECONDS_DEFAULT).min(SECONDS_MAX);
    Ok(DuplicateTest { handle, identity, seconds, last: a.tag("last") })
}

impl DuplicateTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let handle = run.text(&self.handle)?;
        let identity = match &self.identity {
            Identity::Value(value) => run.text(value)?,
            Identity::Header(name) => {
                let name = run.text(name)?;
                match run.field(&name)?.first() {
                    Some(value) => message::decode::undeclared(value),
                    // "If the header field is not present, the test fails" (RFC 7352 §3).
                    None => return Ok(false),
                }
            }
        };

        let key = Key::of(&["duplicate", &handle, &identity]);
        let is_known = run.account.remembers(key);
        if !is_known || self.last {
            run.remember(ExpiringKey { key, seconds: self.seconds });
        }
        Ok(is_known)
    }
}
