//! Users in an SQL database, found with the operator's `password_query`, `user_query` and `iterate_query`.

mod address;
pub(crate) mod connect;
mod dict;
mod mysql;
mod postgres;
mod query;
mod server;
mod sqlite;
mod tls;

use std::sync::OnceLock;

use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use auth::{Scheme, Unavailable};

use crate::SettingsError;
use crate::pool::{LIST_TIMEOUT, LOOKUP_TIMEOUT, Pool, unavailable};
use crate::settings::Settings;
pub(crate) use dict::SqlDict;
use query::SqlQuery;
use server::{QueryError, SessionOptions, SqlConnection, SqlServer};
use tls::SystemCas;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Postgres,
    MySql,
    Sqlite,
}

impl Dialect {
    /// Writes a string literal. It starts with a space, so that it cannot merge with the token before it.
    fn quote(self, value: &str) -> String {
        let value = value.replace('\'', "''");
        match self {
            Self::Postgres => format!(" E'{}'", value.replace('\\', r"\\")),
            Self::MySql => format!(" '{}'", value.replace('\\', r"\\")),
            Self::Sqlite => format!(" '{value}'"),
        }
    }
}

/// The servers that `url` or `connect` names.
fn servers(
    settings: &mut Settings,
    driver: Option<String>,
) -> Result<(Vec<SqlServer>, Dialect), SettingsError> {
    if let Some(connect) = settings.take("connect")
        && settings.urls.is_empty()
    {
        let driver = driver.or_else(|| connect.starts_with('/').then(|| "sqlite".to_owned()));
        settings.urls = connect::urls(&driver.ok_or(SettingsError::Missing("driver"))?, &connect)?;
    }
    settings.urls = settings.urls.iter().flat_map(|url| connect::for_each_host(url)).collect();

    let options = SessionOptions {
        system_cas: settings
            .choice("tls_system_cas", &[("no", SystemCas::WithoutFile), ("yes", SystemCas::Always)])?,
        time_zone: settings.take("time_zone"),
    };
    let servers =
        settings.urls.iter().map(|url| SqlServer::parse(url, &options)).collect::<Result<Vec<_>, _>>()?;
    let dialect = servers.first().ok_or(SettingsError::Missing("connect"))?.dialect();
    if servers.iter().any(|server| server.dialect() != dialect) {
        return Err(SettingsError::invalid("url", "all servers must be of the same kind"));
    }
    Ok((servers, dialect))
}

pub(crate) struct SqlUsers {
    pool: Pool<SqlServer>,
    password_query: Option<SqlQuery>,
    user_query: Option<SqlQuery>,
    iterate_query: Option<String>,
    scheme: Scheme,
    /// The first lookup that has succeeded. A server can accept connections and yet fail every query of its tables.
    proven_query: OnceLock<String>,
}

impl SqlUsers {
    pub(crate) fn new(settings: &mut Settings, purposes: &[LookupPurpose]) -> Result<Self, SettingsError> {
        // MD5 is the default in Dovecot's files.
        let driver = settings.take("driver");
        let scheme = settings.scheme(if driver.is_some() { "MD5" } else { "CRYPT" })?;
        let (servers, dialect) = servers(settings, driver)?;
        settings.ignore(&["userdb_warning_disable", "update_query"]);

        let mut query = |key| {
            let parsed = settings.take(key).map(|text| SqlQuery::parse(&text, dialect));
            parsed.transpose().map_err(|error| SettingsError::invalid(key, error))
        };
        let password_query = query("password_query")?;
        let user_query = query("user_query")?;
        if user_query.as_ref().is_some_and(SqlQuery::uses_password) {
            return Err(SettingsError::invalid(
                "user_query",
                "it cannot use the password, because deliveries have none",
            ));
        }

        let fixed = |query: SqlQuery| {
            query.fixed().ok_or_else(|| SettingsError::invalid("iterate_query", "it cannot use variables"))
        };
        let iterate_query = query("iterate_query")?.map(fixed).transpose()?;

        let users = Self {
            pool: Pool::new(servers),
            password_query,
            user_query,
            iterate_query,
            scheme,
            proven_query: OnceLock::new(),
        };
        for purpose in purposes {
            users.query_for(*purpose)?;
        }
        Ok(users)
    }

    fn query_for(&self, purpose: LookupPurpose) -> Result<&SqlQuery, SettingsError> {
        let password_query = self.password_query.as_ref();
        match purpose {
            LookupPurpose::Password => password_query.ok_or(SettingsError::Missing("password_query")),
            LookupPurpose::User => (self.user_query.as_ref())
                .or(password_query.filter(|query| !query.uses_password()))
                .ok_or(SettingsError::Missing("user_query")),
        }
    }
}

impl UserSource for SqlUsers {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let query = self.query_for(lookup.purpose).map_err(unavailable)?;
        // A NUL would end the statement early.
        if query.uses_password() && (lookup.password().is_empty() || lookup.password().contains('\0')) {
            return Ok(None);
        }

        let text = query.render(lookup);
        let rows = self.pool.run(LOOKUP_TIMEOUT, async |connection| {
            match connection.rows(&text).await {
                Ok(rows) => Ok(rows),
                // No row can have this name.
                Err(error) if error.is_foreign_character && !lookup.user.as_str().is_ascii() => {
                    Ok(Vec::new())
                }
                // The server's message can quote the statement.
                Err(QueryError { code: Some(code), .. }) if query.uses_password() => {
                    Err(Unavailable(format!("password_query failed with code {code}")))
                }
                Err(error) => Err(unavailable(error)),
            }
        })?;

        if lookup.purpose == LookupPurpose::User && !rows.is_empty() {
            self.proven_query.get_or_init(|| text);
        }
        if rows.len() > 1 && lookup.purpose == LookupPurpose::Password {
            return Err(Unavailable(format!(
                "password_query returned {} rows for {}",
                rows.len(),
                lookup.user
            )));
        }
        Ok(rows.into_iter().next().map(|fields| UserRow { fields, is_verified: None }))
    }

    fn cache_key(&self, lookup: &Lookup) -> Option<String> {
        self.query_for(lookup.purpose)
            .ok()
            .filter(|query| !query.uses_password())
            .map(|query| query.render(lookup))
    }

    fn needs_password(&self) -> bool {
        self.password_query.as_ref().is_some_and(SqlQuery::uses_password)
    }

    fn list(&self) -> Result<Vec<UserFields>, Unavailable> {
        let Some(text) = &self.iterate_query else { return Ok(Vec::new()) };
        self.pool.run(LIST_TIMEOUT, async |connection| connection.rows(text).await.map_err(unavailable))
    }

    fn ping(&self) -> Result<(), Unavailable> {
        let Some(text) = self.proven_query.get() else {
            return self.pool.run(LOOKUP_TIMEOUT, SqlConnection::ping);
        };
        self.pool.run(LOOKUP_TIMEOUT, async |connection| {
            connection.rows(text).await.map(drop).map_err(unavailable)
        })
    }

    fn default_scheme(&self) -> Scheme {
        self.scheme
    }
}
