//! Defines the paths inside an account's home and under the mail root.
//!
//! ```text
//! ROOT/.roost/spool/          incoming messages
//! ROOT/.roost/volume          the volume's superblock
//! ROOT/.roost/ballast         reserved space, released when the volume is full
//! ROOT/.roost/alternative     the alternative volume that mail was last moved to
//! ALTERNATIVE/.roost/site     the site that owns the alternative volume
//! ROOT/.roost/volumes/        the other volumes with homes (path built by the node)
//! ROOT/.roost/moves/          the moves between volumes that are not finished (likewise)
//! ROOT/.roost/stores/         accounts' claims on places outside their homes
//! ROOT/.roost/owners/         the uid of each account that has its own (path built by the node)
//! ROOT/.roost/bucket/         the token of the site's claim to its objects
//! ROOT/.roost/catalog/        the account catalog
//! ROOT/.roost/renamed/        the renames of release 0.2.0, until they are imported; likewise deleted/
//! ROOT/.roost/holds/          a copy of each legal hold
//! ROOT/.roost/removals/       the progress of deletions
//! ROOT/.roost/transfers/      mail on its way from a deleted account to another
//! ROOT/.roost/aside/          files of deleted accounts that are kept
//! HOME/Maildir/               a Maildir store (or HOME itself, if that is a Maildir)
//! HOME/Maildir.roost/         the Maildir of a converted account whose adopted dbox is named Maildir
//! HOME/mdbox/, HOME/sdbox/    an mdbox or sdbox store
//! HOME/mdbox.roost/           new mail next to an adopted mdbox; likewise sdbox.roost/
//! HOME/objects/               the subscriptions and markers of an account in object storage
//! HOME/.roost/account         a copy of the catalog entry (path built by `catalog`)
//! HOME/.roost/converted       the marker of an account that has changed its format
//! HOME/.roost/j/              journal segments
//! HOME/.roost/c/              checkpoints
//! HOME/.roost/p/              checkpoint pages for other nodes
//! HOME/.roost/location        the store's location, if set by `mail.location`
//! HOME/.roost/retaken         the UIDs of an adopted dbox up to which later mail was copied
//! HOME/.roost/scanned         the directory times and the sweep's schedule, for the next owner
//! HOME/.roost/hold/           removed bodies, kept until no reader can be using them
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::{Error, Fs, Result};

use crate::bucket::Bucket;
use crate::dovecot::{Layout, Location, MboxStore, ScriptPaths, StoreKind, names};
use crate::format::maildir::{NameEscape, Tree};
use crate::location;
use crate::transform::Encoding;

/// Roost's private directory in a home.
const STATE_DIRECTORY: &str = ".roost";
/// The location file in Roost's private directory. See [`location`].
pub(crate) const LOCATION: &str = "location";

/// The settings with which an account's store is opened.
#[derive(Clone, Default)]
pub struct StorageOptions {
    pub encoding: Encoding,
    /// The account's part of the site's bucket.
    pub bucket: Option<Arc<dyn Bucket>>,
    /// The account's generation in the catalog. All generations share that part of the bucket.
    pub generation: u64,
    /// Whether a new account keeps its messages in the bucket.
    pub prefers_objects: bool,
    pub mbox: Option<MboxStore>,
    pub name_escape: NameEscape,
    /// The file in which Dovecot has kept the account's METADATA.
    pub attributes: Option<PathBuf>,
    pub prepared: Option<crate::prepared::PreparedFile>,
}

/// Paths of one account.
#[derive(Clone)]
pub struct Home {
    pub storage: StorageOptions,
    home: PathBuf,
    maildir: PathBuf,
    has_maildir: bool,
    configured: Option<Location>,
    scripts: Option<ScriptPaths>,
}

impl Home {
    /// Detects the layout of `home`, which may contain a Maildir, be one itself, or have none yet.
    pub fn recognise(fs: &dyn Fs, home: &Path) -> Result<Self> {
        let configured = location::read_location(fs, home, &home.join(STATE_DIRECTORY).join(LOCATION))?;
        Self::with_store(fs, home, configured)
    }

    /// Like [`Self::recognise`], as if the home had recorded this store.
    pub(crate) fn with_store(fs: &dyn Fs, home: &Path, configured: Option<Location>) -> Result<Self> {
        // A Maildir++ is served directly, wherever it is.
        if let Some(at) = configured
            .as_ref()
            .filter(|at| (at.kind, at.layout) == (StoreKind::Maildir, Layout::MaildirPlusPlus))
        {
            return Ok(Self {
                home: home.to_owned(),
                maildir: at.root.clone(),
                has_maildir: true,
                scripts: None,
                storage: StorageOptions::default(),
                configured,
            });
        }

        let mut inner = home.join("Maildir");
        // A store that has this name but no INBOX at its root is only read, and new mail goes beside it.
        if let Some(at) = configured.as_ref().filter(|at| at.root == inner)
            && !fs.exists(&inner.join("cur"))?
            && (at.kind != StoreKind::Maildir
                || names(fs, &inner)?.iter().any(|name| name.eq_ignore_ascii_case("INBOX")))
        {
            inner.set_extension("roost");
        }
        let is_inside = fs.exists(&inner)?;
        let itself = !is_inside && fs.exists(&home.join("cur"))?;
        let maildir = if itself { home.to_owned() } else { inner };
        Ok(Self {
            home: home.to_owned(),
            maildir,
            has_maildir: is_inside || itself,
            scripts: None,
            storage: StorageOptions::default(),
            configured,
        })
    }

