//! State-space reduction: states that differ only in obsolete parts are merged.
//!
//! Most states differ only in segments that will never be read, proposals that are too late, and owners that
//! are fenced without knowing it. Pruning these is sound for three reasons:
//!
//! - A command has no effect if its epoch or session has ended, or if it is behind the witness. Nor does a
//!   late write. [`World::check_stale_actions`] checks both in every state, against the real service and the
//!   model disk. A fenced owner is therefore equivalent to a dead one, because its next reply ends it. The
//!   exception is an owner that can still learn that its witness was accepted.
//! - Segments are append-only, so the records up to a mark never change. States are compared by their
//!   readable records, not by their disk layout.
//! - Records are interchangeable, so it does not matter which one was lost.
//!
//! `pruning_preserves_all_observable_states` verifies this by exploring smaller models
//! with and without pruning.

use std::collections::BTreeMap;

use locking::command::{Command, GrantScope, NodeId, SessionId};
use locking::state::Holder;
use model::Epoch;

use crate::{BUCKET, Mark, Node, Owner, Proposal, SUBKEY, Segment, Stage, World, decode, hash_of};

/// Renumbers records in order of first appearance.
#[derive(Default)]
pub(crate) struct RecordRenumbering(BTreeMap<u8, u8>);

impl RecordRenumbering {
    pub(crate) fn of(&mut self, record: u8) -> u8 {
        let next = self.0.len() as u8 + 1;
        *self.0.entry(record).or_insert(next)
    }

    pub(crate) fn of_all<'a>(&mut self, records: impl IntoIterator<Item = &'a u8>) -> Vec<u8> {
        records.into_iter().map(|record| self.of(*record)).collect()
    }
}

impl World {
    /// Removes the proposals and nodes that can no longer have an effect.
    pub(crate) fn prune_obsolete(&mut self) {
        let net = std::mem::take(&mut self.net);
        self.net = net.into_iter().filter(|proposal| self.matters(proposal)).collect();
        for number in 0..self.nodes.len() {
            if self.is_obsolete(number) {
                self.nodes[number] = Node::default();
            }
        }
    }

    fn matters(&self, proposal: &Proposal) -> bool {
        match proposal.accepted {
            Some(accepted) => accepted && self.is_awaited(proposal),
            None => {
                let (held, witness) = (self.state.bucket(BUCKET), self.state.witness(BUCKET, &SUBKEY));
                held.epoch.get() == proposal.segment.0
                    && self.state.is_live(proposal.session)
                    && witness.is_none_or(|witness| witness.counter <= proposal.counter.into())
            }
        }
    }

    /// True if the owner that sent the proposal is still waiting for the reply.
    pub(crate) fn is_awaited(&self, proposal: &Proposal) -> bool {
        let node = &self.nodes[proposal.node];
        let owner = node.owner.as_ref().filter(|_| node.session == Some(proposal.session));
        owner.is_some_and(|owner| {
            owner.segment == proposal.segment
                && matches!(owner.stage, Stage::Proposed(..))
                && usize::from(proposal.counter) == owner.records.len() + 1
        })
    }

    fn is_obsolete(&self, number: usize) -> bool {
        let node = &self.nodes[number];
        let hears_of_it = matches!(node.owner, Some(Owner { stage: Stage::Answered(_, true), .. }))
            || self.net.iter().any(|proposal| proposal.node == number && self.is_awaited(proposal));
        node.session.is_some() && !self.is_live(number) && !hears_of_it
    }

    /// Tries every action that a stale owner or session could still take, and checks that none has an effect.
    pub(crate) fn check_stale_actions(&self) -> Result<(), String> {
        self.write_late()?;
        let mut world = self.clone();
        let (held, witness) = (self.state.bucket(BUCKET), self.state.witness(BUCKET, &SUBKEY));
        let is_live = held.session().is_some_and(|session| self.state.is_live(session));
        let counter = witness.as_ref().map_or(0, |witness| witness.counter);
        let mut commands = Vec::new();
        for epoch in self.grants.iter().copied().filter(|epoch| *epoch < held.epoch.get() || !is_live) {
            let bucket = BUCKET;
            let records = vec![self.record((epoch, 0), 9, counter + 1)?];
            let epoch = Epoch::from_u64(epoch);
            commands
                .extend([Command::Witness { records }, Command::Forget { bucket, epoch, subkey: SUBKEY }]);
            for to in [0, 1].map(NodeId) {
                commands.extend([
                    Command::Drain { bucket, epoch, to: Some(to) },
                    Command::HandOver { bucket, epoch },
                    Command::GiveAway { buckets: vec![(bucket, epoch)], to },
                ]);
            }
        }
        if let Some(counter) = counter.checked_sub(1) {
            commands
                .push(Command::Witness { records: vec![self.record((held.epoch.get(), 0), 9, counter)?] });
        }
        // Try expired sessions that the service keeps for their bucket, and one that it has forgotten.
        let known = self.state.sessions.keys().copied().filter(|session| !self.state.is_live(*session));
        let sessions = known.chain([SessionId(1)]);
        commands.extend(
            sessions.map(|session| Command::Grant { session, wanted: GrantScope::These(vec![BUCKET]) }),
        );
        for command in commands {
            let output = format!("{command:?}");
            world.apply_command(command);
            if world.state.bucket(BUCKET) != held || world.state.witness(BUCKET, &SUBKEY) != witness {
                return Err(format!("J1: {output} changes something, and {held:?} holds"));
            }
        }
        Ok(())
    }

