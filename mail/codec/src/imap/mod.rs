//! Codec for IMAP4rev1 (RFC 3501), IMAP4rev2 (RFC 9051) and the extensions listed in `command.rs`.
//!
//! The framer splits client input into commands and literals, and `parse/` parses one command. `encode.rs`
//! and `fetch_encode.rs` write responses. The session, not the codec, decides when a command is allowed.
//!
//! Invariants:
//! - No input causes a panic, unbounded recursion or buffering beyond `framer::Limits`.
//! - The frames do not depend on how the input is split across `push` calls, except for the sizes of message
//!   chunks.
//! - APPEND message data is passed on as it arrives and is never accumulated.

pub mod access;
pub mod capability;
pub mod command;
pub mod command_encode;
pub mod date;
pub mod encode;
pub mod fetch;
pub mod fetch_encode;
pub mod framer;
pub(crate) mod fuzz;
mod literal;
pub mod mailbox;
pub mod metadata;
pub mod notify;
mod parse;
pub mod quota;
pub mod response;
pub mod search;
pub mod set;
mod structure;
pub mod url;

pub use command::{Body, Command, Tag};
pub use encode::Encoder;
pub use fetch::{FetchItem, Partial, Section, SectionText};
pub use fetch_encode::FetchWriter;
pub use framer::{AppendDecision, Frame, Framer, Limits};
pub use mailbox::{ListPattern, MailboxError, MailboxNaming, NameEncoding, WireMailbox};
pub use parse::parse_command;
pub use response::{Code, Status};
pub use search::SearchKey;
pub use set::SequenceSet;
pub use structure::{body, body_structure, envelope};
