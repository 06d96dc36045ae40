//! The plan of an undo, and its steps. The caller sends the steps one by one, so that clients are served in between.

use model::{EntryId, MailboxId, MailboxName};

/// Whose removals an undo reverses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndoScope {
    Users,
    OperatorToo,
}

/// What was removed since some time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoPlan {
    /// Parents come before their children.
    pub mailboxes: Vec<UndoMailbox>,
    /// The number of removed messages that stay away because the account has a copy in their place.
    pub present: u64,
    /// The number of messages that stay away because the operator has expunged them.
    pub by_operator: u64,
    /// The number of removed messages whose bodies this site lacks.
    pub lost: u64,
    /// The UNIX milliseconds of the latest removal since that time whose mail is no longer retained.
    pub released_until_ms: Option<u64>,
}

/// A mailbox, and messages to put back into it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoMailbox {
    /// The mailbox that is recreated if none has the name.
    pub mailbox: MailboxId,
    pub name: MailboxName,
    pub messages: Vec<EntryId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UndoCounts {
    pub restored: u64,
    pub lost: u64,
}
