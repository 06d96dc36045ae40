//! Runs the operator's Lua scripts: the hooks, and user databases with Dovecot's interface.
//!
//! All calls block. A script is trusted like the configuration, so its limits guard against mistakes.

mod http;
mod library;
mod script;
mod users;

pub use script::{Script, ScriptError, ScriptHost, ScriptOptions};
pub use users::LuaUsers;
