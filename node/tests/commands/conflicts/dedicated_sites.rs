//! Conflict rows that need their own sites: adopted mail, a quota, a moving UID home, a user that one site
//! lacks, or a third site.

use std::collections::BTreeSet;

use testkit::socket::Endpoint;

use super::client::{Account, Client, ObservedUids};
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::{Session, number_after};
use crate::fixtures::pair::{Pair, pair, three_sites};
use crate::sites::rollback::inbox;

const DATE: &str = "17-Jul-2019 02:44:25 -0700";

fn imap(site: &Node) -> Endpoint {
    Endpoint::Unix(site.path("run/imap"))
}

fn session(site: &Node) -> Session {
    Session::login_as(&imap(site), ADA)
}

/// Waits until fresh clients see the same account at all sites and it satisfies `wanted`.
fn converge(sites: &[&Node], sightings: &mut ObservedUids, wanted: impl Fn(&Account) -> bool) -> Account {
    eventually("all sites show the same", || {
        let looked = sites.iter().map(|site| {
            let mut client = Client::new(false);
            client.resync(&imap(site), ADA, sightings).map(|()| client.knows)
        });
        let shown: Vec<_> = looked.collect::<Result<_, _>>().ok()?;
        let is_one = shown.iter().all(|one| *one == shown[0]);
        (is_one && wanted(&shown[0])).then(|| shown[0].clone())
    })
}

/// Checks that clients with caches resynchronize to `shown` at every site.
fn catch_up(clients: &mut [Client], sites: &[&Node], shown: &Account, sightings: &mut ObservedUids) {
    for client in clients {
        for site in sites {
            client.resync(&imap(site), ADA, sightings).unwrap();
            assert_eq!(client.knows, *shown);
        }
    }
}

/// Writes a Maildir for Ada as a previous server would have left it.
fn write_legacy_maildir(site: &Node, uid_validity: u32, subjects: &[&str]) {
    let maildir = site.path("mail/example.org/ada/Maildir");
    ["cur", "new", "tmp"].iter().for_each(|name| std::fs::create_dir_all(maildir.join(name)).unwrap());
    let mut list = format!("3 V{uid_validity} N{} G00112233445566778899aabbccddeeff\n", subjects.len() + 1);
    for (number, subject) in subjects.iter().enumerate() {
        let name = format!("15633{number:05}.M{number}P1.{subject}");
        std::fs::write(maildir.join("cur").join(format!("{name}:2,S")), format!("Subject: {subject}\n\nx\n"))
            .unwrap();
        list.push_str(&format!("{} :{name}\n", number + 1));
    }
    std::fs::write(maildir.join("dovecot-uidlist"), list).unwrap();
    site.take_ownership("mail/example.org");
}

#[test]
fn row_32_a_mailbox_adopted_at_both_sites_keeps_the_uids_of_the_greater_uidvalidity() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    write_legacy_maildir(&a, 1_500_000_000, &["old-a1", "old-a2"]);
    write_legacy_maildir(&b, 1_600_000_000, &["old-b1", "old-b2", "old-b3"]);
    let mut sightings = ObservedUids::default();
    let mut clients = [Client::new(true), Client::new(false)];
    for (client, site) in clients.iter_mut().zip([&a, &b]) {
        client.resync(&imap(site), ADA, &mut sightings).unwrap();
    }
    let of_b = clients[1].knows.clone();
    assert_eq!([&clients[0].knows, &of_b].map(|known| known.uids("INBOX")), [vec![1, 2], vec![1, 2, 3]]);
    b.roost(&["replication", "resume", "a"]).ok();
    let shown = converge(&[&a, &b], &mut sightings, |shown| shown.count("INBOX") == Some(5));
    assert_eq!(of_b.difference(&shown), Vec::<String>::new(), "site b's clients read nothing again");
    catch_up(&mut clients, &[&a, &b], &shown, &mut sightings);
}

