//! Small blocking IMAP, POP3 and LMTP clients. Every read has a timeout, and responses are parsed strictly.
//!
//! Invariants:
//! - [`Failure::Refused`] means that the server rejected the operation. [`Failure::Lost`] means that the
//!   outcome is unknown.
//! - A response that violates the protocol is [`Failure::Broken`]. It is a server bug and is never ignored.

pub mod imap;
pub mod imap_value;
pub mod jmap;
pub mod jmap_cache;
pub mod lmtp;
pub mod pop3;
mod wire;

pub use wire::Wire;

/// Why a client request failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The server replied NO, BAD, -ERR, 4xx or 5xx. The operation did not happen.
    #[error("refused: {0}")]
    Refused(String),
    /// The connection closed or timed out. The operation may have happened.
    #[error("no answer: {0}")]
    Lost(String),
    /// The server's response violates the protocol.
    #[error("protocol violation: {0}")]
    Broken(String),
}

pub type Result<T> = std::result::Result<T, Failure>;

/// Runs `act` on `count` threads, passing each its index. Returns the results in index order.
pub fn in_parallel<T: Send>(count: usize, act: impl Fn(usize) -> Result<T> + Sync) -> Vec<Result<T>> {
    std::thread::scope(|scope| {
        let act = &act;
        let threads: Vec<_> = (0..count).map(|number| scope.spawn(move || act(number))).collect();
        let died = || Err(Failure::Broken("a client panicked".to_owned()));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| died())).collect()
    })
}

/// Truncates and escapes bytes for use in an error message.
pub fn printable_prefix(bytes: &[u8]) -> String {
    const SHOWN_MAX: usize = 200;
    let cut = bytes.get(..SHOWN_MAX).unwrap_or(bytes);
    String::from_utf8_lossy(cut).escape_debug().to_string()
}
