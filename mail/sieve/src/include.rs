//! The `include` extension (RFC 6609), which runs another of the account's scripts or one of the operator's.

use std::fmt;

use crate::arguments::Arguments;
use crate::check::Checker;
use crate::run::{Flow, Run};
use crate::text::{Text, is_identifier};
use crate::{SieveError, text};

/// Maximum nesting of includes. Matches Pigeonhole's `sieve_include_max_nesting_depth`.
const DEPTH_MAX: usize = 10;
/// Maximum number of includes in one run. Matches Pigeonhole's `sieve_include_max_includes`.
const INCLUDES_MAX: usize = 255;

/// Identifies an included script. A personal and a global script may share a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IncludeTarget {
    global: bool,
    name: String,
}

impl fmt::Display for IncludeTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.global { ":global " } else { "" };
        write!(f, "{kind}script \"{}\"", text::cut(&self.name, 200))
    }
}

#[derive(Debug)]
pub(crate) struct Include {
    global: bool,
    once: bool,
    optional: bool,
    name: Text,
}

pub(crate) fn include(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Include, SieveError> {
    checker.needs("include", "'include'", a.line)?;
    // The included script may read the body.
    checker.reads_body = true;
    let personal = a.tag("personal");
    let global = a.tag("global");
    if personal && global {
        return Err(a.error("only one of :personal and :global can be used"));
    }
    let once = a.tag("once");
    let optional = a.tag("optional");
    let name = checker.text(a.text("the name of a script")?, a.line)?;
    Ok(Include { global, once, optional, name })
}

/// Parses the variable names of a `global` command.
pub(crate) fn global(checker: &Checker, a: &mut Arguments<'_>) -> Result<Vec<String>, SieveError> {
    checker.needs("include", "'global'", a.line)?;
    checker.needs("variables", "'global'", a.line)?;
    let names = a.texts("the name of a variable")?;
    if let Some(bad) = names.iter().find(|name| !is_identifier(name)) {
        return Err(a.error(format!("\"{}\" is not a variable name", text::cut(bad, 40))));
    }
    Ok(names.into_iter().map(str::to_ascii_lowercase).collect())
}

impl Include {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<Flow, SieveError> {
        let named = IncludeTarget { global: self.global, name: run.text(&self.name)? };
        if self.once && run.included.contains(&named) {
            return Ok(Flow::Next);
        }

        // A recursive include "MUST generate an error" (RFC 6609 §3.2).
        if run.within.contains(&named) {
            return Err(run.failure(format!("{named} includes itself")));
        }
        if run.within.len() >= DEPTH_MAX || run.included.len() >= INCLUDES_MAX {
            let text =
                format!("too many includes; the limit is {DEPTH_MAX} levels and {INCLUDES_MAX} scripts");
            return Err(run.failure(text));
        }

        // Count missing scripts too, because each attempt costs a lookup.
        run.included.push(named.clone());
        let found = if self.global {
            run.account.global_script(&named.name)
        } else {
            run.account.script(&named.name)
        };
        let found = found.map_err(|why| run.failure(format!("{named} cannot be included: {why}")))?;
        let Some(script) = found else {
            if self.optional {
                return Ok(Flow::Next);
            }
            return Err(run.failure(format!("there is no {named}")));
        };

        run.within.push(named.clone());
        let line = run.line;
        let outer = run.scope.enter();
        let ended = run.block(script.block());
        run.scope.leave(outer);
        run.within.pop();
        run.line = line;

        let flow = ended.map_err(|error| run.failure(format!("in {named}, {error}")))?;
        Ok(if flow == Flow::Stop { Flow::Stop } else { Flow::Next })
    }
}
