//! What must be true of a history. Each rule in its own file, with histories that break it.
//!
//! Invariants
//! - A checker believes acknowledgements and complete reads, and nothing else.
//! - A checker that can't fail is no checker: each proves on bad histories that it does.

pub mod counters;
pub mod falling;
pub mod flags;
pub mod idle;
pub mod lock;
pub mod pop3;
pub mod set;
mod sites;
pub mod uid;
pub mod uidvalidity;

#[cfg(test)]
mod histories;

use std::fmt;

use crate::history::{Entry, Op};
use idle::Renumbering;

/// An entry, by its client and its beginning.
pub type Mark = (u32, u64);

/// A promise broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub rule: &'static str,
    pub account: usize,
    pub what: String,
    /// The entries that show it.
    pub marks: Vec<Mark>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = if self.rule == "lock" { "bucket" } else { "account" };
        write!(f, "{}: {of} {}: {}", self.rule, self.account, self.what)
    }
}

/// What may become of an operation without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// It happened by the next complete read, or never: all there was was killed in between.
    SettledByRead,
    /// It may still happen: a node that was paused or cut off has it.
    MayComeLate,
}

/// Everything that is wrong with a history of a server that dies as a whole.
pub fn check(history: &[Entry]) -> Vec<Violation> {
    let unanswered = Unanswered::SettledByRead;
    by_account(history, |account, entries| {
        let mut wrong = everywhere(account, entries, unanswered);
        wrong.extend(at_one_site(account, entries));
        wrong
    })
}

/// Everything that is wrong with a history of several nodes, of which some may know what others don't; of one site, or of two.
pub fn check_site(history: &[Entry]) -> Vec<Violation> {
    let mut wrong =
        by_account(history, |account, entries| everywhere(account, entries, Unanswered::MayComeLate));
    let count = sites::count(history);
    if count > 1 {
        wrong.extend(by_account(&sites::names(history), uid::check));
    }
    for site in 0..count {
        let own = sites::of(site, history);
        wrong.extend(by_account(&own, at_one_site));
        let renumbering = if count > 1 { Renumbering::AfterACut } else { Renumbering::Never };
        wrong.extend(idle::check(&own, renumbering, idle::heard_within()));
    }
    wrong
}

fn by_account(history: &[Entry], check: impl Fn(usize, &[&Entry]) -> Vec<Violation>) -> Vec<Violation> {
    let mut accounts: Vec<usize> = history.iter().map(|entry| entry.account).collect();
    accounts.sort_unstable();
    accounts.dedup();
    let each = accounts.into_iter().flat_map(|account| {
        // A kill is everybody's.
        let ours = |entry: &&Entry| entry.account == account || matches!(entry.op, Op::Kill);
        let entries: Vec<&Entry> = history.iter().filter(ours).collect();
        check(account, &entries)
    });
    each.collect()
}

/// What holds wherever one looks.
fn everywhere(account: usize, entries: &[&Entry], unanswered: Unanswered) -> Vec<Violation> {
    let mut wrong = set::check(account, entries, unanswered);
    wrong.extend(flags::check(account, entries, unanswered));
    wrong
}

/// What a site has said binds it.
fn at_one_site(account: usize, entries: &[&Entry]) -> Vec<Violation> {
    let rules = [uid::check, falling::check, counters::check, pop3::check];
    rules.iter().flat_map(|check| check(account, entries)).collect()
}

fn mark<O>(entry: &Entry<O>) -> Mark {
    (entry.client, entry.begun_us)
}
