//! Object storage through the S3 API, with a local cache. The keys are `PREFIX/SITE/ACCOUNT/NAME`.
//!
//! Requests run on a runtime of their own, so that blocked store threads never depend on the node's.

mod cache;
mod claim;
mod client;
mod reader;
mod tree;
mod unsent;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use nfs_compat::{Error, ErrorKind, File, Fs, Result};
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt};
use site_claim::SiteClaim;
use store::bucket::{Bucket, Upload};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};

use cache::{BLOCK_BYTES, BlockCache};
use client::S3Client;
pub use tree::ObjectTree;
use unsent::UnsentObjects;

/// The time for a request with its retries.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The requests that may wait for a server whose last request failed. Others fail at once, and keep no thread.
const PROBES_MAX: usize = 4;
/// The most keys in one listing or deletion.
const PAGE_KEYS: usize = 1000;
/// The directory of the test writes, below the site's prefix.
const HEALTH: &str = "health";

/// Where a bucket is, and how to connect to it.
pub struct Access {
    /// `s3://BUCKET/PREFIX`.
    pub url: String,
    pub endpoint: Option<String>,
    pub region: String,
    pub access_key: String,
    pub secret_key: String,
    pub ca_pem: Option<Vec<u8>>,
}

pub struct Options {
    pub access: Access,
    pub site: String,
    pub cache_directory: PathBuf,
    pub cache_bytes: u64,
    pub site_claim: Arc<SiteClaim>,
    /// A directory on the mail volume, for the objects that a copy of the site makes.
    pub unsent_directory: PathBuf,
}

/// The bucket of a site.
pub struct SiteBucket {
    connection: Arc<Connection>,
    prefix: String,
    cache: BlockCache,
    fs: Arc<dyn Fs>,
    site_claim: Arc<SiteClaim>,
    unsent_directory: PathBuf,
    /// Whether this process has had its chance to take a free claim.
    is_claim_known: AtomicBool,
}

/// Runs the requests to one bucket.
struct Connection {
    client: S3Client,
    store: Arc<dyn ObjectStore>,
    /// `s3://BUCKET`, for error messages.
    address: String,
    prefix: String,
    runtime: Handle,
    is_failing: AtomicBool,
    probes: Arc<Semaphore>,
    /// The runtime ends when this is dropped.
    _running: oneshot::Sender<()>,
}

impl SiteBucket {
    /// Sends no request, so a node starts while the server is down.
    pub fn new(options: Options, fs: Arc<dyn Fs>) -> io::Result<Arc<Self>> {
        let connection = Connection::new(&options.access)?;
        let prefix = format!("{}/{}", connection.prefix, options.site);
        let cache = BlockCache::new(Arc::clone(&fs), options.cache_directory, options.cache_bytes);
        Ok(Arc::new(Self {
            connection,
            prefix,
            cache,
            fs,
            site_claim: options.site_claim,
            unsent_directory: options.unsent_directory,
            is_claim_known: AtomicBool::new(false),
        }))
    }

    /// Whether the last request failed.
    pub fn is_failing(&self) -> bool {
        self.connection.is_failing.load(Ordering::Relaxed)
    }

    /// Writes and deletes a small object, unless the site is a copy. Blocking.
    pub fn test_write(&self, node: u8) -> Result<()> {
        if self.site_claim.is_copy() {
            return Ok(());
        }

        let key: Key = format!("{}/{HEALTH}/node-{node}", self.prefix).into();
        self.connection.upload(&key, Bytes::from_static(b"A test write.\n"))?()?;

        if let Err(error) = self.connection.delete(&key, std::slice::from_ref(&key)) {
            tracing::debug!(%error, "cannot delete the test object; the next test replaces it");
        }
        Ok(())
    }

    pub fn of_account(self: &Arc<Self>, account: impl std::fmt::Display) -> Arc<dyn Bucket> {
        let unsent = self.unsent(&account.to_string());
        Arc::new(AccountBucket {
            site: Arc::clone(self),
            prefix: format!("{}/{account}", self.prefix),
            unsent,
        })
    }
}

impl Connection {
    fn new(access: &Access) -> io::Result<Arc<Self>> {
        let location = access.url.trim().split_once("://").map_or("", |(_, rest)| rest);
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let client = S3Client::new(name, access)?;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();

        let (running, stopped) = oneshot::channel();
        std::thread::Builder::new().name("objects".to_owned()).spawn(move || runtime.block_on(stopped))?;

        Ok(Arc::new(Self {
            store: Arc::new(client.store()?),
            client,
            address: format!("s3://{name}"),
            prefix: prefix.to_owned(),
            runtime: handle,
            is_failing: AtomicBool::new(false),
            probes: Arc::new(Semaphore::new(PROBES_MAX)),
            _running: running,
        }))
    }

    fn path(&self, key: &Key) -> PathBuf {
        format!("{}/{key}", self.address).into()
    }

    fn upload(self: &Arc<Self>, key: &Key, bytes: Bytes) -> Result<Upload> {
        let store = self
            .client
            .store_for_upload(&bytes)
            .map_err(|error| unavailable("write", &self.path(key), &error.to_string()))?;
        let target = key.clone();

        let limit = time_for(bytes.len());
        let request = async move { store.put(&target, bytes.into()).await.map(drop) };
        Ok(Box::new(self.start("write", key, limit, request)?))
    }

