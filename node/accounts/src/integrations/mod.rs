//! Calls to the operator's other systems: dictionaries, webhooks, Lua hooks and programs.

pub mod dicts;
pub mod events;
pub mod hooks;
pub mod programs;
