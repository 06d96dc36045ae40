//! Takes deliveries to the owning nodes. There is one transfer per message and owner, and each
//! recipient gets its own accurate reply (L-CN2).
//!
//! Invariants:
//! - Recipients that a session submits together share a transfer if one node owns their accounts.
//! - A delivery is retried at the current owner only if it cannot have been stored, or if a delivery key lets
//!   the owner deduplicate it (L-CM2). Otherwise its outcome is reported as unknown.
//! - A spool file stays in this node's spool until every recipient has a reply, because the owner links
//!   it from there. A short message can travel inline instead, without a file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::Refused;
use account::api::Append;
use auth::UserRecord;
use futures::future::BoxFuture;
use futures::future::join_all;
use model::ownership::OwnerNode;
use model::user::account_id;
use parking_lot::Mutex;
use rpc::relay::{self, DeliverError, Delivered, Envelope, Message, Outcome, RECIPIENTS_MAX, Recipient};
use session::refused::{self, LmtpReply};
use store::spool::Spooled;
use tokio::sync::oneshot;

use crate::budgets::shares::Shares;
use crate::cluster::refusals::{Refusal, Refusals};
use crate::cluster::router::{OWNER_WAIT, Router, unknown_node};
use crate::delivery::{DeliveryError, DeliveryReport, Filter};
use crate::pool::Urgency;
use crate::services::Services;
use crate::telemetry::metrics::{ByResult, Metrics};
use crate::time;
use crate::volume::io_pool::{IoClass, IoPool, Whose};

/// Time limit for the owner to store a message and reply. MTAs wait ten minutes (RFC 5321 §4.5.3.2.6).
const TRANSFER_WAIT: Duration = Duration::from_secs(300);
/// A message with more recipients than this gives way to clients.
const LIST_RECIPIENTS_MIN: usize = 16;

/// The urgency of a message to this many recipients.
pub(crate) fn urgency_of(recipients: usize) -> Urgency {
    if recipients > LIST_RECIPIENTS_MIN { Urgency::Bulk } else { Urgency::Client }
}

/// The LMTP result for one recipient.
pub type RecipientResult = Result<(), LmtpReply>;

/// A pending delivery to one recipient.
pub struct RecipientDelivery {
    record: UserRecord,
    append: Append,
    envelope: session::Envelope,
    refusals: Refusals,
    answer: oneshot::Sender<RecipientResult>,
}

impl RecipientDelivery {
    pub fn new(
        record: UserRecord,
        append: Append,
        envelope: session::Envelope,
    ) -> (Self, oneshot::Receiver<RecipientResult>) {
        let (answer, answered) = oneshot::channel();
        (Self { record, append, envelope, refusals: Refusals::default(), answer }, answered)
    }

    fn reply(self, delivered: RecipientResult) {
        // The session may have ended.
        let _ = self.answer.send(delivered);
    }

    fn recipient(&self) -> Recipient {
        Recipient {
            user: self.record.user.as_str().to_owned(),
            mailbox: self.append.mailbox.as_str().to_owned(),
            delivery: self.append.delivery.map(|key| key.0),
            address: self.envelope.recipient.to_string(),
            ignores_quota: self.append.ignores_quota,
            ignores_detail: self.envelope.ignores_detail,
        }
    }
}

/// Collects the recipients of one message until the first delivery is awaited.
pub struct RecipientBatch {
    body: Arc<Spooled>,
    waiting: Mutex<Option<Vec<RecipientDelivery>>>,
}

impl RecipientBatch {
    pub fn new(body: Arc<Spooled>, first: RecipientDelivery) -> Self {
        Self { body, waiting: Mutex::new(Some(vec![first])) }
    }

    /// Adds a delivery. Returns it instead if the batch is full, already sent or for another message.
    pub fn join(&self, body: &Arc<Spooled>, delivery: RecipientDelivery) -> Option<RecipientDelivery> {
        let mut waiting = self.waiting.lock();
        let takes = |waiting: &&mut Vec<RecipientDelivery>| {
            waiting.len() < RECIPIENTS_MAX && Arc::ptr_eq(&self.body, body)
        };
        let Some(waiting) = waiting.as_mut().filter(takes) else { return Some(delivery) };
        waiting.push(delivery);
        None
    }

    /// Closes the batch and delivers to all its recipients.
    pub async fn dispatch(&self, services: &Services, session: &str) {
        let gathered = self.waiting.lock().take();
        if let Some(gathered) = gathered {
            Deliverer::new(services).forward(session, &self.body, gathered).await;
        }
    }
}

/// Delivers messages at their recipients' owners, on this node or on others.
pub struct Deliverer<'a> {
    router: &'a Router,
    filter: &'a Filter,
    shares: &'a Shares,
    threads: &'a IoPool,
    metrics: &'a Metrics,
    /// Opens the accounts that this node owns.
    accounts: &'a Services,
}

