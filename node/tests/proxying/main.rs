//! Tests of proxying and handover between nodes.
//!
//! Three nodes run in one process, each with its own runtime, and use mutual TLS on loopback. Clients connect
//! to node 1, the edge node, while nodes 2 and 3 own most accounts. Some tests set ownership directly. The
//! others run a full site, with one mail tree and three Raft voters.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a test is a stranger with files, sockets and clocks of its own, and stops at what it does not expect"
)]

mod background;
mod busy;
mod deliveries;
mod extensions;
mod faulty_volume;
mod filters;
mod frozen;
mod habits;
mod hangs;
mod moves;
#[path = "../mta/mod.rs"]
mod mta;
mod owner_changes;
mod sessions;
mod site;
mod stops;
mod world;
