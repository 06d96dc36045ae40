//! An account's usage and limits.

use account::handle::AccountHandle;
use account::snapshot::quota::{QuotaAmount, QuotaRoot};
use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError};

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct QuotaUsage {
    /// In bytes.
    pub storage: ResourceUsage,
    pub messages: ResourceUsage,
    /// Set if the account is in a quota group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupUsage>,
}

/// What all accounts of a group use together.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct GroupUsage {
    pub name: String,
    /// In bytes.
    pub storage: ResourceUsage,
    pub messages: ResourceUsage,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ResourceUsage {
    pub used: u64,
    pub limit: Option<u64>,
    /// Rounded down, so that 100 is reported only when the limit is reached.
    pub percent: Option<u64>,
}

#[derive(Serialize)]
pub struct GetQuota;

#[async_trait]
impl AccountOperation for GetQuota {
    type Reply = QuotaUsage;
    const COMMAND: &str = "quota get";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        QuotaUsage::of(&context.open(&user.record).await?)
    }
}

/// Looks for mail that other programs have delivered or removed, and then reports the usage.
#[derive(Serialize)]
pub struct RecalcQuota;

#[async_trait]
impl AccountOperation for RecalcQuota {
    type Reply = QuotaUsage;
    const COMMAND: &str = "quota recalc";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        one.account.rescan().await?;
        // `doveadm fts rescan` is this operation too.
        one.account.forget_failed_extractions();
        one.account.report_usage_again();
        QuotaUsage::of(&one)
    }
}

impl QuotaUsage {
    fn of(one: &OpenAccount) -> Result<Self, AdminError> {
        let snapshot = one.snapshot()?;
        let quota = snapshot.quota.current();
        let used = quota.used(&snapshot);
        let group = snapshot.quota.roots(used).find_map(|root| {
            Some(GroupUsage {
                name: root.group?.to_string(),
                storage: ResourceUsage::new(root.used.bytes, root.bytes),
                messages: ResourceUsage::new(root.used.messages, root.messages),
            })
        });
        Ok(Self {
            storage: ResourceUsage::new(used.bytes, quota.bytes),
            messages: ResourceUsage::new(used.messages, quota.messages),
            group,
        })
    }

    /// `grace` gives the grace for a limit.
    pub fn roots(&self, grace: impl Fn(Option<u64>) -> u64) -> Vec<QuotaRoot> {
        let root = |group: Option<&str>, storage: &ResourceUsage, messages: &ResourceUsage| QuotaRoot {
            group: group.map(Into::into),
            used: QuotaAmount { bytes: storage.used, messages: messages.used },
            bytes: storage.limit,
            messages: messages.limit,
            grace_bytes: grace(storage.limit),
        };

        let shared = self.group.iter().map(|group| root(Some(&group.name), &group.storage, &group.messages));
        [root(None, &self.storage, &self.messages)].into_iter().chain(shared).collect()
    }
}

impl ResourceUsage {
    fn new(used: u64, limit: Option<u64>) -> Self {
        let percent = limit.map(|limit| u128::from(used) * 100 / u128::from(limit.max(1)));
        Self { used, limit, percent: percent.map(|percent| u64::try_from(percent).unwrap_or(u64::MAX)) }
    }
}
