//! Notices that this node's process is starved of processor time, keeps losing touch with its site, or keeps crashing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use jobs::{Job, Next, Trigger};

use super::comparison::{Check, Unfitness};
use super::short_runs;
use crate::context::NodeContext;
use crate::time;

const INTERVAL: Duration = Duration::from_secs(1);
/// The process sleeps for this long, to see how late it wakes.
const NAP: Duration = Duration::from_millis(120);
/// The median of this many naps counts, so that a single pause does not.
const NAPS: usize = 9;
const STARVED_FROM: Duration = Duration::from_millis(200);
/// A node flaps if it loses its session twice within this time.
const RELAPSE_WITHIN: Duration = Duration::from_secs(60);
/// It has stopped flapping after this long.
const STEADY_AFTER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Vitals {
    /// How late the latest naps have ended.
    delays: VecDeque<Duration>,
    lost_sessions: u64,
    last_loss: Option<Instant>,
    flapping: Option<Flapping>,
}

struct Flapping {
    trouble: Unfitness,
    until: Instant,
}

impl Unfitness {
    pub(crate) fn crash_loop() -> Self {
        let why = "it keeps crashing soon after its start".to_owned();
        Self { why, next_step: "Read that node's log, and check its memory limit.".to_owned() }
    }
}

impl Vitals {
    pub(crate) fn note_flapping(&mut self, trouble: Unfitness, now: Instant) {
        self.flapping = Some(Flapping { trouble, until: now + STEADY_AFTER });
    }

    fn record(&mut self, delay: Duration, lost_sessions: u64, now: Instant) {
        self.delays.push_front(delay);
        self.delays.truncate(NAPS);

        for _ in std::mem::replace(&mut self.lost_sessions, lost_sessions)..lost_sessions {
            if self.last_loss.replace(now).is_some_and(|before| now < before + RELAPSE_WITHIN) {
                let why = "it keeps losing touch with the other nodes".to_owned();
                self.note_flapping(
                    Unfitness { why, next_step: "Check that node's network.".to_owned() },
                    now,
                );
            }
        }
    }

    pub(super) fn checks(&self, now: Instant) -> [(String, Check); 2] {
        let mut delays = Vec::from(self.delays.clone());
        delays.sort_by(|one, other| other.cmp(one));
        let delay = delays.get(NAPS / 2).copied().unwrap_or_default();
        let processor = if delay < STARVED_FROM {
            Check::works(delay)
        } else {
            let why = format!(
                "its process waits {} ms for a processor, far longer than another node",
                delay.as_millis()
            );
            Check::impaired(delay, why, "Check that host's load and memory, and the service's CPU limit.")
        };

        let lease = match self.flapping.as_ref().filter(|flapping| now < flapping.until) {
            Some(flapping) => Check::Impaired { ms: u64::MAX, trouble: flapping.trouble.clone() },
            None => Check::works(Duration::ZERO),
        };
        [("processor".to_owned(), processor), ("lease".to_owned(), lease)]
    }
}

pub struct MeasureVitals {
    node: Arc<NodeContext>,
    /// `None` once this run has lasted.
    short_until: Option<Instant>,
}

impl MeasureVitals {
    pub fn new(node: Arc<NodeContext>) -> Self {
        Self { node, short_until: Some(time::now() + short_runs::LASTING) }
    }
}

#[async_trait]
impl Job for MeasureVitals {
    fn name(&self) -> String {
        "measure this node's delays".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let began = time::now();
        tokio::time::sleep(NAP).await;
        let delay = began.elapsed().saturating_sub(NAP);

        self.node.monitoring.vitals.lock().record(delay, self.node.locking.lost_sessions(), time::now());

        if self.short_until.take_if(|until| time::now() >= *until).is_some() {
            let node = Arc::clone(&self.node);
            // The state disk may hang.
            tokio::task::spawn_blocking(move || short_runs::clear(&*node.fs, &node.config.node.state_dir));
        }
        Ok(Next::OnTrigger)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn troubled(vitals: &Vitals, now: Instant) -> Vec<String> {
        let checks = vitals.checks(now).into_iter();
        checks
            .filter(|(_, check)| !matches!(check, Check::Works { .. }))
            .map(|(subject, _)| subject)
            .collect()
    }

    #[test]
    fn a_process_is_starved_only_if_most_of_its_naps_end_late() {
        let now = time::now();
        let mut vitals = Vitals::default();
        for _ in 0..NAPS / 2 {
            vitals.record(Duration::from_secs(30), 0, now);
            assert!(troubled(&vitals, now).is_empty());
        }
        vitals.record(STARVED_FROM, 0, now);
        assert_eq!(troubled(&vitals, now), ["processor"]);
    }

    #[test]
    fn a_node_flaps_from_its_second_loss_within_a_minute() {
        let start = time::now();
        let at = |second| start + Duration::from_secs(second);
        let mut vitals = Vitals::default();
        for (lost, second) in [(1, 0), (2, 70), (2, 80)] {
            vitals.record(Duration::ZERO, lost, at(second));
            assert!(troubled(&vitals, at(second)).is_empty());
        }

        vitals.record(Duration::ZERO, 3, at(90));
        assert_eq!(troubled(&vitals, at(119)), ["lease"]);
        assert!(troubled(&vitals, at(120)).is_empty());

        vitals.record(Duration::ZERO, 5, at(200));
        assert_eq!(troubled(&vitals, at(200)), ["lease"], "both losses fall between two measurements");
    }
}
