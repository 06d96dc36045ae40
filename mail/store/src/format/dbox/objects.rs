//! Bodies in object storage. Each object is a dbox file with one message, named
//! `EPOCH-SECOND-ENTRY-gGENERATION-MICROSECOND`. Earlier releases wrote no generation, and skip it.
//!
//! Invariants:
//! - An upload has finished before the record that names it is written.
//! - An object is never changed. Its name has the owner's epoch, so a stale owner overwrites nothing (L-FN1).
//! - An owner deletes only objects of its own or an earlier epoch or generation that no live or retained message
//!   names. It keeps those that may be the [last copy](super::successors) of such a message.
//! - No account recovers an object of an earlier generation, which is a deleted user's mail.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use model::Epoch;
use nfs_compat::{Error, Result};

use super::successors::OpenObject;
use super::writer::{AppendSource, FileHeader, changed};
use super::{Dbox, NewBody, Reference};
use crate::body::Body;
use crate::bucket::{Bucket, Upload};
use crate::dovecot::dbox::header;
use crate::format::{Examined, examine, missing};

/// Precedes the name of an object in a base.
pub(super) const PREFIX: &str = "object:";
/// A batch waits for its uploads once they reach this number or size.
const UPLOADS_MAX: usize = 64;
const UPLOAD_BYTES_MAX: usize = 16 << 20;

/// Returns the epoch and the creation time of an object that Roost wrote.
pub(super) fn parse_name(name: &str) -> Option<(Epoch, u32)> {
    let mut parts = name.split('-');
    Some((Epoch::parse_hex(parts.next()?)?, parts.next()?.parse().ok()?))
}

/// Whether the object belongs to an account that was deleted before `generation` began. A generation is the time of
/// that deletion in UNIX microseconds, so the time of the upload decides for an object that names none.
pub fn is_deleted_object(name: &str, generation: u64) -> bool {
    let named = name.split('-').nth(3).and_then(|part| part.strip_prefix('g')?.parse::<u64>().ok());
    match (named, parse_name(name)) {
        (Some(named), _) => named < generation,
        (None, Some((_, created_unix_s))) => u64::from(created_unix_s) < generation / 1_000_000,
        (None, None) => false,
    }
}

/// The uploads of the current batch, which run concurrently.
#[derive(Default)]
pub(super) struct PendingUploads {
    running: Vec<Upload>,
    bytes: usize,
    /// Kept until the commit, which it must fail.
    failure: Option<Error>,
    has_directory: bool,
}

