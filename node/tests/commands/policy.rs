//! Replication policy: a peer site's permissions and bandwidth limit, and the audit log.

use std::path::Path;
use std::time::{Duration, Instant};

use super::node::{ADA, GRACE, Node, eventually};
use super::pair::{Pair, addresses, more, pair, pki};

#[test]
fn accounts_that_are_not_shared_stay_at_their_site_and_wait_for_nobody() {
    let shared = "users = [\"ada@*\"]\nmode = \"semi-require\"\n";
    let Pair { a, mut b, _pki } = pair([("", shared), ("", "users = [\"ada@*\"]\n")]);
    a.wait_for_other(true);
    eventually("it is taken", || a.deliver_to(ADA, "one").starts_with("250 ").then_some(()));
    assert_eq!(b.count_of(ADA), 1);
    assert!(a.deliver_to(GRACE, "two").starts_with("250 "));
    b.kill();
    a.wait_for_other(false);
    assert!(a.deliver_to(ADA, "three").starts_with("451 "));
    assert!(a.deliver_to(GRACE, "three").starts_with("250 "));
    b.start_again();
    a.wait_for_other(true);
    eventually("it is taken", || a.deliver_to(ADA, "three").starts_with("250 ").then_some(()));
    assert_eq!((a.count_of(GRACE), b.count_of(GRACE)), (2, 0));
    eventually("nor does it count as behind", || {
        a.other_site()["behind"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn a_site_that_only_gets_mail_changes_nothing_where_it_comes_from() {
    let Pair { a, b, _pki } = pair([("", "direction = \"send\"\n"), ("", "direction = \"receive\"\n")]);
    a.wait_for_other(true);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("site b has it", || (b.count_of(ADA) == 1).then_some(()));
    assert!(b.deliver_to(ADA, "only here").starts_with("250 "));
    b.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "INBOX", "all"]).ok();
    assert!(a.deliver_to(ADA, "two").starts_with("250 "));
    eventually("it goes on", || (b.count_of(ADA) == 3).then_some(()));
    assert_eq!(a.count_of(ADA), 2);
    let unread = a.roost(&["search", ADA, "unseen"]).ok();
    assert_eq!(unread.lines().count(), 2, "{unread}");
}

/// Starts three sites, of which a and c can reach each other only through b.
fn in_a_row() -> ([Node; 3], tempfile::TempDir) {
    let pki = pki(&["a", "b", "c"]);
    let ([a, b, c], [nobody]) = (addresses::<3>(), addresses::<1>());
    let seen = [[a, b, nobody], [a, b, c], [nobody, b, c]];
    let start =
        |own: usize| Node::start_with(Path::new("mail"), &more(pki.path(), own, &seen[own], ("", "")));
    ([0, 1, 2].map(start), pki)
}

#[test]
fn what_a_third_site_did_is_taken_only_from_who_may_pass_it_on() {
    let pki = pki(&["a", "b", "c"]);
    let addresses = addresses::<3>();
    let start = |own: usize| {
        let may = if own == 0 { "may = [\"originate\", \"bodies\"]\n" } else { "" };
        Node::start_with(Path::new("mail"), &more(pki.path(), own, &addresses, ("", may)))
    };
    let [a, b, c] = [0, 1, 2].map(start);
    a.wait_for_other(true);
    assert!(b.deliver_to(ADA, "of b").starts_with("250 "));
    eventually("all have it", || [&a, &b, &c].iter().all(|site| site.count_of(ADA) == 1).then_some(()));
    c.roost(&["replication", "pause", "a"]).ok();
    c.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "INBOX", "all"]).ok();
    let unread = |site: &Node| site.roost(&["search", ADA, "unseen"]).ok().lines().count();
    eventually("site b has it", || (unread(&b) == 0).then_some(()));
    eventually("and is told why it has to keep it", || {
        let status = b.roost(&["replication", "status", "--json"]).ok();
        status.contains("not permitted to relay changes from the site in slot 2").then_some(())
    });
    assert_eq!(unread(&a), 1);
    c.roost(&["replication", "resume", "a"]).ok();
    eventually("it comes from there itself", || (unread(&a) == 0).then_some(()));
    assert!(a.roost(&["replication", "home", ADA, "b"]).fails(64).contains("may not be home"));
}

/// R-U3: a site is considered reachable as long as a reachable peer can reach it.
#[test]
fn sites_that_reach_each_other_through_a_third_number_messages_together() {
    let ([a, b, c], _pki) = in_a_row();
    let inbox = |site: &Node| {
        let fetched = ["fetch", "--json", ADA, "uid hdr.subject", "mailbox", "INBOX"];
        site.roost(&fetched).json().as_array().unwrap().clone()
    };
    let agree = |count| {
        eventually("all have everything, under the same numbers", || {
            let all = [&a, &b, &c].map(inbox);
            (all[0].len() == count && all.iter().all(|one| *one == all[0])).then_some(())
        });
    };
    assert!(a.deliver_to(ADA, "first").starts_with("250 "));
    agree(1);
    let fallbacks = || [&a, &c].map(|site| site.metric("roost_replication_uid_fallback_total", ""));
    let before = fallbacks();
    for number in 0..6 {
        let site = if number % 2 == 0 { &c } else { &a };
        assert!(site.deliver_to(ADA, &format!("m{number}")).starts_with("250 "));
        agree(2 + number);
    }
    let uids: Vec<_> = inbox(&a).iter().map(|message| message["uid"].as_u64().unwrap()).collect();
    assert_eq!((fallbacks(), uids.last()), (before, Some(&(uids[0] + 6))), "{uids:?}");
}

