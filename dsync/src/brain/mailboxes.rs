//! Matches source mailboxes to local mailboxes.
//!
//! Invariants:
//! - A mailbox that was renamed locally keeps syncing under its new name.
//! - A rename at the source is applied unless the mailbox was also renamed locally.
//! - A mailbox that was deleted locally is recreated only if the source has new mail for it.

use std::collections::{BTreeMap, BTreeSet};

use model::{MailboxId, MailboxName};

use crate::listing::SourceMailbox;
use crate::names::AssignedNames;
use crate::sync_state::SyncState;

/// A source mailbox with its sync state and local counterpart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MailboxPair {
    /// Index into the source's mailboxes.
    pub source: usize,
    /// Index into the saved sync states.
    pub memory: Option<usize>,
    /// Index of a sync state with the same path but a previous UIDVALIDITY.
    pub previous: Option<usize>,
    pub local: Option<MailboxId>,
    /// The current local name, if the mailbox was renamed only at the source and must be renamed locally.
    pub renamed_from: Option<MailboxName>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MailboxPairs {
    pub pairs: Vec<MailboxPair>,
    /// Indexes of the sync states whose source mailbox no longer exists.
    pub gone: Vec<usize>,
}

/// Picks a different name for a new source mailbox if its name is taken by the local copy of another source
/// mailbox.
pub fn resolve_name_clashes(
    sources: &mut [SourceMailbox],
    states: &[SyncState],
    here: &BTreeMap<MailboxName, MailboxId>,
) {
    let known: BTreeMap<&str, MailboxId> =
        states.iter().map(|sync_state| (sync_state.head.path.as_str(), sync_state.head.here)).collect();
    let taken: BTreeSet<_> = sources.iter().filter_map(|source| known.get(source.path.as_str())).collect();
    let mut given: AssignedNames =
        here.keys().chain(sources.iter().map(|source| &source.name)).cloned().collect();
    for source in sources.iter_mut().filter(|source| !known.contains_key(source.path.as_str())) {
        if here.get(&source.name).is_some_and(|id| taken.contains(id)) {
            source.name = given.assign(&source.name.levels().map(str::to_owned).collect::<Vec<_>>());
        }
    }
}

/// Pairs each source mailbox with its sync state and local mailbox. `local` lists all local mailboxes.
pub fn pair_mailboxes(
    sources: &[SourceMailbox],
    states: &[SyncState],
    here: &BTreeMap<MailboxName, MailboxId>,
) -> MailboxPairs {
    let paths: BTreeSet<&str> = sources.iter().map(|source| source.path.as_str()).collect();
    let mut left: BTreeSet<usize> = (0..states.len()).collect();
    let mut pairs: Vec<MailboxPair> = Vec::with_capacity(sources.len());

    for (number, source) in sources.iter().enumerate() {
        let known =
            |memory: &&usize| states.get(**memory).is_some_and(|memory| memory.head.path == source.path);
        let same = left.iter().filter(known).copied();
        let (memory, previous) = match same.max_by_key(|memory| same_uid_validity(states, *memory, source)) {
            Some(memory) if same_uid_validity(states, memory, source) => (Some(memory), None),
            previous => (None, previous),
        };
        left.retain(|place| Some(*place) != memory && Some(*place) != previous);
        pairs.push(MailboxPair { source: number, memory, previous, local: None, renamed_from: None });
    }

    for pair in &mut pairs {
        let Some(source) = sources.get(pair.source) else { continue };
        if pair.memory.is_none() && pair.previous.is_none() {
            pair.memory = find_renamed(source, states, &left, &paths);
            left.retain(|place| Some(*place) != pair.memory);
        }

        let head =
            pair.memory.or(pair.previous).and_then(|place| states.get(place)).map(|memory| &memory.head);
        let linked = head.and_then(|head| here.iter().find(|(_, id)| **id == head.here));
        pair.local = linked.map(|(_, id)| *id).or_else(|| here.get(&source.name).copied());

        let was_renamed = head.is_some_and(|head| head.path != source.path);
        let kept_name = |name: &MailboxName| head.is_some_and(|head| name.as_str() == head.path);
        let free = !here.contains_key(&source.name);
        pair.renamed_from =
            linked.map(|(name, _)| name.clone()).filter(|name| was_renamed && free && kept_name(name));
    }

    MailboxPairs { pairs, gone: left.into_iter().collect() }
}

