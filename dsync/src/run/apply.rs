//! Applies a sync plan to the account in batches.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use account::api::import::{ImportChanges, ImportedMessage, SourceUids};
use account::{Change, Refused};
use model::{MailboxId, Uid, UidValidity};

use super::plan::{MailboxTask, SyncPlan, VanishedMailbox};
use super::{SyncError, SyncRun};
use crate::brain::messages::MessageChange;
use crate::imap::is_temporary;
use crate::listing::SourceMessage;
use crate::report::{MailboxDisposition, MailboxReport, Report};
use crate::source::spool::FetchedMessage;
use crate::sync_state::{SourceState, SyncState, SyncedMessage};
use crate::{DsyncMode, time};

/// Maximum number of messages fetched in one batch.
const BATCH_MESSAGES_MAX: usize = 100;
/// A batch ends once it reaches this size.
const BATCH_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of changes to existing messages in one batch.
const BATCH_CHANGES_MAX: usize = 1000;
/// A message is skipped after fetching it has broken the connection this many times.
const DISCONNECTS_MAX: u32 = 3;
/// Maximum consecutive retries of a temporarily refused fetch. Some servers always refuse a damaged message
/// that way.
const REFUSALS_MAX: u32 = 4;

/// How long to wait for a peer site to report on a new account. The account is offered at once, so a running
/// peer answers in time.
const PEER_WAIT: Duration = Duration::from_secs(15);
const PEER_POLL: Duration = Duration::from_millis(50);

/// Work on a mailbox that is left for a later run.
#[derive(Default)]
struct UnfinishedWork {
    /// UIDs of messages that the source did not return.
    unread: Vec<u32>,
    /// The first UID that was not fetched because the mailbox became unreadable.
    rest: Option<u32>,
    /// True if the next run must compare the mailbox again, for example after a concurrent local change.
    is_incomplete: bool,
}

