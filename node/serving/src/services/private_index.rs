//! Adopts a guest's own `\Seen` flags from Dovecot's `INDEXPVT`, when the guest first visits an account.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::api::SeenChange;
use account::handle::AccountHandle;
use account::{Change, Snapshot};
use anyhow::Result;
use auth::UserName;
use config::UserPath;
use model::SiteId;
use nfs_compat::Fs;

use super::Services;
use crate::accounts::Account;
use crate::volume::io_pool::{IoClass, Whose};

/// Where Dovecot kept the flags.
pub struct PrivateIndexes {
    shared: Option<UserPath>,
    /// By the user of each public namespace.
    public: HashMap<String, Option<UserPath>>,
}

impl PrivateIndexes {
    pub fn new(acl: &config::Acl) -> Self {
        let of = |namespace: &config::PublicNamespace| {
            Some((namespace.user()?.to_string(), namespace.private_index.clone()))
        };
        Self { shared: acl.private_index.clone(), public: acl.namespace.iter().filter_map(of).collect() }
    }

    fn of(&self, owner: &str) -> Option<&UserPath> {
        self.public.get(owner).unwrap_or(&self.shared).as_ref()
    }
}

impl Services {
    /// After a failure the guest gets the mailboxes anyway, and the next visit tries again.
    pub(crate) async fn adopt_private_seen(&self, account: &Arc<Account>, guest: &str) {
        let Some(path) = self.private_indexes.of(&account.user) else { return };
        // Also makes the guest's other sessions wait.
        let mut adopted = account.shares.adopted_guests.lock().await;
        if adopted.contains(guest) || self.standby.reason().is_some() {
            return;
        }

        match self.try_adopt_private_seen(account, guest, path).await {
            Ok(()) => {
                adopted.insert(guest.to_owned());
            }
            Err(error) => {
                tracing::warn!(user = account.user, guest, %error, "cannot adopt a guest's \\Seen flags")
            }
        }
    }

    async fn try_adopt_private_seen(
        &self,
        account: &Arc<Account>,
        guest: &str,
        path: &UserPath,
    ) -> Result<()> {
        let Some(record) = self.auth.lookup(guest).await? else { return Ok(()) };
        let owner = UserName::parse(&account.user, None)?;
        let Some(root) = path.expand(&self.homes.home(&record)?, guest) else { return Ok(()) };
        let root = with_owner(&root.to_string_lossy(), &owner);

        let snapshot = account.ensure_open().await?;
        let fs = self.fs_of(&record);
        let reader = guest.to_owned();
        let site = self.registry.site();
        for change in self
            .threads
            .run(Whose::Node, IoClass::Session, move || read_changes(&*fs, &root, &snapshot, &reader, site))
            .await??
        {
            account.change(Change::PrivateSeen { reader: guest.to_owned(), change }).await?;
        }
        Ok(())
    }
}

/// The expansion for the guest has turned `%%u` into `%u`.
fn with_owner(path: &str, owner: &UserName) -> PathBuf {
    let variables =
        [("%u", owner.as_str()), ("%n", owner.local()), ("%d", owner.domain().unwrap_or_default())];
    variables.iter().fold(path.to_owned(), |path, (variable, value)| path.replace(variable, value)).into()
}

/// Reads the indexes of the mailboxes in which the reader has no flags from this site yet. Blocking.
fn read_changes(
    fs: &dyn Fs,
    root: &Path,
    snapshot: &Snapshot,
    reader: &str,
    site: SiteId,
) -> nfs_compat::Result<Vec<SeenChange>> {
    let mut changes = Vec::new();
    if !fs.exists(root)? {
        return Ok(changes);
    }

    let new = snapshot
        .mailboxes
        .views()
        .filter(|(_, view)| !snapshot.private_seen.has_reader(view.id, reader, site));
    for (name, view) in new {
        let seen = store::dovecot::read_private_seen(fs, root, name, view.uid_validity)?;
        changes.extend(seen.map(|uids| SeenChange::Adopt {
            mailbox: view.id,
            uid_validity: view.uid_validity,
            uids,
        }));
    }
    Ok(changes)
}
