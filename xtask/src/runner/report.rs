//! Prints the progress of a run and its summary. The summary ends with the failures and the commands that repeat them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};

use super::Outcome;
use super::costs::Costs;

/// A passed job is listed only if it takes at least this long.
const SHOWN_FROM: Duration = Duration::from_secs(2);
/// The summary repeats this many lines from the end of a failed job's output.
const TAIL_LINES: usize = 40;

#[derive(Default)]
pub(crate) struct Report {
    passed: usize,
    skipped: usize,
    /// The names of skipped tests, by reason.
    skips: BTreeMap<String, BTreeSet<String>>,
    failures: Vec<Outcome>,
    pub(crate) costs: Costs,
}

impl Report {
    pub(crate) fn add(&mut self, outcome: Outcome) {
        self.costs.add(&outcome);

        let name = &outcome.job.name;
        let times = format!("{:6.1} s, CPU {:5.1} s", outcome.took.as_secs_f64(), outcome.cpu.as_secs_f64());
        if !outcome.passed {
            println!("FAIL {times}  {name}\n{}", outcome.output);
            self.failures.push(outcome);
            return;
        }
        if outcome.took >= SHOWN_FROM {
            println!("ok   {times}  {name}");
        }
        let reasons = outcome.skip_reasons();
        *if reasons.is_empty() { &mut self.passed } else { &mut self.skipped } += 1;
        for reason in reasons {
            self.skips.entry(reason.to_owned()).or_default().insert(name.clone());
        }
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = &Outcome> {
        self.failures.iter()
    }

    pub(super) fn counts(&self) -> String {
        format!("{} passed, {} failed, {} skipped", self.passed, self.failures.len(), self.skipped)
    }

    /// Prints the summary. Returns an error that lists the failed jobs, if there are any.
    pub(crate) fn conclude(&self) -> Result<()> {
        for (reason, names) in &self.skips {
            println!("\nskipped in whole or in part, because {reason}:");
            names.iter().for_each(|name| println!("  {name}"));
        }
        for failure in &self.failures {
            let lines: Vec<&str> = failure.output.lines().filter(|line| !is_stack_frame(line)).collect();
            let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
            println!("\n--- the end of the output of {}\n{tail}", failure.job.name);
        }
        println!("\n{}", self.counts());
        if self.failures.is_empty() {
            return Ok(());
        }
        let line = |Outcome { job, .. }: &Outcome| {
            format!("\nFAILED {}\n  repeat: {}", job.name, job.repeat_command())
        };
        bail!("{} failed{}", self.failures.len(), self.failures.iter().map(line).collect::<String>())
    }
}

/// A backtrace would push the panic message out of the summary. The full output above the summary has it.
fn is_stack_frame(line: &str) -> bool {
    let numbered = line.trim_start().split_once(": ").is_some_and(|(number, _)| number.parse::<u8>().is_ok());
    line.starts_with("  ") && (numbered || line.trim_start().starts_with("at "))
}
