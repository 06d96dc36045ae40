//! Looking at both sides: what there is to do, and nothing done yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use account::door::Reply;
use account::import::{Import, Outcome};
use account::{MailboxView, MessageView, Refused, Request, Snapshot};
use dsync::brain::messages::{self, Work};
use dsync::brain::{Mode, numbers, pairs};
use dsync::memory::{Memory, Remembered};
use dsync::report::{MailboxReport, Report, State};
use dsync::source::{Listing, Mailbox, Status};
use model::{MailboxId, MailboxName};

use super::server::{LeftOut, Survey, is_view};
use super::{Run, Trouble};
use crate::cli::wildcard;

/// What there is to do.
pub(super) struct Looked {
    pub(super) remembered: Remembered,
    pub(super) tasks: Vec<Task>,
    pub(super) gone: Vec<Gone>,
    /// Mailboxes there in which nothing can have changed.
    pub(super) unchanged: u32,
    pub(super) left_out: Vec<LeftOut>,
    pub(super) subscriptions: Subscriptions,
    /// Messages here that would be removed, ...
    pub(super) removals: u64,
    /// ... of so many.
    pub(super) messages: u64,
}

/// One mailbox there with something to do.
pub(super) struct Task {
    pub(super) mailbox: Mailbox,
    pub(super) here: Option<MailboxId>,
    /// `None`: it was never seen before.
    pub(super) memory: Option<Memory>,
    /// Under another UIDVALIDITY: to be forgotten.
    pub(super) former: Option<Memory>,
    pub(super) renamed_from: Option<MailboxName>,
    pub(super) status: Status,
    pub(super) work: Work,
    pub(super) report: MailboxReport,
}

/// A mailbox here that is no longer there.
pub(super) struct Gone {
    pub(super) name: Option<MailboxName>,
    pub(super) memory: Option<Memory>,
    pub(super) work: Work,
    /// Messages that go.
    pub(super) removals: u32,
    /// Nothing else is in it, so that it goes, too.
    pub(super) is_removed: bool,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    pub(super) on: Vec<MailboxName>,
    pub(super) off: Vec<MailboxName>,
    pub(super) there: BTreeSet<String>,
    pub(super) is_new: bool,
}

