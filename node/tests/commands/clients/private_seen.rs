//! A `\Seen` for each user of a shared mailbox.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::{Session, between, number_after};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

const ALAN: &str = "alan@example.org";
const LOVELACE: &str = "lovelace@example.org";
const PLANS: &str = "shared/grace@example.org/Plans";
const DATE: &str = "01-Jan-2026 00:00:00 +0000";

fn start() -> Node {
    let node = Node::prepare();
    enable(&node);
    node.started()
}

fn enable(node: &Node) {
    node.set_users([ADA, GRACE, ALAN, LOVELACE].map(|user| format!("{user}:{{PLAIN}}secret\n")).concat());
    node.add_sections("[acl]\nprivate_seen = true");
}

fn login(node: &Node, user: &str) -> Session {
    Session::login_as(&Endpoint::Unix(node.path("run/imap")), user)
}

fn add(client: &mut Session, mailbox: &str, flags: &str, subject: &str) {
    client.append(mailbox, flags, DATE, &format!("Subject: {subject}\r\n\r\ntext\r\n"));
}

/// Grace shares four messages with everybody. She has seen the first.
fn share_plans(node: &Node) {
    let mut grace = login(node, GRACE);
    grace.request("CREATE Plans");
    grace.request("SETACL Plans anyone lrswitek");
    for (flags, subject) in [("\\Seen", "1"), ("", "2"), ("", "3"), ("", "4")] {
        add(&mut grace, "Plans", flags, subject);
    }
}

/// The subjects of the messages that the user has not seen, sorted. STATUS, SEARCH and FETCH must agree.
fn unseen(node: &Node, user: &str) -> Option<String> {
    let mailbox = if user == GRACE { "Plans" } else { PLANS };
    let mut client = login(node, user);
    let status = client.try_request(&format!("STATUS {mailbox} (UNSEEN)")).ok()?;
    client.request(&format!("EXAMINE {mailbox}"));
    let found = between(&client.request("SEARCH UNSEEN"), "* SEARCH", "\r").split_whitespace().count();

    let fetched = client.request("UID FETCH 1:* (FLAGS BODY.PEEK[HEADER])");
    let messages = fetched
        .split(" FETCH (")
        .filter(|message| message.contains("Subject: ") && !message.contains("\\Seen"));
    let mut subjects: Vec<&str> = messages.map(|message| between(message, "Subject: ", "\r")).collect();
    subjects.sort_unstable();
    (number_after(&status, "UNSEEN ") as usize == subjects.len() && found == subjects.len())
        .then(|| subjects.join(" "))
}

#[test]
fn each_user_has_their_own_flag_and_shares_the_others() {
    let mut node = start();
    share_plans(&node);

    let mut ada = login(&node, ADA);
    let mut idle = login(&node, ADA);
    idle.request(&format!("SELECT {PLANS}"));
    let selected = ada.request(&format!("SELECT {PLANS} (CONDSTORE)"));
    assert!(selected.contains("[UNSEEN 1]"), "{selected}");
    let modseq = between(&selected, "HIGHESTMODSEQ ", "]");

    assert!(ada.request("FETCH 1 BODY[]").contains("\\Seen"));
    ada.request("STORE 3 FLAGS (\\Seen \\Flagged)");
    assert!(idle.request("NOOP").contains("* 1 FETCH (FLAGS (\\Seen"));
    assert!(
        ada.request(&format!("STORE 1 (UNCHANGEDSINCE {modseq}) -FLAGS (\\Seen)")).contains("[MODIFIED 1]")
    );

    // A checkpoint and the journal must each keep the flags and their mod-sequences.
    for stop in [Node::kill, |node: &mut Node| _ = node.stop()] {
        assert_eq!([ADA, ALAN, GRACE].map(|user| unseen(&node, user).unwrap()), ["2 4", "1 2 3 4", "2 3 4"]);
        stop(&mut node);
        node.start_again();

        let mut ada = login(&node, ADA);
        assert!(ada.request(&format!("SELECT {PLANS}")).contains("[UNSEEN 2]"));
        let changed = ada.request(&format!("FETCH 1:* (FLAGS) (CHANGEDSINCE {modseq})"));
        let numbers: Vec<_> =
            changed.lines().filter_map(|line| line.split_once(" FETCH (")).map(|(start, _)| start).collect();
        assert_eq!(numbers, ["* 1", "* 3"]);
    }

    let mut alan = login(&node, ALAN);
    alan.request(&format!("SELECT {PLANS}"));
    assert!(alan.request("FETCH 3 FLAGS").contains("FLAGS (\\Flagged"));
    alan.request("STORE 1:4 +FLAGS (\\Seen)");
    alan.request("STORE 2 FLAGS (\\Deleted)");
    assert_eq!(unseen(&node, ALAN).unwrap(), "2");
    alan.request("EXPUNGE");
    assert_eq!([ADA, ALAN, GRACE].map(|user| unseen(&node, user).unwrap()), ["4", "", "3 4"]);
}

