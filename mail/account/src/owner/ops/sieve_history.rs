//! History of an account's Sieve actions: recipients of `vacation` replies (RFC 5230 §4.2), ids seen by
//! `duplicate` (RFC 7352), and `redirect` targets.
//!
//! Invariants:
//! - The history is internal account metadata, so it is durable and replicated.
//! - Each site writes its own lists and reads those of all sites.
//! - Lists are short, so adding an entry needs only a small record. A full list drops its oldest entries.

use std::collections::BTreeMap;

use bincode::Options;
use model::Op;

use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::snapshot::sieve_history::{KEY_PREFIX, SieveHistoryEntry, VERSION, decode, options};

/// Lists for each site. The first byte of a key selects its list.
const LISTS: u8 = 16;
/// Maximum keys in one list.
pub const LIST_MAX: usize = 64;

impl Owner {
    pub(crate) fn record_sieve_history(
        &mut self,
        now: Now,
        states: Vec<SieveHistoryEntry>,
    ) -> Result<Reply, Refused> {
        let mut additions: BTreeMap<u8, Vec<SieveHistoryEntry>> = BTreeMap::new();
        for memory in states {
            additions.entry(memory.key[0] % LISTS).or_default().push(memory);
        }

        for (number, additions) in additions {
            let key = format!("{KEY_PREFIX}{}/{number}", self.setup.site);
            let known = self.image.state.metadata().find(|(known, _)| *known == key);
            let mut list = known.map_or_else(Vec::new, |(_, list)| decode(list));
            list.retain(|old| old.until_s > now.unix_s() && additions.iter().all(|new| new.key != old.key));
            list.extend(additions.into_iter().filter(|new| new.until_s > now.unix_s()));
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
