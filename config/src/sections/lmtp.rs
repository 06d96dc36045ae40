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
        /// With `false`, detail_mailbox does not apply to `roost deliver`, as with dovecot-lda.
        detail_mailbox_for_deliver: bool = true,
        /// A header field, such as "X-Original-To", with the address to which the mail was first sent. Sieve's
        /// test of the envelope's recipient then uses it.
        original_recipient_header: Option<String> = None,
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
