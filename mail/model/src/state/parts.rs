//! A state taken apart (`replication.md` §5.1), so that two sites which hold nearly the same send each other only what differs.
//!
//! Invariants
//! - Items whose digests are equal merge to what both are: whether they are merged or left out makes no difference.
//! - Parts tell of what lies in their ranges all that the whole state tells, also that something is not there. Of the rest
//!   they tell nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::AccountState;
use super::deliveries::Delivery;
use super::digest::Canon;
use super::index::Index;
use super::merge::Unmerged;
use super::registers::Scripts;
use crate::op::Path;
use crate::{AccountId, Dot, EntryId, SiteId, Stamp, VersionVector};

/// Entries and mailboxes have ids; registers get theirs from their names.
pub(super) type ItemId = [u8; 16];
pub(super) type Digest = [u8; 16];

/// Something that is merged for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item {
    pub(super) id: ItemId,
    pub(super) digest: Digest,
}

/// Ids from `from` on, and below `to` if there is one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Range {
    pub(super) from: ItemId,
    pub(super) to: Option<ItemId>,
}

impl Range {
    pub(super) const ALL: Self = Self { from: [0; 16], to: None };
}

/// What another site's state tells: everything, or what lies in the ranges in which it differs from ours.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Parts {
    /// Ascending, apart from each other.
    ranges: Vec<Range>,
    /// What the receiver had seen when the two were compared.
    compared: VersionVector,
    pub(super) state: AccountState,
}

impl From<AccountState> for Parts {
    fn from(state: AccountState) -> Self {
        Self { ranges: vec![Range::ALL], compared: VersionVector::default(), state }
    }
}

impl Parts {
    /// Keeps of a state what lies in these ranges.
    pub(super) fn of(mut state: AccountState, ranges: Vec<Range>, compared: VersionVector) -> Self {
        let ranges = joined(ranges);
        state.keep(|id| contains(&ranges, id));
        Self { ranges, compared, state }
    }

    /// The whole state that they were taken from, by who has what they were compared with: outside of them the two are the same.
    pub(super) fn completed(&self, ours: &AccountState) -> Result<AccountState, Unmerged> {
        let mut theirs = ours.clone();
        theirs.keep(|id| !self.tell_of(id));
        // Who has seen nothing believes everything. What always travels is theirs alone.
        let facts = &mut theirs.facts;
        (facts.seen, facts.newest, facts.home) = (VersionVector::default(), Stamp::ZERO, None);
        facts.removed_total.clear();
        theirs.merge(self, &VersionVector::default(), &mut |_, header| Arc::clone(&header.base))?;
        Ok(theirs)
    }

    pub fn account(&self) -> AccountId {
        self.state.account()
    }

    /// The sender's clock: the greatest stamp or mod-sequence that it has issued or heard of.
    pub fn clock(&self) -> Stamp {
        self.state.clock().last()
    }

    /// Whose state it is.
    pub fn site(&self) -> SiteId {
        self.state.clock().site()
    }

    /// Everything that the other site has seen, here or not.
    pub fn version(&self) -> &VersionVector {
        self.state.version()
    }

    pub fn newest_stamp(&self) -> Stamp {
        self.state.newest_stamp()
    }

    /// Messages that came along.
    pub fn entries(&self) -> usize {
        self.state.facts.entries.len()
    }

    /// Whether a state that has seen this still holds what was equal when it was compared. It may have gone on since.
    pub(super) fn fit(&self, seen: &VersionVector) -> bool {
        seen.covers_all(&self.compared)
    }

    /// Whether they are what was wanted of this account.
    pub(super) fn answer(&self, wanted: &[Range], account: AccountId) -> bool {
        self.ranges == wanted && self.account() == account
    }

    /// Whether what they do not hold under this id is not there.
    pub(super) fn tell_of(&self, id: &ItemId) -> bool {
        contains(&self.ranges, id)
    }
}

/// In order, and as few as say the same.
pub(super) fn joined(mut ranges: Vec<Range>) -> Vec<Range> {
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

fn contains(ranges: &[Range], id: &ItemId) -> bool {
    let begun = ranges.partition_point(|range| range.from <= *id);
    begun.checked_sub(1).and_then(|at| ranges.get(at)).is_some_and(|range| range.to.is_none_or(|to| *id < to))
}

/// Everything that is neither an entry nor a mailbox, and does not travel each time.
pub(super) enum Register<'a> {
    Left(&'a Path),
    Subscription(&'a str),
    Metadata(&'a str),
    Delivery(&'a Delivery),
    /// All of them: of these, too, something can be missing because it was removed.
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

    fn item(&self, write: impl FnOnce(&mut Canon)) -> Item {
        Item { id: self.id(), digest: digest(write) }
    }
}

fn digest(write: impl FnOnce(&mut Canon)) -> Digest {
    let mut canon = Canon::new("roost 2026 item of an account");
    write(&mut canon);
    let mut digest = Digest::default();
    digest.copy_from_slice(&canon.finish()[..size_of::<Digest>()]);
    digest
}

impl AccountState {
    /// Drops all items but these.
    pub(super) fn keep(&mut self, is_kept: impl Fn(&ItemId) -> bool) {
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
            facts.scripts = Scripts::default();
        }
        self.index = Index::of(&self.facts.entries);
    }

    /// Everything that can differ between two sites that have seen different things, but for what is small and always
    /// travels: counters, and which site is home.
    pub(super) fn items(&self) -> Vec<Item> {
        let facts = &self.facts;
        let mut removed: BTreeMap<EntryId, Vec<Dot>> = BTreeMap::new();
        for (dot, one) in &facts.removed {
            removed.entry(one.entry).or_default().push(*dot);
        }
        let mut items = Vec::with_capacity(facts.entries.len());
        items.extend(facts.entries.iter().map(|(id, entry)| {
            let removed = removed.get(&id).map_or(&[][..], Vec::as_slice);
            let write = |canon: &mut Canon| {
                self.digest_tagged(id, &entry, entry.tags().iter().collect(), canon);
                canon.dot(entry.creation().1).dots(removed);
            };
            Item { id: *id.as_bytes(), digest: digest(write) }
        }));
        items.extend(facts.mailboxes.iter().map(|(id, mailbox)| Item {
            id: *id.as_bytes(),
            digest: digest(|canon| mailbox.digest_into(canon)),
        }));
        items.extend(facts.left.iter().map(|(path, left)| {
            Register::Left(path).item(|canon| left.iter().for_each(|id| _ = canon.bytes(id.as_bytes())))
        }));
        items.extend(facts.subscriptions.iter().map(|(name, on)| {
            let write = |canon: &mut Canon| _ = canon.number(on.stamp().get()).number(u64::from(*on.get()));
            Register::Subscription(name).item(write)
        }));
        items.extend(facts.metadata.iter().map(|(key, value)| {
            let write =
                |canon: &mut Canon| _ = canon.number(value.stamp().get()).optional(value.get().as_deref());
            Register::Metadata(key).item(write)
        }));
        items.extend(facts.deliveries.iter().map(|delivery| Register::Delivery(delivery).item(|_| {})));
        items.push(Register::Scripts.item(|canon| facts.scripts.digest_into(canon)));
        items
    }
}
