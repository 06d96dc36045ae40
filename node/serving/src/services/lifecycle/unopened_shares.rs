//! Adopts the stores that have ACLs without waiting for their users, so that the index of shares is complete soon after
//! a switch from another server. With `mail.adopt = "manual"`, `roost adopt` does that.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};

use auth::ListedUser;
use config::Adoption;
use model::AccountId;
use model::user::account_id;
use nfs_compat::{EntryKind, Fs};

use super::door::Purpose;
use super::{AccountAdminError, Lifecycle};
use crate::accounts::homes::foreign_store::ForeignStore;
use crate::pool::Urgency;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// Accounts change their owners most often just after a start, so the interval between two listings doubles.
const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);
/// The interval also grows with the users, so that the listings' share of the processor does not.
const PAUSE_PER_USER: Duration = Duration::from_millis(3);
const MESSAGE_DIRECTORIES: [&str; 4] = ["cur", "new", "tmp", "storage"];
const DEPTH_MAX: u32 = 16;

pub(super) struct UnopenedShares {
    examined: HashSet<AccountId>,
    /// When the users were last listed, or when the walk first asked for them.
    listed_at: Option<Instant>,
    interval: Duration,
}

impl Default for UnopenedShares {
    fn default() -> Self {
        Self { examined: HashSet::new(), listed_at: None, interval: INTERVAL_MIN }
    }
}

impl UnopenedShares {
    /// The users to visit in this round. Most rounds spare the user database the listing.
    pub(super) async fn due_users(&mut self, lifecycle: &Lifecycle) -> Vec<ListedUser> {
        let context = lifecycle.registry.context();
        let is_wanted = context.sharing.prefix.is_some() && context.storage.adoption != Adoption::Manual;
        if !is_wanted || self.listed_at.get_or_insert_with(time::now).elapsed() < self.interval {
            return Vec::new();
        }

        let users = lifecycle.auth.users().await.unwrap_or_default();
        let least = PAUSE_PER_USER.saturating_mul(users.len().try_into().unwrap_or(u32::MAX));
        self.interval = (self.interval * 2).max(least).min(INTERVAL_MAX);
        self.listed_at = Some(time::now());
        users
    }

    pub(super) async fn visit(&mut self, lifecycle: &Lifecycle, listed: &ListedUser) {
        tokio::task::coop::consume_budget().await;
        let id = account_id(&listed.account);
        let is_known = self.examined.contains(&id) || lifecycle.directory.catalog.read().get(id).is_some();
        if is_known || lifecycle.router.is_moving_or_remote(id) {
            return;
        }

        match Urgency::Bulk.scope(lifecycle.adopt_if_sharing(listed)).await {
            Ok(()) => drop(self.examined.insert(id)),
            Err(error) => {
                tracing::debug!(user = listed.user.as_str(), %error, "cannot look for shared mailboxes; will retry")
            }
        }
    }
}

impl Lifecycle {
    async fn adopt_if_sharing(&self, listed: &ListedUser) -> Result<(), AccountAdminError> {
        let Some(user) = self.auth.lookup(listed.user.as_str()).await? else { return Ok(()) };
        let location = self.homes.location(&user)?;
        let default = self.registry.default_location().cloned();
        let fs = self.directory.account_fs(account_id(&user.account), user.user.as_str(), &location.home);
        let name = user.user.clone();
        let is_sharing = self.threads.run(Whose::Node, IoClass::Background, move || {
            Ok::<_, AccountAdminError>(
                match location.foreign_store(&fs, default.as_ref(), name.as_str())? {
                    Some(ForeignStore::InPlace(store)) => has_acl(&fs, &store.root, DEPTH_MAX)?,
                    Some(ForeignStore::Mbox(_)) | None => false,
                },
            )
        });

        if is_sharing.await?? {
            self.open(&user, Purpose::Generation(0)).await?;
        }
        Ok(())
    }
}

/// Blocking.
fn has_acl(fs: &dyn Fs, directory: &Path, depth: u32) -> nfs_compat::Result<bool> {
    for entry in fs.read_dir(directory)? {
        let path = directory.join(&entry.name);
        let is_found = if entry.kind == EntryKind::Directory {
            depth > 0
                && !MESSAGE_DIRECTORIES.iter().any(|name| entry.name == *name)
                && has_acl(fs, &path, depth - 1)?
        } else {
            entry.name == "dovecot-acl" && fs.metadata(&path)?.length > 0
        };
        if is_found {
            return Ok(true);
        }
    }
    Ok(false)
}
