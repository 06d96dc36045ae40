//! Registers for the values that users set, and the rules that merge concurrent writes to them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::digest::CanonicalHasher;
use super::merge::MergeVersions;
use crate::{Dot, SiteId, Stamp};

/// A last-writer-wins register. The greatest stamp wins, and on equal stamps the greater value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Lww<T> {
    stamp: Stamp,
    value: T,
}

impl<T: Ord> Lww<T> {
    pub(super) fn join(slot: &mut Option<Self>, value: T, stamp: Stamp) {
        if slot.as_ref().is_none_or(|known| (known.stamp, &known.value) < (stamp, &value)) {
            *slot = Some(Self { stamp, value });
        }
    }

    pub(super) fn merge(slot: &mut Option<Self>, theirs: Option<&Self>)
    where
        T: Clone,
    {
        if let Some(Self { stamp, value }) = theirs {
            Self::join(slot, value.clone(), *stamp);
        }
    }

    pub(super) fn get(&self) -> &T {
        &self.value
    }

    pub(super) fn stamp(&self) -> Stamp {
        self.stamp
    }
}

/// Joins a value into the register of one key.
pub(super) fn join_key<T: Ord>(map: &mut BTreeMap<String, Lww<T>>, key: &str, value: T, stamp: Stamp) {
    let mut slot = map.remove(key);
    Lww::join(&mut slot, value, stamp);
    if let Some(register) = slot {
        map.insert(key.to_owned(), register);
    }
}

/// Joins the registers of every key.
pub(super) fn merge_keys<T: Ord + Clone>(
    map: &mut BTreeMap<String, Lww<T>>,
    theirs: &BTreeMap<String, Lww<T>>,
) {
    for (key, register) in theirs {
        join_key(map, key, register.value.clone(), register.stamp);
    }
}

/// The keys that have a value.
pub(super) fn present(map: &BTreeMap<String, Lww<Option<Vec<u8>>>>) -> impl Iterator<Item = (&str, &[u8])> {
    map.iter().filter_map(|(key, value)| Some((key.as_str(), value.get().as_deref()?)))
}

/// The site that assigns UIDs. The greatest (epoch, site) wins (R-U8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Home {
    pub epoch: u64,
    pub site: SiteId,
    /// Epoch and site of the last unplanned change.
    pub lineage: (u64, SiteId),
}

/// A multi-value register for each ACL identifier. It holds the values that no later write has replaced.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Acl(BTreeMap<String, BTreeMap<Dot, Option<String>>>);

impl Acl {
    pub(super) fn join(&mut self, identifier: &str, rights: Option<&str>, observed: &[Dot], dot: Dot) {
        let values = self.0.entry(identifier.to_owned()).or_default();
        values.retain(|value, _| !observed.contains(value));
        values.insert(dot, rights.map(str::to_owned));
    }

    /// Merges a peer's ACL. See [`AccountState::merge`](super::AccountState::merge).
    pub(super) fn merge(&mut self, theirs: &Self, sight: MergeVersions<'_>) {
        for (identifier, values) in &mut self.0 {
            let others = theirs.0.get(identifier);
            let is_there = |dot: &Dot| others.is_some_and(|others| others.contains_key(dot));
            values.retain(|dot, _| is_there(dot) || sight.keeps(*dot));
        }

        for (identifier, values) in &theirs.0 {
            let ours = self.0.entry(identifier.clone()).or_default();
            for (dot, value) in values.iter().filter(|(dot, _)| sight.takes(**dot)) {
                let known = ours.entry(*dot).or_insert_with(|| value.clone());
                // Forked histories used the same dot for two different values.
                if *value < *known {
                    known.clone_from(value);
                }
            }
        }
    }

