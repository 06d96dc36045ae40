//! Compares the source with the local account and plans a run, without changing either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use account::api::AccountResponse;
use account::api::import::{ImportChanges, ImportNote};
use account::{MailboxView, MessageView, Snapshot};
use model::count::counted_as;
use model::{EntryId, MailboxId, MailboxName, SpecialUse, wildcard};

use super::views::Originals;
use super::{SyncError, SyncRun};
use crate::brain::messages::{self, MessagePlan};
use crate::brain::{DsyncMode, mailboxes, uids};
use crate::listing::{SourceListing, SourceMailbox, SourceStatus};
use crate::report::{MailboxDisposition, MailboxReport, Report};
use crate::source::survey::{SkippedMailbox, SourceSurvey};
use crate::sync_state::{SourceState, SyncState};

/// The work of one run.
pub(super) struct SyncPlan {
    pub(super) remembered: SourceState,
    pub(super) tasks: Vec<MailboxTask>,
    pub(super) gone: Vec<VanishedMailbox>,
    /// Number of source mailboxes that are known to be unchanged.
    pub(super) unchanged: u32,
    pub(super) left_out: Vec<SkippedMailbox>,
    pub(super) subscriptions: SubscriptionPlan,
    /// Total number of messages in the local account.
    pub(super) messages: u64,
    /// Number of messages that a restore found in other mailboxes.
    pub(super) elsewhere: u64,
}

/// The planned work for one source mailbox.
pub(super) struct MailboxTask {
    pub(super) mailbox: SourceMailbox,
    /// Only the messages that no other mailbox holds are copied.
    pub(super) is_view: bool,
    /// The mailbox does not take the source's numbering, and the messages count as saved now. Mail that is
    /// restored to the trash would otherwise expire again at once.
    pub(super) is_new_arrival: bool,
    pub(super) local: Option<MailboxId>,
    /// The saved sync state, or `None` if the mailbox has not been synced before.
    pub(super) sync_state: Option<SyncState>,
    /// Sync state from a previous UIDVALIDITY. It is deleted after the sync.
    pub(super) previous: Option<SyncState>,
    pub(super) renamed_from: Option<MailboxName>,
    pub(super) status: SourceStatus,
    pub(super) work: MessagePlan,
    pub(super) report: MailboxReport,
}

/// A local mailbox that the source does not have.
pub(super) struct VanishedMailbox {
    pub(super) name: Option<MailboxName>,
    pub(super) sync_state: Option<SyncState>,
    pub(super) work: MessagePlan,
    /// Number of messages to remove.
    pub(super) removals: u32,
    /// True if the mailbox itself is to be deleted, because no message will remain.
    pub(super) is_removed: bool,
}

#[derive(Default)]
pub(super) struct SubscriptionPlan {
    pub(super) on: Vec<MailboxName>,
    pub(super) off: Vec<MailboxName>,
    pub(super) at_source: BTreeSet<String>,
    pub(super) is_new: bool,
}

