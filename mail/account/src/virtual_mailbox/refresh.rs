//! Brings a virtual mailbox up to date. The first refresh examines every source message, and later ones only
//! those that have changed.
//!
//! The first view copies only flags. It reads the other attributes from the source views when a client asks for them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

use model::{Clock, Epoch, ModSeq, Stamp, SystemFlag, Uid};

use super::uid_map::{MapRow, MapSource, UidMap};
use super::{RefreshContext, VirtualDefinition, VirtualError, VirtualMailbox};
use crate::reader::ReadError;
use crate::reader::query::Query;
use crate::snapshot::Snapshot;
use crate::snapshot::chunks::{Edits, MessageList, is_unseen};
use crate::snapshot::columns::DerivedPages;
use crate::snapshot::{MailboxKind, MailboxView, MessageFlags, MessageView, Vanished};

/// Messages that are unpacked at a time.
const BATCH: usize = 4096;
/// UIDs catch up with the clock only after this many seconds, so that a young mailbox has no gaps.
const CLOCK_SLACK_S: i64 = 3600;

pub(super) struct LoadedMailbox {
    pub(super) epoch: Epoch,
    lsn: u64,
    /// The snapshot of the last refresh.
    snapshot: Weak<Snapshot>,
    pub(super) map: UidMap,
    pub(super) view: Arc<MailboxView>,
    /// In the order of the map's sources.
    sources: Vec<LoadedSource>,
    /// The rows that stay although their messages no longer match.
    unmatched: BTreeSet<usize>,
    has_assigned: bool,
    /// The times, in UNIX seconds, at which no message has aged into or out of the search since all were examined.
    unaged: Option<RangeInclusive<i64>>,
}

#[derive(Default)]
struct LoadedSource {
    /// The view at the last refresh.
    view: Option<Arc<MailboxView>>,
    /// The row of each source UID that is in the virtual mailbox.
    rows: BTreeMap<Uid, usize>,
}

impl LoadedSource {
    /// The index and the flags of each row.
    fn flags(&self) -> impl Iterator<Item = (usize, MessageFlags)> {
        let mut rows = self.rows.iter().peekable();
        self.view.iter().flat_map(|view| view.flags_from(0)).filter_map(move |flags| {
            while rows.next_if(|(uid, _)| **uid < flags.uid).is_some() {}
            rows.next_if(|(uid, _)| **uid == flags.uid).map(|(_, row)| (*row, flags))
        })
    }

    /// The total size of the rows' messages.
    fn size_bytes(&self) -> u64 {
        match &self.view {
            Some(view) if view.len() as usize == self.rows.len() => view.size_bytes,
            Some(view) => {
                self.rows.keys().copied().filter_map(view.finder()).map(|found| found.wire_size).sum()
            }
            None => 0,
        }
    }
}

/// The findings of one refresh. Rows are named by index.
#[derive(Default)]
struct RefreshPlan {
    /// The arrival time, source, source UID and mod-sequence of each new message.
    added: Vec<(i64, u32, Uid, ModSeq)>,
    removed: BTreeSet<usize>,
    /// Rows whose change has a mod-sequence that clients would take for an old one.
    raised: Vec<usize>,
    /// Rows to read again from their sources.
    changed: Vec<usize>,
}

