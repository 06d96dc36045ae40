//! A connection pool with failover between the servers of one database.
//!
//! Invariants:
//! - Every request ends within a time limit.
//! - A server that accepts no connection is down. It is skipped, except by one request every few seconds.
//! - A failed or slow query does not mark its server as down, because one user can be the cause. After a slow one,
//!   the other servers are tried first for a while.
//! - A query that takes too long is cancelled, and its connection counts towards the limit until then.
//! - A request that fails on a reused connection is repeated on a new one. Requests must be idempotent.

use std::sync::Arc;
use std::time::Duration;

use auth::Unavailable;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

/// The time for one server to accept a connection, or to answer the lookup of one user.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for one server to list all users.
pub(crate) const LIST_TIMEOUT: Duration = Duration::from_secs(60);
/// The extra time for a request to wait for a connection and to try other servers.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long a server is tried last after a slow query.
const SLOW_PERIOD: Duration = Duration::from_secs(10);
/// The time for a server to end a session. After it, the socket is dropped.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const CONNECTIONS_MAX: usize = 8;
/// Older connections are not reused. A firewall may have dropped them, or an SQLite file may be replaced.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60);

pub(crate) trait DatabaseServer: 'static {
    type Connection: Send;

    /// The address for error messages, without credentials.
    fn name(&self) -> String;

    fn requests_max(&self) -> usize {
        CONNECTIONS_MAX
    }

    async fn connect(&self) -> Result<Self::Connection, Unavailable>;

    /// Ends a session, so that the server does not log an aborted one.
    fn close(connection: Self::Connection) -> impl Future<Output = ()> + Send {
        async move { drop(connection) }
    }

    /// Ends a session and its unanswered request.
    fn cancel(connection: Self::Connection) -> impl Future<Output = ()> + Send {
        async move { drop(connection) }
    }
}

pub(crate) struct Pool<S: DatabaseServer> {
    members: Vec<Member<S>>,
}

struct Member<S: DatabaseServer> {
    server: S,
    permits: Arc<Semaphore>,
    /// Idle connections, with the times at which they were opened.
    idle: Mutex<Vec<(S::Connection, Instant)>>,
    /// While the server is down: the time of the next attempt, and the last error.
    down: Mutex<Option<(Instant, String)>>,
    last_timeout: Mutex<Option<Instant>>,
}

impl<S: DatabaseServer> Pool<S> {
    pub(crate) fn new(servers: impl IntoIterator<Item = S>) -> Self {
        let member = |server: S| Member {
            permits: Arc::new(Semaphore::new(server.requests_max())),
            server,
            idle: Mutex::default(),
            down: Mutex::default(),
            last_timeout: Mutex::default(),
        };
        Self { members: servers.into_iter().map(member).collect() }
    }

    /// Runs `request` on the first server that answers it within `limit`. Blocking.
    pub(crate) fn run<T>(
        &self,
        limit: Duration,
        request: impl AsyncFn(&mut S::Connection) -> Result<T, Unavailable>,
    ) -> Result<T, Unavailable> {
        let deadline = Instant::now() + limit + FAILOVER_TIMEOUT;
        let mut members: Vec<_> = self.members.iter().collect();
        members.sort_by_cached_key(|member| member.is_slow());

        let mut errors = Vec::new();
        for member in members {
            match Handle::current().block_on(member.attempt(limit, deadline, &request)) {
                Ok(result) => return Ok(result),
                Err(Unavailable(why)) => errors.push(format!("{}: {why}", member.server.name())),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Err(Unavailable(errors.join("; ")))
    }
}

impl<S: DatabaseServer> Member<S> {
    async fn attempt<T>(
        &self,
        limit: Duration,
        deadline: Instant,
        request: &impl AsyncFn(&mut S::Connection) -> Result<T, Unavailable>,
    ) -> Result<T, Unavailable> {
        let after = |time: Duration| deadline.min(Instant::now() + time);
        let Ok(permit) = timeout_at(after(FAILOVER_TIMEOUT), Arc::clone(&self.permits).acquire_owned()).await
        else {
            *self.last_timeout.lock() = Some(Instant::now());
            return Err(unavailable("all connections are busy"));
        };

        let mut idle = self.take_idle();
        loop {
            let is_reused = idle.is_some();
            let (mut connection, opened) = match idle.take() {
                Some(idle) => idle,
                None => (
                    timeout_at(deadline, self.connect()).await.map_err(|_| no_answer(limit))??,
                    Instant::now(),
                ),
            };

            let outcome = timeout_at(after(limit), request(&mut connection)).await;
            match outcome {
                Ok(Ok(result)) => {
                    self.idle.lock().push((connection, opened));
                    return Ok(result);
                }
                Ok(Err(_)) if is_reused => Self::close(connection),
                Ok(Err(error)) => {
                    Self::close(connection);
                    return Err(error);
                }
                Err(_) => {
                    tokio::spawn(async move {
                        let _ = timeout(CLOSE_TIMEOUT, S::cancel(connection)).await;
                        drop(permit);
                    });
                    self.note_timeout();
                    return Err(no_answer(limit));
                }
            }
        }
    }

    async fn connect(&self) -> Result<S::Connection, Unavailable> {
        if let Some((retry_at, why)) = &mut *self.down.lock() {
            if Instant::now() < *retry_at {
                return Err(Unavailable(why.clone()));
            }
            *retry_at = Instant::now() + LOOKUP_TIMEOUT;
        }

        let result = timeout(LOOKUP_TIMEOUT, self.server.connect())
            .await
            .unwrap_or_else(|_| Err(no_answer(LOOKUP_TIMEOUT)));
        let server = self.server.name();
        if let Err(Unavailable(why)) = &result {
            if self.down.lock().replace((Instant::now() + RETRY_DELAY, why.clone())).is_none() {
                tracing::warn!(server, why, "a user database server is unavailable; will retry");
            }
        } else if self.down.lock().take().is_some() {
            tracing::info!(server, "a user database server answers again");
        }
        result
    }

    fn is_slow(&self) -> bool {
        self.last_timeout.lock().is_some_and(|time| time.elapsed() < SLOW_PERIOD)
    }

    fn note_timeout(&self) {
        if !self.is_slow() {
            tracing::warn!(
                server = self.server.name(),
                "a user database query took too long; it is cancelled"
            );
        }
        *self.last_timeout.lock() = Some(Instant::now());

        // The next request must connect, which shows whether the server is down.
        for (connection, _) in self.idle.lock().drain(..) {
            Self::close(connection);
        }
    }

    fn take_idle(&self) -> Option<(S::Connection, Instant)> {
        let mut idle = self.idle.lock();
        for (connection, _) in idle.extract_if(.., |(_, opened)| opened.elapsed() > CONNECTION_AGE_MAX) {
            Self::close(connection);
        }
        idle.pop()
    }

    fn close(connection: S::Connection) {
        tokio::spawn(timeout(CLOSE_TIMEOUT, S::close(connection)));
    }
}

fn no_answer(limit: Duration) -> Unavailable {
    Unavailable(format!("no answer within {} s", limit.as_secs()))
}

pub(crate) fn unavailable(error: impl std::fmt::Display) -> Unavailable {
    Unavailable(error.to_string())
}
