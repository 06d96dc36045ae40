//! Takes deliveries to the owning nodes. There is one transfer per message and owner, and each
//! recipient gets its own accurate reply (L-CN2).
//!
//! Invariants:
//! - Recipients that a session submits together share a transfer if one node owns their accounts.
//! - A delivery is retried at the current owner only if it cannot have been stored, or if a delivery key lets
//!   the owner deduplicate it (L-CM2). Otherwise its outcome is reported as unknown.
//! - A spool file stays in this node's spool until every recipient has a reply, because the owner links
//!   it from there. A short message can travel inline instead, without a file.

use std::sync::Arc;
use std::time::Duration;

use account::Refused;
use account::api::Append;
use auth::UserRecord;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::future::join_all;
use model::ownership::OwnerNode;
use model::user::account_id;
use parking_lot::Mutex;
use rpc::relay::{self, DeliverError, Envelope, Message, Outcome, RECIPIENTS_MAX, Recipient};
use session::refused::{self, LmtpReply};
use store::spool::Spooled;
use tokio::sync::oneshot;

use crate::budgets::shares::Shares;
use crate::cluster::at_owner::{AccountRoute, Attempt};
use crate::cluster::router::{OWNER_WAIT, Router, unknown_node};
use crate::delivery::{DeliveryError, DeliveryReport, Filter};
use crate::pool::Urgency;
use crate::services::{Purpose, Services};
use crate::telemetry::deferrals::{ClientOutcome, ServiceStep};
use crate::telemetry::metrics::{ByResult, Metrics};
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
    answer: Mutex<Option<oneshot::Sender<RecipientResult>>>,
}

impl RecipientDelivery {
    pub fn new(
        record: UserRecord,
        append: Append,
        envelope: session::Envelope,
    ) -> (Self, oneshot::Receiver<RecipientResult>) {
        let (answer, answered) = oneshot::channel();
        (Self { record, append, envelope, answer: Mutex::new(Some(answer)) }, answered)
    }

    fn reply(&self, delivered: RecipientResult) {
        if let Some(answer) = self.answer.lock().take() {
            // The session may have ended.
            let _ = answer.send(delivered);
        }
    }

