//! Performance targets, and their evaluation against the results.

use crate::results::{Cost, Results, Row};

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
    let share = |of: fn(&Cost) -> f64| move |row: &Row| Some(of(&row.roost) / of(&row.dovecot).max(1e-6));
    let (processor, wall) = (share(|cost| cost.processor_ms.told), share(|cost| cost.wall_ms.told));
    let held = |row: &Row| Some(row.roost.held_kib?.told / row.dovecot.held_kib?.told.max(0.1));
    let syncs = |row: &Row| row.roost.syncs;
    // Periodic syncs, and the occasional new file, add about 0.01 to each delivery.
    let rounded = |row: &Row| Some((row.roost.syncs? * 10.0).round() / 10.0);
    let alone = |step: &str| step.starts_with("1 ");
    vec![
        worst("Download over TLS: share of Dovecot's processor time", 0.25, &DOWNLOADS, &any, &processor),
        worst("LMTP delivery: share of Dovecot's processor time", 0.2, &DELIVERIES, &any, &processor),
        worst("LMTP delivery: share of Dovecot's time", 0.5, &DELIVERIES, &any, &wall),
        worst("Mixed IMAP load: share of Dovecot's processor time", 0.2, &MIXED, &any, &processor),
        worst("Mixed IMAP load: share of Dovecot's time", 0.5, &MIXED, &any, &wall),
        worst("Warm SELECT: share of Dovecot's time", 0.8, &MAILBOXES, &|step| step == "SELECT, warm", &wall),
        worst(
            "FETCH, SEARCH, SORT, THREAD, warm: share of Dovecot's processor time",
            0.5,
            &MAILBOXES,
            &warm,
            &processor,
        ),
        worst(
            "FETCH of 1000 bodies: share of Dovecot's processor time",
            0.4,
            &MAILBOXES,
            &|step| step.contains("bodies"),
            &processor,
        ),
        worst(
            "FETCH, SEARCH, SORT, THREAD without cache: share of Dovecot's time",
            0.3,
            &MAILBOXES,
            &from_nothing,
            &wall,
        ),
        worst("An idle session: share of Dovecot's memory, hibernated", 0.8, &["idle"], &any, &held),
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
