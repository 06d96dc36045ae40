//! Installing, configuring and first starting a node.

mod configuration;
mod containers;
pub(crate) mod demo;
mod doctor;
mod first_node;
mod initial_setup;
mod packaging;
mod several_machines;
