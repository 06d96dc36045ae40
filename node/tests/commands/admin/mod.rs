//! The commands that manage accounts, messages and sessions.

mod account_changes;
mod accounts;
mod acl;
mod catalog_loss;
mod departed_users;
mod domains;
mod doveadm_api;
mod help;
mod homes;
mod messages;
mod quota;
pub(crate) mod quota_reports;
mod renames;
mod sessions;
mod shared_names;
mod typed_times;
