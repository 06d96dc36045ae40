//! Exhaustive model check of J1 to J4 against the real `locking` state machine, with two nodes, four epochs
//! and four records.
//!
//! Each node is a minimal owner. It takes over the account by reading the journal up to the witness, and
//! moves each record through commit steps t0 to t4, from arrival to acknowledgement. A node can pause before
//! any step, be killed, or lose its session without noticing. Proposals and replies can be lost, repeated, or
//! delayed past a takeover. A record's UID is its position in the account.
//!
//! A visited state is stored as a 128-bit hash of the parts that determine its future. The two nodes are
//! symmetric, so swapping them gives the same state. States that differ only in obsolete parts are merged too
//! (see [`over`]).

#[path = "explorer/over.rs"]
mod over;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use locking::command::{
    Answer, Bucket, Command, GrantScope, NodeId, Record, Request, RequestId, SessionId, Subkey, Value,
};
use locking::state::{DirtyState, Holder, State};
use model::Epoch;
use over::RecordRenumbering;

const BUCKET: Bucket = 0;
const SUBKEY: Subkey = [1; 16];
/// Maximum number of segments per epoch. An owner that gives up and reopens the account starts a new segment.
const SEGMENTS: u8 = 2;

/// A segment's name: its epoch and its number within that epoch.
type Segment = (u64, u8);

/// An end position in the journal: a segment and a count of its records.
type Mark = Option<(Segment, u8)>;

/// A segment on disk: the position that it continues from, and its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SegmentOnDisk {
    after: Mark,
    records: Vec<u8>,
}

/// A record's progress through the commit (t0 to t4).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Idle,
    Arrived(u8),
    Synced(u8),
    /// Proposed, with no reply yet. The second field counts the attempts.
    Proposed(u8, u8),
    /// The reply has arrived but has not been processed.
    Answered(u8, bool),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Owner {
    segment: Segment,
    /// The records visible to clients.
    records: Vec<u8>,
    mark: Mark,
    stage: Stage,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Node {
    session: Option<SessionId>,
    epoch: Option<u64>,
    owner: Option<Owner>,
}

/// A proposal in flight. Proposals of one session arrive in order, if they arrive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    node: usize,
    session: SessionId,
    segment: Segment,
    length: u8,
    counter: u8,
    seq: u64,
    /// The result of its first delivery. A repeated delivery gets the same result.
    accepted: Option<bool>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Start(usize),
    Kill(usize),
    /// The leader expires the node's session without the node noticing.
    Expire(usize),
    Grant(usize),
    /// The account is assigned to the node, which finds out only when it requests a grant.
    Assign(usize),
    /// The node has finished its pending work and hands the account to the other node.
    HandOver(usize),
    /// The node does not have the account open, and gives it to the other node in a bulk transfer.
    Transfer(usize),
    /// Reads the witness, and the journal up to it.
    TakeOver(usize),
    /// The node drops its owner but keeps its session.
    GiveUp(usize),
    Arrive(usize),
    Sync(usize),
    Propose(usize),
    Deliver {
        place: usize,
        answered: bool,
    },
    Lose(usize),
    Show(usize),
}

/// Deliberate bugs, used to verify that the explorer detects them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A takeover reads a segment to its end instead of stopping at the witness.
    ReadsOn,
    /// The service accepts a witness without checking its epoch.
    EpochUnchecked,
    /// A record is shown and acknowledged as soon as it is synced.
    AcknowledgesEarly,
}

/// Limits on the state space.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    epochs: usize,
    records: u8,
    /// Maximum number of proposals in flight.
    in_flight: usize,
    /// True if obsolete state is pruned.
    forgets: bool,
}

