//! Clients for external user databases (SQL, LDAP, PAM, OAuth 2, HTTP) and for dictionaries.
//!
//! A user database implements [`UserSource`], and the `auth` crate interprets the fields that it returns. Settings have
//! Dovecot's names, so that existing `*.conf.ext` files work unchanged.
//!
//! Invariants:
//! - A value from a client is always data in a query or filter.
//! - Opening a database checks its settings, but does not connect. A node can start before its database.
//! - An error message contains no password.

pub mod dict;
mod dict_users;
mod http_service;
mod http_users;
mod json;
mod ldap;
mod oauth2;
mod pool;
mod settings;
mod sql;
mod system;

use std::io;
use std::sync::Arc;

use auth::passdb::{ExternalDriver, ExternalOptions, UserSource};

pub use settings::read_secret;

pub use dovecot_conf::ReadFile;

/// The operator must correct the database's settings.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    File(#[from] dovecot_conf::ConfError),
    #[error(transparent)]
    Script(#[from] lua::ScriptError),
    #[error("only a node runs Lua scripts")]
    ScriptNotRun,
    #[error("the setting {0} is missing")]
    Missing(&'static str),
    #[error("the setting {0} is unknown or not supported")]
    Unsupported(String),
    #[error("{key}: {why}")]
    Invalid { key: String, why: String },
}

impl SettingsError {
    fn invalid(key: &str, why: impl std::fmt::Display) -> Self {
        Self::Invalid { key: key.to_owned(), why: why.to_string() }
    }
}

/// The result's methods must be called on the blocking threads of a Tokio runtime.
pub fn open(
    options: &ExternalOptions,
    read: ReadFile<'_>,
    scripts: Option<&lua::ScriptOptions>,
) -> Result<Arc<dyn UserSource>, SettingsError> {
    let mut settings = settings::Settings::load(options.dovecot_file.as_deref(), &options.settings, read)?;
    let source: Arc<dyn UserSource> = match options.driver {
        ExternalDriver::Sql => Arc::new(sql::SqlUsers::new(&mut settings, options.purposes)?),
        ExternalDriver::Ldap => Arc::new(ldap::LdapUsers::new(&mut settings, options.purposes, read)?),
        ExternalDriver::Pam => Arc::new(system::SystemUsers::new(&mut settings, true)?),
        ExternalDriver::Passwd => Arc::new(system::SystemUsers::new(&mut settings, false)?),
        ExternalDriver::Oauth2 => Arc::new(oauth2::TokenUsers::new(&mut settings, read)?),
        ExternalDriver::Http => Arc::new(http_users::HttpUsers::new(&mut settings, options.purposes, read)?),
        ExternalDriver::Lua => {
            let file = settings.take("file").ok_or(SettingsError::Missing("path"))?;
            let scheme = settings.scheme("PLAIN")?;
            let script = lua::Script::open(
                file.into(),
                settings.take_all(),
                scripts.cloned().ok_or(SettingsError::ScriptNotRun)?,
            )?;
            Arc::new(lua::LuaUsers::new(script, scheme, options.purposes)?)
        }
        ExternalDriver::Dict => Arc::new(dict_users::DictUsers::new(&mut settings)?),
    };

    settings.finish().map(|()| source)
}
