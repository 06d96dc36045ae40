//! End-to-end tests that run the `roost` binary as an operator would.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test is a stranger with files and sockets of its own, and stops at what it does not expect"
)]

// The fuzz targets that `corpus` compiles import their macro from a crate of this name.
extern crate self as libfuzzer_sys;

mod access;
mod account_changes;
mod accounts;
mod adoption;
mod alarms;
mod behind;
mod bodies;
mod boxes;
mod clock;
mod cluster;
mod configuration;
mod conflicts;
mod connections;
mod corpus;
mod delivery;
mod demo;
mod doctor;
mod dsync;
mod dsync_sources;
mod dsync_tls;
mod faults;
mod filters;
mod first_day;
mod first_use;
mod former;
mod growing;
mod healing;
mod help;
mod homes;
mod idle;
mod imap_clients;
mod killed;
mod lag;
mod last_segment;
mod losses;
mod lost;
mod mail_servers;
mod maildirs;
mod managesieve;
mod mass_removal;
mod messages;
mod metric_types;
mod moving;
#[path = "../mta/mod.rs"]
mod mta;
mod mta_auth;
mod node;
mod nodes;
mod noticed;
mod old_server;
mod on_nfs;
mod pair;
mod passwd_files;
mod policy;
mod put_back;
mod quota;
mod rebuild;
mod release;
mod renamed;
mod roaming;
mod runbook;
mod scripted_server;
mod sessions;
mod shared;
mod site;
mod sites;
mod stores;
mod strangers;
mod syncs;
mod text;
mod there_and_back;
mod traced;
