//! The benchmark loads, one per file. A load defines the initial mail and a sequence of measured steps.
//!
//! Invariants:
//! - A step does the same work on both servers, and its starting conditions do not depend on earlier steps.
//! - A step does its preparation outside `measure`.

mod adoption;
mod delivery;
mod download;
mod idle;
mod large_and_small;
mod mailbox;
mod mixed;

use std::time::Duration;

use crate::servers::Format;
use crate::subject::{BenchServer, RoundResult};

pub(crate) struct Load {
    /// The name that `--only` matches.
    pub name: &'static str,
    /// The description shown in the report.
    pub about: fn(Scale) -> String,
    pub stage: fn(Scale) -> InitialMail,
    /// Number of consecutive steps that are interleaved, because they are compared with each other.
    pub side_by_side: usize,
    pub steps: &'static [Step],
}

pub(crate) struct Step {
    pub name: &'static str,
    /// Limits the rounds, because some steps take minutes and vary little.
    pub rounds_max: usize,
    /// True if the step runs once more to record system calls and memory. False for a slow step that
    /// resembles another.
    pub is_observed: bool,
    pub act: fn(&mut BenchServer) -> anyhow::Result<RoundResult>,
}

/// The users and mail that exist before the servers start.
#[derive(Clone, Debug)]
pub(crate) struct InitialMail {
    pub format: Format,
    pub users: usize,
    /// Pairs of a user number and the number of messages in that user's INBOX.
    pub mailboxes: Vec<(usize, u64)>,
}

/// Message and session counts for the loads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    pub mailbox: u64,
    pub million: u64,
    pub adopted: u64,
    pub delivered: u64,
    pub idle: usize,
    /// How long a fast operation is repeated. The kernel reports CPU time in steps of 10 ms.
    pub repeated_for: Duration,
}

impl Scale {
    pub(crate) const FULL: Self = Self {
        mailbox: 367_000,
        million: 1_000_000,
        adopted: 200_000,
        delivered: 1000,
        idle: 1000,
        repeated_for: Duration::from_millis(700),
    };

    /// The full scale with every count capped at `messages`, for a smoke test. It has at most half of the idle
    /// sessions, because each wave of them waits for Dovecot to hibernate it.
    pub(crate) fn at_most(messages: u64) -> Self {
        let Self { mailbox, million, adopted, delivered, idle, repeated_for } = Self::FULL;
        Self {
            mailbox: mailbox.min(messages),
            million: million.min(messages),
            adopted: adopted.min(messages),
            delivered: delivered.min(messages),
            idle: usize::try_from(messages).unwrap_or(usize::MAX).min(idle / 2),
            repeated_for: repeated_for.min(Duration::from_millis(messages)),
        }
    }
}

pub(crate) const ALL: [Load; 11] = [
    download::MAILDIR,
    download::MDBOX,
    delivery::MAILDIR,
    delivery::MDBOX,
    mixed::MAILDIR,
    mixed::MDBOX,
    mailbox::MAILDIR,
    mailbox::MDBOX,
    large_and_small::LOAD,
    idle::LOAD,
    adoption::LOAD,
];
