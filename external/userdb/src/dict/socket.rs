//! A client of Dovecot's dict protocol, version 3.2, on a UNIX socket.
//!
//! A request or reply is one line: a letter, then arguments separated by tabs. Errors do not quote the
//! server's text, because a key can contain a password.

use std::path::PathBuf;

use auth::Unavailable;
use auth::passdb::decode_text;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::{Dict, DictUser, escape, unescape};
use crate::pool::{DatabaseServer, LIST_TIMEOUT, LOOKUP_TIMEOUT, Pool, unavailable};

/// Enough for the largest Sieve script.
const LINE_BYTES_MAX: u64 = 8 << 20;

pub(super) struct SocketDict(Pool<DictServer>);

struct DictServer {
    path: PathBuf,
    name: String,
}

struct DictConnection(BufReader<UnixStream>);

impl SocketDict {
    pub(super) fn new(path: PathBuf, name: &str) -> Self {
        Self(Pool::new([DictServer { path, name: escape(name) }]))
    }

    fn request(&self, lines: &str) -> Result<Option<String>, Unavailable> {
        self.0.run(LOOKUP_TIMEOUT, async |connection| {
            connection.send(lines).await?;
            connection.reply('N').await
        })
    }
}

impl Dict for SocketDict {
    fn ping(&self) -> Result<(), Unavailable> {
        self.0.run(LOOKUP_TIMEOUT, async |_| Ok(()))
    }

    fn get(&self, user: &DictUser, key: &str) -> Result<Option<String>, Unavailable> {
        self.request(&format!("L{}\t{}\n", escape(key), escape(&user.name)))
    }

    fn set(&self, user: &DictUser, pairs: &[(String, String)]) -> Result<(), Unavailable> {
        let changes: String =
            pairs.iter().map(|(key, value)| format!("S1\t{}\t{}\n", escape(key), escape(value))).collect();
        self.request(&format!("B1\t{}\n{changes}C1\n", escape(&user.name))).map(drop)
    }

    fn unset(&self, user: &DictUser, key: &str) -> Result<(), Unavailable> {
        self.request(&format!("B1\t{}\nU1\t{}\nC1\n", escape(&user.name), escape(key))).map(drop)
    }

    fn keys(&self, prefix: &str) -> Result<Vec<String>, Unavailable> {
        self.0.run(LIST_TIMEOUT, async |connection| {
            connection.send(&format!("I0\t0\t{}\t\n", escape(prefix))).await?;
            let mut keys = Vec::new();
            while let Some(key) = connection.reply('\n').await? {
                keys.push(key);
            }
            Ok(keys)
        })
    }
}

impl DictConnection {
    async fn send(&mut self, lines: &str) -> Result<(), Unavailable> {
        self.0.write_all(lines.as_bytes()).await.map_err(unavailable)
    }

    /// Returns the first argument of a successful reply, or `None` if the reply starts with `absent`.
    async fn reply(&mut self, absent: char) -> Result<Option<String>, Unavailable> {
        loop {
            let mut bytes = Vec::new();
            (&mut self.0).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await.map_err(unavailable)?;
            let line = decode_text(&bytes);
            let line = line
                .strip_suffix('\n')
                .ok_or_else(|| unavailable("the dict server's reply is incomplete"))?;

            // Dovecot's own server announces a reply with `*ID`, and then sends it after `+ID`.
            let mut letters = line.split('\t').nth(line.starts_with('+').into()).unwrap_or_default().chars();
            match letters.next().unwrap_or('\n') {
                '*' => {}
                'O' => return Ok(Some(unescape(letters.as_str()))),
                letter if letter == absent => return Ok(None),
                _ => return Err(unavailable("the dict server reported a failure; see its log")),
            }
        }
    }
}

impl DatabaseServer for DictServer {
    type Connection = DictConnection;

    fn name(&self) -> String {
        self.path.display().to_string()
    }

    #[expect(clippy::disallowed_methods, reason = "a driver opens its own socket")]
    async fn connect(&self) -> Result<DictConnection, Unavailable> {
        let mut connection =
            DictConnection(BufReader::new(UnixStream::connect(&self.path).await.map_err(unavailable)?));
        connection.send(&format!("H3\t2\t0\t\t{}\n", self.name)).await.map(|()| connection)
    }
}
