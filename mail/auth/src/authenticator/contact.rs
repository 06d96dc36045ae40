//! Finds the passdbs that would fail a login, without any user's password.
//!
//! A lookup does not reach a passdb that only checks passwords, such as a web service. So each passdb gets the login of
//! a made-up user, which it must refuse.
//!
//! Invariant: no real user gets a failed login here, because a database may lock that user out.

use std::net::Ipv4Addr;

use model::user::UserName;

use super::{Authenticator, LoginContext};
use crate::mechanism::Password;
use crate::passdb::{Database, Lookup, Unavailable};

/// Also the password.
const MADE_UP: &str = "roost-rehearsal";

pub struct PassdbFailure {
    /// The position among the passdbs of ordinary users. `None` for one of master users.
    pub passdb: Option<usize>,
    pub why: String,
}

impl Authenticator {
    /// The made-up user has the domain of `like`.
    pub async fn contact_passdbs(&self, like: &str) -> Result<Vec<PassdbFailure>, Unavailable> {
        let like = self.client_name(like);
        let name = UserName::parse(MADE_UP, like.as_ref().and_then(UserName::domain));
        let name = name.map_err(|error| Unavailable(error.to_string()))?;
        let facts = LoginContext::direct("imap", Ipv4Addr::LOCALHOST.into(), true);
        let login = Lookup::login(name, &facts, Some(Password::new(MADE_UP)));

        self.resolve(move |users| {
            let failure = |passdb, database: &Database| {
                database.driver.query(&login).err().map(|Unavailable(why)| PassdbFailure { passdb, why })
            };
            let ordinary = users.passdbs.iter().enumerate().filter_map(|(at, one)| failure(Some(at), one));
            let masters = users.masters.iter().filter_map(|one| failure(None, one));
            Ok(ordinary.chain(masters).collect())
        })
        .await
    }

    /// The positions of the passdbs that may have to check this user's right password or token.
    pub async fn passdbs_of(&self, user: &str) -> Result<Vec<usize>, Unavailable> {
        let Some(name) = self.client_name(user) else { return Ok(Vec::new()) };

        self.resolve(move |users| {
            let lookup = Lookup::imap_probe(&name);
            let mut reached = Vec::new();
            let mut is_found = false;
            for (at, passdb) in users.passdbs.iter().enumerate() {
                let checks_passwords = passdb.handles(lookup.mechanism);
                if !passdb.is_asked_for(&name) || (checks_passwords && is_found) {
                    continue;
                }

                reached.push(at);
                if checks_passwords && !passdb.driver.needs_password() {
                    let entry = passdb.query(&lookup)?;
                    is_found = entry.is_some_and(|entry| !entry.is_implied && entry.refusal.is_none());
                }
            }
            Ok(reached)
        })
        .await
    }
}
