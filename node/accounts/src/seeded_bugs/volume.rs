//! A faulty witness that trusts the file server. It treats the journal visible on the volume as committed.

use std::path::PathBuf;
use std::sync::Arc;

use account::api::fencing::{HighWaterMarks, Witness, WitnessError, Witnessed};
use journal::{Mark, read_tail};
use model::{AccountId, Epoch};
use nfs_compat::{DirectoryLock, Fs};
use store::paths::Home;

use super::{Bug, has};
use crate::accounts::error::AccountError;

struct VolumeTrustingWitness {
    inner: Arc<dyn Witness>,
    fs: Arc<dyn Fs>,
    journal: PathBuf,
    /// Assumed to be held for as long as the owner exists.
    _lock: Option<DirectoryLock>,
}

/// The witness for a new owner: `witness`, unless a planted bug replaces it. With `trust-flock`, fails while
/// another host holds the lock.
pub fn witness(
    witness: &Arc<dyn Witness>,
    fs: &Arc<dyn Fs>,
    home: &Home,
) -> Result<Arc<dyn Witness>, AccountError> {
    if ![Bug::SkipTheHash, Bug::TrustFlock, Bug::TrustOExcl].into_iter().any(has) {
        return Ok(Arc::clone(witness));
    }
    let journal = home.journal();
    let lock = if has(Bug::TrustFlock) {
        fs.create_dir_all(&journal)?;
        Some(
            DirectoryLock::acquire(&journal)
                .map_err(|error| nfs_compat::Error::new("lock", &journal, std::io::Error::other(error)))?,
        )
    } else {
        None
    };
    Ok(Arc::new(VolumeTrustingWitness {
        inner: Arc::clone(witness),
        fs: Arc::clone(fs),
        journal,
        _lock: lock,
    }))
}

impl Witness for VolumeTrustingWitness {
    fn read(&self, account: AccountId) -> Result<Option<Witnessed>, WitnessError> {
        let tail = read_tail(&*self.fs, &self.journal, account, None).map_err(|error| {
            tracing::error!(%account, %error, "the journal cannot be read to its end");
            WitnessError::Unknown
        })?;
        let high_water = HighWaterMarks::default();
        let witnessed = |Mark { epoch, segment, length, hash, lsn }| Witnessed {
            epoch,
            segment,
            length,
            hash,
            lsn,
            high_water,
        };
        Ok(tail.mark.map(witnessed))
    }

    fn accept(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed) -> Result<(), WitnessError> {
        if has(Bug::SkipTheHash) { self.inner.accept(account, epoch, witnessed) } else { Ok(()) }
    }

    fn note(&self, account: AccountId, epoch: Epoch, witnessed: Witnessed) {
        self.inner.note(account, epoch, witnessed);
    }
}
