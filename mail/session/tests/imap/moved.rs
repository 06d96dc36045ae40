//! Reruns the transcripts of `main.rs`, moving each session to another node at every command boundary and
//! during IDLE (L-CN3). The client must see no difference.

#![expect(clippy::unwrap_used, reason = "a test stops at what it does not expect")]
#![expect(clippy::wildcard_enum_match_arm, reason = "a fake answers what it is asked and panics at the rest")]

mod abroad;
mod access;
mod append;
mod chunks;
mod copy;
mod fetch;
mod frozen;
mod guest;
mod handover;
mod idle;
mod limits;
mod list;
mod login;
mod mailbox;
mod metadata;
mod qresync;
mod quota;
mod random;
mod script;
mod search;
mod select;
mod store;
mod world;

/// Sessions are exported and resumed at every opportunity.
const MOVES: bool = true;
