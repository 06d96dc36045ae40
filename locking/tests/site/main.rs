//! Tests of a multi-node site in one process: bootstrap, leader changes, partitions, lost replies and lost
//! disks.

mod crashes;
mod disks;
mod failover;
mod firewalls;
mod forming;
mod frozen;
mod giving;
mod groups;
mod grpc;
mod harness;
mod identity;
mod members;
mod replay;
mod schedule;
mod voters;
