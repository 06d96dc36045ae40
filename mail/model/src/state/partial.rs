//! Splits a state into items, so that two sites with nearly equal states only exchange the differences.
//!
//! Invariants:
//! - Merging two items with equal digests changes nothing, so such items can be left out.
//! - Within its ranges, a partial state says everything that the whole state says, including that an item is
//!   absent. It says nothing about items outside them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::AccountState;
use super::deliveries::Delivery;
use super::digest::CanonicalHasher;
use super::index::EntryIndex;
use super::merge::StateMergeError;
use super::registers::ScriptRegisters;
use crate::op::MailboxPath;
use crate::{AccountId, Dot, EntryId, SiteId, Stamp, VersionVector};

/// Entries and mailboxes use their own ids. A register's id is a hash of its name.
pub(super) type ItemId = [u8; 16];
pub(super) type Digest = [u8; 16];

/// The id and digest of a piece of state that is merged independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StateItem {
    pub(super) id: ItemId,
    pub(super) digest: Digest,
}

/// A half-open range of item ids. It has no upper bound if `to` is `None`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ItemIdRange {
    pub(super) from: ItemId,
    pub(super) to: Option<ItemId>,
}

impl ItemIdRange {
    pub(super) const ALL: Self = Self { from: [0; 16], to: None };
}

/// A peer site's state, either whole or restricted to the ranges in which it differs from the receiver's.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartialState {
    /// Sorted and disjoint.
    ranges: Vec<ItemIdRange>,
    /// The receiver's version when the two states were compared.
    compared: VersionVector,
    pub(super) state: AccountState,
}

impl From<AccountState> for PartialState {
    fn from(state: AccountState) -> Self {
        Self { ranges: vec![ItemIdRange::ALL], compared: VersionVector::default(), state }
    }
}

impl PartialState {
    /// Restricts a state to these ranges.
    pub(super) fn of(mut state: AccountState, ranges: Vec<ItemIdRange>, compared: VersionVector) -> Self {
        let ranges = coalesce(ranges);
        state.retain_items(|id| contains(&ranges, id));
        Self { ranges, compared, state }
    }

    /// Reconstructs the sender's whole state. `ours` is the state that it was compared with, which is equal
    /// outside the ranges.
    pub(super) fn completed(&self, ours: &AccountState) -> Result<AccountState, StateMergeError> {
        let mut theirs = ours.clone();
        theirs.retain_items(|id| !self.covers(id));
        // With an empty version vector, the merge accepts every item. Fields that are always sent must come
        // from the sender alone.
        let facts = &mut theirs.facts;
        facts.seen = VersionVector::default();
        facts.newest = Stamp::ZERO;
        facts.home = None;
        facts.removed_total.clear();
        theirs.merge(self, &VersionVector::default(), &mut |_, header| Arc::clone(&header.base))?;
        Ok(theirs)
    }

    pub fn account(&self) -> AccountId {
        self.state.account()
    }

    /// The sender's clock: the greatest stamp or mod-sequence that it has issued or received.
    pub fn clock(&self) -> Stamp {
        self.state.clock().last()
    }

    /// The sending site.
    pub fn site(&self) -> SiteId {
        self.state.clock().site()
    }

    /// The version vector of the sender's whole state.
    pub fn version(&self) -> &VersionVector {
        self.state.version()
    }

    pub fn newest_stamp(&self) -> Stamp {
        self.state.newest_stamp()
    }

    /// The number of entries included.
    pub fn entries(&self) -> usize {
        self.state.facts.entries.len()
    }

    /// Whether a state at version `seen` still has all operations that it had during the comparison. It may
    /// have advanced since.
    pub(super) fn applies_to(&self, seen: &VersionVector) -> bool {
        seen.covers_all(&self.compared)
    }

    /// Whether this is for the requested account and ranges.
    pub(super) fn matches_request(&self, wanted: &[ItemIdRange], account: AccountId) -> bool {
        self.ranges == wanted && self.account() == account
    }

    /// Whether `id` is within the ranges, so that its absence here means that the sender lacks the item.
    pub(super) fn covers(&self, id: &ItemId) -> bool {
        contains(&self.ranges, id)
    }
}

/// Sorts the ranges and merges adjacent ones.
pub(super) fn coalesce(mut ranges: Vec<ItemIdRange>) -> Vec<ItemIdRange> {
    ranges.sort_unstable();
    ranges.dedup_by(|next, last| {
        let follows = last.to == Some(next.from);
        if follows {
            last.to = next.to;
        }
        follows
    });
    ranges
}

