//! Dots and version vectors. A dot identifies one operation, and a version vector records which operations a
//! site has applied.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::SiteId;

/// One incarnation of a site, for one account: site 4 bits, incarnation 20 bits. Real incarnations start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(u32);

/// The greatest incarnation number that a site can have for an account.
pub const INCARNATION_MAX: u32 = (1 << 20) - 1;

impl ReplicaId {
    /// Creates a replica id. `incarnation` saturates at [`INCARNATION_MAX`], which only a long-running
    /// operational fault could reach.
    pub fn new(site: SiteId, incarnation: u32) -> Self {
        Self(u32::from(site.slot()) << 20 | incarnation.min(INCARNATION_MAX))
    }

    pub fn site(self) -> SiteId {
        SiteId::new((self.0 >> 20 & 0xf) as u8).unwrap_or_else(|| unreachable!("four bits are at most 15"))
    }

    pub fn incarnation(self) -> u32 {
        self.0 & INCARNATION_MAX
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.site(), self.incarnation())
    }
}

/// Identifies one operation by its replica and sequence number. Never reused (I9).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    rid: ReplicaId,
    seq: u64,
}

/// Maximum number of operations that one replica can issue.
pub const SEQ_MAX: u64 = (1 << 40) - 1;

impl Dot {
    /// Returns the dot, or `None` unless `1 <= seq <= SEQ_MAX`.
    pub fn new(rid: ReplicaId, seq: u64) -> Option<Self> {
        (1..=SEQ_MAX).contains(&seq).then_some(Self { rid, seq })
    }

    pub fn rid(self) -> ReplicaId {
        self.rid
    }

    pub fn seq(self) -> u64 {
        self.seq
    }

    /// The raw replica id and sequence number. Unlike [`Self::pack`], this preserves out-of-range values from
    /// corrupt input.
    pub(crate) fn parts(self) -> (u32, u64) {
        (self.rid.0, self.seq)
    }

    pub(crate) fn from_parts(replica: u32, seq: u64) -> Self {
        Self { rid: ReplicaId(replica), seq }
    }

    pub fn pack(self) -> u64 {
        u64::from(self.rid.0) << 40 | self.seq
    }

    pub fn unpack(packed: u64) -> Self {
        Self { rid: ReplicaId((packed >> 40) as u32), seq: packed & SEQ_MAX }
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.rid, self.seq)
    }
}

/// For each replica, the contiguous prefix of its operations that is in the state (I9), and the chain hash of
/// that prefix.
///
/// The chain hash detects a forked history (R-JR6). A fork occurs when a site is restored from a backup and
/// continues under the same replica id, so that it reuses dots.
///
/// Joining two forks of equal length ORs their chain hashes. The result covers both forks, while neither fork
/// covers the other, and the order of joins does not matter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionVector {
    entries: BTreeMap<ReplicaId, Head>,
}

/// The last sequence number and the chain hash of one replica's prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub seq: u64,
    pub chain: u64,
}

impl VersionVector {
    pub fn covers(&self, dot: Dot) -> bool {
        self.seq(dot.rid) >= dot.seq
    }

    pub fn seq(&self, rid: ReplicaId) -> u64 {
        self.entries.get(&rid).map_or(0, |head| head.seq)
    }

