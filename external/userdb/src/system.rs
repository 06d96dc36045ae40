//! The system's users: names from `getpwnam`, and passwords checked by PAM.

use auth::Unavailable;
use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use nfs_compat::{DiskFs, Fs as _};
use nix::unistd::geteuid;

use crate::SettingsError;
use crate::pool::unavailable;
use crate::settings::Settings;

const PASSWD_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct SystemUsers {
    pam_service: Option<String>,
    /// Users with a lower uid, and root, are treated as unknown.
    first_valid_uid: u32,
    /// Whether the node acts with each user's uid.
    has_own_uids: bool,
}

impl SystemUsers {
    pub(crate) fn new(settings: &mut Settings, uses_pam: bool) -> Result<Self, SettingsError> {
        let first = settings.take_or("first_valid_uid", "500").parse::<u32>();
        Ok(Self {
            pam_service: uses_pam.then(|| settings.take_or("service", config::PAM_SERVICE)),
            first_valid_uid: first.map_err(|error| SettingsError::invalid("first_valid_uid", error))?.max(1),
            has_own_uids: settings.take_or(config::OWN_UIDS_SETTING, "no") == "yes",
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
            if self.has_own_uids || user.uid == geteuid().as_raw() {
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
        if !self.has_own_uids {
            return Ok(Vec::new());
        }

        let text = DiskFs::new().read("/etc/passwd".as_ref(), PASSWD_BYTES_MAX).map_err(unavailable)?;
        let listed = |line: &str| {
            let [name, _, uid, _, _, home, shell] = line.split(':').collect::<Vec<_>>()[..] else {
                return None;
            };
            let can_log_in = !shell.ends_with("/nologin") && !shell.ends_with("/false");
            let has_home = DiskFs::new().exists(home.as_ref()).unwrap_or(true);
            (can_log_in && has_home && uid.parse::<u32>().ok()? >= self.first_valid_uid)
                .then(|| UserFields::from([("user".to_owned(), name.to_owned())]))
        };
        Ok(String::from_utf8_lossy(&text).lines().filter_map(listed).collect())
    }

    fn needs_password(&self) -> bool {
        self.pam_service.is_some()
    }
}
