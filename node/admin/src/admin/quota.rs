//! An account's usage and limits.

use account::handle::AccountHandle;
use account::snapshot::quota::QuotaAmount;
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
        Ok(Self {
            storage: ResourceUsage::new(used.bytes, quota.bytes),
            messages: ResourceUsage::new(used.messages, quota.messages),
        })
    }

    pub fn used(&self) -> QuotaAmount {
        QuotaAmount { bytes: self.storage.used, messages: self.messages.used }
    }
}

impl ResourceUsage {
    fn new(used: u64, limit: Option<u64>) -> Self {
        let percent = limit.map(|limit| u128::from(used) * 100 / u128::from(limit.max(1)));
        Self { used, limit, percent: percent.map(|percent| u64::try_from(percent).unwrap_or(u64::MAX)) }
    }
}
