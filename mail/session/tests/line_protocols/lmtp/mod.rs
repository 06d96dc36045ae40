//! Tests of the LMTP session from an MTA's point of view.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "the fake backend panics on unexpected requests")]

mod failures;
mod transactions;
mod world;
