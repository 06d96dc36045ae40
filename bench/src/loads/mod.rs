//! The loads, a file each: which mail lies where when the servers start, and the steps that are measured one after the other.
//!
//! Invariants
//! - A step does the same to both servers, and finds the same whatever was measured before it.
//! - What a step needs and is not asked about is done outside of `measure`.

mod adoption;
mod delivery;
mod idle;
mod mailbox;
mod million;
mod mixed;

use std::time::Duration;

use crate::servers::Format;
use crate::subject::{Subject, Turn};

pub(crate) struct Load {
    /// As `--only` wants it.
    pub name: &'static str,
    /// What a reader of the results is told.
    pub about: fn(Scale) -> String,
    pub stage: fn(Scale) -> Stage,
    /// So many steps at a time take turns with each other, too: they are compared.
    pub side_by_side: usize,
    pub steps: &'static [Step],
}

pub(crate) struct Step {
    pub name: &'static str,
    /// Some take minutes, and vary little.
    pub rounds_max: usize,
    /// Whether it is done once more to see calls and memory. Not where that takes long, and a like step tells the same.
    pub is_observed: bool,
    pub act: fn(&mut Subject) -> anyhow::Result<Turn>,
}

/// What there is before the servers start.
#[derive(Clone, Debug)]
pub(crate) struct Stage {
    pub format: Format,
    pub users: usize,
    /// Users whose INBOX has mail, and how many messages.
    pub mailboxes: Vec<(usize, u64)>,
}

/// How much of everything.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    pub mailbox: u64,
    pub million: u64,
    pub adopted: u64,
    pub delivered: u64,
    pub idle: usize,
    /// What is quick is done again and again for so long: clocks of processes tick a hundred times a second.
    pub repeated_for: Duration,
}

impl Scale {
    pub(crate) const FULL: Self = Self {
        mailbox: 367_000,
        million: 1_000_000,
        adopted: 100_000,
        delivered: 1000,
        idle: 1000,
        repeated_for: Duration::from_millis(700),
    };

    /// The same with no more than so many messages anywhere, to see that everything works.
    pub(crate) fn at_most(messages: u64) -> Self {
        let Self { mailbox, million, adopted, delivered, idle, repeated_for } = Self::FULL;
        Self {
            mailbox: mailbox.min(messages),
            million: million.min(messages),
            adopted: adopted.min(messages),
            delivered: delivered.min(messages),
            idle: usize::try_from(messages).unwrap_or(usize::MAX).min(idle),
            repeated_for: repeated_for.min(Duration::from_millis(messages)),
        }
    }
}

pub(crate) const ALL: [Load; 9] = [
    delivery::MAILDIR,
    delivery::MDBOX,
    mixed::MAILDIR,
    mixed::MDBOX,
    mailbox::MAILDIR,
    mailbox::MDBOX,
    million::LOAD,
    idle::LOAD,
    adoption::LOAD,
];
