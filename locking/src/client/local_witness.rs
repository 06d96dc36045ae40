//! Local witnesses, which commits do not wait for (L-CM4).
//!
//! If only one node can mount the volume, a change is committed once it is synced to the volume. Its witness
//! serves only to detect a volume rollback. Writing each witness to the Raft log would cost another sync.
//! Instead, the newest witness of each account goes to an unsynced file, and thousands are submitted at once.
//!
//! Invariants:
//! - A read on this node returns the local witness, unless the service has a later one.
//! - Local witnesses survive a process crash. A power failure loses those that the kernel has not written
//!   back: about the last 30 seconds on Linux.
//! - The file exists from before the first local witness until [`Locking::disable_local_witnesses`]. While it exists,
//!   witnesses may lag behind committed changes.
//!
//! Layout: slots of [`SLOT_BYTES`], each with a CRC32 (4 bytes), a length (1 byte) and a [`Record`]. A slot
//! that does not decode is free.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use futures::future::join_all;
use nfs_compat::{File, Fs};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Inner, Locking, WitnessError};
use crate::command::{Bucket, RECORDS_MAX, Record, Subkey, Witness};
use crate::raft::coding;
use crate::server::NoAnswer;

/// Chosen so that no slot spans two sectors.
const SLOT_BYTES: usize = 256;
/// Read limit for the file. Far above its normal size, because [`RECORDS_MAX`] witnesses trigger a flush.
const BYTES_MAX: u64 = 256 << 20;

pub(crate) struct LocalWitnesses {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    slots: Mutex<WitnessSlots>,
    is_full: Arc<Notify>,
}

#[derive(Default)]
struct WitnessSlots {
    file: Option<Arc<dyn File>>,
    /// The newest record of each account, with its slot number.
    newest: HashMap<(Bucket, Subkey), (Record, u64)>,
    free: Vec<u64>,
}

impl WitnessSlots {
    /// Stores the record and returns its slot number.
    fn insert(&mut self, record: Record) -> u64 {
        let key = (record.bucket, record.subkey);
        let known = self.newest.get(&key).map(|(_, slot)| *slot);
        let slot = known.or_else(|| self.free.pop()).unwrap_or(self.newest.len() as u64);
        self.newest.insert(key, (record, slot));
        slot
    }
}

fn encode(record: &Record) -> Option<Vec<u8>> {
    let octets = coding::encode(record).ok()?;
    let length = u8::try_from(octets.len()).ok()?;
    Some([&crc32fast::hash(&octets).to_le_bytes()[..], &[length], &octets].concat())
}

fn decode(slot: &[u8]) -> Option<Record> {
    let (checksum, rest) = slot.split_first_chunk()?;
    let (length, rest) = rest.split_first()?;
    let octets = rest.get(..usize::from(*length))?;
    (crc32fast::hash(octets) == u32::from_le_bytes(*checksum)).then(|| coding::decode(octets).ok())?
}

impl LocalWitnesses {
    /// Loads any witnesses left by an earlier run. Blocking.
    pub(crate) fn open(fs: &Arc<dyn Fs>, state_dir: &Path) -> nfs_compat::Result<Self> {
        let path = state_dir.join("raft").join("noted");
        let mut slots = WitnessSlots::default();
        if fs.exists(&path)? {
            for (slot, octets) in (0..).zip(fs.read(&path, BYTES_MAX)?.chunks(SLOT_BYTES)) {
                // After a power failure, an account can occupy two slots.
                let is_newer = |new: &Record| {
                    slots
                        .newest
                        .get(&(new.bucket, new.subkey))
                        .is_none_or(|(old, _)| old.counter < new.counter)
                };
                let spare = match decode(octets).filter(is_newer) {
                    Some(new) => {
                        slots.newest.insert((new.bucket, new.subkey), (new, slot)).map(|(_, old)| old)
                    }
                    None => Some(slot),
                };
                slots.free.extend(spare);
            }
            slots.file = Some(fs.open_write(&path)?.into());
        }

        Ok(Self { fs: Arc::clone(fs), path, slots: Mutex::new(slots), is_full: Arc::default() })
    }

    /// Returns the later of the local and the applied witness. `applied` must be read second, because a
    /// concurrent flush erases the local witness only after it has been applied.
    pub(super) fn latest(
        &self,
        key: (Bucket, Subkey),
        applied: impl FnOnce() -> Option<Witness>,
    ) -> Option<Witness> {
        let noted = self.slots.lock().newest.get(&key).map(|(record, _)| record.clone());
        let noted = noted.map(|Record { epoch, value, counter, .. }| Witness { epoch, value, counter });
        applied().into_iter().chain(noted).max_by_key(|witness| witness.counter)
    }

