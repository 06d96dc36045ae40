//! `[lmtp]`: the header fields and the mailbox of a delivered message.

use crate::section::section;
use crate::value::DeliveryHeader;

section! {
    /// `[lmtp]`
    Lmtp requires [] {
        /// Header fields added on top of each delivered message: "Return-Path", "Delivered-To" and "Received". Delivered-To is added only
        /// when the message has one recipient.
        headers: Vec<DeliveryHeader> = vec![DeliveryHeader::ReturnPath, DeliveryHeader::DeliveredTo],
        /// If `true`, mail for user+folder@domain goes to that mailbox instead of INBOX, if it exists.
        detail_mailbox: bool = false,
        /// Whether a missing mailbox is created for user+folder, `roost deliver -m` and Sieve's fileinto.
        create_mailboxes: bool = false,
        /// With `false`, create_mailboxes does not apply to user+folder, so senders cannot create mailboxes.
        create_detail_mailboxes: bool = true,
        /// Whether a mailbox that a delivery creates is also subscribed.
        subscribe_mailboxes: bool = false,
        /// Rewrites a recipient's address to a user name, such as "%n" for system users. Logins are not affected.
        username_format: Option<String> = None,
    }
}
