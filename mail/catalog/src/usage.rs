//! What each account uses at this site, so that a sum over accounts opens none of them.
//!
//! This is an index of the accounts, and can be late. [`Usage::lsn`] shows whether an entry is.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use model::AccountId;
use serde::{Deserialize, Serialize};

use crate::{Generation, Merging};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Amount {
    pub bytes: u64,
    pub messages: u64,
}

/// An account's quota group, and the limits that its user has for the group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Membership {
    pub name: Arc<str>,
    pub bytes: Option<u64>,
    pub messages: Option<u64>,
}

/// The greatest entry of an account wins a merge.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Usage {
    pub account: AccountId,
    /// In UNIX microseconds.
    pub at_us: u64,
    pub generation: Generation,
    /// The last record of the account's journal that is counted.
    pub lsn: u64,
    pub amount: Amount,
    pub group: Option<Arc<Membership>>,
}

#[derive(Default)]
pub struct UsageTable {
    accounts: BTreeMap<AccountId, Usage>,
    groups: HashMap<Arc<str>, Group>,
    groups_seen: u64,
}

struct Group {
    members: u64,
    amount: Amount,
    /// The members share it while they agree.
    latest: Arc<Membership>,
}

impl UsageTable {
    pub fn get(&self, account: AccountId) -> Option<&Usage> {
        self.accounts.get(&account)
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Usage> {
        self.accounts.values()
    }

    pub fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Rises whenever a group gets its first member.
    pub fn groups_seen(&self) -> u64 {
        self.groups_seen
    }

    /// What a group uses without this account.
    pub fn rest_of_group(&self, name: &str, account: AccountId) -> Amount {
        let all = self.groups.get(name).map(|group| group.amount).unwrap_or_default();
        let own =
            self.get(account).filter(|own| own.group.as_ref().is_some_and(|group| &*group.name == name));
        own.map_or(all, |own| all.minus(own.amount))
    }

    fn join(&mut self, usage: &mut Usage) {
        let Some(membership) = &mut usage.group else { return };
        let group = self.groups.entry(Arc::clone(&membership.name)).or_insert_with(|| {
            self.groups_seen += 1;
            Group { members: 0, amount: Amount::default(), latest: Arc::clone(membership) }
        });

        group.members += 1;
        group.amount = group.amount.plus(usage.amount);
        if group.latest != *membership {
            group.latest = Arc::clone(membership);
        }
        *membership = Arc::clone(&group.latest);
    }

    fn leave(&mut self, usage: &Usage) {
        let Some(membership) = &usage.group else { return };
        let Some(group) = self.groups.get_mut(&membership.name) else { return };

        group.members -= 1;
        group.amount = group.amount.minus(usage.amount);
        if group.members == 0 {
            self.groups.remove(&membership.name);
        }
    }
}

impl Amount {
    #[must_use]
    pub fn plus(self, more: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(more.bytes),
            messages: self.messages.saturating_add(more.messages),
        }
    }

    fn minus(self, less: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(less.bytes),
            messages: self.messages.saturating_sub(less.messages),
        }
    }
}

impl Merging for UsageTable {
    type Entry = Usage;

    fn merged(&self, usage: Usage) -> Option<Usage> {
        (self.get(usage.account) < Some(&usage)).then_some(usage)
    }

    fn merge(&mut self, usage: Usage) -> bool {
        let Some(mut usage) = self.merged(usage) else { return false };
        self.join(&mut usage);
        if let Some(replaced) = self.accounts.insert(usage.account, usage) {
            self.leave(&replaced);
        }
        true
    }

    fn sorted(&self) -> Vec<Usage> {
        self.iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::{DiskFs, Fs as _};

    use super::*;
    use crate::Store;

    fn id(number: u32) -> AccountId {
        AccountId::from_bytes(u128::from(number).to_le_bytes())
    }

    fn usage(account: u32, at_us: u64, group: Option<&str>, bytes: u64) -> Usage {
        let group = group.map(|name| Arc::new(Membership { name: name.into(), bytes: None, messages: None }));
        Usage {
            account: id(account),
            at_us,
            generation: 0,
            lsn: 0,
            amount: Amount { bytes, messages: 1 },
            group,
        }
    }

    #[test]
    fn a_sum_follows_the_newest_entries_in_any_order() {
        let mut entries = [
            usage(1, 1, Some("law"), 100),
            usage(1, 2, Some("law"), 30),
            usage(2, 1, Some("law"), 5),
            usage(2, 2, Some("arts"), 7),
            usage(3, 1, Some("gone"), 9),
            usage(3, 2, None, 9),
            usage(4, 1, Some("law"), 1),
        ];
        for _ in 0..2 {
            let mut table = UsageTable::default();
            for entry in entries.clone() {
                table.merge(entry);
            }

            let rest = |group, account| table.rest_of_group(group, id(account)).bytes;
            assert_eq!([rest("law", 2), rest("law", 1), rest("arts", 1), rest("gone", 1)], [31, 1, 7, 0]);
            assert_eq!(table.groups.len(), 2);
            entries.reverse();
        }
    }

    #[test]
    fn entries_that_keep_changing_take_bounded_space() {
        const ACCOUNTS: u32 = 5000;
        let directory = tempfile::tempdir().unwrap();
        let open =
            || Store::<UsageTable>::open(Arc::new(DiskFs::new()), directory.path().to_owned()).unwrap();

        let store = open();
        for round in 1..=20 {
            let entries: Vec<_> =
                (0..ACCOUNTS).map(|account| usage(account, round, Some("law"), round)).collect();
            store.include(entries.clone());
            store.save(&entries).unwrap();
            store.drop_replaced(ACCOUNTS as usize).unwrap();
            assert!(DiskFs::new().read_dir(directory.path()).unwrap().len() <= 8);
        }
        assert_eq!(open().read().rest_of_group("law", id(ACCOUNTS)).bytes, 20 * u64::from(ACCOUNTS));
    }
}
