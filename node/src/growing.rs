//! A volume that one node alone could mount becomes a shared one: the site is given more members, or its tree has moved to a file server.
//! Until then all counted that was synced, and witnesses could be behind; from now on nothing counts beyond them (L-CM1).
//!
//! Invariants
//! - Before the node serves anybody, or lets another node in, every account's witness says how far its journal goes: of all users that can be
//!   listed, and of whatever else lies in the mail tree. Where that cannot be told, the node does not start.
//! - If that is interrupted, it is done again at the next start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::tenure::{Heights, Volume, Witness, Witnessed};
use anyhow::{Context, Result};
use journal::{ReadError, read_tail};
use nfs_compat::Fs;
use sd_notify::NotifyState;
use tokio::runtime::Handle;

use crate::journals::{self, SAY_EVERY};
use crate::serve::Running;
use crate::tenure::Keeper;
use crate::volume;

/// For so many journals as come between two words about it.
const MORE_TIME_US: u32 = 600_000_000;

/// Makes the service fit for the kind of volume that there is now.
pub async fn prepare(running: &Running) -> Result<()> {
    let Running { locking, config, .. } = running;
    if volume::kind(&config.mail.root, config.cluster.member.0.len())? == Volume::Private {
        return Ok(locking.begin_notes()?);
    }
    if !locking.has_notes() {
        return Ok(());
    }
    // Otherwise it has grown under a release that knew nothing of them, and others own accounts.
    let group = locking.status().group;
    if group.voters.len() + group.learners.len() == 1 {
        tracing::info!("this node had the mail volume to itself: reading how far each journal goes");
        let (homes, fs, root) = (homes(running).await?, Arc::clone(&running.fs), config.mail.root.clone());
        let keeper = Keeper::new(locking.clone(), Handle::current());
        tokio::task::spawn_blocking(move || note_all(&keeper, &*fs, &root, homes)).await??;
        locking.hand_in_notes().await?;
    }
    Ok(locking.end_notes()?)
}

/// Some lie outside of the mail tree, or behind links.
async fn homes(running: &Running) -> Result<BTreeSet<PathBuf>> {
    let (services, mut homes) = (&running.services, BTreeSet::new());
    for listed in services.auth.users().await? {
        let record = services.auth.lookup(listed.user.as_str()).await?;
        homes.extend(record.and_then(|record| services.homes.home(&record).ok()));
    }
    Ok(homes)
}

fn note_all(keeper: &Keeper, fs: &dyn Fs, root: &Path, mut homes: BTreeSet<PathBuf>) -> Result<()> {
    let go_on = |count: usize, what: &str| {
        if (count as u64).is_multiple_of(SAY_EVERY) {
            tracing::info!(count, "{what}");
            let _ = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(MORE_TIME_US)]);
        }
    };
    let mut found = 0;
    journals::each(fs, root, &mut |home, _| {
        go_on(found, "homes were found");
        homes.insert(home.to_owned());
        found += 1;
        Ok(())
    })?;
    homes.iter().enumerate().try_for_each(|(count, home)| {
        go_on(count, "journals were read");
        note(keeper, fs, &journals::of(home)).with_context(|| {
            format!(
                "how far the journal in {} goes cannot be told, so the mail volume cannot be shared yet: start this node as it was \
                 before, and run `roost verify --repair` for that user",
                home.display()
            )
        })
    })
}

fn note(keeper: &Keeper, fs: &dyn Fs, journal: &Path) -> Result<()> {
    let Some(account) = journal::whose(fs, journal)? else { return Ok(()) };
    let known = keeper.read(account)?;
    let mark = match read_tail(fs, journal, account, known.as_ref().map(Witnessed::mark).as_ref()) {
        // It is a copy; or whoever opens it finds less than its witness says, and tells the operator.
        Err(ReadError::Stale { .. } | ReadError::Mismatch { .. }) if known.is_some() => None,
        tail => tail?.mark,
    };
    let heights = known.map_or_else(Heights::default, |known| known.heights);
    if let Some(found) = mark.map(|mark| Witnessed::at(mark, heights)).filter(|found| Some(*found) != known) {
        keeper.note(account, found.epoch, found);
    }
    Ok(())
}
