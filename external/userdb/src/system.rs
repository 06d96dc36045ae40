//! The system's users: names from `getpwnam`, and passwords checked by PAM.

use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use auth::{Unavailable, UserName};
use nfs_compat::{DiskFs, Fs as _};
use nix::unistd::geteuid;

use crate::SettingsError;
use crate::pool::unavailable;
use crate::settings::Settings;

const PASSWD_BYTES_MAX: u64 = 64 << 20;
/// Lower uids usually belong to daemons.
const FIRST_PERSONAL_UID: u32 = 500;

pub(crate) struct SystemUsers {
    pam_service: Option<String>,
    /// Users with a lower uid, and root, are treated as unknown.
    first_valid_uid: u32,
    /// Whether the node acts with each user's uid.
    has_own_uids: bool,
    /// Whether the node can write to the users' homes.
    uses_homes: bool,
}

impl SystemUsers {
    pub(crate) fn new(settings: &mut Settings, uses_pam: bool) -> Result<Self, SettingsError> {
        let first = settings.take_or("first_valid_uid", &FIRST_PERSONAL_UID.to_string()).parse::<u32>();
        let has_own_uids = settings.take_or(config::OWN_UIDS_SETTING, "no") == "yes";
        Ok(Self {
            pam_service: uses_pam.then(|| settings.take_or("service", config::PAM_SERVICE)),
            first_valid_uid: first.map_err(|error| SettingsError::invalid("first_valid_uid", error))?.max(1),
            has_own_uids,
            uses_homes: settings.flag("system_homes")? || has_own_uids,
        })
    }
}

impl UserSource for SystemUsers {
    fn fetch(&self, lookup: &Lookup) -> Result<Option<UserRow>, Unavailable> {
        let user = pam::users::find(lookup.user.as_str()).map_err(unavailable)?;
        if user.as_ref().is_some_and(|user| user.uid < self.first_valid_uid) {
            return Ok(None);
        }

        if lookup.purpose == LookupPurpose::Password
            && let Some(service) = &self.pam_service
        {
            let remote = lookup.remote.map(|remote| remote.to_string()).unwrap_or_default();
            let is_right =
                pam::check(service, lookup.user.as_str(), lookup.password(), &remote).map_err(unavailable)?;
            return Ok(is_right.then(|| UserRow::verified(UserFields::new())));
        }

        Ok(user.map(|user| {
            let mut fields = UserFields::from([("password".to_owned(), user.password)]);
            // Otherwise the node cannot write to the home, so the user's mail goes below the mail root.
            if self.uses_homes || user.uid == geteuid().as_raw() {
                fields.insert("home".to_owned(), user.home.replace('%', "%%"));
            }
            if self.has_own_uids {
                fields.insert("uid".to_owned(), user.uid.to_string());
                fields.insert("gid".to_owned(), user.gid.to_string());
                fields.insert("system_groups_user".to_owned(), lookup.user.to_string());
            }
            UserRow { fields, is_verified: None }
        }))
    }

    /// The local users who can log in to the system. Their homes may have mail that the node has never opened.
    fn list(&self) -> Result<Vec<UserFields>, Unavailable> {
        if !self.uses_homes {
            return Ok(Vec::new());
        }

        // With one uid for all mail, a low limit does not mean that daemons have any.
        let first = if self.has_own_uids {
            self.first_valid_uid
        } else {
            self.first_valid_uid.max(FIRST_PERSONAL_UID)
        };
        let text = DiskFs::new().read("/etc/passwd".as_ref(), PASSWD_BYTES_MAX).map_err(unavailable)?;
        let listed = |line: &str| {
            let [name, _, uid, _, _, home, shell] = line.split(':').collect::<Vec<_>>()[..] else {
                return None;
            };
            let can_log_in = !shell.ends_with("/nologin") && !shell.ends_with("/false");
            let has_home = DiskFs::new().exists(home.as_ref()).unwrap_or(true);
            (can_log_in && has_home && uid.parse::<u32>().ok()? >= first)
                .then(|| UserFields::from([("user".to_owned(), name.to_owned())]))
        };
        Ok(String::from_utf8_lossy(&text).lines().filter_map(listed).collect())
    }

    fn needs_password(&self) -> bool {
        self.pam_service.is_some()
    }

    fn seems_to_lack(&self, user: &UserName) -> Result<bool, Unavailable> {
        let user = pam::users::find(user.as_str()).map_err(unavailable)?;
        Ok(user.is_none_or(|user| user.uid < self.first_valid_uid))
    }
}

#[cfg(test)]
mod tests {
    use auth::passdb::SecretText;

    use super::*;

    #[test]
    fn another_users_home_is_returned_only_if_the_node_may_write_to_it() {
        let home = |system_homes: &str| {
            let pairs = [("first_valid_uid", "1"), ("system_homes", system_homes)];
            let pairs = pairs.map(|(key, value)| (key.to_owned(), SecretText::Inline(value.to_owned())));
            let mut settings = Settings::load(None, &pairs, &|_| Ok(Vec::new())).unwrap();

            let lookup = Lookup::internal(UserName::parse("daemon", None).unwrap());
            let row = SystemUsers::new(&mut settings, false).unwrap().fetch(&lookup).unwrap();
            row.unwrap().fields.remove("home")
        };
        assert_eq!(home("no"), None);
        assert_eq!(home("yes"), pam::users::find("daemon").unwrap().map(|user| user.home));
    }
}
