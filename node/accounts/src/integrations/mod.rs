//! Calls to the operator's other systems: dictionaries, webhooks, Lua hooks and programs.

pub mod dicts;
pub mod events;
pub mod extractors;
pub mod hooks;
pub mod post_login;
pub mod programs;