impl LoadedMailbox {
    pub(super) fn load(
        mailbox: &VirtualMailbox,
        context: &RefreshContext<'_>,
    ) -> Result<Box<Self>, VirtualError> {
        let VirtualDefinition { mailboxes, search, .. } = &*mailbox.definition;
        let identity = blake3::derive_key(
            "roost virtual UID map 1",
            &bincode::serialize(&(context.site.slot(), mailboxes, search))?,
        );
        let map = UidMap::load(context, context.directory.join(mailbox.id.to_string()), identity)?;

        let mut by_source = vec![Vec::new(); map.head.sources.len()];
        for (at, row) in map.rows.iter().enumerate() {
            by_source[row.source as usize].push((row.source_uid, at));
        }
        let sources = by_source
            .into_iter()
            .map(|rows| LoadedSource { view: None, rows: BTreeMap::from_iter(rows) })
            .collect();

        // No message is ever `\Recent` here.
        let empty = MailboxView::empty(mailbox.id, map.head.uid_validity, u32::MAX);
        let view = Arc::new(MailboxView {
            kind: MailboxKind::Virtual,
            origins: Some(Arc::clone(&mailbox.origins)),
            uid_next: map.head.uid_next,
            highest_modseq: map.head.highest_modseq,
            vanished: Vanished::new(map.head.highest_modseq, Vec::new()),
            ..empty
        });

        Ok(Box::new(Self {
            epoch: context.snapshot.epoch,
            lsn: 0,
            snapshot: Weak::new(),
            map,
            view,
            sources,
            unmatched: BTreeSet::new(),
            has_assigned: false,
            unaged: None,
        }))
    }

    /// Whether a refresh would change nothing, unless the search depends on the time.
    pub(super) fn is_current(&self, snapshot: &Arc<Snapshot>) -> bool {
        self.snapshot.as_ptr() == Arc::as_ptr(snapshot) && self.unmatched.is_empty()
    }

    pub(super) fn refresh(
        &mut self,
        definition: &VirtualDefinition,
        context: &RefreshContext<'_>,
    ) -> Result<(), VirtualError> {
        let query = (definition.query)(context.now.unix_s());
        let now_s = context.now.unix_s();
        let is_unaged = self.unaged.as_ref().is_some_and(|unaged| unaged.contains(&now_s));
        let has_aged = context.drops_unmatched && !is_unaged && query != (definition.query)(0);
        let mut plan = RefreshPlan::default();
        let is_first = self.snapshot.ptr_eq(&Weak::new());

        // A concurrent refresh may have used a later snapshot.
        if context.snapshot.lsn >= self.lsn {
            self.lsn = context.snapshot.lsn;
            if has_aged {
                self.unaged = Some(now_s..=i64::MAX);
            }
            self.snapshot = Arc::downgrade(&context.snapshot);
            for (source, view) in self.current_sources(definition, context).into_iter().enumerate() {
                match &view {
                    Some(view) => self.examine(source, view, (&query, has_aged), context, &mut plan)?,
                    None => plan.removed.extend(self.sources[source].rows.values()),
                }
                self.map.head.sources[source].seen = view.as_ref().map(|view| view.highest_modseq);
                self.sources[source].view = view;
            }
        }
        if context.drops_unmatched {
            plan.removed.append(&mut self.unmatched);
        }

        if self.map.is_new() || !plan.added.is_empty() || !plan.removed.is_empty() || !plan.raised.is_empty()
        {
            self.update_map(&mut plan, context)?;
        } else if plan.changed.is_empty() && !is_first {
            return Ok(());
        }

        let view = Arc::make_mut(&mut self.view);
        let UidMap { head, rows, .. } = &self.map;
        view.uid_next = head.uid_next;
        view.highest_modseq = view.highest_modseq.max(head.highest_modseq);
        view.vanished.extend(plan.removed.iter().map(|row| (head.highest_modseq, rows[*row].uid)).collect());
        if is_first {
            self.build_view();
        } else {
            self.update_view(plan.changed);
        }
        Ok(())
    }

    /// The current view of each source in the map, after adding the new ones.
    fn current_sources(
        &mut self,
        definition: &VirtualDefinition,
        context: &RefreshContext<'_>,
    ) -> Vec<Option<Arc<MailboxView>>> {
        let included = context
            .snapshot
            .mailboxes
            .iter()
            .filter(|(name, entry)| definition.includes(name, entry.special_use));
        let mut included: BTreeMap<_, _> = included
            .filter_map(|(_, entry)| entry.view.clone())
            .map(|view| ((view.id, view.uid_validity), view))
            .collect();

        let mut views: Vec<_> = self
            .map
            .head
            .sources
            .iter()
            .map(|source| included.remove(&(source.id, source.uid_validity)))
            .collect();

        for ((id, uid_validity), view) in included {
            self.map.head.sources.push(MapSource { id, uid_validity, seen: None });
            self.sources.push(LoadedSource::default());
            views.push(Some(view));
        }
        views
    }

