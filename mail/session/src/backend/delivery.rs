//! The recipients of an LMTP transaction, and the delivery to each.

use std::sync::Arc;

use account::api;

use crate::refused::LmtpReply;

#[derive(Debug)]
pub enum DeliveryRequest {
    /// Start a transaction and forget earlier recipients. No reply.
    BeginTransaction,
    /// Look up an address, whose local part is unquoted. Reply: `Recipient`.
    FindRecipient { address: String },
    /// Deliver to a recipient that was looked up earlier. Reply: `Delivered`.
    Deliver { recipient: RecipientId, append: api::Append, envelope: Envelope },
}

#[derive(Debug)]
pub enum DeliveryReply {
    Recipient(Result<RecipientId, RecipientRefused>),
    Delivered(Result<(), LmtpReply>),
}

/// The SMTP envelope of a message, which the recipient's Sieve script can test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The `MAIL FROM` address. Empty if the sender is null or is not a valid address.
    pub sender: Arc<str>,
    /// The `RCPT TO` address.
    pub recipient: Arc<str>,
    /// The address to which the mail was first sent, if the MTA has named it.
    pub original_recipient: Option<Arc<str>>,
    /// The value of the `Message-ID` field, for the log; empty if there is none.
    pub message_id: Arc<str>,
    /// The address in the `From` field, for the record of activity; empty if there is none.
    pub author: Arc<str>,
    /// If true, the detail in `recipient` names no mailbox.
    pub ignores_detail: bool,
}

/// Identifies a recipient within one LMTP session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecipientId(pub u32);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecipientRefused {
    UnknownUser,
    BadAddress,
    /// The user database is unreachable.
    Unavailable(String),
}
