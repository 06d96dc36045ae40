//! What was measured, as it is kept in `results.json`: raw enough to be judged anew.
//!
//! Invariants
//! - A load is measured as a whole; a later run replaces it and leaves the others, so each tells when it was measured and
//!   beside how much other work.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use jepsen::figure::Figure;
use serde::{Deserialize, Serialize};

use crate::loads;
use crate::machine::Machine;
use crate::observed::Calls;
use crate::subject::Turn;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub machine: Machine,
    pub loads: Vec<Measured>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Measured {
    pub load: String,
    pub about: String,
    pub when: String,
    /// The system's, of a minute, before and after. The bench itself adds one or two.
    pub load_average: [f64; 2],
    pub rows: Vec<Row>,
}

/// A step at both servers. All figures are for one operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    pub step: String,
    pub dovecot: Cost,
    pub roost: Cost,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cost {
    pub wall_ms: Figure,
    pub processor_ms: Figure,
    pub held_kib: Option<Figure>,
    /// `fsync` and its kin.
    pub syncs: Option<f64>,
    pub coordination_syncs: Option<f64>,
    /// Other calls that name a file.
    pub files: Option<f64>,
    pub peak_mib: Option<f64>,
}

impl Cost {
    /// Of timed turns, and of one that was observed, if so.
    pub(crate) fn of(turns: &[Turn], observed: Option<&Turn>) -> anyhow::Result<Self> {
        let median =
            |of: &dyn Fn(&Turn) -> Option<f64>| Figure::median(turns.iter().filter_map(of).collect());
        let each = |turn: &Turn, value: f64| value / turn.operations.max(1) as f64;
        let ms = |turn: &Turn, time: std::time::Duration| Some(each(turn, time.as_secs_f64() * 1000.0));
        let seen = observed.and_then(|turn| Some((turn, turn.seen?)));
        let call =
            |of: fn(Calls) -> u64| seen.and_then(|(turn, seen)| Some(each(turn, of(seen.calls?) as f64)));
        Ok(Self {
            wall_ms: median(&|turn| ms(turn, turn.wall)).context("no rounds")?,
            processor_ms: median(&|turn| ms(turn, turn.processor)).context("no rounds")?,
            held_kib: median(&|turn| turn.held_kib),
            syncs: call(|calls| calls.syncs),
            coordination_syncs: call(|calls| calls.coordination_syncs),
            files: call(|calls| calls.files),
            peak_mib: seen.map(|(_, seen)| seen.peak_kib as f64 / 1024.0),
        })
    }
}

impl Results {
    pub(crate) fn row(&self, load: &str, step: &str) -> Option<&Row> {
        let load = self.loads.iter().find(|one| one.load == load)?;
        load.rows.iter().find(|row| row.step == step)
    }

    /// What was measured before and is not measured now stays.
    pub(crate) fn after(mut self, earlier: Option<Self>) -> Self {
        let kept = earlier.into_iter().flat_map(|earlier| earlier.loads);
        let kept: Vec<Measured> =
            kept.filter(|one| self.loads.iter().all(|new| new.load != one.load)).collect();
        self.loads.extend(kept);
        let place = |one: &Measured| loads::ALL.iter().position(|load| load.name == one.load);
        self.loads.sort_by_key(place);
        self
    }

    pub(crate) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let Ok(text) = fs::read(path) else { return Ok(None) };
        serde_json::from_slice(&text)
            .map(Some)
            .with_context(|| format!("{} is not ours: remove it", path.display()))
    }
}
