//! The `\Seen` flags that the guests of a mailbox have for themselves, as readers see them.
//!
//! A change gives the message a new mod-sequence for all users, so that a mailbox has only one history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::{AccountState, MailboxId, SiteId, SystemFlag, SystemFlags, Uid, UidValidity};
use parking_lot::Mutex;
use rpds::RedBlackTreeMapSync;

use super::chunks::MessageList;
use super::metadata::raw_entries;
use super::seen_counters::{Counters, SeenKey, UidBlock};
use super::user_history::{UserHistory, shown_identifier};

/// The flags of each reader of each mailbox. Readers have their present names.
#[derive(Clone, Debug, Default)]
pub struct PrivateSeen(RedBlackTreeMapSync<MailboxId, BTreeMap<String, Arc<SeenMarks>>>);

/// One reader's flags in one mailbox.
#[derive(Debug, Default)]
pub struct SeenMarks {
    blocks: BTreeMap<UidBlock, Arc<SeenBlock>>,
    /// The sites that have written blocks.
    sites: BTreeSet<SiteId>,
    counted: Mutex<Option<(MessageSet, u32)>>,
}

#[derive(Debug)]
struct SeenBlock {
    /// The values of all sites, under all names that the reader has had.
    stored: Vec<Box<[u8]>>,
    /// The first and last UID of each run of seen messages, ascending.
    seen: Vec<(Uid, Uid)>,
}

/// Identifies the UIDs of a mailbox, because new ones are added only at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MessageSet {
    uid_validity: UidValidity,
    last: Option<Uid>,
    count: u32,
}

/// All values of one reader.
#[derive(Default)]
struct StoredBlocks<'a> {
    blocks: BTreeMap<UidBlock, Vec<&'a [u8]>>,
    sites: BTreeSet<SiteId>,
}

impl PrivateSeen {
    /// Reloads one mailbox. Only the blocks that have changed are decoded.
    pub(crate) fn update(&mut self, state: &AccountState, users: &dyn UserHistory, mailbox: MailboxId) {
        let mut by_stored_name: BTreeMap<&str, Vec<(SeenKey<'_>, &[u8])>> = BTreeMap::new();
        for (key, value) in raw_entries(state, Some(mailbox)) {
            if let Some(key) = SeenKey::parse(key) {
                by_stored_name.entry(key.reader).or_default().push((key, value));
            }
        }

        let mut readers: BTreeMap<String, StoredBlocks<'_>> = BTreeMap::new();
        for (stored_name, values) in by_stored_name {
            let Some(reader) = shown_identifier(users, stored_name) else { continue };
            let stored = readers.entry(reader).or_default();
            for (key, value) in values {
                stored.blocks.entry(key.block).or_default().push(value);
                stored.sites.insert(key.site);
            }
        }

        if readers.is_empty() {
            self.0.remove_mut(&mailbox);
            return;
        }
        let updated = |(reader, blocks): (String, StoredBlocks<'_>)| {
            let marks = self.of(mailbox, &reader).updated(blocks);
            (reader, marks)
        };
        let readers = readers.into_iter().map(updated).collect();
        self.0.insert_mut(mailbox, readers);
    }

    pub(crate) fn of(&self, mailbox: MailboxId, reader: &str) -> Arc<SeenMarks> {
        self.0.get(&mailbox).and_then(|readers| readers.get(reader)).cloned().unwrap_or_default()
    }

    /// Whether this site has ever stored a flag for the reader in the mailbox.
    pub fn has_reader(&self, mailbox: MailboxId, reader: &str, site: SiteId) -> bool {
        self.of(mailbox, reader).sites.contains(&site)
    }
}

impl SeenBlock {
    fn is_from(&self, stored: &[&[u8]]) -> bool {
        self.stored.iter().map(|value| &**value).eq(stored.iter().copied())
    }
}

impl SeenMarks {
    fn updated(self: Arc<Self>, StoredBlocks { blocks: stored, sites }: StoredBlocks<'_>) -> Arc<Self> {
        let unchanged =
            |block: &UidBlock, values: &[&[u8]]| self.blocks.get(block).filter(|known| known.is_from(values));
        if self.blocks.len() == stored.len()
            && stored.iter().all(|(block, values)| unchanged(block, values).is_some())
        {
            return self;
        }

        let mut blocks = BTreeMap::new();
        for (block, values) in &stored {
            let decode = || {
                let seen = Counters::merged(values.iter().copied()).seen(*block);
                Arc::new(SeenBlock { stored: values.iter().map(|value| Box::from(*value)).collect(), seen })
            };
            blocks.insert(*block, unchanged(block, values).cloned().unwrap_or_else(decode));
        }
        Arc::new(Self { blocks, sites, counted: Mutex::default() })
    }

    pub(crate) fn counters(&self, block: UidBlock) -> Counters {
        Counters::merged(
            self.blocks.get(&block).into_iter().flat_map(|known| &known.stored).map(|value| &**value),
        )
    }

    /// Replaces the message's `\Seen` with the reader's.
    pub(crate) fn show(&self, uid_validity: UidValidity, uid: Uid, flags: &mut SystemFlags) {
        let runs = self.blocks.get(&UidBlock::of(uid_validity, uid)).map_or(&[][..], |block| &block.seen);
        let run = runs.get(runs.partition_point(|(_, last)| *last < uid));
        flags.set(SystemFlag::Seen, run.is_some_and(|(first, _)| *first <= uid));
    }

    /// The ranks of the messages in each run of seen UIDs, ascending.
    fn seen_ranks<'a>(
        &'a self,
        uid_validity: UidValidity,
        messages: &'a MessageList,
    ) -> impl Iterator<Item = std::ops::Range<u32>> + 'a {
        let blocks = self.blocks.iter().filter(move |(block, _)| block.uid_validity == uid_validity);
        blocks.flat_map(|(_, block)| &block.seen).map(|(first, last)| {
            let start = messages.rank_of(*first).unwrap_or_else(|next| next);
            let end = messages.rank_of(*last).map_or_else(|next| next, |rank| rank + 1);
            start..end
        })
    }

    /// The number of messages that the reader has not seen. It is counted again only after messages come or go.
    pub(super) fn unseen(&self, uid_validity: UidValidity, messages: &MessageList) -> u32 {
        let set = MessageSet { uid_validity, last: messages.last_uid(), count: messages.len() };
        let known = *self.counted.lock();
        if let Some((_, unseen)) = known.filter(|(counted, _)| *counted == set) {
            return unseen;
        }

        let seen: u32 = self.seen_ranks(uid_validity, messages).map(|ranks| ranks.end - ranks.start).sum();
        let unseen = messages.len() - seen;
        *self.counted.lock() = Some((set, unseen));
        unseen
    }

    /// The number of seen messages before the first unseen one.
    pub(super) fn leading_seen(&self, uid_validity: UidValidity, messages: &MessageList) -> u32 {
        let mut leading = 0;
        for ranks in self.seen_ranks(uid_validity, messages) {
            if ranks.start > leading {
                break;
            }
            leading = ranks.end;
        }
        leading
    }
}
