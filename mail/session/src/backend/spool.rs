//! Spooling of an incoming message, for LMTP and APPEND.

use std::sync::Arc;

use bytes::Bytes;
use store::spool::Spooled;

/// A step in spooling a message. There is no reply until `Finish`, except that a failure is reported
/// immediately.
#[derive(Debug)]
pub enum SpoolRequest {
    Begin,
    /// LMTP: header fields to store in front of the message. It directly follows `Begin`.
    Prefix(Bytes),
    Write(Bytes),
    /// The message is complete.
    Finish {
        /// Earlier messages to spill from memory to the volume if memory is short. If that fails, this message fails too.
        earlier: Vec<Arc<Spooled>>,
    },
    Abandon,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpoolFailed {
    NoSpace,
    Failed(String),
}
