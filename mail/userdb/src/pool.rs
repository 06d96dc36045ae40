//! A connection pool with failover between the servers of one database.
//!
//! Invariants:
//! - Every request ends within a time limit.
//! - A server that is unreachable or silent is skipped, except by one request every few seconds.
//! - A failed query does not mark its server as down, because a client's input can cause the failure.
//! - A request that fails on a reused connection is repeated on a new one. Requests must be idempotent.

use std::time::Duration;

use auth::Unavailable;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// The time for one server to answer the lookup of one user, including any connection setup.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for one server to list all users.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// The extra time for a request to wait for a connection and to try other servers.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(2);
const CONNECTIONS_MAX: usize = 8;
/// Older connections are not reused. A firewall may have dropped them, or an SQLite file may be replaced.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

pub(crate) trait DatabaseServer {
    type Connection;

    /// The address for error messages, without credentials.
    fn name(&self) -> String;
    async fn connect(&self) -> Result<Self::Connection, Unavailable>;
    /// Closes a connection in the background, so that the server does not log an aborted one.
    fn close(connection: Self::Connection);
}

pub(crate) struct Pool<S: DatabaseServer> {
    members: Vec<Member<S>>,
    permits: Semaphore,
}

struct Member<S: DatabaseServer> {
    server: S,
    /// Idle connections, with the times at which they were opened.
    idle: Mutex<Vec<(S::Connection, Instant)>>,
    /// While the server is down: the time of the next attempt, and the last error.
    down: Mutex<Option<(Instant, String)>>,
}

impl<S: DatabaseServer> Pool<S> {
    pub(crate) fn new(servers: impl IntoIterator<Item = S>) -> Self {
        let member = |server| Member { server, idle: Mutex::default(), down: Mutex::default() };
        Self { members: servers.into_iter().map(member).collect(), permits: Semaphore::new(CONNECTIONS_MAX) }
    }

    /// Runs `request` on the first server that answers it within `limit`. Blocking.
    pub(crate) fn run<T>(
        &self,
        limit: Duration,
        request: impl AsyncFn(&mut S::Connection) -> Result<T, Unavailable>,
    ) -> Result<T, Unavailable> {
        let attempts = async {
            let _permit = self.permits.acquire().await;
            let mut errors = Vec::new();
            for member in &self.members {
                match member.attempt(limit, &request).await {
                    Ok(result) => return Ok(result),
                    Err(error) => errors.push(format!("{}: {error}", member.server.name())),
                }
            }
            Err(Unavailable(errors.join("; ")))
        };
        let result = Handle::current().block_on(timeout(limit + FAILOVER_TIMEOUT, attempts));
        result.unwrap_or_else(|_| Err(Unavailable("the user database did not answer in time".to_owned())))
    }
}

impl<S: DatabaseServer> Member<S> {
    async fn attempt<T>(
        &self,
        limit: Duration,
        request: &impl AsyncFn(&mut S::Connection) -> Result<T, Unavailable>,
    ) -> Result<T, Unavailable> {
        if let Some((retry_at, why)) = &mut *self.down.lock() {
            if Instant::now() < *retry_at {
                return Err(Unavailable(why.clone()));
            }
            *retry_at = Instant::now() + LOOKUP_TIMEOUT;
        }
        let why = match timeout(limit, self.exchange(request)).await {
            Ok(Ok(result)) => {
                if self.down.lock().take().is_some() {
                    tracing::info!(server = self.server.name(), "a user database server answers again");
                }
                return result;
            }
            Ok(Err(Unavailable(why))) => why,
            Err(_) => format!("no answer within {} s", limit.as_secs()),
        };
        self.idle.lock().clear();
        if self.down.lock().replace((Instant::now() + RETRY_DELAY, why.clone())).is_none() {
            tracing::warn!(
                server = self.server.name(),
                why,
                "a user database server is unavailable; will retry"
            );
        }
        Err(Unavailable(why))
    }

    /// The outer error is a failure to connect, and the inner one is the request's.
    async fn exchange<T>(
        &self,
        request: &impl AsyncFn(&mut S::Connection) -> Result<T, Unavailable>,
    ) -> Result<Result<T, Unavailable>, Unavailable> {
        if let Some((mut connection, opened)) = self.take_idle()
            && let Ok(result) = request(&mut connection).await
        {
            self.idle.lock().push((connection, opened));
            return Ok(Ok(result));
        }
        let mut connection = self.server.connect().await?;
        let result = request(&mut connection).await;
        match result {
            Ok(_) => self.idle.lock().push((connection, Instant::now())),
            Err(_) => S::close(connection),
        }
        Ok(result)
    }

    fn take_idle(&self) -> Option<(S::Connection, Instant)> {
        let mut idle = self.idle.lock();
        let old = idle.extract_if(.., |(_, opened)| opened.elapsed() > CONNECTION_AGE_MAX);
        old.for_each(|(connection, _)| S::close(connection));
        idle.pop()
    }
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> Unavailable {
    Unavailable(error.to_string())
}