impl PendingUploads {
    fn wait(&mut self) {
        self.bytes = 0;
        for upload in self.running.drain(..) {
            if let Err(error) = upload() {
                self.failure = Some(error);
                break;
            }
        }
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        self.wait();
        match self.failure.take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

impl Dbox {
    pub(super) fn bucket(&self) -> Result<&dyn Bucket> {
        let unset = || io::Error::new(io::ErrorKind::NotConnected, "mail.objects.url is not set");
        self.bucket.as_deref().ok_or_else(|| Error::new("use object storage for", &self.root, unset()))
    }

    /// Starts the upload of a body. Returns its file name for the base, and its offset.
    pub(super) fn upload(
        &self,
        new: &NewBody,
        (source, size): (&AppendSource<'_>, u64),
        metadata: &[u8],
        now_unix_s: u32,
    ) -> Result<(String, u64)> {
        let mut uploads = self.uploads.lock();
        if uploads.running.len() >= UPLOADS_MAX || uploads.bytes >= UPLOAD_BYTES_MAX {
            uploads.wait();
        }

        // The directory tells later owners the account's format.
        if !uploads.has_directory {
            self.fs.create_dir_all(&self.root)?;
            uploads.has_directory = true;
        }

        let mut object = (FileHeader { created_unix_s: now_unix_s, epoch: new.epoch, purged: 0 }.line()
            + &header(size))
            .into_bytes();
        let offset = object.len() as u64;
        object.reserve(size as usize + metadata.len());
        while let piece = source.read(object.len() as u64 - offset)?
            && !piece.is_empty()
        {
            object.extend_from_slice(&piece);
        }
        if object.len() as u64 != offset + size {
            return Err(changed(&self.root));
        }
        object.extend_from_slice(metadata);

        // An imported or converted entry can be uploaded twice in one second.
        let microsecond = new.unix_us % 1_000_000;
        let name = format!("{}-{now_unix_s}-{}-g{}-{microsecond:06}", new.epoch, new.entry, self.generation);
        uploads.bytes += object.len();
        uploads.running.push(self.bucket()?.put(&name, object)?);
        Ok((format!("{PREFIX}{name}"), offset))
    }

    pub(super) fn open_object(
        &self,
        reference: &Reference,
        base: &str,
        use_cache: bool,
    ) -> Result<(Body, OpenObject)> {
        let object = match self.bucket()?.open(&reference.extent.file[PREFIX.len()..], use_cache) {
            Err(error) if error.is_not_found() => {
                self.open_successor(reference, base, use_cache)?.ok_or(error)?
            }
            file => OpenObject { file: file?.into(), extent: reference.extent.clone() },
        };

        let OpenObject { file, extent } = &object;
        if file.metadata()?.length < extent.offset + extent.stored {
            return Err(missing("find the end of the message in", file.path()));
        }
        Ok((self.decode(Arc::clone(file), extent.offset, extent, reference.is_wire)?, object))
    }

    /// Reads the object from the bucket, because a cached copy would hide its loss.
    pub(super) fn examine_object(&self, reference: &Reference, base: &str) -> Result<Examined> {
        match self.open_object(reference, base, false) {
            Ok((body, object)) => examine(&body, 0).and_then(|found| {
                Ok(Examined { internal_date: Self::received(&*object.file, &object.extent)?, ..found })
            }),
            Err(error) => examine(&self.or_standalone(Err(error), base)?, 0),
        }
    }

    /// Deletes up to `limit` objects that no base in `needed` names. Returns their size, and whether none remain.
    pub(super) fn collect_objects(
        &self,
        needed: &[Arc<str>],
        is_old: &dyn Fn(u32) -> bool,
        limit: usize,
    ) -> Result<(u64, bool)> {
        let Some(bucket) = &self.bucket else { return Ok((0, true)) };
        let named: HashSet<Arc<str>> =
            needed.iter().filter_map(|base| Some(Reference::of(base)?.extent.file)).collect();
        let own = self.writer.lock().epoch();
        let listing = bucket.list()?;
        let missing = self.missing_bodies(needed, &listing)?;

        let mut unused = Vec::new();
        let mut freed = 0;
        let mut is_done = true;
        for (name, size) in listing {
            let Some((epoch, created)) = parse_name(&name) else { continue };
            let is_later_owners = epoch > own && !is_deleted_object(&name, self.generation);
            if is_later_owners || named.contains(&*format!("{PREFIX}{name}")) {
                continue;
            }
            if !is_old(created) || unused.len() == limit {
                is_done = false;
            } else if !self.may_be_last_copy(&name, &missing)? {
                unused.push(name);
                freed += size;
            }
        }

        bucket.delete(&unused)?;
        Ok((freed, is_done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_a_deleted_users_by_its_generation_or_else_by_its_time() {
        let deleted_us = 2_000_000_500;
        for (rest, expected) in [
            ("1999-entry", true),
            ("1999-entry-000007", true),
            ("2000-entry-000007", false),
            // A site that is cut off goes on with the deleted generation.
            ("2001-entry-g0-000007", true),
            // Its clock may be behind.
            ("1999-entry-g2000000500-000007", false),
        ] {
            assert_eq!(
                is_deleted_object(&format!("{}-{rest}", Epoch::new(1, 1)), deleted_us),
                expected,
                "{rest}"
            );
        }
    }
}
