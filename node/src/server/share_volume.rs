//! Converts a private mail volume into a shared one, when the site gains members or the mail tree moves to a
//! file server.
//!
//! On a private volume, every synced record is committed and witnesses may lag. On a shared volume, nothing
//! beyond the witness is committed (L-CM1), so the witnesses must catch up first.
//!
//! Invariants:
//! - Before the node serves clients or admits another node, every witness points to the end of its journal.
//!   This covers the catalog, all listable users and any other account in the mail tree. If a journal's end cannot be
//!   determined, the node does not start.
//! - An interrupted conversion is repeated at the next start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::api::fencing::{HighWaterMarks, Volume, Witness, Witnessed};
use anyhow::{Context, Result};
use journal::{ReadError, read_tail};
use sd_notify::NotifyState;
use tokio::runtime::Handle;

use crate::accounts::homes::directory::{AccountDirectory, NO_ACCOUNT};
use crate::accounts::homes::journal_scan::{self, PROGRESS_EVERY};
use crate::accounts::witness::RaftWitness;
use crate::server::NodeContext;
use crate::volume;

/// Extension of systemd's start timeout, requested with each progress message.
const TIMEOUT_EXTENSION_US: u32 = 600_000_000;

/// Switches the coordination service to the witness mode that the volume needs.
pub async fn prepare(running: &NodeContext) -> Result<()> {
    let NodeContext { locking, config, .. } = running;
    if volume::kind(config)? == Volume::Private {
        return Ok(locking.enable_local_witnesses()?);
    }
    if !locking.has_local_witnesses() {
        return Ok(());
    }

    // With more members, the site grew under a release without local witnesses, and other nodes already own
    // accounts.
    let group = locking.status().group;
    if group.voters.len() + group.learners.len() == 1 {
        tracing::info!(
            "the mail volume is no longer private to this node; updating each witness from its journal"
        );
        let homes = homes(running).await?;
        let directory = Arc::clone(&running.services.directory);
        let witness = RaftWitness::new(locking.clone(), Handle::current());
        tokio::task::spawn_blocking(move || update_witnesses(&witness, &directory, homes)).await??;
        locking.flush_local_witnesses().await?;
    }
    Ok(locking.disable_local_witnesses()?)
}

/// The homes of all recorded accounts and listable users. A tree scan would miss those outside the mail tree or behind symbolic
/// links.
async fn homes(running: &NodeContext) -> Result<BTreeSet<PathBuf>> {
    let services = &running.services;
    let mut homes = journal_scan::recorded_homes(&services.directory.catalog, services.homes.root());
    for listed in services.auth.users().await? {
        let record = services.auth.lookup(listed.user.as_str()).await?;
        homes.extend(record.and_then(|record| services.homes.home(&record).ok()));
    }
    Ok(homes)
}

fn update_witnesses(
    witness: &RaftWitness,
    directory: &AccountDirectory,
    mut homes: BTreeSet<PathBuf>,
) -> Result<()> {
    let go_on = |count: usize, what: &str| {
        if (count as u64).is_multiple_of(PROGRESS_EVERY) {
            tracing::info!(count, "{what}");
            let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(TIMEOUT_EXTENSION_US)]);
        }
    };

    let mut found = 0;
    if !directory.owners.is_per_user() {
        journal_scan::for_each(&*directory.fs, directory.root(), &mut |home, _| {
            go_on(found, "scanning for homes");
            homes.insert(home.to_owned());
            found += 1;
            Ok(())
        })?;
    }

    for (count, home) in homes.iter().enumerate() {
        go_on(count, "reading journals");
        update_witness(witness, directory, home).with_context(|| {
            format!(
                "cannot find the end of the journal in {}, so the mail volume cannot be shared \
                 yet: start this node with its previous setup, and run `roost verify --repair` \
                 for that user",
                home.display()
            )
        })?;
    }
    Ok(())
}

fn update_witness(witness: &RaftWitness, directory: &AccountDirectory, home: &Path) -> Result<()> {
    let Some(account) = directory.journal_in(home)?.filter(|account| *account != NO_ACCOUNT) else {
        return Ok(());
    };
    let fs = &*directory.owners.fs_of(account);
    let journal = &journal_scan::journal_dir(home);
    let known = witness.read(account)?;
    let mark = match read_tail(fs, journal, account, known.as_ref().map(Witnessed::mark).as_ref()) {
        // Either this home is a copy, or the journal is behind its witness, which is reported when the
        // account is opened.
        Err(ReadError::Stale { .. } | ReadError::Mismatch { .. }) if known.is_some() => None,
        tail => tail?.mark,
    };

    let high_water = known.map_or_else(HighWaterMarks::default, |known| known.high_water);
    if let Some(found) =
        mark.map(|mark| Witnessed::at(mark, high_water)).filter(|found| Some(*found) != known)
    {
        witness.note(account, found.epoch, found);
    }
    Ok(())
}
