//! The only place that builds a path inside an account or at the root of the mail.
//!
//! ```text
//! ROOT/.roost/spool/          messages on their way in
//! ROOT/.roost/volume          the volume's superblock
//! ROOT/.roost/ballast         room that is given up when the volume is full
//! ROOT/.roost/alternative     the alternative volume that mail was moved to last
//! ALTERNATIVE/.roost/site     whose that volume is
//! ROOT/.roost/stores/         whose the stores outside of homes are; the node names it
//! ROOT/.roost/renamed/        the account of each renamed user
//! ROOT/.roost/deleted/        when each deleted account was deleted, and which sites have not heard of it
//! HOME/Maildir/               the store (or HOME itself, where it is a Maildir)
//! HOME/mdbox/, HOME/sdbox/    the store, where it is one of these
//! HOME/mdbox.roost/           new mail beside an mdbox that Dovecot left; or sdbox.roost/
//! HOME/.roost/j/              journal segments
//! HOME/.roost/c/              checkpoints
//! HOME/.roost/p/              their pages, for other nodes
//! HOME/.roost/location        where the store lies, if `mail.location` named it
//! HOME/.roost/hold/           bytes that left their mailbox, until nobody can be reading them
//! ```

use std::path::{Path, PathBuf};

use nfs_compat::{Error, Fs, Result};

use crate::dovecot::{Kind, Layout, Location, names};
use crate::stated;

/// In a home: all that is ours alone.
const OURS: &str = ".roost";
/// In that: the note of [`stated`].
pub(crate) const LOCATION: &str = "location";

/// Paths of one account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    home: PathBuf,
    maildir: PathBuf,
    has_maildir: bool,
    stated: Option<Location>,
}

impl Home {
    /// Recognises an account at `home`: a Maildir in it, or a Maildir itself; else a place for a new one.
    pub fn recognise(fs: &dyn Fs, home: &Path) -> Result<Self> {
        let stated = stated::noted(fs, home, &home.join(OURS).join(LOCATION))?;
        // A Maildir++ is served itself, wherever it lies.
        if let Some(at) =
            stated.as_ref().filter(|at| (at.kind, at.layout) == (Kind::Maildir, Layout::MaildirPlusPlus))
        {
            return Ok(Self { home: home.to_owned(), maildir: at.root.clone(), has_maildir: true, stated });
        }
        let inner = home.join("Maildir");
        let is_inside = fs.exists(&inner)?;
        let itself = !is_inside && fs.exists(&home.join("cur"))?;
        let maildir = if itself { home.to_owned() } else { inner };
        Ok(Self { home: home.to_owned(), maildir, has_maildir: is_inside || itself, stated })
    }

    pub fn home(&self) -> &Path {
        &self.home
    }

    pub fn maildir(&self) -> &Path {
        &self.maildir
    }

    /// Whether it was there when the account was recognised.
    pub fn has_maildir(&self) -> bool {
        self.has_maildir
    }

    /// The store that the account began with, if the configuration named it.
    pub fn stated(&self) -> Option<&Location> {
        self.stated.as_ref()
    }

    /// Fails while that store is not there: its mail would be taken for removed, and new mail be written below the mount point.
    pub fn check_mounted(&self, fs: &dyn Fs) -> Result<()> {
        let Some(at) = &self.stated else { return Ok(()) };
        if !names(fs, &at.root)?.is_empty() {
            return Ok(());
        }
        let what = format!(
            "the store that the account began with is not there: mount its volume, or put it back. If it is gone on purpose, remove {}",
            self.ours().join(LOCATION).display()
        );
        Err(Error::new("open", &at.root, std::io::Error::other(what)))
    }

    pub fn journal(&self) -> PathBuf {
        Self::journal_in(&self.home)
    }

    /// The same without recognising the home first.
    pub fn journal_in(home: &Path) -> PathBuf {
        home.join(OURS).join("j")
    }

    /// Whether an owner has opened the account.
    pub fn has_journal(&self, fs: &dyn Fs) -> Result<bool> {
        match fs.read_dir(&self.journal()) {
            Err(error) if error.is_not_found() => Ok(false),
            segments => Ok(!segments?.is_empty()),
        }
    }

    pub fn checkpoints(&self) -> PathBuf {
        self.ours().join("c")
    }

    /// Where nodes leave the pages of a large account for each other ([`crate::index::packs`]).
    pub fn packs(&self) -> PathBuf {
        self.ours().join("p")
    }

    /// Says when every byte of the account was last found to be as it should be.
    pub fn sound(&self) -> PathBuf {
        self.ours().join("sound")
    }

    /// Says how far a verification has come that is not at its end.
    pub fn verifying(&self) -> PathBuf {
        self.ours().join("verifying")
    }

    /// What a former server called the messages ([`Guids`](crate::dovecot::Guids)).
    pub fn guids(&self) -> PathBuf {
        self.ours().join("guids")
    }

    pub fn hold(&self) -> PathBuf {
        self.ours().join("hold")
    }

    /// Where what cannot be read any more is put aside, never deleted.
    pub fn aside(&self) -> PathBuf {
        self.ours().join("aside")
    }

    pub fn ours(&self) -> PathBuf {
        self.home.join(OURS)
    }
}

/// Paths of a volume.
pub fn spool(root: &Path) -> PathBuf {
    root.join(".roost").join("spool")
}

pub fn ballast(root: &Path) -> PathBuf {
    root.join(".roost").join("ballast")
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

pub fn renamed(root: &Path) -> PathBuf {
    root.join(".roost").join("renamed")
}

pub fn deleted(root: &Path) -> PathBuf {
    root.join(".roost").join("deleted")
}
