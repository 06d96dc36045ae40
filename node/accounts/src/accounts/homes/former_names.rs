//! Finds the places of an account that lie under one of its former names.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use auth::UserName;
use catalog::Entry;

use super::AccountLocation;
use super::directory::AccountDirectory;
use super::places::{Place, PlaceKind};
use crate::accounts::error::AccountError;

impl AccountDirectory {
    /// The accounts that have been renamed, or have a name that a rename freed. The cost grows with their number.
    pub fn renamed_accounts(&self) -> Vec<Entry> {
        let names: Vec<UserName> = self.catalog.read().renamed_names().cloned().collect();
        let entries = names.iter().map(|name| self.catalog.read().named(name));
        entries.filter(|entry| entry.stored().is_some() && !entry.is_deletion_pending()).collect()
    }

    /// The first place that would be lost with the directory of a former name, and that no setting puts there. Blocking.
    pub fn misplaced(&self, entry: &Entry) -> Result<Option<Place>, AccountError> {
        let location = self.homes.location(&self.recorded_user(entry))?;
        let home = &location.home;
        let has_former_name = |path: &Path| self.under_present_name(entry, path) != path;
        if self.due_home(entry).is_some() || (entry.is_rename_pending() && has_former_name(home)) {
            return Ok(Some(Place { kind: PlaceKind::Home, path: home.clone() }));
        }
        if entry.record.former_names(entry.applied).next().is_none() {
            return Ok(None);
        }

        let fs = self.owners.fs_of(entry.record.id());
        for place in self.places_at(entry, &location)? {
            if place.kind.can_move()
                && !self.is_inside(&place.path, home)
                && has_former_name(&place.path)
                && !self
                    .configured_path(&place, &location, entry.user())
                    .is_some_and(|path| self.is_same(&path, &place.path))
                && fs.exists(&place.path)?
            {
                return Ok(Some(place));
            }
        }
        Ok(None)
    }

    /// Where the settings put a place of this kind for a user at `location`.
    pub(super) fn configured_path(
        &self,
        place: &Place,
        location: &AccountLocation,
        user: &UserName,
    ) -> Option<PathBuf> {
        let default = self.location.as_ref();
        let store = || location.configured_store(default, user.as_str()).ok()?;
        match place.kind {
            PlaceKind::Home => Some(location.home.clone()),
            PlaceKind::Store => Some(store()?.root),
            PlaceKind::AdoptedAlternative => store()?.alternative,
            PlaceKind::Alternative => {
                let mirror = self.mirror_of(&location.home)?;
                Some(mirror.join(place.path.file_name()?))
            }
            PlaceKind::MboxFolders => Some(location.mbox(default, user.as_str())?.root),
            PlaceKind::MboxInbox => location.mbox(default, user.as_str())?.inbox,
            PlaceKind::LinkedStore | PlaceKind::Attachments | PlaceKind::Indexes => None,
        }
    }

    /// The path with the account's present name for each former one. `mail.root` and `mail.alternative` stay as they are.
    pub(super) fn under_present_name(&self, entry: &Entry, path: &Path) -> PathBuf {
        let volumes = [self.root(), &self.real_root].into_iter().chain(self.alternative.as_deref());
        let (volume, below) = volumes
            .filter_map(|volume| Some((volume, path.strip_prefix(volume).ok()?)))
            .next()
            .unwrap_or((Path::new(""), path));

        let mut renamed = below.to_owned();
        for former in entry.record.former_names(entry.applied) {
            renamed = with_name(&renamed, former, entry.record.name());
        }
        volume.join(renamed)
    }
}

/// Replaces the last level that is the name, or else the last that is its domain and the last that is its local part.
fn with_name(path: &Path, former: &UserName, present: &UserName) -> PathBuf {
    let mut levels: Vec<&OsStr> = path.iter().collect();
    let last =
        |text: &str| path.iter().enumerate().filter(|(_, level)| *level == text).last().map(|(at, _)| at);

    let parts = if last(former.as_str()).is_some() && former.domain().is_some() {
        [(Some(former.as_str()), Some(present.as_str())), (former.domain(), present.domain())]
    } else {
        [(Some(former.local()), Some(present.local())), (former.domain(), present.domain())]
    };
    for (before, after) in parts {
        if let Some((at, after)) = before.and_then(last).zip(after) {
            levels[at] = after.as_ref();
        }
    }
    levels.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_levels_of_a_path_are_taken_for_a_name() {
        let [former, present] =
            ["ada@example.org", "eve@example.com"].map(|name| UserName::parse(name, None).unwrap());
        for (before, after) in [
            ("/srv/example.org/ada/home", "/srv/example.com/eve/home"),
            ("a/3f/ada@example.org", "a/3f/eve@example.com"),
            ("/ada/example.org/ada@example.org", "/ada/example.com/eve@example.com"),
            ("/ada/spool/ada", "/ada/spool/eve"),
            ("/srv/example.org.old/adam", "/srv/example.org.old/adam"),
        ] {
            assert_eq!(with_name(before.as_ref(), &former, &present), Path::new(after));
        }
    }
}