impl<'a> Deliverer<'a> {
    pub fn new(services: &'a Services) -> Self {
        let Services { router, filter, shares, threads, metrics, .. } = services;
        Self { router, filter, shares, threads, metrics, accounts: services }
    }

    /// Delivers a message at each recipient's current owner and reports each result.
    async fn forward(&self, session: &str, body: &Arc<Spooled>, mut pending: Vec<RecipientDelivery>) {
        let until = time::now() + OWNER_WAIT;
        loop {
            let mut local = Vec::new();
            let mut unowned = Vec::new();
            let mut by_node: BTreeMap<u8, Vec<RecipientDelivery>> = BTreeMap::new();
            for delivery in pending {
                match self.router.owner(account_id(&delivery.record.account)) {
                    OwnerNode::Local => local.push(delivery),
                    OwnerNode::Node(node) => by_node.entry(node).or_default().push(delivery),
                    OwnerNode::Unowned => unowned.push(delivery),
                }
            }
            for delivery in &unowned {
                self.router.request_ownership(account_id(&delivery.record.account));
            }

            let local = join_all(local.into_iter().map(|delivery| self.deliver_here(delivery, until)));
            let remote =
                join_all(by_node.into_iter().map(|(node, group)| self.transfer(session, body, node, group)));
            let (stayed, left) = tokio::join!(local, remote);

            let left = left.into_iter().flatten().chain(stayed.into_iter().flatten());
            pending = left.chain(unowned).collect();
            if pending.is_empty() {
                return;
            }
            if !self.router.wait_to_retry(until).await {
                break;
            }
        }

        for delivery in pending {
            let why = "timed out waiting for the account to have an owner";
            tracing::warn!(user = delivery.record.user.as_str(), why, "delivery deferred");
            self.count_delivery("refused");
            delivery.reply(Err(refused::lmtp(&Refused::Unavailable(why.into()))));
        }
    }

    /// Delivers to a locally owned account. Returns the delivery for a retry if the account has moved away.
    async fn deliver_here(&self, delivery: RecipientDelivery, until: Instant) -> Option<RecipientDelivery> {
        let stored = match self
            .store(&delivery.record, delivery.append.clone(), Some(&delivery.envelope))
            .await
        {
            Err(DeliveryError::Refused(Refused::NotOwner)) if time::now() < until => return Some(delivery),
            stored => stored,
        };
        self.count_delivery(if stored.is_ok() { "stored" } else { "refused" });
        delivery.reply(stored.map_err(|why| why.reply()));
        None
    }

