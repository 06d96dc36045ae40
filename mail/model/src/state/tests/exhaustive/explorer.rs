//! Enumerates all histories of a scenario depth first, and checks the invariants after each operation.

use std::fmt;

use super::alphabets::Scene;
use super::history::{Heard, History};
use super::judged::Judged;
use crate::state::AccountState;
use crate::state::digest::Canon;
use crate::state::tests::invariants;

/// How far a scenario is explored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach {
    pub(super) sites: usize,
    pub(super) operations: usize,
    /// State merges are also checked for histories of up to this many operations.
    pub(super) merged: usize,
}

/// The final step by which a site received all operations.
#[derive(Clone, Copy)]
pub(in crate::state::tests) enum Way {
    Operation(usize),
    /// A site with the first set of operations merged the state of a site with the second.
    Merge(Heard, Heard),
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operation(at) => write!(f, "operation {at}, after all others"),
            Self::Merge(ours, theirs) => write!(f, "merging {theirs} into {ours}"),
        }
    }
}

/// The input of an invariant check: a site that has received every operation of a history.
pub(in crate::state::tests) struct Case<'a> {
    pub(in crate::state::tests) history: &'a mut History,
    pub(in crate::state::tests) state: &'a AccountState,
    /// The states that other final deliveries would have produced.
    pub(in crate::state::tests) otherwise: Vec<(Way, AccountState)>,
}

impl Case<'_> {
    /// The states that result from every final delivery.
    pub(in crate::state::tests) fn states(&self) -> impl Iterator<Item = &AccountState> {
        std::iter::once(self.state).chain(self.otherwise.iter().map(|(_, state)| state))
    }
}

#[derive(Debug)]
pub(super) struct Broken {
    pub(super) invariant: &'static str,
    what: String,
    history: String,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}, after{}", self.invariant, self.what, self.history)
    }
}

pub(super) struct Explorer {
    history: History,
    reach: Reach,
    invariants: Vec<&'static invariants::Invariant>,
    pub(super) explored: u64,
}

impl Explorer {
    pub(super) fn new(judged: Judged, scene: &'static Scene, reach: Reach) -> Self {
        let invariants = invariants::OF_STATES.iter().collect();
        Self { history: History::new(judged, scene), reach, invariants, explored: 0 }
    }

    /// Restricts the checks to one invariant.
    pub(super) fn only(mut self, tag: &str) -> Self {
        self.invariants.retain(|invariant| invariant.tag == tag);
        assert_eq!(self.invariants.len(), 1, "{tag}");
        self
    }

    pub(super) fn explore(&mut self) -> Result<(), Broken> {
        if self.history.issued.len() == self.reach.operations {
            return Ok(());
        }
        let acted = self.history.issued.iter().map(|issued| issued.site + 1).max().unwrap_or(0);
        let scene = self.history.scene;
        let sites = if scene.sites_are_alike { self.reach.sites.min(acted + 1) } else { self.reach.sites };
        for site in 0..sites {
            for heard in self.history.audible_at(site) {
                for action in scene.actions {
                    if !self.history.is_named_elsewhere(action) && self.history.issue(site, heard, action) {
                        if !self.history.is_told_elsewhere() {
                            self.judge_and_merge()?;
                            self.explore()?;
                        }
                        self.history.undo();
                    }
                }
            }
        }
        Ok(())
    }

    fn judge_and_merge(&mut self) -> Result<(), Broken> {
        let is_merged = self.history.issued.len() <= self.reach.merged;
        let by = if is_merged { self.history.closed().to_vec() } else { Vec::new() };
        let merged = merges(&mut self.history, &by);
        self.judge(merged)
    }