impl Run<'_> {
    pub(super) async fn import(&self, import: Import) -> Result<(Outcome, Arc<Snapshot>), Trouble> {
        let done = self.account.ask(Request::Import(import)).await?;
        let Reply::Imported(outcome) = done.reply else {
            return Err(Refused::Unavailable("the account answered another question".into()).into());
        };
        Ok((outcome, done.snapshot))
    }

    pub(super) async fn look(&mut self) -> Result<Looked, Trouble> {
        let Survey { mut mailboxes, mut subscriptions, mut left_out } = self.source.survey().await?;
        if let Some(shared) = self.shared.as_ref().filter(|shared| {
            mailboxes.iter().all(|mailbox| mailbox.name != **shared && !mailbox.name.is_below(shared))
        }) {
            // What others shared with him there is not his, and need not be here.
            subscriptions.retain(|path| MailboxName::new(path).is_ok_and(|name| !name.is_below(shared)));
        }
        let is_wanted = |path: &str| self.is_wanted(path);
        mailboxes.retain(|mailbox| is_wanted(&mailbox.path));
        left_out.retain(|left_out| is_wanted(&left_out.path));
        if self.job.only.is_empty() {
            let views = mailboxes.extract_if(.., |mailbox| is_view(mailbox.special_use));
            let why = "it shows messages of other mailboxes; bring it by name with --mailbox";
            left_out.extend(views.map(|mailbox| LeftOut {
                path: mailbox.path,
                why: why.to_owned(),
                is_trouble: false,
            }));
        }
        let prefix = Remembered::prefix(&self.job.label);
        let (Outcome::Recalled(notes), snapshot) = self.import(Import::Recall { prefix }).await? else {
            return Err(Refused::Unavailable("the account remembers nothing".into()).into());
        };
        let remembered = Remembered::read(&self.job.label, notes);
        let mut memories = remembered.mailboxes.clone();
        // What is left out is as it was.
        memories.retain(|memory| {
            let path = &memory.head.path;
            self.is_wanted(path) && left_out.iter().all(|left_out| left_out.path != *path)
        });
        let here = views(&snapshot).map(|(name, view)| (name.clone(), view.id)).collect();
        let holds_every_name = self.account.reader().is_some_and(|reader| reader.holds_every_name());
        dsync::names::adapt(&mut mailboxes, &here, holds_every_name);
        let pairs::Pairs { pairs, gone } = pairs::pair(&mailboxes, &memories, &here);
        let mut looked = Looked {
            subscriptions: self.subscriptions(&mailboxes, subscriptions, &remembered, &snapshot),
            remembered,
            tasks: Vec::new(),
            gone: Vec::new(),
            unchanged: 0,
            left_out,
            removals: 0,
            messages: snapshot.messages,
        };
        let paired: BTreeSet<MailboxId> = pairs.iter().filter_map(|pair| pair.here).collect();
        for pair in pairs {
            let Some(mailbox) = mailboxes.get(pair.source) else { continue };
            match self.look_at(mailbox, &pair, &memories, &snapshot, &looked.remembered).await {
                Ok(Some(task)) => looked.tasks.push(task),
                Ok(None) => looked.unchanged += 1,
                Err(Trouble::Mailbox(why)) => {
                    looked.left_out.push(LeftOut { path: mailbox.path.clone(), why, is_trouble: true });
                }
                Err(trouble) => return Err(trouble),
            }
        }
        let mut gone: Vec<Gone> = gone
            .into_iter()
            .filter_map(|place| memories.get(place))
            .map(|memory| self.gone(memory, &snapshot))
            .collect();
        if self.job.mode == Mode::Mirror {
            let known: BTreeSet<_> = gone.iter().filter_map(|gone| gone.name.clone()).collect();
            let strangers = views(&snapshot).filter(|(name, view)| {
                !paired.contains(&view.id)
                    && !known.contains(name)
                    && self.is_wanted(name.as_str())
                    && !name.is_inbox()
            });
            gone.extend(strangers.map(|(name, view)| Gone {
                name: Some(name.clone()),
                memory: None,
                work: Work::default(),
                removals: view.len(),
                is_removed: true,
            }));
        }
        looked.gone = gone;
        let of_tasks = looked.tasks.iter().map(|task| u64::from(task.work.removals()));
        let of_gone = looked.gone.iter().map(|gone| u64::from(gone.removals));
        looked.removals = of_tasks.chain(of_gone).sum();
        Ok(looked)
    }

    fn is_wanted(&self, path: &str) -> bool {
        let matches = |patterns: &[String]| patterns.iter().any(|pattern| wildcard::matches(pattern, path));
        (self.job.only.is_empty() || matches(&self.job.only)) && !matches(&self.job.skipped)
    }

    /// `None`: there is nothing to do.
    async fn look_at(
        &mut self,
        mailbox: &Mailbox,
        pair: &pairs::Pair,
        memories: &[Memory],
        snapshot: &Snapshot,
        remembered: &Remembered,
    ) -> Result<Option<Task>, Trouble> {
        let open = |place: Option<usize>| {
            let mut memory = place.and_then(|place| memories.get(place)).cloned();
            memory.iter_mut().for_each(Memory::open);
            memory
        };
        let whole = self.job.mode == Mode::Mirror;
        let known = pair.memory.and_then(|place| memories.get(place));
        let is_same = known.is_some_and(|memory| {
            memory.head.path == mailbox.path && self.source.is_settled(mailbox, memory)
        });
        if is_same && !whole {
            return Ok(None);
        }
        let (memory, former) = (open(pair.memory), open(pair.former));
        let nowhere = MailboxId::from_bytes([0; MailboxId::BYTES]);
        let new =
            || remembered.begin(&mailbox.path, mailbox.status.uid_validity, pair.here.unwrap_or(nowhere));
        let compared = memory.clone().unwrap_or_else(new);
        let (listing, status) = loop {
            match self.source.listing(mailbox, &compared, whole).await {
                Ok(listed) => break listed,
                Err(trouble) => self.wait_after(trouble).await?,
            }
        };
        self.failures = 0;
        let view = pair.here.and_then(|id| snapshot.by_id(id)).and_then(|(_, entry)| entry.view.as_ref());
        let messages: Vec<MessageView> = view.map_or_else(Vec::new, |view| view.iter().collect());
        let same_numbers = view.is_some_and(|view| view.uid_validity.get() == status.uid_validity);
        let here = messages::Here { messages: &messages, same_numbers };
        let work = messages::work(self.job.mode, &listing, &compared, former.as_ref(), here);
        let state = match (&pair.renamed_from, view, &memory) {
            (Some(old), ..) => State::RenamedFrom(old.as_str().to_owned()),
            (None, None, None) => State::New,
            (None, None, Some(_)) if !work.bring.is_empty() => State::New,
            (None, ..) => State::Known,
        };
        let report = report(mailbox, state, &work, view.map(|view| &**view), &status);
        Ok(Some(Task {
            mailbox: mailbox.clone(),
            here: pair.here,
            memory,
            former,
            renamed_from: pair.renamed_from.clone(),
            status,
            work,
            report,
        }))
    }

    fn gone(&self, memory: &Memory, snapshot: &Snapshot) -> Gone {
        let mut memory = memory.clone();
        memory.open();
        let found = snapshot.by_id(memory.head.here);
        let view = found.and_then(|(_, entry)| entry.view.as_ref());
        let messages: Vec<MessageView> = view.map_or_else(Vec::new, |view| view.iter().collect());
        let here = messages::Here { messages: &messages, same_numbers: false };
        let work = messages::work(self.job.mode, &Listing::default(), &memory, None, here);
        let name = found.map(|(name, _)| name.clone());
        // One that was renamed here is the user's.
        let is_theirs =
            name.as_ref().is_some_and(|name| name.as_str() == memory.head.path && !name.is_inbox());
        let removals = work.removals();
        let is_removed = is_theirs && removals as usize == messages.len();
        Gone { name, memory: Some(memory), work, removals, is_removed }
    }

    fn subscriptions(
        &self,
        mailboxes: &[Mailbox],
        there: BTreeSet<String>,
        remembered: &Remembered,
        snapshot: &Snapshot,
    ) -> Subscriptions {
        if !self.job.only.is_empty() || !self.job.skipped.is_empty() {
            // Some names say nothing of the others.
            let there = remembered.subscriptions.clone().unwrap_or_default();
            return Subscriptions { there, ..Subscriptions::default() };
        }
        let names: BTreeMap<&str, &MailboxName> =
            mailboxes.iter().map(|mailbox| (mailbox.path.as_str(), &mailbox.name)).collect();
        let name = |path: &String| {
            names.get(path.as_str()).map(|name| (*name).clone()).or_else(|| MailboxName::new(path).ok())
        };
        let named = |paths: &BTreeSet<String>| paths.iter().filter_map(name).collect::<BTreeSet<_>>();
        let (now, here) = (named(&there), &*snapshot.subscriptions);
        let before = match self.job.mode {
            Mode::Sync => named(remembered.subscriptions.as_ref().unwrap_or(&BTreeSet::new())),
            Mode::Mirror => here.clone(),
        };
        let on = match self.job.mode {
            Mode::Sync => now.difference(&before).filter(|name| !here.contains(*name)).cloned().collect(),
            Mode::Mirror => now.difference(here).cloned().collect(),
        };
        let off = before.difference(&now).filter(|name| here.contains(*name)).cloned().collect();
        Subscriptions { on, off, is_new: remembered.subscriptions.as_ref() != Some(&there), there }
    }
}