impl SyncRun<'_> {
    /// Applies the changes, unless some messages are outdated. Returns those.
    pub(super) async fn import_changes(&self, mut changes: ImportChanges) -> Result<Vec<EntryId>, SyncError> {
        changes.notes = self.notes_to_store(changes.notes);
        Ok(self.account.import_changes(changes).await?)
    }

    /// A restore leaves no sync state.
    pub(super) fn notes_to_store(&self, notes: Vec<ImportNote>) -> Vec<ImportNote> {
        if self.job.restore.is_some() { Vec::new() } else { notes }
    }

    pub(super) async fn plan(&mut self) -> Result<SyncPlan, SyncError> {
        let mut survey = self.source.survey(!self.job.only.is_empty()).await?;
        let prefix = SourceState::prefix(&self.job.label);
        let AccountResponse { reply: notes, snapshot } = self.account.recall_notes(prefix).await?;
        let remembered = SourceState::read(&self.job.label, notes);

        let here = views(&snapshot).map(|(name, view)| (name.clone(), view.id)).collect();
        let holds_every_name = self.account.reader().is_some_and(|reader| reader.supports_every_name());
        crate::names::adapt(&mut survey.mailboxes, &here, holds_every_name);
        mailboxes::resolve_name_clashes(&mut survey.mailboxes, &remembered.mailboxes, &here);
        let subscriptions = self.subscriptions(&survey, &remembered, &snapshot);
        let (states, mut spared) = self.partition_states(&survey, &remembered, &here);

        let SourceSurvey { mut mailboxes, mut refused, outside: mut left_out, damage, .. } = survey;
        refused.retain(|(mailbox, _)| self.is_wanted(&mailbox.path));
        left_out.retain(|outside| self.is_wanted(&outside.path));
        let originals = mailboxes.iter().filter(|mailbox| !self.is_view(mailbox)).cloned().collect();
        let mut originals =
            Originals::new(originals, refused.first().map(|(mailbox, _)| mailbox.path.clone()));
        mailboxes.retain(|mailbox| self.is_wanted(&mailbox.path));
        // Views are compared last, `\All` before `\Flagged`.
        mailboxes.sort_by_key(|mailbox| {
            self.is_view(mailbox).then(|| mailbox.special_use != Some(SpecialUse::All))
        });

        let mailboxes::MailboxPairs { pairs, gone } = mailboxes::pair_mailboxes(&mailboxes, &states, &here);
        spared.extend(pairs.iter().filter_map(|pair| pair.local));
        let gone = gone.into_iter().filter_map(|place| states.get(place));
        let mut planned = SyncPlan {
            gone: self.plan_all_vanished(gone, &spared, &snapshot),
            subscriptions,
            remembered,
            tasks: Vec::new(),
            unchanged: 0,
            left_out,
            messages: snapshot.messages,
            elsewhere: 0,
        };

        // A mailbox that was never seen before may be a known one under a new name.
        let is_known =
            |path: &str| planned.remembered.mailboxes.iter().any(|sync_state| sync_state.head.path == path);
        if let Some((unknown, _)) = refused.iter().find(|(mailbox, _)| !is_known(&mailbox.path)) {
            planned.postpone_deletions(&unknown.path);
        }

        for pair in pairs {
            let Some(mailbox) = mailboxes.get(pair.source) else { continue };
            match self
                .plan_mailbox(mailbox, &pair, &states, &snapshot, &planned.remembered, &mut originals)
                .await
            {
                Ok(Some(task))
                    if task.is_view
                        && pair.memory.or(pair.previous).is_none()
                        && task.work.to_copy.is_empty() =>
                {
                    let why = "it shows messages of other mailboxes; bring it by name with --mailbox".into();
                    planned.left_out.push(SkippedMailbox { path: task.mailbox.path, why, is_error: false });
                }
                Ok(Some(task)) => planned.tasks.push(task),
                Ok(None) => planned.unchanged += 1,
                Err(SyncError::Mailbox(why)) => {
                    originals.refused.get_or_insert_with(|| mailbox.path.clone());
                    refused.push((mailbox.clone(), why));
                }
                Err(error) => return Err(error),
            }
        }

        // Sync views first, so that an archived message is copied before it is removed from its old mailbox.
        planned.tasks.sort_by_key(|task| !task.is_view);
        for (mailbox, why) in refused {
            if self.is_view(&mailbox) {
                planned.postpone_removals(&mailbox.path);
            }
            planned.left_out.push(SkippedMailbox { path: mailbox.path, why, is_error: true });
        }

        if !damage.is_empty() {
            planned.postpone_removals("all of the store");
        }
        planned.left_out.extend(damage);
        if survey.subscriptions.is_none() {
            let why = "the server refuses to list them".into();
            planned.left_out.push(SkippedMailbox { path: "subscriptions".into(), why, is_error: true });
        }
        Ok(planned)
    }

    /// Returns the sync states that this run processes, and the local counterparts of the source mailboxes
    /// that it skips.
    fn partition_states(
        &self,
        survey: &SourceSurvey,
        remembered: &SourceState,
        here: &BTreeMap<MailboxName, MailboxId>,
    ) -> (Vec<SyncState>, BTreeSet<MailboxId>) {
        let skipped = survey.mailboxes.iter().filter(|mailbox| !self.is_wanted(&mailbox.path));
        let left_out: Vec<_> = skipped.chain(survey.refused.iter().map(|(mailbox, _)| mailbox)).collect();
        let mut paths: BTreeSet<&str> = survey.outside.iter().map(|outside| outside.path.as_str()).collect();
        // A public mailbox can have the path of a personal one.
        for mailbox in &survey.mailboxes {
            paths.remove(mailbox.path.as_str());
        }

        let names = paths.iter().filter_map(|path| MailboxName::new(path).ok());
        let names = names.chain(left_out.iter().map(|mailbox| mailbox.name.clone()));
        let mut spared: BTreeSet<MailboxId> = names.filter_map(|name| here.get(&name).copied()).collect();
        paths.extend(left_out.iter().map(|mailbox| mailbox.path.as_str()));

        let is_current = |path: &str| self.is_wanted(path) && !paths.contains(path);
        let (current, aside): (Vec<_>, Vec<_>) =
            remembered.mailboxes.iter().cloned().partition(|sync_state| is_current(&sync_state.head.path));
        spared.extend(aside.iter().map(|sync_state| sync_state.head.here));
        (current, spared)
    }

    /// The mailboxes that have vanished from the source. A mirror adds those that only this side has, unless they are `spared`.
    fn plan_all_vanished<'a>(
        &self,
        vanished: impl Iterator<Item = &'a SyncState>,
        spared: &BTreeSet<MailboxId>,
        snapshot: &Snapshot,
    ) -> Vec<VanishedMailbox> {
        let mut gone: Vec<VanishedMailbox> =
            vanished.map(|sync_state| self.plan_vanished(sync_state, snapshot)).collect();
        if self.job.mode == DsyncMode::Mirror {
            let known: BTreeSet<_> = gone.iter().filter_map(|gone| gone.name.clone()).collect();
            let strangers = views(snapshot).filter(|(name, view)| {
                !spared.contains(&view.id)
                    && !known.contains(name)
                    && self.is_wanted(name.as_str())
                    && !name.is_inbox()
            });
            gone.extend(strangers.map(|(name, view)| VanishedMailbox {
                name: Some(name.clone()),
                sync_state: None,
                work: MessagePlan::default(),
                removals: view.len(),
                is_removed: true,
            }));
        }
        gone
    }

    pub(super) fn is_wanted(&self, path: &str) -> bool {
        let matches = |patterns: &[String]| patterns.iter().any(|pattern| wildcard::matches(pattern, path));
        (self.job.only.is_empty() || matches(&self.job.only)) && !matches(&self.job.skipped)
    }

    /// Plans one mailbox. Returns `None` if it is known to be unchanged.
    async fn plan_mailbox(
        &mut self,
        mailbox: &SourceMailbox,
        pair: &mailboxes::MailboxPair,
        states: &[SyncState],
        snapshot: &Snapshot,
        remembered: &SourceState,
        originals: &mut Originals,
    ) -> Result<Option<MailboxTask>, SyncError> {
        let open = |place: Option<usize>| {
            let mut sync_state = states.get(place?)?.clone();
            sync_state.decode_messages();
            Some(sync_state)
        };

        // A message can leave its last other mailbox without any change in the view.
        let is_view = self.is_view(mailbox);
        let whole = self.job.mode == DsyncMode::Mirror || is_view;
        let known = pair.memory.and_then(|place| states.get(place));
        let is_same = known.is_some_and(|sync_state| {
            sync_state.head.path == mailbox.path && self.source.is_unchanged(mailbox, sync_state)
        });
        if is_same && !whole {
            return Ok(None);
        }

        let sync_state = open(pair.memory);
        let previous = open(pair.previous);
        let nowhere = MailboxId::from_bytes([0; MailboxId::BYTES]);
        let new = || {
            remembered.new_mailbox(&mailbox.path, mailbox.status.uid_validity, pair.local.unwrap_or(nowhere))
        };
        let compared = sync_state.clone().unwrap_or_else(new);

        let (listing, mut status) = loop {
            match self.source.listing(mailbox, &compared, whole).await {
                Ok(listed) => break listed,
                Err(error) => self.back_off(error).await?,
            }
        };
        self.failures = 0;

        let view = pair.local.and_then(|id| snapshot.by_id(id)).and_then(|(_, entry)| entry.view.as_ref());
        let messages: Vec<MessageView> = view.map_or_else(Vec::new, |view| view.iter().collect());
        let same_numbers = view.is_some_and(|view| view.uid_validity.get() == status.uid_validity);
        let here = messages::LocalMessages { messages: &messages, same_numbers };
        let mut work = messages::plan_messages(self.job.mode, &listing, &compared, previous.as_ref(), here);

        let mut mailbox = mailbox.clone();
        if is_view {
            self.drop_duplicates(&mailbox, &mut work.to_copy, originals).await?;
            // The local copy is partial, so it gets no special use and every run compares it in full.
            mailbox.special_use = None;
            status.modseq = None;
        }

        let state = match (&pair.renamed_from, view, &sync_state) {
            (Some(old), ..) => MailboxDisposition::RenamedFrom(old.as_str().to_owned()),
            (None, None, None) => MailboxDisposition::New,
            (None, None, Some(_)) if !work.to_copy.is_empty() => MailboxDisposition::New,
            (None, ..) => MailboxDisposition::Known,
        };
        let report = report(&mailbox, state, &work, view.map(|view| &**view), &status);
        Ok(Some(MailboxTask {
            mailbox,
            is_view,
            is_new_arrival: false,
            local: pair.local,
            sync_state,
            previous,
            renamed_from: pair.renamed_from.clone(),
            status,
            work,
            report,
        }))
    }

    fn plan_vanished(&self, sync_state: &SyncState, snapshot: &Snapshot) -> VanishedMailbox {
        let mut sync_state = sync_state.clone();
        sync_state.decode_messages();
        let found = snapshot.by_id(sync_state.head.here);
        let view = found.and_then(|(_, entry)| entry.view.as_ref());
        let messages: Vec<MessageView> = view.map_or_else(Vec::new, |view| view.iter().collect());
        let here = messages::LocalMessages { messages: &messages, same_numbers: false };
        let work = messages::plan_messages(self.job.mode, &SourceListing::default(), &sync_state, None, here);

        let name = found.map(|(name, _)| name.clone());
        // Keep a mailbox that the user renamed locally.
        let is_theirs =
            name.as_ref().is_some_and(|name| name.as_str() == sync_state.head.path && !name.is_inbox());
        let removals = work.removals();
        let is_removed = is_theirs && removals as usize == messages.len();
        VanishedMailbox { name, sync_state: Some(sync_state), work, removals, is_removed }
    }

    pub(super) fn subscriptions(
        &self,
        survey: &SourceSurvey,
        remembered: &SourceState,
        snapshot: &Snapshot,
    ) -> SubscriptionPlan {
        // A run that covers only some mailboxes leaves subscriptions unchanged.
        let is_whole = self.job.only.is_empty() && self.job.skipped.is_empty();
        let mut at_source = match &survey.subscriptions {
            Some(at_source) if is_whole => at_source.clone(),
            Some(_) | None => {
                let at_source = remembered.subscriptions.clone().unwrap_or_default();
                return SubscriptionPlan { at_source, ..SubscriptionPlan::default() };
            }
        };

        let mailboxes = || survey.mailboxes.iter().chain(survey.refused.iter().map(|(mailbox, _)| mailbox));
        if let Some(shared) = self.shared.as_ref().filter(|shared| {
            mailboxes().all(|mailbox| mailbox.name != **shared && !mailbox.name.is_below(shared))
        }) {
            // Skip subscriptions to other users' shared mailboxes, which may not exist locally.
            at_source.retain(|path| MailboxName::new(path).is_ok_and(|name| !name.is_below(shared)));
        }

        let names: BTreeMap<&str, &MailboxName> =
            mailboxes().map(|mailbox| (mailbox.path.as_str(), &mailbox.name)).collect();
        let name = |path: &String| {
            names.get(path.as_str()).map(|name| (*name).clone()).or_else(|| MailboxName::new(path).ok())
        };
        let named = |paths: &BTreeSet<String>| paths.iter().filter_map(name).collect::<BTreeSet<_>>();

        let now = named(&at_source);
        let here = &*snapshot.subscriptions;
        let before = match self.job.mode {
            DsyncMode::Sync => named(remembered.subscriptions.as_ref().unwrap_or(&BTreeSet::new())),
            DsyncMode::Mirror => here.clone(),
        };
        let on = match self.job.mode {
            DsyncMode::Sync => {
                now.difference(&before).filter(|name| !here.contains(*name)).cloned().collect()
            }
            DsyncMode::Mirror => now.difference(here).cloned().collect(),
        };
        let off = before.difference(&now).filter(|name| here.contains(*name)).cloned().collect();
        SubscriptionPlan { on, off, is_new: remembered.subscriptions.as_ref() != Some(&at_source), at_source }
    }
}

