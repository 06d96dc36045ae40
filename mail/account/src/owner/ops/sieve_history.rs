//! History of an account's Sieve actions: recipients of `vacation` replies (RFC 5230 §4.2), ids seen by
//! `duplicate` (RFC 7352), and `redirect` targets.
//!
//! Invariants:
//! - The history is internal account metadata, so it is durable and replicated.
//! - Each site writes its own lists and reads those of all sites.
//! - Lists are short, so adding an entry needs only a small record. A full list drops its oldest entries.

use std::collections::{BTreeMap, HashMap};

use bincode::Options;
use model::{AccountState, Op};
use serde::{Deserialize, Serialize};

use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::owner::setup::Now;

/// Prefix of the metadata keys. The site's slot and the list number follow.
const KEY_PREFIX: &str = "/private/vendor/roost/sieve/";
/// Lists for each site. The first byte of a key selects its list.
const LISTS: u8 = 16;
/// Maximum keys in one list.
pub const LIST_MAX: usize = 64;
/// Format version of a stored list.
const VERSION: u8 = 1;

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

fn options() -> impl Options {
    bincode::DefaultOptions::new()
}

impl Owner {
    pub(crate) fn record_sieve_history(
        &mut self,
        now: Now,
        memories: Vec<SieveHistoryEntry>,
    ) -> Result<Reply, Refused> {
        let mut news: BTreeMap<u8, Vec<SieveHistoryEntry>> = BTreeMap::new();
        for memory in memories {
            news.entry(memory.key[0] % LISTS).or_default().push(memory);
        }
        for (number, news) in news {
            let key = format!("{KEY_PREFIX}{}/{number}", self.setup.site);
            let known = self.image.state.metadata().find(|(known, _)| *known == key);
            let mut list = known.map_or_else(Vec::new, |(_, list)| decode(list));
            list.retain(|old| old.until_s > now.unix_s() && news.iter().all(|new| new.key != old.key));
            list.extend(news.into_iter().filter(|new| new.until_s > now.unix_s()));
            list.drain(..list.len().saturating_sub(LIST_MAX));
            let mut value = vec![VERSION];
            options()
                .serialize_into(&mut value, &list)
                .map_err(|error| Refused::NotStored(error.to_string()))?;
            let stamp = self.stamp(now);
            self.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(value) });
        }
        Ok(Reply::Done)
    }
}
