//! Logs and metrics. Every layer of the node reports through this module.

pub mod activity;
pub mod audit;
pub mod backup_metrics;
pub mod cluster_metrics;
pub mod deferrals;
pub mod dovecot_syslog;
pub mod logging;
pub mod metrics;
pub mod user_shares;
