//! Faults that hit processes and the coordination service between calls, and the ownership changes that
//! follow: session expiry, takeover and handover.

use std::sync::Arc;

use account::Now;
use rand::RngExt;

use crate::Mutant;
use crate::coordination::ClusterFault;
use crate::invariants::j6_no_read_after_the_lease;
use crate::process::CallGate;
use crate::schedule::Sim;
use crate::world::Process;

/// Duration of a fault.
const FAULT_US: std::ops::Range<u64> = 1_000_000..60_000_000;
const SLICE_US: std::ops::Range<u64> = 200_000..3_000_000;
/// A handover is cancelled if it takes more than this many slices.
const HAND_OVER_SLICES: u32 = 8;
const HAND_OVER_SLICE_US: i64 = 250_000;

impl Sim {
    /// Returns the wall-clock time that a process would read now.
    pub(crate) fn now(&self) -> Now {
        let mut state = self.state();
        state.world.catch_up();
        state.world.now
    }

    /// Records that the process now serves its clients the state at `lsn`.
    pub(crate) fn record_served(&self, process: &Process, lsn: u64) {
        self.state().readers.insert(process.number, (Arc::clone(&process.gate), lsn));
    }

    /// Drops the process's owner, so that it serves no more reads.
    pub(crate) fn drop_owner(&self, process: &mut Process) {
        process.owner = None;
        self.state().readers.remove(&process.number);
    }

    /// Checks J6 for every process that would serve a read now.
    pub(crate) fn check_reads(&self) {
        let verdict = {
            let state = self.state();
            let living = state.readers.iter().filter(|(_, (gate, _))| !gate.is_dead());
            let mut verdict = Ok(());
            for (number, (_, lsn)) in living {
                let (is_answered, was_suspended) = state.world.service.answers_reads(*number);
                if is_answered && verdict.is_ok() {
                    verdict = j6_no_read_after_the_lease::check(state.oracle.lsn, *lsn, was_suspended);
                }
            }
            verdict
        };
        self.record_verdict(verdict);
    }

    /// Injects a random fault into the owning process or the service.
    pub(crate) fn inject_fault(self: &Arc<Self>) {
        let (number, fault) = {
            let state = &mut *self.state();
            let problems = [
                ClusterFault::Stopped,
                ClusterFault::Suspended,
                ClusterFault::CutOff,
                ClusterFault::CutOut,
                ClusterFault::CutBack,
                ClusterFault::BadNetwork,
                ClusterFault::NoQuorum,
                ClusterFault::NewLeader,
            ];
            let fault = problems[state.rng.random_range(0..problems.len())];
            (state.current.as_ref().map_or(0, |process| process.number), fault)
        };
        self.run_with_fault(number, fault);
    }

    /// Keeps a fault active for a random time while the rest of the cluster runs.
    pub(crate) fn run_with_fault(self: &Arc<Self>, number: u64, fault: ClusterFault) {
        let mut left_us = {
            let state = &mut *self.state();
            let for_us = state.rng.random_range(FAULT_US);
            state.history.note(format_args!("fault: {fault:?} for process {number}, for {for_us} us"));
            state.world.service.begin_fault(number, fault, for_us);
            for_us
        };
        let stands = matches!(fault, ClusterFault::Stopped | ClusterFault::Suspended);
        while left_us > 0 && !self.is_over() {
            let acts = {
                let state = &mut *self.state();
                let slice_us = state.rng.random_range(SLICE_US).min(left_us);
                left_us -= slice_us;
                state.world.step_clock(i64::try_from(slice_us).unwrap_or(0));
                state.rng.random_bool(0.3)
            };
            self.sync_ownership();
            self.check_reads();
            let is_other = self.state().current.as_ref().is_some_and(|process| process.number != number);
            if acts && (is_other || !stands) {
                self.serve(false);
            }
        }
        {
            let mut state = self.state();
            state.world.service.end_fault(number);
            state.history.note(format_args!("fault ends for process {number}"));
        }
        self.check_reads();
    }

    /// Makes the process named in the service's ownership map the current owner. If the owner's session has
    /// ended, a new node takes over.
    pub(crate) fn sync_ownership(self: &Arc<Self>) {
        let holder = self.state().world.service.holder().map(|(session, _)| session);
        let is_standby = self.state().standby.as_ref().is_some_and(|standby| Some(standby.session) == holder);
        if is_standby {
            let standby = self.state().standby.take();
            if let Some(standby) = standby {
                self.install_owner(standby, "is handed the account");
            }
            return;
        }
        // A process that was treated as fenced during a pause may have regained the account after resuming.
        let back = {
            let mut state = self.state();
            let place = state.fenced.iter().position(|process| Some(process.session) == holder);
            place.map(|place| state.fenced.remove(place))
        };
        if let Some(mut process) = back {
            self.drop_owner(&mut process);
            self.install_owner(process, "regains the account");
            return;
        }
        let is_over = {
            let state = self.state();
            !state.world.service.is_live(state.session)
        };
        if is_over && self.plan.volume == account::api::fencing::Volume::Shared {
            let process = {
                let state = &mut *self.state();
                state.nodes += 1;
                state.world.start(state.nodes)
            };
            self.install_owner(process, "takes the account over");
        }
    }

