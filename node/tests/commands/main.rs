//! The built binary, as an operator uses it.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test is a stranger with files and sockets of its own, and stops at what it does not expect"
)]

// Where the fuzz targets look for their macro (`corpus`).
extern crate self as libfuzzer_sys;

mod access;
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
mod corpus;
mod demo;
mod doctor;
mod dsync;
mod dsync_tls;
mod faults;
mod filters;
mod first_use;
mod former;
mod growing;
mod healing;
mod help;
mod homes;
mod idle;
mod killed;
mod lag;
mod last_segment;
mod losses;
mod lost;
mod managesieve;
mod mass_removal;
mod messages;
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
mod policy;
mod put_back;
mod quota;
mod rebuild;
mod release;
mod renamed;
mod roaming;
mod runbook;
mod sessions;
mod shared;
mod site;
mod sites;
mod stores;
mod strangers;
mod syncs;
mod there_and_back;
mod traced;
