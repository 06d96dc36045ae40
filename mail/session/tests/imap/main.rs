//! Tests of the IMAP session as transcripts against an in-memory account, one module per family of commands.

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
mod moves;
mod qresync;
mod quorum_loss;
mod quota;
mod random;
mod script;
mod search;
mod select;
mod shared;
mod sort;
mod store;
mod world;

/// Whether each session moves to another node at every command boundary and during IDLE (L-CN3). The client must see
/// no difference, so `cargo xtask` runs the transcripts both ways.
fn sessions_move() -> bool {
    std::env::var_os("ROOST_MOVE_SESSIONS").is_some()
}
