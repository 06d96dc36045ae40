//! Stores the owners' witnesses and epochs in the coordination service.
//!
//! The `account` crate makes blocking calls from worker threads. This module translates them into the
//! buckets, subkeys and opaque values of `locking`.

use account::api::fencing::{HighWaterMarks, Witness, WitnessError, Witnessed};
use locking::{BucketOwner, Locking, QuorumStatus, Record, Subkey, Value};
use model::{AccountId, Epoch};
use tokio::runtime::Handle;

use crate::accounts::EpochSource;
use crate::accounts::error::AccountError;

/// Version of the witness encoding. The little-endian fields are version, epoch, segment, length, hash and
/// lsn, followed by the high-water marks for UID, UIDVALIDITY, modseq and incarnation.
const VERSION: u8 = 2;
const VALUE_BYTES: usize = 1 + 8 + 2 + 4 + 8 + 8 + 4 + 4 + 8 + 4;

/// Witnesses and epochs kept by Raft.
pub struct RaftWitness {
    locking: Locking,
    runtime: Handle,
    #[cfg(feature = "seeded-bugs")]
    before: crate::seeded_bugs::PreviousWitnesses<VALUE_BYTES>,
}

impl RaftWitness {
    pub fn new(locking: Locking, runtime: Handle) -> Self {
        Self {
            locking,
            runtime,
            #[cfg(feature = "seeded-bugs")]
            before: crate::seeded_bugs::PreviousWitnesses::default(),
        }
    }
}

impl RaftWitness {
    fn record(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed) -> Result<Record, WitnessError> {
        let (bucket, subkey) = key(account);
        let value = encode(&witnessed);
        #[cfg(feature = "seeded-bugs")]
        let value = self.before.write(account, value);
        let value = Value::new(&value).ok_or(WitnessError::Unknown)?;
        Ok(Record { bucket, epoch, subkey, value, counter: witnessed.lsn })
    }
}

impl EpochSource for RaftWitness {
    fn epoch(&self, account: AccountId) -> Result<Epoch, AccountError> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::TrustOExcl) {
            return Ok(Epoch::new(1, 1));
        }
        let granted = self.runtime.block_on(self.locking.grant(account.bucket()));
        granted.map_err(|error| match self.locking.owner(account.bucket()) {
            BucketOwner::Node(node) => AccountError::OwnedBy { node },
            BucketOwner::Local(_) | BucketOwner::Unowned => error.into(),
        })
    }

    fn release(&self, account: AccountId) {
        // A failure is only logged: keeping the bucket locks out no client, and the next grant still raises
        // its epoch.
        if let Err(error) = self.runtime.block_on(self.locking.release(account.bucket())) {
            tracing::warn!(%account, %error, "cannot release the account's epoch");
        }
    }

    fn forget(&self, account: AccountId, epoch: Epoch) -> Result<(), AccountError> {
        let (bucket, subkey) = key(account);
        let forgotten = self.runtime.block_on(self.locking.forget(bucket, epoch, subkey));
        forgotten.map_err(|error| AccountError::WitnessNotRemoved { error })
    }

    fn quorum_status(&self, account: AccountId) -> QuorumStatus {
        self.locking.quorum_status(account.bucket())
    }

    fn holds(&self, account: AccountId, epoch: Epoch) -> bool {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::LeaseIgnored) {
            return self.locking.held(account.bucket()) == Some(epoch);
        } else if crate::seeded_bugs::has(crate::seeded_bugs::Bug::EpochCheck) {
            return self.locking.may_read();
        } else if crate::seeded_bugs::has(crate::seeded_bugs::Bug::TrustFlock) {
            return !matches!(self.locking.owner(account.bucket()), BucketOwner::Node(_));
        } else if crate::seeded_bugs::has(crate::seeded_bugs::Bug::TrustOExcl) {
            return true;
        }
        // L-LE2: without a lease, local state cannot be trusted and nothing can be acknowledged.
        self.locking.may_read() && self.locking.held(account.bucket()) == Some(epoch)
    }
}

impl Witness for RaftWitness {
    fn read(&self, account: AccountId) -> Result<Option<Witnessed>, WitnessError> {
        let (bucket, subkey) = key(account);
        let read = self.runtime.block_on(self.locking.read_witness(bucket, &subkey));
        let Some(witness) = read.map_err(|_| WitnessError::Unknown)? else { return Ok(None) };
        #[cfg(feature = "seeded-bugs")]
        let witness = locking::Witness {
            value: Value::new(&self.before.read(account, witness.value.as_bytes()))
                .ok_or(WitnessError::Unknown)?,
            ..witness
        };
        decode(witness.value.as_bytes()).map(Some).ok_or_else(|| {
            tracing::error!(%account, "the witness was written by a newer version of roost: run that version or a later one");
            WitnessError::Unknown
        })
    }