    fn delete(self: &Arc<Self>, prefix: &Key, keys: &[Key]) -> Result<()> {
        for keys in keys.chunks(PAGE_KEYS) {
            let request = self.client.clone().delete(keys.to_vec());
            let wait = self.start("delete in", prefix, TIMEOUT * 3, request)?;
            wait()?;
        }
        Ok(())
    }

    /// Starts a request, and returns a function that waits for its result.
    fn start<T, F>(
        self: &Arc<Self>,
        operation: &'static str,
        key: &Key,
        limit: Duration,
        request: F,
    ) -> Result<impl FnOnce() -> Result<T> + Send + use<T, F>>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let connection = Arc::clone(self);
        let path = self.path(key);
        let probe = if self.is_failing.load(Ordering::Relaxed) {
            let permit = Arc::clone(&self.probes).try_acquire_owned();
            Some(permit.map_err(|_| unavailable(operation, &path, "the object storage does not answer"))?)
        } else {
            None
        };

        let task = self.runtime.spawn(async move {
            let result = match tokio::time::timeout(limit, request).await {
                Ok(Ok(value)) => Ok(value),
                Ok(Err(error)) if client::is_absent(&error) => Err(Error {
                    kind: ErrorKind::NotFound,
                    ..Error::new(operation, &path, io::ErrorKind::NotFound.into())
                }),
                Ok(Err(error)) => Err(unavailable(operation, &path, &error.to_string())),
                Err(_) => Err(unavailable(operation, &path, "the object storage did not answer in time")),
            };

            connection
                .is_failing
                .store(result.as_ref().is_err_and(|error| !error.is_not_found()), Ordering::Relaxed);
            drop(probe);
            result
        });

        Ok(move || {
            futures::executor::block_on(task).unwrap_or_else(|error| {
                Err(unavailable(operation, Path::new("an object"), &error.to_string()))
            })
        })
    }
}

/// A transfer gets another second for each block.
fn time_for(bytes: usize) -> Duration {
    TIMEOUT + Duration::from_secs((bytes / BLOCK_BYTES) as u64)
}

fn unavailable(operation: &'static str, path: &Path, why: &str) -> Error {
    Error::new(
        operation,
        path,
        io::Error::new(io::ErrorKind::NotConnected, why.replace(char::is_control, " ")),
    )
}

struct AccountBucket {
    site: Arc<SiteBucket>,
    prefix: String,
    unsent: UnsentObjects,
}

impl AccountBucket {
    fn key(&self, name: &str) -> Key {
        format!("{}/{name}", self.prefix).into()
    }
}

impl Bucket for AccountBucket {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<Upload> {
        if self.site.site_claim.is_copy() {
            self.unsent.put(name, &bytes)?;
            return Ok(Box::new(|| Ok(())));
        }
        self.site.prepare_upload()?;

        let key = self.key(name);
        let bytes = Bytes::from(bytes);
        let site = Arc::clone(&self.site);
        let wait = site.connection.upload(&key, bytes.clone())?;
        Ok(Box::new(move || {
            wait()?;
            // New mail is the most likely to be read.
            for (block, number) in bytes.chunks(BLOCK_BYTES).zip(0..) {
                site.cache.put(&key, number, bytes.len() as u64, block);
            }
            Ok(())
        }))
    }

    fn open(&self, name: &str, use_cache: bool) -> Result<Box<dyn File>> {
        if let Some(file) = self.unsent.open(name)? {
            return Ok(file);
        }
        match reader::open(Arc::clone(&self.site), self.key(name), use_cache) {
            Err(error) if error.is_not_found() => self.unsent.open_fresh(name)?.ok_or(error),
            opened => opened,
        }
    }

    fn list(&self) -> Result<Vec<(String, u64)>> {
        let prefix = self.key("");
        let mut all = BTreeMap::from_iter(self.unsent.list()?);
        let mut pages = self.site.connection.store.list(Some(&prefix)).chunks(PAGE_KEYS).boxed();
        loop {
            let next = async move {
                Ok((pages.next().await.into_iter().flatten().collect::<Result<Vec<_>, _>>()?, pages))
            };
            let (page, rest) = self.site.connection.start("list", &prefix, TIMEOUT, next)?()?;
            if page.is_empty() {
                return Ok(all.into_iter().collect());
            }

            all.extend(
                page.iter().filter_map(|object| Some((object.location.filename()?.to_owned(), object.size))),
            );
            pages = rest;
        }
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        let mut were_unsent = true;
        for name in names {
            were_unsent &= self.unsent.remove(name)?;
        }
        if names.is_empty() || (were_unsent && self.site.site_claim.is_copy()) {
            return Ok(());
        }
        self.site.check_may_delete()?;

        let keys: Vec<Key> = names.iter().map(|name| self.key(name)).collect();
        for key in &keys {
            self.site.cache.remove(key);
        }
        self.site.connection.delete(&self.key(""), &keys)
    }
}