impl SyncRun<'_> {
    pub(super) async fn apply(&mut self, mut planned: SyncPlan) -> Result<Report, SyncError> {
        let total = planned.tasks.iter().map(|task| task.work.to_copy.len() as u64).sum();
        self.progress.send_modify(|progress| progress.total = total);

        let mut report = Report { unchanged: planned.unchanged, ..Report::default() };
        planned.tasks.reverse();
        while let Some(task) = planned.tasks.pop() {
            let is_view = task.is_view;
            let done = self.apply_mailbox(task, &planned.remembered).await?;
            if is_view && !done.troubles.is_empty() {
                planned.postpone_removals(&done.name);
            }
            report.add(done);
        }

        // Delete children before their parents.
        planned.gone.sort_by(|a, b| b.name.cmp(&a.name));
        for gone in &mut planned.gone {
            self.remove_mailbox(gone).await?;
        }

        let subscriptions = &planned.subscriptions;
        for (names, on) in [(&subscriptions.on, true), (&subscriptions.off, false)] {
            for name in names {
                self.account.change(Change::Subscribe { name: name.clone(), on }).await?;
            }
        }
        if subscriptions.is_new {
            let notes = vec![planned.remembered.subscriptions_entry(&subscriptions.at_source)];
            self.import_changes(ImportChanges { notes, ..ImportChanges::default() }).await?;
        }

        planned.report_rest(&mut report);
        Ok(report)
    }

    /// Syncs one mailbox. If the account rejects the mailbox, that is reported and the run continues.
    async fn apply_mailbox(
        &mut self,
        mut task: MailboxTask,
        remembered: &SourceState,
    ) -> Result<MailboxReport, SyncError> {
        self.progress.send_modify(|progress| progress.mailbox = task.mailbox.name.as_str().to_owned());
        let here = match self.prepare_mailbox(&task).await {
            Ok(here) => here,
            Err(SyncError::Account(
                why @ (Refused::BadName(_)
                | Refused::Limit { .. }
                | Refused::CannotDo { .. }
                | Refused::MailboxExists(_)),
            )) => {
                let problems = vec![why.to_string()];
                return Ok(MailboxReport {
                    messages: 0,
                    bytes: 0,
                    state: MailboxDisposition::LeftOut,
                    troubles: problems,
                    ..task.report
                });
            }
            Err(error) => return Err(error),
        };

        let new = || remembered.new_mailbox(&task.mailbox.path, task.status.uid_validity, here);
        let before = task.sync_state.as_ref().map(|sync_state| sync_state.head.clone());
        let mut sync_state = task.sync_state.take().unwrap_or_else(new);
        sync_state.head.here = here;
        sync_state.head.path.clone_from(&task.mailbox.path);

        let mut left = self.copy_messages(&mut task, &mut sync_state).await?;
        left.is_incomplete |= !left.unread.is_empty();
        // A message that was expunged at the source during the run is not an error.
        self.source.retain_present(&task.mailbox, &mut left.unread).await;
        left.is_incomplete |= self.apply_changes(&task.work.changes, &mut sync_state).await?;

        let last = task.work.to_copy.last().map_or(0, |message| message.uid.saturating_add(1));
        let next = last.max(task.status.uid_next).max(sync_state.head.next);
        sync_state.head.next = left.unread.iter().copied().chain(left.rest).min().unwrap_or(next);
        let is_complete = !left.is_incomplete;
        sync_state.head.settled = if is_complete { self.source.synced_modseq(&task.status) } else { None };

        let mut notes =
            if Some(&sync_state.head) == before.as_ref() { Vec::new() } else { sync_state.pending_entries() };
        notes.extend(task.previous.iter().flat_map(SyncState::removal_entries));
        if !notes.is_empty() {
            let numbers = if is_complete { numbers(task.status.uid_validity, next) } else { None };
            let uid_next = numbers.map(|numbers| (here, numbers));
            self.import_changes(ImportChanges { uid_next, notes, ..ImportChanges::default() }).await?;
        }

        task.report
            .troubles
            .extend(left.unread.iter().map(|uid| format!("UID {uid} cannot be read at the source")));
        Ok(task.report)
    }

    /// Returns the local mailbox. Creates it, renames it or gives it the source's UIDVALIDITY as needed.
    async fn prepare_mailbox(&self, task: &MailboxTask) -> Result<MailboxId, SyncError> {
        let current = |id: MailboxId| {
            let snapshot = self.account.snapshot()?;
            snapshot.by_id(id).map(|(name, _)| name.clone())
        };
        let name = task.local.and_then(current);
        if let Some(from) = &task.renamed_from
            && name.as_ref() == Some(from)
        {
            let to = task.mailbox.name.clone();
            self.account.change(Change::Rename { from: from.clone(), to }).await?;
        }

        if let Some(sync_state) = &task.sync_state
            && task.work.to_copy.is_empty()
        {
            // A mailbox that was deleted locally stays deleted while the source has no new mail for it.
            return Ok(task.local.unwrap_or(sync_state.head.here));
        }

        let name = task.local.and_then(current).unwrap_or_else(|| task.mailbox.name.clone());
        let last = task.work.to_copy.last().map_or(1, |message| message.uid.saturating_add(1));
        let numbers = if task.is_new_arrival {
            None
        } else {
            numbers(task.status.uid_validity, task.status.uid_next.max(last))
        };
        let special_use = task.mailbox.special_use;

        let until = time::now() + PEER_WAIT;
        loop {
            match self.account.import_mailbox(name.clone(), special_use, numbers).await? {
                Some(mailbox) => return Ok(mailbox),
                None if time::now() < until => tokio::time::sleep(PEER_POLL).await,
                None => {
                    let why = "no peer site has reported whether it has the account: see `roost replication \
                     status`";
                    return Err(Refused::Unavailable(why.into()).into());
                }
            }
        }
    }

    /// Fetches and imports the mailbox's new messages.
    async fn copy_messages(
        &mut self,
        task: &mut MailboxTask,
        sync_state: &mut SyncState,
    ) -> Result<UnfinishedWork, SyncError> {
        let mut left = UnfinishedWork::default();
        let mut waiting: VecDeque<SourceMessage> = task.work.to_copy.iter().cloned().collect();
        task.report.messages = 0;
        task.report.bytes = 0;

        let mut limit = BATCH_MESSAGES_MAX;
        let mut refusals = 0;
        while !waiting.is_empty() {
            let now: Vec<SourceMessage> = waiting.drain(..batch_len(waiting.iter(), limit)).collect();
            let uids =
                |messages: &[SourceMessage]| messages.iter().map(|message| message.uid).collect::<Vec<_>>();
            let ahead: Vec<_> =
                waiting.iter().take(batch_len(waiting.iter(), limit)).map(|message| message.uid).collect();

            let fetched = self.source.fetch(&task.mailbox, &uids(&now), &ahead, &self.spooling).await;
            let (arrived, refused) = match fetched {
                Ok(fetched) => fetched,
                Err(error @ (SyncError::Lost(_) | SyncError::Throttled(..))) => {
                    limit = (now.len() / 8).max(1);
                    if matches!(error, SyncError::Throttled(..)) || !self.should_skip(task, &now) {
                        requeue(&mut waiting, now);
                        self.back_off(error).await?;
                    } else {
                        self.source.disconnect();
                        left.unread.extend(uids(&now));
                    }
                    continue;
                }
                Err(SyncError::Mailbox(why)) => {
                    task.report.troubles.push(why);
                    left.is_incomplete = true;
                    left.rest = now.first().map(|message| message.uid);
                    return Ok(left);
                }
                Err(error) => return Err(error),
            };

            if !arrived.is_empty() {
                refusals = 0;
            } else if let Some(why) =
                refused.as_ref().filter(|why| is_temporary(why) && refusals < REFUSALS_MAX)
            {
                refusals += 1;
                requeue(&mut waiting, now);
                self.back_off(SyncError::Lost(why.clone())).await?;
                continue;
            }

            self.failures = 0;
            let received: HashSet<u32> = arrived.iter().map(|arrived| arrived.uid).collect();
            let (received, missing): (Vec<_>, Vec<_>) =
                now.into_iter().partition(|message| received.contains(&message.uid));
            self.store(task, sync_state, &received, arrived, &left).await?;
            self.progress.send_modify(|progress| progress.done += received.len() as u64);

            match refused {
                Some(_) if missing.len() == 1 && received.is_empty() => left.unread.extend(uids(&missing)),
                Some(_) => {
                    limit = 1;
                    requeue(&mut waiting, missing);
                }
                None => {
                    // Cyrus and Courier omit a message that they cannot open, and still say OK.
                    left.unread.extend(uids(&missing));
                    limit = BATCH_MESSAGES_MAX.min(limit * 8);
                }
            }
        }
        Ok(left)
    }

    /// Counts a lost connection against a single-message batch. Returns `true` once the message should be
    /// skipped.
    fn should_skip(&mut self, task: &MailboxTask, messages: &[SourceMessage]) -> bool {
        let [message] = messages else { return false };
        let times = self.fatal.entry((task.mailbox.path.clone(), message.uid)).or_default();
        *times += 1;
        *times >= DISCONNECTS_MAX
    }

    async fn store(
        &self,
        task: &mut MailboxTask,
        sync_state: &mut SyncState,
        messages: &[SourceMessage],
        arrived: Vec<FetchedMessage>,
        left: &UnfinishedWork,
    ) -> Result<(), SyncError> {
        let uid_validity = UidValidity::new(task.status.uid_validity);
        let mut imported = Vec::with_capacity(arrived.len());
        for arrived in arrived {
            let Some(message) = messages.iter().find(|message| message.uid == arrived.uid) else { continue };
            let date = message.facts.map(|facts| facts.internal_date).or(arrived.dates.internal);
            task.report.messages += 1;
            task.report.bytes += arrived.body.wire_size;
            imported.push(ImportedMessage {
                entry: sync_state.entry(arrived.uid),
                body: arrived.body,
                flags: message.flags.iter().collect(),
                internal_date: date.unwrap_or_else(time::unix_s),
                save_date: if task.is_new_arrival { None } else { arrived.dates.saved },
                number: uid_validity.zip(Uid::new(arrived.uid)),
                uidl: arrived.uidl,
                even_if_removed: self.job.mode == DsyncMode::Mirror,
            });

            sync_state
                .record(arrived.uid, Some(SyncedMessage { flags: message.flags.clone(), duplicate: None }));
            if left.unread.is_empty() {
                sync_state.head.next = sync_state.head.next.max(arrived.uid.saturating_add(1));
            }
        }
        if imported.is_empty() {
            return Ok(());
        }

        sync_state.head.settled = None;
        let mailbox = sync_state.head.here;
        let notes = self.notes_to_store(sync_state.pending_entries());
        let renumbered = self.account.import_messages(mailbox, imported, notes).await?;
        sync_state.mark_written();

        if renumbered > 0 {
            task.report.same_uids = false;
            let why = "their source UIDs are already used or skipped here";
            task.report.because.get_or_insert_with(|| why.to_owned());
        }
        Ok(())
    }

    /// Applies flag changes and removals. Returns `true` if some were skipped because the local messages
    /// changed after planning.
    async fn apply_changes(
        &self,
        changes: &[MessageChange],
        sync_state: &mut SyncState,
    ) -> Result<bool, SyncError> {
        let mut is_incomplete = false;
        for some in changes.chunks(BATCH_CHANGES_MAX) {
            let mut some: Vec<&MessageChange> = some.iter().collect();
            let before: Vec<_> =
                some.iter().map(|change| (change.uid, sync_state.get(change.uid).cloned())).collect();

            loop {
                for change in some.iter().filter(|change| change.uid > 0) {
                    sync_state.record(change.uid, change.known.clone());
                }
                let changes = ImportChanges {
                    flags: some.iter().filter_map(|change| change.flags()).collect(),
                    removals: some.iter().filter_map(|change| change.removal()).collect(),
                    uid_next: None,
                    notes: sync_state.pending_entries(),
                };
                let outdated = self.import_changes(changes).await?;
                if outdated.is_empty() {
                    break;
                }

                is_incomplete = true;
                let outdated: HashSet<_> = outdated.into_iter().collect();
                let is_outdated =
                    |change: &&MessageChange| change.target().is_some_and(|entry| outdated.contains(&entry));
                let undone: HashSet<u32> =
                    some.iter().copied().filter(is_outdated).map(|change| change.uid).collect();
                for (uid, known) in before.iter().filter(|(uid, _)| *uid > 0 && undone.contains(uid)) {
                    sync_state.record(*uid, known.clone());
                }
                some.retain(|change| !is_outdated(change));
            }
            sync_state.mark_written();
        }
        Ok(is_incomplete)
    }

    /// Applies the plan for a mailbox that the source does not have.
    async fn remove_mailbox(&self, gone: &mut VanishedMailbox) -> Result<(), SyncError> {
        let mut is_empty = true;
        if let Some(sync_state) = &mut gone.sync_state {
            self.apply_changes(&gone.work.changes, sync_state).await?;
            let snapshot = self.account.snapshot();
            let found = snapshot.as_ref().and_then(|snapshot| snapshot.by_id(sync_state.head.here));
            // Mail may have arrived since planning.
            is_empty = found.and_then(|(_, entry)| entry.view.as_ref()).is_none_or(|view| view.is_empty());
        }

        if gone.is_removed
            && is_empty
            && let Some(name) = gone.name.clone()
        {
            self.account.change(Change::Delete { name }).await?;
        }
        if let Some(sync_state) = &gone.sync_state {
            self.import_changes(ImportChanges {
                notes: sync_state.removal_entries(),
                ..ImportChanges::default()
            })
            .await?;
        }
        Ok(())
    }
}

fn numbers(uid_validity: u32, uid_next: u32) -> Option<SourceUids> {
    UidValidity::new(uid_validity).map(|uid_validity| SourceUids { uid_validity, uid_next })
}

/// Puts `messages` back at the front of the queue, in their order.
fn requeue(waiting: &mut VecDeque<SourceMessage>, messages: Vec<SourceMessage>) {
    for message in messages.into_iter().rev() {
        waiting.push_front(message);
    }
}

/// The number of leading messages that fit in one batch.
fn batch_len<'a>(messages: impl Iterator<Item = &'a SourceMessage>, limit: usize) -> usize {
    let mut bytes = 0;
    let fitting = messages.take(limit).take_while(|message| {
        let fits = bytes < BATCH_BYTES_MAX;
        bytes += message.facts.map_or(0, |facts| facts.size);
        fits
    });
    fitting.count()
}
