//! Tests of the LMTP, POP3 and ManageSieve sessions. They share one driver, and each has its own fake backend.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]
#![expect(clippy::wildcard_enum_match_arm, reason = "the fake backends panic on unexpected requests")]

mod driver;
mod lmtp;
mod managesieve;
mod pop3;
