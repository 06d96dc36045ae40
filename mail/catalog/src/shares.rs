//! With whom each account shares mailboxes, so that a user's LIST asks no other accounts.
//!
//! This is an index of the ACLs at this site, and grants nothing. An account's owner corrects its entry.

use std::collections::BTreeMap;

use model::user::UserName;
use serde::{Deserialize, Serialize};

use crate::{Generation, Merging};

/// The greatest entry of an account wins a merge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Share {
    pub account: UserName,
    pub generation: Generation,
    /// In UNIX microseconds. User names stand for those who had them at this time.
    pub at_us: u64,
    /// The ACL identifiers that may list some mailbox, sorted.
    pub grantees: Vec<String>,
}

#[derive(Default)]
pub struct ShareTable {
    shares: BTreeMap<UserName, Share>,
    version: u64,
}

impl ShareTable {
    pub fn get(&self, account: &UserName) -> Option<&Share> {
        self.shares.get(account)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Share> {
        self.shares.values()
    }

    /// Changes with every entry. It is 0 while no account has shared anything.
    pub fn version(&self) -> u64 {
        self.version
    }
}

impl Merging for ShareTable {
    type Entry = Share;

    fn merged(&self, share: Share) -> Option<Share> {
        (self.get(&share.account) < Some(&share)).then_some(share)
    }

    fn merge(&mut self, share: Share) -> bool {
        let Some(share) = self.merged(share) else { return false };
        self.shares.insert(share.account.clone(), share);
        self.version += 1;
        true
    }

    fn sorted(&self) -> Vec<Share> {
        self.iter().cloned().collect()
    }
}
