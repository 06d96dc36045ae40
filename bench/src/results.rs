//! The contents of `results.json`, with enough detail to evaluate the targets again.
//!
//! A run replaces whole loads and keeps the others. Each load therefore records its own date and load
//! average.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::figure::Figure;
use crate::loads;
use crate::machine::Machine;
use crate::subject::RoundResult;
use crate::trace::SyscallCounts;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub machine: Machine,
    pub loads: Vec<LoadResult>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LoadResult {
    pub load: String,
    pub about: String,
    pub when: String,
    /// The one-minute load average before and after the run. The benchmark itself adds 1 or 2.
    pub load_average: [f64; 2],
    pub rows: Vec<Row>,
}

/// The costs of one step on both servers. All figures are per operation.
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
    /// Calls to `fsync` and related system calls.
    pub syncs: Option<f64>,
    pub coordination_syncs: Option<f64>,
    /// Other system calls that take a path.
    pub files: Option<f64>,
    pub peak_mib: Option<f64>,
}

impl Cost {
    /// Summarizes the timed rounds and the traced round, if there was one.
    pub(crate) fn summarize(turns: &[RoundResult], observed: Option<&RoundResult>) -> anyhow::Result<Self> {
        let median =
            |of: &dyn Fn(&RoundResult) -> Option<f64>| Figure::median(turns.iter().filter_map(of).collect());
        let each = |round: &RoundResult, value: f64| value / round.operations.max(1) as f64;
        let ms =
            |round: &RoundResult, time: std::time::Duration| Some(each(round, time.as_secs_f64() * 1000.0));
        let seen = observed.and_then(|round| Some((round, round.seen?)));
        let call = |of: fn(SyscallCounts) -> u64| {
            seen.and_then(|(round, seen)| Some(each(round, of(seen.calls?) as f64)))
        };
        Ok(Self {
            wall_ms: median(&|round| ms(round, round.wall)).context("no rounds")?,
            processor_ms: median(&|round| ms(round, round.processor)).context("no rounds")?,
            held_kib: median(&|round| round.held_kib),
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

    /// Adds the loads from `earlier` that this run did not measure.
    pub(crate) fn merged_with(mut self, earlier: Option<Self>) -> Self {
        let kept = earlier.into_iter().flat_map(|earlier| earlier.loads);
        let kept: Vec<LoadResult> =
            kept.filter(|one| self.loads.iter().all(|new| new.load != one.load)).collect();
        self.loads.extend(kept);
        let place = |one: &LoadResult| loads::ALL.iter().position(|load| load.name == one.load);
        self.loads.sort_by_key(place);
        self
    }

    pub(crate) fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let Ok(text) = fs::read(path) else { return Ok(None) };
        serde_json::from_slice(&text)
            .map(Some)
            .with_context(|| format!("{} is not a valid results file: remove it", path.display()))
    }
}
