//! Exhaustive fault injection: runs an operation once for each combination of filesystem call and fault.
//!
//! Invariants:
//! - A combination is skipped only if it is equivalent to a later one: a kill before a read-only call, or a
//!   full volume at a call that needs no space.
//! - When the outcome is checked, the volume works again and a killed process's files are invalid.
//! - A failing test prints the step.

use std::sync::mpsc;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::{Operation, SimFs};
use crate::ErrorKind;

/// The fault injected at a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepFault {
    /// The process dies before the call. Unsynced data survives.
    Kill,
    /// The power fails before the call. Unsynced data may be lost or torn.
    PowerCut,
    /// The volume is full from this call on.
    NoSpace,
    /// This one call fails with an I/O error.
    Failure,
}

impl StepFault {
    fn applies_to(self, operation: Operation) -> bool {
        use Operation::{
            Allocate, Create, CreateDir, Link, Metadata, Open, Read, ReadDir, Rename, Space, Sync, Write,
        };
        match self {
            Self::Kill => !matches!(operation, Open | Read | Metadata | ReadDir | Space),
            Self::NoSpace => {
                matches!(operation, Allocate | Create | CreateDir | Link | Rename | Sync | Write)
            }
            Self::PowerCut | Self::Failure => true,
        }
    }
}

/// An injected fault and the call at which it occurs.
#[derive(Debug)]
pub struct FaultStep {
    /// The zero-based index of the call within the operation.
    pub call: u64,
    mishap: StepFault,
}

impl FaultStep {
    /// True if the process keeps running after this fault.
    pub fn process_survives(&self) -> bool {
        match self.mishap {
            StepFault::Kill | StepFault::PowerCut => false,
            StepFault::NoSpace | StepFault::Failure => true,
        }
    }

    fn arm(&self, sim: &SimFs) {
        let at = sim.operations() + self.call;
        match self.mishap {
            StepFault::Kill | StepFault::PowerCut => sim.stop_after(self.call),
            StepFault::NoSpace => {
                sim.fail_when(ErrorKind::NoSpace, move |call| {
                    call.index >= at && StepFault::NoSpace.applies_to(call.operation)
                });
            }
            StepFault::Failure => sim.fail_when(ErrorKind::Failed, move |call| call.index == at),
        }
    }

    fn end(&self, sim: &SimFs) {
        match self.mishap {
            StepFault::Kill => sim.restart(),
            StepFault::PowerCut => sim.crash(self.call),
            StepFault::NoSpace | StepFault::Failure => sim.clear_faults(),
        }
    }
}

impl Drop for FaultStep {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the test failed after injecting {self:?}");
        }
    }
}

/// For each step, `prepare` builds a volume and a subject, `operate` runs with the fault, and `judge` checks
/// the outcome. Returns the number of calls that the operation makes, so that a test can check that it is not
/// vacuous.
pub fn at_every_step<S, T>(
    mut prepare: impl FnMut() -> (SimFs, S),
    mut operate: impl FnMut(&mut S) -> T,
    mut judge: impl FnMut(S, T, &FaultStep),
) -> usize {
    let mut prepare = || {
        let (sim, subject) = prepare();
        // Reseed, so that short reads, listing order and therefore the sequence of calls are the same in
        // every run.
        sim.world().rng = StdRng::seed_from_u64(0);
        (sim, subject)
    };

    let (sim, mut subject) = prepare();
    let (sender, receiver) = mpsc::channel();
    // This predicate only records the calls. It fails none of them.
    sim.fail_when(ErrorKind::Failed, move |call| sender.send(call.operation).is_err());
    operate(&mut subject);
    sim.clear_faults();
    drop(subject);
    let calls: Vec<Operation> = receiver.try_iter().collect();

    for mishap in [StepFault::Kill, StepFault::PowerCut, StepFault::NoSpace, StepFault::Failure] {
        // Also inject the fault after the last call.
        let steps = (0..).zip(calls.iter().copied().map(Some).chain([None]));
        for (call, _) in
            steps.filter(|(_, operation)| operation.is_none_or(|operation| mishap.applies_to(operation)))
        {
            let step = FaultStep { call, mishap };
            let (sim, mut subject) = prepare();
            step.arm(&sim);
            let outcome = operate(&mut subject);
            step.end(&sim);
            judge(subject, outcome, &step);
        }
    }
    calls.len()
}
