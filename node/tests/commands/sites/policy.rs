//! Replication policy: a peer site's permissions and bandwidth limit, and the audit log.

use std::time::{Duration, Instant};

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, addresses, pair, pki, prepared_site};

#[test]
fn accounts_excluded_from_replication_stay_local_and_do_not_wait_for_the_peer() {
    let shared = "users = [\"ada@*\"]\nmode = \"semi-require\"\n";
    let Pair { a, mut b, _pki } = pair([("", shared), ("", "users = [\"ada@*\"]\n")]);
    eventually("it is taken", || a.deliver_to(ADA, "one").starts_with("250 ").then_some(()));
    assert_eq!(b.inbox_count(ADA), 1);
    assert!(a.deliver_to(GRACE, "two").starts_with("250 "));
    b.kill();
    a.wait_for_peers(false);
    assert!(a.deliver_to(ADA, "three").starts_with("451 "));
    assert!(a.deliver_to(GRACE, "three").starts_with("250 "));
    b.start_again();
    a.wait_for_peers(true);
    eventually("it is taken", || a.deliver_to(ADA, "three").starts_with("250 ").then_some(()));
    assert_eq!((a.inbox_count(GRACE), b.inbox_count(GRACE)), (2, 0));
    eventually("nor does it count as behind", || {
        a.peer_status()["behind"].as_array()?.is_empty().then_some(())
    });
}

#[test]
fn a_site_that_only_gets_mail_changes_nothing_where_it_comes_from() {
    let Pair { a, b, _pki } = pair([("", "direction = \"send\"\n"), ("", "direction = \"receive\"\n")]);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("site b has it", || (b.inbox_count(ADA) == 1).then_some(()));
    assert!(b.deliver_to(ADA, "only here").starts_with("250 "));
    b.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "INBOX", "all"]).ok();
    assert!(a.deliver_to(ADA, "two").starts_with("250 "));
    eventually("it goes on", || (b.inbox_count(ADA) == 3).then_some(()));
    assert_eq!(a.inbox_count(ADA), 2);
    let unread = a.roost(&["search", ADA, "unseen"]).ok();
    assert_eq!(unread.lines().count(), 2, "{unread}");
}

/// Starts three sites, of which a and c can reach each other only through b.
fn chain_of_sites() -> ([Node; 3], tempfile::TempDir) {
    let pki = pki(&["a", "b", "c"]);
    let ([a, b, c], [nobody]) = (addresses::<3>(), addresses::<1>());
    let seen = [[a, b, nobody], [a, b, c], [nobody, b, c]];
    let start = |own: usize| prepared_site(pki.path(), own, &seen[own], ("", "")).started();
    ([0, 1, 2].map(start), pki)
}

#[test]
fn what_a_third_site_did_is_taken_only_from_who_may_pass_it_on() {
    let pki = pki(&["a", "b", "c"]);
    let addresses = addresses::<3>();
    let start = |own: usize| {
        let may = if own == 0 { "may = [\"originate\", \"bodies\"]\n" } else { "" };
        prepared_site(pki.path(), own, &addresses, ("", may)).started()
    };
    let [a, b, c] = [0, 1, 2].map(start);
    a.wait_for_peers(true);
    assert!(b.deliver_to(ADA, "of b").starts_with("250 "));
    eventually("all have it", || [&a, &b, &c].iter().all(|site| site.inbox_count(ADA) == 1).then_some(()));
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
fn sites_connected_through_a_third_share_one_uid_sequence() {
    let ([a, b, c], _pki) = chain_of_sites();
    let inbox = |site: &Node| {
        let fetched = ["fetch", "--json", ADA, "uid hdr.subject", "mailbox", "INBOX"];
        site.roost(&fetched).json().as_array().unwrap().clone()
    };
    let agree = |count| {
        eventually("all sites have every message under the same UIDs", || {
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
    // The first look at a new account would wait for its mail.
    for user in [ADA, GRACE] {
        assert!(a.deliver_to(user, "first").starts_with("250 "));
        eventually("both have the account", || (b.inbox_count(user) == 1).then_some(()));
    }
    let long = format!("Subject: long\r\n\r\n{}", "not short at all\r\n".repeat(200_000));
    let started = Instant::now();
    a.save(ADA, "INBOX", &long);
    assert!(a.deliver_to(GRACE, "short").starts_with("250 "));
    eventually("the short one is there", || (b.inbox_count(GRACE) == 2).then_some(()));
    assert_eq!(b.inbox_count(ADA), 1, "and the long one is not");
    eventually("the long one is, too", || (b.inbox_count(ADA) == 2).then_some(()));
    assert!(started.elapsed() > Duration::from_secs(3), "{:?} for 3.4 MiB", started.elapsed());
}

/// A site whose key was stolen can be locked out without a restart.
#[test]
fn a_site_with_a_revoked_certificate_is_disconnected() {
    let pki = pki(&["a", "b", "gone"]);
    let addresses = addresses::<2>();
    let revoked = pki.path().join("revoked.pem");
    std::fs::copy(pki.path().join("gone-1.pem"), &revoked).unwrap();
    let start = |own| {
        let listed = format!("[cluster.tls]\nrevoked = \"{}\"\n", revoked.display());
        prepared_site(pki.path(), own, &addresses, ("", "")).with_edit("[cluster.tls]\n", &listed).started()
    };
    let (a, b) = (start(0), start(1));
    a.wait_for_peers(true);
    std::fs::copy(pki.path().join("b-1.pem"), &revoked).unwrap();
    assert!(a.roost(&["config", "reload"]).ok().contains("cluster.tls"));
    a.wait_for_peers(false);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("it is said why", || a.log().contains("for node 1 of site b was revoked").then_some(()));
    assert_eq!(b.inbox_count(ADA), 0);
    assert!(b.roost(&["config", "reload"]).fails(78).contains("was revoked"), "and b does not refuse itself");
}

#[test]
fn standby_imap_gives_read_only_access_until_promotion() {
    let stands_by = "standby = true\nstandby_imap = true\n";
    let Pair { a, b, _pki } = pair([("", "mode = \"standby\"\n"), (stands_by, "")]);
    assert!(a.deliver_to(ADA, "one").starts_with("250 "));
    eventually("the standby has it", || (b.inbox_count(ADA) == 1).then_some(()));
    let mut client = b.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.request("b SELECT INBOX", "b OK [READ-ONLY]");
    client.request("c FETCH 1 BODY[TEXT]", "hello");
    client.request("d STORE 1 +FLAGS (\\Seen)", "d NO ");
    client.request("e APPEND INBOX {2+}\r\nhi", "e NO ");
    client.request("f CREATE Box", "f NO ");
    assert!(
        b.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "INBOX", "all"]).fails(75).contains("standby")
    );
    let mut pop = b.connect("pop3");
    pop.read_until("+OK");
    pop.request(&format!("USER {ADA}"), "+OK");
    pop.request("PASS secret", "-ERR");
    assert!(b.deliver_to(ADA, "two").starts_with("451 "));
    assert!(a.deliver_to(ADA, "three").starts_with("250 "));
    eventually("it sees what comes", || {
        client.request("g NOOP", "g OK ").contains("* 2 EXISTS").then_some(())
    });

    b.roost(&["replication", "promote", "b"]).ok();
    client.read_until("* BYE ");
    let mut client = b.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.request("b SELECT INBOX", "b OK [READ-WRITE]");
    client.request("c STORE 1 +FLAGS (\\Seen)", "c OK ");
}

#[test]
fn promotion_and_pause_are_audited_at_any_log_level() {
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
