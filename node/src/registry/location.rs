//! Where an account's store lies: in its home, or where `mail.location` says.
//!
//! Invariants
//! - Only an owner asks: the first time the answer is noted in the home (`store::stated`).
//! - While a store that was noted is not there, its account is not opened.

use store::paths::Home;

use super::Account;
use crate::users::stated;

impl Account {
    pub(super) fn find_home(&self) -> Result<Home, String> {
        let fs = &*self.shared.fs;
        let home = match &self.shared.location {
            Some(location) => stated(location, &self.home, &self.user)
                .map_err(|error| error.to_string())?
                .apply(fs, &self.home, self.id, &self.shared.claims),
            None => Home::recognise(fs, &self.home),
        };
        home.and_then(|home| home.check_mounted(fs).map(|()| home)).map_err(|error| error.to_string())
    }
}
