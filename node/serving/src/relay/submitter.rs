//! The client that submits a message, and what is recorded about the outcome.

use std::net::IpAddr;

use codec::smtp::MtaReply;
use session::submission::Submitted;

use crate::telemetry::activity::{Activity, ActivityKind};
use crate::telemetry::deferrals::{ClientOutcome, ServiceStep};
use crate::telemetry::metrics::Metrics;

#[derive(Clone)]
pub(crate) struct Submitter {
    pub(crate) protocol: &'static str,
    pub(crate) user: String,
    pub(crate) remote: IpAddr,
    /// The argument of its EHLO.
    pub(crate) host_name: Option<String>,
}

impl Submitter {
    /// The MTA's `reply` has its queue id.
    pub(crate) fn log_sent(&self, message: Submitted, reply: &MtaReply) {
        let Self { protocol, user, remote, .. } = self;
        let Submitted { sender, recipients, message_id, trace_id, .. } = &message;
        let reply = reply.to_string();
        tracing::info!(user, %remote, protocol, sender, recipients, message_id, trace_id, reply, "message submitted");

        Activity { reply: Some(reply), ..self.activity(ActivityKind::Submission, message) }.record();
    }

    pub(crate) fn log_refused(&self, message: Submitted, why: &str) {
        let Self { protocol, user, remote, .. } = self;
        let Submitted { sender, message_id, .. } = &message;
        tracing::info!(user, %remote, protocol, why, sender, message_id, "submission refused");

        Activity { why: Some(why.to_owned()), ..self.activity(ActivityKind::SubmissionRefused, message) }
            .record();
    }

    pub(crate) fn note(&self, metrics: &Metrics, outcome: ClientOutcome) {
        metrics.deferrals.record(ServiceStep::Submission, self.protocol, &self.user, outcome);
    }

    fn activity(&self, kind: ActivityKind, message: Submitted) -> Activity {
        Activity {
            service: Some(self.protocol.to_owned()),
            remote: Some(self.remote.to_string()),
            from: message.sender,
            message_id: message.message_id,
            ..Activity::new(kind, &self.user)
        }
    }
}
