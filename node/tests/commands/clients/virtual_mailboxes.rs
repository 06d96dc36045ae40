//! The UIDs and mod-sequences of virtual mailboxes over restarts, damage and sites.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use testkit::socket::Endpoint;

use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::{Session, between, number_after};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

const FLAGGED: &str =
    "[[mail.virtual]]\nname = \"Flagged\"\nmailboxes = [\"*\", \"-Trash\"]\nsearch = \"FLAGGED\"";

fn session(node: &Node) -> Session {
    Session::login_as(&Endpoint::Unix(node.path("run/imap")), ADA)
}

fn append(client: &mut Session, mailbox: &str, subject: u32) {
    client.append(mailbox, "\\Flagged", "01-Jan-2026 00:00:00 +0000", &format!("Subject: {subject}\r\n\r\n"));
}

/// The subject and flags of each UID in a FETCH.
fn fetch(client: &mut Session, modifier: &str) -> BTreeMap<u32, (u32, String)> {
    let response =
        client.request(&format!("UID FETCH 1:* (FLAGS BODY.PEEK[]){modifier}")).replace(" \\Recent", "");
    response
        .split(" FETCH ")
        .skip(1)
        .map(|line| {
            (
                number_after(line, "UID "),
                (number_after(line, "Subject: "), between(line, "FLAGS (", ")").to_owned()),
            )
        })
        .collect()
}

#[test]
fn a_client_that_resynchronizes_by_mod_sequence_misses_nothing() {
    let mut rng = StdRng::seed_from_u64(testkit::seed(7));
    let mut node = Node::prepare().with_sections(FLAGGED).started();
    session(&node).request("CREATE Work");
    let (mut names, mut cache, mut ever, mut modseq, mut validity) =
        (["Work", "Trash"], BTreeMap::new(), BTreeMap::new(), "1".to_owned(), None);
    for round in 0..90 {
        let mut client = session(&node);
        let [here, there] = if rng.random() { ["INBOX", names[0]] } else { [names[0], "INBOX"] };
        append(&mut client, here, round);
        let number = rng.random_range(
            1..=number_after(&client.request(&format!("STATUS {here} (MESSAGES)")), "MESSAGES "),
        );
        client.request(&format!("SELECT {here}"));
        client.request(&match rng.random_range(0..8) {
            0 => format!("MOVE {number} {there}"),
            1 => {
                names.reverse();
                format!("RENAME {} {}", names[1], names[0])
            }
            _ => format!(
                "STORE {number} FLAGS ({})",
                ["", "\\Flagged", "\\Flagged \\Seen", "\\Flagged $Work", "\\Deleted"][rng.random_range(0..5)]
            ),
        });
        client.request("CLOSE");
        if round % 20 == 9 {
            node.kill();
            node.start_again();
            client = session(&node);
        }
        let selected = client.request("SELECT Flagged");
        assert_eq!(
            *validity.get_or_insert(number_after(&selected, "UIDVALIDITY ")),
            number_after(&selected, "UIDVALIDITY ")
        );
        let (all, highest) = (fetch(&mut client, ""), between(&selected, "HIGHESTMODSEQ ", "]").to_owned());
        if highest != modseq {
            cache.extend(fetch(&mut client, &format!(" (CHANGEDSINCE {modseq})")));
            cache.retain(|uid, _| all.contains_key(uid));
        }
        modseq = highest;
        assert_eq!(cache, all, "round {round}");
        assert!(all.iter().all(|(uid, (subject, _))| ever.entry(*uid).or_insert(*subject) == subject));
        let mut expected = BTreeMap::new();
        for mailbox in ["INBOX", names[0]].into_iter().filter(|name| *name != "Trash") {
            client.request(&format!("EXAMINE {mailbox}"));
            expected
                .extend(fetch(&mut client, "").into_values().filter(|(_, flags)| flags.contains("Flagged")));
        }
        assert_eq!(all.len(), expected.len());
        assert_eq!(all.into_values().collect::<BTreeMap<_, _>>(), expected, "round {round}");
    }
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn another_site_another_definition_and_a_damaged_map_each_have_their_own_uidvalidity() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""), ("", "")]);
    a.add_sections(FLAGGED);
    b.add_sections(FLAGGED);
    start_sites([&mut a, &mut b]);
    append(&mut session(&a), "INBOX", 1);
    let validity = |node: &Node| {
        eventually("the message", || {
            let selected = session(node).request("SELECT Flagged");
            selected.contains("* 1 EXISTS").then(|| number_after(&selected, "UIDVALIDITY "))
        })
    };
    let mut seen = std::collections::BTreeSet::from([validity(&a), validity(&b)]);
    a.restart_with("\"FLAGGED\"", "\"UNSEEN\"");
    seen.insert(validity(&a));
    a.stop();
    let truncate = ["-path", "*/virtual/*", "-type", "f", "-exec", "truncate", "-s", "40", "{}", "+"];
    assert!(
        std::process::Command::new("find").arg(a.path("mail")).args(truncate).status().unwrap().success()
    );
    a.start_again();
    seen.insert(validity(&a));
    assert_eq!(seen.len(), 4);
}

