//! The data shown by `roost replication status`.

use model::VersionVector;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::replicator::{PeerSite, Replicator};
use super::send::stream::AccountLag;
use crate::{CatchUp, time};

pub(crate) use crate::send::catch_up::CatchUpStatus;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SiteStatus {
    pub site: String,
    pub slot: u8,
    pub up: bool,
    /// Whether an operator has paused replication with the site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Why the peer is down.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Age of the oldest change that the peer has not acknowledged.
    pub lag_seconds: f64,
    /// Progress of the catch-up scan. Accounts that it has not reached may also be behind.
    pub looked: CatchUpStatus,
    /// This node's accounts for which the peer is behind.
    pub behind: Vec<AccountStatus>,
    /// Totals of `behind` by catch-up level.
    pub levels: Vec<LevelStatus>,
    /// Both sites' versions, if the status is for a single user who has a stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seen: Option<SiteVersions>,
}

/// An account's version at both sites. Each item is a replica's last operation, as `SLOT.INCARNATION:NUMBER`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SiteVersions {
    pub here: Vec<String>,
    /// Absent until the peer reports its version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub there: Option<Vec<String>>,
}

impl SiteVersions {
    pub(crate) fn of(here: &VersionVector, there: Option<&VersionVector>) -> Self {
        let each = |version: &VersionVector| {
            version.iter().map(|(replica, head)| format!("{replica}:{}", head.seq)).collect()
        };
        Self { here: each(here), there: there.map(each) }
    }
}

/// Totals for the accounts at one catch-up level.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LevelStatus {
    /// `stream`, `incremental`, `compare` or `waiting`.
    pub level: String,
    pub accounts: u64,
    /// Unacknowledged operations in the accounts whose version the peer has reported. Absent if there is no
    /// such account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<u64>,
    pub lag_seconds: f64,
}

/// The names of the [`CatchUp`] levels, plus `waiting` for streams that are not connected.
pub(crate) const LEVELS: [&str; CatchUp::ALL.len() + 1] = {
    let [stream, incremental, compare] = CatchUp::ALL;
    [stream.as_str(), incremental.as_str(), compare.as_str(), WAITING]
};
const WAITING: &str = "waiting";

fn level_of(catch_up: Option<CatchUp>) -> &'static str {
    catch_up.map_or(WAITING, CatchUp::as_str)
}

/// Totals the accounts by level, omitting empty levels.
pub(crate) fn by_level(behind: &[AccountLag]) -> Vec<LevelStatus> {
    let sum = |level: &'static str| {
        let mut sum = LevelStatus { level: level.to_owned(), accounts: 0, changes: None, lag_seconds: 0.0 };
        for account in behind.iter().filter(|account| level_of(account.catch_up) == level) {
            sum.accounts += 1;
            sum.changes = sum.changes.into_iter().chain(account.changes).reduce(u64::saturating_add);
            sum.lag_seconds = sum.lag_seconds.max(seconds(account.lag_ms));
        }
        sum
    };
    LEVELS.into_iter().map(sum).filter(|sum| sum.accounts > 0).collect()
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountStatus {
    pub user: String,
    pub lag_seconds: f64,
    /// Number of unacknowledged operations. Absent until the peer reports its version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changes: Option<u64>,
    /// The catch-up level: `stream`, `incremental` or `compare`. Absent if the stream is not connected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<String>,
    /// True if the account was refused repeatedly and needs an operator's attention.
    pub parked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl AccountStatus {
    pub(crate) fn of(user: &str, lag: AccountLag) -> Self {
        Self {
            user: user.to_owned(),
            lag_seconds: seconds(lag.lag_ms),
            changes: lag.changes,
            level: lag.catch_up.map(|level| level.as_str().to_owned()),
            parked: lag.is_parked,
            why: lag.error,
        }
    }

    pub(crate) fn most_lagging_first(&self, other: &Self) -> std::cmp::Ordering {
        other.lag_seconds.total_cmp(&self.lag_seconds).then_with(|| self.user.cmp(&other.user))
    }
}

impl Replicator {
    /// Each peer's name, whether it is up, and its lag in seconds. This is cheaper than [`Self::status`].
    pub fn links(&self) -> impl Iterator<Item = (&str, bool, f64)> {
        self.peers.iter().map(|peer| (&*peer.name, *peer.up.borrow(), peer.peer_metrics.lag.get()))
    }

    /// This node's view of each peer, for one user or for all accounts with a stream.
    pub fn status(&self, user: Option<&str>) -> Vec<SiteStatus> {
        let now_ms = time::unix_us() / 1000;
        let each = self.peers.iter().map(|peer| {
            // Read the scan's progress first. Otherwise it could include accounts whose streams started after the
            // list below was built.
            let looked = self.catch_up_status(peer);
            let streams = peer.all_streams();
            let about = streams.iter().filter(|stream| user.is_none_or(|user| stream.user == user));
            let (users, behind): (Vec<_>, Vec<_>) =
                about.filter_map(|stream| Some((&stream.user, stream.lag(now_ms)?))).unzip();
            let levels = by_level(&behind);
            let seen = user.and_then(|user| streams.iter().find(|stream| stream.user == user)?.versions());

            let mut behind: Vec<_> =
                users.into_iter().zip(behind).map(|(user, lag)| AccountStatus::of(user, lag)).collect();
            behind.sort_by(AccountStatus::most_lagging_first);

            let lag_seconds = behind.first().map_or(0.0, |account| account.lag_seconds);
            SiteStatus { lag_seconds, looked, behind, levels, seen, ..peer.link_status() }
        });
        each.collect()
    }
}

impl PeerSite {
    /// The fields that concern no account.
    pub(crate) fn link_status(&self) -> SiteStatus {
        let up = *self.up.borrow();
        SiteStatus {
            site: self.name.clone(),
            slot: self.slot.slot(),
            up,
            paused: self.is_paused(),
            trouble: (!up).then(|| self.down_reason()),
            ..SiteStatus::default()
        }
    }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
