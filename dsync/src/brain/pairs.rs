//! Matches source mailboxes to local mailboxes.
//!
//! Invariants:
//! - A mailbox that was renamed locally keeps syncing under its new name.
//! - A rename at the source is applied unless the mailbox was also renamed locally.
//! - A mailbox that was deleted locally is recreated only if the source has new mail for it.

use std::collections::{BTreeMap, BTreeSet};

use model::{MailboxId, MailboxName};

use crate::memory::Memory;
use crate::names::Given;
use crate::source::Mailbox;

/// A source mailbox with its sync state and local counterpart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// Index into the source's mailboxes.
    pub source: usize,
    /// Index into the saved sync states.
    pub memory: Option<usize>,
    /// Index of a sync state with the same path but a previous UIDVALIDITY.
    pub former: Option<usize>,
    pub here: Option<MailboxId>,
    /// The current local name, if the mailbox was renamed only at the source and must be renamed locally.
    pub renamed_from: Option<MailboxName>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pairs {
    pub pairs: Vec<Pair>,
    /// Indexes of the sync states whose source mailbox no longer exists.
    pub gone: Vec<usize>,
}

/// Picks a different name for a new source mailbox if its name is taken by the local copy of another source
/// mailbox.
pub fn keep_apart(sources: &mut [Mailbox], memories: &[Memory], here: &BTreeMap<MailboxName, MailboxId>) {
    let known: BTreeMap<&str, MailboxId> =
        memories.iter().map(|memory| (memory.head.path.as_str(), memory.head.here)).collect();
    let taken: BTreeSet<_> = sources.iter().filter_map(|source| known.get(source.path.as_str())).collect();
    let mut given: Given = here.keys().chain(sources.iter().map(|source| &source.name)).cloned().collect();
    for source in sources.iter_mut().filter(|source| !known.contains_key(source.path.as_str())) {
        if here.get(&source.name).is_some_and(|id| taken.contains(id)) {
            source.name = given.name(&source.name.levels().map(str::to_owned).collect::<Vec<_>>());
        }
    }
}

/// Pairs each source mailbox with its sync state and local mailbox. `here` lists all local mailboxes.
pub fn pair(sources: &[Mailbox], memories: &[Memory], here: &BTreeMap<MailboxName, MailboxId>) -> Pairs {
    let paths: BTreeSet<&str> = sources.iter().map(|source| source.path.as_str()).collect();
    let mut left: BTreeSet<usize> = (0..memories.len()).collect();
    let mut pairs: Vec<Pair> = Vec::with_capacity(sources.len());
    for (number, source) in sources.iter().enumerate() {
        let known =
            |memory: &&usize| memories.get(**memory).is_some_and(|memory| memory.head.path == source.path);
        let same = left.iter().filter(known).copied();
        let (memory, former) = match same.max_by_key(|memory| is_of(memories, *memory, source)) {
            Some(memory) if is_of(memories, memory, source) => (Some(memory), None),
            former => (None, former),
        };
        left.retain(|place| Some(*place) != memory && Some(*place) != former);
        pairs.push(Pair { source: number, memory, former, here: None, renamed_from: None });
    }
    for pair in &mut pairs {
        let Some(source) = sources.get(pair.source) else { continue };
        if pair.memory.is_none() && pair.former.is_none() {
            pair.memory = renamed(source, memories, &left, &paths);
            left.retain(|place| Some(*place) != pair.memory);
        }
        let head =
            pair.memory.or(pair.former).and_then(|place| memories.get(place)).map(|memory| &memory.head);
        let linked = head.and_then(|head| here.iter().find(|(_, id)| **id == head.here));
        pair.here = linked.map(|(_, id)| *id).or_else(|| here.get(&source.name).copied());
        let was_renamed = head.is_some_and(|head| head.path != source.path);
        let kept_name = |name: &MailboxName| head.is_some_and(|head| name.as_str() == head.path);
        let free = !here.contains_key(&source.name);
        pair.renamed_from =
            linked.map(|(name, _)| name.clone()).filter(|name| was_renamed && free && kept_name(name));
    }
    Pairs { pairs, gone: left.into_iter().collect() }
}

