//! The S3 server and the keys of a run that uses object storage or encryption.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, bucket_keys, encryption_keys};

pub(crate) struct RunStorage {
    /// TOML lines for `[mail]`.
    pub(crate) keys: String,
    bucket: Option<Mutex<DatabaseProcess>>,
    _key_directory: tempfile::TempDir,
}

impl RunStorage {
    /// `host` is the address under which the nodes reach this process.
    pub(crate) fn start(format: &str, encrypt: bool, host: Ipv4Addr) -> anyhow::Result<Self> {
        let bucket = (format == "objects")
            .then(|| DatabaseProcess::minio(!host.is_loopback()).context("MinIO is missing"))
            .transpose()?;
        let (directory, mut keys) = (tempfile::tempdir()?, String::new());
        // A cache would hide a lost object.
        keys.extend(
            bucket.iter().map(|server| bucket_keys((host, server.port).into()) + "objects.cache = \"0\"\n"),
        );
        keys.extend(
            encrypt
                .then(|| encryption_keys(&directory.path().join("site"), P256) + "compression = \"zstd\"\n"),
        );
        Ok(Self { keys, bucket: bucket.map(Mutex::new), _key_directory: directory })
    }

    /// Kills the S3 server, if there is one, and restarts it after the nodes have given up their retries.
    pub(crate) fn interrupt(&self) {
        let Some(mut server) = self.bucket.as_ref().map(Mutex::lock) else { return };
        server.stop();
        std::thread::sleep(Duration::from_secs(3));
        server.start();
    }
}