    fn recipient(&self) -> Recipient {
        Recipient {
            user: self.record.user.as_str().to_owned(),
            mailbox: self.append.mailbox.as_str().to_owned(),
            delivery: self.append.delivery.map(|key| key.0),
            address: self.envelope.recipient.to_string(),
            ignores_quota: self.append.ignores_quota,
            ignores_detail: self.envelope.ignores_detail,
            original_address: self.envelope.original_recipient.as_deref().map(str::to_owned),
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
            Deliverer::new(services).forward(session, &self.body, &gathered).await;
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
    async fn forward(&self, session: &str, body: &Arc<Spooled>, deliveries: &[RecipientDelivery]) {
        let accounts: Vec<_> =
            deliveries.iter().map(|delivery| account_id(&delivery.record.account)).collect();
        let attempts = |route, positions: Vec<usize>| {
            let group = positions.into_iter().map(|position| &deliveries[position]);
            match route {
                AccountRoute::Local => join_all(group.map(|delivery| self.deliver_here(delivery))).boxed(),
                AccountRoute::Node(node) => self.transfer(session, body, node, group.collect()).boxed(),
            }
        };

        for (position, why) in self.router.at_owners(&accounts, OWNER_WAIT, &attempts).await {
            let delivery = &deliveries[position];
            tracing::warn!(user = delivery.record.user.as_str(), %why, "delivery deferred");
            self.note(&delivery.record, ClientOutcome::Deferred(why.to_string()));
            let deferred = Refused::Unavailable("the account has no owner that can be reached".into());
            self.conclude(delivery, "refused", Err(refused::lmtp(&deferred)));
        }
    }

    /// Delivers to a locally owned account.
    async fn deliver_here(&self, delivery: &RecipientDelivery) -> Attempt<()> {
        match self.store(&delivery.record, delivery.append.clone(), Some(&delivery.envelope)).await {
            Ok(()) => self.conclude(delivery, "stored", Ok(())),
            Err(DeliveryError::Refused(Refused::NotOwner)) => Attempt::Moved,
            Err(why) => self.conclude(delivery, "refused", Err(why.reply())),
        }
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
            self.forward(session, &body, &[delivery]).await;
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
            self.note(record, ClientOutcome::of(&stored));
        }
        stored
    }

    /// The owner notes its own refusals, because only it knows their causes.
    fn note(&self, recipient: &UserRecord, outcome: ClientOutcome) {
        self.metrics.deferrals.record(ServiceStep::Delivery, "lmtp", recipient.user.as_str(), outcome);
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
        let opened = self.accounts.open(record, Purpose::Client).await;
        let account = opened.map_err(|why| {
            if why.is_move() || self.router.is_moving_or_remote(id) {
                Refused::NotOwner
            } else {
                Refused::Unavailable(why.to_string())
            }
        })?;

        match self.filter.deliver_filtered(&account, append, envelope, report).await {
            // The request was not started, so it is safe to retry. Another node may take over before the MTA
            // times out.
            Err(DeliveryError::Refused(Refused::NoMajority)) => Err(Refused::NotOwner.into()),
            // The home has moved while Sieve ran.
            Err(DeliveryError::Refused(Refused::Unavailable(_))) if account.has_moved() => {
                Err(Refused::NotOwner.into())
            }
            stored => stored,
        }
    }

    /// Replies to a recipient, and counts the delivery with the label `result`.
    fn conclude(
        &self,
        delivery: &RecipientDelivery,
        result: &'static str,
        reply: RecipientResult,
    ) -> Attempt<()> {
        self.metrics.deliveries.get_or_create(&ByResult { protocol: "lmtp", result }).inc();
        delivery.reply(reply);
        Attempt::Done(())
    }

    /// Concludes a delivery whose transfer has failed.
    fn defer(&self, delivery: &RecipientDelivery, result: &'static str, why: &Refused) -> Attempt<()> {
        self.note(&delivery.record, why.into());
        self.conclude(delivery, result, Err(refused::lmtp(why)))
    }

    /// Sends a message to one owner.
    async fn transfer(
        &self,
        session: &str,
        body: &Arc<Spooled>,
        node: u8,
        group: Vec<&RecipientDelivery>,
    ) -> Vec<Attempt<()>> {
        let inline_peers = &self.router.inline_peers;
        let shares_tree = inline_peers.lock().contains(&node);
        let inline = if shares_tree { body.try_octets() } else { None };
        if inline.is_none()
            && let Err(why) = self.spool_for_transfer(body).await
        {
            return group.iter().map(|delivery| self.defer(delivery, "refused", &why)).collect();
        }

        let recipients = group.iter().map(|delivery| delivery.recipient()).collect();
        // All recipients share the sender and the message id.
        let sender = group.first().map(|first| first.envelope.sender.to_string()).unwrap_or_default();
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
            author: group.first().map(|first| first.envelope.author.to_string()).unwrap_or_default(),
        };

        let unreachable = |why: String| group.iter().map(|_| Attempt::Unreachable(why.clone())).collect();
        let Some(channel) = self.router.channel(node) else {
            tracing::warn!(node, "cannot forward a delivery; will retry: {}", unknown_node(node));
            return unreachable(unknown_node(node));
        };
        let delivered =
            self.router.unless_lost(node, relay::deliver(channel, &envelope, TRANSFER_WAIT)).await;
        let outcomes = match delivered.unwrap_or_else(|lost| Err(DeliverError::Unknown(lost.to_string()))) {
            Ok(outcomes) => {
                // The first message goes through the spool, which proves that both nodes have the same mail tree.
                if outcomes.contains(&Outcome::Stored) {
                    inline_peers.lock().insert(node);
                }
                outcomes
            }
            Err(DeliverError::NotStored(why)) => {
                // The node may have restarted with another mail tree.
                inline_peers.lock().remove(&node);
                tracing::warn!(node, "the owning node did not accept a delivery; will retry: {why}");
                return unreachable(why);
            }
            Err(DeliverError::Unknown(why)) => {
                tracing::warn!(node, "the outcome of a forwarded delivery is unknown: {why}");
                vec![Outcome::Unknown; group.len()]
            }
        };

        group.iter().zip(outcomes).map(|(delivery, outcome)| self.reply_or_retry(delivery, outcome)).collect()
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

    /// Reports a recipient's result, unless the delivery must be retried.
    fn reply_or_retry(&self, delivery: &RecipientDelivery, outcome: Outcome) -> Attempt<()> {
        match outcome {
            Outcome::Stored => {
                self.note(&delivery.record, ClientOutcome::Served);
                self.conclude(delivery, "forwarded", Ok(()))
            }
            Outcome::Refused(reply) => {
                let reply = LmtpReply::from_remote(reply.code, &reply.enhanced, reply.text);
                self.conclude(delivery, "refused", Err(reply))
            }
            Outcome::NotOwner(version) => Attempt::NotOwner(version),
            // A retry is safe, because any owner recognizes the message by its delivery key.
            Outcome::Unknown if delivery.append.delivery.is_some() => Attempt::Moved,
            Outcome::Unknown => self.defer(delivery, "unknown", &Refused::Unknown),
        }
    }
}
