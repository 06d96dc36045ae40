//! The options that apply to a user database with any driver.

use std::sync::Arc;

use model::user::UserName;

use super::{AccountStorage, Lookup, Passdb, PassdbEntry, Unavailable, UserFields, fields};
use crate::Mechanism;
use crate::variables::Template;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseRules {
    /// The mechanisms whose logins the database checks. Empty means all that send no token.
    pub mechanisms: Vec<Mechanism>,
    /// If true, the users in this database cannot log in.
    pub deny: bool,
    /// If true, a login that this database rejects or cannot check is tried against the next one.
    pub continue_on_failure: bool,
    /// If true, app passwords work even if this database cannot show whether their user is locked.
    pub unchecked_app_passwords: bool,
    /// If true, a master user of this database cannot log in as a user who may not log in.
    pub check_user: bool,
    /// Patterns of the names that this database is asked for. One that starts with `!` excludes names.
    pub username_filter: Vec<String>,
    /// The values of the field `host` that mean this site.
    pub local_hosts: Vec<String>,
    /// Rewrites the name for this database only.
    pub username_format: Option<Template>,
    pub default_fields: UserFields,
    pub override_fields: UserFields,
}

/// A driver with its rules.
#[derive(Clone)]
pub(crate) struct Database {
    pub(crate) driver: Arc<dyn Passdb>,
    pub(crate) rules: DatabaseRules,
    pub(crate) realm: Option<String>,
    /// False if the driver has its names in memory, where it adds the realm to them.
    pub(crate) is_external: bool,
    pub(crate) storage: Arc<dyn AccountStorage>,
}

impl Database {
    pub(crate) fn handles(&self, mechanism: Mechanism) -> bool {
        let listed = &self.rules.mechanisms;
        if listed.is_empty() {
            self.rules.deny || !mechanism.is_bearer()
        } else {
            listed.contains(&mechanism)
        }
    }

    pub(crate) fn checks_only_tokens(&self) -> bool {
        let listed = &self.rules.mechanisms;
        !listed.is_empty() && listed.iter().all(|mechanism| mechanism.is_bearer())
    }

    pub(crate) fn query(&self, lookup: &Lookup) -> Result<Option<PassdbEntry>, Unavailable> {
        if !self.is_asked_for(&lookup.user) {
            return Ok(None);
        }

        let entry = match &self.rules.username_format {
            Some(format) => self.query_formatted(format, lookup)?,
            None => self.driver.query(lookup)?,
        };
        entry.map(|entry| self.with_fields(entry)).transpose()
    }

    pub(crate) fn is_asked_for(&self, user: &UserName) -> bool {
        model::user_pattern::passes(&self.rules.username_filter, user.as_str())
    }

    /// See [`Passdb::refresh`].
    pub(crate) fn refresh(&self, lookup: &Lookup) -> Result<bool, Unavailable> {
        let Some(format) = &self.rules.username_format else { return self.driver.refresh(lookup) };
        self.formatted(format, lookup).map_or(Ok(false), |formatted| self.driver.refresh(&formatted))
    }

    /// See [`Passdb::seems_to_lack`].
    pub(crate) fn seems_to_lack(&self, lookup: &Lookup) -> Result<bool, Unavailable> {
        if !self.is_asked_for(&lookup.user) {
            return Ok(true);
        }
        let Some(format) = &self.rules.username_format else {
            return self.driver.seems_to_lack(&lookup.user);
        };
        self.formatted(format, lookup)
            .map_or(Ok(true), |formatted| self.driver.seems_to_lack(&formatted.user))
    }

    /// See [`Passdb::equates`].
    pub(crate) fn equates(&self, login: &Lookup, other: &UserName) -> Result<bool, Unavailable> {
        let Some(format) = &self.rules.username_format else { return self.driver.equates(login, other) };
        match self.formatted(format, login).zip(self.formatted(format, &login.about(other))) {
            // Names that only the format makes equal have their own accounts.
            Some((login, other)) if login.user != other.user => self.driver.equates(&login, &other.user),
            Some(_) | None => Ok(false),
        }
    }

    /// Returns `None` if the rewritten name is invalid.
    fn formatted(&self, format: &Template, lookup: &Lookup) -> Option<Lookup> {
        let realm = if self.is_external { None } else { self.realm.as_deref() };
        let mut formatted = lookup.clone();
        formatted.user = UserName::parse(&format.render(lookup), realm).ok()?;
        Some(formatted)
    }

    fn query_formatted(
        &self,
        format: &Template,
        lookup: &Lookup,
    ) -> Result<Option<PassdbEntry>, Unavailable> {
        let Some(formatted) = self.formatted(format, lookup) else { return Ok(None) };
        Ok(self.driver.query(&formatted)?.map(|mut entry| {
            // All names that reach an entry with a home are one user. Otherwise each name has its own account.
            if entry.home.is_none() {
                // A spelling of the rewritten name says nothing about the paths of the original one.
                if entry.alias_of.is_none() && entry.user != lookup.user {
                    entry.returned = None;
                }
                entry.user = lookup.user.clone();
                entry.account = self.storage.renamed(&entry.user).unwrap_or_else(|| entry.user.clone());
            }
            entry
        }))
    }

    /// Applies the default and the overriding fields, and the restrictions that depend on the configuration.
    pub(crate) fn with_fields(&self, entry: PassdbEntry) -> Result<PassdbEntry, Unavailable> {
        let mut entry = self.with_static_fields(entry)?;
        fields::refuse_other_host(&mut entry, &self.rules.local_hosts);
        Ok(entry)
    }

    fn with_static_fields(&self, mut entry: PassdbEntry) -> Result<PassdbEntry, Unavailable> {
        let DatabaseRules { default_fields, override_fields, .. } = &self.rules;
        if default_fields.is_empty() && override_fields.is_empty() {
            return Ok(entry);
        }

        for (name, value) in default_fields.iter().filter(|(name, _)| *name != "home" || entry.home.is_none())
        {
            entry.extra.entry(name.clone()).or_insert_with(|| value.clone());
        }
        for (name, value) in override_fields {
            entry.extra.remove(&format!("userdb_{name}"));
            entry.extra.insert(name.clone(), value.clone());
        }

        let home =
            entry.home.as_ref().map(|home| home.to_string_lossy().replace('%', "%%")).unwrap_or_default();
        fields::apply(&mut entry, &home, self.realm.as_deref()).map_err(Unavailable)?;
        entry.refusal = fields::refusal(&entry).or(entry.refusal);
        Ok(entry)
    }
}
