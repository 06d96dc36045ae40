//! Requests and replies of operator commands: explaining a message, and restoring deleted mail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::state::EntryExplanation;
use model::{EntryId, MailboxId, MailboxName, ModSeq, Uid};
use store::format::dbox::DboxKind;

use crate::api::undo::{UndoCounts, UndoMailbox, UndoPlan, UndoScope};
use crate::snapshot::MailboxView;

/// Selects the messages to explain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExplainTarget {
    Number {
        mailbox: MailboxName,
        uid: Uid,
    },
    /// An entry id, or a message id, which selects all copies.
    Id([u8; 16]),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub entry: EntryId,
    pub state: EntryExplanation,
    /// The names of the existing mailboxes that the entry's tags refer to.
    pub names: Vec<(MailboxId, MailboxName)>,
    pub has_bytes: bool,
    pub shown: MessageVisibility,
}

/// Where a message is visible, or the first reason why it is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MessageVisibility {
    Yes {
        mailbox: MailboxId,
        uid: Uid,
        modseq: ModSeq,
    },
    Removed,
    MailboxDeleted,
    /// The given duplicate of the same delivery is visible instead (V7).
    Duplicate(EntryId),
    /// The body has not arrived.
    BodyPending,
    /// The message waits for the bodies of messages with lower UIDs.
    Early,
    /// The message has no usable UID.
    UidPending,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restore {
    /// Counts the messages whose bodies are missing. Read-only.
    CountMissingBodies,
    /// Expunges those messages at all sites, because their files were removed on purpose.
    ExpungeMissingBodies,
    /// Counts the messages that were missing or truncated before adoption. With `accept`, they are no longer
    /// reported.
    ReviewLegacyDamage { accept: bool },
    /// Salvages the damaged or missing bodies of these messages, or requests them from peer sites.
    RepairBodies(Vec<(MailboxName, Uid)>),
    /// Does the same for kept mail.
    RepairKept(Vec<EntryId>),
    /// Lists the deleted mailboxes that can be restored. Read-only.
    ListDeletedMailboxes,
    /// Restores a deleted mailbox under `name`.
    Undelete { mailbox: MailboxId, name: MailboxName },
    /// Lists what was removed since this UNIX time. Read-only.
    PlanUndo { since_ms: u64, scope: UndoScope },
    /// Carries out a part of that plan.
    Undo(UndoMailbox),
    /// Lists the expunged messages that can be restored. Read-only.
    ListExpunged,
    /// Lists all mail that no mailbox shows. Read-only.
    ListHidden,
    /// Says whether a legal hold or a retention period forbids deleting the account. Read-only.
    DeletionObstacle,
    /// Restores expunged messages into a mailbox.
    Unexpunge { messages: Vec<EntryId>, into: MailboxName },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The number of messages in each mailbox whose bodies are missing, or were until this request wrote them
    /// off.
    MissingBodies(MissingBodyCounts),
    DeletedMailboxes(Vec<RetainedMailbox>),
    /// The number of messages restored.
    Undeleted(u64),
    UndoPlan(UndoPlan),
    Undone(UndoCounts),
    Expunged(ExpungedMail),
    Hidden(Box<HiddenMail>),
    /// Why the account must not be deleted.
    DeletionObstacle(Option<&'static str>),
}

/// The number of messages with missing bodies, by mailbox.
pub type MissingBodyCounts = BTreeMap<MailboxName, u64>;

/// A deleted mailbox that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedMailbox {
    pub mailbox: MailboxId,
    pub name: MailboxName,
    /// UNIX seconds.
    pub deleted: i64,
    pub kept_until: i64,
    pub messages: u64,
    /// The stored size of the messages.
    pub bytes: u64,
}

/// Restorable messages under their last mailbox and UID. Each mod-sequence is the time of the expunge.
#[derive(Clone, Debug, Default)]
pub struct ExpungedMail(pub BTreeMap<MailboxName, Arc<MailboxView>>);

impl PartialEq for ExpungedMail {
    fn eq(&self, other: &Self) -> bool {
        let entries = |mail: &Self| -> Vec<_> {
            let all = mail.0.iter().flat_map(|(name, view)| view.iter().map(move |message| (name, message)));
            all.map(|(name, message)| (name.clone(), message.entry)).collect()
        };
        entries(self) == entries(other)
    }
}

impl Eq for ExpungedMail {}

/// Retained mail, including kept mail whose bodies are absent, and messages that are not visible yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HiddenMail {
    pub mail: ExpungedMail,
    /// The real UIDs, as far as this site knows them. Those in `mail` may be substitutes.
    pub uids: BTreeMap<EntryId, Uid>,
    /// The messages that were not removed, and wait for a body or a UID.
    pub arriving: BTreeSet<EntryId>,
}

/// Which bodies are stored anew, in the configured encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conversion {
    /// All that have another format or encoding. `None` is Maildir.
    ToFormat(Option<DboxKind>),
    /// Those in dbox files whose messages were all saved before this time.
    ToObjects {
        before_unix_s: i64,
    },
    FromObjects,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversionProgress {
    pub checked: u64,
    pub total: u64,
    pub converted: u64,
    pub bytes: u64,
    /// The bases of missing and damaged bodies. They stay in their store, which is then kept.
    pub unreadable: Vec<String>,
    /// Files that other programs added to the Maildir after the account left it.
    pub unknown_files: u64,
    pub is_finished: bool,
}
