//! The requests that a session makes of its node, and their replies, by subject.
//!
//! A reply has the subject of its request, so a command handles only the replies of that subject.

pub(crate) mod auth;
pub(crate) mod delivery;
pub(crate) mod read;
pub(crate) mod shared;
pub(crate) mod spool;

use std::sync::Arc;

use account::api;
use bytes::Bytes;
use store::spool::Spooled;

use auth::{AuthReply, AuthRequest};
use delivery::{DeliveryReply, DeliveryRequest};
use read::{Read, ReadReply};
use shared::{SharedRequest, SharedSessionError};
use spool::{SpoolFailed, SpoolRequest};

/// Work that a session delegates to the node, because it needs I/O or may be slow.
#[derive(Debug)]
pub enum BackendRequest {
    Auth(AuthRequest),
    /// Modify this session's account, or get a fresh snapshot of it.
    Account(api::Request),
    Read(Read),
    Spool(SpoolRequest),
    Shared(SharedRequest),
    Delivery(DeliveryRequest),
    /// ManageSieve: validate a script, which may be slow.
    CheckScript(Arc<[u8]>),
    /// POP3: lock the maildrop for exclusive access (RFC 1939 §3).
    LockMaildrop,
}

/// The reply to each kind of [`BackendRequest`], in the same order.
#[derive(Debug)]
pub enum BackendReply {
    Auth(AuthReply),
    Account(Result<api::AccountResponse, api::Refused>),
    Read(ReadReply),
    Spooled(Result<Arc<Spooled>, SpoolFailed>),
    SharedOutput(Result<Bytes, SharedSessionError>),
    Delivery(DeliveryReply),
    /// The result of [`crate::managesieve::check`].
    Checked(Result<(), String>),
    Locked(Result<(), LockRefused>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockRefused {
    /// Another POP3 session holds the maildrop lock (RFC 2449 §8.1.1).
    InUse,
}