    /// Delivers one message to one recipient, wherever the account is.
    pub fn deliver<'b>(
        &'b self,
        session: &'b str,
        record: UserRecord,
        append: Append,
        envelope: session::Envelope,
    ) -> BoxFuture<'b, RecipientResult> {
        Box::pin(async move {
            let Some(body) = append.messages.first().map(|message| Arc::clone(&message.body)) else {
                return Ok(());
            };
            let (delivery, answered) = RecipientDelivery::new(record, append, envelope);
            self.forward(session, &body, vec![delivery]).await;
            // `forward` has already sent the result.
            answered.await.unwrap_or_else(|_| Err(refused::lmtp(&Refused::Unknown)))
        })
    }

    /// Stores a message in a locally owned account, applying Sieve. [`Refused::NotOwner`] means that ownership
    /// was lost; a retry recognizes the completed steps. Every other outcome is logged.
    pub async fn store(
        &self,
        record: &UserRecord,
        append: Append,
        envelope: Option<&session::Envelope>,
    ) -> Result<(), DeliveryError> {
        let report = DeliveryReport::default();
        let stored = self.open_and_store(record, append, envelope, &report).await;
        if !matches!(stored, Err(DeliveryError::Refused(Refused::NotOwner))) {
            report.log(record.user.as_str(), envelope, &stored);
        }
        stored
    }

    async fn open_and_store(
        &self,
        record: &UserRecord,
        append: Append,
        envelope: Option<&session::Envelope>,
        report: &DeliveryReport,
    ) -> Result<(), DeliveryError> {
        let id = account_id(&record.account);
        self.accounts.wait_for_handover(id).await;
        if self.router.owner(id) != OwnerNode::Local {
            return Err(Refused::NotOwner.into());
        }

        self.shares.note_activity(id);
        let opened = self.accounts.open(record).await;
        let account = opened.map_err(|why| match self.accounts.is_moving_or_remote(id) {
            true => Refused::NotOwner,
            false => Refused::Unavailable(why.to_string()),
        })?;

        match self.filter.deliver_filtered(&account, append, envelope, report).await {
            // The request was not started, so it is safe to retry. Another node may take over before the MTA
            // times out.
            Err(DeliveryError::Refused(Refused::NoMajority)) => Err(Refused::NotOwner.into()),
            stored => stored,
        }
    }

    fn count_delivery(&self, result: &'static str) {
        self.metrics.deliveries.get_or_create(&ByResult { protocol: "lmtp", result }).inc();
    }

    /// Sends a message to one owner. Returns the deliveries that must be retried.
    async fn transfer(
        &self,
        session: &str,
        body: &Arc<Spooled>,
        node: u8,
        group: Vec<RecipientDelivery>,
    ) -> Vec<RecipientDelivery> {
        let inline_peers = &self.router.inline_peers;
        let accepts_inline = inline_peers.lock().contains(&node);
        let inline = if accepts_inline { body.try_octets() } else { None };
        if inline.is_none()
            && let Err(why) = self.spool_for_transfer(body).await
        {
            for delivery in group {
                self.count_delivery("refused");
                delivery.reply(Err(refused::lmtp(&why)));
            }
            return Vec::new();
        }

        let recipients = group.iter().map(RecipientDelivery::recipient).collect();
        // All recipients share the sender and the message id.
        let sender = group.first().map(|first| first.envelope.sender.to_string());
        let message_id = group.first().map(|first| first.envelope.message_id.to_string()).unwrap_or_default();
        let message = Message {
            name: if inline.is_some() { String::new() } else { body.name().to_owned() },
            inline: inline.map(|octets| octets.to_vec().into()),
            size: body.size,
            wire_size: body.wire_size,
            content: *body.content.as_bytes(),
            prefix_size: body.prefix_size,
            received: *body.received.as_bytes(),
        };
        let envelope = Envelope {
            session: session.to_owned(),
            recipients,
            message,
            known: self.router.current_version(),
            sender,
            message_id,
        };

        let Some(channel) = self.router.channel(node) else {
            tracing::warn!(node, "cannot forward a delivery; will retry: {}", unknown_node(node));
            return group;
        };
        let outcomes = match relay::deliver(channel, &envelope, TRANSFER_WAIT).await {
            Ok(Delivered { outcomes, accepts_inline }) => {
                // The first message goes through the spool, which proves that both nodes have the same mail tree.
                if accepts_inline && outcomes.contains(&Outcome::Stored) {
                    inline_peers.lock().insert(node);
                }
                outcomes
            }
            Err(DeliverError::NotStored(why)) => {
                // The node may have been rolled back to a release without inline messages.
                inline_peers.lock().remove(&node);
                tracing::warn!(node, "the owning node did not accept a delivery; will retry: {why}");
                self.router.count_retry("unreachable");
                return group;
            }
            Err(DeliverError::Unknown(why)) => {
                tracing::warn!(node, "the outcome of a forwarded delivery is unknown: {why}");
                vec![Outcome::Unknown; group.len()]
            }
        };

        let mut again = Vec::new();
        let mut newest = None;
        for (mut delivery, outcome) in group.into_iter().zip(outcomes) {
            if let Outcome::NotOwner(version) = outcome {
                newest = newest.max(Some(version));
                delivery.refusals.record(Refusal { node, version }, self.router.current_version());
            }
            again.extend(self.reply_or_retry(delivery, outcome));
        }

        if let Some(version) = newest {
            self.router.count_retry("not_owner");
            self.router.catch_up(version).await;
        }
        again
    }

    /// Writes the message to a stable spool file, so that the owning node can link it.
    async fn spool_for_transfer(&self, body: &Arc<Spooled>) -> Result<(), Refused> {
        if body.is_durable() {
            return Ok(());
        }
        let file = Arc::clone(body);
        match self.threads.run(Whose::Node, IoClass::Session, move || file.durable_path().map(drop)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) if error.is_full() => Err(Refused::NoSpace(error.to_string())),
            Ok(Err(error)) => Err(Refused::NotStored(error.to_string())),
            Err(why) => Err(Refused::Unavailable(why.to_string())),
        }
    }

    /// Reports a recipient's result, or returns the delivery if it must be retried.
    fn reply_or_retry(&self, delivery: RecipientDelivery, outcome: Outcome) -> Option<RecipientDelivery> {
        let (result, told) = match outcome {
            Outcome::Stored => ("forwarded", Ok(())),
            Outcome::Refused(reply) => {
                ("refused", Err(LmtpReply::from_remote(reply.code, &reply.enhanced, reply.text)))
            }
            Outcome::NotOwner(_) if delivery.refusals.allow_retry() => return Some(delivery),
            Outcome::NotOwner(_) => {
                let why = "the nodes do not agree yet on who owns the account";
                ("refused", Err(refused::lmtp(&Refused::Unavailable(why.into()))))
            }
            // A retry is safe, because any owner recognizes the message by its delivery key.
            Outcome::Unknown if delivery.append.delivery.is_some() => return Some(delivery),
            Outcome::Unknown => ("unknown", Err(refused::lmtp(&Refused::Unknown))),
        };
        self.count_delivery(result);
        delivery.reply(told);
        None
    }
}