#[test]
fn a_message_that_takes_long_on_a_narrow_link_holds_up_no_other() {
    let Pair { a, b, _pki } = pair([("", "bandwidth = \"1M\"\n"), ("", "")]);
    a.wait_for_other(true);
    assert!(a.deliver_to(GRACE, "first").starts_with("250 "));
    eventually("both have the account", || (b.count_of(GRACE) == 1).then_some(()));
    let long = format!("Subject: long\r\n\r\n{}", "not short at all\r\n".repeat(200_000));
    let begun = Instant::now();
    a.save(ADA, "INBOX", &long);
    assert!(a.deliver_to(GRACE, "short").starts_with("250 "));
    eventually("the short one is there", || (b.count_of(GRACE) == 2).then_some(()));
    assert_eq!(b.count_of(ADA), 0, "and the long one is not");
    eventually("the long one is, too", || (b.count_of(ADA) == 1).then_some(()));
    assert!(begun.elapsed() > Duration::from_secs(3), "{:?} for 3.4 MiB", begun.elapsed());
}

/// A site whose key was stolen can be locked out without a restart.
#[test]
fn a_site_whose_certificate_is_revoked_is_not_heard_any_more() {
    let pki = pki(&["a", "b", "gone"]);
    let addresses = addresses::<2>();
    let revoked = pki.path().join("revoked.pem");
    std::fs::copy(pki.path().join("gone-1.pem"), &revoked).unwrap();
    let start = |own| {
        let [mail, listen, rest] = more(pki.path(), own, &addresses, ("", ""));
        let listed = format!("[cluster.tls]\nrevoked = \"{}\"\n", revoked.display());
        Node::start_with(Path::new("mail"), &[mail, listen, rest.replace("[cluster.tls]\n", &listed)])
    };
    let (a, b) = (start(0), start(1));
    a.wait_for_other(true);
    std::fs::copy(pki.path().join("b-1.pem"), &revoked).unwrap();
    assert!(a.roost(&["config", "reload"]).ok().contains("cluster.tls"));
    a.wait_for_other(false);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("it is said why", || a.log().contains("for node 1 of site b was revoked").then_some(()));
    assert_eq!(b.count_of(ADA), 0);
    assert!(b.roost(&["config", "reload"]).fails(78).contains("was revoked"), "and b does not refuse itself");
}

#[test]
fn users_can_look_at_their_mail_at_a_standby_and_change_nothing() {
    let stands_by = "standby = true\nstandby_imap = true\n";
    let Pair { a, b, _pki } = pair([("", "mode = \"standby\"\n"), (stands_by, "")]);
    a.wait_for_other(true);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("the standby has it", || (b.count_of(ADA) == 1).then_some(()));
    let mut client = b.talk("imap");
    client.hear("* OK ");
    client.ask(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.ask("b SELECT INBOX", "b OK [READ-ONLY]");
    client.ask("c FETCH 1 BODY[TEXT]", "hello");
    client.ask("d STORE 1 +FLAGS (\\Seen)", "d NO ");
    client.ask("e APPEND INBOX {2+}\r\nhi", "e NO ");
    client.ask("f CREATE Box", "f NO ");
    assert!(
        b.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "INBOX", "all"]).fails(75).contains("standby")
    );
    let mut pop = b.talk("pop3");
    pop.hear("+OK");
    pop.ask(&format!("USER {ADA}"), "+OK");
    pop.ask("PASS secret", "-ERR");
    assert!(b.deliver_to(ADA, "two").starts_with("451 "));
    assert!(a.deliver_to(ADA, "three").starts_with("250 "));
    eventually("it sees what comes", || client.ask("g NOOP", "g OK ").contains("* 2 EXISTS").then_some(()));

    b.roost(&["replication", "promote", "b"]).ok();
    client.hear("* BYE ");
    let mut client = b.talk("imap");
    client.hear("* OK ");
    client.ask(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.ask("b SELECT INBOX", "b OK [READ-WRITE]");
    client.ask("c STORE 1 +FLAGS (\\Seen)", "c OK ");
}

#[test]
fn who_serves_and_who_is_let_do_what_is_logged_whatever_the_level() {
    let Pair { a, b, _pki } = pair([("", "mode = \"standby\"\n"), ("standby = true\n", "")]);
    let quiet = std::fs::read_to_string(b.path("roost.toml"))
        .unwrap()
        .replace("level = \"info\"", "level = \"error\"");
    std::fs::write(b.path("roost.toml"), quiet).unwrap();
    assert!(b.roost(&["config", "reload"]).ok().contains("log.level"));
    b.roost(&["replication", "promote", "b"]).ok();
    b.roost(&["replication", "pause", "a"]).ok();
    let log = b.log();
    let audited: Vec<_> = log.lines().filter(|line| line.contains(" audit: ")).collect();
    assert!(audited.iter().any(|line| line.contains("this standby site is promoted")), "{log}");
    assert!(audited.iter().any(|line| line.contains("replication with another site is paused")), "{log}");
    drop(a);
}
