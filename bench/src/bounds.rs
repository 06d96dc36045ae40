//! Performance targets, and their evaluation against the results. A run prints them, and the manual has none.

use crate::results::{Cost, Results, Row};
use crate::{backup, bystanders, cluster, database_logins, jmap, life_cycle, provider, team};

pub(crate) struct Verdict {
    pub bound: &'static str,
    pub at_most: f64,
    /// The worst value and the step that produced it. `None` if no matching step was measured.
    pub measured: Option<(f64, String)>,
}

impl Verdict {
    pub(crate) fn is_met(&self) -> Option<bool> {
        self.measured.as_ref().map(|(value, _)| *value <= self.at_most)
    }
}

const DELIVERIES: [&str; 2] = ["delivery-maildir", "delivery-mdbox"];
const DOWNLOADS: [&str; 2] = ["download-maildir", "download-mdbox"];
const MIXED: [&str; 2] = ["mixed-maildir", "mixed-mdbox"];
const MAILBOXES: [&str; 2] = ["mailbox-maildir", "mailbox-mdbox"];
const LARGE_AND_SMALL: &str = "large-and-small";

/// The targets of the loads that print their own figures, for the reader to compare.
const STATED: [(&str, &str); 13] = [
    (
        life_cycle::NAME,
        "a closed account takes at most Dovecot's CPU, and 0.9 of it for a delivery. A spaced use takes 0.4.",
    ),
    (life_cycle::sizes::NAME, "a delivery to the smallest account takes at most 0.9 of Dovecot's CPU."),
    (cluster::NAME, "on three nodes, a STORE takes at most 0.9 of Dovecot's CPU, and a poll 0.5."),
    (
        provider::NAME,
        "three nodes take at most 1.6 times one node's CPU, and ten times the accounts 1.2 times.",
    ),
    (
        provider::many_accounts::NAME,
        "the sites agree 30 s after a restart. An idle node wakes at most 50 times a second.",
    ),
    (
        provider::large_pair::NAME,
        "a new pair with 10,000 users is well within 10 s. At ten times the accounts, idle time and scrapes take \
         at most twice the CPU. An account that is not open takes at most 1 KiB.",
    ),
    (provider::mixed_hour::NAME, "no resource grows by more than 10% from the third quarter to the last."),
    (provider::catch_up::NAME, "memory stays within 45 MiB above `limits.account_memory`."),
    (
        backup::NAME,
        "the first backup takes no more CPU than restic's, and the next a tenth of the other tools' time. A \
         backup adds at most 256 MiB of memory, and at most doubles a delivery's p99.",
    ),
    (bystanders::NAME, "a first login to a foreign Maildir takes at most 0.2 call times for each message."),
    (database_logins::NAME, "a login takes at most 0.5 of Dovecot's CPU."),
    (jmap::NAME, "after a restart, ten times the messages take at most 3 times the CPU."),
    (
        team::NAME,
        "STATUS takes at most twice the CPU of an own mailbox, and a search in HTML 1.5 times that of plain text.",
    ),
];

/// The targets of the load, or the part of a load, that `--only` names.
pub(crate) fn stated(only: &str) -> impl Iterator<Item = &'static str> {
    STATED.into_iter().filter(move |(load, _)| only.starts_with(load)).map(|(_, target)| target)
}

