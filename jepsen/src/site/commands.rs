//! Runs `roost` admin commands against the nodes of a site.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::Value;

use super::Site;
use crate::hosts::Number;
use crate::server::{roost_binary, user};
use crate::strangers::run_with;

/// Timeout for an admin command, which blocks until its operation completes.
const PATIENCE: Duration = Duration::from_secs(60);

impl Site {
    /// Runs `roost WORDS` against a node and returns its output. On failure, the error includes the output.
    pub(crate) fn ask(&self, node: Number, words: &[&str]) -> anyhow::Result<String> {
        let (counter, socket) = {
            let node = self.node(node)?;
            (node.counter(), node.socket().display().to_string())
        };
        let all: Vec<&str> = words.iter().copied().chain(["--socket", &socket]).collect();
        let ran = counter.ask(&all, PATIENCE)?;
        if !ran.status.success() {
            bail!("roost {} at {}: {}", words.join(" "), self.name(node), ran.said().trim());
        }
        Ok(String::from_utf8_lossy(&ran.stdout).into_owned())
    }

    /// Tries a command on each node of `node`'s site until one succeeds.
    pub(crate) fn ask_site_of(&self, node: Number, words: &[&str]) -> anyhow::Result<String> {
        self.ask_one_of(self.nodes().filter(|other| self.are_together(*other, node)), words)
    }

    /// Tries a command on each other node of `node`'s site until one succeeds.
    pub(crate) fn ask_others_than(&self, node: Number, words: &[&str]) -> anyhow::Result<String> {
        let others = self.nodes().filter(|other| *other != node && self.are_together(*other, node));
        self.ask_one_of(others, words)
    }

    fn ask_one_of(&self, nodes: impl Iterator<Item = Number>, words: &[&str]) -> anyhow::Result<String> {
        let mut last = None;
        for node in nodes {
            match self.ask(node, words) {
                Ok(told) => return Ok(told),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("there is no other node")?)
    }

    /// Returns the node that reports itself as the account's owner.
    pub(crate) fn owner(&self, account: usize) -> Option<Number> {
        self.nodes().find(|node| {
            let told = self.ask(*node, &["lock", "show", &user(account), "--json"]);
            let told: Option<Value> = told.ok().and_then(|told| serde_json::from_str(&told).ok());
            let owner = told.as_ref().and_then(|told| told.get(0)?.get("owner")?.as_str());
            owner == Some(&self.name(*node))
        })
    }
}

/// Whether the binary under test has this `roost cluster` subcommand.
pub(crate) fn has(command: &str) -> bool {
    let help = roost_binary().and_then(|roost| {
        let ran = run_with(Command::new(roost).args(["cluster", "--help"]), b"", PATIENCE)?;
        Ok(ran.said())
    });
    help.is_ok_and(|help| help.lines().any(|line| line.split_whitespace().next() == Some(command)))
}
