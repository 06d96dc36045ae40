//! Deterministic simulation of a cluster.
//!
//! The real account, journal and store code and the `locking` state machine run on an in-memory volume,
//! without threads or real time. A seed determines the whole history, byte for byte.
//!
//! [`schedule::run`] runs one history. Clients and other Maildir programs make random changes, and sessions
//! expire through the real lease code on drifting clocks. Meanwhile a nemesis (the fault injector):
//! - kills and stops processes, suspends machines and cuts the power;
//! - partitions the network, and drops and delays messages;
//! - fails filesystem calls, and gives hosts cached data that is up to a minute old;
//! - hands the account over to other nodes.
//!
//! [`oracle`] and [`invariants`] check the properties that must still hold. To run many histories, use `cargo
//! run -p cluster-tests --release -- --seed N --schedules M`.

use std::time::Duration;

use account::api::fencing::Volume;
use locking::LeaseLength;

pub mod client;
pub mod clock;
pub mod coordination;
mod faults;
pub mod history;
pub mod invariants;
pub mod leases;
pub mod many;
pub mod neighbour;
pub mod network;
pub mod oracle;
pub mod process;
pub mod schedule;
mod serve;
pub mod view;
pub mod world;

/// Deliberate bugs, used to verify that the checkers detect them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Changes are acknowledged without syncing the journal segment.
    SegmentsNotSynced,
    /// Directory entries are not synced.
    DirectoriesNotSynced,
    /// Message bytes are not synced.
    BodiesNotSynced,
    /// The service accepts a witness from an epoch that has ended.
    StaleEpochAccepted,
    /// Deliveries carry no key, so a retry is not recognised.
    KeyDropped,
    /// The owner treats every reply from the service as an acceptance.
    AcknowledgedBeforeWitness,
    /// A takeover uses the second-to-last witness, so UIDNEXT and other state are out of date.
    OldWitnessRead,
    /// An owner serves reads after its lease has expired.
    LeaseIgnored,
    /// An owner serves reads during and after a handover.
    ReadsWhileHandingOver,
    /// A stalled handover is never cancelled.
    HandOverNeverEnds,
    /// An expunged message is unlinked before the expunge commits.
    UnlinkedBeforeWitness,
}

/// Parameters of a simulation run.
#[derive(Clone, Copy, Debug)]
pub struct SimPlan {
    pub volume: Volume,
    pub lease: LeaseLength,
    pub mutant: Option<Mutant>,
    /// True if the file server acknowledges a sync before writing and can lose that data.
    pub loses: bool,
    /// If set, only violations of this invariant are reported. This tests its checkers in isolation.
    pub only: Option<&'static str>,
}

impl SimPlan {
    /// The plan that CI runs.
    pub fn new(volume: Volume) -> Self {
        Self { volume, lease: LeaseLength::DEFAULT, mutant: None, loses: false, only: None }
    }

    /// Parses a `--mode` value.
    pub fn named(mode: &str) -> Option<Self> {
        match mode {
            "private" => Some(Self::new(Volume::Private)),
            "shared" => Some(Self::new(Volume::Shared)),
            "lossy" => Some(Self { loses: true, ..Self::new(Volume::Shared) }),
            _ => None,
        }
    }

    /// Returns `None` if no lease can have this length.
    pub fn with_lease(self, seconds: u64) -> Option<Self> {
        Some(Self { lease: LeaseLength::new(Duration::from_secs(seconds))?, ..self })
    }

    /// True if the violation `what` passes the `only` filter.
    pub fn reports(&self, what: &str) -> bool {
        self.only.is_none_or(|only| what.contains(only))
    }

    pub fn mode(&self) -> &'static str {
        match (self.volume, self.loses) {
            (Volume::Private, _) => "private",
            (Volume::Shared, false) => "shared",
            (Volume::Shared, true) => "lossy",
        }
    }
}
