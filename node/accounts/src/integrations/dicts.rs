//! The configured dictionaries, and the queues through which they are written.
//!
//! Invariants:
//! - A write never waits for its dictionary. Only the latest value of a key is kept until it is written.
//! - A failed write is retried for as long as the node runs, and does not hold up other keys.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use auth::Unavailable;
use jobs::{Job, Next, Runner, Trigger};
use parking_lot::Mutex;
use userdb::dict::{Dict, DictUser};

const WRITE_INTERVAL: Duration = Duration::from_secs(1);

pub type Dicts = HashMap<String, Arc<QueuedDict>>;
/// The user and the first key of a write.
type WriteKey = (DictUser, String);
type Writes = BTreeMap<WriteKey, Vec<(String, String)>>;

pub struct QueuedDict {
    name: String,
    pub dict: Arc<dyn Dict>,
    queued: Mutex<Writes>,
    /// The failed writes, and the last one that failed a retry. The lock is held while writing.
    failed: Mutex<(Writes, WriteKey)>,
}

struct WriteDict(Arc<QueuedDict>);

#[async_trait]
impl Job for WriteDict {
    fn name(&self) -> String {
        format!("write to the dictionary {}", self.0.name)
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(WRITE_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        Arc::clone(&self.0).flush().await;
        Ok(Next::OnTrigger)
    }
}

impl QueuedDict {
    pub fn start(name: &str, dict: Arc<dyn Dict>, jobs: &Runner) -> Arc<Self> {
        let queue = Arc::new(Self {
            name: name.to_owned(),
            dict,
            queued: Mutex::default(),
            failed: Mutex::default(),
        });

        jobs.start(WriteDict(Arc::clone(&queue)));
        queue
    }

    pub fn set(&self, user: DictUser, pairs: Vec<(String, String)>) {
        let first = pairs.first().map(|(key, _)| key.clone()).unwrap_or_default();
        self.queued.lock().insert((user, first), pairs);
    }

    /// Reads a user's Sieve script. Pigeonhole's layout maps its name to an ID, and the ID to its text.
    pub async fn script(&self, user: DictUser, name: &str) -> Result<Option<String>, Unavailable> {
        let dict = Arc::clone(&self.dict);
        let key = format!("priv/sieve/name/{name}");
        let read = move || {
            dict.get(&user, &key)?.map_or(Ok(None), |id| dict.get(&user, &format!("priv/sieve/data/{id}")))
        };
        tokio::task::spawn_blocking(read).await.map_err(|error| Unavailable(error.to_string()))?
    }

    /// Tries the queued writes now.
    pub async fn flush(self: Arc<Self>) {
        // This fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || self.write_round()).await;
    }

    fn write_round(&self) {
        let (failed, last) = &mut *self.failed.lock();
        let queued = std::mem::take(&mut *self.queued.lock());

        let mut has_logged = false;
        for (key, pairs) in queued {
            let was_failing = failed.remove(&key).is_some();
            if let Err(error) = self.dict.set(&key.0, &pairs) {
                if !was_failing && !std::mem::replace(&mut has_logged, true) {
                    tracing::warn!(dict = self.name, user = key.0.name, %error, "cannot write to a dictionary; will retry");
                }
                failed.insert(key, pairs);
            }
        }

        // Retries stop at the first failure, and the next round starts after it.
        while let Some((key, pairs)) =
            failed.range(&*last..).find(|(key, _)| *key != last).or(failed.first_key_value())
        {
            *last = key.clone();
            if self.dict.set(&key.0, pairs).is_err() {
                return;
            }
            failed.remove(last);
        }
    }
}
