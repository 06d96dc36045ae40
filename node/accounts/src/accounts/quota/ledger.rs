//! Keeps the site's index of what each account uses ([`catalog::UsageTable`]).
//!
//! An owner changes its entry in memory only. The node writes the changed entries to the mail volume a little later,
//! where the other nodes read them.
//!
//! Invariant: an entry that a crash has left behind can be recognized. It lacks records that the witness has. On a
//! private volume, where the witness can lag too, it is older than the journal.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use account::Snapshot;
use account::api::fencing::Volume;
use account::snapshot::quota::{GroupQuota, GroupUsage, QuotaAmount};
use catalog::{Amount, Entry, Generation, Membership, Store, Usage, UsageTable};
use journal::SegmentName;
use model::AccountId;
use nfs_compat::{Fs, IfPresent as _, Result};
use parking_lot::Mutex;
use store::paths::Home;

use crate::accounts::Account;
use crate::accounts::homes::directory::AccountDirectory;
use crate::time;

/// In the state directory. It says that the index had all changes when the node stopped.
const SAVED: &str = "usage-saved";

pub struct UsageLedger {
    pub store: Store<UsageTable>,
    /// Held while an entry changes.
    unsaved: Mutex<Unsaved>,
    /// Held while entries are written, so that a second caller does not return before they are.
    saving: Mutex<()>,
    may_lag_journals: AtomicBool,
    opened_us: u64,
}

#[derive(Default)]
struct Unsaved {
    accounts: BTreeSet<AccountId>,
    /// Whether the sum of a group has changed.
    concerns_group: bool,
}

impl UsageLedger {
    /// Blocking.
    pub fn open(fs: Arc<dyn Fs>, root: &Path) -> Result<Self> {
        Ok(Self {
            store: Store::open(fs, store::paths::usage(root))?,
            unsaved: Mutex::default(),
            saving: Mutex::default(),
            may_lag_journals: AtomicBool::new(false),
            opened_us: time::unix_us(),
        })
    }

    pub fn get(&self, account: AccountId) -> Option<Usage> {
        self.store.read().get(account).cloned()
    }

    fn update(&self, account: AccountId, change: impl FnOnce(&mut Usage)) {
        let mut unsaved = self.unsaved.lock();
        let known = self.get(account);
        let blank =
            Usage { account, at_us: 0, generation: 0, lsn: 0, amount: Amount::default(), group: None };
        let before = known.as_ref().unwrap_or(&blank);

        let mut usage = before.clone();
        change(&mut usage);
        if known.as_ref() == Some(&usage) {
            return;
        }

        unsaved.accounts.insert(account);
        unsaved.concerns_group |=
            usage.group != before.group || (usage.group.is_some() && usage.amount != before.amount);
        usage.at_us = time::unix_us().max(usage.at_us + 1);
        self.store.include(vec![usage]);
    }

    /// Whether only a look at the journal can tell that the entry is current.
    pub fn is_in_doubt(&self, usage: &Usage) -> bool {
        self.may_lag_journals() && usage.at_us < self.opened_us
    }

    /// For a closed account that has an entry. Only its owner may call this.
    pub fn set_group(&self, account: AccountId, group: Option<&GroupQuota>) {
        self.update(account, |usage| set_group(usage, group));
    }

    /// For an account whose files are gone. The group stays, because a restore may bring them back.
    pub fn clear(&self, account: AccountId, generation: Generation) {
        if self.get(account).is_some() {
            self.update(account, |usage| {
                *usage = Usage { generation, lsn: 0, amount: Amount::default(), ..usage.clone() }
            });
        }
    }

    /// Whether the other nodes need a change for their quota checks.
    pub fn has_news_of_groups(&self) -> bool {
        self.unsaved.lock().concerns_group
    }

    /// Writes the changed entries. Blocking.
    pub fn save(&self) -> Result<()> {
        let _one_at_a_time = self.saving.lock();
        let Unsaved { accounts, concerns_group } = std::mem::take(&mut *self.unsaved.lock());
        let entries: Vec<Usage> = accounts.iter().filter_map(|account| self.get(*account)).collect();

        self.store.save(&entries).inspect_err(|_| {
            let mut unsaved = self.unsaved.lock();
            unsaved.accounts.extend(accounts);
            unsaved.concerns_group |= concerns_group;
        })
    }

