//! Notices that the mail tree or this node's Raft state is a copy, by their [seals](site_claim::seal). All functions block.
//!
//! Invariant: a broken seal is replaced only after the tree has recorded what follows from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use config::Config;
use nfs_compat::{Fs, Result};
use site_claim::SiteClaim;
use site_claim::seal::{self, Seal};

use super::restored::{RestoreCause, RestoredTree};

pub struct CopyCheck {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    /// The seal is in the directory that a rebuild replaces.
    raft: PathBuf,
    claim: Arc<SiteClaim>,
}

impl CopyCheck {
    pub fn new(fs: Arc<dyn Fs>, config: &Config, claim: Arc<SiteClaim>) -> Self {
        Self { fs, root: config.mail.root.clone(), raft: config.node.state_dir.join("raft"), claim }
    }

    /// A node must not serve before this has succeeded. It writes only if it finds a copy.
    pub fn run(&self) -> Result<()> {
        if seal::inspect(&super::directory(&self.root))? == Seal::Broken {
            self.record_copied_tree()?;
        }
        if seal::inspect(&self.raft)? == Seal::Broken {
            self.record(RestoreCause::CopiedState, &self.raft)?;
        }
        self.claim.refresh()
    }

    pub fn record_copied_tree(&self) -> Result<()> {
        tracing::warn!(
            "the mail tree is a copy, so it uses no peer site, backup, bucket or volume of the live site. If it has \
             replaced that site, run `roost site claim --yes`"
        );
        self.claim.mark_as_copy()?;
        self.record(RestoreCause::CopiedTree, &super::directory(&self.root))
    }

    fn record(&self, cause: RestoreCause, sealed: &Path) -> Result<()> {
        RestoredTree::mark(&*self.fs, &self.root, cause)?;
        seal::renew(&*self.fs, sealed)
    }

    /// Breaks the seals of all copies so far, even of those that are put back in place.
    pub(super) fn renew_seals(&self) -> Result<()> {
        self.run()?;
        seal::renew(&*self.fs, &self.raft)?;
        seal::renew(&*self.fs, &super::directory(&self.root))
    }
}