pub(crate) fn evaluate(results: &Results) -> Vec<Verdict> {
    let worst = |bound,
                 at_most,
                 loads: &[&str],
                 steps: &dyn Fn(&str) -> bool,
                 value: &dyn Fn(&Row) -> Option<f64>| {
        let chosen = results.loads.iter().filter(|one| loads.contains(&one.load.as_str()));
        let rows = chosen.flat_map(|one| one.rows.iter().map(move |row| (one, row)));
        let values = rows.filter(|(_, row)| steps(&row.step));
        let values =
            values.filter_map(|(load, row)| Some((value(row)?, format!("{}: {}", load.load, row.step))));
        Verdict { bound, at_most, measured: values.max_by(|one, other| one.0.total_cmp(&other.0)) }
    };
    let any = |_: &str| true;
    let asked = |step: &str| ["FETCH", "SEARCH", "SORT", "THREAD"].iter().any(|word| step.starts_with(word));
    let warm = |step: &str| asked(step) && step.ends_with("warm");
    let from_nothing = |step: &str| step.ends_with("cold");
    let ratio = |of: fn(&Cost) -> f64| move |row: &Row| Some(of(&row.roost) / of(&row.dovecot).max(1e-6));
    let processor = ratio(|cost| cost.processor_ms.told);
    let wall = ratio(|cost| cost.wall_ms.told);
    let held = |row: &Row| Some(row.roost.held_kib?.told / row.dovecot.held_kib?.told.max(0.1));
    let syncs = |row: &Row| row.roost.syncs;
    // Periodic syncs, and the occasional new file, add about 0.01 to each delivery.
    let rounded = |row: &Row| Some((row.roost.syncs? * 10.0).round() / 10.0);
    let alone = |step: &str| step.starts_with("1 ");
    vec![
        worst("Download over TLS: ratio to Dovecot's processor time", 0.25, &DOWNLOADS, &any, &processor),
        worst("LMTP delivery: ratio to Dovecot's processor time", 0.2, &DELIVERIES, &any, &processor),
        worst("LMTP delivery: ratio to Dovecot's time", 0.5, &DELIVERIES, &any, &wall),
        worst("Mixed IMAP load: ratio to Dovecot's processor time", 0.2, &MIXED, &any, &processor),
        worst("Mixed IMAP load: ratio to Dovecot's time", 0.5, &MIXED, &any, &wall),
        worst("Warm SELECT: ratio to Dovecot's time", 0.8, &MAILBOXES, &|step| step == "SELECT, warm", &wall),
        worst(
            "FETCH, SEARCH, SORT, THREAD, warm: ratio to Dovecot's processor time",
            0.5,
            &MAILBOXES,
            &warm,
            &processor,
        ),
        worst(
            "FETCH of 1000 bodies: ratio to Dovecot's processor time",
            0.4,
            &MAILBOXES,
            &|step| step.contains("bodies"),
            &processor,
        ),
        worst(
            "FETCH, SEARCH, SORT, THREAD without cache: ratio to Dovecot's time",
            0.3,
            &MAILBOXES,
            &from_nothing,
            &wall,
        ),
        worst("First open of a Maildir: ratio to Dovecot's time", 2.0, &["adoption"], &any, &wall),
        worst("An idle session: ratio to Dovecot's memory, hibernated", 0.8, &["idle"], &any, &held),
        size_ratio(
            results,
            "STORE in the largest mailbox, relative to one of ten messages",
            ["STORE in the large one", "STORE in the small one"],
        ),
        size_ratio(
            results,
            "Delivery to the largest mailbox, relative to one of ten messages",
            ["delivery to the large one", "delivery to the small one"],
        ),
        worst("Syncs per delivery, 1 connection", 2.0, &DELIVERIES, &alone, &rounded),
        worst(
            "Syncs per delivery, 50 connections, mdbox",
            0.5,
            &["delivery-mdbox"],
            &|step| step.starts_with("50 "),
            &syncs,
        ),
    ]
}

/// The ratio of Roost's costs for two steps, in wall time or CPU time, whichever ratio is higher.
fn size_ratio(results: &Results, bound: &'static str, [large, small]: [&str; 2]) -> Verdict {
    let cost = |step| results.row(LARGE_AND_SMALL, step).map(|row| &row.roost);
    let measured = cost(large).zip(cost(small)).map(|(large, small)| {
        let wall = large.wall_ms.told / small.wall_ms.told;
        let processor = large.processor_ms.told / small.processor_ms.told.max(0.01);
        (wall.max(processor), LARGE_AND_SMALL.to_owned())
    });
    Verdict { bound, at_most: 1.2, measured }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_and_its_parts_state_only_their_own_target() {
        for (load, target) in STATED {
            assert_eq!(stated(load).collect::<Vec<_>>(), [target]);
        }

        assert_eq!(stated("cluster-mdbox").count(), 1);
        assert_eq!(stated("").count(), 0);
    }
}