    /// `has_aged` means that unchanged messages may match differently now.
    fn examine(
        &mut self,
        source: usize,
        view: &Arc<MailboxView>,
        (query, has_aged): (&Query, bool),
        context: &RefreshContext<'_>,
        plan: &mut RefreshPlan,
    ) -> Result<(), ReadError> {
        let LoadedSource { view: old, rows } = &self.sources[source];
        let seen = self.map.head.sources[source].seen;
        let baseline = if has_aged { None } else { old.as_ref() };
        let messages: Box<dyn Iterator<Item = MessageView>> = match baseline {
            Some(old) if Arc::ptr_eq(old, view) => return Ok(()),
            Some(old) => {
                let changes = view.changes_since(old);
                plan.removed.extend(changes.expunged.iter().filter_map(|uid| rows.get(uid)));
                Box::new(changes.changed.into_iter().chain(changes.added).filter_map(view.finder()))
            }
            // The stored map lists exactly this source's messages, and none has changed since.
            None if query.is_all()
                && seen >= Some(view.highest_modseq)
                && view.flags_from(0).map(|message| message.uid).eq(rows.keys().copied()) =>
            {
                return Ok(());
            }
            None => {
                plan.removed
                    .extend(rows.iter().filter(|(uid, _)| view.rank_of(**uid).is_err()).map(|(_, row)| row));
                Box::new(view.iter())
            }
        };

        let now_s = context.now.unix_s();
        for message in messages {
            if let Some(unaged) = &mut self.unaged {
                let until = now_s.saturating_add(query.seconds_to_next_limit(message.internal_date));
                *unaged = now_s.max(*unaged.start())..=until.min(*unaged.end());
            }

            let row = rows.get(&message.uid).copied();
            let has_changed = Some(message.modseq) > seen;
            let matches = match query.decide(&message) {
                Some(matches) => matches,
                // The stored map spares a second scan of the messages that did not match.
                None if !has_changed && !has_aged && old.is_none() && row.is_none() => false,
                None => match context
                    .reader
                    .search(context.now, view.id, std::slice::from_ref(&message), query)
                    .pop()
                {
                    Some(Err(ReadError::Gone)) | None => false,
                    Some(found) => found?,
                },
            };

            let Some(row) = row else {
                if matches {
                    plan.added.push((message.internal_date, source as u32, message.uid, message.modseq));
                }
                continue;
            };

            if matches {
                self.unmatched.remove(&row);
            } else {
                self.unmatched.insert(row);
            }
            plan.changed.push(row);
            if has_changed && message.modseq <= self.view.highest_modseq {
                plan.raised.push(row);
            }
        }
        Ok(())
    }

    fn update_map(
        &mut self,
        plan: &mut RefreshPlan,
        context: &RefreshContext<'_>,
    ) -> Result<(), VirtualError> {
        let is_new = self.map.is_new();
        let UidMap { head, rows, .. } = &mut self.map;
        let mut clock = Clock::new(context.site);
        for modseq in head.sources.iter().filter_map(|source| source.seen).chain([self.view.highest_modseq]) {
            clock.observe(Stamp::from_u64(modseq.0));
        }
        head.highest_modseq = clock.issue(context.now.unix_ms()).into();

        let mut saved: Vec<usize> = plan.raised.iter().chain(&plan.removed).copied().collect();
        for row in &plan.raised {
            rows[*row].modseq_floor = head.highest_modseq;
        }
        for at in &plan.removed {
            let row = &mut rows[*at];
            row.is_removed = true;
            self.sources[row.source as usize].rows.remove(&row.source_uid);
            self.unmatched.remove(at);
        }

        // The map may be from a backup. Skipping one UID for each second avoids those that were assigned since.
        if !plan.added.is_empty() && !std::mem::replace(&mut self.has_assigned, true) {
            let by_clock = context.now.unix_s() - head.clock_base;
            if by_clock > i64::from(head.uid_next.get()) + CLOCK_SLACK_S {
                head.uid_next =
                    u32::try_from(by_clock).ok().and_then(Uid::new).ok_or(VirtualError::NoUids)?;
            }
        }

        plan.added.sort_unstable_by_key(|(arrival, source, uid, modseq)| (*arrival, *modseq, *source, *uid));
        for (_, source, source_uid, modseq) in std::mem::take(&mut plan.added) {
            saved.push(rows.len());
            self.sources[source as usize].rows.insert(source_uid, rows.len());
            let modseq_floor =
                if modseq > self.view.highest_modseq { ModSeq(0) } else { head.highest_modseq };
            rows.push(MapRow { uid: head.uid_next, source, source_uid, modseq_floor, is_removed: false });
            head.uid_next = head.uid_next.next().ok_or(VirtualError::NoUids)?;
        }
        if is_new {
            head.clock_base -= rows.len() as i64;
        }

        plan.changed.extend(&saved);
        self.map.save(context.fs, &saved)
    }

