//! Tests of the ManageSieve session against in-memory scripts.

#![expect(clippy::unwrap_used, reason = "a test stops at what it does not expect")]
#![expect(clippy::wildcard_enum_match_arm, reason = "a fake answers what it is asked and panics at the rest")]

mod login;
mod scripts;
mod world;
