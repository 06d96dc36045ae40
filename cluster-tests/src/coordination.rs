//! The simulated coordination service: the real `locking` state machine behind a network with loss, delay and
//! partitions.
//!
//! Invariants:
//! - This module advances simulation time. While a process waits for a reply, other processes renew their
//!   leases and messages in flight arrive.
//! - Decisions are durable. The simulation does not model voters that lose data.

use std::sync::{Arc, LazyLock};

use account::api::fencing::{HighWaterMarks, Witness, WitnessError, Witnessed};
use locking::command::{Answer, Command, GrantScope, NodeId, Refusal, Request, RequestId};
use locking::state::{DirtyState, Holder, SessionState, State};
use locking::{LeaseLength, Record, SessionId, Value};
use model::{AccountId, Epoch};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::Mutant;
use crate::invariants::j1_one_session_per_epoch::Decision;
use crate::leases::{Activity, Leases};
use crate::network::{Message, NetDirection, Network, Proposal};
use crate::process::CallGate;

/// How long a process waits for a reply.
const CALL_TIMEOUT_US: u64 = 1_500_000;
/// Only this much time at each end of a long idle period is simulated event by event. The middle is skipped.
const IDLE_MARGIN_US: u64 = 20_000_000;

/// State of a freshly bootstrapped service. Cloning is cheap because it copies no bucket.
static FOUNDED: LazyLock<State> = LazyLock::new(|| {
    let mut state = State::default();
    let found = Command::Found { site: 1, incarnation: 1 };
    state.apply(
        1,
        &Request { id: RequestId { client: 1, seq: 1 }, command: found },
        &mut DirtyState::default(),
    );
    state
});

pub struct Service {
    inner: Mutex<Inner>,
}

struct Inner {
    state: State,
    account: AccountId,
    index: u64,
    rng: StdRng,
    now_us: u64,
    network: Network,
    leases: Leases,
    decisions: Vec<Decision>,
    /// The last two accepted witnesses, newest first.
    lately: [Option<Witnessed>; 2],
    mutant: Option<Mutant>,
    /// The witness stored by the `StaleEpochAccepted` mutant. It overrides the real one.
    believed: Option<Witnessed>,
}

/// A fault that affects one process or the whole service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterFault {
    Stopped,
    Suspended,
    CutOff,
    /// Messages from the process are lost, but it still receives.
    CutOut,
    /// Messages from the process arrive, but it receives nothing.
    CutBack,
    /// Messages of all processes are randomly lost or delayed.
    BadNetwork,
    /// The leader fails, and electing the next one takes a while.
    NoQuorum,
    /// Leadership changes without an outage.
    NewLeader,
}

