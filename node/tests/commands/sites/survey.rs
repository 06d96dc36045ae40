//! Sites that restart or reconnect open only the accounts that differ.

use std::time::SystemTime;

use model::user::{UserName, account_id};

use super::rollback::inbox;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::nodes::user;
use crate::fixtures::pair::{Pair, pair};

fn opened(site: &Node) -> f64 {
    site.metric("roost_accounts_opened_total", "")
}

fn wait_until_agreed(site: &Node) {
    eventually("the peer has everything", || {
        let status = site.peer_status();
        (status["up"] == true && status["looked"]["all"] == true && status["behind"][0].is_null())
            .then_some(())
    });
}

/// Users whose daily comparison is not due in the next hour.
fn users(count: usize) -> Vec<String> {
    let next_hour = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600 + 1;
    let bucket = |user: &str| account_id(&UserName::parse(user, None).unwrap()).bucket();
    (0..)
        .map(user)
        .filter(|user| !(u64::from(bucket(user)) + next_hour).is_multiple_of(24))
        .take(count)
        .collect()
}

fn equal_pair(settings: &str, users: &[String]) -> Pair {
    let pair = pair([(settings, ""), ("", "")]);
    let sites = [&pair.a, &pair.b];
    for site in sites {
        site.set_users(users.iter().map(|user| format!("{user}:{{PLAIN}}secret\n")).collect::<String>());
    }

    for user in users {
        assert!(pair.a.deliver_to(user, "one").starts_with("250 "));
        eventually("site b has it", || (pair.b.inbox_count(user) == 1).then_some(()));
    }
    sites.into_iter().for_each(wait_until_agreed);
    pair
}

fn restart(sites: [&mut Node; 2]) {
    let [a, b] = sites;
    a.stop();
    b.stop();
    a.start_again();
    b.start_again();
    wait_until_agreed(a);
    wait_until_agreed(b);
}

#[test]
fn a_restart_opens_only_the_accounts_that_differ() {
    let users = users(8);
    let Pair { mut a, mut b, _pki } = equal_pair("", &users);
    restart([&mut a, &mut b]);
    assert_eq!([opened(&a), opened(&b)], [0.0, 0.0]);

    b.stop();
    assert!(a.deliver_to(&users[3], "two").starts_with("250 "));
    a.stop();
    b.start_again();
    a.start_again();
    wait_until_agreed(&a);
    wait_until_agreed(&b);
    assert_eq!([opened(&a), opened(&b)], [1.0, 1.0]);
    assert_eq!(b.inbox_count(&users[3]), 2);
}

#[test]
fn a_home_that_vanished_while_the_site_was_stopped_is_noticed() {
    let Pair { mut a, b: _b, _pki } = equal_pair("", &[ADA.to_owned()]);
    a.stop();
    std::fs::remove_dir_all(a.path("mail/example.org/ada")).unwrap();
    a.start_again();

    eventually("the verdict names it", || a.roost(&["check"]).stdout.contains(ADA).then_some(()));
}

#[test]
fn a_survey_rules_out_a_rollback() {
    let Pair { mut a, mut b, _pki } = equal_pair("strict_uids = true\n", &[ADA.to_owned()]);
    restart([&mut a, &mut b]);
    b.stop();
    a.wait_for_peers(false);

    assert!(a.deliver_to(ADA, "two").starts_with("250 "));
    assert_eq!(inbox(&a), [(1, "one".to_owned()), (2, "two".to_owned())]);
}
