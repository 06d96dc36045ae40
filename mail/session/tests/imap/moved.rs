//! Reruns the transcripts of `main.rs`, moving each session to another node at every command boundary and
//! during IDLE (L-CN3). The client must see no difference.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "the fake backend panics on unexpected requests")]

mod access;
mod append;
mod chunks;
mod copy;
mod fetch;
mod guest;
mod handover;
mod idle;
mod limits;
mod list;
mod login;
mod mailbox;
mod metadata;
mod qresync;
mod quorum_loss;
mod quota;
mod random;
mod script;
mod search;
mod select;
mod shared;
mod store;
mod world;

/// Sessions are exported and resumed at every opportunity.
const MOVES: bool = true;
