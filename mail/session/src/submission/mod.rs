//! The submission service (RFC 6409): a proxy without a queue, which checks a login and passes each message to an MTA.
//!
//! A session is two state machines, because an edge runs only the first: [`Login`], and then [`Sending`]. Neither uses an
//! account, so they have an interface of their own.
//!
//! Invariants:
//! - After a request that has an answer, a machine reads no further command until it has that answer.
//! - The driver reads from the client only when [`SmtpSession::poll`] returns `None`, which bounds the buffers.

mod dialogue;
#[doc(hidden)]
pub mod fuzz;
mod head;
mod login;
mod sending;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::CloseReason;
pub use head::message_id;
pub use login::{CheckOutcome, Login, LoginRequest, is_host_name};
pub use sending::{Refusal, Sending, SendingOptions, SendingRequest, Submitted};

pub trait SmtpSession {
    /// What the machine asks of the node. Each variant names the method that answers it.
    type Request;

    fn handle(&mut self, input: SmtpInput<'_>);

    /// Returns the driver's next action, or `None` if the machine waits for the client.
    fn poll(&mut self) -> Option<SmtpOutput<Self::Request>>;
}

#[derive(Clone, Copy, Debug)]
pub enum SmtpInput<'a> {
    Received(&'a [u8]),
    /// The client has been silent for too long.
    Idle,
    /// The time for a login is over.
    NoLogin,
    /// The session closes at the next command boundary.
    Stopping,
    Kicked(&'static str),
}

#[derive(Debug)]
pub enum SmtpOutput<R> {
    Send(Bytes),
    Request(R),
    Close(CloseReason),
}
