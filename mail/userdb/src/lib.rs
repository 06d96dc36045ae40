//! Clients for user databases in SQL (PostgreSQL, MySQL, MariaDB, SQLite) and LDAP.
//!
//! Each implements [`UserSource`], and the `auth` crate interprets the fields that it returns. Settings have
//! Dovecot's names, so that existing `*.conf.ext` files work unchanged.
//!
//! Invariants:
//! - A value from a client is always data in a query or filter.
//! - Opening a database checks its settings, but does not connect. A node can start before its database.
//! - An error message contains no password.

mod ldap;
mod pool;
mod settings;
mod sql;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::passdb::{ExternalDriver, ExternalOptions, UserSource};

/// Reads a file that a setting names.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// The operator must correct the database's settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("{file}:{line}: {why}")]
    Syntax { file: PathBuf, line: usize, why: &'static str },
    #[error("the setting {0} is missing")]
    Missing(&'static str),
    #[error("the setting {0} is unknown or not supported")]
    Unsupported(String),
    #[error("{key}: {why}")]
    Invalid { key: &'static str, why: String },
}

impl SettingsError {
    fn invalid(key: &'static str, why: impl std::fmt::Display) -> Self {
        Self::Invalid { key, why: why.to_string() }
    }
}

/// The result's methods must be called on the blocking threads of a Tokio runtime.
pub fn open(options: &ExternalOptions, read: ReadFile<'_>) -> Result<Arc<dyn UserSource>, SettingsError> {
    let mut settings = settings::Settings::load(options, read)?;
    let source: Arc<dyn UserSource> = match options.driver {
        ExternalDriver::Sql => Arc::new(sql::SqlUsers::new(&mut settings, options.purposes)?),
        ExternalDriver::Ldap => Arc::new(ldap::LdapUsers::new(&mut settings, read)?),
    };
    settings.finish().map(|()| source)
}
