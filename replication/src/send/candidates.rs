//! The accounts that the catch-up scan visits.
//!
//! The catalog has every account that this site has opened. The user database's listing adds the homes that
//! another mail server has left.

use std::collections::{HashMap, HashSet};

use auth::Unavailable;
use catalog::Entry;
use model::AccountId;
use model::user::{UserName, account_id};

use crate::host::Host;

/// A listing is useless if a lookup finds none of about this many of its names.
const SAMPLE: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Candidate {
    Stored(AccountId),
    /// A user whose account is not stored here, as far as the catalog says.
    Listed(UserName),
}

/// The user database's last listing that succeeded.
#[derive(Default)]
pub(super) struct Listing {
    listed: Vec<(AccountId, UserName)>,
}

pub(super) struct Candidates {
    pub(super) by_id: HashMap<AccountId, Candidate>,
    /// The other accounts that have a witness.
    pub(super) nameless: HashSet<AccountId>,
}

impl Listing {
    pub(super) async fn refresh(&mut self, host: &dyn Host) -> Result<(), Unavailable> {
        let users = host.auth().users().await?;
        self.listed = users.into_iter().map(|listed| (account_id(&listed.account), listed.user)).collect();
        let Some((_, first)) = self.listed.first() else { return Ok(()) };

        for (_, user) in self.listed.iter().step_by(self.listed.len().div_ceil(SAMPLE)) {
            // The scan itself reports a lookup that fails.
            if !matches!(host.auth().lookup(user.as_str()).await, Ok(None)) {
                return Ok(());
            }
        }
        Err(Unavailable(format!("the listing has names such as {first}, which a lookup does not find")))
    }

    pub(super) fn candidates(&self, host: &dyn Host) -> Candidates {
        // These are read first, so that an account that is created meanwhile does not count as nameless.
        let mut nameless: HashSet<AccountId> = host.stored_accounts().into_iter().collect();

        let mut by_id: HashMap<_, _> =
            self.listed.iter().map(|(account, user)| (*account, Candidate::Listed(user.clone()))).collect();
        // A writer that waits for the catalog holds up all logins, so the lock is taken for one shard at a time.
        for shard in 0..=u8::MAX {
            for entry in host.catalog().read().shard(shard).filter(|entry| entry.stored().is_some()) {
                let account = entry.record.id();
                by_id.insert(account, Candidate::Stored(account));
            }
        }

        nameless.retain(|account| !by_id.contains_key(account));
        Candidates { by_id, nameless }
    }
}

impl Candidate {
    pub(super) fn name(&self, host: &dyn Host) -> String {
        match self {
            Self::Stored(account) => {
                let entry = host.catalog().read().get(*account);
                entry.map_or_else(|| account.to_string(), |entry| entry.user().to_string())
            }
            Self::Listed(user) => user.to_string(),
        }
    }
}

/// The catalog's entry, if this site has files of the account.
pub(super) fn stored_entry(host: &dyn Host, account: AccountId) -> Option<Entry> {
    host.catalog().read().get(account).filter(|entry| entry.stored().is_some())
}
