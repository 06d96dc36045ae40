//! Several nodes in one site: membership, ownership, handover and failover.

mod admission;
mod authorities;
mod commands;
mod failover;
mod handover;
mod node_identity;
mod old_state;
mod one_tree;
mod rebuild;
mod share_volume;
mod unfit;
mod voters;
