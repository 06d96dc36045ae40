//! The commands that manage accounts, messages and sessions.

mod account_changes;
mod accounts;
mod acl;
mod help;
mod messages;
mod quota;
pub(crate) mod quota_reports;
mod sessions;
