//! Runs one history: seeded random steps with faults, then a fault-free phase in which the account must
//! recover.
//!
//! Invariants:
//! - No simulation lock is held while an owner runs, so another owner can run in the middle of one of its
//!   calls.
//! - A killed process sends no replies to its clients.

use std::collections::BTreeMap;
use std::sync::Arc;

use account::api::fencing::Volume;
use locking::SessionId;
use nfs_compat::ErrorKind;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::coordination::ClusterFault;
use crate::history::History;
use crate::invariants::{j1_one_session_per_epoch, j8_unlinked_after_removal};
use crate::oracle::Oracle;
use crate::process::CallGate;
use crate::world::{Process, World};
use crate::{SimPlan, neighbour};

/// Number of steps in a history.
const STEPS: std::ops::Range<u32> = 12..36;
/// An armed fault fires within this many calls.
const FAULT_WITHIN_CALLS: u64 = 90;

/// The result of one history.
#[derive(Debug)]
pub struct SimOutcome {
    pub history: String,
    /// The first invariant violation, if any.
    pub wrong: Option<String>,
}

/// Runs the history for `seed`.
pub fn run(seed: u64, plan: SimPlan) -> SimOutcome {
    let sim = Arc::new(Sim::new(seed, plan));
    let steps = sim.state().rng.random_range(STEPS);
    for _ in 0..steps {
        if sim.is_over() {
            break;
        }
        sim.step();
    }
    if !sim.is_over() {
        sim.check_recovery();
    }
    let decisions = sim.state().world.service.decisions();
    sim.record_verdict(j1_one_session_per_epoch::check(&decisions));
    let state = &mut *sim.state();
    if state.wrong.is_some() {
        let files = state.world.files();
        files.iter().for_each(|file| state.history.note(format_args!("file {file}")));
    }
    let history = std::mem::take(&mut state.history).text().to_owned();
    SimOutcome { history, wrong: state.wrong.take() }
}

pub struct Sim {
    pub(crate) state: Mutex<State>,
    pub(crate) plan: SimPlan,
}

pub(crate) struct State {
    pub(crate) rng: StdRng,
    pub(crate) world: World,
    pub(crate) oracle: Oracle,
    pub(crate) history: History,
    /// The process that owns the account. `None` while that process is running, or if no live process owns
    /// the account.
    pub(crate) current: Option<Process>,
    /// Fenced owners that are still running.
    pub(crate) fenced: Vec<Process>,
    /// Number of ownership changes. If it changes while a process runs, that process has been fenced.
    pub(crate) takeovers: u64,
    /// Session of the process that owns the account.
    pub(crate) session: SessionId,
    /// Processes that have clients connected, by process number, with the last LSN that each served.
    pub(crate) readers: BTreeMap<u64, (Arc<CallGate>, u64)>,
    /// The target of a pending handover.
    pub(crate) standby: Option<Process>,
    pub(crate) nodes: u8,
    pub(crate) wrong: Option<String>,
    pub(crate) power_cuts: u32,
    /// True if the account reported the loss of acknowledged changes. This ends the history.
    pub(crate) is_offline: bool,
}

/// The fault injected during one unit of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorkFault {
    Nothing,
    /// The process is killed.
    Kill,
    /// The machine or the file server loses power.
    PowerCut,
    /// One or several consecutive filesystem calls fail.
    Fail,
    Full,
    /// Requests to the coordination service, or their answers, are lost.
    Lossy,
    /// The process is paused, so another can take over the account and serve clients.
    Paused,
}

