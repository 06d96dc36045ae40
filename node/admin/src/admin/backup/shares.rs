//! Divides work on all accounts among their owners, which do their shares in parallel.
//!
//! Invariant: a bucket is done only when the node that was given it says so. Otherwise it is given out again, and in
//! the end it is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;
use std::str::FromStr;
use std::time::Duration;

use locking::BUCKETS;
use model::AccountId;
use model::ownership::OwnerNode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use super::{Failure, Report};
use crate::admin::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::cluster::departures::any_account;

/// The pause before each round. Together they cover the failover from a dead node.
const PAUSES_MS: [u64; 7] = [0, 250, 1000, 2000, 4000, 4000, 4000];

/// As an argument, it is a bitmap in hexadecimal.
#[derive(Clone, Debug, Default)]
pub struct Buckets(BTreeSet<u16>);

impl Buckets {
    pub(super) fn contains(&self, account: AccountId) -> bool {
        self.0.contains(&account.bucket())
    }
}

impl Serialize for Buckets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bits = vec![0_u8; BUCKETS / 8];
        for bucket in &self.0 {
            bits[usize::from(bucket / 8)] |= 1 << (bucket % 8);
        }
        serializer.serialize_str(&hex::encode(bits))
    }
}

impl FromStr for Buckets {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bits = vec![0_u8; BUCKETS / 8];
        hex::decode_to_slice(text, &mut bits)?;
        Ok(Self(
            (0..=u16::MAX)
                .filter(|bucket| bits[usize::from(bucket / 8)] & (1 << (bucket % 8)) != 0)
                .collect(),
        ))
    }
}

/// One node's reply.
#[derive(Default, Serialize, Deserialize)]
pub struct Share<Done> {
    pub(super) report: Report<Done>,
    /// The accounts that may succeed in a moment, perhaps on another node.
    pub(super) postponed: Vec<Failure>,
}

/// Runs `share` for the buckets of `accounts`. This node always gets one, even if it is empty.
pub(super) async fn distribute<Done, O>(
    context: &AdminContext,
    accounts: Vec<AccountId>,
    share: impl Fn(Buckets) -> O,
) -> Report<Done>
where
    Done: Default + AddAssign + DeserializeOwned,
    O: SiteOperation<Reply = Share<Done>>,
{
    let running = &context.running;
    let own = running.config.node.id;
    let mut report = Report::<Done>::default();
    let mut open: BTreeSet<u16> = accounts.iter().map(|account| account.bucket()).collect();
    let mut postponed = Vec::new();
    let mut shares = BTreeMap::from([(own, Buckets::default())]);

    for pause_ms in PAUSES_MS {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        postponed.clear();
        open = assign(context, open, &mut shares);
        if !open.is_empty() {
            postponed.push(Failure::general(AdminError::try_again("some accounts have no owner now")));
        }

        let mut asked = Vec::new();
        for (node, buckets) in std::mem::take(&mut shares) {
            let operation = share(buckets.clone());
            asked.push(async move {
                let reply = if node == own {
                    operation.run(context).await
                } else {
                    context.at_node(node, &operation).await
                };
                (buckets, reply)
            });
        }

        for (buckets, reply) in futures::future::join_all(asked).await {
            match reply {
                Ok(reply) => {
                    let ids = reply
                        .postponed
                        .iter()
                        .filter_map(|failure| AccountId::parse_hex(failure.account.as_ref()?));
                    open.extend(ids.map(AccountId::bucket));
                    postponed.extend(reply.postponed);
                    report.done += reply.report.done;
                    report.failures.extend(reply.report.failures);
                }
                Err(error) if error.kind == ErrorKind::TryAgain => {
                    open.extend(buckets.0);
                    postponed.push(Failure::general(error));
                }
                Err(error) => report.failures.push(Failure::general(error)),
            }
        }
        if open.is_empty() || running.services.registry.is_stopping() {
            break;
        }
    }

    report.failures.extend(postponed);
    report.failures.sort_by(|one, other| one.user.cmp(&other.user));
    report.failures.dedup();
    report
}

/// Adds the buckets to the shares of their owners. Returns those that have none.
fn assign(
    context: &AdminContext,
    buckets: BTreeSet<u16>,
    shares: &mut BTreeMap<u8, Buckets>,
) -> BTreeSet<u16> {
    let mut unowned = BTreeSet::new();
    for bucket in buckets {
        match context.running.services.router.owner(any_account(bucket)) {
            OwnerNode::Local => shares.entry(context.running.config.node.id).or_default().0.insert(bucket),
            OwnerNode::Node(node) => shares.entry(node).or_default().0.insert(bucket),
            OwnerNode::Unowned => unowned.insert(bucket),
        };
    }
    unowned
}
