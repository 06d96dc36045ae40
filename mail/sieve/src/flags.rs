//! The `imap4flags` extension (RFC 5232).
//!
//! Flags are plain strings during a run, because variables can hold them. Invalid flags are dropped when the
//! store action is built.

use model::{Keyword, MailboxName, SystemFlag};

use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::outcome::Store;
use crate::run::Run;
use crate::text::{Text, is_identifier};
use crate::{SieveError, text};

/// Maximum number of flags in a list.
const FLAGS_MAX: usize = 100;

/// The argument of `:flags`.
pub(crate) type List = Vec<Text>;

/// Parses an optional `:flags list`.
pub(crate) fn tag(checker: &Checker, a: &mut Arguments<'_>) -> Result<Option<List>, SieveError> {
    let Some(flags) = a.tag_texts("flags")? else { return Ok(None) };
    checker.needs("imap4flags", "':flags'", a.line)?;
    checker.texts(&flags, a.line).map(Some)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlagCommandKind {
    Set,
    Add,
    Remove,
}

/// A `setflag`, `addflag` or `removeflag` command.
#[derive(Debug)]
pub(crate) struct FlagCommand {
    kind: FlagCommandKind,
    /// The variable to change, or `None` for the internal variable.
    variable: Option<String>,
    flags: List,
}

pub(crate) fn change(checker: &Checker, a: &mut Arguments<'_>) -> Result<FlagCommand, SieveError> {
    checker.needs("imap4flags", &format!("'{}'", a.name), a.line)?;
    let kind = match a.name {
        "setflag" => FlagCommandKind::Set,
        "addflag" => FlagCommandKind::Add,
        _ => FlagCommandKind::Remove,
    };
    let variable = match a.count() {
        2 => Some(variable(checker, a.text("the name of a variable")?, a)?),
        _ => None,
    };
    let flags = a.texts("a flag")?;
    Ok(FlagCommand { kind, variable, flags: checker.texts(&flags, a.line)? })
}

/// `mark` and `unmark` of the `imapflags` draft.
pub(crate) fn mark(checker: &Checker, a: &Arguments<'_>) -> Result<FlagCommand, SieveError> {
    checker.needs("imapflags", &format!("'{}'", a.name), a.line)?;
    let kind = if a.name == "mark" { FlagCommandKind::Add } else { FlagCommandKind::Remove };
    Ok(FlagCommand { kind, variable: None, flags: vec![Text::plain("\\Flagged")] })
}

fn variable(checker: &Checker, name: &str, a: &Arguments<'_>) -> Result<String, SieveError> {
    checker.needs("variables", "the name of a variable before the flags", a.line)?;
    if !is_identifier(name) {
        return Err(a.error(format!("\"{}\" is not a variable name", text::cut(name, 40))));
    }
    Ok(name.to_ascii_lowercase())
}

impl FlagCommand {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let flags = split(&run.texts(&self.flags)?);
        let before = match &self.variable {
            _ if self.kind == FlagCommandKind::Set => Vec::new(),
            Some(name) => split(&[run.scope.get(name).to_owned()]),
            None => std::mem::take(&mut run.flags),
        };

        let is_in =
            |list: &[String], flag: &String| list.iter().any(|other| other.eq_ignore_ascii_case(flag));
        let after: Vec<String> = match self.kind {
            FlagCommandKind::Set | FlagCommandKind::Add => split(&[before, flags].concat()),
            FlagCommandKind::Remove => before.into_iter().filter(|flag| !is_in(&flags, flag)).collect(),
        };
        run.charge_scan(after.len() * 100)?;

        match &self.variable {
            Some(name) => run.assign(name, after.join(" "))?,
            None => run.flags = after,
        }
        Ok(())
    }
}

/// Splits the strings into flags, keeping their order and removing duplicates.
fn split(texts: &[String]) -> Vec<String> {
    let mut flags: Vec<String> = Vec::new();
    for flag in texts.iter().flat_map(|text| text.split_ascii_whitespace()) {
        if flags.len() < FLAGS_MAX && !flags.iter().any(|known| known.eq_ignore_ascii_case(flag)) {
            flags.push(flag.to_owned());
        }
    }
    flags
}

#[derive(Debug)]
pub(crate) struct HasFlag {
    matcher: Matcher,
    /// The variables to test. If empty, the internal variable is tested.
    variables: Vec<String>,
    keys: Keys,
}

pub(crate) fn hasflag(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<HasFlag, SieveError> {
    checker.needs("imap4flags", "'hasflag'", a.line)?;
    let matcher = checker.matcher(a)?;
    let variables = match a.count() {
        2 => {
            let names = a.texts("the name of a variable")?;
            names.into_iter().map(|name| variable(checker, name, a)).collect::<Result<_, _>>()?
        }
        _ => Vec::new(),
    };
    Ok(HasFlag { matcher, variables, keys: checker.keys(matcher, a)? })
}

impl HasFlag {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let values = if self.variables.is_empty() {
            run.flags.clone()
        } else {
            let texts: Vec<String> =
                self.variables.iter().map(|name| run.scope.get(name).to_owned()).collect();
            split(&texts)
        };
        if self.matcher.is_count() {
            return run.matches(self.matcher, &values, &self.keys);
        }
        // Like any flag list, one key may hold several space-separated flags.
        let texts = split(&run.texts(&self.keys.texts)?).into_iter().map(Text::plain).collect();
        run.matches(self.matcher, &values, &Keys { texts, patterns: Vec::new() })
    }
}

/// Returns the flags for a `keep` or `fileinto`: its `:flags` argument, or else the internal variable.
pub(crate) fn for_store(run: &mut Run<'_>, list: Option<&List>) -> Result<Vec<String>, SieveError> {
    match list {
        Some(list) => Ok(split(&run.texts(list)?)),
        None => Ok(run.flags.clone()),
    }
}

/// Builds a store action. "Unknown flags are ignored" (RFC 5232 §2), and so is `\Recent`, which cannot be
/// set.
pub(crate) fn store(mailbox: MailboxName, create: bool, flags: &[String]) -> Store {
    let system =
        |flag: &String| SystemFlag::ALL.into_iter().find(|known| known.as_str().eq_ignore_ascii_case(flag));
    Store {
        mailbox,
        create,
        flags: flags.iter().filter_map(system).collect(),
        keywords: flags.iter().filter_map(|flag| Keyword::new(flag)).collect(),
        header: None,
    }
}
