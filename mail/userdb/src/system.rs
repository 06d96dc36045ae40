//! The system's users: names from `getpwnam`, and passwords checked by PAM.

use auth::Unavailable;
use auth::passdb::{Lookup, LookupPurpose, UserFields, UserRow, UserSource};
use nix::unistd::geteuid;

use crate::SettingsError;
use crate::pool::unavailable;
use crate::settings::Settings;

pub(crate) struct SystemUsers {
    pam_service: Option<String>,
    /// Users with a lower uid, and root, are treated as unknown.
    first_valid_uid: u32,
}

impl SystemUsers {
    pub(crate) fn new(settings: &mut Settings, uses_pam: bool) -> Result<Self, SettingsError> {
        let first = settings.take_or("first_valid_uid", "500").parse::<u32>();
        Ok(Self {
            pam_service: uses_pam.then(|| settings.take_or("service", config::PAM_SERVICE)),
            first_valid_uid: first.map_err(|error| SettingsError::invalid("first_valid_uid", error))?.max(1),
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
            // The node cannot write to another uid's home, so that user's mail goes below the mail root.
            if user.uid == geteuid().as_raw() {
                fields.insert("home".to_owned(), user.home);
            }
            UserRow { fields, is_verified: None }
        }))
    }

    fn needs_password(&self) -> bool {
        self.pam_service.is_some()
    }
}
