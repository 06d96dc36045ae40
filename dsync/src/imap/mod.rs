//! Another server, asked by IMAP (RFC 3501, and RFC 7162 where it has that): a conversation without a socket.
//!
//! [`Client`] is handed what the server sent, and says what to send and what was heard. `wire` cuts octets into responses,
//! `response` reads them, `command` writes what is asked.
//!
//! Invariants
//! - How octets are split on the way changes nothing.
//! - A message's octets are handed on as they come, and are never collected here. All else has limits.
//! - Whatever a server sends, reading it ends, and nothing panics.

mod client;
mod command;
mod refusal;
mod response;
#[cfg(test)]
mod tests;
mod wire;

pub use client::{Client, Credentials, Event, Options, Protection, Secret, Ticket, Trouble};
pub use command::Command;
pub use refusal::is_temporary;
pub use response::{Fetched, Listed, Namespace, Response, Space, Text};
pub use wire::WireError;
