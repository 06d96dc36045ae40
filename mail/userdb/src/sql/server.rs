//! Connections to PostgreSQL, MySQL and SQLite through sqlx. Every column is read as text.

use std::time::Duration;

use auth::Unavailable;
use auth::passdb::{UserFields, decode_text};
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection};
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{AssertSqlSafe, Column as _, ConnectOptions as _, Connection as _, Row};

use super::Dialect;
use crate::SettingsError;
use crate::pool::{DatabaseServer, unavailable};

const TLS_PARAMETERS: [&str; 7] =
    ["sslmode", "ssl-mode", "ssl-ca", "sslcert", "ssl-cert", "sslkey", "ssl-key"];
const POSTGRES_PARAMETERS: [&str; 9] =
    ["host", "hostaddr", "port", "dbname", "user", "password", "sslrootcert", "application_name", "options"];
/// How long SQLite waits for a writer's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum SqlServer {
    Postgres(PgConnectOptions),
    MySql(MySqlConnectOptions),
    Sqlite(SqliteConnectOptions),
}

pub(super) enum SqlConnection {
    Postgres(PgConnection),
    MySql(MySqlConnection),
    Sqlite(SqliteConnection),
}

impl SqlServer {
    /// Statements are never logged, because they can contain a password.
    pub(super) fn parse(url: &str) -> Result<Self, SettingsError> {
        let invalid = |error: sqlx::Error| SettingsError::invalid("url", error);
        match url.split_once(':').unwrap_or_default() {
            ("postgres" | "postgresql", _) => {
                let options: PgConnectOptions =
                    checked(url, &POSTGRES_PARAMETERS)?.parse().map_err(invalid)?;
                // PgBouncer refuses `extra_float_digits`.
                let mut options = options.extra_float_digits(None).disable_statement_logging();
                // libpq verifies the server in this mode if it is given a CA.
                if matches!(options.get_ssl_mode(), sqlx::postgres::PgSslMode::Require)
                    && url.contains("sslrootcert=")
                {
                    options = options.ssl_mode(sqlx::postgres::PgSslMode::VerifyCa);
                }
                Ok(Self::Postgres(options))
            }
            ("mysql" | "mariadb", _) => {
                let options: MySqlConnectOptions = checked(url, &["socket"])?.parse().map_err(invalid)?;
                // Keep the server's defaults, so that `||` and NOW() mean what they mean to other clients.
                let options = options.pipes_as_concat(false).no_engine_substitution(false).timezone(None);
                Ok(Self::MySql(options.disable_statement_logging()))
            }
            ("sqlite", path) => {
                let options =
                    SqliteConnectOptions::new().filename(path).read_only(true).busy_timeout(BUSY_TIMEOUT);
                Ok(Self::Sqlite(options.disable_statement_logging()))
            }
            _ => Err(SettingsError::invalid("url", "it must start with postgres://, mysql:// or sqlite:")),
        }
    }

    pub(super) fn writable(self) -> Self {
        if let Self::Sqlite(options) = self { Self::Sqlite(options.read_only(false)) } else { self }
    }

    pub(super) fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(_) => Dialect::Postgres,
            Self::MySql(_) => Dialect::MySql,
            Self::Sqlite(_) => Dialect::Sqlite,
        }
    }
}

/// Refuses unknown URL parameters. sqlx would ignore them, even a misspelt request for TLS.
fn checked<'a>(url: &'a str, known: &[&str]) -> Result<&'a str, SettingsError> {
    let query = url.split_once('?').unwrap_or_default().1;
    if query.split('=').next().is_some_and(|key| key.contains('@')) {
        return Err(SettingsError::invalid("url", "write a ? in the password as %3F"));
    }
    let mut keys = query.split_terminator('&').filter_map(|pair| pair.split('=').next());
    let unknown = keys.find(|key| !known.contains(key) && !TLS_PARAMETERS.contains(key));
    unknown.map_or(Ok(url), |key| Err(SettingsError::Unsupported(key.to_owned())))
}

impl DatabaseServer for SqlServer {
    type Connection = SqlConnection;

    fn name(&self) -> String {
        let (socket, host, port) = match self {
            Self::Postgres(options) => (options.get_socket(), options.get_host(), options.get_port()),
            Self::MySql(options) => (options.get_socket(), options.get_host(), options.get_port()),
            Self::Sqlite(options) => return options.get_filename().display().to_string(),
        };
        socket.map_or_else(|| format!("{host}:{port}"), |socket| socket.display().to_string())
    }

    async fn connect(&self) -> Result<SqlConnection, Unavailable> {
        match self {
            Self::Postgres(options) => options.connect().await.map(SqlConnection::Postgres),
            Self::MySql(options) => options.connect().await.map(SqlConnection::MySql),
            Self::Sqlite(options) => options.connect().await.map(SqlConnection::Sqlite),
        }
        .map_err(unavailable)
    }

    fn close(connection: SqlConnection) {
        tokio::spawn(async move {
            match connection {
                SqlConnection::Postgres(connection) => connection.close().await,
                SqlConnection::MySql(connection) => connection.close().await,
                SqlConnection::Sqlite(connection) => connection.close().await,
            }
        });
    }
}

impl SqlConnection {
    /// Runs a statement and returns the number of rows that it matched.
    pub(super) async fn execute(&mut self, statement: &str) -> sqlx::Result<u64> {
        let query = sqlx::raw_sql(AssertSqlSafe(statement));
        Ok(match self {
            Self::Postgres(connection) => query.execute(connection).await?.rows_affected(),
            Self::MySql(connection) => query.execute(connection).await?.rows_affected(),
            Self::Sqlite(connection) => query.execute(connection).await?.rows_affected(),
        })
    }

    /// Runs a statement that [`super::query`] has rendered.
    pub(super) async fn rows(&mut self, statement: &str) -> sqlx::Result<Vec<UserFields>> {
        let query = sqlx::raw_sql(AssertSqlSafe(statement));
        let decode = |bytes: Option<Vec<u8>>| bytes.as_deref().map(decode_text);
        match self {
            Self::Postgres(connection) => {
                fields(&query.fetch_all(connection).await?, |row, at| row.try_get_unchecked(at))
            }
            Self::MySql(connection) => {
                fields(&query.fetch_all(connection).await?, |row, at| row.try_get_unchecked(at).map(decode))
            }
            Self::Sqlite(connection) => {
                fields(&query.fetch_all(connection).await?, |row, at| row.try_get_unchecked(at).map(decode))
            }
        }
    }
}

fn fields<R: Row>(
    rows: &[R],
    text: impl Fn(&R, usize) -> sqlx::Result<Option<String>>,
) -> sqlx::Result<Vec<UserFields>> {
    let of_row = |row: &R| {
        let mut fields = UserFields::new();
        for column in row.columns() {
            fields.extend(
                text(row, column.ordinal())?.map(|value| (column.name().to_ascii_lowercase(), value)),
            );
        }
        Ok(fields)
    };
    rows.iter().map(of_row).collect()
}
