//! One interface to PostgreSQL, MySQL and SQLite. Every column is read as text.

use std::sync::Arc;

use auth::Unavailable;
use auth::passdb::UserFields;
use sqlx::sqlite::SqliteConnectOptions;

use super::Dialect;
use super::mysql::{MySqlConnection, MySqlServer};
use super::postgres::{PostgresConnection, PostgresServer};
use super::sqlite::{self, SqliteConnection};
use super::tls::SystemCas;
use crate::SettingsError;
use crate::pool::{CONNECTIONS_MAX, DatabaseServer, unavailable};

/// The settings that apply to all servers of a database.
pub(super) struct SessionOptions {
    pub(super) system_cas: SystemCas,
    pub(super) time_zone: Option<String>,
}

pub(super) enum SqlServer {
    Postgres(Box<PostgresServer>),
    MySql(Box<MySqlServer>),
    Sqlite(Box<SqliteConnectOptions>),
}

pub(super) enum SqlConnection {
    Postgres(Box<PostgresConnection>),
    MySql(MySqlConnection),
    Sqlite(Box<SqliteConnection>),
}

#[derive(Default)]
pub(super) struct Answer {
    pub(super) rows: Vec<UserFields>,
    /// The number of rows that an UPDATE matched.
    pub(super) matched: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct QueryError {
    /// Set if the error is the server's. Its text can then quote the statement.
    pub(super) code: Option<String>,
    pub(super) text: String,
    /// True if the statement has a character that the column's or the database's character set lacks.
    pub(super) is_foreign_character: bool,
}

impl SqlServer {
    pub(super) fn parse(url: &str, options: &SessionOptions) -> Result<Self, SettingsError> {
        match url.split_once(':').unwrap_or_default() {
            ("postgres" | "postgresql", _) => Ok(Self::Postgres(PostgresServer::parse(url, options)?.into())),
            _ if options.time_zone.is_some() => {
                Err(SettingsError::invalid("time_zone", "it is only for PostgreSQL"))
            }
            ("mysql" | "mariadb", _) => Ok(Self::MySql(MySqlServer::parse(url, options)?.into())),
            ("sqlite", path) => Ok(Self::Sqlite(sqlite::options(path).into())),
            _ => Err(SettingsError::invalid("url", "it must start with postgres://, mysql:// or sqlite:")),
        }
    }

    pub(super) fn writable(self) -> Self {
        if let Self::Sqlite(options) = self { Self::Sqlite(options.read_only(false).into()) } else { self }
    }

    pub(super) fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(_) => Dialect::Postgres,
            Self::MySql(_) => Dialect::MySql,
            Self::Sqlite(_) => Dialect::Sqlite,
        }
    }
}

impl DatabaseServer for SqlServer {
    type Connection = SqlConnection;

    fn name(&self) -> String {
        match self {
            Self::Postgres(server) => server.name(),
            Self::MySql(server) => server.name.clone(),
            Self::Sqlite(options) => options.get_filename().display().to_string(),
        }
    }

    /// MySQL needs one more connection to cancel a query.
    fn requests_max(&self) -> usize {
        if self.dialect() == Dialect::MySql { CONNECTIONS_MAX - 1 } else { CONNECTIONS_MAX }
    }

    async fn connect(&self) -> Result<SqlConnection, Unavailable> {
        Ok(match self {
            Self::Postgres(server) => SqlConnection::Postgres(server.connect().await?.into()),
            Self::MySql(server) => SqlConnection::MySql(server.connect().await?),
            Self::Sqlite(options) => {
                let opened = SqliteConnection::open((**options).clone(), Arc::default()).await;
                SqlConnection::Sqlite(opened.map_err(unavailable)?.into())
            }
        })
    }

    async fn close(connection: SqlConnection) {
        match connection {
            SqlConnection::Postgres(connection) => connection.close().await,
            SqlConnection::MySql(connection) => connection.close().await,
            SqlConnection::Sqlite(connection) => connection.close().await,
        }
    }

    async fn cancel(connection: SqlConnection) {
        match connection {
            SqlConnection::Postgres(connection) => connection.cancel().await,
            SqlConnection::MySql(connection) => connection.cancel().await,
            SqlConnection::Sqlite(connection) => connection.close().await,
        }
    }
}

impl SqlConnection {
    /// Runs a statement and returns the number of rows that it matched.
    pub(super) async fn execute(&mut self, statement: &str) -> Result<u64, QueryError> {
        Ok(self.run(statement).await?.matched)
    }

    /// Runs a statement that [`super::query`] has rendered.
    pub(super) async fn rows(&mut self, statement: &str) -> Result<Vec<UserFields>, QueryError> {
        Ok(self.run(statement).await?.rows)
    }

    pub(super) async fn ping(&mut self) -> Result<(), Unavailable> {
        // SQLite does not read its file for a constant.
        let statement =
            if let Self::Sqlite(_) = self { "SELECT 1 FROM sqlite_master LIMIT 1" } else { "SELECT 1" };
        self.run(statement).await.map(drop).map_err(unavailable)
    }

    async fn run(&mut self, statement: &str) -> Result<Answer, QueryError> {
        match self {
            Self::Postgres(connection) => connection.run(statement).await,
            Self::MySql(connection) => connection.run(statement).await,
            Self::Sqlite(connection) => connection.run(statement).await,
        }
    }
}