/// One model state: the service, nodes, disk and network, and all that clients have observed.
#[derive(Clone)]
struct World {
    bounds: Bounds,
    bug: Option<Bug>,
    state: State,
    index: u64,
    nodes: [Node; 2],
    disk: BTreeMap<Segment, SegmentOnDisk>,
    net: Vec<Proposal>,
    issued: u8,
    /// Epochs granted, in order.
    grants: Vec<u64>,
    accepted: u64,
    acknowledged: BTreeSet<u8>,
    /// The record that clients saw for each UID.
    shown: BTreeMap<usize, u8>,
}

/// Client id for requests that are never retried. Their cached replies are dropped immediately.
const ONE_SHOT_CLIENT: u64 = 2;

impl World {
    fn new(bounds: Bounds, bug: Option<Bug>) -> Self {
        let mut state = State::default();
        // One bucket is enough, and keeps the state cheap to clone.
        state.shards.truncate(1);
        Arc::make_mut(&mut state.shards[0]).buckets.truncate(1);
        let mut world = Self {
            bounds,
            bug,
            state,
            index: 0,
            nodes: Default::default(),
            disk: BTreeMap::new(),
            net: Vec::new(),
            issued: 0,
            grants: Vec::new(),
            accepted: 0,
            acknowledged: BTreeSet::new(),
            shown: BTreeMap::new(),
        };
        world.apply_command(Command::Found { site: 1, incarnation: 1 });
        world
    }

    fn apply_command(&mut self, command: Command) -> Answer {
        let id = RequestId { client: ONE_SHOT_CLIENT, seq: self.index + 1 };
        let answer = self.apply(Request { id, command });
        self.state.clients.remove(&ONE_SHOT_CLIENT);
        answer
    }

    fn apply(&mut self, request: Request) -> Answer {
        self.index += 1;
        self.state.apply(self.index, &request, &mut DirtyState::default())
    }

    fn is_live(&self, node: usize) -> bool {
        self.nodes[node].session.is_some_and(|session| self.state.is_live(session))
    }

    /// Hashes the state, independently of the order of the two nodes.
    fn key(&self) -> u128 {
        if self.bounds.forgets {
            return self.pruned_key([0, 1]).min(self.pruned_key([1, 0]));
        }
        self.key_of([0, 1]).min(self.key_of([1, 0]))
    }

    /// Hashes the parts that determine the state's future, with the nodes in the given order. Sessions are
    /// identified by their node.
    fn key_of(&self, order: [usize; 2]) -> u128 {
        let nodes = order.map(|number| {
            let Node { session, epoch, owner } = &self.nodes[number];
            (session.is_some(), self.is_live(number), epoch, owner)
        });
        let holder = match self.state.bucket(BUCKET).holder {
            Holder::Free => 0,
            Holder::Owned(session) | Holder::Draining(session, _) => {
                1 + order.iter().position(|number| self.nodes[*number].session == Some(session)).unwrap_or(2)
            }
        };
        // The order of proposals matters only within a session.
        let mut net = Vec::new();
        for (place, number) in order.into_iter().enumerate() {
            let theirs = self.net.iter().filter(|proposal| proposal.node == number);
            let mut sessions: Vec<SessionId> = theirs.clone().map(|proposal| proposal.session).collect();
            sessions.dedup();
            for proposal in theirs {
                let Proposal { node, session, segment, length, counter, seq: _, accepted } = proposal;
                let is_current = self.nodes[*node].session == Some(*session);
                let which = sessions.iter().position(|known| known == session);
                net.push((place, is_current, which, segment, length, counter, accepted));
            }
        }
        let witness = self.state.witness(BUCKET, &SUBKEY);
        let witness = witness.as_ref().map(|witness| (witness.value.as_bytes(), witness.counter));
        let seen = (self.issued, &self.acknowledged, &self.shown, self.accepted, self.grants.len());
        hash_of(&(nodes, self.state.bucket(BUCKET).epoch.get(), holder, witness, &self.disk, net, seen))
    }

