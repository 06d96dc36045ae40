//! Reads an account directly from the mail tree of another Roost installation, which need not be running.
//!
//! Invariants:
//! - The journal is authoritative. Roost's mdbox files have no flags or UIDs, and a Maildir gets them only at
//!   write-back.

use std::path::Path;
use std::sync::Arc;

use account::inspect::offline::OfflineAccount;
use account::{MailboxView, MessageView, OpenError};
use model::count::counted;
use model::{Flag, MailboxName};
use store::format::dbox::{DboxKind, Origin};

use super::survey::{SkippedMailbox, SourceSurvey};
use crate::Flags;
use crate::listing::{DateAndSize, SourceMailbox, SourceMessage, SourceStatus};
use crate::run::{SyncEnvironment, SyncError};

/// Reads the Roost account whose home, mdbox or sdbox is at `path`. Returns `None` if there is none.
pub(crate) fn read(environment: &SyncEnvironment, path: &Path) -> Result<Option<OfflineAccount>, SyncError> {
    let fs = &environment.fs;
    // A dbox with a `mailboxes` directory was written by Dovecot and is read as a Dovecot store.
    let names = [Origin::Ours, Origin::Adopted]
        .map(|origin| [DboxKind::OfMany, DboxKind::OfOne].map(|files| files.directory(origin)));
    let is_store = names.as_flattened().iter().any(|name| path.ends_with(name));
    let home = match path.parent() {
        Some(home) if is_store && !fs.exists(&path.join("mailboxes"))? => home,
        Some(_) | None => path,
    };
    OfflineAccount::read(fs, home, &*environment.storage).map_err(|error| match error {
        OpenError::Fs(error) => error.into(),
        error @ (OpenError::Durability(_)
        | OpenError::Behind(_)
        | OpenError::Witness(_)
        | OpenError::Newer(_)
        | OpenError::OldState(_)
        | OpenError::NotStored(_)) => SyncError::Refused(error.to_string()),
    })
}

pub(crate) fn survey(account: &OfflineAccount, path: &Path) -> SourceSurvey {
    let snapshot = &account.snapshot;
    let mailboxes = snapshot.mailboxes.iter().filter_map(|(name, entry)| {
        let view = entry.view.as_ref()?;
        Some(SourceMailbox {
            wire: Vec::new(),
            path: name.as_str().to_owned(),
            name: name.clone(),
            special_use: entry.special_use,
            status: status(view),
        })
    });
    let unnamed = (account.unnamed > 0).then(|| SkippedMailbox {
        path: path.display().to_string(),
        why: format!(
            "the account has yet to take in {} that other programs delivered: open the \
             account once on its own node, or name its Maildir",
            counted(account.unnamed, "message")
        ),
        is_error: true,
    });
    SourceSurvey {
        mailboxes: mailboxes.collect(),
        subscriptions: Some(snapshot.subscriptions.iter().map(|name| name.as_str().to_owned()).collect()),
        damage: unnamed.into_iter().collect(),
        ..SourceSurvey::default()
    }
}

pub(crate) fn messages(account: &OfflineAccount, mailbox: &str) -> Vec<SourceMessage> {
    view(account, mailbox).map_or_else(Vec::new, |view| view.iter().map(|one| message(&one)).collect())
}

pub(crate) fn view<'a>(account: &'a OfflineAccount, mailbox: &str) -> Option<&'a Arc<MailboxView>> {
    account.snapshot.by_name(&MailboxName::new(mailbox).ok()?)?.view.as_ref()
}

/// Omits the mod-sequence, because a full comparison of the snapshot is just as fast.
fn status(view: &MailboxView) -> SourceStatus {
    SourceStatus {
        uid_validity: view.uid_validity.get(),
        uid_next: view.uid_next.get(),
        messages: view.len(),
        modseq: None,
    }
}

fn message(view: &MessageView) -> SourceMessage {
    let keywords = view.keywords.iter().flat_map(|keywords| keywords.iter()).cloned().map(Flag::Keyword);
    let flags: Flags = view.flags.iter().map(Flag::System).chain(keywords).collect();
    let facts = Some(DateAndSize { internal_date: view.internal_date, size: view.wire_size });
    SourceMessage { uid: view.uid.get(), flags, facts }
}
