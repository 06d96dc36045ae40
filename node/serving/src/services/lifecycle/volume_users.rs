//! Finds the volumes that the site's accounts use, and the users who keep a volume from being forgotten.

use std::sync::Arc;

use auth::UserName;

use super::{AccountAdminError, Lifecycle};
use crate::accounts::removal::aside::Remains;
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::mail_volume::MailVolume;

impl Lifecycle {
    /// Adds the volumes that an earlier release has used. If this fails, each is added at its next use.
    pub(super) async fn learn_volumes(&self) {
        let directory = Arc::clone(&self.directory);
        let learn = move || {
            directory.accounts_by_volume();
            directory.learn_own_mounts()
        };
        let _ = self.threads.run(Whose::Node, IoClass::Site, learn).await;
    }

    /// Any user who has files on the volume, also of a deleted account, or whose entry names a place there.
    pub async fn user_on(&self, volume: &Arc<MailVolume>) -> Result<Option<UserName>, AccountAdminError> {
        self.refresh_catalog().await?;

        // An account that is not adopted yet is only in the user database.
        let mut named = Vec::new();
        for listed in self.auth.users().await? {
            if let Some(user) = self.auth.unresolved(&listed.user).await?
                && let Ok(location) = self.homes.location(&user)
            {
                let store = location.configured_store(self.registry.default_location(), user.user.as_str());
                let store = store
                    .ok()
                    .flatten()
                    .map(|store| store.root)
                    .filter(|root| !root.starts_with(&location.home));
                named.push((user.user, store.into_iter().chain([location.home]).collect()));
            }
        }

        let directory = Arc::clone(&self.directory);
        let volume = Arc::clone(volume);
        let find = move || -> nfs_compat::Result<_> {
            // A home that cannot be read is on the volume itself, or names no further place.
            let stored = directory.stored_accounts().map(|entry| {
                let mut places = directory.recorded_places(&entry);
                places.extend(directory.places(&entry).into_iter().flatten().map(|place| place.path));
                (entry.user().clone(), places)
            });

            let mut deleted = Vec::new();
            for remains in Remains::list(&*directory.fs, directory.root())? {
                if let Some(entry) = remains.account.and_then(|key| directory.catalog.read().get(key.id)) {
                    deleted.push((entry.user().clone(), remains.places(&*directory.fs)?));
                }
            }

            let mut all = named.into_iter().chain(deleted).chain(stored);
            let found = all.find(|(_, places)| {
                places.iter().any(|place| Arc::ptr_eq(&directory.volume_of(place), &volume))
            });
            Ok(found.map(|(user, _)| user))
        };
        Ok(self.threads.run(Whose::Node, IoClass::Command, find).await??)
    }
}
