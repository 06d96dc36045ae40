//! How far an account is the same here and at another site, for who asks (`roost dsync --with SITE`).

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

/// What two sites lack of each other's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Level {
    /// Changes that the other site has not seen.
    pub to_send: u64,
    pub to_receive: u64,
    /// Messages that are known there, and whose octets have not come; and here. At most as many as are asked for at a time.
    pub awaited_there: usize,
    pub awaited_here: usize,
    /// Changes when anything has arrived there.
    #[serde(skip)]
    pub seen_there: VersionVector,
}

/// What a sync would change at a site.
#[derive(Debug, Serialize)]
pub struct Planned {
    /// Why that site takes nothing in now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    #[serde(flatten)]
    pub report: Report,
}

/// What it took to find that out.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Cost {
    pub round_trips: u32,
    pub took_us: u64,
}

impl Level {
    /// Changes and messages that are on their way, or have yet to begin it.
    pub fn missing(&self) -> u64 {
        self.to_send + self.to_receive + (self.awaited_there + self.awaited_here) as u64
    }
}

impl Sites {
    /// What the other site's state would remove here, and was not believed about (R-L3G); with `believe` it is the next time it comes.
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
            return Err("the account answered another question".into());
        };
        if believe && !doubted.is_empty() {
            let (user, site) = (&account.user, self.called(site));
            tracing::warn!(target: AUDIT, user, site, "what that site lacks is removed here, too: somebody said that it is right");
        }
        Ok(doubted)
    }

    /// Asks another site what it has of an account. The error is for people.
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
            return Err("the account answered another question".into());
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

    /// What a sync with another site would change for users here, and there. The error is for people.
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

/// Operations that one has seen and the other has not.
pub(super) fn beyond(one: &VersionVector, other: &VersionVector) -> u64 {
    one.iter().map(|(replica, head)| head.seq.saturating_sub(other.seq(replica))).sum()
}