    /// Returns the value that `site` wrote for an identifier, if it is concurrent with a peer's change that
    /// replaces `observed`.
    ///
    /// Returns `None` if an observed value is still present. The peer is then replacing either the local
    /// value or an earlier one of its own that already conflicted with it.
    pub(super) fn concurrent_value(
        &self,
        identifier: &str,
        observed: &[Dot],
        site: SiteId,
    ) -> Option<Option<&str>> {
        let values = self.0.get(identifier)?;
        if values.keys().any(|dot| observed.contains(dot)) {
            return None;
        }
        let ours = values.iter().find(|(dot, _)| dot.rid().site() == site);
        ours.map(|(_, rights)| rights.as_deref())
    }

    pub(super) fn observed(&self, identifier: &str) -> Vec<Dot> {
        self.0.get(identifier).map_or_else(Vec::new, |values| values.keys().copied().collect())
    }

    /// The effective rights of each identifier. Concurrent values are intersected, so a merge never grants a
    /// right that some writer withheld (V6, I13).
    ///
    /// An identifier that begins with `-` denies rights (RFC 4314 §2), so it gets the union of its values
    /// instead.
    pub(super) fn effective(&self) -> impl Iterator<Item = (&str, String)> {
        self.0.iter().filter_map(|(identifier, values)| {
            let mut sets = values.values().map(|rights| rights.iter().flat_map(|r| r.chars()).collect());
            let first: BTreeSet<char> = sets.next()?;
            let rights: String = if identifier.starts_with('-') {
                sets.fold(first, |all, set| &all | &set).into_iter().collect()
            } else {
                sets.fold(first, |all, set| &all & &set).into_iter().collect()
            };
            (!rights.is_empty()).then_some((identifier.as_str(), rights))
        })
    }

    pub(super) fn digest_into(&self, canon: &mut CanonicalHasher) {
        canon.count(self.0.len());
        for (identifier, values) in &self.0 {
            canon.text(identifier).count(values.len());
            for (dot, rights) in values {
                canon.dot(*dot).optional(rights.as_ref().map(String::as_bytes));
            }
        }
    }
}

/// Sieve scripts: for each name, the versions that no edit or deletion has replaced, by stamp.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ScriptRegisters {
    versions: BTreeMap<String, BTreeMap<Stamp, ScriptVersion>>,
    active: Option<Lww<Option<String>>>,
}

/// A script's text, and the operation that wrote it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct ScriptVersion {
    text: Arc<[u8]>,
    dot: Dot,
}

/// A script as ManageSieve lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShownScript {
    pub name: String,
    pub text: Arc<[u8]>,
    /// The stamp that an edit or deletion of this script must pass as observed.
    pub stamp: Stamp,
    pub active: bool,
    /// For a conflict copy, the original name, which a later edit at another site won (conflict table row
    /// 36).
    pub copy_of: Option<String>,
}

impl ScriptRegisters {
    pub(super) fn put(
        &mut self,
        name: &str,
        text: &[u8],
        observed: Option<Stamp>,
        (stamp, dot): (Stamp, Dot),
    ) {
        self.remove_observed(name, observed);
        self.add(name, stamp, ScriptVersion { text: text.into(), dot });
    }

    /// Adds a version. One command writes a name only once. If a peer writes it twice with one stamp, the
    /// greater text wins.
    fn add(&mut self, name: &str, stamp: Stamp, new: ScriptVersion) {
        let versions = self.versions.entry(name.to_owned()).or_default();
        let version = versions.entry(stamp).or_insert_with(|| new.clone());
        if *version < new {
            *version = new;
        }
    }

    /// Merges a peer's scripts. See [`AccountState::merge`](super::AccountState::merge).
    pub(super) fn merge(&mut self, theirs: &Self, sight: MergeVersions<'_>) {
        for (name, versions) in &mut self.versions {
            let others = theirs.versions.get(name);
            let is_there = |stamp: &Stamp| others.is_some_and(|others| others.contains_key(stamp));
            versions.retain(|stamp, version| is_there(stamp) || sight.keeps(version.dot));
        }

        for (name, versions) in &theirs.versions {
            for (stamp, version) in versions {
                let is_here = self.versions.get(name).is_some_and(|versions| versions.contains_key(stamp));
                if is_here || sight.takes(version.dot) {
                    self.add(name, *stamp, version.clone());
                }
            }
        }

        self.versions.retain(|_, versions| !versions.is_empty());
        Lww::merge(&mut self.active, theirs.active.as_ref());
    }

