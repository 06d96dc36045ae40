//! Chooses the local mailbox that each mailbox of a backup is restored to.

use std::collections::BTreeSet;

use account::{MailboxView, Snapshot};
use model::MailboxName;

use super::messages::with_same_uid;
use crate::listing::SourceMailbox;
use crate::run::SyncError;
use crate::source::local_store::ScannedStore;

/// Gives each mailbox that was renamed since the backup its present name.
///
/// A rename keeps the UIDVALIDITY. Unrelated mailboxes can share one, so the two must also have a message in
/// common, or be the only such pair in a backup of this very account.
pub(super) fn follow_renames(sources: &mut [SourceMailbox], snapshot: &Snapshot, store: &ScannedStore) {
    let has_kept_name = |source: &SourceMailbox| {
        let local = snapshot.by_name(&source.name).and_then(|entry| entry.view.as_deref());
        local.is_some_and(|local| local.uid_validity.get() == source.status.uid_validity)
    };
    let (kept, others): (Vec<_>, Vec<_>) = sources.iter_mut().partition(|source| has_kept_name(source));
    let kept: BTreeSet<_> = kept.iter().map(|source| &source.name).collect();
    let is_same_account = kept.contains(&MailboxName::inbox());
    let validities: Vec<_> = others.iter().map(|source| source.status.uid_validity).collect();

    for source in others.into_iter().filter(|source| !source.name.is_inbox()) {
        let validity = source.status.uid_validity;
        let candidates: Vec<_> = snapshot
            .mailboxes
            .views()
            .filter(|(name, local)| local.uid_validity.get() == validity && !kept.contains(name))
            .collect();
        let is_only_pair =
            candidates.len() == 1 && validities.iter().filter(|other| **other == validity).count() == 1;
        let shares_mail = |local: &MailboxView| {
            store.messages(&source.path).iter().any(|message| with_same_uid(local, message).is_some())
        };

        let renamed =
            candidates.iter().find(|(_, local)| (is_same_account && is_only_pair) || shares_mail(local));
        if let Some((name, _)) = renamed {
            source.name = (*name).clone();
        }
    }
}

/// Puts all mailboxes below `parent`. They lose their special uses, which the originals still have.
pub(super) fn move_below(
    parent: &MailboxName,
    sources: &mut [SourceMailbox],
    snapshot: &Snapshot,
) -> Result<(), SyncError> {
    for source in sources {
        let path = format!("{parent}/{}", source.name);
        let name = MailboxName::new(&path).map_err(|error| SyncError::Mailbox(format!("{path}: {error}")))?;
        source.name = snapshot.mailboxes.spelling(&name);
        source.special_use = None;
    }
    Ok(())
}