    /// Lists all enabled steps.
    fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        for (number, node) in self.nodes.iter().enumerate() {
            match node.session {
                None => steps.push(Step::Start(number)),
                Some(_) if self.is_live(number) => steps.extend([Step::Kill(number), Step::Expire(number)]),
                Some(_) => steps.push(Step::Kill(number)),
            }
            match (&node.owner, node.epoch) {
                (None, None) if node.session.is_some() => {
                    steps.extend([Step::Grant(number), Step::Assign(number)]);
                }
                (None, Some(_)) => steps.extend([Step::TakeOver(number), Step::Transfer(number)]),
                (None, None) => {}
                (Some(owner), _) => steps.extend(self.steps_of(number, owner)),
            }
        }
        for place in 0..self.net.len() {
            steps.push(Step::Lose(place));
            steps.extend([true, false].map(|answered| Step::Deliver { place, answered }));
        }
        steps
    }

    fn steps_of(&self, number: usize, owner: &Owner) -> Vec<Step> {
        let mut steps = Vec::new();
        match owner.stage {
            Stage::Idle => {
                steps.extend((self.issued < self.bounds.records).then_some(Step::Arrive(number)));
                steps.push(Step::HandOver(number));
            }
            Stage::Arrived(_) => steps.push(Step::Sync(number)),
            Stage::Synced(_) => steps.push(Step::Propose(number)),
            Stage::Proposed(_, times) => {
                // Without a reply, the owner retries or gives up (L-CM3).
                if times < 2 {
                    steps.push(Step::Propose(number));
                }
                steps.extend((owner.segment.1 + 1 < SEGMENTS).then_some(Step::GiveUp(number)));
            }
            Stage::Answered(..) => steps.push(Step::Show(number)),
        }
        steps
    }

    /// Applies a step. Returns `false` if the step has no effect.
    fn step(&mut self, step: Step) -> Result<bool, String> {
        match step {
            Step::Start(node) => {
                // The node's previous process is dead (L-LE4).
                let open = Command::SessionOpen { node: NodeId(node as u8), replaces_older: true };
                let Answer::Opened(session) = self.apply_command(open) else { return Ok(false) };
                self.nodes[node] = Node { session: Some(session), ..Node::default() };
            }
            Step::Kill(node) => self.nodes[node] = Node::default(),
            Step::Expire(node) => {
                let Some(session) = self.nodes[node].session else { return Ok(false) };
                self.apply_command(Command::SessionExpire { session });
            }
            Step::Grant(node) => return self.grant(node),
            Step::Assign(node) => return self.assign(node),
            Step::HandOver(node) => return self.hand_over(node),
            Step::Transfer(node) => return self.give_away(node),
            Step::TakeOver(node) => return self.take_over(node),
            Step::GiveUp(node) => self.nodes[node].owner = None,
            Step::Arrive(node) => {
                self.issued += 1;
                let record = self.issued;
                return Ok(self.advance(node, Stage::Arrived(record)));
            }
            Step::Sync(node) => return Ok(self.sync(node)),
            Step::Propose(node) => return Ok(self.propose(node)),
            Step::Deliver { place, answered } => return self.deliver(place, answered),
            Step::Lose(place) => drop(self.net.remove(place)),
            Step::Show(node) => return self.show(node),
        }
        Ok(true)
    }

    fn advance(&mut self, node: usize, stage: Stage) -> bool {
        let owner = self.nodes[node].owner.as_mut();
        owner.map(|owner| owner.stage = stage).is_some()
    }

    fn grant(&mut self, node: usize) -> Result<bool, String> {
        let Some(session) = self.nodes[node].session else { return Ok(false) };
        let held = self.state.bucket(BUCKET);
        let is_new = held.session() != Some(session);
        if is_new && self.grants.len() == self.bounds.epochs {
            return Ok(false);
        }
        let answer = self.apply_command(Command::Grant { session, wanted: GrantScope::These(vec![BUCKET]) });
        let Answer::Granted(runs) = answer else { return Ok(false) };
        let Some(epoch) = runs.first().map(|run| run.epoch.get()) else { return Ok(false) };
        if is_new {
            self.record_grant(epoch)?;
        }
        self.nodes[node].epoch = Some(epoch);
        Ok(true)
    }

    fn record_grant(&mut self, epoch: u64) -> Result<(), String> {
        if self.grants.last().is_some_and(|last| *last >= epoch) {
            return Err(format!("J1: epoch {epoch:x} is granted after {:x?}", self.grants));
        }
        self.grants.push(epoch);
        Ok(())
    }

    /// Assigns the account to a node without notifying it.
    fn assign(&mut self, node: usize) -> Result<bool, String> {
        let before = self.state.bucket(BUCKET).epoch;
        if self.grants.len() == self.bounds.epochs {
            return Ok(false);
        }
        self.apply_command(Command::Assign { buckets: vec![BUCKET], to: NodeId(node as u8) });
        let after = self.state.bucket(BUCKET).epoch;
        if after != before {
            self.record_grant(after.get())?;
        }
        Ok(after != before)
    }

    /// Hands the account over. The owner is idle, so all its requests have been answered.
    fn hand_over(&mut self, node: usize) -> Result<bool, String> {
        let Some(epoch) = self.nodes[node].epoch.filter(|_| self.grants.len() < self.bounds.epochs) else {
            return Ok(false);
        };
        let (epoch, to) = (Epoch::from_u64(epoch), NodeId(1 - node as u8));
        self.nodes[node].owner = None;
        self.nodes[node].epoch = None;
        let asked = self.apply_command(Command::Drain { bucket: BUCKET, epoch, to: Some(to) });
        let given = self.apply_command(Command::HandOver { bucket: BUCKET, epoch });
        if given != Answer::Done {
            // The session has ended. The node learns that here or from its next witness proposal.
            self.nodes[node] = Node::default();
            return Ok(asked != Answer::Done);
        }
        let after = self.state.bucket(BUCKET);
        if after.holder != Holder::Free {
            self.record_grant(after.epoch.get())?;
        }
        Ok(true)
    }

    /// Gives the bucket away. The node forgets its epoch whether the bucket was transferred or was no longer
    /// its own.
    fn give_away(&mut self, node: usize) -> Result<bool, String> {
        let Some(epoch) = self.nodes[node].epoch.filter(|_| self.grants.len() < self.bounds.epochs) else {
            return Ok(false);
        };
        let (before, to) = (self.state.bucket(BUCKET).epoch, NodeId(1 - node as u8));
        let given =
            self.apply_command(Command::GiveAway { buckets: vec![(BUCKET, Epoch::from_u64(epoch))], to });
        let Answer::Granted(runs) = given else { return Ok(false) };
        let after = self.state.bucket(BUCKET).epoch;
        if after != before {
            self.record_grant(after.get())?;
            if before.get() != epoch {
                return Err(format!("J1: epoch {before} is given away by the owner of {epoch:x}"));
            }
        }
        self.nodes[node].epoch = None;
        Ok(!runs.is_empty() || before.get() != epoch)
    }

    /// Opens the account with exactly the records that the witness covers.
    fn take_over(&mut self, node: usize) -> Result<bool, String> {
        let Some(epoch) = self.nodes[node].epoch else { return Ok(false) };
        let mark = self.witnessed();
        let records = self.read(mark)?;
        let number = (0..SEGMENTS).find(|number| !self.disk.contains_key(&(epoch, *number)));
        let Some(number) = number else { return Ok(false) };
        // A node that has been fenced may read anything. Its lease has expired, so no client sees the result.
        if self.state.bucket(BUCKET).epoch.get() == epoch && self.is_live(node) {
            self.check_uids(&records)?;
            if let Some(lost) = self.acknowledged.iter().find(|record| !records.contains(record)) {
                return Err(format!("J2: acknowledged record {lost} is missing from {records:?}"));
            }
        }
        let owner = Owner { segment: (epoch, number), records, mark, stage: Stage::Idle };
        self.nodes[node].owner = Some(owner);
        Ok(true)
    }

    fn read(&self, mark: Mark) -> Result<Vec<u8>, String> {
        let Some((segment, length)) = mark else { return Ok(Vec::new()) };
        let written = self.disk.get(&segment).ok_or("J2: a witnessed segment is missing")?;
        let mut records = self.read(written.after)?;
        let length = if self.bug == Some(Bug::ReadsOn) { written.records.len() } else { length.into() };
        let own = written.records.get(..length).ok_or("J2: a witnessed record is missing")?;
        records.extend(own);
        Ok(records)
    }

    /// J3: a UID always identifies the same record.
    fn check_uids(&mut self, records: &[u8]) -> Result<(), String> {
        for (uid, record) in records.iter().enumerate() {
            let before = *self.shown.entry(uid).or_insert(*record);
            if before != *record {
                return Err(format!("J3: UID {uid} was record {before}, and is {record}"));
            }
        }
        Ok(())
    }

    fn sync(&mut self, node: usize) -> bool {
        let Some(owner) = &self.nodes[node].owner else { return false };
        let Stage::Arrived(record) = owner.stage else { return false };
        let after = owner.mark;
        let written = self.disk.entry(owner.segment).or_insert(SegmentOnDisk { after, records: Vec::new() });
        written.records.push(record);
        let is_early = self.bug == Some(Bug::AcknowledgesEarly);
        self.advance(node, if is_early { Stage::Answered(record, true) } else { Stage::Synced(record) })
    }

    fn propose(&mut self, node: usize) -> bool {
        let Node { session: Some(session), owner: Some(owner), .. } = &self.nodes[node] else { return false };
        let (record, times) = match owner.stage {
            Stage::Synced(record) => (record, 0),
            Stage::Proposed(record, times) => (record, times),
            Stage::Idle | Stage::Arrived(_) | Stage::Answered(..) => return false,
        };
        let (segment, counter) = (owner.segment, owner.records.len() as u8 + 1);
        let length = self.disk.get(&segment).map_or(0, |written| written.records.len() as u8);
        self.index += 1;
        let (session, seq) = (*session, self.index);
        self.net.push(Proposal { node, session, segment, length, counter, seq, accepted: None });
        self.advance(node, Stage::Proposed(record, times + 1))
    }

    /// Commit step t3. Earlier undelivered proposals of the same session are dropped.
    fn deliver(&mut self, place: usize, answered: bool) -> Result<bool, String> {
        let proposal = self.net[place].clone();
        let written_under = Epoch::from_u64(proposal.segment.0);
        let held = self.state.bucket(BUCKET).epoch;
        let record = self.record(proposal.segment, proposal.length, proposal.counter.into())?;
        let id = RequestId { client: 10 + proposal.session.0, seq: proposal.seq };
        let answer = self.apply(Request { id, command: Command::Witness { records: vec![record] } });
        let accepted = matches!(&answer, Answer::Witnessed { refused } if refused.is_empty());
        self.net[place].accepted = Some(accepted);
        if accepted && proposal.accepted.is_none() {
            if written_under != held || written_under.get() < self.accepted {
                return Err(format!("J1: a witness of epoch {written_under} is accepted, and {held} holds"));
            }
            self.accepted = written_under.get();
        }
        let mut earlier = place;
        self.net.retain(|other| {
            let is_earlier = earlier > 0;
            earlier = earlier.saturating_sub(1);
            !(is_earlier && other.session == proposal.session && other.accepted.is_none())
        });
        if answered {
            self.answer(&proposal, accepted);
        }
        Ok(true)
    }

    /// Builds the witness record that is sent to the service.
    fn record(&self, segment: Segment, length: u8, counter: u64) -> Result<Record, String> {
        let is_unchecked = self.bug == Some(Bug::EpochUnchecked);
        let held = self.state.bucket(BUCKET).epoch;
        let epoch = if is_unchecked { held } else { Epoch::from_u64(segment.0) };
        let value = Value::new(&encode(segment, length)).ok_or("a value is short")?;
        Ok(Record { bucket: BUCKET, epoch, subkey: SUBKEY, value, counter })
    }

    fn answer(&mut self, proposal: &Proposal, accepted: bool) {
        if self.is_awaited(proposal)
            && let Some(owner) = &mut self.nodes[proposal.node].owner
            && let Stage::Proposed(record, _) = owner.stage
        {
            owner.stage = Stage::Answered(record, accepted);
        }
    }

    /// Returns what clients and operators can observe: the number of grants, whether the holder is live, and
    /// the records that are witnessed, served now, ever served (by UID) and acknowledged.
    fn visible(&self) -> (usize, bool, [Vec<u8>; 4]) {
        let mut names = RecordRenumbering::default();
        let is_held = self.state.bucket(BUCKET).session().is_some_and(|session| self.state.is_live(session));
        let shown = names.of_all(self.shown.values());
        let witnessed = names.of_all(&self.read(self.witnessed()).unwrap_or_default());
        let owner = (0..2)
            .filter(|number| self.is_live(*number))
            .find_map(|number| self.nodes[number].owner.as_ref());
        let owned = owner.map(|owner| names.of_all(&owner.records)).unwrap_or_default();
        let mut acknowledged = names.of_all(&self.acknowledged);
        acknowledged.sort_unstable();
        (self.grants.len(), is_held, [witnessed, owned, shown, acknowledged])
    }

    /// Commit step t4: makes the record visible and acknowledges it.
    fn show(&mut self, node: usize) -> Result<bool, String> {
        let Some(owner) = self.nodes[node].owner.as_mut() else { return Ok(false) };
        let Stage::Answered(record, accepted) = owner.stage else { return Ok(false) };
        if !accepted {
            // The node's session has ended (L-CM2, L-LE2).
            self.nodes[node] = Node::default();
            return Ok(true);
        }
        owner.records.push(record);
        let length = self.disk.get(&owner.segment).map_or(0, |written| written.records.len() as u8);
        owner.mark = Some((owner.segment, length));
        owner.stage = Stage::Idle;
        let records = owner.records.clone();
        self.acknowledged.insert(record);
        self.check_uids(&records)?;
        Ok(true)
    }
}

