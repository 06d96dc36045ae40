//! The mail volumes of a site whose nodes run in network namespaces, and which user has a home on which.
//!
//! The users take the volumes in turn. Those on the root have Roost's default home, and the user database names the
//! others. All nodes of a site see the same mounts.

use std::fs;
use std::path::{Path, PathBuf};

use testkit::process::chown_to_server;

use super::{Options, layout};
use crate::hosts::HostNumber;
use crate::hosts::disk::Disk;
use crate::lab::AUTOMOUNTED;
use crate::nemesis::Testbed;
use crate::server::{password, user};

/// How many volumes a site has, if it has several.
pub(crate) const VOLUMES: usize = 3;
const ROOT_BYTES: u64 = 2 << 30;
const FURTHER_BYTES: u64 = 1 << 30;

/// Where the users have their homes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Homes {
    OnRoot,
    Spread,
    /// Each home is an NFS mount of its own, made by autofs.
    Automounted,
}

impl Homes {
    /// A file server has one volume.
    pub(super) fn of(options: &Options) -> Self {
        let has_disks = matches!(options.testbed(), Testbed::Hosts | Testbed::Sites);
        if has_disks || options.homes == Self::Automounted { options.homes } else { Self::OnRoot }
    }

    fn volumes(self) -> usize {
        match self {
            Self::OnRoot | Self::Automounted => 1,
            Self::Spread => VOLUMES,
        }
    }

    /// Creates and mounts a site's volumes, in the order of their numbers.
    pub(super) fn make_disks(self, dir: &Path, site: HostNumber) -> anyhow::Result<Vec<Disk>> {
        (0..self.volumes()).map(|number| Volume { site, number }.make_disk(dir)).collect()
    }

    pub(super) fn home(self, dir: &Path, site: HostNumber, account: usize) -> PathBuf {
        if self == Self::Automounted {
            return format!("{AUTOMOUNTED}/user{account}").into();
        }

        let volume = Volume { site, number: account % self.volumes() };
        volume.path(dir).join(format!("example.org/user{account}"))
    }

    /// The keys of `[node]` that the manual asks for with such homes.
    pub(super) fn sandbox_keys(self) -> String {
        match self {
            Self::OnRoot | Self::Spread => String::new(),
            Self::Automounted => format!("sandbox = true\nsandbox_paths = [\"{AUTOMOUNTED}\"]\n"),
        }
    }

    /// A site's user database, with the first `count` users.
    pub(super) fn passwd_file(self, dir: &Path, site: HostNumber, count: usize) -> String {
        let mut text = String::new();
        for account in 0..count {
            let is_on_root = self != Self::Automounted && account.is_multiple_of(self.volumes());
            let home = if is_on_root { PathBuf::new() } else { self.home(dir, site, account) };
            text += &format!("{}:{{PLAIN}}{}::::{}::\n", user(account), password(account), home.display());
        }
        text
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Volume {
    pub(crate) site: HostNumber,
    /// The root is 0.
    pub(crate) number: usize,
}

impl Volume {
    /// No volume's path is a part of another's, so a text that contains one names that volume.
    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        match self.number {
            0 => layout::mail(dir, self.site),
            number => dir.join(format!("homes{number}-{}", layout::letter(self.site))),
        }
    }

    pub(super) fn has_home_of(self, account: usize) -> bool {
        account % VOLUMES == self.number
    }

    fn make_disk(self, dir: &Path) -> anyhow::Result<Disk> {
        // The server may write in the bare mount point too, so only its own checks keep mail out of there.
        let path = self.path(dir);
        fs::create_dir(&path)?;
        chown_to_server(&path)?;

        let bytes = if self.number == 0 { ROOT_BYTES } else { FURTHER_BYTES };
        let disk = Disk::make(&path.with_extension("img"), &path, bytes)?;
        chown_to_server(&path)?;
        Ok(disk)
    }
}
