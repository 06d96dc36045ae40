//! The replicated state of one mailbox: the tags that keep it alive, its deletions, name, UID state, metadata
//! and ACL.
//!
//! A deletion hides the entries that it observed. A live concurrent rename voids the deletion, and the
//! mailbox then survives with all its messages (V2). A later claim must not bring a void deletion back into
//! force. A claim's `seen_deletes` therefore lists only the deletions *in force*, as returned by
//! [`Mailbox::deletes_in_force`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::op::{MailboxClaim, MailboxPath};
use crate::state::merge::MergeVersions;
use crate::state::registers::{self, Acl, Lww};
use crate::{Dot, SiteId, SpecialUse, Stamp, UidValidity, VersionVector};

/// The last UID of stripe 0. That stripe is reserved for homes of the first lineage, so no horizon is lower.
pub const STRIPE_0_END: u32 = 65_536;

/// The replicated state of a mailbox. Deleted mailboxes are kept, because they are few and entries may still
/// arrive for them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Mailbox {
    tags: Vec<ClaimTag>,
    deletes: BTreeMap<Dot, VersionVector>,
    name: Option<NameClaim>,
    uid_validity: Option<UidValidity>,
    /// Greatest UID seen in any operation, kept when the entries are gone (R-U0).
    greatest_uid: BTreeMap<UidValidity, u32>,
    /// Greatest UIDNEXT that any site reported to have exposed (R-U5).
    exposed_next: u32,
    horizons: Vec<Horizon>,
    special_use: Option<Lww<Option<SpecialUse>>>,
    metadata: BTreeMap<String, Lww<Option<Vec<u8>>>>,
    acl: Acl,
}

/// How a mailbox was claimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClaimKind {
    Create,
    Rename,
    /// Restores a deleted mailbox under a name. Like a rename, it voids deletions that it did not observe.
    /// Those that it did observe stay in force. The entries that they hid are appended again from the hold
    /// (R-GC2), because other sites may have garbage-collected them.
    Undelete,
}

/// The name register. The greatest claim wins, and a rename outranks any create.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NameClaim {
    /// True for a rename or undelete, false for a create.
    pub moved: bool,
    pub stamp: Stamp,
    pub path: MailboxPath,
}

/// A bound above which sites other than the home must assign their fallback UIDs, with the operation that set
/// it (R-U1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Horizon {
    pub uid_validity: UidValidity,
    pub lineage: (u64, SiteId),
    pub horizon: u32,
    pub dot: Dot,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ClaimTag {
    dot: Dot,
    kind: ClaimKind,
    seen_deletes: Vec<Dot>,
}

impl Mailbox {
    /// Whether a claim keeps it alive. A mailbox without one is shown as long as entries are placed in it (V4).
    pub fn is_live(&self) -> bool {
        !self.tags.is_empty()
    }

    /// The live tags. A claim or deletion must list them as observed.
    pub fn observed_tags(&self) -> Vec<Dot> {
        self.tags.iter().map(|tag| tag.dot).collect()
    }

    /// The deletions that are not void. A claim must list exactly these as seen.
    pub fn deletes_in_force(&self) -> Vec<Dot> {
        let in_force =
            |(dot, context): (&Dot, &VersionVector)| (!self.is_void(*dot, context)).then_some(*dot);
        self.deletes.iter().filter_map(in_force).collect()
    }

    /// Whether it is live only through creations that did not know of its deletion.
    pub fn is_created_despite_deletion(&self) -> bool {
        let is_unaware = |tag: &ClaimTag| tag.kind == ClaimKind::Create && tag.seen_deletes.is_empty();
        self.is_live() && !self.deletes.is_empty() && self.tags.iter().all(is_unaware)
    }

    /// Whether a metadata key was ever written, even if it has been removed since.
    pub fn has_had_metadata(&self, key: &str) -> bool {
        self.metadata.contains_key(key)
    }

    /// When the key was last set or removed.
    pub fn metadata_stamp(&self, key: &str) -> Option<Stamp> {
        self.metadata.get(key).map(Lww::stamp)
    }

    /// All deletions, whether in force or void.
    pub fn deletes(&self) -> impl Iterator<Item = Dot> {
        self.deletes.keys().copied()
    }

    /// The name register. `None` if operations have referred to the mailbox but none has claimed it.
    pub fn name(&self) -> Option<&NameClaim> {
        self.name.as_ref()
    }

    pub fn uid_validity(&self) -> Option<UidValidity> {
        self.uid_validity
    }

    /// The greatest UID known to be assigned under this UIDVALIDITY or reported as exposed, or 0 if there is
    /// none (R-U0).
    pub fn greatest_uid(&self, uid_validity: UidValidity) -> u32 {
        let used = self.greatest_uid.get(&uid_validity).copied().unwrap_or(0);
        used.max(self.exposed_next.saturating_sub(1))
    }

    pub fn used_uid_validities(&self) -> impl Iterator<Item = UidValidity> {
        self.greatest_uid.keys().copied()
    }

