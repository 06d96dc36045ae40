//! One node's share of `roost backup create -A`: finds the changed accounts, saves them, and writes the run file.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Arc;

use async_trait::async_trait;
use auth::ListedUser;
use backup::{AccountKey, IfMissing, Repository};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::user::account_id;
use serde::{Deserialize, Serialize};

use super::create::{Attempt, BackUpAccount, Created, attempt, coverage_error, saver};
use super::known_marks::KnownMarks;
use super::shares::{Buckets, Share};
use super::{ACCOUNTS_AT_ONCE, Failure, OutageGuard};
use crate::admin::{AdminContext, AdminError, SiteOperation};
use crate::services::backup::save::{AccountSaver, Coverage};
use crate::time;

/// Progress is reported after this many accounts.
const MARKS_PER_STEP: usize = 128;
const MARKS_AT_ONCE: usize = 4;

#[derive(Serialize)]
pub struct BackUpShare {
    pub buckets: Buckets,
    pub force: bool,
}

#[derive(Default, Serialize, Deserialize)]
pub struct NodeRuns {
    pub(super) created: Created,
    /// The time of each node's run file.
    pub(super) written_us: BTreeMap<String, u64>,
}

impl AddAssign for NodeRuns {
    fn add_assign(&mut self, other: Self) {
        self.created += other.created;
        self.written_us.extend(other.written_us);
    }
}

#[async_trait]
impl SiteOperation for BackUpShare {
    type Reply = Share<NodeRuns>;
    const COMMAND: &str = "backup create --all";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let services = &context.running.services;
        let backups = &services.backups;
        let _running = backups.running.lock().await;
        let repository = backups.open_for_writing(IfMissing::Fail).await?;
        services.complete_catalog().await.map_err(AdminError::try_again)?;

        let node = context.running.config.node.id;
        let known = backups
            .with(&repository, move |repository| KnownMarks::load(repository, node, time::unix_us()))
            .await?;
        let saver = saver(context, repository, self.force);
        let mut run = NodeRun { context, saver: &saver, known, share: Share::default() };

        let mut listing = context.listing("", None).await;
        run.share.report.failures.extend(listing.failure.map(Failure::general));
        listing.users.retain(|listed| self.buckets.contains(account_id(&listed.account)));
        listing.users.sort_by(|one, other| one.account.cmp(&other.account));
        listing.users.dedup_by(|one, other| one.account == other.account);

        let changed = run.find_changed(&listing.users).await?;
        let saved = run.save_all(changed).await;
        let written = run.write_file().await;
        saved.and(written)
    }
}

struct NodeRun<'a> {
    context: &'a AdminContext,
    saver: &'a AccountSaver,
    known: KnownMarks,
    share: Share<NodeRuns>,
}

