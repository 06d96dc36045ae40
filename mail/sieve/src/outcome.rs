//! The result of running a script.

use std::fmt;
use std::sync::Arc;

use model::{Keyword, MailboxName, SystemFlags};

use crate::reply::GeneratedMail;
use crate::{ProgramCall, SieveError};

/// The actions to take for a message. They include the implicit keep, so a caller that performs them all
/// loses no mail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The actions in script order. If there are none, the message is discarded.
    pub actions: Vec<Action>,
    /// Keys to record after all actions succeed. The key of a `GeneratedMail` is not included here.
    pub remember: Vec<ExpiringKey>,
    /// Run-time warnings and errors. If the run failed, the last entry is the cause and the message is kept
    /// (RFC 5228 §2.10.6).
    pub diagnostics: Vec<RunDiagnostic>,
    /// If set, the outcome is not final. The caller should run this program and then evaluate again.
    pub pending: Option<ProgramCall>,
    /// The index of the program result whose output replaces the message.
    pub filtered: Option<usize>,
}

/// A run-time warning or error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunDiagnostic {
    /// The zero-based index of the script in the sequence that was run.
    pub script: usize,
    pub error: SieveError,
}

impl fmt::Display for RunDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Store(Store),
    /// Forward the message to this address (RFC 5228 §4.2).
    Redirect {
        to: String,
        header: Option<Arc<[u8]>>,
    },
    /// Refuse the message with this reason (RFC 5429). Never combined with other actions.
    Reject(String),
    /// Send a generated message: a vacation reply (RFC 5230) or a notification (RFC 5435).
    Write(GeneratedMail),
}

/// Stores the message in a mailbox. An outcome has at most one store for each mailbox (RFC 5228 §2.10.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    pub mailbox: MailboxName,
    /// The mailbox may have to be created first.
    pub create: bool,
    pub flags: SystemFlags,
    pub keywords: Vec<Keyword>,
    /// The replacement header, including its final blank line, if the script edited it (RFC 5293).
    pub header: Option<Arc<[u8]>>,
}

/// Identifies a message seen by `duplicate` or a reply sent by `vacation`. Every site computes the same key.
///
/// The `Debug` output is hashed into stored vacation keys, so renaming this type would invalidate them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub [u8; 16]);

impl Key {
    /// Hashes a sequence of strings.
    pub fn of(parts: &[&str]) -> Self {
        let mut hasher = blake3::Hasher::new();
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part.as_bytes());
        }
        let mut key = [0; 16];
        hasher.finalize_xof().fill(&mut key);
        Self(key)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiringKey {
    pub key: Key,
    /// The time until the key expires.
    pub seconds: u64,
}
