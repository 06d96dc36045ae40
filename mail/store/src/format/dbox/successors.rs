//! Finds the objects that replaced those which the journal names.
//!
//! A conversion uploads each message anew and deletes its old object. If the volume is then restored from an earlier
//! backup, the journal names the deleted objects, and no record names the only copies.
//!
//! Invariants:
//! - A successor has the entry id and the size of its message, and is newer than the named object. An older one could
//!   be an uncommitted upload of another message.
//! - An object that could hold a message whose body is missing is not deleted.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use model::{EntryId, Epoch};
use nfs_compat::{File, Result};

use super::objects::{PREFIX, parse_name};
use super::{BaseTarget, Dbox, Reference};
use crate::dovecot::{BodyExtent, dbox};
use crate::format::found;

/// The name of the newest object of each entry.
pub(super) struct NewestObjects(HashMap<EntryId, String>);

impl NewestObjects {
    fn of(mut listing: Vec<(String, u64)>) -> Self {
        listing.sort_by_cached_key(|(name, _)| upload_order(name));
        Self(listing.into_iter().filter_map(|(name, _)| Some((entry_of_object(&name)?, name))).collect())
    }

    /// A copy shares the object of its original, so that one's successor serves too.
    fn successor(&self, reference: &Reference, base: &str) -> Option<&String> {
        let named = reference.extent.file.strip_prefix(PREFIX)?;
        let entries = entry_of_base(base).into_iter().chain(entry_of_object(named));
        entries.filter_map(|entry| self.0.get(&entry)).find(|name| upload_order(name) > upload_order(named))
    }
}

/// An open object, and the position of its message.
pub(super) struct OpenObject {
    pub(super) file: Arc<dyn File>,
    pub(super) extent: BodyExtent,
}

/// What is known of the needed messages whose bodies are missing.
#[derive(Default)]
pub(super) struct MissingBodies {
    entries: HashSet<EntryId>,
    sizes: HashSet<u64>,
}

impl Dbox {
    pub(super) fn open_successor(
        &self,
        reference: &Reference,
        base: &str,
        use_cache: bool,
    ) -> Result<Option<OpenObject>> {
        if self.newest_objects.lock().is_none() {
            let listing = self.bucket()?.list()?;
            *self.newest_objects.lock() = Some(NewestObjects::of(listing));
        }

        let Some(name) = self.known_successor(reference, base) else { return Ok(None) };
        Ok(self
            .open_unnamed(&name, use_cache)?
            .filter(|object| object.extent.plain == reference.extent.plain))
    }

    /// Sends no request, so it knows a successor only after some object was missed.
    pub(super) fn known_successor(&self, reference: &Reference, base: &str) -> Option<String> {
        self.newest_objects.lock().as_ref()?.successor(reference, base).cloned()
    }

    pub(super) fn missing_bodies(
        &self,
        needed: &[Arc<str>],
        listing: &[(String, u64)],
    ) -> Result<MissingBodies> {
        let names: HashSet<&str> = listing.iter().map(|(name, _)| name.as_str()).collect();
        let uploaded: HashSet<EntryId> = names.iter().copied().filter_map(entry_of_object).collect();

        let mut missing = MissingBodies::default();
        for base in needed {
            let Some(entry) = entry_of_base(base) else { continue };
            let target = self.resolve(base);
            if let BaseTarget::Object(_, reference) = &target
                && !names.contains(&reference.extent.file[PREFIX.len()..])
            {
                missing.entries.insert(entry);
                missing.sizes.insert(reference.extent.plain);
            }
            if let BaseTarget::Written(_, reference) = &target
                && uploaded.contains(&entry)
                && !found(self.open_record(reference))?
            {
                missing.entries.insert(entry);
            }
            // A site that was reset still waits for the body.
            if matches!(target, BaseTarget::Standalone)
                && uploaded.contains(&entry)
                && !found(self.open_standalone(base))?
            {
                missing.entries.insert(entry);
            }
        }
        Ok(missing)
    }

    /// The object of a copy has another entry id, and only its size gives it away.
    pub(super) fn may_be_last_copy(&self, name: &str, missing: &MissingBodies) -> Result<bool> {
        if entry_of_object(name).is_some_and(|entry| missing.entries.contains(&entry)) {
            return Ok(true);
        }
        if missing.sizes.is_empty() {
            return Ok(false);
        }
        Ok(self.open_unnamed(name, true)?.is_some_and(|object| missing.sizes.contains(&object.extent.plain)))
    }

    /// Returns `None` if the object holds no message.
    fn open_unnamed(&self, name: &str, use_cache: bool) -> Result<Option<OpenObject>> {
        let file: Arc<dyn File> = self.bucket()?.open(name, use_cache)?.into();
        let Some(record) = dbox::messages(&*file, name)?.pop() else { return Ok(None) };

        let extent = BodyExtent {
            file: format!("{PREFIX}{name}").into(),
            is_alternative: false,
            offset: record.body,
            stored: record.size,
            plain: record.metadata.plain_size.unwrap_or(record.size),
            attachments: Vec::new(),
        };
        Ok(Some(OpenObject { file, extent }))
    }
}

fn entry_of_base(base: &str) -> Option<EntryId> {
    EntryId::parse_hex(base.split(' ').nth(1)?)
}

fn entry_of_object(name: &str) -> Option<EntryId> {
    EntryId::parse_hex(name.split('-').nth(2)?)
}

/// The epoch, second and microsecond of an upload.
fn upload_order(name: &str) -> Option<(Epoch, u32, u32)> {
    let (epoch, second) = parse_name(name)?;
    Some((epoch, second, name.rsplit('-').next()?.parse().ok()?))
}