fn encode(segment: Segment, length: u8) -> Vec<u8> {
    let mut bytes = segment.0.to_be_bytes().to_vec();
    bytes.extend([segment.1, length]);
    bytes
}

fn decode(bytes: &[u8]) -> (Segment, u8) {
    let mut epoch = [0; 8];
    epoch.copy_from_slice(&bytes[..8]);
    ((u64::from_be_bytes(epoch), bytes[8]), bytes[9])
}

fn hash_of(key: &impl Hash) -> u128 {
    let hash = |half: u8| u128::from(BuildHasherDefault::<DefaultHasher>::default().hash_one((half, key)));
    hash(0) << 64 | hash(1)
}

/// Visits every reachable state and returns the count. An error includes the steps that lead to the
/// violation.
fn explore(bounds: Bounds, bug: Option<Bug>, mut inspect: impl FnMut(&World)) -> Result<usize, String> {
    let first = World::new(bounds, bug);
    let mut seen: HashSet<u128> = HashSet::from([first.key()]);
    // Each step, with the index of its predecessor.
    let mut received: Vec<(usize, Step)> = Vec::new();
    let mut todo = vec![(first, usize::MAX)];
    while let Some((world, from)) = todo.pop() {
        for step in world.steps() {
            let mut next = world.clone();
            let told = |wrong: String| format_trace(&wrong, &received, from, step);
            let took = next.step(step).map_err(told)?;
            if bounds.forgets {
                next.prune_obsolete();
            }
            if took && next.net.len() <= bounds.in_flight && seen.insert(next.key()) {
                if bounds.forgets {
                    next.check_stale_actions().map_err(told)?;
                }
                inspect(&next);
                received.push((from, step));
                todo.push((next, received.len() - 1));
            }
        }
    }
    Ok(seen.len())
}

