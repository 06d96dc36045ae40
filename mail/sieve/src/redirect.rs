//! The `redirect` command (RFC 5228 §4.2).

use crate::address::sendable;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, mailbox, text};

#[derive(Debug)]
pub(crate) struct Redirect {
    copy: bool,
    to: Text,
}

pub(crate) fn redirect(checker: &Checker, a: &mut Arguments<'_>) -> Result<Redirect, SieveError> {
    let copy = mailbox::copy(checker, a)?;
    let to = checker.text(a.text("the address")?, a.line)?;
    if let Some(constant) = to.constant().filter(|address| sendable(address).is_none()) {
        return Err(a.error(invalid_address(constant)));
    }
    Ok(Redirect { copy, to })
}

impl Redirect {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let to = run.text(&self.to)?;
        let Some(address) = sendable(&to) else { return Err(run.failure(invalid_address(&to))) };
        if !self.copy {
            run.cancel_keep();
        }
        run.add_redirect(address)
    }
}

fn invalid_address(text: &str) -> String {
    format!("\"{}\" is not an address; write it as \"name@example.org\"", text::cut(text, 200))
}
