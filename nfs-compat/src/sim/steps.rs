//! One operation, once for each of its calls and each thing that can go wrong there.
//!
//! Invariants
//! - No call is left out, but where the same comes of it as of the next: a kill before a call that only reads, a full volume at one
//!   that needs no room.
//! - Whoever judges finds the volume working again, and a process that was stopped gone.
//! - A test that fails says at which step.

use std::sync::mpsc;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::{Operation, SimFs};
use crate::ErrorKind;

/// What happens at a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    /// The process ends before it. The machine goes on, with all that was not synced.
    Kill,
    /// The machine stops before it: what was not synced is lost or torn.
    PowerCut,
    /// It finds no room, and neither do those after it.
    NoSpace,
    /// This one call fails with an I/O error.
    Failure,
}

impl Mishap {
    fn hits(self, operation: Operation) -> bool {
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

/// Where an operation was hit, and by what.
#[derive(Debug)]
pub struct Step {
    /// Calls of the operation before that one.
    pub call: u64,
    mishap: Mishap,
}

impl Step {
    /// Whether the process that was hit is still there.
    pub fn is_survived(&self) -> bool {
        match self.mishap {
            Mishap::Kill | Mishap::PowerCut => false,
            Mishap::NoSpace | Mishap::Failure => true,
        }
    }

    fn arm(&self, sim: &SimFs) {
        let at = sim.operations() + self.call;
        match self.mishap {
            Mishap::Kill | Mishap::PowerCut => sim.stop_after(self.call),
            Mishap::NoSpace => {
                sim.fail_when(ErrorKind::NoSpace, move |call| {
                    call.index >= at && Mishap::NoSpace.hits(call.operation)
                });
            }
            Mishap::Failure => sim.fail_when(ErrorKind::Failed, move |call| call.index == at),
        }
    }

    fn end(&self, sim: &SimFs) {
        match self.mishap {
            Mishap::Kill => sim.restart(),
            Mishap::PowerCut => sim.crash(self.call),
            Mishap::NoSpace | Mishap::Failure => sim.clear_faults(),
        }
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("this was after {self:?}");
        }
    }
}

/// For each step: `prepare` makes a volume and what else is needed, `operate` is hit, and `judge` sees what came of it. Returns how
/// many calls the operation makes, so that a test can tell that it did something.
pub fn at_every_step<S, T>(
    mut prepare: impl FnMut() -> (SimFs, S),
    mut operate: impl FnMut(&mut S) -> T,
    mut judge: impl FnMut(S, T, &Step),
) -> usize {
    let mut prepare = || {
        let (sim, subject) = prepare();
        // Short reads and the order of listings are the same each time, and so are the calls.
        sim.world().rng = StdRng::seed_from_u64(0);
        (sim, subject)
    };
    let (sim, mut subject) = prepare();
    let (tell, told) = mpsc::channel();
    // It only listens.
    sim.fail_when(ErrorKind::Failed, move |call| tell.send(call.operation).is_err());
    operate(&mut subject);
    sim.clear_faults();
    drop(subject);
    let calls: Vec<Operation> = told.try_iter().collect();
    for mishap in [Mishap::Kill, Mishap::PowerCut, Mishap::NoSpace, Mishap::Failure] {
        // And once behind the last.
        let steps = (0..).zip(calls.iter().copied().map(Some).chain([None]));
        for (call, _) in
            steps.filter(|(_, operation)| operation.is_none_or(|operation| mishap.hits(operation)))
        {
            let step = Step { call, mishap };
            let (sim, mut subject) = prepare();
            step.arm(&sim);
            let outcome = operate(&mut subject);
            step.end(&sim);
            judge(subject, outcome, &step);
        }
    }
    calls.len()
}
