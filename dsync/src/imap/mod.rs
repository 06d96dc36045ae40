//! An IMAP client without I/O (RFC 3501, and RFC 7162 if the server supports it).
//!
//! [`Client`] takes bytes from the server and produces events and bytes to send. `wire` splits the input into
//! responses, `response` parses them, and `command` encodes commands.
//!
//! Invariants:
//! - The result does not depend on how the input is split into chunks.
//! - Message bodies are streamed to the caller and never accumulated. All other input has a size limit.
//! - Parsing terminates and does not panic on any input.

mod client;
mod command;
pub mod fuzz;
mod refusal;
mod response;
#[cfg(test)]
mod tests;
mod wire;

pub use client::{Client, CommandTag, Credentials, Event, ImapClientError, Options, Secret, SourceTlsMode};
pub use command::Command;
pub use refusal::is_temporary;
pub use response::{FetchedBody, FetchedItems, Namespace, Response, SourceListEntry, SourceNamespaceKind};
pub use wire::WireError;