fn same_uid_validity(states: &[SyncState], memory: usize, source: &SourceMailbox) -> bool {
    states.get(memory).is_some_and(|memory| memory.head.uid_validity == source.status.uid_validity)
}

/// Finds the sync state of a vanished source mailbox that may have been renamed to `source`. Servers keep
/// UIDVALIDITY across a rename. Returns `None` unless there is exactly one candidate.
fn find_renamed(
    source: &SourceMailbox,
    states: &[SyncState],
    left: &BTreeSet<usize>,
    paths: &BTreeSet<&str>,
) -> Option<usize> {
    let mut candidates = left.iter().copied().filter(|place| {
        let head = states.get(*place).map(|sync_state| &sync_state.head);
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
    use crate::listing::SourceStatus;
    use crate::sync_state::SourceState;

    fn id(number: u8) -> MailboxId {
        MailboxId::from_bytes([number; 16])
    }

    fn source_mailbox(path: &str, uid_validity: u32) -> SourceMailbox {
        let status = SourceStatus { uid_validity, uid_next: 10, messages: 9, modseq: None };
        let name = MailboxName::new(path).unwrap();
        SourceMailbox { wire: path.into(), path: path.to_owned(), name, special_use: None, status }
    }

    fn sync_state(path: &str, uid_validity: u32, here: u8) -> SyncState {
        SourceState::read("x", BTreeMap::new()).new_mailbox(path, uid_validity, id(here))
    }

    fn local_mailboxes(names: &[(&str, u8)]) -> BTreeMap<MailboxName, MailboxId> {
        names.iter().map(|(name, number)| (MailboxName::new(name).unwrap(), id(*number))).collect()
    }

    #[test]
    fn the_first_run_pairs_mailboxes_by_name() {
        let pairs = pair_mailboxes(
            &[source_mailbox("INBOX", 1), source_mailbox("Sent", 2)],
            &[],
            &local_mailboxes(&[("INBOX", 1), ("Own", 3)]),
        );
        let found: Vec<_> = pairs.pairs.iter().map(|pair| pair.local).collect();
        assert_eq!(found, [Some(id(1)), None]);
        assert!(pairs.gone.is_empty());
    }

    #[test]
    fn later_runs_follow_renames_on_either_side() {
        let states = [
            sync_state("Kept", 1, 1),
            sync_state("Theirs", 2, 2),
            sync_state("Gone", 3, 3),
            sync_state("Ours", 4, 4),
        ];
        let sources = [
            source_mailbox("Kept", 1),
            source_mailbox("Theirs2", 2),
            source_mailbox("Ours", 4),
            source_mailbox("New", 5),
        ];
        let now_here = local_mailboxes(&[("Kept", 1), ("Theirs", 2), ("Gone", 3), ("Ours2", 4)]);
        let MailboxPairs { pairs, gone } = pair_mailboxes(&sources, &states, &now_here);
        let found: Vec<_> = pairs.iter().map(|pair| (pair.memory, pair.local)).collect();
        assert_eq!(
            found,
            [(Some(0), Some(id(1))), (Some(1), Some(id(2))), (Some(3), Some(id(4))), (None, None)]
        );
        assert_eq!(gone, [2]);
        let renamed: Vec<_> = pairs.iter().filter_map(|pair| pair.renamed_from.as_ref()).collect();
        assert_eq!(renamed, [&MailboxName::new("Theirs").unwrap()], "a local rename is kept");
    }

    #[test]
    fn an_ambiguous_rename_is_not_followed() {
        let states = [sync_state("A", 1, 1), sync_state("B", 1, 2)];
        let MailboxPairs { pairs, gone } =
            pair_mailboxes(&[source_mailbox("C", 1)], &states, &local_mailboxes(&[("A", 1), ("B", 2)]));
        assert_eq!((pairs[0].memory, gone), (None, vec![0, 1]));
    }

    #[test]
    fn a_mailbox_stays_paired_after_a_uidvalidity_change() {
        let MailboxPairs { pairs, .. } = pair_mailboxes(
            &[source_mailbox("A", 2)],
            &[sync_state("A", 1, 1)],
            &local_mailboxes(&[("A", 1)]),
        );
        assert_eq!((pairs[0].memory, pairs[0].previous, pairs[0].local), (None, Some(0), Some(id(1))));
    }
}