#[test]
fn a_message_that_a_guest_adds_is_seen_only_by_that_guest() {
    let node = start();
    share_plans(&node);

    let mut ada = login(&node, ADA);
    add(&mut ada, PLANS, "\\Seen", "appended");
    add(&mut ada, "INBOX", "\\Seen", "copied");
    ada.request("SELECT INBOX");
    ada.request(&format!("COPY 1 {PLANS}"));

    ada.request(&format!("CREATE {PLANS}/Old"));
    ada.request(&format!("SELECT {PLANS}"));
    ada.request("STORE 2 +FLAGS (\\Seen)");
    ada.request("COPY 1:2 INBOX");
    assert!(ada.request("STATUS INBOX (MESSAGES UNSEEN)").contains("MESSAGES 3 UNSEEN 1"));
    ada.request(&format!("MOVE 1:2 {PLANS}/Old"));
    ada.request(&format!("SELECT {PLANS}/Old"));
    assert!(ada.request("SEARCH SEEN").contains("* SEARCH 2\r"));

    assert_eq!(unseen(&node, ADA).unwrap(), "3 4");
    assert_eq!(unseen(&node, GRACE).unwrap(), "3 4 appended copied");
}

#[test]
fn flags_follow_a_rename_survive_a_restore_and_never_reach_the_next_user_of_a_name() {
    let mut node = start();
    node.write("run/backup/.keep", "");
    node.take_ownership("run/backup");
    node.restart_adding("[backup]\nto = \"run/backup\"");
    share_plans(&node);
    for user in [ADA, ALAN] {
        let mut reader = login(&node, user);
        reader.request(&format!("SELECT {PLANS}"));
        reader.request("STORE 1:3 +FLAGS (\\Seen)");
    }

    node.roost(&["account", "rename", ADA, LOVELACE]).ok();
    node.roost(&["account", "delete", ALAN, "--yes"]).ok();
    let mut lovelace = login(&node, LOVELACE);
    lovelace.request(&format!("SELECT {PLANS}"));
    lovelace.request("STORE 2 -FLAGS (\\Seen)");
    let expected = ["2 4", "1 2 3 4", "1 2 3 4"];
    assert_eq!([LOVELACE, ADA, ALAN].map(|user| unseen(&node, user).unwrap()), expected);

    node.roost(&["backup", "create", "-A"]).ok();
    node.stop();
    for lost in ["mail", "state"] {
        std::fs::remove_dir_all(node.path(lost)).unwrap();
    }
    node.start_again();
    node.roost(&["restore", "-A"]).ok();
    assert_eq!([LOVELACE, ADA, ALAN].map(|user| unseen(&node, user).unwrap()), expected);
    assert!(login(&node, LOVELACE).request("LIST \"\" *").contains(PLANS));
}

#[test]
fn two_users_read_at_two_sites_through_a_link_cut() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""); 2]);
    enable(&a);
    enable(&b);
    start_sites([&mut a, &mut b]);
    share_plans(&a);
    let agree = |user, expected: &str| {
        for site in [&a, &b] {
            eventually("both sites agree", || unseen(site, user).filter(|subjects| subjects == expected));
        }
    };
    let change = |site, user, subject: &str, change: &str| {
        let mut reader = login(site, user);
        reader.request(&format!("SELECT {PLANS}"));
        let found = reader.request(&format!("SEARCH SUBJECT {subject}"));
        reader.request(&format!("STORE {} {change}FLAGS (\\Seen)", number_after(&found, "* SEARCH ")));
    };
    agree(ALAN, "1 2 3 4");
    change(&b, ADA, "4", "+");
    agree(ADA, "1 2 3");

    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    // Each site numbers a message of its own, so one of them gets another UID when the sites meet.
    for (site, subject) in [(&a, "early"), (&b, "late")] {
        add(&mut login(site, GRACE), "Plans", "", subject);
        eventually("the site numbers the message", || {
            unseen(site, ADA).filter(|subjects| subjects.contains(subject))
        });
    }
    for (site, user, subject, sign) in [
        (&a, ADA, "1", "+"),
        (&a, ADA, "4", "-"),
        (&a, ADA, "early", "+"),
        (&b, ADA, "2", "+"),
        (&b, ALAN, "3", "+"),
        (&b, ALAN, "late", "+"),
    ] {
        change(site, user, subject, sign);
    }
    let mut cached = login(&b, ADA);
    let before = cached.request(&format!("SELECT {PLANS} (CONDSTORE)"));

    b.roost(&["replication", "resume", "a"]).ok();
    agree(ADA, "3 4 late");
    agree(ALAN, "1 2 4 early");
    agree(GRACE, "2 3 4 early late");

    let changed = cached
        .request(&format!("UID FETCH 1:4 FLAGS (CHANGEDSINCE {})", between(&before, "HIGHESTMODSEQ ", "]")));
    assert!(
        changed.contains("UID 1 ") && changed.contains("UID 4 ") && !changed.contains("UID 2 "),
        "{changed}"
    );

    // The message gets its UID from the other site.
    add(&mut login(&b, ADA), PLANS, "\\Seen", "sent");
    agree(GRACE, "2 3 4 early late sent");
    agree(ADA, "3 4 late");
}