/// Formats a violation with the steps that lead to it.
fn format_trace(wrong: &str, received: &[(usize, Step)], mut from: usize, last: Step) -> String {
    let mut steps = vec![last];
    while let Some((before, step)) = received.get(from) {
        steps.push(*step);
        from = *before;
    }
    steps.reverse();
    format!("{wrong}\nafter {steps:?}")
}

/// About 50,000 states, which take 20 seconds.
const FULL_BOUNDS: Bounds = Bounds { epochs: 4, records: 4, in_flight: 3, forgets: true };
/// The largest bounds that are affordable without pruning.
const UNPRUNED_BOUNDS: Bounds = Bounds { epochs: 3, records: 2, in_flight: 1, forgets: false };

/// Reads the bounds from `ROOST_EXPLORE`: epochs, records and proposals in flight, as in "4 3 2".
fn bounds_from_env() -> Option<Bounds> {
    let asked = std::env::var("ROOST_EXPLORE").ok()?;
    let numbers: Vec<u8> = asked.split(' ').map(|number| number.parse().expect("three numbers")).collect();
    let [epochs, records, in_flight] = numbers[..] else { panic!("three numbers, not {asked:?}") };
    Some(Bounds { epochs: epochs.into(), records, in_flight: in_flight.into(), forgets: true })
}

