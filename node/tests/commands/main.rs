//! End-to-end tests that run the `roost` binary as an operator would.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests use their own files and sockets, and panic on unexpected results"
)]

// The fuzz targets that `corpus` compiles import their macro from a crate of this name.
extern crate self as libfuzzer_sys;

mod accept_loss;
mod account_changes;
mod accounts;
mod acl;
mod adoption;
mod alarms;
mod bodies;
mod capabilities;
mod clock;
mod cluster;
mod configuration;
mod conflict_reports;
mod conflicts;
mod connections;
mod corpus;
mod dbox;
mod deliver_command;
mod delivery;
mod demo;
mod doctor;
mod dsync;
mod dsync_sources;
mod dsync_stores;
mod dsync_tls;
mod faults;
mod filters;
mod first_use;
mod fsync_count;
mod handover;
mod healing;
mod help;
mod imap_clients;
mod initial_setup;
mod installations;
mod killed;
mod lag;
mod lag_status;
mod last_segment;
mod legacy_stores;
mod mail_recovery;
mod mail_servers;
mod maildirs;
mod managesieve;
mod mass_removal;
mod messages;
mod metric_types;
mod modes;
#[path = "../mta/mod.rs"]
mod mta;
mod mta_auth;
mod node;
mod node_identity;
mod nodes;
mod old_server;
mod on_nfs;
mod one_tree;
mod operation;
mod packaging;
mod pair;
mod passwd_files;
mod policy;
mod proxy_protocol;
mod quiescence;
mod quota;
mod quota_reports;
mod rebuild;
mod release;
mod renamed_users;
mod roaming;
mod rollback;
mod round_trip;
mod runbook;
mod scripted_server;
mod sessions;
mod share_volume;
mod shared;
mod sieve_programs;
mod site;
mod sites;
mod storage;
mod text;
mod text_index;
mod traced;
mod uid_home;
mod uid_replies;
mod user_databases;
mod virtual_mailboxes;
mod webhooks;