#[test]
fn all_mail_is_the_same_after_a_restart_and_follows_changes_made_while_it_was_not_loaded() {
    let mut node = Node::prepare().with_sections("[[mail.virtual]]\nname = \"All\"").started();
    let mut client = session(&node);
    client.request("CREATE Work");
    (0..150).for_each(|subject| append(&mut client, ["INBOX", "Work"][subject as usize % 2], subject));
    let read = |node: &Node, mailbox: &str| {
        let mut client = session(node);
        let status = client.request(&format!("STATUS {mailbox} (MESSAGES UNSEEN SIZE)"));
        let totals = ["MESSAGES ", "UNSEEN ", "SIZE "].map(|item| number_after(&status, item));
        let has_keyword = client.request(&format!("EXAMINE {mailbox}")).contains("$Work");
        (totals, has_keyword, fetch(&mut client, ""))
    };
    let mut known = read(&node, "All").2;
    for change in
        ["NOOP", "STORE 1:9 FLAGS (\\Seen $Work)", "NOOP", "MOVE 70 INBOX", "STORE 2 FLAGS (\\Deleted)"]
    {
        node.stop();
        node.start_again();
        let mut client = session(&node);
        ["SELECT Work", change, "CLOSE"].iter().for_each(|command| drop(client.request(command)));
        let [all, inbox, work] = ["All", "INBOX", "Work"].map(|mailbox| read(&node, mailbox));
        assert_eq!((all.0, all.1), ([0, 1, 2].map(|at| inbox.0[at] + work.0[at]), work.1), "{change}");
        let expected: BTreeMap<_, _> = inbox.2.into_values().chain(work.2.into_values()).collect();
        assert_eq!(all.2.values().cloned().collect::<BTreeMap<_, _>>(), expected, "{change}");
        let is_new =
            |(uid, (subject, _)): &(&u32, &(u32, String))| known.get(uid).map(|old| old.0) != Some(*subject);
        assert_eq!(all.2.iter().filter(is_new).count(), usize::from(change.starts_with("MOVE")), "{change}");
        known = all.2;
    }
}

#[test]
fn the_first_use_succeeds_while_mail_arrives() {
    const MAILBOXES: usize = 20;
    let sections: Vec<_> =
        (0..MAILBOXES).map(|number| FLAGGED.replace("Flagged", &format!("V{number}"))).collect();
    let node = Node::prepare().with_sections(&sections.join("\n")).started();

    let mut writer = session(&node);
    let mut reader = session(&node);
    let reading = std::thread::spawn(move || {
        for number in (0..MAILBOXES).step_by(2) {
            reader.request(&format!("EXAMINE V{number}"));
            reader.request(&format!("STATUS V{} (MESSAGES)", number + 1));
        }
    });
    while !reading.is_finished() {
        append(&mut writer, "INBOX", 1);
    }
    reading.join().unwrap();
}

