//! State-space exploration of J1: at most one session has witnesses accepted per bucket and epoch, epochs
//! increase with every grant, and counters never decrease.
//!
//! The model has two nodes and one bucket. Short histories are checked exhaustively, and long ones at random.

use std::collections::BTreeMap;

use locking::command::*;
use locking::state::*;
use model::Epoch;
use proptest::prelude::*;

const BUCKET: Bucket = 300;
const SUBKEY: Subkey = [1; 16];

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A node restarts. `replaces` is true if its old process is known to be dead.
    Open {
        node: u8,
        replaces: bool,
    },
    /// The leader expires the newest session of a node.
    Expire {
        node: u8,
    },
    Grant {
        node: u8,
    },
    Release {
        node: u8,
    },
    /// Requests a handover of the node's bucket to the other node.
    Drain {
        node: u8,
    },
    HandOver {
        node: u8,
    },
    /// Assigns the bucket to the node if possible. The node learns of it from the map.
    Assign {
        node: u8,
    },
    Empty {
        node: u8,
        draining: bool,
    },
    /// Submits a witness under the epoch that the node received `past` grants ago, even if it is stale.
    Witness {
        node: u8,
        past: usize,
        counter: u64,
    },
}

/// The service, each node's view of it, and the observed history.
#[derive(Clone)]
struct World {
    state: State,
    index: u64,
    sessions: [Option<SessionId>; 2],
    /// All epochs that were ever granted to a node, with their session.
    grants: [Vec<(Epoch, SessionId)>; 2],
    granted: Vec<Epoch>,
    accepted_by: BTreeMap<Epoch, SessionId>,
    counter: u64,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            state: State::default(),
            index: 0,
            sessions: [None; 2],
            grants: [Vec::new(), Vec::new()],
            granted: Vec::new(),
            accepted_by: BTreeMap::new(),
            counter: 0,
        };
        world.apply(Command::Found { site: 0, incarnation: 1 });
        world
    }

    fn apply(&mut self, command: Command) -> Answer {
        self.index += 1;
        let id = RequestId { client: 1, seq: self.index };
        self.state.apply(self.index, &Request { id, command }, &mut DirtyState::default())
    }

    /// Runs a step and checks the invariants. Returns false if the step was not applicable.
    fn step(&mut self, step: Step) -> bool {
        match step {
            Step::Open { node, replaces } => {
                let command = Command::SessionOpen { node: NodeId(node), replaces_older: replaces };
                let Answer::Opened(session) = self.apply(command) else { panic!("not opened") };
                self.sessions[usize::from(node)] = Some(session);
            }
            Step::Expire { node } => {
                let Some(session) = self.sessions[usize::from(node)] else { return false };
                self.apply(Command::SessionExpire { session });
            }
            Step::Grant { node } => return self.grant(usize::from(node)),
            Step::Release { node } => {
                let Some((epoch, _)) = self.grants[usize::from(node)].last().copied() else { return false };
                self.apply(Command::Release { bucket: BUCKET, epoch });
            }
            Step::Drain { node } => {
                let Some((epoch, _)) = self.grants[usize::from(node)].last().copied() else { return false };
                self.apply(Command::Drain { bucket: BUCKET, epoch, to: Some(NodeId(1 - node)) });
            }
            Step::HandOver { node } => {
                let Some((epoch, _)) = self.grants[usize::from(node)].last().copied() else { return false };
                let answer = self.apply(Command::HandOver { bucket: BUCKET, epoch });
                if answer == Answer::Done {
                    self.read_map(1 - usize::from(node));
                }
            }
            Step::Assign { node } => {
                let answer = self.apply(Command::Assign { buckets: vec![BUCKET], to: NodeId(node) });
                if matches!(&answer, Answer::Granted(runs) if !runs.is_empty()) {
                    self.read_map(usize::from(node));
                }
            }
            Step::Empty { node, draining } => {
                self.apply(Command::SetDraining { node: NodeId(node), draining });
            }
            Step::Witness { node, past, counter } => return self.witness(usize::from(node), past, counter),
        }
        true
    }

    /// Lets a node learn from the map that it was granted the bucket.
    fn read_map(&mut self, node: usize) {
        let found = self.state.bucket(BUCKET);
        let Some(session) = found.session().filter(|session| self.sessions[node] == Some(*session)) else {
            return;
        };
        self.record_grant(node, found.epoch, session);
    }

    fn record_grant(&mut self, node: usize, epoch: Epoch, session: SessionId) {
        if self.grants[node].last() != Some(&(epoch, session)) {
            assert!(self.granted.last() < Some(&epoch), "epochs rise with every grant (J1)");
            self.granted.push(epoch);
            self.grants[node].push((epoch, session));
        }
    }

    fn grant(&mut self, node: usize) -> bool {
        let Some(session) = self.sessions[node] else { return false };
        let answer = self.apply(Command::Grant { session, wanted: GrantScope::These(vec![BUCKET]) });
        if let Answer::Granted(runs) = answer
            && let Some(run) = runs.first()
        {
            self.record_grant(node, run.epoch, session);
        }
        true
    }

    fn witness(&mut self, node: usize, past: usize, counter: u64) -> bool {
        let tenures = &self.grants[node];
        let Some((epoch, session)) = tenures.len().checked_sub(past + 1).map(|place| tenures[place]) else {
            return false;
        };
        let record = Record {
            bucket: BUCKET,
            epoch,
            subkey: SUBKEY,
            value: Value::new(&[counter as u8]).expect("short"),
            counter,
        };
        let answer = self.apply(Command::Witness { records: vec![record] });
        let Answer::Witnessed { refused } = answer else { panic!("{answer:?}") };
        if refused.is_empty() {
            let by = *self.accepted_by.entry(epoch).or_insert(session);
            assert_eq!(by, session, "one session an epoch (J1)");
            assert_eq!(
                self.accepted_by.last_key_value().map(|(epoch, _)| *epoch),
                Some(epoch),
                "no late epoch (J1)"
            );
            assert_eq!(self.granted.last(), Some(&epoch), "accepted only under the newest epoch (L-SM2)");
            assert!(self.state.is_live(session), "accepted only of a live session (L-SM2)");
            assert!(counter >= self.counter, "counters never fall (L-SM2)");
            self.counter = counter;
        }
        let witness = self.state.witness(BUCKET, &SUBKEY);
        assert_eq!(
            witness.map_or(0, |witness| witness.counter),
            self.counter,
            "every accepted witness is stored"
        );
        true
    }
}

