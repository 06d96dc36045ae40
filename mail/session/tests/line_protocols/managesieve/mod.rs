//! Tests of the ManageSieve session against in-memory scripts.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "the fake backend panics on unexpected requests")]

mod login;
mod scripts;
mod world;
