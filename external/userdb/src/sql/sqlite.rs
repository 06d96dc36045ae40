//! Connections to an SQLite file.
//!
//! A reader of a database in WAL mode must create the log if no other program has the database open. Where it may
//! not, the file is read without locks, and the answer counts only if no writer came meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use auth::passdb::{UserFields, decode_text};
use futures::TryStreamExt as _;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, Column as _, ConnectOptions as _, Connection as _, Either, Row as _};

use super::server::{Answer, QueryError};

/// How long SQLite waits for a writer's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
/// A query looks for its cancellation after this many instructions.
const CANCEL_STEPS: i32 = 10_000;
/// `SQLITE_READONLY_DIRECTORY` and `SQLITE_CANTOPEN`.
const CANNOT_CREATE_LOG: [&str; 2] = ["1544", "14"];

pub(super) struct SqliteConnection {
    connection: sqlx::SqliteConnection,
    options: SqliteConnectOptions,
    is_cancelled: Arc<AtomicBool>,
}

/// Statements are never logged, because they can contain a password.
pub(super) fn options(path: &str) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(path)
        .read_only(true)
        .busy_timeout(BUSY_TIMEOUT)
        .disable_statement_logging()
}

impl SqliteConnection {
    pub(super) async fn open(
        options: SqliteConnectOptions,
        is_cancelled: Arc<AtomicBool>,
    ) -> Result<Self, QueryError> {
        let mut connection = options.connect().await?;
        let watched = Arc::clone(&is_cancelled);
        connection
            .lock_handle()
            .await?
            .set_progress_handler(CANCEL_STEPS, move || !watched.load(Ordering::Relaxed));
        Ok(Self { connection, options, is_cancelled })
    }

    pub(super) async fn run(&mut self, statement: &str) -> Result<Answer, QueryError> {
        match self.query(statement).await {
            Err(error) if error.code.as_deref().is_some_and(|code| CANNOT_CREATE_LOG.contains(&code)) => {}
            result => return result,
        }

        if let Some(before) = self.at_rest_since() {
            let options = self.options.clone().read_only(true).immutable(true);
            let result = Self::open(options, Arc::clone(&self.is_cancelled)).await?.query(statement).await;
            if self.at_rest_since() == Some(before) {
                return result;
            }
        }
        // The writer has created the log.
        self.query(statement).await
    }

    /// The time of the file's last change, or `None` if a log or a journal belongs to it.
    fn at_rest_since(&self) -> Option<SystemTime> {
        let file = self.options.get_filename().canonicalize().ok()?;
        for suffix in ["-wal", "-journal"] {
            let mut log = file.clone();
            log.as_mut_os_string().push(suffix);
            if log.try_exists().ok()? {
                return None;
            }
        }
        file.metadata().ok()?.modified().ok()
    }

    async fn query(&mut self, statement: &str) -> Result<Answer, QueryError> {
        let mut answer = Answer::default();
        let mut results = sqlx::raw_sql(AssertSqlSafe(statement)).fetch_many(&mut self.connection);
        while let Some(result) = results.try_next().await? {
            match result {
                Either::Left(done) => answer.matched += done.rows_affected(),
                Either::Right(row) => {
                    let mut fields = UserFields::new();
                    for column in row.columns() {
                        let value: Option<Vec<u8>> = row.try_get_unchecked(column.ordinal())?;
                        if let Some(bytes) = value {
                            fields.insert(column.name().to_ascii_lowercase(), decode_text(&bytes));
                        }
                    }
                    answer.rows.push(fields);
                }
            }
        }
        Ok(answer)
    }

    /// Also ends a running query.
    pub(super) async fn close(self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        let _ = self.connection.close().await;
    }
}

impl From<sqlx::Error> for QueryError {
    fn from(error: sqlx::Error) -> Self {
        let code = error.as_database_error().and_then(|error| error.code()).map(String::from);
        Self { code, text: error.to_string(), is_foreign_character: false }
    }
}
