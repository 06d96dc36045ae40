//! Tests of the POP3 session from a client's point of view.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "the fake backend panics on unexpected requests")]

mod failures;
mod handover;
mod login;
mod moves;
mod quorum_loss;
mod transaction;
mod world;
