//! The `mboxmetadata` and `servermetadata` extensions (RFC 5490 §3 and §4).

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::run::Run;
use crate::text::Text;

#[derive(Debug)]
pub(crate) struct MetadataTest {
    /// `None` for the server.
    mailbox: Option<Text>,
    entries: Vec<Text>,
    /// `None` if the test is only for the existence of the entries.
    comparison: Option<(Matcher, Keys)>,
}

pub(crate) fn read(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<MetadataTest, SieveError> {
    let is_server = a.name.starts_with("server");
    checker.needs(
        if is_server { "servermetadata" } else { "mboxmetadata" },
        &format!("'{}'", a.name),
        a.line,
    )?;
    let matcher = if a.name.ends_with("exists") { None } else { Some(checker.matcher(a)?) };
    let mailbox = if is_server { None } else { Some(checker.text(a.text("the name of a folder")?, a.line)?) };
    let entries = checker.texts(&a.texts("the name of an entry")?, a.line)?;
    let keys = matcher.map(|matcher| checker.keys(matcher, a)).transpose()?;
    Ok(MetadataTest { mailbox, entries, comparison: matcher.zip(keys) })
}

impl MetadataTest {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let name = self.mailbox.as_ref().map(|name| run.text(name)).transpose()?;
        let mailbox = name.and_then(|name| crate::mailbox::find(run, &name));
        if mailbox.is_some() != self.mailbox.is_some() {
            return Ok(false);
        }
        let mut values = Vec::new();
        for entry in run.texts(&self.entries)? {
            let Some(value) = run.account.metadata(mailbox.as_ref(), &entry) else { return Ok(false) };
            run.charge_memory(value.len())?;
            values.push(value);
        }
        self.comparison.as_ref().map_or(Ok(true), |(matcher, keys)| run.matches(*matcher, &values, keys))
    }
}
