//! Replication between sites.

mod alarms;
mod bodies;
mod catalog;
mod catch_up;
mod clustered;
mod conflict_reports;
mod first_use;
mod lag;
mod lag_status;
mod mass_removal;
mod modes;
mod policy;
mod quiescence;
mod renamed_users;
mod renumbered;
mod roaming;
pub(crate) mod rollback;
mod runbook;
mod survey;
mod uid_home;
mod uid_replies;