    pub(super) fn delete(&mut self, name: &str, observed: Option<Stamp>) {
        self.remove_observed(name, observed);
    }

    /// Removes the adopted version of each script that `is_replaced`.
    pub(super) fn remove_adopted(&mut self, is_replaced: impl Fn(&str) -> bool) {
        self.versions.retain(|name, versions| {
            if versions.contains_key(&Stamp::ZERO) && is_replaced(name) {
                versions.remove(&Stamp::ZERO);
            }
            !versions.is_empty()
        });
    }

    pub(super) fn activate(&mut self, name: Option<String>, stamp: Stamp) {
        Lww::join(&mut self.active, name, stamp);
    }

    pub(super) fn active(&self) -> Option<&str> {
        self.active.as_ref().and_then(|active| active.get().as_deref())
    }

    pub(super) fn activation(&self) -> Option<&Lww<Option<String>>> {
        self.active.as_ref()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.versions.contains_key(name)
    }

    /// Returns the stamp of the version that `site` wrote, if it is concurrent with a peer's change that
    /// replaces `observed`. Compare [`Acl::concurrent_value`].
    pub(super) fn concurrent_version(
        &self,
        name: &str,
        observed: Option<Stamp>,
        site: SiteId,
    ) -> Option<Stamp> {
        let versions = self.versions.get(name)?;
        if observed.is_some_and(|observed| versions.contains_key(&observed)) {
            return None;
        }
        let ours = versions.iter().rev().find(|(_, version)| version.dot.rid().site() == site);
        ours.map(|(stamp, _)| *stamp)
    }

    /// Removes the version that was observed under this shown name, which may be that of a conflict copy.
    fn remove_observed(&mut self, shown: &str, observed: Option<Stamp>) {
        let Some(observed) = observed else { return };
        let origin = shown.strip_suffix(&conflict_suffix(observed));
        for name in [Some(shown), origin].into_iter().flatten() {
            let Some(versions) = self.versions.get_mut(name) else { continue };
            versions.remove(&observed);
            if versions.is_empty() {
                self.versions.remove(name);
            }
        }
    }

    /// Lists the visible scripts. The version with the greatest stamp keeps the name. Concurrent versions
    /// appear as inactive copies with a conflict suffix (conflict table row 36).
    pub(super) fn shown(&self) -> Vec<ShownScript> {
        let active = self.active();
        let mut shown = Vec::new();
        for (name, versions) in &self.versions {
            for (age, (stamp, version)) in versions.iter().rev().enumerate() {
                let copy_of = (age > 0).then(|| name.clone());
                let name = if age == 0 { name.clone() } else { format!("{name}{}", conflict_suffix(*stamp)) };
                let active = age == 0 && active == Some(&name);
                shown.push(ShownScript { name, text: version.text.clone(), stamp: *stamp, active, copy_of });
            }
        }
        shown
    }

    pub(super) fn digest_into(&self, canon: &mut CanonicalHasher) {
        canon.count(self.versions.len());
        for (name, versions) in &self.versions {
            canon.text(name).count(versions.len());
            for (stamp, version) in versions {
                canon.number(stamp.get()).bytes(&version.text);
            }
        }
        canon.count(usize::from(self.active.is_some()));
        if let Some(active) = &self.active {
            canon.number(active.stamp().get()).optional(active.get().as_ref().map(String::as_bytes));
        }
    }
}

/// The account's metadata key which says that the adopted version of a script was edited or deleted. Each site adopts
/// that version with an operation of its own, which may arrive after the change.
pub fn replaced_script_key(name: &str) -> String {
    format!("/private/vendor/roost/replaced-script/{name}")
}

fn conflict_suffix(stamp: Stamp) -> String {
    format!(".conflict-{}-{stamp}", stamp.site())
}
