//! The parts of a [conversion](crate::format::convert) that concern a dbox.

use std::collections::HashSet;
use std::sync::Arc;

use nfs_compat::{Result, publish};

use super::writer::FileHeader;
use super::{BaseTarget, Dbox, STANDALONE_PREFIX, STORAGE};
use crate::destroy;
use crate::format::convert::{FormerStores, remove_metadata};
use crate::format::{BodyStore, found};

impl Dbox {
    pub(in crate::format) fn with_former(mut self, former: Option<Arc<FormerStores>>) -> Self {
        self.adopted.former = former;
        self
    }

    pub(in crate::format) fn can_resolve(&self, base: &str) -> bool {
        !matches!(self.resolve(base), BaseTarget::Elsewhere)
    }

    pub fn is_object(&self, base: &str) -> bool {
        matches!(self.resolve(base), BaseTarget::Object(..))
    }

    /// The number of this store's file that holds the body.
    pub fn file_number(&self, base: &str) -> Option<u32> {
        if let BaseTarget::Written(number, _) = self.resolve(base) { Some(number) } else { None }
    }

    /// Deletes the objects that no base in `needed` names, without waiting for readers.
    pub fn remove_unused_objects(&self, needed: &[Arc<str>]) -> Result<()> {
        self.collect_objects(needed, &|_| true, usize::MAX).map(drop)
    }

    /// Deletes the files that no base in `needed` names, without waiting for readers.
    pub fn remove_unused_files(&self, needed: &[Arc<str>], now_unix_s: i64) -> Result<()> {
        self.close_read_files();
        self.writer.lock().end_file();
        let numbers: HashSet<u32> = needed.iter().filter_map(|base| self.file_number(base)).collect();
        let own = self.writer.lock().epoch();

        for tier in self.tiers.all()? {
            for name in self.tiers.names(&tier)? {
                let path = tier.directory.join(&name);
                // A standalone file has no epoch. It goes into the hold, where a later owner still finds it.
                if name.starts_with(STANDALONE_PREFIX) && needed.is_empty() {
                    self.hold.move_in(&path, &name, now_unix_s)?;
                }

                let Some(number) = self.number_of(&name).filter(|number| !numbers.contains(number)) else {
                    continue;
                };
                if FileHeader::read(&*self.fs.open(&path)?)?.is_none_or(|header| header.epoch > own) {
                    continue;
                }

                if i64::from(number) < now_unix_s || needed.is_empty() {
                    found(destroy::unlink_released(&*self.fs, &path))?;
                } else {
                    // An empty file keeps a number reserved that the clock has not passed.
                    publish(&*self.fs, &tier.directory, &name, b"")?;
                }
            }
            found(self.fs.sync_dir(&tier.directory))?;
        }
        Ok(())
    }

    /// Removes the store's directories if they hold no messages.
    pub(in crate::format) fn remove_directories(&self) -> Result<()> {
        // This directory belongs to Dovecot.
        if self.fs.exists(&self.root.join("mailboxes"))? {
            return Ok(());
        }
        let storage = self.root.join(STORAGE);
        for path in crate::dovecot::names(&*self.fs, &storage)?.iter().map(|name| storage.join(name)) {
            if self.fs.metadata(&path)?.length == 0 {
                destroy::unlink_released(&*self.fs, &path)?;
            }
        }
        if found(self.fs.remove_dir(&storage)).is_ok() {
            remove_metadata(&*self.fs, &self.root)
        } else {
            Ok(())
        }
    }
}