impl Sim {
    fn new(seed: u64, plan: SimPlan) -> Self {
        let mut world = World::new(seed, plan);
        let first = world.start(1);
        let session = first.session;
        let mut oracle = Oracle { only: plan.only, ..Oracle::default() };
        oracle.creatable.extend(model::MailboxName::new("Archive"));
        let state = State {
            rng: StdRng::seed_from_u64(seed ^ 0x00c1_1e47),
            world,
            oracle,
            history: History::default(),
            current: Some(first),
            fenced: Vec::new(),
            takeovers: 0,
            session,
            readers: BTreeMap::new(),
            standby: None,
            nodes: 1,
            wrong: None,
            power_cuts: 0,
            is_offline: false,
        };
        Self { state: Mutex::new(state), plan }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn is_over(&self) -> bool {
        let state = self.state();
        state.wrong.is_some() || state.is_offline
    }

    pub(crate) fn note(&self, line: std::fmt::Arguments<'_>) {
        self.state().history.note(line);
    }

    pub(crate) fn record_verdict(&self, verdict: Result<(), String>) {
        if let Err(what) = verdict
            && self.plan.reports(&what)
        {
            let mut state = self.state();
            state.history.note(format_args!("WRONG: {what}"));
            state.wrong.get_or_insert(what);
        }
    }

    /// Runs one random step.
    pub(crate) fn step(self: &Arc<Self>) {
        let dice = self.state().rng.random_range(0..100);
        let is_shared = self.plan.volume == Volume::Shared;
        match dice {
            0..8 => self.clock(),
            8..18 => self.neighbour(),
            18..24 if is_shared => self.inject_fault(),
            24..28 if is_shared => self.hand_over(),
            28..40 if is_shared => self.run_fenced_owner(),
            _ => self.serve(true),
        }
        self.sync_ownership();
        self.check_reads();
        self.check_unlinked();
    }

    /// Checks J8 for every file unlinked since the last check.
    pub(crate) fn check_unlinked(&self) {
        let verdict = {
            let state = self.state();
            let unlinked = state.world.trace.take();
            unlinked.iter().try_for_each(|base| j8_unlinked_after_removal::check(&state.oracle, base))
        };
        self.record_verdict(verdict);
    }

    fn clock(&self) {
        let mut state = self.state();
        let by_us = match state.rng.random_range(0..10) {
            0 => state.rng.random_range(-7_200_000_000..0),
            1 => state.rng.random_range(0..7_200_000_000),
            2 => 700_000_000,
            3 | 4 => state.rng.random_range(0..5_000_000),
            _ => state.rng.random_range(0..100_000),
        };
        state.world.step_clock(by_us);
        state.history.note(format_args!("the clock moves by {by_us} us"));
    }

    fn neighbour(&self) {
        let state = &mut *self.state();
        let now_us = state.world.now.unix_us;
        let did = neighbour::act(&mut state.rng, &state.world.volume, &mut state.oracle, now_us);
        match did {
            Ok(did) => state.history.note(format_args!("a neighbour {did}")),
            Err(error) => state.history.note(format_args!("a neighbour fails: {error}")),
        }
    }

    /// Runs one unit of work in the owning process. If `attacked` is set, a fault may be injected.
    pub(crate) fn serve(self: &Arc<Self>, attacked: bool) {
        let Some(mut process) = self.take_current() else { return };
        let takeovers = self.state().takeovers;
        let strike = if attacked { self.arm_fault(&process) } else { WorkFault::Nothing };
        if !self.state().world.service.lease_seems_valid(process.number) {
            self.drop_owner(&mut process);
        }
        if process.owner.is_some() || self.open(&mut process) {
            self.work(&mut process, takeovers);
        }
        self.finish_work(process, takeovers, strike);
    }

    pub(crate) fn take_current(&self) -> Option<Process> {
        self.state().current.take()
    }

    /// Picks a random fault and arms it.
    fn arm_fault(self: &Arc<Self>, process: &Process) -> WorkFault {
        let state = &mut *self.state();
        let after = state.rng.random_range(0..FAULT_WITHIN_CALLS);
        let strike = match state.rng.random_range(0..100) {
            0..9 => WorkFault::Kill,
            9..20 => WorkFault::PowerCut,
            20..29 => WorkFault::Fail,
            29..32 => WorkFault::Full,
            32..38 => WorkFault::Lossy,
            38..60 if self.plan.volume == Volume::Shared => WorkFault::Paused,
            _ => WorkFault::Nothing,
        };
        let volume = &state.world.volume;
        match strike {
            WorkFault::Nothing => return strike,
            WorkFault::Kill | WorkFault::PowerCut => process.gate.stop_after(after),
            WorkFault::Fail => {
                let kinds = [ErrorKind::Failed, ErrorKind::Failed, ErrorKind::NoSpace, ErrorKind::OverQuota];
                let kind = kinds[state.rng.random_range(0..kinds.len())];
                let first = volume.operations() + after;
                let last = first + if state.rng.random_bool(0.7) { 0 } else { state.rng.random_range(0..20) };
                volume.fail_when(kind, move |call| (first..=last).contains(&call.index));
            }
            WorkFault::Full => volume.full_after(Some(state.rng.random_range(0..4000))),
            WorkFault::Lossy => {
                let (lossy, slow) = (state.rng.random_range(30..100), state.rng.random_range(0..50));
                state.world.service.degrade_network(lossy, slow);
            }
            WorkFault::Paused => {
                let sim = Arc::clone(self);
                let fault = [ClusterFault::Stopped, ClusterFault::Suspended][state.rng.random_range(0..2)];
                let number = process.number;
                process.gate.pause_after(after, move || sim.run_with_fault(number, fault));
            }
        }
        state.history.note(format_args!("nemesis: {strike:?} after {after} calls"));
        strike
    }

    /// Clears the fault, applies its consequences, and records the process as current, fenced or dead.
    fn finish_work(&self, mut process: Process, takeovers: u64, strike: WorkFault) {
        let state = &mut *self.state();
        process.gate.disarm();
        state.world.volume.clear_faults();
        state.world.volume.full_after(None);
        state.world.service.degrade_network(0, 0);
        state.world.catch_up();
        let is_dead = process.gate.is_dead();
        if is_dead || process.owner.as_ref().is_none_or(|owner| !owner.is_healthy()) {
            state.readers.remove(&process.number);
        }
        if is_dead && strike == WorkFault::PowerCut {
            let seed = state.rng.random();
            state.cut_power(seed);
        }
        let was_deposed = state.takeovers != takeovers;
        match (is_dead, was_deposed) {
            (true, true) => {
                state.world.service.mark_dead(process.number);
                state.history.note(format_args!("fenced process {} is killed", process.number));
            }
            (true, false) if self.plan.volume == Volume::Shared && state.rng.random_bool(0.3) => {
                state.world.service.mark_dead(process.number);
                state.history.note(format_args!("process {} and its machine are gone", process.number));
            }
            (true, false) => {
                state.history.note(format_args!("process {} is killed, another starts", process.number));
                state.world.service.mark_dead(process.number);
                state.start_current(process.node);
            }
            (false, true) => {
                // A real node's registry would drop a failed owner.
                process.owner = process.owner.take().filter(|owner| owner.is_healthy());
                process.fenced_at = state.world.now;
                state.fenced.push(process);
            }
            (false, false) => {
                process.owner = process.owner.take().filter(|owner| owner.is_healthy());
                state.current = Some(process);
            }
        }
    }
}

impl State {
    pub(crate) fn start_current(&mut self, node: u8) {
        let process = self.world.start(node);
        self.session = process.session;
        self.current = Some(process);
    }