impl NodeRun<'_> {
    async fn find_changed(&mut self, users: &[ListedUser]) -> Result<Vec<ListedUser>, AdminError> {
        let services = &self.context.running.services;
        let mut changed = Vec::new();
        let mut done = 0;
        for some in users.chunks(MARKS_PER_STEP) {
            let mut saved = Vec::new();
            for listed in some {
                let id = account_id(&listed.account);
                match self.context.existing(id) {
                    Some(entry)
                        if self.known.has_row(AccountKey::of(&entry))
                            && !services.router.is_moving_or_remote(id) =>
                    {
                        saved.push((listed.clone(), entry));
                    }
                    Some(_) | None => changed.push(listed.clone()),
                }
            }

            let marks = &self.saver.marks;
            let read =
                |(listed, entry)| async move { (listed, AccountKey::of(&entry), marks.read(entry).await) };
            let marked: Vec<_> =
                futures::stream::iter(saved).map(read).buffered(MARKS_AT_ONCE).collect().await;
            for (listed, account, mark) in marked {
                if mark.is_ok_and(|mark| self.known.confirm(account, mark.hash)) {
                    self.share.report.done.created.unchanged += 1;
                } else {
                    changed.push(listed);
                }
            }

            done += some.len() as u64;
            self.context.progress(done, users.len() as u64, "accounts", "looking for changes").await?;
        }
        Ok(changed)
    }

    async fn save_all(&mut self, users: Vec<ListedUser>) -> Result<(), AdminError> {
        let Self { context, saver, .. } = *self;
        let total = users.len() as u64;
        let mut waiting = users.into_iter().map(|listed| async move {
            let attempt = attempt_listed(context, saver, &listed).await;
            (listed, attempt)
        });
        let mut attempts = FuturesUnordered::new();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);

        let mut outage = OutageGuard::default();
        let mut done = 0;
        loop {
            let at_once = saves_at_once(cores, context.running.services.sessions.total());
            attempts.extend(waiting.by_ref().take(at_once.saturating_sub(attempts.len())));
            let Some((listed, attempt)) = attempts.next().await else { return Ok(()) };

            outage.note(attempt.as_ref().err())?;
            self.record(&listed, attempt);
            done += 1;
            context.progress(done, total, "accounts", "saving").await?;
        }
    }

    fn record(&mut self, listed: &ListedUser, attempt: Result<Attempt, AdminError>) {
        let failure = |error| Failure::of_user(account_id(&listed.account), listed.user.as_str(), error);
        let Share { report, postponed } = &mut self.share;
        match attempt {
            Ok(Attempt::NoAccount) => {}
            Ok(Attempt::Forwarded(created)) => report.done.created += created,
            Ok(Attempt::Postponed(error)) => postponed.push(failure(error)),
            Ok(Attempt::Saved(saved)) => {
                let lack = coverage_error(&saved.coverage).map(failure);
                let mut hash = None;
                match saved.coverage {
                    Coverage::Whole { mark } => hash = Some(mark),
                    Coverage::Arriving(_) => postponed.extend(lack),
                    Coverage::Partial { .. } => report.failures.extend(lack),
                }
                self.known.record(saved.account, saved.saved.summary.id, hash);
                report.done.created += Created::of(&saved);
            }
            Err(error) => report.failures.push(failure(error)),
        }
    }

    async fn write_file(self) -> Result<Share<NodeRuns>, AdminError> {
        let Self { context, saver, known, mut share } = self;
        let services = &context.running.services;
        services.lifecycle.refresh_catalog().await.map_err(AdminError::try_again)?;

        let directory = Arc::clone(&services.directory);
        let time_us = time::unix_us();
        let write = move |repository: &Repository| {
            let catalog = &directory.catalog;
            // Logins wait for the catalog's lock, so it is not held while the destination is written.
            let entries = (0..=u8::MAX).flat_map(|shard| catalog.read().shard(shard).collect::<Vec<_>>());
            repository.write_run(&known.into_run(catalog, time_us), entries)
        };
        services.backups.with(&saver.repository, write).await?;

        share.report.done.written_us.insert(context.running.config.node.id.to_string(), time_us);
        Ok(share)
    }
}

async fn attempt_listed(
    context: &AdminContext,
    saver: &AccountSaver,
    listed: &ListedUser,
) -> Result<Attempt, AdminError> {
    let Some(found) = context.find_listed(listed).await? else { return Ok(Attempt::NoAccount) };
    found.has_user.map_err(AdminError::try_again)?;
    let user = found.record;
    if user.account == listed.account {
        return attempt(context, saver, &user).await;
    }

    // The name is an alias. Its account is listed by itself, unless it has never been opened.
    if context.existing(account_id(&user.account)).is_some() || !context.has_account(&user).await? {
        return Ok(Attempt::NoAccount);
    }
    let force = saver.if_diverged == backup::IfDiverged::Save;
    context.at_owner(&user.into(), &BackUpAccount { force }).await.map(Attempt::Forwarded)
}

/// A low priority does not keep a backup from delaying clients, so it leaves them half of the cores.
fn saves_at_once(cores: usize, sessions: usize) -> usize {
    if sessions == 0 { ACCOUNTS_AT_ONCE } else { (cores / 2).clamp(1, ACCOUNTS_AT_ONCE) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_clients_saves_on_at_most_half_of_its_cores() {
        assert_eq!([1, 2, 4, 32].map(|cores| saves_at_once(cores, 1)), [1, 1, 2, 4]);
        assert_eq!(saves_at_once(2, 0), 4);
    }
}