#[test]
fn messages_age_into_and_out_of_a_search_without_changing() {
    let mut node = Node::prepare().with_sections(
        "[[mail.virtual]]\nname = \"Aging\"\nmailboxes = [\"INBOX\"]\nsearch = \"OLDER 3600 YOUNGER 10800\"",
    );
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };
    let count_after = |minutes: u64| {
        clock.set_ahead(std::time::Duration::from_mins(minutes));
        number_after(&session(&node).request("STATUS Aging (MESSAGES)"), "MESSAGES ")
    };

    // The session keeps the virtual mailbox loaded.
    let _client = session(&node);
    assert_eq!(count_after(0), 0);
    node.save(ADA, "INBOX", "Subject: 1\r\n\r\n");
    assert_eq!([0, 30, 90].map(count_after), [0, 0, 1]);
    node.save(ADA, "INBOX", "Subject: 2\r\n\r\n");
    assert_eq!([120, 160, 200, 280, 160].map(count_after), [1, 2, 1, 0, 2]);
}

#[test]
fn a_message_that_no_longer_matches_leaves_at_an_expunge_and_stays_in_its_mailbox() {
    let node = Node::prepare().with_sections(FLAGGED).started();
    let mut client = session(&node);
    append(&mut client, "INBOX", 1);
    client.request("SELECT Flagged");

    assert!(!(client.request("STORE 1 -FLAGS (\\Flagged)") + &client.request("NOOP")).contains("EXPUNGE"));
    assert!(client.request("EXPUNGE").contains("* 1 EXPUNGE"));
    assert!(client.request("STATUS INBOX (MESSAGES)").contains("MESSAGES 1"));
}

#[test]
fn clients_learn_where_a_message_is_stored() {
    let node = Node::prepare().with_sections(FLAGGED).started();
    let mut client = session(&node);
    client.request("CREATE \"Old B&APw-ro\"");
    for (mailbox, subject) in [("INBOX", 1), ("INBOX", 2), ("\"Old B&APw-ro\"", 3)] {
        append(&mut client, mailbox, subject);
        client.request("SELECT Flagged");
    }

    let fetched = client.request("FETCH 2:3 (X-MAILBOX X-REAL-UID)");
    assert!(fetched.contains("* 2 FETCH (X-MAILBOX INBOX X-REAL-UID 2)"), "{fetched}");
    assert!(fetched.contains("* 3 FETCH (X-MAILBOX \"Old B&APw-ro\" X-REAL-UID 1)"), "{fetched}");
    for (keys, found) in [
        ("X-MAILBOX Old*", " 3"),
        ("X-REAL-UID 1", " 1 3"),
        ("X-MAILBOX inbox X-REAL-UID 2:*", " 2"),
        ("X-MAILBOX None", ""),
    ] {
        assert!(client.request(&format!("SEARCH {keys}")).contains(&format!("* SEARCH{found}\r")), "{keys}");
    }
}

#[test]
fn a_virtual_source_is_served_or_named() {
    let entry = |name: &str, sources: &str| {
        format!("\n[[mail.virtual]]\nname = \"{name}\"\nmailboxes = [{sources}]\nsearch = \"SUBJECT 2\"")
    };
    let sections = [FLAGGED, &entry("Second", "\"Flagged\""), &entry("Mixed", "\"Flagged\", \"Sent\"")];
    let node = Node::prepare().with_sections(&sections.concat()).started();

    let mut client = session(&node);
    append(&mut client, "INBOX", 1);
    append(&mut client, "INBOX", 2);
    node.save(ADA, "INBOX", "Subject: 2\r\n\r\n");
    assert!(client.request("STATUS Second (MESSAGES)").contains("MESSAGES 1"));
    assert!(node.log().contains("Mixed lacks the messages of Flagged"));
}
