//! Keeps the addresses of other nodes' names in `node.state_dir`, so that a node rejoins while no name server answers.

use std::path::Path;

use nfs_compat::{DiskFs, Fs as _};
use rpc::resolver::{self, KnownAddresses};

const FILE: &str = "addresses";
const BYTES_MAX: u64 = 1 << 20;

/// Does without a file that is missing or damaged. Blocking.
pub fn resume(state_dir: &Path) {
    let saved = DiskFs::new().read(&state_dir.join(FILE), BYTES_MAX).unwrap_or_default();
    let state_dir = state_dir.to_owned();

    resolver::resume(serde_json::from_slice(&saved).unwrap_or_default(), move |known| {
        // An edge need not have a state directory.
        if let Err(error) = save(&state_dir, known) {
            tracing::debug!(%error, "cannot save the addresses of the other nodes");
        }
    });
}

fn save(state_dir: &Path, known: &KnownAddresses) -> anyhow::Result<()> {
    Ok(nfs_compat::publish(&DiskFs::new(), state_dir, FILE, &serde_json::to_vec(known)?)?)
}