    /// Names other places than the default ones for the previous server's Sieve scripts.
    pub fn with_scripts(self, scripts: Option<ScriptPaths>) -> Self {
        Self { scripts, ..self }
    }

    pub fn with_storage(self, storage: StorageOptions) -> Self {
        Self { storage, ..self }
    }

    pub fn scripts(&self) -> ScriptPaths {
        self.scripts.clone().unwrap_or_else(|| ScriptPaths::in_home(&self.home))
    }

    pub fn home(&self) -> &Path {
        &self.home
    }

    pub fn maildir(&self) -> &Path {
        &self.maildir
    }

    pub fn tree(&self) -> Tree<'_> {
        Tree { root: &self.maildir, escape: self.storage.name_escape }
    }

    /// True if the Maildir existed when the layout was detected.
    pub fn has_maildir(&self) -> bool {
        self.has_maildir
    }

    /// The account's original store, if `mail.location` specified it.
    pub fn configured_store(&self) -> Option<&Location> {
        self.configured.as_ref()
    }

    /// Fails if the configured store is missing or empty. Otherwise its mail would be treated as removed, and
    /// new mail would be written under the bare mount point.
    pub fn check_mounted(&self, fs: &dyn Fs) -> Result<()> {
        let Some(at) = &self.configured else { return Ok(()) };
        if !names(fs, &at.root)?.is_empty() {
            return Ok(());
        }
        let what = format!(
            "the account's adopted store is missing: mount its volume, or restore it. If it was \
             deleted on purpose, remove {}",
            self.roost_dir().join(LOCATION).display()
        );
        Err(Error::new("open", &at.root, std::io::Error::other(what)))
    }

    pub fn journal(&self) -> PathBuf {
        Self::journal_in(&self.home)
    }

    /// Returns the journal directory without detecting the home's layout.
    pub fn journal_in(home: &Path) -> PathBuf {
        home.join(STATE_DIRECTORY).join("j")
    }

    /// Uploads and thread ids.
    pub fn jmap_in(home: &Path) -> PathBuf {
        home.join(STATE_DIRECTORY).join("jmap")
    }

    /// True if an owner has ever opened the account.
    pub fn has_journal(&self, fs: &dyn Fs) -> Result<bool> {
        match fs.read_dir(&self.journal()) {
            Err(error) if error.is_not_found() => Ok(false),
            segments => Ok(!segments?.is_empty()),
        }
    }

    pub fn checkpoints(&self) -> PathBuf {
        self.roost_dir().join("c")
    }

    /// The directory through which nodes share the pages of a large account ([`crate::index::packs`]).
    pub fn packs(&self) -> PathBuf {
        self.roost_dir().join("p")
    }

    /// The file that records when the account last passed a full verification.
    pub fn last_verified(&self) -> PathBuf {
        self.roost_dir().join("sound")
    }

    /// The file that records the progress of an unfinished verification.
    pub fn verify_progress(&self) -> PathBuf {
        self.roost_dir().join("verifying")
    }

    /// The directory of legacy message GUIDs ([`Guids`](crate::dovecot::Guids)).
    pub fn guids(&self) -> PathBuf {
        self.roost_dir().join("guids")
    }

    pub fn hold(&self) -> PathBuf {
        self.roost_dir().join("hold")
    }

    /// The directory to which unreadable files are moved. They are never deleted.
    pub fn quarantine(&self) -> PathBuf {
        self.roost_dir().join("aside")
    }

    pub fn roost_dir(&self) -> PathBuf {
        self.home.join(STATE_DIRECTORY)
    }
}

/// The spool directory of the volume at `root`.
pub fn spool(root: &Path) -> PathBuf {
    root.join(".roost").join("spool")
}

pub fn alternative_used(root: &Path) -> PathBuf {
    root.join(".roost").join("alternative")
}

pub fn alternative_mark(alternative: &Path) -> PathBuf {
    alternative.join(".roost").join("site")
}

pub fn superblock(root: &Path) -> PathBuf {
    root.join(".roost").join("volume")
}

pub fn catalog(root: &Path) -> PathBuf {
    root.join(".roost").join("catalog")
}

/// The directory that lists with whom each account shares mailboxes.
pub fn shares(root: &Path) -> PathBuf {
    root.join(".roost").join("shares")
}

/// The directory that lists what each account uses.
pub fn usage(root: &Path) -> PathBuf {
    root.join(".roost").join("usage")
}

/// Where release 0.2.0 recorded the users whom no user database can list.
pub fn recorded_users(root: &Path) -> PathBuf {
    root.join(".roost").join("users")
}

pub fn renamed(root: &Path) -> PathBuf {
    root.join(".roost").join("renamed")
}

pub fn deleted(root: &Path) -> PathBuf {
    root.join(".roost").join("deleted")
}

pub fn unsent_objects(root: &Path) -> PathBuf {
    root.join(".roost").join("unsent-objects")
}

pub fn claims(root: &Path) -> PathBuf {
    root.join(".roost").join("stores")
}

pub fn holds(root: &Path) -> PathBuf {
    root.join(".roost").join("holds")
}

pub fn prepared(root: &Path) -> PathBuf {
    root.join(".roost").join("prepared")
}

pub fn removals(root: &Path) -> PathBuf {
    root.join(".roost").join("removals")
}

pub fn transfers(root: &Path) -> PathBuf {
    root.join(".roost").join("transfers")
}

pub fn aside(root: &Path) -> PathBuf {
    root.join(".roost").join("aside")
}
