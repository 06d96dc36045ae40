//! Decides whether a copy shares the body of its original.
//!
//! A restored message's body is not shared. A stale owner may still be purging it, and may have moved the
//! standalone file into the hold.

use std::collections::HashSet;
use std::sync::Arc;

use model::MailboxId;
use nfs_compat::Result;

use super::{BaseTarget, Dbox, DboxKind};
use crate::format::adopted::Reference;
use crate::format::{BodyStore as _, NewBody, Source};

/// The names of the standalone files of restored messages.
pub(super) struct Restored(HashSet<Arc<str>>);

impl Dbox {
    /// Lists the hold once for all the sources, and not at all unless one is a copy.
    pub(super) fn restored_among<'a>(
        &self,
        sources: impl IntoIterator<Item = Source<'a>>,
    ) -> Result<Restored> {
        let mut restored = HashSet::new();
        let mut others = HashSet::new();
        for source in sources {
            let Source::Message { base, .. } = source else { continue };
            if matches!(self.resolve(base), BaseTarget::Standalone | BaseTarget::Elsewhere) {
                continue;
            }

            let names =
                if self.fs.exists(&self.standalone_path(base))? { &mut restored } else { &mut others };
            names.insert(Arc::from(Self::standalone_name(base)));
        }

        // The hold comes second, so that a file that moves there meanwhile is still found.
        if !others.is_empty() {
            restored.extend(self.hold.find_all(&others)?);
        }
        Ok(Restored(restored))
    }

    pub(super) fn share_or_append(
        &self,
        mailbox: MailboxId,
        new: NewBody,
        source: Source<'_>,
        restored: &Restored,
    ) -> Result<Arc<str>> {
        if let Source::Message { mailbox, base } = source
            && !restored.0.contains(Self::standalone_name(base).as_str())
            && let Some(reference) = self.shareable_reference(mailbox, base)
        {
            return Ok(reference.base(new.entry));
        }
        self.append(mailbox, new, source, self.files == DboxKind::Objects)
    }

    /// Returns the position of a body that is still where its base says.
    fn shareable_reference(&self, mailbox: MailboxId, base: &str) -> Option<Reference> {
        match self.resolve(base) {
            BaseTarget::Written(_, reference) => self.open_record(&reference).is_ok().then_some(reference),
            BaseTarget::Object(_, reference) => {
                self.known_successor(&reference, base).is_none().then_some(reference)
            }
            BaseTarget::Legacy(reference) => self.adopted.open(mailbox, base).is_ok().then_some(reference),
            BaseTarget::Standalone | BaseTarget::Elsewhere => None,
        }
    }
}
