//! Tools that work on an account without being its owner, and write no journal record.

pub mod altmove;
pub mod dump;
pub mod offline;
pub mod other_server;
pub mod saved;