/// UIDs that Roost sites assign never collide. UIDs adopted from two copies of another server's store can
/// (R-U0).
#[test]
fn row_32_one_different_message_at_the_same_uid_with_equal_counts_is_found_and_neither_keeps_the_uid() {
    const UID_VALIDITY: u32 = 1_500_000_000;
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    for (site, own) in [(&a, "only-a"), (&b, "only-b")] {
        write_legacy_maildir(site, UID_VALIDITY, &["same", own]);
        assert_eq!(inbox(site), [(1, "same".to_owned()), (2, own.to_owned())]);
    }
    b.roost(&["replication", "resume", "a"]).ok();
    let shown = eventually("both sites show the same three messages", || {
        let shown = inbox(&a);
        (shown.len() == 3 && shown == inbox(&b)).then_some(shown)
    });
    assert_eq!(shown[0], (1, "same".to_owned()), "clients go on with what both had: {shown:?}");
    assert!(shown[1].0 > 2, "number 2 was two messages, and is none: {shown:?}");
    let subjects: BTreeSet<&str> = shown.iter().map(|(_, subject)| subject.as_str()).collect();
    assert_eq!(subjects, BTreeSet::from(["same", "only-a", "only-b"]));
    for site in [&a, &b] {
        let output = session(site).request("STATUS INBOX (UIDVALIDITY)");
        assert_eq!(number_after(&output, "UIDVALIDITY "), UID_VALIDITY);
    }
}

#[test]
fn row_35_mail_accepted_at_both_sites_is_kept_even_if_the_total_exceeds_the_quota() {
    let quota = "[quota]\nstorage = \"1M\"\n";
    let Pair { a, b, _pki } = pair([(quota, ""), (quota, "")]);
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    let large = |subject: &str| format!("Subject: {subject}\r\n\r\n{}", "0123456789abcd\r\n".repeat(40_000));
    let mut sightings = ObservedUids::default();
    let mut clients = [Client::new(true), Client::new(false)];
    for (site, subject) in [(&a, "from-a"), (&b, "from-b")] {
        session(site).append("INBOX", "", DATE, &large(subject));
        converge(&[site], &mut sightings, |shown| shown.count("INBOX") == Some(1));
    }
    // Each client visits both sites, and so sees both messages.
    for (client, sites) in clients.iter_mut().zip([[&a, &b], [&b, &a]]) {
        sites.iter().for_each(|site| client.resync(&imap(site), ADA, &mut sightings).unwrap());
    }
    b.roost(&["replication", "resume", "a"]).ok();
    let shown = converge(&[&a, &b], &mut sightings, |shown| shown.count("INBOX") == Some(2));
    catch_up(&mut clients, &[&a, &b], &shown, &mut sightings);
    for site in [&a, &b] {
        // The only effect that clients see is that the account is over quota.
        let output = session(site).request("GETQUOTAROOT INBOX");
        assert!(number_after(&output, "(STORAGE ") > 1024, "{output}");
        let refused = session(site).try_request("APPEND INBOX {16+}\r\nSubject: more\r\n\r\n").unwrap_err();
        assert!(refused.contains("[OVERQUOTA]"), "{refused}");
        let mut session = session(site);
        session.request("SELECT INBOX");
        session.request("STORE 1 +FLAGS (\\Flagged)");
    }
}

#[test]
fn row_39_concurrent_moves_of_the_uid_home_converge_on_one_site() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    assert!(a.deliver_to(ADA, "before").starts_with("250 "));
    let mut sightings = ObservedUids::default();
    converge(&[&a, &b], &mut sightings, |shown| shown.count("INBOX") == Some(1));
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    let mut clients = [Client::new(true), Client::new(false)];
    for (site, to) in [(&a, "b"), (&b, "a")] {
        site.roost(&["replication", "home", ADA, to]).ok();
        assert!(site.deliver_to(ADA, &format!("before {to} was home")).starts_with("250 "));
        for client in &mut clients {
            client.resync(&imap(site), ADA, &mut sightings).unwrap();
        }
    }
    b.roost(&["replication", "resume", "a"]).ok();
    converge(&[&a, &b], &mut sightings, |shown| shown.count("INBOX") == Some(3));
    let next = |site: &Node| number_after(&session(site).request("STATUS INBOX (UIDNEXT)"), "UIDNEXT ");
    for site in [&a, &b] {
        eventually("one site counts for both", || (next(&a) == next(&b)).then_some(()));
        let number = next(site);
        assert!(site.deliver_to(ADA, &format!("number {number}")).starts_with("250 "));
        eventually("it has the next number", || {
            (next(&a) == number + 1 && next(&b) == number + 1).then_some(())
        });
    }
    let shown = converge(&[&a, &b], &mut sightings, |shown| shown.count("INBOX") == Some(5));
    catch_up(&mut clients, &[&a, &b], &shown, &mut sightings);
}

