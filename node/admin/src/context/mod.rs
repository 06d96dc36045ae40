//! The state of a running node, and what the node knows about its own health. The server assembles it, and
//! operations work on it.

mod backup_report;
mod bucket_probe;
mod claim_findings;
pub mod contents;
mod deferral_findings;
pub mod fitness;
pub mod health;
mod job_findings;
mod leftover_report;
mod link_report;
pub mod outages;
pub mod reach;
pub mod report;
pub mod restarts;
pub mod settings;
mod setup_findings;
pub mod tokens;
pub mod verdict;
pub mod volume_report;

use std::path::PathBuf;
use std::sync::Arc;

use config::Config;
use locking::Locking;
use nfs_compat::Fs;
use replication::replicator::Replicator;
use rpc::tls::NodeTls;
use site_claim::SiteClaim;
use thread_safe::ThreadSafe;

use crate::frontend::key_files::KeyFiles;
use crate::roster::store::RosterStore;
use crate::roster::{Roster, RosterRefusal};
use crate::services::Services;
use crate::settings::running::RunningSettings;
use crate::telemetry::metrics::Metrics;
use crate::volume::io_pool::{IoClass, Whose};
use crate::volume::prober::VolumeProber;
use crate::volume::site_volumes::SiteVolumes;
use report::Monitoring;

/// The shared state of a running node.
#[derive(ThreadSafe)]
pub struct NodeContext {
    pub name: String,
    /// With the members and peer sites of the node's start. `roster` has the present ones.
    pub config: Config,
    pub roster: Arc<RosterStore>,
    pub config_file: PathBuf,
    pub settings: RunningSettings,
    /// Makes the node exit, so that its supervisor starts it again.
    pub restart: Arc<tokio::sync::Notify>,
    /// Held while this node admits another to the site.
    pub admitting: tokio::sync::Mutex<()>,
    pub jobs: jobs::Runner,
    pub metrics: Arc<Metrics>,
    pub services: Arc<Services>,
    pub locking: Locking,
    /// The TLS identity for connections between nodes.
    pub node_tls: NodeTls,
    pub keys: Arc<KeyFiles>,
    pub fs: Arc<dyn Fs>,
    pub claim: Arc<SiteClaim>,
    pub volumes: Arc<SiteVolumes>,
    pub prober: Arc<VolumeProber>,
    pub replicator: Arc<Replicator>,
    /// True in a multi-node site whose ownership is managed by the coordination service.
    pub balances: bool,
    pub started_unix_s: i64,
    pub monitoring: Monitoring,
}

impl NodeContext {
    pub async fn refresh_roster(&self) -> Result<(), RosterRefusal> {
        let roster = Arc::clone(&self.roster);
        let refreshed = self.services.threads.run(Whose::Node, IoClass::Site, move || roster.refresh()).await;
        let refreshed = refreshed.map_err(|why| RosterRefusal::Unavailable(why.to_string()))?;
        refreshed.map_err(|error| RosterRefusal::Unavailable(format!("{error:#}")))
    }

    /// See [`RosterStore::change`].
    pub async fn change_roster<T: Send + 'static>(
        &self,
        edit: impl Fn(&mut Roster) -> Result<T, RosterRefusal> + Send + 'static,
    ) -> Result<T, RosterRefusal> {
        let roster = Arc::clone(&self.roster);
        let changed =
            self.services.threads.run(Whose::Node, IoClass::Site, move || roster.change(edit)).await;
        changed.map_err(|why| RosterRefusal::Unavailable(why.to_string()))?
    }
}
