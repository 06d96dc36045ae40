//! Keeps the site's index of who shares with whom ([`catalog::ShareTable`]), and looks users up in it.
//!
//! Each site derives the index from its own copies of the ACLs. It therefore follows replication, adoptions and
//! restores without knowing of them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, Weak};

use account::Snapshot;
use account::snapshot::acl::AccessLists;
use account::snapshot::user_history::UserHistory;
use catalog::{Share, ShareTable, Store};
use model::rights::{AclSubject, Identifier, domain_of};
use nfs_compat::Fs;
use parking_lot::Mutex;

use super::Account;
use super::homes::directory::AccountDirectory;
use crate::time;

pub struct ShareIndex {
    pub store: Store<ShareTable>,
    by_grantee: Mutex<SharersByGrantee>,
}

/// The sharing users for each ACL identifier, all under their present names.
#[derive(Default)]
struct SharersByGrantee {
    versions: IndexVersions,
    sharers: HashMap<String, Vec<Arc<str>>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct IndexVersions {
    shares: u64,
    users: u64,
}

/// What one account knows about sharing.
#[derive(Default)]
pub struct AccountShares {
    /// The ACLs that agreed with the index at these versions.
    indexed: Mutex<(Weak<AccessLists>, IndexVersions)>,
    /// The groups of the account's user, as of the last login.
    pub groups: Mutex<Vec<String>>,
    /// Set when the account is first opened, until its subscriptions have been passed on.
    pub is_new: std::sync::atomic::AtomicBool,
    /// The guests whose private indexes this node has looked for.
    pub adopted_guests: tokio::sync::Mutex<HashSet<String>>,
}

impl ShareIndex {
    /// Blocking.
    pub fn open(fs: Arc<dyn Fs>, root: &Path) -> nfs_compat::Result<Self> {
        Ok(Self { store: Store::open(fs, store::paths::shares(root))?, by_grantee: Mutex::default() })
    }
}

impl AccountDirectory {
    fn index_versions(&self) -> IndexVersions {
        let shares = self.shares.store.read().version();
        IndexVersions { shares, users: self.version() }
    }

    /// The entry's identifiers, after the renames and deletions since it was written.
    fn present_grantees(&self, share: &Share) -> BTreeSet<String> {
        let present = |grantee: &String| match Identifier::of_stored(grantee).subject {
            AclSubject::User(user) => self.user_today(&user, share.at_us),
            AclSubject::Anyone | AclSubject::Authenticated | AclSubject::Group(_) | AclSubject::Owner => {
                Some(grantee.clone())
            }
        };
        share.grantees.iter().filter_map(present).collect()
    }

    fn sharers_by_grantee(&self) -> HashMap<String, Vec<Arc<str>>> {
        let mut sharers: HashMap<String, Vec<Arc<str>>> = HashMap::new();
        let same_domain = Identifier::same_domain().to_string();
        for share in self.shares.store.read().iter() {
            let entry = self.catalog.read().entry(&share.account);
            if entry.record.generation() != share.generation {
                continue;
            }

            let user: Arc<str> = entry.user().as_str().into();
            for grantee in self.present_grantees(share) {
                let grantee = if grantee == same_domain { domain_key(&user) } else { grantee };
                sharers.entry(grantee).or_default().push(Arc::clone(&user));
            }
        }
        sharers
    }

    /// The users whose ACLs name this user, one of these groups, or everybody. Does no I/O.
    pub fn sharers_of(&self, user: &str, groups: &[String]) -> Vec<Arc<str>> {
        let versions = self.index_versions();
        if versions.shares == 0 {
            return Vec::new();
        }

        let mut known = self.shares.by_grantee.lock();
        if known.versions != versions {
            *known = SharersByGrantee { versions, sharers: self.sharers_by_grantee() };
        }

        let groups = groups.iter().map(|group| AclSubject::Group(group.clone()));
        let subjects = [AclSubject::User(user.to_owned()), AclSubject::Anyone, AclSubject::Authenticated];
        let identifiers =
            groups.chain(subjects).map(|subject| Identifier { subject, is_negative: false }.to_string());
        let identifiers = identifiers.chain([domain_key(user)]);
        identifiers.filter_map(|identifier| known.sharers.get(&identifier)).flatten().cloned().collect()
    }
}

/// Stands for all users of this one's domain. No identifier has a NUL.
fn domain_key(user: &str) -> String {
    format!("\0{}", domain_of(user).unwrap_or_default())
}

impl Account {
    /// The users who may share mailboxes with this account's user.
    pub fn sharers(&self) -> Vec<Arc<str>> {
        self.shared.directory.sharers_of(&self.user, &self.shares.groups.lock())
    }

    /// Corrects the account's entry in the index. Blocking.
    pub(super) fn index_shares(&self, snapshot: &Snapshot) {
        let directory = &self.shared.directory;
        let versions = directory.index_versions();
        let mut indexed = self.shares.indexed.lock();
        if indexed.1 == versions && indexed.0.as_ptr() == Arc::as_ptr(&snapshot.access) {
            return;
        }

        let generation = self.generation();
        let known = directory.shares.store.read().get(&self.key).cloned();
        let current = known.as_ref().filter(|share| share.generation == generation);
        let listed = current.map(|share| directory.present_grantees(share)).unwrap_or_default();
        let grantees = snapshot.access.grantees();
        if listed.iter().eq(grantees.iter().copied()) {
            *indexed = (Arc::downgrade(&snapshot.access), versions);
            return;
        }

        let at_us = time::unix_us().max(known.map_or(0, |share| share.at_us + 1));
        let grantees = grantees.into_iter().map(str::to_owned).collect();
        let share = Share { account: self.key.clone(), generation, at_us, grantees };
        match directory.shares.store.write([share.clone()]) {
            Ok(()) => {}
            Err(error) if error.is_unwritable() => directory.shares.store.include(vec![share]),
            Err(error) => {
                tracing::warn!(user = self.user, %error, "cannot update the index of shared mailboxes; will retry")
            }
        }
    }
}
