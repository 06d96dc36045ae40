//! The log line and the activity record of one delivery to one recipient: where the message was stored, and what Sieve did with it.
//!
//! Invariants
//! - Of the message, only the `Message-ID` field is logged. The reason of a `reject` is not, because a script can quote the message in it.

use model::MailboxName;
use parking_lot::Mutex;
use session::Envelope;

use super::DeliveryError;
use crate::telemetry::activity::{Activity, ActivityKind};

/// Collects the steps of a delivery as they are completed.
#[derive(Default)]
pub struct DeliveryReport {
    mailboxes: Mutex<Vec<String>>,
    actions: Mutex<Vec<String>>,
}

impl DeliveryReport {
    pub(super) fn stored(&self, mailbox: &MailboxName) {
        push(&self.mailboxes, mailbox.to_string());
    }

    /// Records a Sieve action under its command name.
    pub(super) fn action(&self, action: impl Into<String>) {
        push(&self.actions, action.into());
    }

    pub fn log(self, user: &str, envelope: Option<&Envelope>, outcome: &Result<(), DeliveryError>) {
        let joined = |list: Mutex<Vec<String>>| {
            let list = list.into_inner();
            (!list.is_empty()).then(|| list.join(", "))
        };
        let mailbox = joined(self.mailboxes);
        let sieve = joined(self.actions);
        let (from, message_id) = envelope.map(|envelope| (&*envelope.sender, &*envelope.message_id)).unzip();
        let activity = Activity {
            mailbox: mailbox.clone(),
            sieve: sieve.clone(),
            from: from.map(str::to_owned),
            author: envelope.map(|envelope| envelope.author.to_string()).filter(|author| !author.is_empty()),
            message_id: message_id.filter(|id| !id.is_empty()).map(str::to_owned),
            ..Activity::new(ActivityKind::Delivery, user)
        };
        let Err(why) = outcome else {
            activity.record();
            return tracing::info!(user, from, message_id, mailbox, sieve, "message delivered");
        };

        let reply = why.reply();
        let reply = format!("{} {}", reply.code, reply.enhanced);
        let why = if let DeliveryError::Refused(why) = why { Some(why.to_string()) } else { None };
        tracing::info!(user, from, message_id, mailbox, sieve, reply, why, "message refused");

        let why = why.map_or_else(|| reply.clone(), |why| format!("{reply} {why}"));
        Activity { kind: ActivityKind::DeliveryRefused, why: Some(why), ..activity }.record();
    }
}

fn push(list: &Mutex<Vec<String>>, item: String) {
    let mut list = list.lock();
    if !list.contains(&item) {
        list.push(item);
    }
}
