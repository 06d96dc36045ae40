//! Parses the NFS client's operation counters from `/proc/self/mountstats`.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::Context as _;

/// Operations that the client sends even on an idle mount, to keep its lease. They are not counted.
const HOUSEKEEPING: [&str; 3] = ["NULL", "RENEW", "SEQUENCE"];

/// The number of calls of each NFS operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Operations(BTreeMap<String, u64>);

impl Operations {
    /// Parses the totals since `path` was mounted.
    pub(super) fn of_mount(mountstats: &str, path: &str) -> anyhow::Result<Self> {
        let is_it =
            |line: &&str| line.starts_with("device ") && line.contains(&format!(" mounted on {path} "));
        let mut lines = mountstats.lines().skip_while(|line| !is_it(line));
        lines.next().with_context(|| format!("nothing is mounted at {path}"))?;
        let ours = lines.take_while(|line| !line.starts_with("device "));
        let each = ours.skip_while(|line| line.trim() != "per-op statistics").skip(1);
        let counts = each.filter_map(|line| {
            let (name, figures) = line.trim().split_once(": ")?;
            Some((name.to_owned(), figures.split(' ').next()?.parse().ok()?))
        });
        let counts: BTreeMap<String, u64> =
            counts.filter(|(name, _)| !HOUSEKEEPING.contains(&name.as_str())).collect();
        anyhow::ensure!(!counts.is_empty(), "the mount at {path} has no operation counters");
        Ok(Self(counts))
    }

    pub(super) fn since(&self, before: &Self) -> Self {
        let more = |(name, now): (&String, &u64)| {
            let more = now.saturating_sub(before.0.get(name).copied().unwrap_or(0));
            (more > 0).then(|| (name.clone(), more))
        };
        Self(self.0.iter().filter_map(more).collect())
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name.clone()).or_default() += count;
        }
    }

    pub(super) fn without(mut self, name: &str) -> Self {
        self.0.remove(name);
        self
    }

    pub(super) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// Displays the average counts over `times` actions, most frequent first.
    pub(super) fn per_action(&self, times: usize) -> PerActionCounts<'_> {
        PerActionCounts { operations: self, times }
    }
}

pub(super) struct PerActionCounts<'a> {
    operations: &'a Operations,
    times: usize,
}

impl fmt::Display for PerActionCounts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut all: Vec<(&String, &u64)> = self.operations.0.iter().collect();
        all.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (number, (name, count)) in all.into_iter().enumerate() {
            let comma = if number == 0 { "" } else { ", " };
            write!(f, "{comma}{name} {:.1}", *count as f64 / self.times as f64)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "device hostfs mounted on / with fstype hostfs\n\
        device 10.77.0.2:/ mounted on /mnt/nfs with fstype nfs4 statvers=1.1\n\topts:\trw,vers=4.2\n\
        \tevents:\t1 2 3\n\tper-op statistics\n\t        NULL: 1 1 0 44 24 0 0 0 0\n\t        READ: 3 3 0 0 0 0 0 0 0\n\
        \t       WRITE: 5 6 0 0 0 0 0 0 0\n\t    SEQUENCE: 9 9 0 0 0 0 0 0 0\n\n\
        device 10.77.0.2:/ mounted on /mnt/other with fstype nfs4 statvers=1.1\n\tper-op statistics\n\
        \t        READ: 700 3 0 0 0 0 0 0 0\n";

    #[test]
    fn operations_of_one_mount_are_counted_between_two_samples() {
        let before = Operations::of_mount(BEFORE, "/mnt/nfs").unwrap();
        assert_eq!(before.total(), 8, "neither the lease of the client nor another mount counts");
        let after = BEFORE.replace("WRITE: 5 6", "WRITE: 11 12").replace("READ: 3 3", "READ: 6 3");
        let operations = Operations::of_mount(&after, "/mnt/nfs").unwrap().since(&before);
        assert_eq!(
            (operations.total(), operations.per_action(2).to_string()),
            (9, "WRITE 3.0, READ 1.5".to_owned())
        );
        assert!(Operations::of_mount(BEFORE, "/mnt").is_err());
    }
}
