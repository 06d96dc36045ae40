//! The admin protocol, which runs an operator's command inside the running server.
//!
//! The client sends its arguments as typed, and the server parses them with the same definitions. Output and
//! standard input are streamed, so neither is buffered whole.
//!
//! Invariants:
//! - A call ends with an exit code or an error. A server that dies midway is never mistaken for success.
//! - Truncated input is never mistaken for complete input.
//! - Both directions apply backpressure, so buffering is bounded.

mod client;
mod forward;
mod server;
mod socket;

use bytes::Bytes;

pub use client::{AdminClient, CallError, ConnectError, Replies};
pub use forward::{
    AdmittedCommand, CommandForwardError, ForwardHandler, PeerService, RemoteCommand, begin, peer_service,
};
pub use server::{Captured, Events, Handler, HungUp, Input, InputError, ServeError, captured, serve};
pub use socket::{AdminSocket, BindError, PATH_BYTES_MAX};

/// The protocol version, incremented on incompatible changes. Client and server are one binary, but it can be
/// upgraded while the server runs.
pub const VERSION: u32 = 1;
/// The maximum size of one event or chunk. Longer data is split.
pub const CHUNK_BYTES_MAX: usize = 256 << 10;

/// A command line to run on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The subcommand and all that follows it, without the global options.
    pub arguments: Vec<String>,
    /// Set if another node forwarded the command.
    pub forwarded: Option<ForwardContext>,
}

/// Extra context that accompanies a forwarded command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForwardContext {
    /// The one user to run the command for, if the arguments select several.
    pub user: Option<String>,
    /// True if output for earlier users has already been printed.
    pub continued: bool,
}

/// Why a node declined a forwarded command. The command was not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Declined {
    /// The node does not own the account, as of this ownership version.
    NotOwner(u64),
    Unavailable(String),
}

/// An output event of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Stdout(Bytes),
    Stderr(Bytes),
    Progress(Progress),
    /// The exit code. This is always the last event.
    Finished(u8),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    /// `None` if the total is unknown.
    pub total: Option<u64>,
    pub unit: String,
    pub label: String,
}

/// Code generated from `proto/admin.proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod wire {
    tonic::include_proto!("roost.admin.v1");
}
