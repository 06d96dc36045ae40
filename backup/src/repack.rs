//! Removes the bodies that no backup needs, and joins small packs.
//!
//! Invariants:
//! - The primary copy of a needed part is never removed. All nodes order packs alike, so two prunes cannot each remove
//!   the copy on which the other relies.
//! - Another copy goes only after the primary one has been verified.
//! - Packs that a running backup may rely on are left alone.

use std::collections::{BTreeSet, HashSet};

use crate::error::if_readable;
use crate::keep::DAY_US;
use crate::manifest::Manifest;
use crate::pack::{PACK_BYTES, PackWriter};
use crate::{AccountKey, Bodies, BodyId, Pruned, Repository, Result};

/// A younger pack is left alone.
pub(crate) const SETTLED_US: u64 = DAY_US;
/// How long a pack outlives its replacement, for programs that have listed the directory and are still copying it.
const OVERLAP_US: u64 = DAY_US / 24;
/// A pack with little waste is rewritten only at this age.
const WASTE_KEPT_US: u64 = 30 * DAY_US;
const SMALL_PACK_BYTES: u64 = PACK_BYTES as u64 / 4;
const SMALL_PACKS_MAX: usize = 8;

pub(crate) struct Repacker<'a> {
    pub repository: &'a Repository,
    pub account: AccountKey,
    pub now_us: u64,
    pub newest: Manifest,
    pub needed: HashSet<BodyId>,
    pub stored: Bodies,
}

#[derive(Clone, Default)]
struct PackUse {
    /// It has the primary copy of a needed part.
    is_needed: bool,
    needed_bytes: usize,
    wasted_bytes: usize,
    /// The other packs with the primary copies of its needed parts.
    replaced_by: BTreeSet<usize>,
}

impl Repacker<'_> {
    pub(crate) fn run(mut self, pruned: &mut Pruned) -> Result<()> {
        let uses = self.uses();
        let settled = (0..uses.len()).filter(|pack| {
            self.stored.packs[*pack].file.id.sequence <= self.newest.summary.id.sequence
                && self.age_us(*pack) >= SETTLED_US
        });
        let (needed, unneeded): (Vec<_>, Vec<_>) = settled.partition(|pack| uses[*pack].is_needed);

        // Removing comes first, because the destination may be full.
        self.remove(&unneeded, &uses, pruned)?;
        self.rewrite(&self.choose(&needed, &uses), pruned)?;

        pruned.problems = self.stored.repairable(&self.newest.bodies);
        if !pruned.problems.is_empty() {
            self.repository.request_repair(self.account)?;
        }
        Ok(())
    }

    /// A time far in the future comes from a wrong clock, and must not keep a pack until then.
    fn age_us(&self, pack: usize) -> u64 {
        self.stored.packs[pack].file.id.time_us.abs_diff(self.now_us)
    }

    fn uses(&self) -> Vec<PackUse> {
        let mut uses = vec![PackUse::default(); self.stored.packs.len()];
        for copies in self.stored.by_part() {
            let primary = copies[0].pack();
            let is_needed = self.needed.contains(&copies[0].part.body);
            let length = copies[0].part.length();
            if is_needed {
                uses[primary].is_needed = true;
                uses[primary].needed_bytes += length;
            } else {
                uses[primary].wasted_bytes += length;
            }

            for copy in &copies[1..] {
                uses[copy.pack()].wasted_bytes += length;
                if is_needed {
                    uses[copy.pack()].replaced_by.insert(primary);
                }
            }
        }

        // A pack without a readable index may have any body.
        let all_needed: BTreeSet<_> = (0..uses.len()).filter(|pack| uses[*pack].is_needed).collect();
        let lacks_bodies = self.needed.iter().any(|body| !self.stored.contains(*body));
        for (pack, usage) in self.stored.packs.iter().zip(&mut uses) {
            if pack.fault.is_some() {
                usage.is_needed |= lacks_bodies;
                usage.replaced_by.clone_from(&all_needed);
            }
        }
        uses
    }

    fn remove(&mut self, unneeded: &[usize], uses: &[PackUse], pruned: &mut Pruned) -> Result<()> {
        let (due, waiting): (Vec<usize>, Vec<usize>) = unneeded
            .iter()
            .partition(|pack| uses[**pack].replaced_by.iter().all(|other| self.age_us(*other) >= OVERLAP_US));
        let replacements: BTreeSet<_> = due.iter().flat_map(|pack| &uses[*pack].replaced_by).collect();
        self.stored.verify(|pack| replacements.contains(&pack))?;

        let packs = &self.stored.packs;
        pruned.replaced_bytes += waiting.iter().map(|pack| packs[*pack].file.size).sum::<u64>();
        let safe = due
            .iter()
            .filter(|pack| uses[**pack].replaced_by.iter().all(|other| packs[*other].fault.is_none()));
        self.repository.remove(&self.account.directory(), safe.map(|pack| &packs[*pack].file), pruned)
    }

    fn choose(&self, needed: &[usize], uses: &[PackUse]) -> BTreeSet<usize> {
        let packs = &self.stored.packs;
        let key = self.repository.cipher.key();
        let is_urgent = |pack: &&usize| {
            let has_old_key = key.is_some() && packs[**pack].key != key;
            has_old_key || uses[**pack].wasted_bytes * 3 > uses[**pack].needed_bytes
        };
        let (mut urgent, mut others): (Vec<usize>, Vec<usize>) = needed.iter().partition(is_urgent);

        // Replaced packs take space until the next prune, so these take turns.
        others.retain(|pack| uses[*pack].wasted_bytes > 0 && self.age_us(*pack) >= WASTE_KEPT_US);
        others.sort_by_key(|pack| packs[*pack].file.id.time_us);
        others.truncate(packs.len().div_ceil(4));

        let small = needed.iter().filter(|pack| packs[**pack].file.size < SMALL_PACK_BYTES);
        if small.clone().count() > SMALL_PACKS_MAX {
            urgent.extend(small);
        }
        urgent.into_iter().chain(others).collect()
    }

    fn rewrite(&mut self, chosen: &BTreeSet<usize>, pruned: &mut Pruned) -> Result<()> {
        let packs = &self.stored.packs;
        let Some(last) = chosen.last() else { return Ok(()) };

        let mut writer =
            PackWriter::new(self.repository, self.account, packs[*last].file.id.sequence, self.now_us, packs);
        for copy in self
            .stored
            .primaries(|copy| chosen.contains(&copy.pack()) && self.needed.contains(&copy.part.body))
        {
            if let Some(data) = if_readable(self.stored.read_part(copy.part))? {
                writer.add(copy.part, &data)?;
            }
        }
        writer.end_pack()?;

        let replaced =
            chosen.iter().map(|pack| &self.stored.packs[*pack]).filter(|pack| pack.fault.is_none());
        pruned.replaced_bytes += replaced.map(|pack| pack.file.size).sum::<u64>();
        pruned.written_bytes += writer.written_bytes;
        Ok(())
    }
}
