//! Metadata that users set on their mailboxes and on the account itself (RFC 5464).
//!
//! Invariants:
//! - Entry names are case-insensitive (RFC 5464 §4.1) and are stored in lower case.
//! - Roost's internal entries (`RESERVED`) use the same storage, but clients can neither read nor set them.

use model::{MailboxId, MailboxName, Op, Stamp};

use crate::api::metadata::{Annotation, AnnotationRefused, METADATA_BYTES_MAX, VALUE_BYTES_MAX, VALUES_MAX};
use crate::api::now::Now;
use crate::api::{Refused, Reply};
use crate::owner::Owner;
use crate::snapshot::metadata::{Metadata, MetadataKey};
use crate::snapshot::seen_counters::SeenKey;

impl Owner {
    /// Applies all the changes, or none.
    pub(crate) fn annotate(
        &mut self,
        now: Now,
        mailbox: Option<&MailboxName>,
        changes: Vec<Annotation>,
    ) -> Result<Reply, Refused> {
        let of = mailbox.map(|name| self.writable_mailbox(name)).transpose()?;
        // The caller only wants a current snapshot.
        if changes.is_empty() {
            return Ok(Reply::Done);
        }

        let metadata = self.image.view_builder.metadata(&self.image.state);
        check_limits(&metadata, of, &changes).map_err(Refused::Annotation)?;
        if changes.iter().any(|change| matches!(change, Annotation::Value { value: Some(_), .. })) {
            self.check_space()?;
        }

        let stamp = self.stamp(now);
        for change in changes {
            match (change, of) {
                // Do not journal the removal of an entry that does not exist.
                (Annotation::Value { key, value: None }, _) if metadata.get(of, &key).is_none() => {}
                (Annotation::Value { key, value }, _) => {
                    self.issue(stamp, Op::Metadata { mailbox: of, key: key.as_str().to_owned(), value });
                }
                (Annotation::SpecialUse(purpose), Some(mailbox)) => {
                    self.issue(stamp, Op::SpecialUse { mailbox, purpose });
                }
                (Annotation::SpecialUse(_), None) => {}
            }
        }
        Ok(Reply::Done)
    }
}

impl Owner {
    /// Removes a deleted mailbox's user metadata, so that it no longer counts towards the account's limit, and its
    /// private `\Seen` flags.
    pub(crate) fn remove_metadata(&mut self, stamp: Stamp, mailbox: MailboxId) {
        let known = self.image.state.mailbox(mailbox);
        let keys = known.into_iter().flat_map(|known| known.metadata()).map(|(key, _)| key.to_owned());
        let keys: Vec<_> =
            keys.filter(|key| MetadataKey::new(key).is_ok() || SeenKey::parse(key).is_some()).collect();
        for key in keys {
            self.issue(stamp, Op::Metadata { mailbox: Some(mailbox), key, value: None });
        }
    }
}

/// Checks that the metadata stays within its limits after the changes.
fn check_limits(
    metadata: &Metadata,
    of: Option<MailboxId>,
    changes: &[Annotation],
) -> Result<(), AnnotationRefused> {
    let mut bytes = metadata.bytes();
    let mut count = metadata.values(of).count();
    let mut grows = false;
    for change in changes {
        let Annotation::Value { key, value: Some(value) } = change else { continue };
        if value.len() > VALUE_BYTES_MAX {
            return Err(AnnotationRefused::TooLarge);
        }

        let old = metadata.get(of, key).map(|old| old.len());
        count += usize::from(old.is_none());
        bytes += if old.is_none() { key.as_str().len() + value.len() } else { value.len() };
        bytes -= old.unwrap_or(0).min(bytes);
        grows |= old.is_none_or(|old| old < value.len());
    }

    if grows && (count > VALUES_MAX || bytes > METADATA_BYTES_MAX) {
        return Err(AnnotationRefused::TooMany);
    }
    Ok(())
}
