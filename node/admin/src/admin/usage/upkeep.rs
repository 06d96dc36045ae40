//! The jobs that share the index of usage between the nodes, and keep the sums of quota groups right.
//!
//! Invariant: while no account is in a quota group, no account is opened or looked up for the index.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use catalog::Entry;
use jobs::{Job, Next, Trigger};
use model::AccountId;

use super::count::{self, is_present};
use crate::admin::{AdminContext, AdminError};
use crate::context::NodeContext;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// How late another node learns of a change in a group, at most twice over.
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(2);
/// For all other changes. It only bounds the accounts that are counted again after a crash.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The users whose groups are looked up in one step.
const LOOKUPS_PER_STEP: usize = 200;
/// The pause between two rounds of lookups grows with the accounts, so that their load on the user database does not.
const PAUSE_PER_ACCOUNT: Duration = Duration::from_millis(100);
const PAUSE_MIN: Duration = Duration::from_secs(30);

pub struct ExchangeUsage {
    node: Arc<NodeContext>,
    saved: Instant,
}

impl ExchangeUsage {
    pub fn new(node: Arc<NodeContext>) -> Self {
        Self { node, saved: time::now() }
    }
}

#[async_trait]
impl Job for ExchangeUsage {
    fn name(&self) -> String {
        "write and read the index of usage".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(EXCHANGE_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        let services = &self.node.services;
        let ledger = Arc::clone(&services.directory.usage);
        let is_shared = self.node.locking.nodes().len() > 1;
        let is_due = self.saved.elapsed() >= SAVE_INTERVAL || (is_shared && ledger.has_news_of_groups());
        if !is_due && !is_shared {
            return Ok(Next::OnTrigger);
        }

        if is_due {
            self.saved = time::now();
        }
        let exchange = move || {
            if is_shared {
                ledger.store.refresh_if_changed(time::now)?;
            }
            if is_due { ledger.save().and_then(|()| ledger.compact()) } else { Ok(()) }
        };

        // The verdict reports a volume that fails, and the changes wait in memory.
        if let Ok(Err(error)) = services.threads.run(Whose::Node, IoClass::Site, exchange).await {
            tracing::debug!(%error, "cannot exchange the index of usage; will retry");
        }
        Ok(Next::OnTrigger)
    }
}

/// Corrects the entries of this node's closed accounts: after a crash or a takeover, and when users change their group.
pub struct CountGroups {
    context: AdminContext,
    /// The version of ownership for which the outdated entries were counted.
    counted_for: Option<u64>,
    failed: Option<Instant>,
    round: Round,
}

enum Round {
    /// The last user who was looked up, and the news that began the round.
    After(String, News),
    Ended(Instant, News),
}

/// A change in these can mean that closed accounts have another group.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct News {
    groups: u64,
    names: u64,
}

impl CountGroups {
    pub fn new(node: Arc<NodeContext>) -> Self {
        let round = Round::Ended(time::now(), News::default());
        Self { context: AdminContext::in_process(node), counted_for: None, failed: None, round }
    }

    fn is_own(&self, account: AccountId) -> bool {
        !self.context.running.services.router.is_moving_or_remote(account)
    }

    async fn count_members(&mut self) {
        let services = &self.context.running.services;
        let version = Some(services.router.current_version());
        if self.counted_for == version && self.failed.is_none_or(|failed| failed.elapsed() < RETRY_INTERVAL) {
            return;
        }

        let directory = &services.directory;
        let members = |usage: &catalog::Usage| usage.group.as_ref().map(|_| usage.account);
        let members: Vec<AccountId> = directory.usage.store.read().iter().filter_map(members).collect();

        let mut entries = Vec::new();
        for account in members.into_iter().filter(|account| self.is_own(*account)) {
            match directory.catalog.read().get(account) {
                Some(entry) if is_present(&entry) => entries.push(entry),
                // The node that carried the deletion out may have crashed.
                Some(entry) => directory.usage.clear(account, entry.applied),
                None => {}
            }
        }

        let (_, failure) = count::all(&self.context, &entries).await;
        self.counted_for = version;
        self.failed = failure.map(|error| {
            tracing::info!(%error, "cannot count all accounts of the quota groups; will retry");
            time::now()
        });
    }

    async fn look_up_members(&mut self) {
        let directory = &self.context.running.services.directory;
        let (groups, accounts) = {
            let table = directory.usage.store.read();
            (table.groups_seen(), table.iter().len())
        };
        let news = News { groups, names: directory.catalog.read().names_version() };
        let pause = PAUSE_PER_ACCOUNT.saturating_mul(accounts.try_into().unwrap_or(u32::MAX)).max(PAUSE_MIN);

        let (after, began_with) = match &self.round {
            Round::After(user, began_with) => (user.as_str(), *began_with),
            Round::Ended(at, known) if *known != news || at.elapsed() >= pause => ("", news),
            Round::Ended(..) => return,
        };
        let entries: Vec<Entry> =
            directory.catalog.read().accounts_after(after).take(LOOKUPS_PER_STEP).collect();

        for entry in entries.iter().filter(|entry| is_present(entry) && self.is_own(entry.record.id())) {
            if let Err(error) = self.look_up(entry).await {
                tracing::debug!(user = entry.user().as_str(), %error, "cannot find the quota group; will retry");
            }
        }
        self.round = match entries.get(LOOKUPS_PER_STEP - 1) {
            Some(last) => Round::After(last.user().to_string(), began_with),
            None => Round::Ended(time::now(), began_with),
        };
    }

    async fn look_up(&self, entry: &Entry) -> Result<(), AdminError> {
        let ledger = &self.context.running.services.directory.usage;
        let id = entry.record.id();
        let group = count::group_of(&self.context, entry).await?;
        let usage = ledger.get(id);

        if group.is_some() && count::is_outdated(&self.context, entry, usage.as_ref()).await {
            count::recount(&self.context, entry).await?;
        } else if usage.is_some() {
            ledger.set_group(id, group.as_ref());
        }
        Ok(())
    }
}

#[async_trait]
impl Job for CountGroups {
    fn name(&self) -> String {
        "count the accounts of quota groups".into()
    }

    fn trigger(&self) -> Trigger {
        Trigger::every(EXCHANGE_INTERVAL)
    }

    async fn step(&mut self) -> anyhow::Result<Next> {
        if self.context.running.services.directory.usage.store.read().has_groups() {
            self.count_members().await;
            self.look_up_members().await;
        }
        Ok(Next::OnTrigger)
    }
}
