//! Reports how an account differs between this site and a peer, for `roost dsync --with SITE`.

use std::sync::Arc;

use account::Request;
use account::door::Reply;
use account::doubts::Doubted;
use account::exchange::{Ask, Told};
use dsync::Report;
use model::VersionVector;
use serde::Serialize;

use super::ended::Ended;
use super::ship::{Looked, look};
use super::{Sites, compare, lock};
use crate::cli::logging::AUDIT;
use crate::registry::Account;
use crate::time;

/// The operations and message bodies that two sites have yet to exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Level {
    /// Number of local operations that the peer lacks.
    pub to_send: u64,
    pub to_receive: u64,
    /// Number of messages whose bodies are pending at the peer. This and `awaited_here` are capped at the
    /// size of one request for bodies.
    pub awaited_there: usize,
    pub awaited_here: usize,
    /// The peer's version, which shows whether it is making progress.
    #[serde(skip)]
    pub seen_there: VersionVector,
}

/// What a sync would change at a site.
#[derive(Debug, Serialize)]
pub struct Planned {
    /// Why the site currently refuses the changes, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    #[serde(flatten)]
    pub report: Report,
}

/// The cost of querying the peer.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Cost {
    pub round_trips: u32,
    pub took_us: u64,
}

impl Level {
    /// The total number of operations and bodies that are unsent or in flight.
    pub fn missing(&self) -> u64 {
        self.to_send + self.to_receive + (self.awaited_there + self.awaited_here) as u64
    }
}

impl Sites {
    /// Returns the removals in the peer's state that the removal guard blocked (R-L3G). With `believe`, they
    /// are accepted the next time that state arrives.
    pub async fn doubted(
        &self,
        account: &Account,
        site: &str,
        believe: bool,
    ) -> Result<Vec<Doubted>, String> {
        let site = self.slot_of(site).ok_or_else(|| format!("there is no site {site}"))?;
        let asked = Request::Exchange(Ask::Doubted { site, believe });
        let told = account.ask(asked).await.map_err(|refused| refused.to_string())?;
        let Reply::Exchanged(Told::Doubted(doubted)) = told.reply else {
            return Err("unexpected reply from the account".into());
        };
        if believe && !doubted.is_empty() {
            let (user, site) = (&account.user, self.called(site));
            tracing::warn!(target: AUDIT, user, site, "an operator overrode the removal guard; messages that the peer site lacks will also \
             be removed here");
        }
        Ok(doubted)
    }

    /// Queries a peer for the account's backlog in both directions. The error is a message for the operator.
    pub async fn level(
        self: &Arc<Self>,
        account: &Arc<Account>,
        site: &str,
    ) -> Result<(Level, Cost), String> {
        let began = time::now();
        let other = self.others.iter().find(|other| other.name == site);
        let other = other.ok_or_else(|| format!("there is no site {site}"))?;
        let told = account.ask(Request::Exchange(Ask::Seen)).await.map_err(|refused| refused.to_string())?;
        let Reply::Exchanged(Told::Joined { version: here, awaited }) = told.reply else {
            return Err("unexpected reply from the account".into());
        };
        let Looked { seen: there, awaited: awaited_there, round_trips, .. } =
            look(self, other, account, &here).await?;
        let took_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let level = Level {
            to_send: beyond(&here, &there),
            to_receive: beyond(&there, &here),
            awaited_there: awaited_there.len(),
            awaited_here: awaited.len(),
            seen_there: there,
        };
        Ok((level, Cost { round_trips, took_us }))
    }

    /// Reports what a sync would change for users, first locally and then at the peer. The error is a message
    /// for the operator.
    pub async fn plan(self: &Arc<Self>, account: &Arc<Account>, site: &str) -> Result<[Planned; 2], String> {
        let other = self.others.iter().find(|other| other.name == site);
        let other = other.ok_or_else(|| format!("there is no site {site}"))?;
        let state = compare::state(account).await?;
        let mut there = look(self, other, account, state.version()).await?;
        let reports = compare::plan(&mut there.line, other, *state, &there.seen).await;
        let [here, there] = reports.map_err(Ended::into_words)?;
        let refused_here = other.policy.refuses(&account.user).map(str::to_owned);
        let line = lock(&other.lines).get(&account.id).cloned();
        let refused_there = line.and_then(|line| line.behind(time::unix_us() / 1000)?.trouble);
        Ok([
            Planned { refused: refused_here, report: here },
            Planned { refused: refused_there, report: there },
        ])
    }
}

/// The number of operations that are in `one` but not in `other`.
pub(super) fn beyond(one: &VersionVector, other: &VersionVector) -> u64 {
    one.iter().map(|(replica, head)| head.seq.saturating_sub(other.seq(replica))).sum()
}
