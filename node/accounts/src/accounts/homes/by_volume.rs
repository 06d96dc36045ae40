//! Finds the volumes that the catalog's accounts are on.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::Unavailable;
use catalog::Entry;

use super::directory::AccountDirectory;
use crate::volume::mail_volume::MailVolume;

/// The entries that are read under one lock of the catalog.
const PAGE_ENTRIES: usize = 1024;

impl AccountDirectory {
    /// The accounts that have files at this site.
    pub fn stored_accounts(&self) -> impl Iterator<Item = Entry> {
        let page_after = |user: &str| -> Vec<Entry> {
            self.catalog.read().accounts_after(user).take(PAGE_ENTRIES).collect()
        };
        let pages = std::iter::successors(Some(page_after("")), move |page| {
            Some(page_after(page.last()?.user().as_str()))
        });
        pages.flatten().filter(|entry| entry.stored().is_some())
    }

    /// The home, and a store outside it.
    pub fn recorded_places(&self, entry: &Entry) -> Vec<PathBuf> {
        let Some(placement) = entry.stored() else { return Vec::new() };
        let store = placement.store.clone().filter(|store| store.is_absolute());
        [self.absolute(&placement.home)].into_iter().chain(store).collect()
    }

    /// The volume of a place. Links are followed only on the root, because another volume may hang. Blocking.
    pub fn volume_of(&self, place: &Path) -> Arc<MailVolume> {
        self.volumes.of_place(&self.volumes.path_up_to_volume(place))
    }

    /// Counts the accounts by their volume's path. This also adds the volumes that are not known yet. To save a file
    /// call for each account, a home that is itself a link counts where the link is. Blocking.
    pub fn accounts_by_volume(&self) -> HashMap<PathBuf, u64> {
        let mut by_parent = HashMap::new();
        let mut counts = HashMap::new();
        for entry in self.stored_accounts() {
            let mut volumes = Vec::new();
            for place in self.recorded_places(&entry) {
                let parent = place.parent().unwrap_or(&place).to_owned();
                let volume = by_parent.entry(parent).or_insert_with_key(|parent| {
                    let real = self.volumes.path_up_to_volume(parent);
                    self.volumes.of_place(&real.join(place.file_name().unwrap_or_default()))
                });
                volumes.push(volume.path.clone());
            }

            volumes.dedup();
            for path in volumes {
                *counts.entry(path).or_default() += 1;
            }
        }
        counts
    }

    /// Notes the homes that are mounts of their own, which an earlier release has not done. Blocking.
    pub fn learn_own_mounts(&self) -> nfs_compat::Result<()> {
        let mounts = self.volumes.mounts();
        let places = self.stored_accounts().flat_map(|entry| self.recorded_places(&entry));
        let spelled = places.map(|place| self.real_root.join(self.relative(&place)));
        self.volumes.enter_own_mounts(&*self.fs, spelled.filter(|place| mounts.at(place).is_some()))
    }

    /// Fails if a lookup must not read this home now.
    pub(super) fn check_volume(&self, home: &Path) -> Result<(), Unavailable> {
        match self.volumes.root.obstacle().or_else(|| self.volumes.of_place(home).obstacle()) {
            Some(why) => Err(Unavailable(why.to_string())),
            None => Ok(()),
        }
    }
}
