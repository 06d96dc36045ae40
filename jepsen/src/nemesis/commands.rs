//! Operator actions on a site under load: account moves, drains, leader transfers and member replacement.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::Lane;
use crate::history::Phase::{Begins, Ends, Once};
use crate::hosts::Number;
use crate::server::user;
use crate::site::give;
use crate::wait;

/// Time allowed for a replaced member to serve again, even if links are cut meanwhile.
const REPLACED: Duration = Duration::from_secs(90);

impl Lane<'_> {
    /// Moves random accounts between nodes. Failures are only recorded, because no node may be reachable.
    pub(super) fn moves(&mut self) -> anyhow::Result<()> {
        self.site.fault("move", &[], Begins);
        for _ in 0..self.dice.between(5, 30) {
            let (account, host) = (self.dice.index(self.site.accounts()), self.host());
            let told = self.site.ask_site_of(host, &["cluster", "move", &user(account), &host.to_string()]);
            self.site.fault(&format!("move of account {account}: {}", said(&told)), &[host], Once);
            if !self.lasts(50, 1_000) {
                break;
            }
        }
        self.site.fault("move", &[], Ends);
        Ok(())
    }

    pub(super) fn drain(&mut self) -> anyhow::Result<()> {
        let host = self.host();
        self.site.fault("drain", &[host], Begins);
        let told = self.site.ask_site_of(host, &["cluster", "drain", "--no-wait", &host.to_string()]);
        self.site.fault(&format!("drain: {}", said(&told)), &[host], Once);
        self.lasts(2_000, 15_000);
        // Undrain even if the drain command failed, so that the node cannot stay drained.
        let deadline = Instant::now() + REPLACED;
        let mut last = Ok(String::new());
        let back = wait::until(REPLACED, || {
            last = self.site.ask_site_of(host, &["cluster", "undrain", &host.to_string()]);
            (last.is_ok() || Instant::now() > deadline).then_some(())
        });
        self.site.fault("drain", &[host], Ends);
        back.context("no answer")?;
        last.map(drop).with_context(|| format!("{} can't be undrained", self.site.name(host)))
    }

    pub(super) fn leader(&mut self) -> anyhow::Result<()> {
        for _ in 0..self.dice.between(1, 5) {
            let host = self.host();
            let told = self.site.ask_site_of(host, &["cluster", "transfer-leader", &host.to_string()]);
            self.site.fault(&format!("leader: {}", said(&told)), &[host], Once);
            if !self.lasts(200, 3_000) {
                break;
            }
        }
        Ok(())
    }

    /// Removes a member that lost its `state_dir`, and adds it back as a new member.
    pub(super) fn replace(&mut self, host: Number) -> anyhow::Result<()> {
        let id = host.to_string();
        let deadline = Instant::now() + REPLACED;
        let left = || deadline.saturating_duration_since(Instant::now());
        let mut last = None;
        let mut tried = |words: &[&str]| {
            let done = wait::until(left(), || match self.site.ask_others_than(host, words) {
                Ok(_) => Some(()),
                // An earlier attempt removed the member, but its response was lost.
                Err(error) if format!("{error:#}").contains("is not a member of this site") => Some(()),
                Err(error) => {
                    last = Some(format!("{error:#}"));
                    None
                }
            });
            done.with_context(|| {
                format!("{} was not replaced within {REPLACED:?}: {last:?}", self.site.name(host))
            })
        };
        tried(&["cluster", "remove", "--force", &id])?;
        let state = self.site.node(host)?.state();
        fs::remove_dir_all(&state)?;
        fs::create_dir(&state)?;
        give(&state)?;
        self.site.bring_up(host, "wiped")?;
        tried(&["cluster", "add", &id])?;
        let ready =
            wait::until(left(), || self.site.node(host).is_ok_and(|node| node.is_ready()).then_some(()));
        ready.with_context(|| {
            format!("{} was added but did not become ready within {REPLACED:?}", self.site.name(host))
        })
    }
}

/// Returns the first line of a command's output, or its error.
fn said(told: &anyhow::Result<String>) -> String {
    match told {
        Ok(told) => told.trim().lines().next().unwrap_or("done").to_owned(),
        Err(error) => format!("{error:#}"),
    }
}