fn is_of(memories: &[Memory], memory: usize, source: &Mailbox) -> bool {
    memories.get(memory).is_some_and(|memory| memory.head.uid_validity == source.status.uid_validity)
}

/// Finds the sync state of a vanished source mailbox that may have been renamed to `source`. Servers keep
/// UIDVALIDITY across a rename. Returns `None` unless there is exactly one candidate.
fn renamed(
    source: &Mailbox,
    memories: &[Memory],
    left: &BTreeSet<usize>,
    paths: &BTreeSet<&str>,
) -> Option<usize> {
    let mut candidates = left.iter().copied().filter(|place| {
        let head = memories.get(*place).map(|memory| &memory.head);
        head.is_some_and(|head| {
            let goes_on = source.status.uid_next == 0 || source.status.uid_next >= head.next;
            head.uid_validity == source.status.uid_validity && goes_on && !paths.contains(head.path.as_str())
        })
    });
    let only = candidates.next()?;
    candidates.next().is_none().then_some(only)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Remembered;
    use crate::source::Status;

    fn id(number: u8) -> MailboxId {
        MailboxId::from_bytes([number; 16])
    }

    fn there(path: &str, uid_validity: u32) -> Mailbox {
        let status = Status { uid_validity, uid_next: 10, messages: 9, modseq: None };
        let name = MailboxName::new(path).unwrap();
        Mailbox { wire: path.into(), path: path.to_owned(), name, special_use: None, status }
    }

    fn memory(path: &str, uid_validity: u32, here: u8) -> Memory {
        Remembered::read("x", BTreeMap::new()).begin(path, uid_validity, id(here))
    }

    fn here(names: &[(&str, u8)]) -> BTreeMap<MailboxName, MailboxId> {
        names.iter().map(|(name, number)| (MailboxName::new(name).unwrap(), id(*number))).collect()
    }

    #[test]
    fn at_first_names_tell() {
        let pairs = pair(&[there("INBOX", 1), there("Sent", 2)], &[], &here(&[("INBOX", 1), ("Own", 3)]));
        let found: Vec<_> = pairs.pairs.iter().map(|pair| pair.here).collect();
        assert_eq!(found, [Some(id(1)), None]);
        assert!(pairs.gone.is_empty());
    }

    #[test]
    fn later_the_memory_tells_whatever_names_have_become() {
        let memories =
            [memory("Kept", 1, 1), memory("Theirs", 2, 2), memory("Gone", 3, 3), memory("Ours", 4, 4)];
        let sources = [there("Kept", 1), there("Theirs2", 2), there("Ours", 4), there("New", 5)];
        let now_here = here(&[("Kept", 1), ("Theirs", 2), ("Gone", 3), ("Ours2", 4)]);
        let Pairs { pairs, gone } = pair(&sources, &memories, &now_here);
        let found: Vec<_> = pairs.iter().map(|pair| (pair.memory, pair.here)).collect();
        assert_eq!(
            found,
            [(Some(0), Some(id(1))), (Some(1), Some(id(2))), (Some(3), Some(id(4))), (None, None)]
        );
        assert_eq!(gone, [2]);
        let renamed: Vec<_> = pairs.iter().filter_map(|pair| pair.renamed_from.as_ref()).collect();
        assert_eq!(renamed, [&MailboxName::new("Theirs").unwrap()], "what was renamed here stays so");
    }

    #[test]
    fn of_two_that_may_have_been_renamed_neither_is_taken_for_the_other() {
        let memories = [memory("A", 1, 1), memory("B", 1, 2)];
        let Pairs { pairs, gone } = pair(&[there("C", 1)], &memories, &here(&[("A", 1), ("B", 2)]));
        assert_eq!((pairs[0].memory, gone), (None, vec![0, 1]));
    }

    #[test]
    fn a_mailbox_with_another_uidvalidity_is_the_former_one_renumbered() {
        let Pairs { pairs, .. } = pair(&[there("A", 2)], &[memory("A", 1, 1)], &here(&[("A", 1)]));
        assert_eq!((pairs[0].memory, pairs[0].former, pairs[0].here), (None, Some(0), Some(id(1))));
    }
}
