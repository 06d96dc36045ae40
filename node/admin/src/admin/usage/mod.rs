//! Sums up what the accounts of each domain or quota group use, from the site's index of usage.
//!
//! Invariant: an account is opened only if its entry in the index is missing or outdated.

mod count;
pub mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use catalog::{Amount, Entry, Membership};
use futures::{StreamExt as _, stream};
use model::rights::domain_of;
use model::user_pattern::ascii_domain;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::{AdminContext, AdminError, SiteOperation};
use crate::accounts::quota::ledger::membership_in;
use crate::context::NodeContext;
use crate::context::reach::Reach;
use crate::volume::io_pool::{IoClass, Whose};
use count::{ACCOUNTS_AT_ONCE, Counted, is_present};

/// With up to this many accounts, each user's group is looked up for the reply. Otherwise the index's must do.
const LOOKED_UP_MAX: usize = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Grouping {
    Domain,
    /// The field quota_group of the user database
    Group,
}

#[derive(Default, Serialize, JsonSchema)]
pub struct UsageSum {
    /// The domain or the group
    pub name: String,
    pub accounts: u64,
    pub messages: u64,
    /// In bytes
    pub storage: u64,
    /// The limits of the quota group that has this name
    pub storage_limit: Option<u64>,
    pub messages_limit: Option<u64>,
    /// The time of the entry that the limits come from.
    #[serde(skip)]
    limits_at_us: u64,
}

pub struct UsageReport {
    /// In the order of their names.
    pub sums: Vec<UsageSum>,
    /// Why some accounts count with earlier figures, or with none.
    pub failure: Option<AdminError>,
}

/// Has a node write its part of the index.
#[derive(Serialize)]
pub struct SaveUsage;

#[async_trait]
impl SiteOperation for SaveUsage {
    type Reply = ();
    const COMMAND: &str = "quota save";

    async fn run(&self, context: &AdminContext) -> Result<(), AdminError> {
        let services = &context.running.services;
        let ledger = Arc::clone(&services.directory.usage);
        Ok(services.threads.run(Whose::Node, IoClass::Site, move || ledger.save()).await??)
    }
}

/// The sums over the accounts within `reach`.
pub async fn report(context: &AdminContext, by: Grouping, reach: &Reach) -> Result<UsageReport, AdminError> {
    catch_up(context).await?;

    let running = Arc::clone(&context.running);
    let reach = reach.clone();
    let entries = tokio::task::spawn_blocking(move || accounts_within(&running, &reach));
    let entries = entries.await.map_err(AdminError::internal)?;
    let (mut counted, failure) = count::all(context, &entries).await;

    if entries.len() <= LOOKED_UP_MAX {
        look_up_groups(context, &entries, &mut counted).await;
    }
    let sums = tokio::task::spawn_blocking(move || sum_up(by, &entries, &counted));
    Ok(UsageReport { sums: sums.await.map_err(AdminError::internal)?, failure })
}

/// Gets what the other nodes have counted. The witnesses show what is missing of a node that does not answer.
async fn catch_up(context: &AdminContext) -> Result<(), AdminError> {
    let services = &context.running.services;
    services.lifecycle.searched_homes().await;
    if !context.running.balances {
        return Ok(());
    }

    context.ask_other_nodes::<IgnoredAny>(&SaveUsage).await;
    services.router.confirm_read().await;
    let directory = Arc::clone(&services.directory);
    let refresh = move || directory.refresh().and_then(|()| directory.usage.store.refresh());
    Ok(services.threads.run(Whose::Node, IoClass::Site, refresh).await??)
}

fn accounts_within(running: &NodeContext, reach: &Reach) -> Vec<Entry> {
    let catalog = running.services.directory.catalog.read();
    let is_wanted = |entry: &Entry| is_present(entry) && reach.has_account(entry.user(), &entry.record.key);
    match reach.only_user() {
        Some(own) => [catalog.entry(&own.account)].into_iter().filter(is_wanted).collect(),
        None => catalog.entries().filter(is_wanted).collect(),
    }
}

async fn look_up_groups(context: &AdminContext, entries: &[Entry], counted: &mut [Counted]) {
    let lookups = stream::iter(0..entries.len()).map(|at| count::group_of(context, &entries[at]));
    let groups: Vec<_> = lookups.buffered(ACCOUNTS_AT_ONCE).collect().await;

    // While the user database fails, the index has the group of the last lookup.
    for (one, group) in counted.iter_mut().zip(groups) {
        if let Ok(group) = group {
            one.group = group.as_ref().map(membership_in).map(Arc::new);
        }
    }
}

fn sum_up(by: Grouping, entries: &[Entry], counted: &[Counted]) -> Vec<UsageSum> {
    let mut sums: BTreeMap<String, UsageSum> = BTreeMap::new();
    for (entry, Counted { amount, group, at_us }) in entries.iter().zip(counted) {
        let domain = domain_of(entry.user().as_str()).unwrap_or_default();
        let name = match (by, group) {
            (Grouping::Domain, _) if domain.is_ascii() => domain.to_ascii_lowercase(),
            (Grouping::Domain, _) => ascii_domain(domain),
            (Grouping::Group, Some(group)) => group.name.to_string(),
            (Grouping::Group, None) => continue,
        };

        let sum = sums
            .entry(name)
            .or_insert_with_key(|name| UsageSum { name: name.clone(), ..UsageSum::default() });
        sum.add(*amount, group.as_deref(), *at_us);
    }
    sums.into_values().collect()
}

impl UsageSum {
    fn add(&mut self, amount: Amount, group: Option<&Membership>, at_us: u64) {
        self.accounts += 1;
        self.messages += amount.messages;
        self.storage += amount.bytes;

        if let Some(group) = group.filter(|group| *group.name == *self.name && at_us >= self.limits_at_us) {
            self.storage_limit = group.bytes;
            self.messages_limit = group.messages;
            self.limits_at_us = at_us;
        }
    }
}