#[test]
fn no_history_of_two_nodes_and_a_few_epochs_and_records_breaks_j1_to_j4() {
    let states = explore(bounds_from_env().unwrap_or(FULL_BOUNDS), None, |_| {})
        .unwrap_or_else(|wrong| panic!("{wrong}"));
    println!("{states} states");
    assert!(states > 10_000, "only {states} states");
}

#[test]
#[ignore = "qualify: a long test of the explorer itself"]
fn pruning_preserves_all_observable_states() {
    for bounds in [UNPRUNED_BOUNDS, Bounds { epochs: 2, in_flight: 2, ..UNPRUNED_BOUNDS }] {
        let [all, essential] = [false, true].map(|forgets| {
            let mut seen = BTreeSet::new();
            let inspect = |world: &World| {
                seen.insert(world.visible());
            };
            let states = explore(Bounds { forgets, ..bounds }, None, inspect);
            (states.unwrap_or_else(|wrong| panic!("{wrong}")), seen)
        });
        println!("{} states, {} after pruning, {} observable", all.0, essential.0, all.1.len());
        assert!(essential.0 < all.0 && all.1.len() >= 20, "{} and {}", essential.0, all.0);
        assert!(all.1 == essential.1, "{:?}", all.1.symmetric_difference(&essential.1).next());
    }
}

/// Asserts that exploration, with and without pruning, reports `bug` as a violation of one of the given
/// invariants.
fn assert_detected(bug: Bug, as_one_of: &[&str]) {
    for bounds in [FULL_BOUNDS, Bounds { records: 3, ..UNPRUNED_BOUNDS }] {
        let Err(wrong) = explore(bounds, Some(bug), |_| {}) else { panic!("{bug:?} is not found") };
        assert!(as_one_of.iter().any(|invariant| wrong.starts_with(invariant)), "{wrong}");
    }
}

#[test]
#[ignore = "qualify: a long test of the explorer itself"]
fn a_take_over_that_reads_beyond_the_witness_is_found() {
    assert_detected(Bug::ReadsOn, &["J2", "J3", "J4"]);
}

#[test]
fn a_service_that_does_not_check_the_epoch_is_found() {
    assert_detected(Bug::EpochUnchecked, &["J1"]);
}

#[test]
fn an_owner_that_acknowledges_before_the_witness_is_found() {
    assert_detected(Bug::AcknowledgesEarly, &["J2", "J3"]);
}
