//! Conflict rows for ACLs and metadata (over IMAP) and Sieve scripts (over ManageSieve) that are changed
//! during a partition.

use testkit::socket::Endpoint;

use crate::delivery::managesieve::Client;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair};

fn partition(Pair { a, b, .. }: &Pair) {
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
}

fn reconnect(Pair { b, .. }: &Pair) {
    b.roost(&["replication", "resume", "a"]).ok();
}

fn imap(site: &Node) -> Session {
    Session::login_as(&Endpoint::Unix(site.path("run/imap")), ADA)
}

fn scripts(site: &Node) -> Client {
    Client::login(site, ADA, "secret")
}

/// Waits until the callback returns `wanted` for both sites.
fn both_show<T: PartialEq + std::fmt::Debug>(pair: &Pair, wanted: T, inspect: impl Fn(&Node) -> T) {
    let mut last = None;
    eventually(&format!("both sites show {wanted:?}"), || {
        let shown = [&pair.a, &pair.b].map(&inspect);
        let is_so = shown.iter().all(|shown| *shown == wanted);
        if !is_so && last.as_ref() != Some(&shown) {
            eprintln!("shown so far: {shown:?}");
            last = Some(shown);
        }
        is_so.then_some(())
    });
}

/// Waits until both sites report conflicts for exactly these rows.
fn both_report(pair: &Pair, wanted: &[u64]) {
    let rows = |site: &Node| {
        let told = site.conflicts();
        told.iter().map(|conflict| conflict["row"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    both_show(pair, wanted.to_vec(), rows);
}

#[test]
fn row_33_concurrent_acl_changes_leave_the_intersection_of_the_rights() {
    let pair = pair([("", ""); 2]);
    // The ACL without the owner's entry, which is listed first.
    let others = |site: &Node| {
        let output = imap(site).request("GETACL INBOX");
        let line = output.lines().find(|line| line.starts_with("* ACL")).unwrap().to_owned();
        line.trim_start_matches("* ACL \"INBOX\" ada@example.org lrswipkxteacd").trim().to_owned()
    };
    let set = |site: &Node, change: &str| drop(imap(site).request(&format!("SETACL INBOX {change}")));
    set(&pair.a, "grace lrsa");
    set(&pair.a, "$staff lr");
    both_show(&pair, "$staff lr grace@example.org lrsa".to_owned(), others);
    partition(&pair);
    set(&pair.a, "grace lrswi");
    set(&pair.b, "grace -sa");
    set(&pair.b, "grace +x");
    set(&pair.a, "$staff lrs");
    imap(&pair.b).request("DELETEACL INBOX $staff");
    assert_eq!(others(&pair.a), "$staff lrs grace@example.org lrswi");
    assert_eq!(others(&pair.b), "grace@example.org lrxc");
    reconnect(&pair);
    both_show(&pair, "grace@example.org lr".to_owned(), others);
    both_report(&pair, &[33, 33]);
    let output = pair.a.roost(&["replication", "conflicts", ADA]).ok();
    let line = "site a set the rights of grace@example.org to lrswi; they are lr until somebody sets them anew (row 33)";
    assert!(output.contains(line), "{output}");
    // A change made after the merge can grant rights again. The owner's rights are unaffected.
    set(&pair.b, "grace +s");
    both_show(&pair, "grace@example.org lrs".to_owned(), others);
    for site in [&pair.a, &pair.b] {
        assert!(imap(site).request("MYRIGHTS INBOX").contains("* MYRIGHTS \"INBOX\" lrswipkxteacd"));
    }
}

#[test]
fn row_34_the_later_metadata_value_wins() {
    let pair = pair([("", ""); 2]);
    let comment = |site: &Node| {
        let answer = imap(site).request("GETMETADATA INBOX (/private/comment /private/color)");
        let line = answer.lines().find(|line| line.starts_with("* METADATA")).unwrap().to_owned();
        line.trim_start_matches("* METADATA \"INBOX\" ").to_owned()
    };
    imap(&pair.a).request("SETMETADATA INBOX (/private/comment \"before\" /private/color \"red\")");
    both_show(&pair, "(/private/comment \"before\" /private/color \"red\")".to_owned(), comment);
    partition(&pair);
    imap(&pair.a).request("SETMETADATA INBOX (/private/comment \"of a\")");
    imap(&pair.b).request("SETMETADATA INBOX (/private/comment \"of b\" /private/color \"blue\")");
    imap(&pair.a).request("SETMETADATA INBOX (/private/color NIL)");
    reconnect(&pair);
    both_show(&pair, "(/private/comment \"of b\" /private/color NIL)".to_owned(), comment);
    both_report(&pair, &[34, 34]);
    let output = pair.a.roost(&["replication", "conflicts", ADA]).ok();
    let line = "site b set /private/comment, site a set /private/comment; the later value stays (row 34)";
    assert!(output.contains(line), "{output}");
}

#[test]
fn row_36_the_later_script_edit_wins_and_the_other_is_kept_as_a_copy() {
    let pair = pair([("", ""); 2]);
    scripts(&pair.a).put("s", "keep;");
    scripts(&pair.a).request_ok("SETACTIVE \"s\"");
    both_show(&pair, vec!["s ACTIVE".to_owned()], |site| scripts(site).list());
    partition(&pair);
    scripts(&pair.a).put("s", "discard;");
    scripts(&pair.b).put("s", "stop;");
    reconnect(&pair);
    // The copy's name ends with the timestamp of its edit.
    let shown = |site: &Node| {
        let mut client = scripts(site);
        let names = client.list();
        let texts = names.iter().map(|name| client.get(name.trim_end_matches(" ACTIVE"))).collect::<Vec<_>>();
        let begin = |name: &String| name.split_inclusive("conflict-0-").next().unwrap().to_owned();
        (names.iter().map(begin).collect::<Vec<_>>(), texts)
    };
    let names = vec!["s ACTIVE".to_owned(), "s.conflict-0-".to_owned()];
    both_show(&pair, (names, vec!["stop;".to_owned(), "discard;".to_owned()]), shown);
    both_report(&pair, &[36]);
    let copy = scripts(&pair.b).list().remove(1);
    scripts(&pair.b).request_ok(&format!("DELETESCRIPT \"{copy}\""));
    both_show(&pair, vec!["s ACTIVE".to_owned()], |site| scripts(site).list());
}

#[test]
fn row_37_a_script_that_one_site_edits_survives_its_deletion_at_the_other() {
    let pair = pair([("", ""); 2]);
    scripts(&pair.a).put("s", "keep;");
    both_show(&pair, vec!["s".to_owned()], |site| scripts(site).list());
    partition(&pair);
    scripts(&pair.a).put("s", "discard;");
    scripts(&pair.b).request_ok("DELETESCRIPT \"s\"");
    assert!(scripts(&pair.b).list().is_empty());
    reconnect(&pair);
    both_show(&pair, vec!["s".to_owned()], |site| scripts(site).list());
    assert_eq!(scripts(&pair.b).get("s"), "discard;");
    both_report(&pair, &[37]);
    assert_eq!(
        pair.a.metric("roost_replication_conflicts_total", "row=37"),
        1.0,
        "the site that edited it noticed"
    );
}

#[test]
fn row_38_the_later_activation_wins_and_a_missing_active_script_is_reported() {
    let pair = pair([("", ""); 2]);
    for name in ["s", "t"] {
        scripts(&pair.a).put(name, "keep;");
    }
    both_show(&pair, vec!["s".to_owned(), "t".to_owned()], |site| scripts(site).list());
    partition(&pair);
    scripts(&pair.a).request_ok("SETACTIVE \"s\"");
    scripts(&pair.b).request_ok("SETACTIVE \"t\"");
    reconnect(&pair);
    both_show(&pair, vec!["s".to_owned(), "t ACTIVE".to_owned()], |site| scripts(site).list());
    both_report(&pair, &[38]);
    partition(&pair);
    scripts(&pair.a).request_ok("SETACTIVE \"s\"");
    scripts(&pair.b).request_ok("SETACTIVE \"\"");
    scripts(&pair.b).request_ok("DELETESCRIPT \"s\"");
    scripts(&pair.a).request_ok("SETACTIVE \"s\"");
    reconnect(&pair);
    both_show(&pair, vec!["t".to_owned()], |site| scripts(site).list());
    // The activation may reach site b only after both sites list the same scripts.
    eventually("the missing script is reported", || {
        let output = pair.b.roost(&["sieve", "list", ADA]).ok();
        (output == "t\ns is active and missing: all mail comes into INBOX\n").then_some(())
    });
    let missing = "Sieve script s: site b deleted it, site a activated it; it is active and missing";
    eventually("it is listed among the conflicts", || {
        pair.a.roost(&["replication", "conflicts", ADA]).ok().contains(missing).then_some(())
    });
    assert!(pair.b.deliver_to(ADA, "Q1").starts_with("250 "));
    eventually("it is in INBOX", || (pair.b.inbox_count(ADA) == 1).then_some(()));
    let wanted = format!("Sieve script \"s\" of {ADA}: the active script is missing");
    assert!(pair.b.log().contains(&wanted), "{}", pair.b.log());
}
