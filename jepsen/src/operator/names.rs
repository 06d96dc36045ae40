//! The names that the operator can give out.

use super::site::SiteId;

const NAMES: [&str; 8] = ["ada", "bob", "cleo", "dan", "eve", "finn", "grace", "hal"];

/// What may have arrived for a name after the command that freed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leftover {
    /// The name had already left the user database.
    Nothing,
    /// It is in the name's next account, so no other account can be renamed to this name.
    MailOfDeletedUser,
    /// Roost must move it to the renamed account before the name gets a new user.
    MailOfRenamedUser,
}

pub(super) struct FreeName {
    pub(super) name: String,
    pub(super) leftover: Leftover,
    /// A running site that may not know that the name was freed.
    pub(super) pending_at: Option<SiteId>,
}

#[derive(Default)]
pub(super) struct Names {
    used: usize,
    pub(super) freed: Vec<FreeName>,
}

impl Names {
    pub(super) fn fresh(&mut self) -> String {
        let name = format!("{}{}", NAMES[self.used % NAMES.len()], self.used / NAMES.len());
        self.used += 1;
        name
    }

    pub(super) fn fresh_in_own_domain(&mut self) -> String {
        format!("info@{}.example", self.fresh())
    }

    /// Only the replication's patterns select it.
    pub(super) fn fresh_alias(&mut self) -> String {
        format!("to.{}", self.fresh())
    }

    /// Takes the suitable name that was freed last.
    pub(super) fn reuse(&mut self, is_suitable: impl Fn(&FreeName) -> bool) -> Option<FreeName> {
        let index = self.freed.iter().rposition(is_suitable)?;
        Some(self.freed.remove(index))
    }

    pub(super) fn sites_agree(&mut self) {
        for free in &mut self.freed {
            free.pending_at = None;
            if free.leftover == Leftover::MailOfRenamedUser {
                free.leftover = Leftover::Nothing;
            }
        }
    }
}
