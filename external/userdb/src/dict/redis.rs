//! A dictionary in Redis, with Dovecot's key names: `USER/quota/storage` for `priv/quota/storage`.

use std::collections::BTreeMap;

use auth::Unavailable;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Cmd, FromRedisValue, cmd};

use super::{Dict, DictUser};
use crate::SettingsError;
use crate::pool::{DatabaseServer, LOOKUP_TIMEOUT, Pool, unavailable};

pub(super) struct RedisDict {
    pool: Pool<Client>,
    prefix: String,
}

/// Converts the arguments of Dovecot's `redis:` driver to a URL and a key prefix.
pub fn redis_url<'a>(
    arguments: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(String, String), SettingsError> {
    let mut arguments: BTreeMap<_, _> = arguments.filter(|(key, _)| !key.contains("timeout")).collect();
    let mut take = |key, default| arguments.remove(key).unwrap_or(default);
    let host = take("host", "127.0.0.1");
    let port = take("port", "6379");
    let db = take("db", "0");
    let prefix = take("prefix", "");
    let password = utf8_percent_encode(take("password", ""), NON_ALPHANUMERIC).to_string();

    let url = match (take("path", ""), password.is_empty()) {
        ("", true) => format!("redis://{host}:{port}/{db}"),
        ("", false) => format!("redis://:{password}@{host}:{port}/{db}"),
        (path, true) => format!("unix://{path}?db={db}"),
        (path, false) => format!("unix://{path}?db={db}&pass={password}"),
    };

    if let Some(key) = arguments.into_keys().next() {
        return Err(SettingsError::Unsupported(key.to_owned()));
    }
    Ok((url, prefix.to_owned()))
}

impl RedisDict {
    pub(super) fn new(urls: &[String], prefix: String) -> Result<Self, SettingsError> {
        match urls.iter().map(|url| Client::open(url.as_str())).collect::<Result<Vec<_>, _>>() {
            Ok(clients) if !clients.is_empty() => Ok(Self { pool: Pool::new(clients), prefix }),
            Ok(_) | Err(_) => {
                Err(SettingsError::invalid("url", "write redis://HOST, rediss://HOST or unix://PATH"))
            }
        }
    }

    fn key(&self, user: &DictUser, key: &str) -> String {
        match key.strip_prefix("priv/") {
            Some(key) => format!("{}{}/{key}", self.prefix, user.name.replace('%', "%%")),
            None => format!("{}{}", self.prefix, key.strip_prefix("shared/").unwrap_or(key)),
        }
    }

    fn run<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Unavailable> {
        self.pool.run(LOOKUP_TIMEOUT, async |connection| {
            command.query_async(connection).await.map_err(unavailable)
        })
    }
}

impl Dict for RedisDict {
    fn ping(&self) -> Result<(), Unavailable> {
        self.get(&DictUser::default(), "shared/ping").map(drop)
    }

    fn get(&self, user: &DictUser, key: &str) -> Result<Option<String>, Unavailable> {
        self.run(cmd("GET").arg(self.key(user, key)))
    }

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable> {
        let pairs: Vec<_> = pairs.iter().map(|(key, value)| (self.key(user, key), value)).collect();
        self.run(cmd("MSET").arg(pairs))
    }

    fn unset(&self, user: &DictUser, key: &str) -> Result<(), Unavailable> {
        self.run(cmd("DEL").arg(self.key(user, key)))
    }
}

impl DatabaseServer for Client {
    type Connection = MultiplexedConnection;

    fn name(&self) -> String {
        self.get_connection_info().addr().to_string()
    }

    async fn connect(&self) -> Result<MultiplexedConnection, Unavailable> {
        // The pool has its own time limits.
        let config = AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        self.get_multiplexed_async_connection_with_config(&config).await.map_err(unavailable)
    }
}
