//! The objects below a prefix as a tree of files, for backups. Nothing is cached.
//!
//! Nobody waits for a backup, so its requests outlast a server that is busy for minutes, and a slow link.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nfs_compat::Result;
use object_store::ObjectStoreExt;
use store::bucket::{FileTree, Listing};

use crate::{Access, Connection, Key, PAGE_KEYS, TIMEOUT, client, unavailable};

/// The pauses before a request to a busy server is repeated. They add up to about four minutes.
const PAUSES_S: [u64; 9] = [1, 2, 4, 8, 15, 30, 60, 60, 60];
/// How often a request is repeated after a timeout.
const TIMEOUTS_MAX: usize = 2;
/// A transfer that is slower than this is taken for stalled.
const BYTES_PER_SECOND_MIN: usize = 4096;

pub struct ObjectTree(Arc<Connection>);

enum Attempt<T> {
    Done(T),
    /// With the pause before the next one.
    Busy(Duration),
    TimedOut,
}

impl ObjectTree {
    /// Sends no request.
    pub fn new(access: &Access) -> io::Result<Self> {
        Connection::new(access).map(Self)
    }

    fn key(&self, path: &str) -> Key {
        format!("{}/{path}", self.0.prefix).into()
    }

    /// Runs the request that `start` makes, and repeats it while the server is busy. After a timeout, it is
    /// repeated with more time.
    fn run<T, F>(
        &self,
        operation: &'static str,
        key: &Key,
        mut limit: Duration,
        start: impl Fn() -> F,
    ) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let mut pauses = PAUSES_S.into_iter().map(Duration::from_secs);
        let mut timeouts = 0;
        loop {
            let request = start();
            let pause = pauses.next();
            let attempt = async move {
                match (tokio::time::timeout(limit, request).await, pause) {
                    (Ok(Err(error)), Some(pause)) if client::is_busy(&error) => Ok(Attempt::Busy(pause)),
                    (Ok(result), _) => result.map(Attempt::Done),
                    (Err(_), _) => Ok(Attempt::TimedOut),
                }
            };

            match self.0.start(operation, key, limit + TIMEOUT, attempt)?()? {
                Attempt::Done(value) => return Ok(value),
                Attempt::Busy(pause) => std::thread::sleep(pause),
                Attempt::TimedOut if timeouts < TIMEOUTS_MAX => {
                    timeouts += 1;
                    limit *= 2;
                }
                Attempt::TimedOut => {
                    return Err(unavailable(
                        operation,
                        &self.0.path(key),
                        "the object storage did not answer in time",
                    ));
                }
            }
        }
    }
}

impl FileTree for ObjectTree {
    fn address(&self) -> String {
        self.0.path(&self.key("")).display().to_string()
    }

    fn create_directory(&self, _: &str) -> Result<()> {
        Ok(())
    }

    fn write(&self, directory: &str, name: &str, bytes: Vec<u8>) -> Result<()> {
        let key = self.key(&format!("{directory}/{name}"));
        let store = self.0.client.store_for_upload(&bytes);
        let store = store.map_err(|error| unavailable("write", &self.0.path(&key), &error.to_string()))?;

        let bytes = bytes::Bytes::from(bytes);
        self.run("write", &key, time_for(bytes.len()), || {
            let store = store.clone();
            let key = key.clone();
            let bytes = bytes.clone();
            async move { store.put(&key, bytes.into()).await.map(drop) }
        })
    }

    fn read(&self, path: &str, offset: u64, length: usize) -> Result<Vec<u8>> {
        self.run("read", &self.key(path), time_for(length), || {
            let store = Arc::clone(&self.0.store);
            let key = self.key(path);
            async move { Ok(store.get_range(&key, offset..offset + length as u64).await?.into()) }
        })
    }

    fn list(&self, directory: &str) -> Result<Listing> {
        let found = self.run("list", &self.key(directory), TIMEOUT * 3, || {
            let store = Arc::clone(&self.0.store);
            let prefix = self.key(directory);
            async move { store.list_with_delimiter(Some(&prefix)).await }
        })?;

        let name = |key: &Key| key.filename().unwrap_or_default().to_owned();
        Ok(Listing {
            files: found.objects.iter().map(|object| (name(&object.location), object.size)).collect(),
            directories: found.common_prefixes.iter().map(name).collect(),
        })
    }

    fn remove(&self, directory: &str, names: &[String]) -> Result<()> {
        let keys: Vec<Key> = names.iter().map(|name| self.key(&format!("{directory}/{name}"))).collect();
        keys.chunks(PAGE_KEYS).try_for_each(|keys| {
            self.run("delete in", &self.key(directory), TIMEOUT * 3, || {
                self.0.client.clone().delete(keys.to_vec())
            })
        })
    }

    fn remove_directory(&self, _: &str) -> Result<()> {
        Ok(())
    }
}

fn time_for(bytes: usize) -> Duration {
    TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test plays the server")]
    fn a_write_outlasts_a_busy_or_slow_server_but_not_a_refusal() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let tree = ObjectTree::new(&Access {
            url: "s3://mail/backup".into(),
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            region: "local".into(),
            access_key: "roost".into(),
            secret_key: "secret".into(),
            ca_pem: None,
        })
        .unwrap();

        // The library alone gives up after five requests.
        let statuses = [503; 7].into_iter().chain([200, 403]);
        let server = std::thread::spawn(move || {
            for (status, socket) in statuses.zip(listener.incoming()) {
                let mut socket = socket.unwrap();
                BufReader::new(&socket).lines().find(|line| line.as_ref().unwrap().is_empty());
                let head = format!(
                    "HTTP/1.1 {status} -\r\nETag: 1\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                );
                socket.write_all(head.as_bytes()).unwrap();
            }
        });

        tree.write("", "one", Vec::new()).unwrap();
        assert!(tree.write("", "two", Vec::new()).unwrap_err().to_string().contains("403"));
        server.join().unwrap();

        for (hangs, succeeds) in [(TIMEOUTS_MAX, true), (TIMEOUTS_MAX + 1, false)] {
            let attempts = std::cell::Cell::new(0);
            let outcome = tree.run("write", &tree.key("slow"), Duration::from_millis(1), || {
                let is_hanging = attempts.replace(attempts.get() + 1) < hangs;
                async move { if is_hanging { std::future::pending().await } else { Ok(()) } }
            });
            assert_eq!(outcome.is_ok(), succeeds);
        }
    }
}