/// The selectable local mailboxes.
fn views(snapshot: &Snapshot) -> impl Iterator<Item = (&MailboxName, &Arc<MailboxView>)> {
    snapshot.mailboxes.iter().filter_map(|(name, entry)| Some((name, entry.view.as_ref()?)))
}

fn postponed(removals: u32, unread: &str) -> String {
    let kept = counted_as(
        removals,
        "message was not found there, and stays",
        "messages were not found there, and stay",
    );
    format!("{kept} here until {unread} can be read")
}

pub(super) fn report(
    mailbox: &SourceMailbox,
    state: MailboxDisposition,
    work: &MessagePlan,
    view: Option<&MailboxView>,
    status: &SourceStatus,
) -> MailboxReport {
    let here = view.map(|view| uids::LocalUidState {
        uid_validity: view.uid_validity.get(),
        uid_next: view.uid_next.get(),
        messages: view.len(),
    });
    let first = work.to_copy.first().map(|message| message.uid);
    let renumbered = first.and_then(|first| uids::renumber_reason(here, status, first));

    MailboxReport {
        name: mailbox.name.as_str().to_owned(),
        there: (mailbox.name.as_str() != mailbox.path).then(|| mailbox.path.clone()),
        state,
        messages: work.to_copy.len() as u32,
        bytes: work.to_copy.iter().filter_map(|message| message.facts).map(|facts| facts.size).sum(),
        flags: work.flag_changes(),
        removals: work.removals(),
        kept: work.kept,
        moved: 0,
        renumbered: 0,
        same_uids: renumbered.is_none(),
        because: renumbered.map(|why| why.to_string()),
        troubles: Vec::new(),
    }
}

