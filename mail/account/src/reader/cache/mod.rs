//! On-disk cache of the parsed message fields that an account's clients use ([`decisions`]).
//!
//! Invariants:
//! - The cache holds only derived data. If a record is missing, corrupt or belongs to another message, the
//!   message is parsed again.
//! - The caching decisions are stored in the same file as the records, and are lost with them.
//! - The file is not created until a client requests a field. Selecting a mailbox does not read it.

mod decisions;
pub(crate) mod fields;
pub mod fuzz;
pub mod record;

use std::path::PathBuf;
use std::sync::Arc;

use bincode::Options;
use model::EntryId;
use nfs_compat::Fs;
use parking_lot::{Mutex, MutexGuard};
use store::heal::Healed;
use store::index::cache::Cache;

use crate::api::now::Now;
use crate::reader::FIELDS_BYTES_MAX;
use crate::reader::cache::fields::Fields;
use crate::reader::cache::record::CachedFields;
use crate::snapshot::MessageView;
use decisions::{CacheDecisions, NEW_DAYS, RequestedAge};

pub(crate) use decisions::Day;

/// The key under which the caching decisions are stored. No message has this id.
const DECISIONS: EntryId = EntryId::from_bytes([0; EntryId::BYTES]);
/// A record has at most 64 KiB, so this bounds what a lookup reads beyond its budget.
const RECORDS_PER_READ: usize = 128;

/// The field cache of one account.
pub struct FieldCache {
    file: Cache,
    /// `None` until the first lookup.
    decisions: Mutex<Option<CacheDecisions>>,
}

impl FieldCache {
    /// Creates a cache backed by a node-local file, which is opened on first use.
    pub fn new(fs: Arc<dyn Fs>, path: PathBuf) -> Self {
        Self { file: Cache::new(fs, path, record::VERSION), decisions: Mutex::default() }
    }

    /// A cache of the same file that holds neither memory nor a descriptor. It is to replace this one.
    pub(crate) fn unopened(&self) -> Self {
        Self { file: self.file.unopened(), decisions: Mutex::default() }
    }

    /// Returns each message's cached fields, even if they do not cover the wanted ones, and the fields worth
    /// caching for messages read now. Also updates the caching decisions. Stops after the message with which the
    /// fields reach [`FIELDS_BYTES_MAX`].
    pub(crate) fn lookup(
        &self,
        now: Now,
        messages: &[MessageView],
        wanted: Fields,
    ) -> (Vec<Option<CachedFields>>, Fields) {
        let known = self.decode_first(messages, wanted);

        let today = day(now.unix_s());
        let is_old = |message: &MessageView| today.saturating_sub(day(message.save_date)) >= NEW_DAYS;
        let old = || known.iter().zip(messages).filter(|(_, message)| is_old(message));
        let is_again = old().any(|(known, _)| known.as_ref().is_some_and(|known| known.has(wanted)));
        let how = match old().next() {
            None => RequestedAge::New,
            Some(_) if is_again => RequestedAge::KnownOld,
            Some(_) => RequestedAge::Old,
        };

        let mut decisions = self.decisions();
        let decisions = decisions.get_or_insert_with(|| self.load_decisions());
        if decisions.learn(wanted.with_usual(), how, today) {
            self.save_decisions(decisions);
        }
        (known, decisions.fields_to_keep(today, today))
    }

    fn decode_first(&self, messages: &[MessageView], wanted: Fields) -> Vec<Option<CachedFields>> {
        let records = messages
            .chunks(RECORDS_PER_READ)
            .flat_map(|some| self.file.get_all(some.iter().map(|message| message.entry)));
        let with_parts = wanted.intersects(Fields::PARTS);

        let mut known = Vec::with_capacity(messages.len());
        let mut bytes = 0;
        for (record, message) in records.zip(messages) {
            let fields = record.and_then(|record| CachedFields::read(record, message.wire_size, with_parts));
            bytes += fields.as_ref().map_or(0, CachedFields::memory_bytes);
            known.push(fields);
            if bytes >= FIELDS_BYTES_MAX {
                break;
            }
        }
        known
    }

    /// Stores records. Returns whether all of them were stored.
    pub(crate) fn insert_all<'a>(
        &self,
        described: impl Iterator<Item = (EntryId, &'a CachedFields)>,
    ) -> bool {
        self.file.put_all(described.map(|(entry, described)| (entry, described.record())))
    }

    pub(crate) fn close_if_idle(&self) {
        self.file.unload_if_idle();
    }

    pub(crate) fn has_damage(&self) -> bool {
        self.file.has_damage()
    }

    pub(crate) fn take_damage(&self) -> Option<Healed> {
        self.file.take_damage()
    }

    /// Drops fields that are no longer requested, once a week. Also compacts a file that is
    /// half taken up by removed messages. Returns the bytes freed.
    pub(crate) fn purge(&self, now: Now, is_live: &dyn Fn(EntryId) -> bool) -> nfs_compat::Result<u64> {
        let today = day(now.unix_s());
        let (decisions, has_decayed) = {
            let mut decisions = self.decisions();
            let Some(decisions) = decisions.as_mut() else { return Ok(0) };
            let has_decayed = decisions.decay(today);
            if has_decayed {
                self.save_decisions(decisions);
            }
            (decisions.clone(), has_decayed)
        };
        if !(has_decayed || self.file.is_half_dead(is_live)) {
            return Ok(0);
        }

        self.file.purge(&|entry, record| match entry {
            DECISIONS => Some(record),
            _ if is_live(entry) => CachedFields::pruned(record, |read| decisions.fields_to_keep(read, today)),
            _ => None,
        })
    }

    fn load_decisions(&self) -> CacheDecisions {
        let record = self.file.get_all([DECISIONS]).pop().flatten();
        record.and_then(|record| bincode::DefaultOptions::new().deserialize(&record).ok()).unwrap_or_default()
    }

    /// Saves the decisions. A failure is ignored, because they can be learned again.
    fn save_decisions(&self, decisions: &CacheDecisions) {
        if let Ok(record) = bincode::DefaultOptions::new().serialize(decisions) {
            self.file.put_all([(DECISIONS, record.as_slice())]);
        }
    }

    fn decisions(&self) -> MutexGuard<'_, Option<CacheDecisions>> {
        self.decisions.lock()
    }
}

pub(crate) fn day(unix_s: i64) -> Day {
    Day::try_from(unix_s / 86_400).unwrap_or(0)
}
