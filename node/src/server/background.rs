//! Starts a node's background jobs. A new job gets a line here, or in the list of its module.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use jobs::{Job, Next, Trigger};
use locking::Locking;
use replication::standby::WatchPromotion;
use tokio::sync::watch;

use super::cluster_log::LogCluster;
use super::reconfigure::follow_settings::FollowSettings;
use super::{NodeContext, follow_roster, keep_claim, options};
use crate::accounts::Registry;
use crate::accounts::homes::caches::PruneCaches;
use crate::admin::backup::schedule::BackupSchedule;
use crate::admin::cluster::clocks::ConfirmClock;
use crate::admin::cluster::step_aside::StepAsideWhileUnfit;
use crate::admin::revocation::FollowRevocations;
use crate::admin::usage::upkeep::{CountGroups, ExchangeUsage};
use crate::cluster::router::{Router, SignalMovedSessions};
use crate::context::fitness::vitals::MeasureVitals;
use crate::context::outages::RecordOutages;
use crate::context::report::SampleHealth;
use crate::frontend::adopted_subscriptions::PassOnSubscriptions;
use crate::rebalance::Balance;
use crate::rebalance::drain_idle::TransferIdleBuckets;
use crate::rebalance::handover::StartHandovers;
use crate::relay::ProbeRelay;
use crate::sandbox::late_mounts::RestartForLateMounts;
use crate::time::ClockStepDetector;
use crate::time::trusted::RecordTime;
use crate::volume::prober::ProbeVolumes;

const TICK: Duration = Duration::from_secs(1);

/// The jobs run until the node has ended, except that it makes no backup and keeps its standing once it is `stopping`.
pub(super) fn start(node: &Arc<NodeContext>, stopping: &watch::Receiver<bool>) {
    let NodeContext { config, jobs, locking, services, .. } = &**node;

    services.lifecycle.start_jobs(jobs, locking);
    keep_claim::start_jobs(node);
    node.replicator.start(node.clone(), jobs);
    if services.standby.is_configured() {
        jobs.start(WatchPromotion::new(node.clone()));
    }

    jobs.start(StartHandovers(Arc::clone(services)));
    jobs.start(TransferIdleBuckets(Arc::clone(services)));
    jobs.start(SignalMovedSessions {
        router: services.router.clone(),
        sessions: Arc::clone(&services.sessions),
    });
    jobs.start(FollowAddresses { locking: locking.clone(), router: services.router.clone() });
    if node.balances {
        jobs.start(Balance::new(locking.clone(), Arc::clone(&node.metrics)));
        jobs.start(LogCluster::new(locking.clone()));
        jobs.start(ConfirmClock(Arc::clone(node)));
        jobs.start(MeasureVitals::new(Arc::clone(node)));
        jobs.until(stopping.clone()).start(StepAsideWhileUnfit::new(Arc::clone(node)));
    }

    jobs.start(TickAccounts(Arc::clone(&services.registry)));
    jobs.start(PruneCaches {
        fs: Arc::clone(&node.fs),
        directory: services.registry.context().caches.clone(),
    });
    jobs.start(ProbeVolumes::new(Arc::clone(&node.prober), Arc::clone(&node.metrics)));
    jobs.start(RestartForLateMounts::new(Arc::clone(&node.restart)));

    jobs.start(ClockStepDetector::from_now());
    jobs.start(RecordTime::new(Arc::clone(&node.fs), config.node.state_dir.clone()));
    jobs.start(FollowRevocations(Arc::clone(node)));
    jobs.start(ExchangeUsage::new(Arc::clone(node)));
    jobs.until(stopping.clone()).start(CountGroups::new(Arc::clone(node)));
    jobs.start(SampleHealth::new(Arc::clone(node)));
    jobs.start(RecordOutages::new(Arc::clone(node)));

    if let Some(every) = config.backup.every {
        jobs.until(stopping.clone()).start(BackupSchedule { node: Arc::clone(node), every });
    }
    if let Some(relay) = &services.relay {
        jobs.start(ProbeRelay::new(Arc::clone(relay), options::sending::probing(config)));
    }
    if config.acl.adopt_owners_subscriptions {
        jobs.start(PassOnSubscriptions::new(Arc::clone(services)));
    }
    if config.can_invite() {
        follow_roster::start_jobs(node);
        jobs.start(FollowSettings(Arc::clone(node)));
    }
}

struct TickAccounts(Arc<Registry>);

#[async_trait]
impl Job for TickAccounts {
    fn name(&self) -> String {
        "schedule the accounts' upkeep".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(TICK)
    }

    async fn step(&mut self) -> Result<Next> {
        self.0.tick();
        Ok(Next::OnTrigger)
    }
}

/// Keeps the router's addresses up to date, including those of nodes added by command.
struct FollowAddresses {
    locking: Locking,
    router: Router,
}

#[async_trait]
impl Job for FollowAddresses {
    fn name(&self) -> String {
        "follow the members' addresses".into()
    }

    /// The map changes in bursts, but membership rarely changes.
    fn trigger(&self) -> Trigger {
        Trigger::on(self.locking.map_changes()).with_rest(TICK)
    }

    async fn step(&mut self) -> Result<Next> {
        for node in self.locking.nodes() {
            self.router.update_address(node.id.0, &node.address);
        }
        Ok(Next::OnTrigger)
    }
}