fn all_steps() -> Vec<Step> {
    let mut steps = Vec::new();
    for node in 0..2 {
        steps.push(Step::Open { node, replaces: false });
        steps.push(Step::Open { node, replaces: true });
        steps.push(Step::Expire { node });
        steps.push(Step::Grant { node });
        steps.push(Step::Release { node });
        steps.push(Step::Drain { node });
        steps.push(Step::HandOver { node });
        steps.push(Step::Assign { node });
        for past in 0..2 {
            steps.push(Step::Witness { node, past, counter: 1 });
        }
        steps.push(Step::Witness { node, past: 0, counter: 2 });
    }
    steps
}

fn explore(world: &World, steps: &[Step], depth: usize, seen: &mut u64) {
    if depth == 0 {
        return;
    }
    for step in steps {
        let mut next = world.clone();
        if next.step(*step) {
            *seen += 1;
            explore(&next, steps, depth - 1, seen);
        }
    }
}

#[test]
fn all_short_histories_have_one_writer_per_epoch() {
    // Start with both nodes up and one witness from node 0, then explore all histories of up to four steps.
    let mut world = World::new();
    for node in 0..2 {
        assert!(world.step(Step::Open { node, replaces: false }));
    }
    assert!(world.step(Step::Grant { node: 0 }));
    assert!(world.step(Step::Witness { node: 0, past: 0, counter: 1 }));
    let mut seen = 0;
    explore(&world, &all_steps(), 4, &mut seen);
    assert!(seen > 10_000, "only {seen} histories");
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => (0u8..2, any::<bool>()).prop_map(|(node, replaces)| Step::Open { node, replaces }),
        1 => (0u8..2).prop_map(|node| Step::Expire { node }),
        3 => (0u8..2).prop_map(|node| Step::Grant { node }),
        1 => (0u8..2).prop_map(|node| Step::Release { node }),
        1 => (0u8..2).prop_map(|node| Step::Drain { node }),
        2 => (0u8..2).prop_map(|node| Step::HandOver { node }),
        1 => (0u8..2).prop_map(|node| Step::Assign { node }),
        1 => (0u8..2, any::<bool>()).prop_map(|(node, draining)| Step::Empty { node, draining }),
        5 => (0u8..2, 0usize..3, 0u64..6).prop_map(|(node, past, counter)| Step::Witness { node, past, counter }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn long_random_histories_have_one_writer_per_epoch(steps in prop::collection::vec(any_step(), 1..80)) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
        }
        prop_assert!(world.state.is_consistent());
    }
}
