//! Fixtures for encryption and object storage. The functions return keys for a node's `[mail]` section.

#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a fixture uses real sockets, and panics on failure"
)]

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The `openssl` arguments that make the usual key.
pub const P256: &str = "ecparam -name prime256v1 -genkey";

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

/// Counts and delays the requests to a local HTTP server.
pub struct RequestCounter {
    pub address: SocketAddr,
    counts: Arc<[AtomicUsize; 2]>,
}

impl RequestCounter {
    pub fn start(port: u16, delay: Duration) -> Self {
        Self::refusing(port, delay, |_| false)
    }

    /// Answers a request with status 501 if `is_refused` accepts its first bytes.
    pub fn refusing(port: u16, delay: Duration, is_refused: fn(&[u8]) -> bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let counter = Self { address: listener.local_addr().unwrap(), counts: Arc::default() };
        let counts = Arc::clone(&counter.counts);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else { continue };
                for (from, to) in
                    [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)]
                {
                    let counts = Arc::clone(&counts);
                    std::thread::spawn(move || forward(from, to, &counts, delay, is_refused));
                }
            }
        });
        counter
    }

    /// The numbers of PUT and of GET requests since the last call.
    pub fn take(&self) -> [usize; 2] {
        self.counts.each_ref().map(|count| count.swap(0, Ordering::Relaxed))
    }
}

fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    counts: &[AtomicUsize; 2],
    delay: Duration,
    is_refused: fn(&[u8]) -> bool,
) {
    let (mut buffer, _) = (vec![0; 64 << 10], to.set_nodelay(true));
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        if is_refused(&buffer[..length]) {
            let _ = from
                .write_all(b"HTTP/1.1 501 Not Implemented\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
            break;
        }
        if let Some(method) = [b"PUT /", b"GET /"].iter().position(|start| buffer.starts_with(*start)) {
            counts[method].fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(delay);
        }
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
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