    /// J4: appends to every segment that has no owner, and checks that the readable records do not change.
    fn write_late(&self) -> Result<(), String> {
        let mut world = self.clone();
        let is_own = |segment: &Segment| {
            let mut owners = self.nodes.iter().filter_map(|node| node.owner.as_ref());
            owners.any(|owner| owner.segment == *segment)
        };
        let late = world.disk.iter_mut().filter(|(segment, _)| !is_own(segment));
        late.for_each(|(_, written)| written.records.push(u8::MAX));
        let owners = self.nodes.iter().filter_map(|node| node.owner.as_ref()?.mark);
        let asked = self.net.iter().map(|proposal| (proposal.segment, proposal.length));
        for mark in owners.chain(asked).chain(self.witnessed()) {
            let (before, after) = (self.read(Some(mark))?, world.read(Some(mark))?);
            if before != after {
                return Err(format!(
                    "J4: {before:?} was witnessed, and {after:?} is read after a late write"
                ));
            }
        }
        Ok(())
    }

    /// Returns the records up to `mark`.
    fn list(&self, mark: Mark) -> Vec<u8> {
        self.read(mark).unwrap_or_default()
    }

    pub(crate) fn witnessed(&self) -> Mark {
        self.state.witness(BUCKET, &SUBKEY).map(|witness| decode(witness.value.as_bytes()))
    }

    /// Hashes the parts of the state that can still have an effect, with the nodes in the given order.
    pub(crate) fn pruned_key(&self, order: [usize; 2]) -> u128 {
        let mut names = RecordRenumbering::default();
        let (held, witnessed) = (self.state.bucket(BUCKET), self.witnessed());
        let holder = match held.holder {
            Holder::Free => 0,
            Holder::Owned(session) | Holder::Draining(session, _) => {
                1 + order.iter().position(|number| self.nodes[*number].session == Some(session)).unwrap_or(2)
            }
        };
        let is_held = held.session().is_some_and(|session| self.state.is_live(session));
        let account = (names.of_all(&self.list(witnessed)), holder, is_held);
        let nodes = order.map(|number| {
            let Node { session, epoch, owner } = &self.nodes[number];
            let begun = epoch.map(|epoch| self.disk.range((epoch, 0)..=(epoch, u8::MAX)).count());
            let owner = owner.as_ref().map(|owner| {
                let stage = match owner.stage {
                    Stage::Idle => (0, 0, 0),
                    Stage::Arrived(record) => (1, names.of(record), 0),
                    Stage::Synced(record) => (2, names.of(record), 0),
                    Stage::Proposed(record, times) => (3, names.of(record), times),
                    Stage::Answered(record, accepted) => (4, names.of(record), accepted.into()),
                };
                (names.of_all(&owner.records), stage, owner.segment.1)
            });
            let is_current = epoch.map(|epoch| epoch == held.epoch.get());
            (session.is_some(), self.is_live(number), is_current, begun, owner)
        });
        let mut net = Vec::new();
        for (place, number) in order.into_iter().enumerate() {
            for proposal in self.net.iter().filter(|proposal| proposal.node == number) {
                let list = names.of_all(&self.list(Some((proposal.segment, proposal.length))));
                let is_current = self.nodes[number].session == Some(proposal.session);
                let is_own = self.nodes[number].owner.as_ref().map(|owner| owner.segment == proposal.segment);
                net.push((place, is_current, is_own, list, proposal.counter, proposal.accepted));
            }
        }
        let shown = names.of_all(self.shown.values());
        let mut acknowledged = names.of_all(&self.acknowledged);
        acknowledged.sort_unstable();
        hash_of(&(account, nodes, net, shown, acknowledged, self.issued, self.grants.len()))
    }
}