    /// Makes `process` the owner. The previous owner may be unaware of this.
    fn install_owner(self: &Arc<Self>, mut process: Process, how: &str) {
        {
            let state = &mut *self.state();
            state.takeovers += 1;
            let old = state.current.take().filter(|old| old.owner.is_some() && !old.gate.is_dead());
            let now = state.world.now;
            state.fenced.extend(old.map(|old| Process { fenced_at: now, ..old }));
            state.session = process.session;
            state.history.note(format_args!("process {} {how}", process.number));
        }
        let takeovers = self.state().takeovers;
        self.open(&mut process);
        let state = &mut *self.state();
        if state.takeovers == takeovers {
            state.current = Some(process);
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.state().world.service.holder().is_some_and(|(_, is_draining)| is_draining)
    }

    /// Cancels an unfinished handover, as the balancer does.
    pub(crate) fn balance(&self) {
        let state = &mut *self.state();
        let is_draining = state.world.service.holder().is_some_and(|(_, is_draining)| is_draining);
        if is_draining && self.plan.mutant != Some(Mutant::HandOverNeverEnds) {
            state.world.service.cancel_drain();
            state.history.note(format_args!("the handover is cancelled"));
        }
        if let Some(standby) = state.standby.take() {
            standby.gate.kill();
            state.world.service.mark_dead(standby.number);
        }
    }

    /// Runs a planned handover. Either side may crash at any step, and the old owner may close the account
    /// late.
    pub(crate) fn hand_over(self: &Arc<Self>) {
        let Some(mut old) = self.take_current() else { return };
        let (Some(epoch), true) = (old.epoch, old.owner.is_some()) else {
            self.state().current = Some(old);
            return;
        };
        let (crash, is_late) = {
            let state = &mut *self.state();
            state.nodes += 1;
            let target = state.world.start(state.nodes);
            state.history.note(format_args!("process {} is the handover target", target.number));
            let wanted = state.world.service.drain(epoch, Some(target.node));
            state.standby = Some(target);
            if !wanted {
                state.history.note(format_args!("the epoch is over"));
            }
            (state.rng.random_range(0..9), state.rng.random_bool(0.4))
        };
        self.crash_if(crash == 0, &old);
        // The old owner stops serving reads before it requests the handover.
        if self.plan.mutant != Some(Mutant::ReadsWhileHandingOver) {
            self.state().readers.remove(&old.number);
        }
        if !is_late {
            let now = self.now();
            old.gate.work(|| old.owner.iter_mut().for_each(|owner| owner.close(now)));
            old.owner = None;
        }
        self.crash_if(crash == 1, &old);
        if !old.gate.is_dead() {
            let service = Arc::clone(&self.state().world.service);
            service.hand_over(old.number, epoch);
        }
        self.crash_if(crash == 2, &old);
        let target = self.state().standby.as_ref().map(|target| (target.number, Arc::clone(&target.gate)));
        if let Some((number, gate)) = target.filter(|_| crash == 3) {
            self.crash(number, &gate);
        }
        self.state().current = Some(old);
        for _ in 0..HAND_OVER_SLICES {
            self.sync_ownership();
            self.check_reads();
            if self.state().standby.is_none() {
                return;
            }
            self.state().world.step_clock(HAND_OVER_SLICE_US);
        }
        self.balance();
        self.keep_old_owner();
    }

    /// After a cancelled handover, the account stays with the old process, which must reopen it.
    fn keep_old_owner(&self) {
        let state = &mut *self.state();
        let Some(process) = &mut state.current else { return };
        if process.gate.is_dead() {
            state.current = None;
        } else {
            process.owner = None;
        }
    }

    fn crash_if(&self, is_time: bool, process: &Process) {
        if is_time {
            self.crash(process.number, &process.gate);
        }
    }

    /// Kills the process without notifying the service, so its lease has to expire.
    fn crash(&self, number: u64, gate: &CallGate) {
        gate.kill();
        let mut state = self.state();
        state.world.service.mark_dead(number);
        state.history.note(format_args!("process {number} and its machine are gone"));
    }
}
