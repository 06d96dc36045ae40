//! End-to-end tests that run the `roost` binary as an operator would.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests use their own files and sockets, and panic on unexpected results"
)]

// The fuzz targets that `corpus` compiles import their macro from a crate of this name.
extern crate self as libfuzzer_sys;

mod admin;
mod backup;
mod clients;
mod cluster;
mod conflicts;
mod corpus;
mod defaults;
mod delivery;
mod fixtures;
mod guards;
mod helpdesk;
mod hosting;
mod installations;
mod jmap;
mod joining;
mod migration;
#[path = "../mta/mod.rs"]
mod mta;
mod operation;
mod recovery;
mod sending;
mod setup;
mod sites;
mod storage;
mod user_databases;