#[test]
fn row_40_mail_for_a_user_missing_at_the_peer_is_accepted_and_reported_until_both_agree() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    let users = std::fs::read_to_string(a.path("users")).unwrap();
    let others = users.lines().filter(|line| !line.starts_with(ADA));
    let others: String = others.map(|line| format!("{line}\n")).collect();
    std::fs::write(a.path("users"), &others).unwrap();
    eventually("site a defers the user's mail", || {
        a.deliver_to(ADA, "deferred").starts_with("451 ").then_some(())
    });
    assert!(b.deliver_to(ADA, "kept").starts_with("250 "));
    eventually("site b says what is wrong", || {
        let status = b.roost(&["replication", "status", "--json"]).json();
        let behind = status[0]["sites"][0]["behind"][0].clone();
        (behind["user"] == ADA && behind["why"].as_str()?.contains("there is no user")).then_some(())
    });
    // Site b cannot know whether the user was deleted at site a or has not been added there yet
    // (conflict table row 40).
    assert!(b.deliver_to(ADA, "kept, too").starts_with("250 "));
    assert!(b.deliver_to(GRACE, "of another user").starts_with("250 "));
    std::fs::write(a.path("users"), users).unwrap();
    eventually("site a has the user again", || {
        b.roost(&["replication", "retry", ADA]).ok();
        let found = a.roost(&["fetch", "--json", ADA, "uid", "mailbox", "INBOX"]);
        (found.code == 0 && found.json().as_array()?.len() == 2).then_some(())
    });
    for site in [&a, &b] {
        // Mail that site b accepts between the two deletions is never seen by a user.
        b.deliver_to(ADA, "between");
        std::fs::write(site.path("users"), &others).unwrap();
    }
    eventually("mail for a user deleted at both sites is rejected permanently", || {
        [&a, &b].iter().all(|site| site.deliver_to(ADA, "refused").starts_with("550 ")).then_some(())
    });
    eventually("no work is pending for that user", || {
        b.roost(&["replication", "status"]).ok().ends_with("no account is behind\n").then_some(())
    });
}

#[test]
fn row_42_three_partitioned_sites_converge_for_clients_that_visited_each() {
    let (sites, _pki) = three_sites();
    let [a, b, c] = sites.each_ref();
    let all = [a, b, c];
    let mut sightings = ObservedUids::default();
    for subject in ["one", "two", "three", "four"] {
        assert!(a.deliver_to(ADA, subject).starts_with("250 "));
    }
    session(a).request("CREATE Work");
    session(a).request("CREATE Play");
    let before = converge(&all, &mut sightings, |shown| {
        shown.count("INBOX") == Some(4) && shown.count("Play") == Some(0)
    });
    let mut clients = [Client::new(true), Client::new(false)];
    catch_up(&mut clients, &all, &before, &mut sightings);
    let pauses = [(c, "a"), (c, "b"), (b, "a")];
    pauses.iter().for_each(|(site, from)| drop(site.roost(&["replication", "pause", from]).ok()));
    a.wait_for_peers(false);
    let scripts = [
        (a, ["UID MOVE 1 Work", "UID STORE 2 +FLAGS (\\Flagged)", "RENAME Play Games"]),
        (b, ["UID STORE 1 +FLAGS (seen-by-b)", "UID STORE 2 +FLAGS (\\Deleted)", "EXPUNGE"]),
        (c, ["UID MOVE 1 Play", "UID STORE 3 +FLAGS (\\Seen)", "UID COPY 4 Work"]),
    ];
    for (number, (site, commands)) in scripts.into_iter().enumerate() {
        let mut session = session(site);
        session.request("SELECT INBOX");
        commands.iter().for_each(|command| drop(session.request(command)));
        assert!(site.deliver_to(ADA, &format!("new-{number}")).starts_with("250 "));
        for client in &mut clients {
            client.resync(&imap(site), ADA, &mut sightings).unwrap();
        }
    }
    pauses.iter().for_each(|(site, from)| drop(site.roost(&["replication", "resume", from]).ok()));
    // INBOX has messages three and four and three new ones. The last move of message one put it in Play,
    // which is now Games.
    let is_joined =
        |shown: &Account| ["INBOX", "Work", "Games"].map(|name| shown.count(name)) == [5, 1, 1].map(Some);
    let shown = converge(&all, &mut sightings, is_joined);
    catch_up(&mut clients, &all, &shown, &mut sightings);
}
