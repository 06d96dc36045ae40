//! `[log]`: the log and the audit log.

use std::path::PathBuf;

use crate::key::OnRole::Used;
use crate::key::{Reload, Scope};
use crate::section::section;
use crate::value::{LogFormat, LogLevel, Size};

section! {
    /// `[log]`
    #[key(scope = Scope::SiteOrNode)]
    Log requires [] {
        /// "error", "warn", "info", "debug" or "trace".
        #[key(edge = Used, arbiter = Used, reload = Reload::Live)]
        level: LogLevel = LogLevel::Info,
        /// "text" or "json".
        #[key(edge = Used, arbiter = Used)]
        format: LogFormat = LogFormat::Text,
        /// The audit log, as JSON lines. The default is audit.jsonl in node.state_dir.
        #[key(scope = Scope::Node)]
        audit: Option<PathBuf> = None,
        /// Space in node.state_dir for the recent logins, deliveries, moves and expunges that `roost activity`
        /// shows. "0" records nothing.
        activity: Size = Size::mebibytes(64),
        /// A syslog socket, such as "/dev/log". It gets Dovecot's line for each connection whose logins fail, so that rules
        /// which ban addresses by Dovecot's log keep working.
        #[key(scope = Scope::Node, edge = Used)]
        dovecot_syslog: Option<PathBuf> = None,
        /// Whether that socket also gets the line that Dovecot writes with auth_verbose.
        #[key(scope = Scope::Node, edge = Used)]
        dovecot_auth_verbose: bool = false,
    }
}
