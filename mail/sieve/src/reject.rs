//! The `reject` and `ereject` extensions (RFC 5429).
//!
//! Scripts run while the sender is still waiting for a reply, so both commands refuse the message in that
//! reply. Roost sends no bounce itself.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::text::Text;

/// Parses the command and returns its reason.
pub(crate) fn reject(checker: &Checker, a: &mut Arguments<'_>) -> Result<Text, SieveError> {
    checker.needs(a.name, &format!("'{}'", a.name), a.line)?;
    checker.text(a.text("the reason")?, a.line)
}
