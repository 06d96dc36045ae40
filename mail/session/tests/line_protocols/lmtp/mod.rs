//! Tests of the LMTP session from an MTA's point of view.

mod backend;
mod failures;
mod transactions;