    /// Whether any UID has been assigned under this UIDVALIDITY.
    pub fn has_uids(&self, uid_validity: UidValidity) -> bool {
        self.greatest_uid.contains_key(&uid_validity)
    }

    /// The bound above which fallback UIDs are assigned.
    pub fn horizon(&self, uid_validity: UidValidity) -> u32 {
        self.horizons(uid_validity).map(|horizon| horizon.horizon).fold(STRIPE_0_END, u32::max)
    }

    /// Returns the home site and the last UID that it may assign consecutively, or `None` while no horizon
    /// indicates that there are other sites. If two sites adopted the same mailbox, both choose the lower
    /// site and the lower limit.
    pub fn home(&self, uid_validity: UidValidity) -> Option<(SiteId, u32)> {
        let site = self.horizons(uid_validity).map(|horizon| horizon.lineage.1).min()?;
        let least = self.horizons(uid_validity).map(|horizon| horizon.horizon).min()?;
        Some((site, least.saturating_sub(crate::uid_allocation::STRIPE)))
    }

    /// The horizons for this UIDVALIDITY. There is more than one only while several sites consider themselves
    /// the home.
    pub fn horizons(&self, uid_validity: UidValidity) -> impl Iterator<Item = &Horizon> {
        self.horizons.iter().filter(move |horizon| horizon.uid_validity == uid_validity)
    }

    pub fn special_use(&self) -> Option<SpecialUse> {
        self.special_use.as_ref().and_then(|purpose| *purpose.get())
    }

    /// Whether a special use was ever written, even if it has been removed since.
    pub fn has_had_special_use(&self) -> bool {
        self.special_use.is_some()
    }

    pub fn metadata(&self) -> impl Iterator<Item = (&str, &[u8])> {
        registers::present(&self.metadata)
    }

    /// Identifiers with the rights that every concurrent writer granted them (V6), sorted.
    pub fn acl(&self) -> impl Iterator<Item = (&str, String)> {
        self.acl.effective()
    }

    /// The dots of this identifier's current ACL values, which a new value replaces.
    pub fn acl_observed(&self, identifier: &str) -> Vec<Dot> {
        self.acl.observed(identifier)
    }

    /// The register of one metadata key. Its value is `None` if the key was removed.
    pub(super) fn metadata_register(&self, key: &str) -> Option<&Lww<Option<Vec<u8>>>> {
        self.metadata.get(key)
    }

    pub(super) fn special_use_register(&self) -> Option<&Lww<Option<SpecialUse>>> {
        self.special_use.as_ref()
    }

    /// See [`Acl::concurrent_value`].
    pub(super) fn unseen_rights(
        &self,
        identifier: &str,
        observed: &[Dot],
        site: SiteId,
    ) -> Option<Option<&str>> {
        self.acl.concurrent_value(identifier, observed, site)
    }

    /// Whether a deletion in force hides the tag of this dot (V2).
    pub(super) fn hides(&self, tag: Dot) -> bool {
        self.deletes.iter().any(|(dot, context)| context.covers(tag) && !self.is_void(*dot, context))
    }

    /// Like [`hides`](Self::hides), but only considers deletions that `stable` covers.
    pub(super) fn hides_permanently(&self, tag: Dot, stable: &VersionVector) -> bool {
        self.deletes
            .iter()
            .any(|(dot, context)| stable.covers(*dot) && context.covers(tag) && !self.is_void(*dot, context))
    }

    /// Whether a live rename or undelete is concurrent with the deletion (V2).
    pub(super) fn is_void(&self, delete: Dot, context: &VersionVector) -> bool {
        self.tags.iter().any(|tag| {
            let voids = match tag.kind {
                ClaimKind::Create => false,
                ClaimKind::Rename | ClaimKind::Undelete => true,
            };
            voids && !context.covers(tag.dot) && !tag.seen_deletes.contains(&delete)
        })
    }

    /// The version vector that a deletion observed.
    pub(super) fn delete_context(&self, delete: Dot) -> Option<&VersionVector> {
        self.deletes.get(&delete)
    }
}

/// Merge rules. They do not report their effects: `apply` compares the state before and after.
impl Mailbox {
    pub(super) fn join_claim(&mut self, kind: ClaimKind, claim: &MailboxClaim, dot: Dot, stamp: Stamp) {
        self.tags.retain(|tag| !claim.observed.contains(&tag.dot));
        self.tags.push(ClaimTag { dot, kind, seen_deletes: claim.seen_deletes.clone() });
        let moved = kind != ClaimKind::Create;
        let name = NameClaim { moved, stamp, path: claim.path.clone() };
        if self.name.as_ref().is_none_or(|known| *known < name) {
            self.name = Some(name);
        }
        self.uid_validity = self.uid_validity.max(Some(claim.uid_validity));
        if claim.special_use.is_some() {
            self.join_special_use(claim.special_use, stamp);
        }
    }

    pub(super) fn join_delete(&mut self, observed: &[Dot], context: &VersionVector, dot: Dot) {
        self.tags.retain(|tag| !observed.contains(&tag.dot));
        self.deletes.insert(dot, context.clone());
    }

