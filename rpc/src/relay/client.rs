//! Client side of the relay, used by the front end node to open a session on the owner or to forward a delivery.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::transport::Channel;

use super::wire::{self, admission, frame, relay_client::RelayClient};
use super::{Declined, Envelope, MESSAGE_BYTES_MAX, Outcome, Pipe, RelayOpen};
use crate::status::{is_connect_error, is_refusal, text};

/// Why a proxied session could not be opened. The session was not started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RelayOpenError {
    /// The node is down, partitioned, or failed authentication.
    #[error("node cannot be reached: {0}")]
    Unreachable(String),
    #[error("the other node refuses: {0}")]
    Refused(String),
    #[error("declined: {0:?}")]
    Declined(Declined),
}

/// Why a forwarded delivery returned no outcomes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeliverError {
    /// The message was not stored: the call was never sent, or the owner refused the whole call.
    #[error("not delivered: {0}")]
    NotStored(String),
    /// The message may have been stored.
    #[error("no answer to a delivery: {0}")]
    Unknown(String),
}

fn client(channel: Channel) -> RelayClient<Channel> {
    RelayClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Opens a session on the owner. `within` limits the wait for admission, not the session's length.
pub fn proxy_session(
    channel: Channel,
    open: &RelayOpen,
    within: Duration,
) -> BoxFuture<'_, Result<Pipe, RelayOpenError>> {
    Box::pin(async move {
        match tokio::time::timeout(within, request_admission(channel, open)).await {
            Ok(begun) => begun,
            Err(_) => {
                Err(RelayOpenError::Unreachable(format!("no answer within {} s", within.as_secs_f32())))
            }
        }
    })
}

async fn request_admission(channel: Channel, open: &RelayOpen) -> Result<Pipe, RelayOpenError> {
    let (outgoing, frames) = mpsc::unbounded_channel();
    let first = wire::Frame { frame: Some(frame::Frame::Open(open.to_wire())) };
    // This cannot fail, because the receiver is still in scope.
    let _ = outgoing.send(first);

    let called = client(channel).carry(UnboundedReceiverStream::new(frames)).await;
    let mut incoming = called.map_err(|status| open_error(&status))?.into_inner();
    let answer = incoming.message().await.map_err(|status| open_error(&status))?;

    let refused = |what: &str| RelayOpenError::Refused(what.to_owned());
    let answer = answer.and_then(|frame| frame.frame).ok_or_else(|| refused("it did not answer"))?;
    let frame::Frame::Admission(wire::Admission { admission: Some(admission) }) = answer else {
        return Err(refused("it sent an unrecognized response: run the same version of roost on both"));
    };
    match admission {
        admission::Admission::Admitted(_) => Ok(Pipe::new(outgoing, incoming, Bytes::new())),
        admission::Admission::NotOwner(version) => Err(RelayOpenError::Declined(Declined::NotOwner(version))),
        admission::Admission::TooManySessions(_) => Err(RelayOpenError::Declined(Declined::TooManySessions)),
        admission::Admission::Unavailable(why) => Err(RelayOpenError::Declined(Declined::Unavailable(why))),
    }
}

fn open_error(status: &Status) -> RelayOpenError {
    if is_refusal(status) {
        RelayOpenError::Refused(status.message().to_owned())
    } else {
        RelayOpenError::Unreachable(text(status))
    }
}

/// Forwards a delivery to the node that owns the recipients' accounts.
pub fn deliver(
    channel: Channel,
    envelope: &Envelope,
    within: Duration,
) -> BoxFuture<'_, Result<Vec<Outcome>, DeliverError>> {
    Box::pin(async move {
        let answered = tokio::time::timeout(within, client(channel).deliver(envelope.to_wire())).await;
        let delivered = match answered {
            Ok(Ok(delivered)) => delivered.into_inner(),
            Ok(Err(status)) if is_refusal(&status) => {
                return Err(DeliverError::NotStored(status.message().to_owned()));
            }
            Ok(Err(status)) if is_connect_error(&status) => {
                return Err(DeliverError::NotStored(text(&status)));
            }
            Ok(Err(status)) => return Err(DeliverError::Unknown(text(&status))),
            Err(_) => return Err(DeliverError::Unknown(format!("no reply within {} s", within.as_secs()))),
        };
        let outcomes: Vec<_> = delivered.outcomes.into_iter().map(Outcome::from_wire).collect();
        if outcomes.len() == envelope.recipients.len() {
            Ok(outcomes)
        } else {
            Err(DeliverError::Unknown(
                "the number of outcomes does not match the number of recipients".to_owned(),
            ))
        }
    })
}