impl Service {
    pub fn new(seed: u64, account: AccountId, lease: LeaseLength, mutant: Option<Mutant>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let leases = Leases::new(&mut rng, lease);
        let inner = Inner {
            state: FOUNDED.clone(),
            account,
            index: 1,
            rng,
            now_us: 0,
            network: Network::default(),
            leases,
            decisions: Vec::new(),
            lately: [None; 2],
            mutant,
            believed: None,
        };
        Self { inner: Mutex::new(inner) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    pub fn now_us(&self) -> u64 {
        self.inner().now_us
    }

    pub fn advance(&self, by_us: u64) {
        self.inner().advance_long(by_us);
    }

    /// Opens a session for a process on `node`, replacing the node's earlier sessions.
    pub fn open_session(&self, process: u64, node: u8) -> Option<SessionId> {
        let mut inner = self.inner();
        let command = Command::SessionOpen { node: NodeId(node), replaces_older: true };
        match inner.call(process, |inner| inner.apply(command))? {
            Answer::Opened(session) => {
                let Inner { leases, rng, now_us, .. } = &mut *inner;
                leases.join(rng, process, session, *now_us);
                Some(session)
            }
            Answer::Done
            | Answer::Nothing
            | Answer::Granted(_)
            | Answer::Witnessed { .. }
            | Answer::Refused(_) => None,
        }
    }

    /// Removes a dead process, so that it stops renewing its lease.
    pub fn mark_dead(&self, process: u64) {
        self.inner().leases.members.remove(&process);
    }

    /// True if the service considers the session live.
    pub fn is_live(&self, session: SessionId) -> bool {
        self.inner().state.is_live(session)
    }

    /// Returns whether the process serves reads now (L-LE1), and whether its clock may have been suspended
    /// since its last acknowledged renewal.
    pub fn answers_reads(&self, process: u64) -> (bool, bool) {
        let inner = self.inner();
        let ignores = inner.mutant == Some(Mutant::LeaseIgnored);
        let member = inner.leases.members.get(&process);
        member.map_or((false, false), |member| {
            (ignores || member.may_read(inner.now_us), member.was_suspended() && !ignores)
        })
    }

    /// True if the process considers its own lease valid.
    pub fn lease_seems_valid(&self, process: u64) -> bool {
        let inner = self.inner();
        inner.leases.members.get(&process).is_some_and(|member| member.lease_seems_valid(inner.now_us))
    }

    /// True if a machine was suspended and has yet to learn, from its next renewal, whether its session
    /// survived.
    pub fn is_in_doubt(&self) -> bool {
        let inner = self.inner();
        inner
            .leases
            .members
            .values()
            .any(|member| member.was_suspended() && member.lease_seems_valid(inner.now_us))
    }

    /// Requests ownership of the account for `session`. Returns the epoch, or `None` if the request is
    /// refused or times out.
    pub fn grant(&self, process: u64, session: SessionId) -> Option<Epoch> {
        let mut inner = self.inner();
        let wanted = GrantScope::These(vec![inner.account.bucket()]);
        match inner.call(process, |inner| inner.apply(Command::Grant { session, wanted }))? {
            Answer::Granted(runs) => runs.first().map(|run| run.epoch),
            Answer::Done
            | Answer::Nothing
            | Answer::Opened(_)
            | Answer::Witnessed { .. }
            | Answer::Refused(_) => None,
        }
    }

    pub fn begin_fault(&self, process: u64, fault: ClusterFault, for_us: u64) {
        self.inner().begin_fault(process, fault, for_us);
    }

    pub fn end_fault(&self, process: u64) {
        self.inner().end_fault(process);
    }

    pub fn degrade_network(&self, of_a_hundred: u32, slow: u32) {
        let network = &mut self.inner().network;
        (network.lossy, network.slow) = (of_a_hundred, slow);
    }

    /// Clears all faults.
    pub fn heal(&self) {
        let mut inner = self.inner();
        inner.network.heal();
        let processes: Vec<_> = inner.leases.members.keys().copied().collect();
        processes.into_iter().for_each(|process| inner.end_fault(process));
        if inner.leases.lacks_quorum(inner.now_us) {
            let live = inner.live();
            let Inner { leases, rng, now_us, .. } = &mut *inner;
            leases.elect(rng, &live, *now_us, 0);
        }
    }

    pub fn decisions(&self) -> Vec<Decision> {
        self.inner().decisions.clone()
    }

    /// Returns the LSN of the last accepted witness.
    pub fn witnessed(&self) -> u64 {
        self.inner().lately[0].map_or(0, |witnessed| witnessed.lsn)
    }
}

/// Handovers.
impl Service {
    /// Returns the session that owns the account, and whether its bucket is draining.
    pub fn holder(&self) -> Option<(SessionId, bool)> {
        let inner = self.inner();
        match inner.state.bucket(inner.account.bucket()).holder {
            Holder::Free => None,
            Holder::Owned(session) => Some((session, false)),
            Holder::Draining(session, _) => Some((session, true)),
        }
    }

    /// Starts draining the account to node `to`, or cancels the drain if `to` is `None`. Returns `false` if
    /// the epoch has ended.
    ///
    /// The balancer runs on the leader, so this call bypasses the network.
    pub fn drain(&self, epoch: Epoch, to: Option<u8>) -> bool {
        let mut inner = self.inner();
        let bucket = inner.account.bucket();
        inner.apply(Command::Drain { bucket, epoch, to: to.map(NodeId) }) == Answer::Done
    }

    /// Cancels the drain, as the balancer would.
    pub fn cancel_drain(&self) {
        let mut inner = self.inner();
        let bucket = inner.account.bucket();
        let epoch = inner.state.bucket(bucket).epoch;
        inner.apply(Command::Drain { bucket, epoch, to: None });
    }

    /// Sends the owner's request to hand the account to the drain target. Only the ownership map shows the
    /// outcome.
    pub fn hand_over(&self, process: u64, epoch: Epoch) {
        let mut inner = self.inner();
        if inner.rng.random_bool(0.2) {
            inner.send_late(process, Proposal::HandOver(epoch));
        } else {
            let _answer = inner.call(process, |inner| inner.propose(Proposal::HandOver(epoch)));
        }
    }
}

impl Inner {
    fn live(&self) -> Vec<SessionId> {
        let live = |(id, session): (&SessionId, &locking::state::Session)| {
            (session.state == SessionState::Live).then_some(*id)
        };
        self.state.sessions.iter().filter_map(live).collect()
    }

    fn apply(&mut self, command: Command) -> Answer {
        self.index += 1;
        let id = RequestId { client: 2, seq: self.index };
        let bucket = self.account.bucket();
        let before = self.state.bucket(bucket).epoch;
        let answer = self.state.apply(self.index, &Request { id, command }, &mut DirtyState::default());
        let after = self.state.bucket(bucket);
        if let Some(session) = after.session().filter(|_| after.epoch != before) {
            self.decisions.push(Decision::Granted(after.epoch, session));
        }
        answer
    }

    fn propose(&mut self, proposal: Proposal) -> Result<(), Refusal> {
        let bucket = self.account.bucket();
        let (command, witness) = match proposal {
            Proposal::HandOver(epoch) => (Command::HandOver { bucket, epoch }, None),
            Proposal::Witness(record) => {
                let witness = Some((record.epoch, decode(record.value.as_bytes())));
                (Command::Witness { records: vec![record] }, witness)
            }
        };
        match self.apply(command) {
            Answer::Done => Ok(()),
            Answer::Witnessed { refused } => match (refused.first(), witness) {
                (Some((_, refusal)), _) => Err(*refusal),
                (None, Some((epoch, witnessed))) => {
                    self.decisions.push(Decision::Accepted(epoch));
                    if self.lately[0] != witnessed {
                        self.lately = [witnessed, self.lately[0]];
                    }
                    Ok(())
                }
                (None, None) => Ok(()),
            },
            Answer::Refused(refusal) => Err(refusal),
            Answer::Nothing | Answer::Opened(_) | Answer::Granted(_) => Err(Refusal::NotFounded),
        }
    }

    /// Simulates one RPC. Returns `None` if the request or the reply is lost or times out.
    fn call<T>(&mut self, process: u64, carry_out: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let waited = |way: Option<u64>| way.filter(|us| *us <= CALL_TIMEOUT_US);
        let Some(out_us) = waited(self.network.delay(&mut self.rng, process, NetDirection::Out)) else {
            self.advance(CALL_TIMEOUT_US);
            return None;
        };
        self.advance(out_us);
        if self.leases.lacks_quorum(self.now_us) {
            self.advance(CALL_TIMEOUT_US);
            return None;
        }
        self.overtake(process);
        let answer = carry_out(self);
        let Some(back_us) = waited(self.network.delay(&mut self.rng, process, NetDirection::Back)) else {
            self.advance(CALL_TIMEOUT_US);
            return None;
        };
        self.advance(back_us);
        Some(answer)
    }

    fn overtake(&mut self, process: u64) {
        for proposal in self.network.overtaken(process) {
            if self.rng.random() {
                // The sender has stopped waiting, so the result is ignored.
                let _proposed = self.propose(proposal);
            }
        }
    }

    /// Sends a proposal that arrives only after its sender has timed out.
    fn send_late(&mut self, process: u64, proposal: Proposal) {
        let at_us = self.now_us + self.rng.random_range(CALL_TIMEOUT_US..20_000_000);
        self.network.send(at_us, Message::Proposal { process, proposal });
        self.advance(CALL_TIMEOUT_US);
    }

    fn witness(&mut self, process: u64, epoch: Epoch, witnessed: Witnessed) -> Result<(), WitnessError> {
        let value = Value::new(&encode(&witnessed)).ok_or(WitnessError::Unknown)?;
        let subkey = *self.account.as_bytes();
        let record = Record { bucket: self.account.bucket(), epoch, subkey, value, counter: witnessed.lsn };
        if self.mutant == Some(Mutant::StaleEpochAccepted) {
            self.believed = Some(witnessed);
            self.decisions.push(Decision::Accepted(epoch));
            return Ok(());
        }
        let proposal = Proposal::Witness(record);
        if self.network.lossy > 0 && self.rng.random_bool(0.2) {
            self.send_late(process, proposal);
            return Err(WitnessError::Unknown);
        }
        let answer = self.call(process, |inner| inner.propose(proposal)).ok_or(WitnessError::Unknown)?;
        answer.map_err(|refusal| match refusal {
            Refusal::StaleEpoch | Refusal::NoSession | Refusal::NotFounded | Refusal::FoundedOtherwise => {
                WitnessError::StaleEpoch
            }
            Refusal::Backwards
            | Refusal::TooMany
            | Refusal::TooOld
            | Refusal::NotDraining
            | Refusal::NodeDraining
            | Refusal::OtherGroup
            | Refusal::OtherLife => WitnessError::Unknown,
        })
    }

    fn read(&mut self, process: u64) -> Result<Option<Witnessed>, WitnessError> {
        self.call(process, |inner| inner.stored_witness()).ok_or(WitnessError::Unknown)?
    }

    fn stored_witness(&self) -> Result<Option<Witnessed>, WitnessError> {
        if self.believed.is_some() {
            return Ok(self.believed);
        }
        if self.mutant == Some(Mutant::OldWitnessRead) && self.lately[1].is_some() {
            return Ok(self.lately[1]);
        }
        let witness = self.state.witness(self.account.bucket(), self.account.as_bytes());
        let Some(witness) = witness else { return Ok(None) };
        decode(witness.value.as_bytes()).map(Some).ok_or(WitnessError::Unknown)
    }
}

/// Simulation time.
impl Inner {
    fn advance(&mut self, by_us: u64) {
        let end_us = self.now_us.saturating_add(by_us);
        loop {
            let message_us = self.network.next_at().unwrap_or(u64::MAX);
            let due_us = message_us.min(self.leases.next_at(self.now_us));
            if due_us > end_us {
                break;
            }
            self.now_us = self.now_us.max(due_us);
            self.run_due_events();
        }
        self.now_us = end_us;
    }

    /// Advances time efficiently, even by hours, by skipping the middle of a long period.
    fn advance_long(&mut self, by_us: u64) {
        let Some(skipped_us) = by_us.checked_sub(2 * IDLE_MARGIN_US) else { return self.advance(by_us) };
        self.advance(IDLE_MARGIN_US);
        let from_us = self.now_us;
        self.now_us += skipped_us;
        self.leases.skip(|session| self.state.is_live(session), from_us, self.now_us);
        self.advance(IDLE_MARGIN_US);
    }

    /// Processes the messages, renewals and session expiries that are due.
    fn run_due_events(&mut self) {
        while let Some(message) = self.network.arrived(self.now_us) {
            self.arrive(message);
        }
        let now_us = self.now_us;
        let renewals: Vec<_> = self
            .leases
            .members
            .iter_mut()
            .filter_map(|(process, member)| Some((*process, member.renew(now_us)?)))
            .collect();
        for (process, sent) in renewals {
            if let Some(delay_us) = self.network.delay(&mut self.rng, process, NetDirection::Out) {
                self.network.send(now_us + delay_us, Message::Renew { process, sent });
            }
        }
        let sessions = &self.state.sessions;
        let live = || {
            let live = sessions.iter().filter(|(_, session)| session.state == SessionState::Live);
            live.map(|(id, _)| *id).collect()
        };
        for session in self.leases.overdue(live, now_us) {
            self.apply(Command::SessionExpire { session });
        }
    }

    fn arrive(&mut self, message: Message) {
        let now_us = self.now_us;
        match message {
            Message::Renew { process, sent } => {
                let Some(member) = self.leases.members.get(&process) else { return };
                let session = member.session;
                if self.leases.lacks_quorum(now_us) {
                    return;
                }
                let is_live = self.state.is_live(session);
                if is_live {
                    self.leases.received(session, now_us);
                }
                if let Some(delay_us) = self.network.delay(&mut self.rng, process, NetDirection::Back) {
                    self.network.send(now_us + delay_us, Message::Renewed { process, sent, is_live });
                }
            }
            Message::Renewed { process, .. } => {
                if let Some(member) = self.leases.members.get_mut(&process) {
                    member.receive(message, now_us);
                }
            }
            Message::Proposal { proposal, .. } => {
                if !self.leases.lacks_quorum(now_us) {
                    // The sender has stopped waiting, so the result is ignored.
                    let _proposed = self.propose(proposal);
                }
            }
        }
    }

    fn begin_fault(&mut self, process: u64, fault: ClusterFault, for_us: u64) {
        let now_us = self.now_us;
        match fault {
            ClusterFault::Stopped | ClusterFault::Suspended => {
                let to = if fault == ClusterFault::Stopped { Activity::Stopped } else { Activity::Suspended };
                if let Some(member) = self.leases.members.get_mut(&process) {
                    member.pause(to, now_us);
                }
            }
            ClusterFault::CutOff => {
                self.network.cut(process, NetDirection::Out);
                self.network.cut(process, NetDirection::Back);
            }
            ClusterFault::CutOut => self.network.cut(process, NetDirection::Out),
            ClusterFault::CutBack => self.network.cut(process, NetDirection::Back),
            ClusterFault::BadNetwork => {
                self.network.lossy = self.rng.random_range(10..90);
                self.network.slow = self.rng.random_range(0..60);
            }
            ClusterFault::NoQuorum | ClusterFault::NewLeader => {
                let live = self.live();
                let away_us = if fault == ClusterFault::NoQuorum { for_us } else { 0 };
                self.leases.elect(&mut self.rng, &live, now_us, away_us);
            }
        }
    }

    /// Resumes and reconnects the process, and clears network loss and delay.
    fn end_fault(&mut self, process: u64) {
        self.network.reconnect(process);
        (self.network.lossy, self.network.slow) = (0, 0);
        let now_us = self.now_us;
        if let Some(member) = self.leases.members.get_mut(&process) {
            member.resume(now_us);
        }
    }
}

/// One process's connection to the service.
pub struct SimWitnessClient {
    pub service: Arc<Service>,
    pub gate: Arc<CallGate>,
    pub process: u64,
}

impl Witness for SimWitnessClient {
    fn read(&self, _: AccountId) -> Result<Option<Witnessed>, WitnessError> {
        if !self.gate.pass() {
            return Err(WitnessError::Unknown);
        }
        self.service.inner().read(self.process)
    }

    fn accept(&self, _: AccountId, epoch: Epoch, witnessed: Witnessed) -> Result<(), WitnessError> {
        // The process can be stopped both before it sends the request and before it gets the reply.
        if !self.gate.pass() {
            return Err(WitnessError::Unknown);
        }
        let answer = self.service.inner().witness(self.process, epoch, witnessed);
        let mutant = self.service.inner().mutant;
        match (self.gate.pass(), mutant) {
            (true, Some(Mutant::AcknowledgedBeforeWitness)) => Ok(()),
            (true, _) => answer,
            (false, _) => Err(WitnessError::Unknown),
        }
    }

    fn note(&self, _: AccountId, epoch: Epoch, witnessed: Witnessed) {
        if self.gate.pass() {
            // On a private volume, the owner does not wait for the witness (L-CM4).
            let _noted = self.service.inner().witness(self.process, epoch, witnessed);
        }
    }
}

fn encode(witnessed: &Witnessed) -> Vec<u8> {
    let mut bytes = witnessed.epoch.get().to_le_bytes().to_vec();
    bytes.extend(witnessed.hash.to_le_bytes());
    bytes.extend(witnessed.lsn.to_le_bytes());
    bytes.extend(u64::from(witnessed.length).to_le_bytes());
    bytes.extend(u64::from(witnessed.segment).to_le_bytes());
    let HighWaterMarks { uid, uid_validity, modseq, incarnation } = witnessed.high_water;
    for height in [uid.into(), uid_validity.into(), modseq, incarnation.into()] {
        bytes.extend(height.to_le_bytes());
    }
    bytes
}

fn decode(bytes: &[u8]) -> Option<Witnessed> {
    let number = |place: usize| {
        let bytes = bytes.get(place * 8..place * 8 + 8)?;
        Some(u64::from_le_bytes(bytes.try_into().ok()?))
    };
    Some(Witnessed {
        epoch: Epoch::from_u64(number(0)?),
        hash: number(1)?,
        lsn: number(2)?,
        length: u32::try_from(number(3)?).ok()?,
        segment: u16::try_from(number(4)?).ok()?,
        high_water: HighWaterMarks {
            uid: u32::try_from(number(5)?).ok()?,
            uid_validity: u32::try_from(number(6)?).ok()?,
            modseq: number(7)?,
            incarnation: u32::try_from(number(8)?).ok()?,
        },
    })
}
