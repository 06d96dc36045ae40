//! Tests of the LMTP session from an MTA's point of view.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]
#![expect(clippy::wildcard_enum_match_arm, reason = "what the protocol never asks is a failed test")]

mod failures;
mod transactions;
mod world;
