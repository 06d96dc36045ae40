//! Lists the accounts that take the most of the site's nodes, and those that are stuck.

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::routing::NodeReply;
use super::{AdminContext, AdminError, SiteOperation};
use crate::accounts::isolation::AccountUsage;
use crate::context::NodeContext;

/// The accounts that are listed for each of time, file calls and memory.
const BUSIEST_MAX: usize = 10;
const STUCK_MAX: usize = 100;

#[derive(Serialize)]
pub struct ListBusiest;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct BusiestAccounts {
    /// The stuck accounts come first, and the others by their time.
    pub accounts: Vec<BusyAccount>,
    /// The nodes whose accounts are missing.
    pub unreachable: Vec<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BusyAccount {
    pub user: String,
    pub node: u8,
    /// The time of the threads that worked or waited for the account, in about the last minute.
    pub seconds: f64,
    /// In about the last minute.
    pub file_calls: u64,
    /// The estimate that limits.account_memory counts.
    pub memory_bytes: u64,
    /// The threads that work for the account now.
    pub running: u32,
    /// The requests that wait for its owner.
    pub queued: usize,
    pub stuck: Option<StuckCall>,
}

/// A file call that has not returned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StuckCall {
    pub operation: String,
    pub seconds: u32,
    pub home: String,
}

#[async_trait]
impl SiteOperation for ListBusiest {
    type Reply = BusiestAccounts;
    const COMMAND: &str = "top";

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let mut accounts = on_this_node(&context.running);
        let mut unreachable = Vec::new();
        for NodeReply { node, result } in context.ask_other_nodes::<BusiestAccounts>(self).await {
            match result {
                Ok(theirs) => accounts.extend(theirs.accounts),
                Err(why) => {
                    context.warn(format!("the accounts of node {node} are not listed: {why}")).await?;
                    unreachable.push(node);
                }
            }
        }
        Ok(BusiestAccounts { accounts: busiest(accounts), unreachable })
    }
}

fn on_this_node(running: &NodeContext) -> Vec<BusyAccount> {
    let describe = |usage: AccountUsage| {
        let stuck = usage.stuck.map(|call| StuckCall {
            operation: call.operation.to_owned(),
            seconds: call.seconds,
            home: usage.home.display().to_string(),
        });

        BusyAccount {
            user: usage.user,
            node: running.config.node.id,
            seconds: (usage.recent.thread_seconds * 1000.0).round() / 1000.0,
            file_calls: usage.recent.file_calls.round() as u64,
            memory_bytes: usage.memory_bytes,
            running: usage.running,
            queued: usage.queued,
            stuck,
        }
    };
    running.services.registry.usage().into_iter().map(describe).collect()
}

/// Keeps the stuck accounts, and those that lead in time, file calls or memory.
fn busiest(mut all: Vec<BusyAccount>) -> Vec<BusyAccount> {
    let mut listed: Vec<_> = all.extract_if(.., |account| account.stuck.is_some()).collect();
    listed.truncate(STUCK_MAX);

    let measures: [fn(&BusyAccount) -> f64; 3] = [
        |account| account.seconds,
        |account| account.file_calls as f64,
        |account| account.memory_bytes as f64,
    ];
    for measure in measures {
        all.sort_unstable_by(|one, other| measure(other).total_cmp(&measure(one)));
        for leader in all.iter().take(BUSIEST_MAX).filter(|account| measure(account) > 0.0) {
            if !listed.contains(leader) {
                listed.push(leader.clone());
            }
        }
    }

    listed.sort_by(|one, other| {
        other.stuck.is_some().cmp(&one.stuck.is_some()).then(other.seconds.total_cmp(&one.seconds))
    });
    listed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stuck_accounts_and_the_leaders_of_each_measure_are_listed() {
        let named = |user: &str| BusyAccount { user: user.to_owned(), ..BusyAccount::default() };
        let call = StuckCall { operation: "stat".to_owned(), seconds: 10, home: "/home".to_owned() };
        let mut all: Vec<_> = (1..=100)
            .map(|seconds| BusyAccount { seconds: seconds.into(), ..named(&seconds.to_string()) })
            .collect();
        all.push(BusyAccount { memory_bytes: 1, ..named("large") });
        all.push(BusyAccount { stuck: Some(call), ..named("stuck") });
        all.push(named("idle"));

        let users: Vec<_> = busiest(all).into_iter().map(|account| account.user).collect();
        assert_eq!(users.join(" "), "stuck 100 99 98 97 96 95 94 93 92 91 large");
    }
}