impl VanishedMailbox {
    pub(super) fn report(&self) -> Option<MailboxReport> {
        let name = self.name.as_ref()?.as_str().to_owned();
        let removals = self.removals;
        let kept = self.work.kept;
        Some(MailboxReport {
            name,
            state: MailboxDisposition::Deleted,
            removals,
            kept,
            same_uids: true,
            ..MailboxReport::default()
        })
    }
}

impl SyncPlan {
    /// The number of local messages that the plan would remove.
    pub(super) fn removals(&self) -> u64 {
        let of_tasks = self.tasks.iter().map(|task| task.work.removals());
        of_tasks.chain(self.gone.iter().map(|gone| gone.removals)).map(u64::from).sum()
    }

    /// Leaves all removals to a later run, because mail that seems gone may be in `unread`, a part of the source that this run cannot read.
    pub(super) fn postpone_removals(&mut self, unread: &str) {
        for task in self.tasks.iter_mut().filter(|task| task.work.removals() > 0) {
            task.report.troubles.push(postponed(std::mem::take(&mut task.report.removals), unread));
            task.work.changes.retain(|change| change.removal().is_none());
            // The next run compares all messages again.
            task.status.modseq = None;
        }
        self.postpone_deletions(unread);
    }

    /// Leaves the deletion of whole mailboxes to a later run, because `unread` could not be read.
    fn postpone_deletions(&mut self, unread: &str) {
        let kept = self.gone.drain(..).filter_map(|gone| {
            let why = postponed(gone.removals, unread);
            Some(SkippedMailbox { path: gone.name?.as_str().to_owned(), why, is_error: true })
        });
        self.left_out.extend(kept);
    }

    pub(super) fn report(&self) -> Report {
        let mut report = Report { unchanged: self.unchanged, ..Report::default() };
        for task in &self.tasks {
            report.add(task.report.clone());
        }
        self.report_rest(&mut report);
        report
    }

    /// Adds vanished mailboxes, skipped mailboxes and subscription changes to the report.
    pub(super) fn report_rest(&self, report: &mut Report) {
        report.elsewhere = self.elsewhere;
        for gone in self.gone.iter().filter_map(VanishedMailbox::report) {
            report.add(gone);
        }

        for SkippedMailbox { path, why, is_error } in &self.left_out {
            let (because, problems) =
                if *is_error { (None, vec![why.clone()]) } else { (Some(why.clone()), vec![]) };
            let name = path.clone();
            report.add(MailboxReport {
                name,
                because,
                troubles: problems,
                state: MailboxDisposition::LeftOut,
                ..MailboxReport::default()
            });
        }

        let text = |names: &[MailboxName]| names.iter().map(|name| name.as_str().to_owned()).collect();
        report.subscribed = text(&self.subscriptions.on);
        report.unsubscribed = text(&self.subscriptions.off);
    }
}
