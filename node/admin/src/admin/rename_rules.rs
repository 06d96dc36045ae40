//! Compares the rules that select an account before and after a rename.
//!
//! Replication, its modes and retention follow a rename, because former names count ([`AccountNames`]). A rename that
//! would end one of them all the same, through an exclusion, is refused. It warns of a rule that begins to apply, and
//! of each setting that goes by the present name alone.

use std::path::PathBuf;
use std::sync::Arc;

use auth::UserName;
use catalog::Entry;
use config::{Config, ReplicationUsers, Retention, ScriptSource, UserPath};
use model::user_pattern::{self, AccountNames};

use super::{AdminContext, AdminError, ErrorKind};
use crate::volume::io_pool::{IoClass, Whose};

/// Fails if the account would lose a guarantee, and warns of all else that its new name changes.
pub(super) async fn check(
    context: &AdminContext,
    entry: &Entry,
    from: &UserName,
    to: &UserName,
) -> Result<(), AdminError> {
    let config = &context.running.config;
    let services = &context.running.services;
    let before = services.directory.names_of(&entry.record.key, entry.record.generation(), from.as_str());
    let mut after = before.clone();
    after.add(to.as_str());

    let RuleChanges { lost, gained } = RuleChanges::between(config, &before, &after);
    if !lost.is_empty() {
        let why = format!(
            "an exclusion matches {to}, so {from} would lose {}. Remove the exclusion, or exclude {from} first",
            lost.join(" and ")
        );
        return Err(AdminError::new(ErrorKind::Data, why));
    }

    let mut warnings: Vec<String> =
        gained.iter().map(|rule| format!("as {to}, {from} gains {rule}")).collect();
    warnings.extend(settings_by_name(config, from, to));

    if let Some(placement) = entry.stored() {
        let home = services.directory.absolute(&placement.home);
        let mut paths = paths_by_name(config, &home, from, to);
        let directory = Arc::clone(&services.directory);
        let left_behind = move || {
            let fs = directory.fs_in(&home).unwrap_or_else(|_| Arc::clone(&directory.fs));
            paths.retain(|path| {
                fs.exists(&path.old).unwrap_or(true) && !fs.exists(&path.new).unwrap_or(false)
            });
            paths
        };
        for PathByName { key, old, new } in
            services.threads.run(Whose::Node, IoClass::Command, left_behind).await?
        {
            warnings.push(format!(
                "{key} is {} for {from}; provide {} for {to}",
                old.display(),
                new.display()
            ));
        }
    }

    for warning in warnings {
        context.warn(warning).await?;
    }
    Ok(())
}

/// Guarantees, in words.
#[derive(Debug, Default)]
struct RuleChanges {
    lost: Vec<String>,
    gained: Vec<String>,
}

impl RuleChanges {
    fn between(config: &Config, before: &AccountNames, after: &AccountNames) -> Self {
        let mut changes = Self::default();
        for site in config.replication.site.iter() {
            let shared = [before, after].map(|names| names.is_selected_by(&site.users));
            changes.compare(shared, format!("replication with site {} (replication.site.users)", site.name));

            if shared[1] {
                let mode_of =
                    |names| ReplicationUsers::mode_of(&config.replication.accounts.0, names, site.mode);
                let strictness = [before, after].map(|names| mode_of(names).strictness());
                changes.compare(
                    strictness,
                    format!("a stricter mode with site {} (replication.accounts)", site.name),
                );
            }
        }

        let periods = [before, after].map(|names| Retention::longest(&config.retention.0, names));
        changes.compare(periods, "a longer retention period (retention.users)".to_owned());
        changes
    }

    fn compare<T: Ord>(&mut self, [before, after]: [T; 2], rule: String) {
        match after.cmp(&before) {
            std::cmp::Ordering::Less => self.lost.push(rule),
            std::cmp::Ordering::Greater => self.gained.push(rule),
            std::cmp::Ordering::Equal => {}
        }
    }
}

/// The operator's scripts, each with its key.
fn script_sources(config: &Config) -> impl Iterator<Item = (&'static str, &ScriptSource)> {
    let before = config.sieve.before.iter().map(|source| ("sieve.before", source));
    let after = config.sieve.after.iter().map(|source| ("sieve.after", source));
    before.chain(after).chain(config.sieve.default.iter().map(|source| ("sieve.default", source)))
}

/// A warning for each setting that treats the two names differently.
fn settings_by_name(config: &Config, from: &UserName, to: &UserName) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, databases) in [("passdb", &config.auth.passdb), ("userdb", &config.auth.userdb)] {
        for (index, database) in databases.iter().enumerate() {
            let filter = database.username_filter.as_deref().unwrap_or_default();
            let (passed, stopped) = match [from, to].map(|name| user_pattern::passes(filter, name.as_str())) {
                [true, false] => (from, to),
                [false, true] => (to, from),
                [true, true] | [false, false] => continue,
            };
            warnings.push(format!("auth.{key}[{index}].username_filter selects {passed}, but not {stopped}"));
        }
    }

    let is_public = |name: &UserName| user_pattern::passes(&config.acl.public, name.as_str());
    if is_public(from) && !is_public(to) {
        warnings.push(format!("acl.public names {from}; write {to} there"));
    }

    for (key, source) in script_sources(config) {
        if let ScriptSource::Dict { dict, .. } = source {
            warnings.push(format!("{key} reads the dictionary {dict}; give the rows of {from} to {to}"));
        }
    }
    warnings
}

/// A file or directory that a setting derives from the user's name.
struct PathByName {
    key: &'static str,
    old: PathBuf,
    new: PathBuf,
}

fn paths_by_name(config: &Config, home: &std::path::Path, from: &UserName, to: &UserName) -> Vec<PathByName> {
    let mut templates: Vec<(&'static str, &UserPath)> = Vec::new();
    for (key, source) in script_sources(config) {
        if let ScriptSource::Optional(path) = source {
            templates.push((key, path));
        }
    }
    templates.extend(config.dict.iter().filter_map(|dict| Some(("dict.path", dict.path.as_ref()?))));
    templates.extend(config.mail.attachment_dir.iter().map(|path| ("mail.attachment_dir", path)));

    let expanded = |(key, path): (&'static str, &UserPath)| {
        let old = path.expand(home, from.as_str())?;
        let new = path.expand(home, to.as_str())?;
        (old != new).then_some(PathByName { key, old, new })
    };
    templates.into_iter().filter_map(expanded).collect()
}