    /// Keeps the number and the size of the files bounded. Blocking.
    pub fn compact(&self) -> Result<()> {
        let current = self.store.read().iter().len();
        self.store.drop_replaced(current)?;
        self.store.compact()
    }

    /// Call this at the start of a node. Blocking.
    pub fn resume(&self, fs: &dyn Fs, state_dir: &Path, volume: Volume) -> Result<()> {
        let was_saved = fs.unlink_auxiliary(&state_dir.join(SAVED)).if_present()?.is_some();
        let has_entries = self.store.read().iter().len() > 0;
        self.may_lag_journals
            .store(has_entries && !was_saved && volume == Volume::Private, Ordering::Release);
        if was_saved { fs.sync_dir(state_dir) } else { Ok(()) }
    }

    /// Call this once all accounts are closed. Blocking.
    pub fn close(&self, fs: &dyn Fs, state_dir: &Path) -> Result<()> {
        self.save()?;
        if self.may_lag_journals() { Ok(()) } else { fs.create(&state_dir.join(SAVED)).map(drop) }
    }

    /// True after a crash, until [`Self::note_journals_compared`].
    pub fn may_lag_journals(&self) -> bool {
        self.may_lag_journals.load(Ordering::Acquire)
    }

    pub fn note_journals_compared(&self) {
        self.may_lag_journals.store(false, Ordering::Release);
    }
}

fn set_group(usage: &mut Usage, group: Option<&GroupQuota>) {
    let membership = group.map(membership_in);
    if usage.group.as_deref() != membership.as_ref() {
        usage.group = membership.map(Arc::new);
    }
}

pub fn membership_in(group: &GroupQuota) -> Membership {
    Membership { name: Arc::clone(&group.name), bytes: group.bytes, messages: group.messages }
}

/// The index as one account sees it.
pub(super) struct RestOfGroup {
    pub(super) ledger: Arc<UsageLedger>,
    pub(super) account: AccountId,
}

impl std::fmt::Debug for RestOfGroup {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("RestOfGroup")
    }
}

impl GroupUsage for RestOfGroup {
    fn of_others(&self, group: &str) -> QuotaAmount {
        let Amount { bytes, messages } = self.ledger.store.read().rest_of_group(group, self.account);
        QuotaAmount { bytes, messages }
    }
}

impl Account {
    /// Corrects the account's entry in the index. Does no I/O.
    pub(in crate::accounts) fn count_usage(&self, snapshot: &Snapshot) {
        let quota = self.quota.limits.current();
        let QuotaAmount { bytes, messages } = quota.used(snapshot);
        let knows_user = self.quota.is_applied.load(Ordering::Acquire);

        let ledger = &self.shared.directory.usage;
        ledger.update(self.id, |usage| {
            if ledger.is_in_doubt(usage) {
                usage.at_us = ledger.opened_us;
            }

            // The user's rules can exempt a mailbox, so a count without them replaces only an outdated one.
            let is_current = usage.generation == self.generation() && usage.lsn >= snapshot.lsn;
            if knows_user || !is_current {
                usage.generation = self.generation();
                usage.lsn = snapshot.lsn;
                usage.amount = Amount { bytes, messages };
            }
            if knows_user {
                set_group(usage, quota.group.as_ref());
            }
        });
    }
}

impl AccountDirectory {
    /// Whether the account's journal may have been written after this time. Blocking.
    pub fn is_journal_newer(&self, entry: &Entry, than_us: u64) -> bool {
        let modified = || {
            let journal = Home::journal_in(&self.absolute(&entry.stored()?.home));
            let fs = self.owners.fs_of(entry.record.id());
            let files = fs.read_dir(&journal).ok()?;
            let last = files.iter().filter_map(|file| SegmentName::parse(file.name.to_str()?)).max()?;
            Some(fs.metadata(&journal.join(last.to_string())).ok()?.modified)
        };
        modified().is_none_or(|modified| modified > UNIX_EPOCH + Duration::from_micros(than_us))
    }
}
