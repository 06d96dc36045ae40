//! The history that Sieve's `vacation` and `duplicate` consult, decoded from the account's metadata.

use std::collections::HashMap;

use bincode::Options;
use model::AccountState;
use serde::{Deserialize, Serialize};

/// Prefix of the metadata keys. The site's slot and the list number follow.
pub(crate) const KEY_PREFIX: &str = "/private/vendor/roost/sieve/";
/// Format version of a stored list.
pub(crate) const VERSION: u8 = 1;

/// A hash that identifies an action. It is the same at every site.
pub type SieveHistoryKey = [u8; 16];

/// An action and its expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SieveHistoryEntry {
    pub key: SieveHistoryKey,
    /// The expiry time in UNIX seconds. 0 removes the entry.
    pub until_s: i64,
}

/// A snapshot of the history from all sites.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SieveHistory(HashMap<SieveHistoryKey, i64>);

impl SieveHistory {
    pub(crate) fn of(state: &AccountState) -> Self {
        let mut known = HashMap::new();
        for (_, list) in state.metadata().filter(|(key, _)| key.starts_with(KEY_PREFIX)) {
            for SieveHistoryEntry { key, until_s } in decode(list) {
                let until = known.entry(key).or_insert(until_s);
                *until = until_s.max(*until);
            }
        }
        Self(known)
    }

    pub fn contains(&self, key: SieveHistoryKey, now_s: i64) -> bool {
        self.0.get(&key).is_some_and(|until| *until > now_s)
    }
}

/// Decodes a list. The result is empty if the list is malformed or has a newer format.
pub(crate) fn decode(bytes: &[u8]) -> Vec<SieveHistoryEntry> {
    let list = bytes.strip_prefix(&[VERSION]).map(|list| options().deserialize(list));
    list.and_then(Result::ok).unwrap_or_default()
}

pub(crate) fn options() -> impl Options {
    bincode::DefaultOptions::new()
}
