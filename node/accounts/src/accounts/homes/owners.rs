//! Knows whose uid each account's files have, for `mail.owner = "userdb"`.
//!
//! A user can then write anything into the home, including `.roost`. The kernel keeps accounts apart, if these hold:
//! - Whatever is in a home, or is named by a file there, is used with the identity of that home's user.
//! - An identity comes from the user database, or from the note in `ROOT/.roost/owners` that outlasts the user's entry.
//! - A home's journal can name only an account of the same uid, and its copy of the catalog entry is not believed.

use std::collections::{BTreeMap, HashMap};
use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use config::{Config, FileOwner};
use model::AccountId;
use nfs_compat::{Error, Fs, Identity, IdentityFs, Result};
use nix::unistd::{Gid, Group, geteuid, getgrouplist};
use parking_lot::RwLock;

use super::notes::{read_note, write_note};

/// `None` stands for `node.run_as`.
pub type Owner = Option<Arc<Identity>>;

pub struct FileOwners {
    fs: Arc<dyn Fs>,
    notes: PathBuf,
    /// `None` unless users have their own uids.
    first_valid_uid: Option<u32>,
    of_accounts: RwLock<HashMap<AccountId, Owner>>,
    /// The homes that lookups have named, including those that have no account yet.
    of_homes: RwLock<HashMap<PathBuf, Owner>>,
}

/// The lowest uid that the node may take, if users have their own.
pub fn first_valid_uid(config: &Config) -> Option<u32> {
    let is_per_user = config.mail.owner == FileOwner::Userdb && !config.is_edge();
    is_per_user.then_some(config.mail.first_valid_uid.max(1))
}

/// The identity in a user's database fields, or `None` if they have no uid other than `own_uid`. Blocking.
pub fn identity_in(
    fields: &BTreeMap<String, String>,
    first_valid_uid: u32,
    own_uid: u32,
) -> anyhow::Result<Option<Identity>> {
    let field = |name: &str| fields.get(&format!("userdb_{name}")).or_else(|| fields.get(name));
    let Some(user) = field("uid") else { return Ok(None) };
    let uid = match user.parse() {
        Ok(uid) => uid,
        Err(_) => pam::users::find(user)?.with_context(|| format!("the uid {user:?} is no system user"))?.uid,
    };
    if uid == own_uid {
        return Ok(None);
    }
    ensure!(uid >= first_valid_uid, "uid {uid} is below mail.first_valid_uid");

    let gid = group_id(field("gid").context("the user has a uid, but no gid")?)?;
    ensure!(gid != 0 && ![uid, gid].contains(&u32::MAX), "uid {uid} with gid {gid} is not allowed");

    let mut groups = Vec::new();
    if let Some(name) = field("system_groups_user") {
        let listed = getgrouplist(&CString::new(name.as_str())?, Gid::from_raw(gid))?;
        groups.extend(listed.into_iter().map(Gid::as_raw));
    }
    let named = field("mail_access_groups").into_iter().flat_map(|list| list.split([' ', ',']));
    for name in named.filter(|name| !name.is_empty()) {
        groups.push(group_id(name)?);
    }

    groups.retain(|group| *group != 0 && *group != gid);
    Ok(Some(Identity { uid, gid, groups }))
}

fn group_id(name: &str) -> anyhow::Result<u32> {
    if let Ok(number) = name.parse() {
        return Ok(number);
    }
    Ok(Group::from_name(name)?.ok_or_else(|| anyhow!("there is no group {name:?}"))?.gid.as_raw())
}

impl FileOwners {
    pub fn new(config: &Config, fs: Arc<dyn Fs>) -> Arc<Self> {
        Arc::new(Self {
            fs,
            notes: crate::volume::directory(&config.mail.root).join("owners"),
            first_valid_uid: first_valid_uid(config),
            of_accounts: RwLock::default(),
            of_homes: RwLock::default(),
        })
    }

    /// Whether users have their own uids, and so control their homes.
    pub fn is_per_user(&self) -> bool {
        self.first_valid_uid.is_some()
    }

    /// Takes the owner of an account and of its home from the user's database fields. Blocking.
    pub(super) fn learn(
        &self,
        account: AccountId,
        home: PathBuf,
        fields: &BTreeMap<String, String>,
    ) -> anyhow::Result<()> {
        let Some(first) = self.first_valid_uid else { return Ok(()) };
        let owner = identity_in(fields, first, geteuid().as_raw())?.map(Arc::new);
        self.of_homes.write().insert(home, owner.clone());
        self.of_accounts.write().insert(account, owner);
        Ok(())
    }

    /// The owner of an account that has been looked up or opened.
    pub fn known(&self, account: AccountId) -> Owner {
        self.of_accounts.read().get(&account).cloned().flatten()
    }

    /// The owner that a lookup has given for exactly this home.
    pub(super) fn of_named_home(&self, home: &Path) -> Option<Owner> {
        self.of_homes.read().get(home).cloned()
    }

    /// Blocking.
    pub fn of_account(&self, account: AccountId) -> Result<Owner> {
        if !self.is_per_user() {
            return Ok(None);
        }
        if let Some(known) = self.of_accounts.read().get(&account) {
            return Ok(known.clone());
        }

        let note = self.notes.join(account.to_string());
        self.fs.revalidate(&note)?;
        let Some(noted) = read_owner(&*self.fs, &note)? else { return Ok(None) };
        Ok(self.of_accounts.write().entry(account).or_insert(Some(noted)).clone())
    }

    /// The file system for all of an account's own files.
    pub fn fs_of(self: &Arc<Self>, account: AccountId) -> Arc<dyn Fs> {
        let fs = Arc::clone(&self.fs);
        if !self.is_per_user() {
            return fs;
        }

        let owners = Arc::clone(self);
        Arc::new(IdentityFs::new(fs, move || owners.of_account(account)))
    }

    /// Brings the account's note up to date. Blocking.
    pub(in crate::accounts) fn record(&self, account: AccountId) -> Result<()> {
        if !self.is_per_user() {
            return Ok(());
        }

        let name = account.to_string();
        let owner = self.of_account(account)?;
        if read_owner(&*self.fs, &self.notes.join(&name))? == owner {
            return Ok(());
        }
        match owner {
            Some(identity) => write_owner(&*self.fs, &self.notes, &name, &identity),
            None => self.fs.unlink_auxiliary(&self.notes.join(name)),
        }
    }
}

/// Writes the uid, the gid and the other groups on one line.
pub(in crate::accounts) fn write_owner(
    fs: &dyn Fs,
    directory: &Path,
    name: &str,
    identity: &Identity,
) -> Result<()> {
    let ids = [&identity.uid, &identity.gid].into_iter().chain(&identity.groups).map(u32::to_string);
    write_note(fs, directory, name, &[&ids.collect::<Vec<_>>().join(" ")])
}

pub(in crate::accounts) fn read_owner(fs: &dyn Fs, note: &Path) -> Result<Owner> {
    let lines = read_note(fs, note)?;
    let Some(line) = lines.first() else { return Ok(None) };

    let ids: Option<Vec<u32>> = line.split(' ').map(|id| id.parse().ok()).collect();
    let Some([uid, gid, groups @ ..]) = ids.as_deref() else {
        return Err(Error::new("read the uid in", note, std::io::ErrorKind::InvalidData.into()));
    };
    Ok(Some(Arc::new(Identity { uid: *uid, gid: *gid, groups: groups.to_vec() })))
}
