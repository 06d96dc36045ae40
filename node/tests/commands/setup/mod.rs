//! Installing, configuring and first starting a node.

mod configuration;
pub(crate) mod demo;
mod doctor;
mod initial_setup;
mod packaging;
