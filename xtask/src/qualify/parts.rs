//! Divides qualification into parts, and reports how far each has come.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::ledger::{Entry, Ledger, Verdict};
use crate::runner::Job;

/// Each part, and what the names of its jobs contain. The first match decides.
const PARTS: [(&str, &[&str]); 8] = [
    ("last-release", &["::the_last_release_"]),
    ("filesystems", &["jepsen/suite::filesystems::"]),
    ("nfs", &["jepsen/suite::nfs::"]),
    ("packages", &["roost/commands::setup::"]),
    ("clients", &["jepsen/suite::clients::", "::jmap::libraries::", "::jmap::terminal::", "::schemathesis_"]),
    ("fuzzing", &["fuzz/"]),
    ("checks", &["cargo/"]),
    ("long-tests", &[""]),
];

fn part_of(job: &Job) -> &'static str {
    let part = PARTS.iter().find(|(_, marks)| marks.iter().any(|mark| job.name.contains(mark)));
    part.map_or("", |(name, _)| name)
}

/// A filter is the name of a part, or else a piece of a job's name.
pub(super) fn is_selected(job: &Job, filter: &str) -> bool {
    if PARTS.iter().any(|(name, _)| *name == filter) {
        part_of(job) == filter
    } else {
        job.name.contains(filter)
    }
}

/// A row for each part. Its time is the sum over its jobs, some of which run side by side.
pub(super) fn table(jobs: &[Job], ledger: &Ledger) -> String {
    let mut text = "part          passed  failed  skipped  not run  minutes  commits\n".to_owned();
    for (part, _) in PARTS {
        let entries: Vec<Option<&Entry>> =
            jobs.iter().filter(|job| part_of(job) == part).map(|job| ledger.get(job)).collect();
        let count =
            |wanted| entries.iter().filter(|entry| entry.map(|entry| entry.verdict) == wanted).count();
        let [passed, failed, skipped, open] =
            [Some(Verdict::Passed), Some(Verdict::Failed), Some(Verdict::Skipped), None].map(count);

        let minutes = entries.iter().flatten().map(|entry| entry.seconds).sum::<u64>().div_ceil(60);
        let commits: BTreeSet<&str> = entries.iter().flatten().map(|entry| entry.commit.as_str()).collect();
        let commits = Vec::from_iter(commits).join(" ");

        // Writing to a String does not fail.
        let _ = writeln!(text, "{part:12}{passed:8}{failed:8}{skipped:9}{open:9}{minutes:9}  {commits}");
    }
    text
}