    fn accept(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed) -> Result<(), WitnessError> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::AckBeforeWitness) {
            let record = self.record(account, epoch, witnessed)?;
            let locking = self.locking.clone();
            self.runtime.spawn(async move {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                drop(locking.submit(record));
            });
            return Ok(());
        }

        if !crate::volume::claim::is_confirmed() {
            return Err(WitnessError::Unknown);
        }

        let answer = self.locking.submit(self.record(account, epoch, witnessed)?).wait();
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::has(crate::seeded_bugs::Bug::EpochCheck)
            && answer == Err(locking::WitnessError::StaleEpoch)
        {
            return Ok(());
        }

        answer.map_err(|error| match error {
            locking::WitnessError::StaleEpoch => WitnessError::StaleEpoch,
            locking::WitnessError::Backwards | locking::WitnessError::Unknown => WitnessError::Unknown,
        })
    }

    fn note(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed) {
        if let Ok(record) = self.record(account, epoch, witnessed) {
            self.locking.witness_locally(record);
        }
    }
}

/// An account's witness, as stored in the coordination service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedWitness {
    /// The epoch under which the witness was accepted.
    pub epoch: Epoch,
    pub witnessed: Witnessed,
}

/// Performs a linearizable read of an account's witness. Returns `None` if the account is new or a newer
/// version wrote the witness.
pub async fn witness(
    locking: &Locking,
    account: AccountId,
) -> Result<Option<AcceptedWitness>, locking::NoAnswer> {
    let (bucket, subkey) = key(account);
    let found = locking.read_witness(bucket, &subkey).await?;
    Ok(found.and_then(|found| {
        let witnessed = decode(found.value.as_bytes())?;
        Some(AcceptedWitness { epoch: found.epoch, witnessed })
    }))
}

/// This node's copy of the account's witness, which may be stale. Does not block or contact other nodes.
pub fn known(locking: &Locking, account: AccountId) -> Option<Witnessed> {
    let (bucket, subkey) = key(account);
    decode(locking.known_witness(bucket, &subkey)?.value.as_bytes())
}

/// The highest mod-sequence in the [`known`] witness, or 0. More recently changed accounts have higher values.
pub fn last_change(locking: &Locking, account: AccountId) -> u64 {
    known(locking, account).map_or(0, |witnessed| witnessed.high_water.modseq)
}

/// The last journal LSN in the [`known`] witness, or 0.
pub fn last_record(locking: &Locking, account: AccountId) -> u64 {
    known(locking, account).map_or(0, |witnessed| witnessed.lsn)
}

/// Bucket and subkey of an account.
pub fn key(account: AccountId) -> (u16, Subkey) {
    (account.bucket(), *account.as_bytes())
}

/// Encodes a witness for the coordination service.
pub fn value(witnessed: &Witnessed) -> Option<Value> {
    Value::new(&encode(witnessed))
}

fn encode(witnessed: &Witnessed) -> [u8; VALUE_BYTES] {
    let mut value = [0; VALUE_BYTES];
    value[0] = VERSION;
    value[1..9].copy_from_slice(&witnessed.epoch.get().to_le_bytes());
    value[9..11].copy_from_slice(&witnessed.segment.to_le_bytes());
    value[11..15].copy_from_slice(&witnessed.length.to_le_bytes());
    value[15..23].copy_from_slice(&witnessed.hash.to_le_bytes());
    value[23..31].copy_from_slice(&witnessed.lsn.to_le_bytes());
    value[31..35].copy_from_slice(&witnessed.high_water.uid.to_le_bytes());
    value[35..39].copy_from_slice(&witnessed.high_water.uid_validity.to_le_bytes());
    value[39..47].copy_from_slice(&witnessed.high_water.modseq.to_le_bytes());
    value[47..51].copy_from_slice(&witnessed.high_water.incarnation.to_le_bytes());
    value
}

fn decode(value: &[u8]) -> Option<Witnessed> {
    let is_known = value.first() == Some(&VERSION) && value.len() == VALUE_BYTES;
    let number = |from: usize, length: usize| {
        let bytes = value.get(from..from + length).unwrap_or_default();
        bytes.iter().rev().fold(0u64, |number, byte| number << 8 | u64::from(*byte))
    };

    is_known.then(|| Witnessed {
        epoch: Epoch::from_u64(number(1, 8)),
        segment: number(9, 2) as u16,
        length: number(11, 4) as u32,
        hash: number(15, 8),
        lsn: number(23, 8),
        high_water: HighWaterMarks {
            uid: number(31, 4) as u32,
            uid_validity: number(35, 4) as u32,
            modseq: number(39, 8),
            incarnation: number(47, 4) as u32,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_witness_survives_its_encoding() {
        let witnessed = Witnessed {
            epoch: Epoch::new(3, 9),
            segment: 7,
            length: 1 << 30,
            hash: u64::MAX - 5,
            lsn: 1 << 47,
            high_water: HighWaterMarks { uid: 5, uid_validity: u32::MAX, modseq: 1 << 52, incarnation: 7 },
        };
        let value = encode(&witnessed);
        assert_eq!(decode(&value), Some(witnessed));
        assert_eq!(decode(&value[..VALUE_BYTES - 1]), None);
        assert_eq!(decode(&[1, 2, 3]), None);
        assert_eq!(decode(&[]), None);
    }
}
