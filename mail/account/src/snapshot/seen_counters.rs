//! The stored form of private `\Seen` flags.
//!
//! Each reader has a counter for each UID. It rises by one with every change, so the message is seen while it is odd.
//! The counters are mailbox metadata, in blocks of UIDs. A site writes only its own keys, and the greatest counter of
//! all sites counts. Concurrent changes therefore merge, and a release that does not know the keys just replicates them.

use std::fmt;

use bincode::Options;
use model::{SiteId, Uid, UidValidity};

/// The reader, the site's slot, the UIDVALIDITY and the number of the block follow.
const KEY_PREFIX: &str = "/private/vendor/roost/seen/";
/// Format version of a stored block.
const VERSION: u8 = 1;
/// A change rewrites one block. That takes a few bytes for each run of equal counters.
const BLOCK_UIDS: u32 = 8192;

/// Consecutive UIDs of a mailbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UidBlock {
    pub(crate) uid_validity: UidValidity,
    number: u32,
}

impl UidBlock {
    pub(crate) fn of(uid_validity: UidValidity, uid: Uid) -> Self {
        Self { uid_validity, number: uid.get() / BLOCK_UIDS }
    }

    /// The UID at a position in the block.
    fn uid(self, position: usize) -> Option<Uid> {
        Uid::new(self.number.checked_mul(BLOCK_UIDS)?.checked_add(u32::try_from(position).ok()?)?)
    }
}

/// The metadata key of one block of counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeenKey<'a> {
    /// A stored ACL identifier, so that the flags follow the user ([`super::user_history`]).
    pub(crate) reader: &'a str,
    pub(crate) site: SiteId,
    pub(crate) block: UidBlock,
}

impl<'a> SeenKey<'a> {
    pub(crate) fn parse(key: &'a str) -> Option<Self> {
        let mut parts = key.strip_prefix(KEY_PREFIX)?.rsplitn(4, '/');
        let number = parts.next()?.parse().ok()?;
        let uid_validity = UidValidity::new(parts.next()?.parse().ok()?)?;
        let site = SiteId::new(parts.next()?.parse().ok()?)?;
        Some(Self { reader: parts.next()?, site, block: UidBlock { uid_validity, number } })
    }
}

impl fmt::Display for SeenKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reader, site, block: UidBlock { uid_validity, number } } = self;
        write!(f, "{KEY_PREFIX}{reader}/{}/{}/{number}", site.slot(), uid_validity.get())
    }
}

/// The counters of one block, by position. Those beyond the end are 0.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters(Vec<u32>);

impl Counters {
    /// The greatest counters of several stored blocks. One that is malformed or has a newer format is ignored.
    pub(crate) fn merged<'a>(stored: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut all = Self::default();
        for bytes in stored {
            let runs = bytes.strip_prefix(&[VERSION]).map(|runs| bincode::options().deserialize(runs));
            let runs: Vec<(u16, u32)> = runs.and_then(Result::ok).unwrap_or_default();

            let counters =
                runs.into_iter().flat_map(|(length, counter)| std::iter::repeat_n(counter, length.into()));
            for (position, counter) in counters.take(BLOCK_UIDS as usize).enumerate() {
                all.raise_at(position, counter);
            }
        }
        all
    }

    /// The version, and the length and counter of each run.
    pub(crate) fn encode(&self) -> bincode::Result<Vec<u8>> {
        let runs: Vec<(u16, u32)> = self.0.chunk_by(u32::eq).map(|run| (run.len() as u16, run[0])).collect();
        let mut bytes = vec![VERSION];
        bincode::options().serialize_into(&mut bytes, &runs)?;
        Ok(bytes)
    }

    pub(crate) fn get(&self, uid: Uid) -> u32 {
        self.at((uid.get() % BLOCK_UIDS) as usize)
    }

    fn at(&self, position: usize) -> u32 {
        self.0.get(position).copied().unwrap_or(0)
    }

    /// Returns whether the counter was lower.
    pub(crate) fn raise(&mut self, uid: Uid, counter: u32) -> bool {
        self.raise_at((uid.get() % BLOCK_UIDS) as usize, counter)
    }

    fn raise_at(&mut self, position: usize, counter: u32) -> bool {
        if self.at(position) >= counter {
            return false;
        }
        self.0.resize(self.0.len().max(position + 1), 0);
        self.0[position] = counter;
        true
    }

    /// The first and last UID of each run of seen messages, ascending.
    pub(crate) fn seen(&self, block: UidBlock) -> Vec<(Uid, Uid)> {
        let mut ranges = Vec::new();
        let mut position = 0;
        for run in self.0.chunk_by(|one, next| one % 2 == next % 2) {
            if run[0] % 2 == 1 {
                ranges.extend(block.uid(position).zip(block.uid(position + run.len() - 1)));
            }
            position += run.len();
        }
        ranges
    }

    /// The UIDs whose counters are higher than `before`, ascending.
    pub(crate) fn raised_since(&self, before: &Self, block: UidBlock) -> Vec<Uid> {
        let positions = (0..self.0.len()).filter(|position| self.at(*position) > before.at(*position));
        positions.filter_map(|position| block.uid(position)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uid(number: u32) -> Uid {
        Uid::new(number).unwrap()
    }

    fn stored(counters: &[(u32, u32)]) -> Vec<u8> {
        let mut block = Counters::default();
        for (number, counter) in counters {
            block.raise(uid(*number), *counter);
        }
        block.encode().unwrap()
    }

    #[test]
    fn the_greatest_counter_of_all_sites_decides() {
        let block = UidBlock::of(UidValidity::new(7).unwrap(), uid(1));
        let here = stored(&[(1, 1), (2, 1), (3, 2), (5, 3)]);
        let there = stored(&[(2, 2), (3, 1), (4, 1)]);
        let damaged = vec![VERSION, 9];

        let merged = Counters::merged([&here, &there, &damaged].map(Vec::as_slice));
        assert_eq!(merged.seen(block), [(uid(1), uid(1)), (uid(4), uid(5))]);
    }

    #[test]
    fn a_block_that_is_read_completely_takes_a_few_bytes() {
        let all: Vec<_> = (u32::MAX - BLOCK_UIDS + 1..=u32::MAX).map(|number| (number, 1)).collect();
        let bytes = stored(&all);
        assert_eq!(bytes, [VERSION, 1, 251, 0, 32, 1]);

        let block = UidBlock::of(UidValidity::new(7).unwrap(), uid(u32::MAX));
        assert_eq!(Counters::merged([&bytes[..]]).seen(block), [(uid(all[0].0), uid(u32::MAX))]);
    }

    #[test]
    fn a_key_names_its_reader_site_and_block() {
        let text = "/private/vendor/roost/seen/ada@example.org 1700/3/7/2";
        let key = SeenKey::parse(text).unwrap();
        assert_eq!(key.reader, "ada@example.org 1700");
        assert_eq!(key.block, UidBlock::of(UidValidity::new(7).unwrap(), uid(2 * BLOCK_UIDS)));
        assert_eq!(key.to_string(), text);
    }
}