fn contains(ranges: &[ItemIdRange], id: &ItemId) -> bool {
    let begun = ranges.partition_point(|range| range.from <= *id);
    begun.checked_sub(1).and_then(|at| ranges.get(at)).is_some_and(|range| range.to.is_none_or(|to| *id < to))
}

/// An item that is neither an entry nor a mailbox. Fields that are always sent are not items.
pub(super) enum Register<'a> {
    Left(&'a MailboxPath),
    Subscription(&'a str),
    Metadata(&'a str),
    Delivery(&'a Delivery),
    /// All scripts form one item, because the absence of a script can mean that it was removed.
    Scripts,
}

impl Register<'_> {
    pub(super) fn id(&self) -> ItemId {
        digest(|canon| {
            _ = match self {
                Self::Left(path) => canon.number(1).path(path),
                Self::Subscription(name) => canon.number(2).text(name),
                Self::Metadata(key) => canon.number(3).text(key),
                Self::Delivery((stamp, entry, key, content)) => {
                    let entry = entry.as_bytes();
                    canon.number(4).number(stamp.get()).bytes(entry).number(key.0).bytes(content.as_bytes())
                }
                Self::Scripts => canon.number(5),
            }
        })
    }

    fn item(&self, write: impl FnOnce(&mut CanonicalHasher)) -> StateItem {
        StateItem { id: self.id(), digest: digest(write) }
    }
}

fn digest(write: impl FnOnce(&mut CanonicalHasher)) -> Digest {
    let mut canon = CanonicalHasher::new("roost 2026 item of an account");
    write(&mut canon);
    let mut digest = Digest::default();
    digest.copy_from_slice(&canon.finish()[..size_of::<Digest>()]);
    digest
}

impl AccountState {
    /// Drops every item for which `is_kept` is false.
    pub(super) fn retain_items(&mut self, is_kept: impl Fn(&ItemId) -> bool) {
        let facts = &mut self.facts;
        facts.entries.retain(|id| is_kept(id.as_bytes()));
        facts.removed.retain(|_, removed| is_kept(removed.entry.as_bytes()));
        facts.late.retain(|(entry, _), _| is_kept(entry.as_bytes()));
        facts.mailboxes.retain(|id, _| is_kept(id.as_bytes()));
        facts.left.retain(|path, _| is_kept(&Register::Left(path).id()));
        facts.subscriptions.retain(|name, _| is_kept(&Register::Subscription(name).id()));
        facts.metadata.retain(|key, _| is_kept(&Register::Metadata(key).id()));
        facts.deliveries.retain(|delivery| is_kept(&Register::Delivery(delivery).id()));
        if !is_kept(&Register::Scripts.id()) {
            facts.scripts = ScriptRegisters::default();
        }
        self.index = EntryIndex::of(&self.facts.entries);
    }

    /// Returns all items of the state. The counters and the home site are not items, because they are small
    /// and always sent.
    pub(super) fn items(&self) -> Vec<StateItem> {
        let facts = &self.facts;
        let mut removed: BTreeMap<EntryId, Vec<Dot>> = BTreeMap::new();
        for (dot, one) in &facts.removed {
            removed.entry(one.entry).or_default().push(*dot);
        }

        let mut items = Vec::with_capacity(facts.entries.len());
        items.extend(facts.entries.iter().map(|(id, entry)| {
            let removed = removed.get(&id).map_or(&[][..], Vec::as_slice);
            let write = |canon: &mut CanonicalHasher| {
                self.digest_tagged(id, &entry, entry.tags().iter().collect(), canon);
                canon.dot(entry.creation().1).dots(removed);
            };
            StateItem { id: *id.as_bytes(), digest: digest(write) }
        }));

        items.extend(facts.mailboxes.iter().map(|(id, mailbox)| StateItem {
            id: *id.as_bytes(),
            digest: digest(|canon| mailbox.digest_into(canon)),
        }));
        items.extend(facts.left.iter().map(|(path, left)| {
            Register::Left(path).item(|canon| {
                for id in left {
                    canon.bytes(id.as_bytes());
                }
            })
        }));

        items.extend(facts.subscriptions.iter().map(|(name, on)| {
            let write =
                |canon: &mut CanonicalHasher| _ = canon.number(on.stamp().get()).number(u64::from(*on.get()));
            Register::Subscription(name).item(write)
        }));
        items.extend(facts.metadata.iter().map(|(key, value)| {
            let write = |canon: &mut CanonicalHasher| {
                _ = canon.number(value.stamp().get()).optional(value.get().as_deref())
            };
            Register::Metadata(key).item(write)
        }));

        items.extend(facts.deliveries.iter().map(|delivery| Register::Delivery(delivery).item(|_| {})));
        items.push(Register::Scripts.item(|canon| facts.scripts.digest_into(canon)));
        items
    }
}
