//! Records a restore from backup at a site whose nodes are all stopped.

use anyhow::{Context, Result, ensure};
use config::Config;
use nfs_compat::DiskFs;
use nfs_compat::lock::LockMode;

use crate::server::privileges;
use crate::volume::restored::{RestoreCause, RestoredTree};
use crate::volume::{self, claim};

const RUNNING: &str = "a node of this site is running: run the command there, or stop all nodes";

/// Fails if a node is running, because a node looks for the mark only when it starts.
pub(crate) fn run(config: &Config) -> Result<()> {
    if let Some(run_as) = privileges::run_as(config.node.run_as.as_deref())? {
        run_as.drop_privileges()?;
    }

    let fs = DiskFs::new();
    let root = &config.mail.root;
    ensure!(
        volume::read(&fs, root, &config.cluster.site)?.is_some(),
        "{} was never served: mount the volume, or restore its .roost directory too",
        root.display()
    );

    let _tree_lock = claim::lock(root, LockMode::Exclusive).context(RUNNING)?;
    ensure!(claim::read(&fs, root)?.is_none() || claim::is_silent(&fs, root)?, RUNNING);
    Ok(RestoredTree::mark(&fs, root, RestoreCause::Declared)?)
}
