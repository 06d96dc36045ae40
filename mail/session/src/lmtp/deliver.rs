//! The last phase of an LMTP transaction: delivers the message and replies for each recipient.
//!
//! Replies are sent in RCPT order, even if deliveries complete out of order.

use std::sync::Arc;

use account::api;
use codec::lmtp::{Recipient, Reply};
use model::{DeliveryKey, MailboxName};
use store::spool::Spooled;

use super::{Lmtp, Mode, REPLY_RESERVE};
use crate::refused::LmtpReply;
use crate::{BackendRequest, DeliveryRequest, Envelope, RecipientId, Ticket};

/// Maximum concurrent deliveries of one message.
const DELIVERIES_AT_ONCE: usize = 32;
/// Maximum bytes of a `Message-ID` field to log.
const MESSAGE_ID_BYTES_MAX: usize = 255;

pub(super) struct Delivering {
    body: Arc<Spooled>,
    queue_id: Option<Vec<u8>>,
    /// The envelope sender, or empty if there is none.
    sender: Arc<str>,
    message_id: Arc<str>,
    author: Arc<str>,
    recipients: Vec<(Recipient, RecipientId)>,
    requested: usize,
    replies: Vec<Option<Reply>>,
    replied: usize,
    /// Pending requests with the index of their recipient. At most [`DELIVERIES_AT_ONCE`].
    open: Vec<(Ticket, usize)>,
}

impl Lmtp {
    /// Fails the transaction with one reply per recipient (RFC 2033 §4.2).
    pub(super) fn refuse_all(&mut self, reply: Reply) {
        let recipients = self.transaction.take().map_or(0, |transaction| transaction.recipients.len());
        self.mode = Mode::Refusing(recipients, reply);
    }

    /// Writes failure replies while there is output capacity. Returns `true` once all are written.
    pub(super) fn refuse_more(&mut self) -> bool {
        let Mode::Refusing(mut left, reply) = std::mem::replace(&mut self.mode, Mode::Commands) else {
            return false;
        };
        while left > 0 {
            if !self.out.has_capacity(REPLY_RESERVE) {
                self.mode = Mode::Refusing(left, reply);
                return false;
            }
            self.reply(&reply);
            left -= 1;
        }
        true
    }

    pub(super) fn deliver(&mut self, body: Arc<Spooled>) {
        let Some(transaction) = self.transaction.take() else { return };
        let count = transaction.recipients.len();
        let sender = transaction.mail.from.address().map(ToString::to_string).unwrap_or_default();
        tracing::debug!(from = sender, recipients = count, octets = transaction.size, "message received");

        let message_id = message::header::fields_named(&transaction.header, b"Message-ID").next();
        let message_id = message_id.map(|field| field.unfolded(MESSAGE_ID_BYTES_MAX)).unwrap_or_default();
        self.mode = Mode::Delivering(Box::new(Delivering {
            body,
            queue_id: message::received::queue_id(&transaction.header),
            sender: sender.into(),
            message_id: String::from_utf8_lossy(&message_id).into(),
            author: message::author(&transaction.header).into(),
            recipients: transaction.recipients,
            requested: 0,
            replies: vec![None; count],
            replied: 0,
            open: Vec::new(),
        }));
    }

    /// Starts more deliveries, and writes the replies that are next in order.
    pub(super) fn deliver_more(&mut self) {
        let Mode::Delivering(mut delivering) = std::mem::replace(&mut self.mode, Mode::Commands) else {
            return;
        };

        while delivering.open.len() < DELIVERIES_AT_ONCE
            && let Some(request) = delivering.request(delivering.requested)
        {
            let ticket = self.out.request(request);
            delivering.open.push((ticket, delivering.requested));
            delivering.requested += 1;
        }

        while self.out.has_capacity(REPLY_RESERVE)
            && let Some(Some(reply)) = delivering.replies.get(delivering.replied)
        {
            reply.encode(&mut self.out.text);
            delivering.replied += 1;
        }

        if delivering.replied < delivering.recipients.len() {
            self.mode = Mode::Delivering(delivering);
        }
    }

    pub(super) fn delivered(&mut self, ticket: Ticket, outcome: Result<(), LmtpReply>) {
        let Mode::Delivering(delivering) = &mut self.mode else { return };
        let Some(at) = delivering.open.iter().position(|(pending, _)| *pending == ticket) else { return };
        let (_, index) = delivering.open.swap_remove(at);
        let Some((Recipient { address, .. }, _)) = delivering.recipients.get(index) else { return };
        let Some(reply) = delivering.replies.get_mut(index) else { return };

        *reply = Some(match outcome {
            Ok(()) => Reply::new(250, Some("2.0.0"), format!("<{address}> Saved")),
            Err(said) => Reply::new(said.code, Some(said.enhanced), format!("<{address}> {}", said.text)),
        });
    }
}

impl Delivering {
    /// The delivery request for the recipient at `index`, if there is one.
    fn request(&self, index: usize) -> Option<BackendRequest> {
        let (Recipient { address, original }, recipient) = self.recipients.get(index)?;
        let address = address.to_string();
        let key = self.queue_id.as_ref().map(|id| DeliveryKey::derive(id, &address.to_lowercase()));

        let message =
            api::NewMessage { body: Arc::clone(&self.body), flags: Vec::new(), internal_date: None };
        let append = api::Append {
            mailbox: MailboxName::inbox(),
            create: true,
            messages: vec![message],
            delivery: key,
            ignores_quota: false,
        };

        let envelope = Envelope {
            ignores_detail: false,
            sender: Arc::clone(&self.sender),
            recipient: address.into(),
            original_recipient: original.as_ref().map(|address| address.to_string().into()),
            message_id: Arc::clone(&self.message_id),
            author: Arc::clone(&self.author),
        };
        Some(BackendRequest::Delivery(DeliveryRequest::Deliver { recipient: *recipient, append, envelope }))
    }
}