    /// Fills the empty view with all rows.
    fn build_view(&mut self) {
        let view = Arc::make_mut(&mut self.view);
        let rows = &self.map.rows;
        let mut found: Vec<Option<MessageFlags>> = vec![None; rows.len()];
        for source in &self.sources {
            view.size_bytes += source.size_bytes();
            for (row, flags) in source.flags() {
                let MapRow { uid, modseq_floor, .. } = rows[row];
                found[row] = Some(MessageFlags { uid, modseq: flags.modseq.max(modseq_floor), ..flags });
            }
        }

        let shown = rows.iter().zip(&found).filter(|(_, flags)| flags.is_some());
        let origins: Vec<(u32, Uid)> = shown.map(|(row, _)| (row.source, row.source_uid)).collect();
        let flags: Vec<MessageFlags> = found.into_iter().flatten().collect();
        for message in &flags {
            view.unseen += u32::from(!message.flags.contains(SystemFlag::Seen));
            view.highest_modseq = view.highest_modseq.max(message.modseq);
        }
        let keywords: BTreeSet<_> = flags.iter().flat_map(MessageFlags::keywords).collect();
        view.keywords = Arc::new(keywords.into_iter().cloned().collect());

        let views: Vec<_> = self.sources.iter().map(|source| source.view.clone()).collect();
        let pages = DerivedPages::new(move |range| {
            let message = |&(source, uid): &(u32, Uid)| {
                let message = views[source as usize].as_ref().and_then(|view| view.by_uid(uid));
                message.unwrap_or_else(|| unreachable!("the message's flags came from this view"))
            };
            origins[range].iter().map(message).collect()
        });
        view.messages = MessageList::derived(&flags, &pages);
    }

    /// Reads these rows again from their sources.
    fn update_view(&mut self, mut changed: Vec<usize>) {
        let view = Arc::make_mut(&mut self.view);
        let rows = &self.map.rows;
        changed.sort_unstable();
        changed.dedup();

        let mut finders = HashMap::new();
        let mut current = |row: &MapRow| {
            if row.is_removed {
                return None;
            }
            let source = self.sources[row.source as usize].view.as_ref()?;
            let message = finders.entry(row.source).or_insert_with(|| source.finder())(row.source_uid)?;
            Some(MessageView { uid: row.uid, modseq: message.modseq.max(row.modseq_floor), ..message })
        };

        for batch in changed.chunks(BATCH) {
            let edits: Edits = batch.iter().map(|row| (rows[*row].uid, current(&rows[*row]))).collect();
            for (uid, new) in &edits {
                if let Some(old) = view.by_uid(*uid) {
                    view.unseen -= u32::from(is_unseen(&old));
                    view.size_bytes -= old.wire_size;
                }
                if let Some(new) = new {
                    view.unseen += u32::from(is_unseen(new));
                    view.size_bytes += new.wire_size;
                    view.highest_modseq = view.highest_modseq.max(new.modseq);
                }
            }
            view.learn_keywords(edits.values().flatten());
            view.messages = view.messages.edited(edits);
        }
    }
}