    pub(super) fn join_special_use(&mut self, purpose: Option<SpecialUse>, stamp: Stamp) {
        Lww::join(&mut self.special_use, purpose, stamp);
    }

    pub(super) fn join_metadata(&mut self, key: &str, value: Option<Vec<u8>>, stamp: Stamp) {
        registers::join_key(&mut self.metadata, key, value, stamp);
    }

    pub(super) fn join_acl(&mut self, identifier: &str, rights: Option<&str>, observed: &[Dot], dot: Dot) {
        self.acl.join(identifier, rights, observed, dot);
    }

    pub(super) fn join_horizon(&mut self, horizon: Horizon) {
        self.horizons.push(horizon);
        self.drop_superseded_horizons();
    }

    /// For each UIDVALIDITY, keeps only the horizons of the latest home epoch. Concurrent claims to be the
    /// home can share that epoch.
    fn drop_superseded_horizons(&mut self) {
        let mut latest: BTreeMap<UidValidity, u64> = BTreeMap::new();
        for Horizon { uid_validity, lineage, .. } in &self.horizons {
            let epoch = latest.entry(*uid_validity).or_default();
            *epoch = lineage.0.max(*epoch);
        }
        self.horizons.retain(|horizon| latest.get(&horizon.uid_validity) == Some(&horizon.lineage.0));
    }

    /// Merges a peer's state of this mailbox. See [`AccountState::merge`](super::AccountState::merge).
    pub(super) fn merge(&mut self, theirs: &Self, sight: MergeVersions<'_>) {
        let is_there = |dot: Dot| theirs.tags.iter().any(|tag| tag.dot == dot);
        self.tags.retain(|tag| is_there(tag.dot) || sight.keeps(tag.dot));
        for tag in theirs.tags.iter().filter(|tag| sight.takes(tag.dot)) {
            if !self.tags.iter().any(|known| known.dot == tag.dot) {
                self.tags.push(tag.clone());
            }
        }

        for (dot, context) in &theirs.deletes {
            self.deletes.entry(*dot).or_default().join(context);
        }
        self.name = self.name.take().max(theirs.name.clone());

        self.uid_validity = self.uid_validity.max(theirs.uid_validity);
        for (uid_validity, uid) in &theirs.greatest_uid {
            let greatest = self.greatest_uid.entry(*uid_validity).or_default();
            *greatest = (*greatest).max(*uid);
        }
        self.note_exposed(theirs.exposed_next);

        for horizon in theirs.horizons.iter().filter(|horizon| sight.takes(horizon.dot)) {
            if !self.horizons.contains(horizon) {
                self.horizons.push(*horizon);
            }
        }
        self.drop_superseded_horizons();

        Lww::merge(&mut self.special_use, theirs.special_use.as_ref());
        registers::merge_keys(&mut self.metadata, &theirs.metadata);
        self.acl.merge(&theirs.acl, sight);
    }

    pub(super) fn note_uid(&mut self, (uid_validity, uid): crate::op::QualifiedUid) {
        let greatest = self.greatest_uid.entry(uid_validity).or_default();
        *greatest = uid.get().max(*greatest);
    }

    pub(super) fn forget_uid_validity(&mut self) {
        self.uid_validity = None;
    }

    pub(super) fn note_exposed(&mut self, exposed_next: u32) {
        self.exposed_next = exposed_next.max(self.exposed_next);
    }
}

/// Digest support.
impl Mailbox {
    pub(super) fn digest_into(&self, canon: &mut super::digest::CanonicalHasher) {
        let mut tags: Vec<_> = self.tags.iter().collect();
        tags.sort_by_key(|tag| tag.dot);
        canon.count(tags.len());
        for tag in tags {
            canon.dot(tag.dot).number(tag.kind as u64).dots(&tag.seen_deletes);
        }

        canon.count(self.deletes.len());
        for (dot, context) in &self.deletes {
            canon.dot(*dot).version(context);
        }

        canon.count(usize::from(self.name.is_some()));
        if let Some(name) = &self.name {
            canon.number(u64::from(name.moved)).number(name.stamp.get()).path(&name.path);
        }

        canon.number(u64::from(self.uid_validity.map_or(0, UidValidity::get)));
        canon.count(self.greatest_uid.len());
        for (uid_validity, uid) in &self.greatest_uid {
            canon.number(u64::from(uid_validity.get())).number(u64::from(*uid));
        }
        canon.number(u64::from(self.exposed_next));

        let mut horizons = self.horizons.clone();
        horizons.sort();
        canon.count(horizons.len());
        for horizon in horizons {
            canon.number(u64::from(horizon.uid_validity.get())).number(u64::from(horizon.horizon));
            canon.number(horizon.lineage.0).number(u64::from(horizon.lineage.1.slot())).dot(horizon.dot);
        }

        canon.count(usize::from(self.special_use.is_some()));
        if let Some(purpose) = &self.special_use {
            canon.number(purpose.stamp().get()).text(purpose.get().map_or("", SpecialUse::as_str));
        }
        canon.metadata(&self.metadata);
        self.acl.digest_into(canon);
    }
}
