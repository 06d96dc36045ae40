//! Runs all scripted conflict rows on one pair of sites, with a single partition.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use testkit::socket::Endpoint;

use super::play::{ConflictScenario, Row};
use super::{mailboxes, messages};
use crate::fixtures::node::{Node, eventually};
use crate::fixtures::old_server::{Session, number_after};
use crate::fixtures::pair::pair;

/// A user whose mail reveals when a site has stopped waiting for its peer to assign UIDs.
const PROBE: &str = "probe@example.org";
/// The first use of an account is deferred if the peer needs seconds to answer, as it would for all rows at once.
const NEW_ACCOUNTS_AT_ONCE: usize = 12;

/// Failure messages by row name. The first access runs all rows.
static FAILURES: LazyLock<BTreeMap<&str, Vec<String>>> = LazyLock::new(|| {
    let rows = [messages::ROWS, mailboxes::ROWS].into_iter().flatten();
    run_rows(&rows.collect::<Vec<_>>())
});

pub(super) fn check(row: &str) {
    let error = &FAILURES[row];
    assert!(error.is_empty(), "{}", error.join("\n"));
}

fn run_rows(rows: &[&'static Row]) -> BTreeMap<&'static str, Vec<String>> {
    let mut plays: Vec<_> =
        rows.iter().enumerate().flat_map(|(number, row)| ConflictScenario::both(number, row)).collect();
    let both = pair([("", ""), ("", "")]);
    let sites = [&both.a, &both.b];
    let users = plays.iter().map(|play| play.user.as_str()).chain([PROBE]);
    let users: String = users.map(|user| format!("{user}:{{PLAIN}}secret::::::\n")).collect();
    for site in sites {
        std::fs::write(site.path("users"), &users).unwrap();
    }
    let mut error: BTreeMap<_, _> = rows.iter().map(|row| (row.name, Vec::new())).collect();

    let mut unprepared = std::mem::take(&mut plays).into_iter();
    while unprepared.len() > 0 {
        let next = unprepared.by_ref().take(NEW_ACCOUNTS_AT_ONCE).collect();
        plays.extend(run_phase(next, sites, ConflictScenario::prepare, &mut error));
    }

    let mut each = |act| {
        plays = run_phase(std::mem::take(&mut plays), sites, act, &mut error);
    };
    partition(sites);
    each(ConflictScenario::diverge);
    both.b.roost(&["replication", "resume", "a"]).ok();
    each(ConflictScenario::check_merge);
    error
}

/// Runs one phase of all scenarios concurrently. Records the failures and returns the scenarios that passed.
fn run_phase(
    plays: Vec<ConflictScenario>,
    sites: [&Node; 2],
    act: fn(&mut ConflictScenario, [&Node; 2]),
    error: &mut BTreeMap<&str, Vec<String>>,
) -> Vec<ConflictScenario> {
    std::thread::scope(|scope| {
        let begun: Vec<_> = plays
            .into_iter()
            .map(|mut play| {
                let (row, user) = (play.row.name, play.user.clone());
                let acting = scope.spawn(move || {
                    act(&mut play, sites);
                    play
                });
                (row, user, acting)
            })
            .collect();
        let ended = begun.into_iter().filter_map(|(row, user, acting)| match acting.join() {
            Ok(play) => Some(play),
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("it panicked");
                error.entry(row).or_default().push(format!("{user}: {text}"));
                None
            }
        });
        ended.collect()
    })
}

/// Partitions the sites, and waits until each assigns UIDs on its own.
fn partition(sites: [&Node; 2]) {
    let mut sessions = sites.map(|site| Session::login_as(&Endpoint::Unix(site.path("run/imap")), PROBE));
    eventually("both sites know the home of the probe mailbox", || {
        let plan = sites[0].roost(&["dsync", "plan", "--json", "--with", "b", PROBE]);
        (plan.code == 0 && plan.json()["same"] == true).then_some(())
    });
    sites[1].roost(&["replication", "pause", "a"]).ok();
    sites[0].wait_for_peers(false);
    for session in &mut sessions {
        session.append("INBOX", "", "17-Jul-2019 02:44:25 -0700", "Subject: probe\r\n\r\nx\r\n");
        eventually("a site assigns UIDs itself", || {
            let shown = session.request("STATUS INBOX (MESSAGES)");
            (number_after(&shown, "MESSAGES ") == 1).then_some(())
        });
    }
}
