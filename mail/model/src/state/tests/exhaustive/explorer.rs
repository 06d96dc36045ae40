//! Enumerates all histories of a scenario depth first, and checks the invariants after each operation.

use std::fmt;

use super::alphabets::ModelScenario;
use super::history::{History, OpSet};
use super::under_test::ModelUnderTest;
use crate::state::AccountState;
use crate::state::digest::CanonicalHasher;
use crate::state::tests::invariants;

/// How far a scenario is explored.
#[derive(Clone, Copy, Debug)]
pub(super) struct SearchBounds {
    pub(super) sites: usize,
    pub(super) operations: usize,
    /// State merges are also checked for histories of up to this many operations.
    pub(super) merged: usize,
}

/// The final step by which a site received all operations.
#[derive(Clone, Copy)]
pub(in crate::state::tests) enum FinalDelivery {
    Operation(usize),
    /// A site with the first set of operations merged the state of a site with the second.
    Merge(OpSet, OpSet),
}

impl fmt::Display for FinalDelivery {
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
    pub(in crate::state::tests) otherwise: Vec<(FinalDelivery, AccountState)>,
}

impl Case<'_> {
    /// The states that result from every final delivery.
    pub(in crate::state::tests) fn states(&self) -> impl Iterator<Item = &AccountState> {
        std::iter::once(self.state).chain(self.otherwise.iter().map(|(_, state)| state))
    }
}

#[derive(Debug)]
pub(super) struct ModelViolation {
    pub(super) invariant: &'static str,
    what: String,
    history: String,
}

impl fmt::Display for ModelViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}, after{}", self.invariant, self.what, self.history)
    }
}

pub(super) struct Explorer {
    history: History,
    reach: SearchBounds,
    invariants: Vec<&'static invariants::Invariant>,
    pub(super) explored: u64,
}

impl Explorer {
    pub(super) fn new(judged: ModelUnderTest, scene: &'static ModelScenario, reach: SearchBounds) -> Self {
        let invariants = invariants::OF_STATES.iter().collect();
        Self { history: History::new(judged, scene), reach, invariants, explored: 0 }
    }

    /// Restricts the checks to one invariant.
    pub(super) fn only(mut self, tag: &str) -> Self {
        self.invariants.retain(|invariant| invariant.tag == tag);
        assert_eq!(self.invariants.len(), 1, "{tag}");
        self
    }

    pub(super) fn explore(&mut self) -> Result<(), ModelViolation> {
        if self.history.issued.len() == self.reach.operations {
            return Ok(());
        }
        let acted = self.history.issued.iter().map(|issued| issued.site + 1).max().unwrap_or(0);
        let scene = self.history.scene;
        let sites = if scene.sites_are_alike { self.reach.sites.min(acted + 1) } else { self.reach.sites };
        for site in 0..sites {
            for seen in self.history.possible_views(site) {
                for action in scene.actions {
                    if !self.history.is_name_symmetric(action) && self.history.issue(site, seen, action) {
                        if !self.history.is_order_symmetric() {
                            self.check_with_merges()?;
                            self.explore()?;
                        }
                        self.history.undo();
                    }
                }
            }
        }
        Ok(())
    }

    fn check_with_merges(&mut self) -> Result<(), ModelViolation> {
        let is_merged = self.history.issued.len() <= self.reach.merged;
        let by = if is_merged { self.history.closed().to_vec() } else { Vec::new() };
        let merged = merges(&mut self.history, &by);
        self.check_invariants(merged)
    }

    /// Checks the single history that these random steps select. Some state merges are checked at its end.
    pub(super) fn random_walk(&mut self, steps: &[(u8, u8, u8)]) -> Result<(), ModelViolation> {
        let actions = self.history.scene.actions;
        for (site, heard, action) in steps {
            let site = usize::from(*site) % self.reach.sites;
            let audible = self.history.possible_views(site);
            let heard = audible[usize::from(*heard) % audible.len()];
            if self.history.issue(site, heard, &actions[usize::from(*action) % actions.len()]) {
                self.check_invariants(Vec::new())?;
            }
        }
        let closed = self.history.closed();
        let some = steps.iter().map(|(site, heard, _)| usize::from(*site) * usize::from(*heard));
        let some: Vec<_> = some.take(2).map(|at| closed[at % closed.len()]).collect();
        let merged = merges(&mut self.history, &some);
        if self.history.issued.is_empty() { Ok(()) } else { self.check_invariants(merged) }
    }

    fn check_invariants(
        &mut self,
        mut otherwise: Vec<(FinalDelivery, AccountState)>,
    ) -> Result<(), ModelViolation> {
        self.explored += 1;
        let history = &mut self.history;
        let everything = history.everything();
        let state = history.state(everything).clone();
        let last = history.issued.len() - 1;
        for at in history.frontier().filter(|at| *at != last).collect::<Vec<_>>() {
            let mut state = history.state(everything.without(at)).clone();
            history.deliver(&mut state, at);
            otherwise.push((FinalDelivery::Operation(at), state));
        }
        let mut case = Case { history, state: &state, otherwise };
        for invariant in &self.invariants {
            if let Err(what) = (invariant.check)(&mut case) {
                return Err(ModelViolation {
                    invariant: invariant.tag,
                    what,
                    history: self.history.describe(),
                });
            }
        }
        Ok(())
    }
}

/// For each operation set in `by`, returns the results of merging in every state that supplies the remaining
/// operations.
fn merges(history: &mut History, by: &[OpSet]) -> Vec<(FinalDelivery, AccountState)> {
    let everything = history.everything();
    let closed = history.closed().to_vec();
    let mut merged = Vec::new();
    for ours in by.iter().copied().filter(|ours| *ours != everything) {
        for theirs in closed.iter().copied().filter(|theirs| ours.joined(*theirs) == everything) {
            let mut state = history.state(ours).clone();
            (history.model.merge)(&mut state, history.state(theirs));
            merged.push((FinalDelivery::Merge(ours, theirs), state));
        }
    }
    merged
}

/// A digest of all state that can affect later operations, including invisible state. Two sites with equal
/// digests will treat any further operation alike. It omits the clock, the order of keywords, and which of
/// several concurrent operations removed a tag.
pub(in crate::state::tests) fn full_digest(state: &AccountState) -> [u8; 32] {
    let facts = &state.facts;
    let mut canon = CanonicalHasher::new("roost 2026 all that a state remembers");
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