    /// Kills all processes. Unsynced data is randomly kept, lost or torn.
    pub(crate) fn cut_power(&mut self, seed: u64) {
        self.history.note(format_args!("the power is cut"));
        self.power_cuts += 1;
        let fenced = std::mem::take(&mut self.fenced);
        for process in fenced.iter().chain(&self.current).chain(&self.standby) {
            process.gate.kill();
            self.world.service.mark_dead(process.number);
        }
        self.standby = None;
        self.readers.clear();
        self.world.volume.crash(seed);
    }
}

impl State {
    /// Injects the last fault before the recovery phase: none, a restart, the loss of a machine, or a power
    /// cut.
    pub(crate) fn inject_final_fault(&mut self, volume: Volume) {
        let node = self.current.as_ref().map(|process| process.node);
        let dice = self.rng.random_range(0..4);
        match (dice, node) {
            (0, _) if volume == Volume::Shared => {}
            (1, _) if volume == Volume::Shared => {
                self.history.note(format_args!("the machine that owns the account is gone"));
                if let Some(process) = self.current.take() {
                    process.gate.kill();
                    self.readers.remove(&process.number);
                    self.world.service.mark_dead(process.number);
                }
            }
            (_, node) => {
                if dice < 3 {
                    let seed = self.rng.random();
                    self.cut_power(seed);
                }
                if let Some(process) = self.current.take() {
                    process.gate.kill();
                    self.readers.remove(&process.number);
                    self.world.service.mark_dead(process.number);
                }
                if let Some(node) = node {
                    self.start_current(node);
                }
            }
        }
    }
}