/// Mailboxes that exist.
fn views(snapshot: &Snapshot) -> impl Iterator<Item = (&MailboxName, &Arc<MailboxView>)> {
    snapshot.mailboxes.iter().filter_map(|(name, entry)| Some((name, entry.view.as_ref()?)))
}

fn report(
    mailbox: &Mailbox,
    state: State,
    work: &Work,
    view: Option<&MailboxView>,
    status: &Status,
) -> MailboxReport {
    let here = view.map(|view| numbers::Here {
        uid_validity: view.uid_validity.get(),
        uid_next: view.uid_next.get(),
        messages: view.len(),
    });
    let first = work.bring.first().map(|message| message.uid);
    let renumbered = first.and_then(|first| numbers::renumbered(here, status, first));
    MailboxReport {
        name: mailbox.name.as_str().to_owned(),
        there: (mailbox.name.as_str() != mailbox.path).then(|| mailbox.path.clone()),
        state,
        messages: work.bring.len() as u32,
        bytes: work.bring.iter().filter_map(|message| message.facts).map(|facts| facts.size).sum(),
        flags: work.flagged(),
        removals: work.removals(),
        kept: work.kept,
        moved: 0,
        renumbered: 0,
        same_uids: renumbered.is_none(),
        because: renumbered.map(|why| why.to_string()),
        troubles: Vec::new(),
    }
}

impl Gone {
    pub(super) fn report(&self) -> Option<MailboxReport> {
        let name = self.name.as_ref()?.as_str().to_owned();
        let (removals, kept) = (self.removals, self.work.kept);
        Some(MailboxReport {
            name,
            state: State::Deleted,
            removals,
            kept,
            same_uids: true,
            ..MailboxReport::default()
        })
    }
}

impl Looked {
    pub(super) fn report(&self) -> Report {
        let mut report = Report { unchanged: self.unchanged, ..Report::default() };
        self.tasks.iter().for_each(|task| report.add(task.report.clone()));
        self.report_rest(&mut report);
        report
    }

    /// All that is not about mailboxes there.
    pub(super) fn report_rest(&self, report: &mut Report) {
        self.gone.iter().filter_map(Gone::report).for_each(|gone| report.add(gone));
        for LeftOut { path, why, is_trouble } in &self.left_out {
            let (because, troubles) =
                if *is_trouble { (None, vec![why.clone()]) } else { (Some(why.clone()), vec![]) };
            let name = path.clone();
            report.add(MailboxReport {
                name,
                because,
                troubles,
                state: State::LeftOut,
                ..MailboxReport::default()
            });
        }
        let text = |names: &[MailboxName]| names.iter().map(|name| name.as_str().to_owned()).collect();
        report.subscribed = text(&self.subscriptions.on);
        report.unsubscribed = text(&self.subscriptions.off);
    }
}
