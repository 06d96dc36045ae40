//! An opened destination: its marker, its accounts, and the notes that ask for an account's repair.

use std::collections::BTreeSet;
use std::sync::Arc;

use nfs_compat::IfPresent as _;
use store::transform::Encoding;

use crate::cipher::Cipher;
use crate::names::{ACCOUNTS, Files};
use crate::{AccountKey, Error, FileTree, Result};

const MARKER: &str = "roost-backup";
const MARKER_BYTES_MAX: usize = 4096;
const FORMAT: u32 = 1;
const REPAIR: &str = "repair";

/// What to do with a destination that has no marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfMissing {
    Create,
    /// The site has used the destination before, so its volume is probably not mounted.
    Fail,
}

/// The backups of one site. A clone is cheap, and nothing about the files is cached.
#[derive(Clone)]
pub struct Repository {
    pub(crate) tree: Arc<dyn FileTree>,
    pub(crate) cipher: Arc<Cipher>,
    /// The site that writes through this value.
    writer: Option<Arc<str>>,
}

impl Repository {
    /// Opens any site's backups for reading. That works without a sound marker, if there are accounts.
    pub fn open(tree: Arc<dyn FileTree>, encoding: Encoding) -> Result<Self> {
        let repository = Self { tree, cipher: Arc::new(Cipher::new(encoding)?), writer: None };
        match repository.site() {
            Ok(_) | Err(Error::Damaged(_)) => Ok(repository),
            Err(Error::NoMarker(_)) if !repository.tree.list(ACCOUNTS)?.directories.is_empty() => {
                Ok(repository)
            }
            Err(error) => Err(error),
        }
    }

    /// Opens the backups of `site` for all operations.
    pub fn open_for_writing(
        tree: Arc<dyn FileTree>,
        encoding: Encoding,
        site: &str,
        if_missing: IfMissing,
    ) -> Result<Self> {
        let repository = Self { tree, cipher: Arc::new(Cipher::new(encoding)?), writer: Some(site.into()) };
        if if_missing == IfMissing::Create && matches!(repository.site(), Err(Error::NoMarker(_))) {
            repository.tree.create_directory("")?;
            repository.tree.write("", MARKER, format!("format {FORMAT}\nsite {site}\n").into_bytes())?;
        }

        repository.require_writable()?;
        Ok(repository)
    }

    /// The directory or URL.
    pub fn address(&self) -> String {
        self.tree.address()
    }

    /// Reads from the marker which site writes here.
    pub fn site(&self) -> Result<String> {
        let bytes = self.tree.read(MARKER, 0, MARKER_BYTES_MAX).if_present()?;
        let bytes = bytes.ok_or_else(|| Error::NoMarker(self.address()))?;
        let text = String::from_utf8(bytes).unwrap_or_default();
        let field =
            |name| text.split_inclusive('\n').find_map(|line| line.strip_prefix(name)?.strip_suffix('\n'));

        match (field("format ").and_then(|format| format.parse().ok()), field("site ")) {
            (Some(FORMAT), Some(site)) => Ok(site.to_owned()),
            (Some(format), _) if format > FORMAT => Err(Error::Newer(format)),
            _ => Err(Error::Damaged(MARKER.to_owned())),
        }
    }

    /// Each change starts with this, because the volume can be unmounted or exchanged at any time.
    pub(crate) fn require_writable(&self) -> Result<()> {
        let writer = self.writer.as_deref().ok_or(Error::ReadOnly)?;
        let site = self.site()?;
        if site != writer {
            return Err(Error::OtherSite { address: self.address(), site });
        }
        self.cipher.require_private_key()
    }

    /// The accounts that have files, in order. One whose first backup has not finished has no [`Self::backups`].
    pub fn accounts(&self) -> Result<Vec<AccountKey>> {
        let mut accounts = BTreeSet::new();
        for shard in self.tree.list(ACCOUNTS)?.directories {
            let names = self.tree.list(&format!("{ACCOUNTS}/{shard}"))?.directories;
            accounts.extend(names.iter().filter_map(|name| AccountKey::parse(name)));
        }
        Ok(accounts.into_iter().collect())
    }

    pub(crate) fn files(&self, directory: &str) -> Result<Files> {
        Ok(Files::of(directory, &self.tree.list(directory)?))
    }

    /// The accounts in which a check or prune has found damage. A run must save them even if they have not changed.
    pub fn accounts_to_repair(&self) -> Result<BTreeSet<AccountKey>> {
        Ok(self.tree.list(REPAIR)?.files.iter().filter_map(|(name, _)| AccountKey::parse(name)).collect())
    }

    pub(crate) fn needs_repair(&self, account: AccountKey) -> Result<bool> {
        Ok(self.tree.read(&format!("{REPAIR}/{account}"), 0, 1).if_present()?.is_some())
    }

    /// Does nothing if the backups were opened only for reading.
    pub(crate) fn request_repair(&self, account: AccountKey) -> Result<()> {
        if self.writer.is_none() || self.needs_repair(account)? {
            return Ok(());
        }
        self.require_writable()?;
        self.tree.create_directory(REPAIR)?;
        Ok(self.tree.write(REPAIR, &account.to_string(), b"\n".to_vec())?)
    }

    pub(crate) fn end_repair(&self, account: AccountKey) -> Result<()> {
        Ok(self.tree.remove(REPAIR, &[account.to_string()])?)
    }
}
