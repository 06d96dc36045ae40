//! Search contexts: results that the session keeps current with ADDTO and REMOVEFROM (RFC 5267 §4.3).
//!
//! Invariants:
//! - An expunged message is removed before its EXPUNGE, and a new one is added after its EXISTS.
//! - Only the messages that have changed are tested again.

use std::collections::HashSet;
use std::sync::Arc;

use account::MailboxView;
use account::reader::query::Query;
use account::reader::sort::SortSpec;
use account::snapshot::Changes;
use codec::imap::command::SearchCommand;
use codec::imap::response::SearchResult;
use codec::imap::set::{Bound, RANGES_MAX};
use codec::imap::{Code, Encoder, SearchKey, SequenceSet, Status, Tag};
use model::Uid;

use super::criteria::Criteria;
use super::esearch::numbers;
use super::search::{Search, SearchPurpose};
use super::{CommandState, Imap, StartResult, Step, TaggedReply, ok};

const CONTEXTS_MAX: usize = 10;

pub(super) struct SearchContext {
    pub(super) tag: Tag,
    pub(super) command: SearchCommand,
    pub(super) sort_spec: Option<Arc<SortSpec>>,
    /// The result as the client knows it, in order.
    pub(super) matches: Vec<Uid>,
    /// The messages to test again.
    pub(super) changed: Vec<Uid>,
}

impl SearchContext {
    /// Takes the changes that are about to be reported. `held` is the view before them.
    pub(super) fn apply(&mut self, changes: &Changes, held: &MailboxView, encoder: &mut Encoder<'_>) {
        self.changed.extend(changes.added.iter().chain(&changes.changed));
        if !changes.expunged.is_empty() {
            let remaining = self
                .matches
                .iter()
                .copied()
                .filter(|uid| changes.expunged.binary_search(uid).is_err())
                .collect();
            self.replace(remaining, held, encoder);
        }
    }

    fn replace(&mut self, matches: Vec<Uid>, held: &MailboxView, encoder: &mut Encoder<'_>) {
        let mut removed = self.missing(&self.matches, &matches, held);
        let added = self.missing(&matches, &self.matches, held);
        // A removal shifts all later positions, so the last one goes first.
        removed.reverse();
        self.matches = matches;
        if !removed.is_empty() || !added.is_empty() {
            encoder.esearch(
                &self.tag,
                self.command.uid,
                &SearchResult { removed, added, ..SearchResult::default() },
            );
        }
    }

    /// The runs of `list` that `other` lacks, with their positions. An unsorted result has one run, at position 0.
    fn missing(&self, list: &[Uid], other: &[Uid], held: &MailboxView) -> Vec<(usize, Vec<u32>)> {
        let other: HashSet<&Uid> = other.iter().collect();
        let mut runs: Vec<(usize, Vec<Uid>)> = Vec::new();
        for (position, uid) in (1..).zip(list).filter(|(_, uid)| !other.contains(uid)) {
            match runs.last_mut() {
                Some((start, run)) if *start == 0 || *start + run.len() == position => run.push(*uid),
                Some(_) | None => {
                    runs.push((if self.sort_spec.is_some() { position } else { 0 }, vec![*uid]))
                }
            }
        }
        runs.into_iter().map(|(start, run)| (start, numbers(&run, self.command.uid, held))).collect()
    }
}

/// Replaces sequence numbers and `$` by the UIDs that they stand for now.
pub(super) fn pin_messages(key: &mut SearchKey, criteria: &Criteria<'_>) {
    if (matches!(key, SearchKey::Sequence(_)) || *key == SearchKey::Uid(SequenceSet::SAVED))
        && let Ok(Query::Uids(ranges)) = criteria.query(key)
    {
        *key = key_of_ranges(&ranges);
    }
}

/// The key that matches these ranges of UIDs.
pub(super) fn key_of_ranges(ranges: &[(Uid, Uid)]) -> SearchKey {
    let bounds: Vec<_> =
        ranges.iter().map(|(first, last)| (Bound::Number(first.get()), Bound::Number(last.get()))).collect();
    let sets =
        bounds.chunks(RANGES_MAX).filter_map(|bounds| SequenceSet::new(bounds.to_vec())).map(SearchKey::Uid);
    sets.reduce(|one, other| SearchKey::Or(vec![one, other]))
        .unwrap_or(SearchKey::Not(Box::new(SearchKey::All)))
}

impl Imap {
    pub(super) fn add_context(&mut self, tag: &Tag, search: &Search) {
        if search.unreadable.is_some() {
            return;
        }
        let Some(selected) = self.selected() else { return };

        if search.command.key.depends_on_time() {
            return self.refuse_update(tag, "A search by age gets no updates");
        }
        if selected.contexts.len() >= CONTEXTS_MAX
            || selected.contexts.iter().any(|context| context.tag == *tag)
        {
            return self.refuse_update(
                tag,
                &format!("At most {CONTEXTS_MAX} searches get updates, each with its own tag"),
            );
        }

        selected.contexts.push(SearchContext {
            tag: tag.clone(),
            command: search.command.clone(),
            sort_spec: search.sort_spec.clone(),
            matches: search.found.clone(),
            changed: Vec::new(),
        });
    }

    pub(super) fn refuse_update(&mut self, tag: &Tag, why: &str) {
        self.untagged(Status::No, Some(&Code::NoUpdate(tag.clone())), why);
    }

    pub(super) fn cancel_update(&mut self, tags: &[Tag]) -> StartResult {
        let Some(selected) = self.selected() else { return Err(super::client_bug("Select a mailbox first")) };
        if !tags.iter().all(|tag| selected.contexts.iter().any(|context| context.tag == *tag)) {
            return Err(TaggedReply::new(Status::No, None, "No search with this tag gets updates"));
        }
        selected.contexts.retain(|context| !tags.contains(&context.tag));
        Ok(Step::Done(ok("Updates cancelled")))
    }

    /// Starts the follow-up for the first context with changed messages.
    pub(super) fn update_context(&mut self) -> Option<StartResult> {
        let (index, context) = self
            .selected()?
            .contexts
            .iter_mut()
            .enumerate()
            .find(|(_, context)| !context.changed.is_empty())?;
        let command = context.command.clone();
        let sort_spec = context.sort_spec.clone();
        let mut changed = std::mem::take(&mut context.changed);
        changed.sort_unstable();

        Some(self.new_search(command, sort_spec, None).map(|mut search| {
            search.restrict(&changed);
            search.purpose = SearchPurpose::Update { context: index, changed };
            Step::Running(CommandState::Search(search))
        }))
    }

    /// Adds the unchanged matches to those `found` among the `changed` messages. Returns whether the result differs.
    pub(super) fn complete_matches(&mut self, context: usize, changed: &[Uid], found: &mut Vec<Uid>) -> bool {
        let Some(context) = self.selected().and_then(|selected| selected.contexts.get(context)) else {
            return false;
        };
        let (mut before, unchanged): (Vec<Uid>, Vec<Uid>) =
            context.matches.iter().partition(|uid| changed.binary_search(uid).is_ok());
        before.sort_unstable();
        found.sort_unstable();
        let differs = before != *found;
        found.extend(unchanged);
        differs
    }

    pub(super) fn set_matches(&mut self, context: usize, matches: Vec<Uid>) {
        if let Some(selected) = self.user.as_mut().and_then(|user| user.selected.as_deref_mut())
            && let Some(context) = selected.contexts.get_mut(context)
        {
            context.replace(matches, &selected.held, &mut Encoder::new(self.out.text(), self.options.names));
        }
    }
}