    pub(super) fn all(&self) -> Vec<Record> {
        self.slots.lock().newest.values().map(|(record, _)| record.clone()).collect()
    }

    /// Frees the slots of these records, except where a newer record has replaced one. Blocking.
    fn erase(&self, records: &[Record]) {
        for record in records {
            let key = (record.bucket, record.subkey);
            let mut slots = self.slots.lock();
            let Some((_, slot)) = slots.newest.get(&key).filter(|(newest, _)| newest == record).cloned()
            else {
                continue;
            };

            slots.newest.remove(&key);
            slots.free.push(slot);
            if let Some(file) = &slots.file {
                // A failed write is harmless: the leftover record is no newer than the service's witness.
                drop(file.write_at(&[0; 5], slot * SLOT_BYTES as u64));
            }
        }
    }
}

/// Submits the local witnesses whenever they fill a batch.
pub(super) async fn flush_when_full(inner: Weak<Inner>) {
    let Some(is_full) = inner.upgrade().map(|inner| Arc::clone(&inner.local_witnesses.is_full)) else {
        return;
    };
    loop {
        is_full.notified().await;
        let Some(locking) = inner.upgrade().map(Locking) else { return };
        if locking.0.local_witnesses.slots.lock().newest.len() >= RECORDS_MAX
            && let Err(error) = locking.flush_local_witnesses().await
        {
            tracing::debug!(%error, "cannot submit the local witnesses; keeping them");
        }
    }
}

impl Locking {
    /// Enables local witnesses. The caller guarantees that no other node can own a bucket. Blocking.
    pub fn enable_local_witnesses(&self) -> nfs_compat::Result<()> {
        let LocalWitnesses { fs, path, slots, .. } = &self.0.local_witnesses;
        if !self.has_local_witnesses() {
            let file = fs.create_unique(path)?;
            fs.sync_new(&*file)?;
            slots.lock().file = Some(file.into());
        }
        Ok(())
    }

    /// Whether this run or an earlier one has enabled local witnesses.
    pub fn has_local_witnesses(&self) -> bool {
        self.0.local_witnesses.slots.lock().file.is_some()
    }

    /// Records a witness locally without syncing. Calls for the same account must not overlap.
    pub fn witness_locally(&self, record: Record) {
        let noted = &self.0.local_witnesses;
        let octets = encode(&record);

        let mut slots = noted.slots.lock();
        let slot = slots.insert(record.clone());
        let file = slots.file.clone();
        if slots.newest.len() >= RECORDS_MAX {
            noted.is_full.notify_one();
        }
        drop(slots);

        if file
            .zip(octets)
            .is_none_or(|(file, octets)| file.write_at(&octets, slot * SLOT_BYTES as u64).is_err())
        {
            // Fall back to the Raft log, which preallocates its space.
            drop(self.submit(record));
        }
    }

    /// Discards the local witnesses and removes their file. The caller guarantees that the service has
    /// witnessed every committed change and that no more local witnesses follow. Blocking.
    pub fn disable_local_witnesses(&self) -> nfs_compat::Result<()> {
        let LocalWitnesses { fs, path, slots, .. } = &self.0.local_witnesses;
        *slots.lock() = WitnessSlots::default();
        fs.unlink_auxiliary(path).and_then(|()| fs.sync_dir(path.parent().unwrap_or(path)))
    }

    /// Submits all local witnesses under the current epochs of their buckets. This is safe because no other
    /// node has owned those buckets in between.
    pub async fn flush_local_witnesses(&self) -> Result<(), NoAnswer> {
        let all = self.0.local_witnesses.all();
        let hand_in = |record: Record| async move {
            let epoch = self.grant(record.bucket).await.map_err(|error| NoAnswer(error.to_string()))?;
            match self.submit(Record { epoch, ..record }).answer().await {
                Ok(()) | Err(WitnessError::Backwards) => Ok(()),
                Err(error @ (WitnessError::StaleEpoch | WitnessError::Unknown)) => {
                    Err(NoAnswer(error.to_string()))
                }
            }
        };
        join_all(all.iter().cloned().map(hand_in)).await.into_iter().collect::<Result<(), _>>()?;
        self.erase_local_witnesses(all).await;
        Ok(())
    }

    pub(super) async fn erase_local_witnesses(&self, records: Vec<Record>) {
        let inner = Arc::clone(&self.0);
        drop(tokio::task::spawn_blocking(move || inner.local_witnesses.erase(&records)).await);
    }
}
