//! The subjects in which nodes can differ, and how this node tests each.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::comparison::{Check, Fitness, Offer, Unfitness};
use crate::context::NodeContext;
use crate::context::bucket_probe::BucketState;
use crate::context::deferral_findings::{StepWording, wording};
use crate::context::volume_report::next_step_for;
use crate::roster::messages::describe;
use crate::telemetry::metrics::SLOW_WRITE;
use crate::telemetry::user_shares::UsualOutcome;
use crate::time;
use crate::volume::mail_volume::{MailVolume, VolumeRole};
use crate::volume::monitor::VolumeMonitor;

/// Shorter than the time that another node waits for the results.
const TEST_WAIT: Duration = Duration::from_secs(2);
/// Shorter than the time for which a node must be outdone, so that a trouble which has ended moves nothing.
const STILL_DEFERS: Duration = Duration::from_secs(3);
const STATE_DISK: &str = "state disk";
const CHECK_DISK: &str = "Check that disk.";

impl Check {
    pub(super) fn fails(why: String, next_step: &str) -> Self {
        Self::Fails(Unfitness { why, next_step: next_step.to_owned() })
    }

    pub(super) fn impaired(took: Duration, why: String, next_step: &str) -> Self {
        Self::Impaired { ms: milliseconds(took), trouble: Unfitness { why, next_step: next_step.to_owned() } }
    }

    pub(super) fn works(took: Duration) -> Self {
        Self::Works { ms: milliseconds(took) }
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl NodeContext {
    /// From what this node has seen, without a test.
    pub(crate) fn known_fitness(&self) -> Fitness {
        let mut checks = BTreeMap::new();
        for volume in self.volumes.all() {
            let next_step = next_step_for(&volume);
            let check = match volume.trouble().filter(|trouble| trouble.state.is_unusable()) {
                Some(trouble) => Some(Check::fails(trouble.reason, &next_step)),
                None => check_speed(&volume.monitor, &next_step),
            };
            checks.extend(check.map(|check| (volume_subject(&volume), check)));
        }

        let state_disk = self.state_disk_failure().map(|why| Check::fails(why, CHECK_DISK));
        let state_disk = state_disk.or_else(|| check_speed(&self.prober.state_disk, CHECK_DISK));
        checks.extend(state_disk.map(|check| (STATE_DISK.to_owned(), check)));

        for (site, is_up, _) in self.replicator.links() {
            checks.insert(site_subject(site), check_link(site, is_up));
        }
        checks.extend(self.monitoring.vitals.lock().checks(time::now()));
        checks.extend(self.check_users());
        Fitness { offer: self.offer(), checks }
    }

    /// What the users get from each step, whatever the cause.
    fn check_users(&self) -> Vec<(String, Check)> {
        if self.has_named_trouble() {
            self.metrics.deferrals.forget_users();
        }

        // A node that stands aside has no users who could show that the trouble lasts.
        let is_aside = self.monitoring.standing.lock().is_aside();
        let mut checks = Vec::new();
        for (step, outcome) in self.metrics.deferrals.usual_outcomes() {
            let check = match outcome {
                UsualOutcome::Served => Check::works(Duration::ZERO),
                UsualOutcome::Deferred { ago, .. } if ago > STILL_DEFERS && !is_aside => continue,
                UsualOutcome::Deferred { cause, .. } => {
                    let StepWording { requests, next_step } = wording(step);
                    Check::fails(
                        format!("most {requests} fail there, unlike on another node: {cause}"),
                        next_step,
                    )
                }
            };
            // It sorts last, so that a subject which names the cause is reported instead.
            checks.push((format!("~{}", step.name()), check));
        }
        checks
    }

    /// Tests `subjects` anew, and the servers that only a test says anything about.
    pub(crate) async fn test_fitness(&self, subjects: &[String]) -> Fitness {
        self.metrics.deferrals.watch_users();

        let mut volumes = self.volumes.all();
        volumes.retain(|volume| subjects.contains(&volume_subject(volume)));
        let state_disk = async {
            if subjects.iter().any(|subject| subject == STATE_DISK) {
                self.prober.test_state_disk().await;
            }
        };
        let disks = futures::future::join(
            join_all(volumes.iter().map(|volume| self.prober.test(volume))),
            state_disk,
        );

        let mut peers = self.roster.peer_sites();
        peers.retain(|peer| subjects.contains(&site_subject(&peer.name)));
        let links = join_all(peers.iter().map(|peer| async {
            let answer = timeout(TEST_WAIT, describe(&self.node_tls, &peer.name, &peer.peers)).await;
            (site_subject(&peer.name), check_link(&peer.name, matches!(answer, Ok(Some(_)))))
        }));

        let (_, links, users, objects) =
            tokio::join!(timeout(TEST_WAIT, disks), links, self.check_user_database(), self.check_objects());
        let mut fitness = self.known_fitness();
        fitness.checks.extend(links);
        fitness.checks.insert("user database".to_owned(), users);
        fitness.checks.extend(objects.map(|check| ("objects".to_owned(), check)));
        fitness
    }

    async fn check_user_database(&self) -> Check {
        let failure = self.user_database_failure(TEST_WAIT).await;
        failure.map_or(Check::works(Duration::ZERO), |why| {
            Check::fails(why, "Check that node's way to the user database.")
        })
    }

    async fn check_objects(&self) -> Option<Check> {
        match self.bucket_state(TEST_WAIT).await {
            BucketState::NotConfigured | BucketState::Unknown => None,
            BucketState::WrittenAt(_) | BucketState::Unclaimed(_) => Some(Check::works(Duration::ZERO)),
            BucketState::Failed(why) => Some(Check::fails(
                format!("the object storage does not accept mail: {why}"),
                "Check that node's way to the object storage.",
            )),
        }
    }

    fn offer(&self) -> Offer {
        if !self.locking.may_change() || self.is_drained() || self.services.registry.is_stopping() {
            Offer::Nothing
        } else if self.locking.has_zero_weight() {
            Offer::LastResort
        } else {
            Offer::Share
        }
    }
}

/// Each node can have its own paths for the root and the alternative storage.
fn volume_subject(volume: &MailVolume) -> String {
    match volume.role {
        VolumeRole::Root => "mail.root".to_owned(),
        VolumeRole::Alternative => "mail.alternative".to_owned(),
        VolumeRole::Homes => format!("volume {}", volume.path.display()),
    }
}

fn site_subject(site: &str) -> String {
    format!("site {site}")
}

fn check_speed(monitor: &VolumeMonitor, next_step: &str) -> Option<Check> {
    let took = monitor.write_time()?;
    if took < SLOW_WRITE {
        return Some(Check::works(took));
    }
    let why = format!(
        "a write to {} takes {:.1} s, far longer than on another node",
        monitor.name,
        took.as_secs_f64()
    );
    Some(Check::impaired(took, why, next_step))
}

/// A node without the link can still serve, so it ranks above one that refuses users.
fn check_link(site: &str, is_up: bool) -> Check {
    if is_up {
        return Check::works(Duration::ZERO);
    }
    let why = format!("it cannot reach site {site}, although another node can");
    Check::impaired(Duration::MAX, why, "Check that node's route and firewall to that site.")
}