    pub fn head(&self, rid: ReplicaId) -> Head {
        self.entries.get(&rid).copied().unwrap_or_default()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, Head)> + '_ {
        self.entries.iter().map(|(rid, head)| (*rid, *head))
    }

    /// The incarnations of a site.
    pub fn of(&self, site: SiteId) -> impl Iterator<Item = (ReplicaId, Head)> + '_ {
        self.iter().filter(move |(rid, _)| rid.site() == site)
    }

    /// Whether `other` covers operations of `site` that this vector does not.
    pub fn lacks_some_of(&self, site: SiteId, other: &Self) -> bool {
        other.of(site).any(|(rid, head)| head.seq > self.seq(rid))
    }

    /// Whether both have operations of one replica. An account that began anew has none of its former ones.
    pub fn shares_history(&self, other: &Self) -> bool {
        other.iter().any(|(rid, _)| self.seq(rid) > 0)
    }

    /// The last operation of a site's latest incarnation.
    pub fn last_of(&self, site: SiteId) -> Option<Dot> {
        let latest = self.of(site).max_by_key(|(rid, _)| rid.incarnation());
        latest.and_then(|(rid, head)| Dot::new(rid, head.seq))
    }

    /// The dot that `rid` issues next, or `None` when the replica's 2^40 operations are used up.
    pub fn next_dot(&self, rid: ReplicaId) -> Option<Dot> {
        Dot::new(rid, self.seq(rid) + 1)
    }

    /// Adds the operation with this dot and content digest. Returns false, and changes nothing, unless the
    /// dot is exactly the next of its replica.
    pub fn advance(&mut self, dot: Dot, digest: u64) -> bool {
        let head = self.entries.entry(dot.rid).or_default();
        if head.seq + 1 != dot.seq {
            if head.seq == 0 {
                self.entries.remove(&dot.rid);
            }
            return false;
        }
        *head = Head { seq: dot.seq, chain: chain(head.chain, digest) };
        true
    }

    /// Whether this vector covers every operation that `other` covers.
    pub fn covers_all(&self, other: &Self) -> bool {
        other.entries.iter().all(|(rid, head)| self.seq(*rid) >= head.seq && !self.lacks_history(*rid, *head))
    }

    /// The replicas for which `other` has the same sequence number but includes a fork that this vector lacks
    /// (R-JR6).
    pub fn forked_from(&self, other: &Self) -> Vec<ReplicaId> {
        other.iter().filter(|(rid, head)| self.lacks_history(*rid, *head)).map(|(rid, _)| rid).collect()
    }

    fn lacks_history(&self, rid: ReplicaId, theirs: Head) -> bool {
        let ours = self.head(rid);
        ours.seq == theirs.seq && theirs.chain & !ours.chain != 0
    }

    /// Advances one replica to `head`, if that is a longer prefix.
    pub fn raise(&mut self, rid: ReplicaId, head: Head) {
        let known = self.entries.entry(rid).or_default();
        if head.seq > known.seq {
            *known = head;
        }
    }

    /// The operations that both vectors cover: the shorter prefix of each replica.
    pub fn meet(&self, other: &Self) -> Self {
        let shorter = |(rid, ours): (&ReplicaId, &Head)| {
            let theirs = other.entries.get(rid)?;
            Some((*rid, if theirs.seq < ours.seq { *theirs } else { *ours }))
        };
        Self { entries: self.entries.iter().filter_map(shorter).collect() }
    }

    /// Merges `other` in, keeping the longer prefix of each replica. For prefixes of equal length, the chain
    /// hashes are ORed.
    pub fn join(&mut self, other: &Self) {
        for (rid, theirs) in &other.entries {
            let ours = self.entries.entry(*rid).or_default();
            if theirs.seq > ours.seq {
                *ours = *theirs;
            } else if theirs.seq == ours.seq {
                ours.chain |= theirs.chain;
            }
        }
    }
}

/// Extends a chain hash with the digest of the next operation.
fn chain(before: u64, digest: u64) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&before.to_le_bytes()).update(&digest.to_le_bytes());
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&hasher.finalize().as_bytes()[..8]);
    u64::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_takes_only_the_next_dot_of_a_replica() {
        let rid = ReplicaId::new(SiteId::new(2).unwrap(), 1);
        let dot = |seq| Dot::new(rid, seq).unwrap();
        let mut seen = VersionVector::default();
        assert!(!seen.advance(dot(2), 0));
        assert!(seen.advance(dot(1), 0));
        assert!(!seen.advance(dot(1), 0));
        assert!(seen.advance(dot(2), 0));
        assert!(seen.covers(dot(2)) && !seen.covers(dot(3)));
        assert_eq!(Dot::unpack(dot(7).pack()), dot(7));
    }

    #[test]
    fn forked_vectors_do_not_cover_each_other_until_joined() {
        let rid = ReplicaId::new(SiteId::new(2).unwrap(), 1);
        let after = |digests: [u64; 2]| {
            let mut seen = VersionVector::default();
            for digest in digests {
                seen.advance(seen.next_dot(rid).unwrap(), digest);
            }
            seen
        };
        let (one, other) = (after([1, 2]), after([1, 3]));
        assert_eq!((one.forked_from(&other), other.forked_from(&one)), (vec![rid], vec![rid]));
        assert!(!one.covers_all(&other) && !other.covers_all(&one));
        let [mut both, mut same] = [one.clone(), other.clone()];
        both.join(&other);
        same.join(&one);
        assert_eq!(both, same);
        assert!(both.covers_all(&one) && both.covers_all(&other) && !one.covers_all(&both));
        assert!(one.forked_from(&one).is_empty());
    }
}
