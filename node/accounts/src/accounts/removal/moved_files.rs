//! Shows the files that a deletion has set aside under their former paths, because an account's notes and links name those.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use nfs_compat::{DirEntry, Error, File, Fs, Metadata, Result, Space};

use crate::accounts::homes::files::{is_store_name, names};

/// It ends a cycle of links.
const LINKS_MAX: usize = 8;

/// A directory with the files that were taken from another.
pub(super) struct Bin {
    pub(super) origin: PathBuf,
    pub(super) place: PathBuf,
}

/// Read-only. A store that has since appeared in a former place is hidden, because it is the next user's.
pub(super) struct MovedFiles {
    fs: Arc<dyn Fs>,
    /// Each with its names. A deeper origin comes first.
    bins: Vec<(Bin, HashSet<String>)>,
}

impl MovedFiles {
    pub(super) fn new(fs: Arc<dyn Fs>, mut bins: Vec<Bin>) -> Result<Self> {
        bins.sort_by_key(|bin| std::cmp::Reverse(bin.origin.components().count()));

        let mut listed = Vec::new();
        for bin in bins {
            let names: HashSet<String> = names(&*fs, &bin.place)?.into_iter().collect();
            if !names.is_empty() {
                listed.push((bin, names));
            }
        }
        Ok(Self { fs, bins: listed })
    }

    /// Where a path is now, if the deletion has taken it.
    fn moved(&self, path: &Path) -> Option<PathBuf> {
        let find = |is_taken: &dyn Fn(&HashSet<String>, &str) -> bool| {
            self.bins.iter().find_map(|(bin, names)| {
                let below = path.strip_prefix(&bin.origin).ok()?;
                let is_inside =
                    below.iter().next().is_none_or(|name| is_taken(names, &name.to_string_lossy()));
                is_inside.then(|| bin.place.iter().chain(below).collect())
            })
        };
        find(&|names, name| names.contains(name)).or_else(|| find(&|_, name| is_store_name(name)))
    }

    /// Follows the links among the moved files, because their targets may have moved too.
    fn real(&self, path: &Path) -> PathBuf {
        let mut former = PathBuf::new();
        for level in path {
            former.push(level);
            for _ in 0..LINKS_MAX {
                let Some(target) = self.moved(&former).and_then(|link| self.fs.read_link(&link).ok()) else {
                    break;
                };
                former = former.with_file_name(target);
            }
        }
        self.moved(&former).unwrap_or(former)
    }
}

macro_rules! reading {
    ($($method:ident -> $result:ty;)*) => {
        $(fn $method(&self, path: &Path) -> Result<$result> {
            self.fs.$method(&self.real(path))
        })*
    };
}

macro_rules! refusing {
    ($($method:ident($($other:ty)?) -> $result:ty;)*) => {
        $(fn $method(&self, path: &Path $(, _: $other)?) -> Result<$result> {
            Err(Error::new("change", path, std::io::ErrorKind::ReadOnlyFilesystem.into()))
        })*
    };
}

impl Fs for MovedFiles {
    reading! {
        open -> Box<dyn File>;
        read_dir -> Vec<DirEntry>;
        metadata -> Metadata;
        fresh_dir_metadata -> Metadata;
        space -> Space;
        revalidate -> ();
    }

    refusing! {
        open_write() -> Box<dyn File>;
        create() -> Box<dyn File>;
        link(&Path) -> ();
        rename(&Path) -> ();
        unlink() -> ();
        create_dir() -> ();
        remove_dir() -> ();
        sync_dir() -> ();
        set_modified(SystemTime) -> ();
    }
}
