//! Parses commands and encodes responses for the mail protocols, with one module for each protocol.
//!
//! This crate handles syntax only. No input causes a panic, unbounded recursion or buffering beyond the
//! limits.

pub mod client_address;
pub mod dovecot_auth;
#[doc(hidden)]
pub mod fuzz;
pub mod imap;
pub mod line;
pub mod lmtp;
pub mod managesieve;
pub mod pop3;
pub mod sasl;
pub mod smtp;
