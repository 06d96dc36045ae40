//! The parts of a [`ViewBuilder`] that can be paged out: the messages of its views, and the index from entry to
//! mailbox and UID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use model::paged::{self, MapBuilder, PagedMap};
use model::spill::{Pageable, Spill};
use model::{AccountState, EntryId, MailboxId, Uid};
use serde::{Deserialize, Serialize};

use super::{Draft, KeywordUses, SavedView, ViewBuilder};
use crate::snapshot::chunks::{self, MessageList};
use crate::snapshot::{MailboxView, Vanished};

/// Maps each visible entry to its mailbox and UID.
#[derive(Default)]
pub(super) struct VisibleIndex(PagedMap<{ EntryId::BYTES }>);

fn encoded_place((mailbox, uid): (MailboxId, Uid)) -> [u8; MailboxId::BYTES + size_of::<u32>()] {
    let mut encoded = [0; _];
    encoded[..MailboxId::BYTES].copy_from_slice(mailbox.as_bytes());
    encoded[MailboxId::BYTES..].copy_from_slice(&uid.get().to_le_bytes());
    encoded
}

impl VisibleIndex {
    pub(super) fn extend(&mut self, mut places: Vec<(EntryId, (MailboxId, Uid))>) {
        places.sort_unstable_by_key(|(entry, _)| *entry);

        let mut map = MapBuilder::from(std::mem::take(&mut self.0));
        for (entry, place) in places {
            map.insert(*entry.as_bytes(), &encoded_place(place));
        }
        self.0 = map.finish();
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, entry: EntryId) -> Option<(MailboxId, Uid)> {
        let row = self.0.get(entry.as_bytes())?;
        let (mailbox, uid) = row.value().split_first_chunk()?;
        Some((MailboxId::from_bytes(*mailbox), Uid::new(u32::from_le_bytes(uid.try_into().ok()?))?))
    }

    pub(super) fn set(&mut self, entry: EntryId, place: Option<(MailboxId, Uid)>) {
        match place {
            Some(place) => self.0.insert(*entry.as_bytes(), &encoded_place(place)),
            None => self.0.remove(entry.as_bytes()),
        }
    }
}

/// The location of the builder's pages in a spill file.
#[derive(Serialize, Deserialize)]
pub(crate) struct SpilledViews {
    shown: paged::SpilledMap,
    views: BTreeMap<MailboxId, SpilledView>,
}

/// One view's pages, with the totals that would otherwise require reading them.
#[derive(Serialize, Deserialize)]
struct SpilledView {
    uid_next: Uid,
    unseen: u32,
    size_bytes: u64,
    keyword_uses: KeywordUses,
    messages: chunks::SpilledChunks,
}

impl ViewBuilder {
    pub(crate) fn pageable(&self) -> impl Iterator<Item = &dyn Pageable> {
        let views = self.drafts.values().map(|draft| &draft.view.messages as &dyn Pageable);
        views.chain([&self.shown.0 as &dyn Pageable])
    }

    /// Whether every message that has a mailbox and a body is visible.
    pub(crate) fn all_visible(&self) -> bool {
        self.pending.withheld().next().is_none() && self.pending.late.is_empty() && self.displaced.is_empty()
    }

    /// Writes any pages that the spill file lacks. Returns `None` if it is full. No edits may be pending.
    pub(crate) fn copy_to(&self, spill: &Arc<dyn Spill>) -> Option<SpilledViews> {
        let view = |(id, draft): (&MailboxId, &Draft)| {
            let MailboxView { uid_next, unseen, size_bytes, ref messages, .. } = *draft.view;
            let keyword_uses = draft.keyword_uses.clone();
            let messages = messages.copy_to(spill)?;
            Some((*id, SpilledView { uid_next, unseen, size_bytes, keyword_uses, messages }))
        };
        Some(SpilledViews {
            views: self.drafts.iter().map(view).collect::<Option<_>>()?,
            shown: self.shown.0.copy_to(spill)?,
        })
    }

    /// Restores a builder without reading any page. The result equals that of [`load`](Self::load), provided
    /// that [`Self::all_visible`] held for the original.
    pub(crate) fn from_spill(
        spill: &Arc<dyn Spill>,
        state: &AccountState,
        mut kept: BTreeMap<MailboxId, SavedView>,
        without_body: BTreeSet<EntryId>,
        SpilledViews { shown, views }: SpilledViews,
    ) -> Self {
        let mut builder = Self::new(state.account());
        builder.shown = VisibleIndex(PagedMap::from_spill(spill, &shown));
        builder.pending.without_body = without_body;

        for (id, SpilledView { uid_next, unseen, size_bytes, keyword_uses, messages }) in views {
            let Some(uid_validity) = state.mailbox(id).and_then(|mailbox| mailbox.uid_validity()) else {
                continue;
            };
            let kept = kept.remove(&id).unwrap_or_default();
            let view = MailboxView {
                uid_next,
                highest_modseq: kept.highest_modseq,
                unseen,
                size_bytes,
                keywords: Arc::new(keyword_uses.keys().cloned().collect()),
                messages: MessageList::from_spill(spill, messages),
                vanished: Vanished::new(kept.forgotten_to, kept.vanished),
                ..MailboxView::empty(id, uid_validity, kept.recent)
            };

            builder.used_bytes += view.size_bytes;
            builder.messages += u64::from(view.len());
            builder.add_draft(Draft { keyword_uses, ..Draft::of(view) });
        }
        builder
    }
}
