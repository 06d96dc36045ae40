//! Fixtures for encryption and object storage. The functions return keys for a node's `[mail]` section.

#![expect(clippy::unwrap_used, reason = "a fixture panics on failure")]

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::proxy::{Action, Proxy};
use crate::socket::Endpoint;

/// The `openssl` arguments that make the usual key.
pub const P256: &str = "ecparam -name prime256v1 -genkey";
const NOT_IMPLEMENTED: &[u8] =
    b"HTTP/1.1 501 Not Implemented\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// Creates `PATH.key` and `PATH.pub`.
pub fn encryption_keys(path: &Path, generate: &str) -> String {
    let made = Command::new("sh")
        .args(["-c", "openssl $1 | openssl pkey > $0.key && openssl pkey -in $0.key -pubout > $0.pub"])
        .arg(path)
        .arg(generate)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    format!("encryption.public_key = \"{0}.pub\"\nencryption.private_keys = [\"{0}.key\"]\n", path.display())
}

/// Dovecot 2.3's settings for those keys.
pub fn dovecot_encryption(path: &Path, compression: &str) -> String {
    format!(
        "mail_plugins = zlib mail_crypt\nplugin {{\n  zlib_save = {compression}\n  mail_crypt_save_version = 2\n  \
         mail_crypt_global_public_key = <{0}.pub\n  mail_crypt_global_private_key = <{0}.key\n}}\n",
        path.display()
    )
}

/// For the server of [`DatabaseProcess::minio`](crate::databases::DatabaseProcess::minio).
pub fn bucket_keys(address: SocketAddr) -> String {
    format!(
        "objects.url = \"s3://mail/test\"\nobjects.endpoint = \"http://{address}\"\n\
         objects.access_key = \"roost\"\nobjects.secret_key = \"roost-secret\"\n"
    )
}

/// Counts and delays the requests to a local HTTP server, until it is dropped.
pub struct RequestCounter {
    pub address: SocketAddr,
    _proxy: Proxy,
    counts: Arc<[AtomicUsize; 2]>,
}

impl RequestCounter {
    pub fn start(port: u16, delay: Duration) -> Self {
        Self::refusing(port, delay, |_| false)
    }

    /// Answers a request with status 501 if `is_refused` accepts its first bytes.
    pub fn refusing(port: u16, delay: Duration, is_refused: fn(&[u8]) -> bool) -> Self {
        let counts = Arc::<[AtomicUsize; 2]>::default();
        let counted = Arc::clone(&counts);

        let proxy = Proxy::with_filter(Endpoint::Tcp(([127, 0, 0, 1], port).into()), move |_, bytes| {
            if is_refused(bytes) {
                return Action::Refuse(NOT_IMPLEMENTED);
            }

            let Some(method) = [b"PUT /", b"GET /"].iter().position(|start| bytes.starts_with(*start)) else {
                return Action::Forward(Duration::ZERO);
            };
            // A node renews its claim in the background.
            if !String::from_utf8_lossy(bytes).lines().next().is_some_and(|line| line.contains("/claim ")) {
                counted[method].fetch_add(1, Ordering::Relaxed);
            }
            Action::Forward(delay)
        });
        Self { address: proxy.address(), _proxy: proxy, counts }
    }

    /// The numbers of PUT and of GET requests for mail since the last call.
    pub fn take(&self) -> [usize; 2] {
        self.counts.each_ref().map(|count| count.swap(0, Ordering::Relaxed))
    }
}

/// Finds MinIO in the target directory, or records a skipped test.
pub fn minio_program() -> Option<std::path::PathBuf> {
    let found = std::env::current_exe()
        .unwrap()
        .ancestors()
        .map(|directory| directory.join("minio/bin/minio"))
        .find(|path| path.exists());
    if found.is_none() {
        crate::skip("MinIO is missing; the gate installs it if micromamba is on the PATH");
    }
    found
}
