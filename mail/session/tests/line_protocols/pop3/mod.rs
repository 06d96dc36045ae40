//! Tests of the POP3 session from a client's point of view.

mod backend;
mod failures;
mod handover;
mod login;
mod moves;
mod quorum_loss;
mod transaction;
