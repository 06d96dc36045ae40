//! Where the CPU time of a run went: by lane, by test program and by job.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::Outcome;

const PROGRAMS_SHOWN: usize = 15;
const JOBS_SHOWN: usize = 30;

#[derive(Default)]
pub(crate) struct Costs {
    lanes: BTreeMap<String, Cost>,
    programs: BTreeMap<String, Cost>,
    jobs: BTreeMap<String, Cost>,
}

#[derive(Default)]
struct Cost {
    cpu: Duration,
    wall: Duration,
    runs: usize,
}

impl Costs {
    pub(super) fn add(&mut self, outcome: &Outcome) {
        let job = &outcome.job;
        let program = job.name.split("::").next().unwrap_or_default();

        for row in [
            self.lanes.entry(format!("{:?}", job.lane)),
            self.programs.entry(program.to_owned()),
            self.jobs.entry(job.name.clone()),
        ] {
            let cost = row.or_default();
            cost.cpu += outcome.cpu;
            cost.wall += outcome.took;
            cost.runs += 1;
        }
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_table(out, "job", &self.jobs, JOBS_SHOWN)?;
        write_table(out, "program", &self.programs, PROGRAMS_SHOWN)?;
        write_table(out, "lane", &self.lanes, self.lanes.len())
    }
}

/// Writes the `shown` rows with the most CPU time.
fn write_table(
    out: &mut fmt::Formatter<'_>,
    heading: &str,
    costs: &BTreeMap<String, Cost>,
    shown: usize,
) -> fmt::Result {
    let mut rows = Vec::from_iter(costs);
    rows.sort_by_key(|(_, cost)| Reverse(cost.cpu));

    writeln!(out, "\n  CPU s  wall s  runs  {heading}")?;
    for (name, cost) in rows.into_iter().take(shown) {
        writeln!(
            out,
            "{:7.1} {:7.1} {:5}  {name}",
            cost.cpu.as_secs_f64(),
            cost.wall.as_secs_f64(),
            cost.runs
        )?;
    }
    Ok(())
}