    /// Checks the single history that these random steps select. Some state merges are checked at its end.
    pub(super) fn wander(&mut self, steps: &[(u8, u8, u8)]) -> Result<(), Broken> {
        let actions = self.history.scene.actions;
        for (site, heard, action) in steps {
            let site = usize::from(*site) % self.reach.sites;
            let audible = self.history.audible_at(site);
            let heard = audible[usize::from(*heard) % audible.len()];
            if self.history.issue(site, heard, &actions[usize::from(*action) % actions.len()]) {
                self.judge(Vec::new())?;
            }
        }
        let closed = self.history.closed();
        let some = steps.iter().map(|(site, heard, _)| usize::from(*site) * usize::from(*heard));
        let some: Vec<_> = some.take(2).map(|at| closed[at % closed.len()]).collect();
        let merged = merges(&mut self.history, &some);
        if self.history.issued.is_empty() { Ok(()) } else { self.judge(merged) }
    }

    fn judge(&mut self, mut otherwise: Vec<(Way, AccountState)>) -> Result<(), Broken> {
        self.explored += 1;
        let history = &mut self.history;
        let everything = history.everything();
        let state = history.state(everything).clone();
        let last = history.issued.len() - 1;
        for at in history.unheard().filter(|at| *at != last).collect::<Vec<_>>() {
            let mut state = history.state(everything.but(at)).clone();
            history.deliver(&mut state, at);
            otherwise.push((Way::Operation(at), state));
        }
        let mut case = Case { history, state: &state, otherwise };
        for invariant in &self.invariants {
            if let Err(what) = (invariant.check)(&mut case) {
                return Err(Broken { invariant: invariant.tag, what, history: self.history.told() });
            }
        }
        Ok(())
    }
}

/// For each operation set in `by`, returns the results of merging in every state that supplies the remaining
/// operations.
fn merges(history: &mut History, by: &[Heard]) -> Vec<(Way, AccountState)> {
    let everything = history.everything();
    let closed = history.closed().to_vec();
    let mut merged = Vec::new();
    for ours in by.iter().copied().filter(|ours| *ours != everything) {
        for theirs in closed.iter().copied().filter(|theirs| ours.joined(*theirs) == everything) {
            let mut state = history.state(ours).clone();
            (history.judged.merge)(&mut state, history.state(theirs));
            merged.push((Way::Merge(ours, theirs), state));
        }
    }
    merged
}

/// A digest of all state that can affect later operations, including invisible state. Two sites with equal
/// digests will treat any further operation alike. It omits the clock, the order of keywords, and which of
/// several concurrent operations removed a tag.
pub(in crate::state::tests) fn memory(state: &AccountState) -> [u8; 32] {
    let facts = &state.facts;
    let mut canon = Canon::new("roost 2026 all that a state remembers");
    canon.version(&facts.seen).number(facts.newest.get()).count(facts.entries.len());
    for (id, entry) in facts.entries.iter() {
        state.digest_tagged(id, &entry, entry.tags().iter().collect(), &mut canon);
        canon.dot(entry.creation().1);
    }
    canon.count(facts.removed.len());
    for (dot, removed) in &facts.removed {
        canon.dot(*dot).bytes(removed.entry.as_bytes()).bytes(removed.mailbox.as_bytes());
    }
    canon.count(facts.mailboxes.len());
    for (id, mailbox) in &facts.mailboxes {
        canon.bytes(id.as_bytes());
        mailbox.digest_into(&mut canon);
    }
    canon.count(facts.left.len());
    for (path, left) in &facts.left {
        canon.path(path).count(left.len());
        left.iter().for_each(|mailbox| _ = canon.bytes(mailbox.as_bytes()));
    }
    if let Some(home) = facts.home {
        canon.number(home.epoch).number(u64::from(home.site.slot()));
        canon.number(home.lineage.0).number(u64::from(home.lineage.1.slot()));
    }
    canon.count(facts.subscriptions.len());
    for (name, on) in &facts.subscriptions {
        canon.text(name).number(on.stamp().get()).number(u64::from(*on.get()));
    }
    canon.metadata(&facts.metadata);
    facts.scripts.digest_into(&mut canon);
    facts.deliveries.digest_into(&mut canon);
    canon.finish()
}
