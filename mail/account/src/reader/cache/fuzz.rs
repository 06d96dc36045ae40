//! Fuzz target for the field cache file. Unit tests call it too.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use model::EntryId;
use nfs_compat::{Fs, SimFs};

use super::decisions::RequestedAge;
use super::{DECISIONS, FieldCache, day};
use crate::api::now::Now;
use crate::reader::cache::fields::Fields;
use crate::reader::cache::record::CachedFields;

const NOW: Now = Now { unix_us: 1_800_000_000_000_000 };

/// Reads `data` as a cache file, and then, with valid checksums, as a message record and as the caching
/// decisions.
///
/// # Panics
/// If the cache fails on the data, or does not return a record that is stored afterwards.
pub fn cache(data: &[u8]) {
    let fs: Arc<dyn Fs> = Arc::new(SimFs::new(1));
    let path = Path::new("/cache");
    fs.create(path).and_then(|file| file.write_at(data, 0)).unwrap_or_else(|error| panic!("{error}"));
    let cache = FieldCache::new(fs, path.to_owned());

    let entry = EntryId::from_bytes([1; EntryId::BYTES]);
    if cache.file.put_all([(DECISIONS, data), (entry, data)]) {
        assert_eq!(cache.file.get_all([entry]), [Some(Bytes::copy_from_slice(data))]);
    }

    let mut decisions = cache.load_decisions();
    let today = day(NOW.unix_s());
    decisions.decay(today);
    decisions.learn(Fields::ENVELOPE, RequestedAge::Old, today);

    let purged = cache.file.purge(&|_, record| {
        check_record(&record);
        CachedFields::pruned(record, |read| decisions.fields_to_keep(read, today))
    });
    purged.unwrap_or_else(|error| panic!("{error}"));
}

fn check_record(record: &Bytes) {
    let Some(wire_size) = record.first_chunk().map(|size| u64::from_le_bytes(*size)) else { return };
    for parts in [false, true] {
        let Some(known) = CachedFields::read(record.clone(), wire_size, parts) else { continue };
        let told = known.header(known.fields()).map_or(0, |header| header.len());
        assert!(told + known.envelope().len() + known.body_structure().len() <= record.len());
        drop(known.clone().with_body_of(&known));
    }
}
