//! Commands of sessions that have not been told yet that their messages were renumbered.

use std::collections::BTreeSet;

use crate::fixtures::node::{ADA, Node, SocketClient, eventually};
use crate::fixtures::pair::{Pair, pair};

fn select_inbox(site: &Node) -> SocketClient {
    let mut client = site.connect("imap");
    client.read_until("* OK ");
    client.command(&format!("a LOGIN {ADA} secret"), "a ");
    client.command("a SELECT INBOX", "a ");
    client
}

#[test]
fn commands_act_on_a_renumbered_message_until_the_session_is_told() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    a.roost(&["mailbox", "create", ADA, "Work"]).ok();
    assert!(a.deliver_to(ADA, "first").starts_with("250 "));
    eventually("site b has it", || (b.inbox_count(ADA) == 1).then_some(()));

    b.roost(&["replication", "pause", "a"]).ok();
    for subject in ["expunged", "moved", "read", "popped"] {
        assert!(a.deliver_to(ADA, subject).starts_with("250 "));
    }
    assert!(b.deliver_to(ADA, "at b").starts_with("250 "));
    eventually("site b assigns a UID", || {
        drop(select_inbox(&b));
        (b.inbox_count(ADA) == 2).then_some(())
    });

    let [mut expunging, mut moving, mut reading] = [(); 3].map(|()| select_inbox(&a));
    let mut pop = a.connect("pop3");
    pop.read_until("\r\n");
    pop.request(&format!("USER {ADA}"), "\r\n");
    pop.request("PASS secret", "\r\n");

    b.roost(&["replication", "resume", "a"]).ok();
    let count = |query| a.roost(&["search", ADA, query]).ok().lines().count();
    eventually("they are renumbered", || (count("mailbox INBOX uid 6:*") == 5).then_some(()));

    let stored = expunging.command("b STORE 2 +FLAGS (\\Deleted)", "b ");
    assert!(stored.contains("* 2 FETCH (FLAGS (\\Deleted") && stored.contains("b OK"), "{stored}");
    expunging.command("c UID EXPUNGE 2", "c OK");
    expunging.command("d UID STORE 4 +FLAGS (\\Flagged)", "d OK");

    assert!(moving.command("b MOVE 3 Work", "b ").contains(" 3 1] Moved"));
    assert!(reading.command("b FETCH 4 BODY[]", "b OK").contains("Subject: read"));

    assert!(pop.request("RETR 5", "\r\n.\r\n").contains("Subject: popped"));
    pop.request("DELE 5", "\r\n");
    assert!(pop.request("QUIT", "\r\n").starts_with("+OK"));

    let mut subjects = a.inbox_subjects(ADA);
    subjects.sort();
    assert_eq!(subjects, ["at b", "first", "read"]);
    assert_eq!(["mailbox Work all", "seen subject read", "flagged"].map(count), [1, 1, 0]);
}

/// Each site gets mail during a cut, so that site a's is renumbered afterwards.
fn cut_with_mail_at_both() -> Pair {
    let sites = pair([("", ""), ("", "")]);
    let Pair { a, b, .. } = &sites;
    assert!(a.deliver_to(ADA, "first").starts_with("250 "));
    eventually("site b has it", || (b.inbox_count(ADA) == 1).then_some(()));

    b.roost(&["replication", "pause", "a"]).ok();
    for subject in ["two", "three", "four"] {
        assert!(a.deliver_to(ADA, subject).starts_with("250 "));
    }
    assert!(b.deliver_to(ADA, "at b").starts_with("250 "));
    eventually("site b assigns a UID", || {
        drop(select_inbox(b));
        (b.inbox_count(ADA) == 2).then_some(())
    });
    sites
}

fn heal(Pair { a, b, .. }: &Pair) {
    b.roost(&["replication", "resume", "a"]).ok();
    for site in [a, b] {
        let renumbered = || site.roost(&["search", ADA, "mailbox INBOX uid 5:*"]).ok().lines().count();
        eventually("they are renumbered", || (renumbered() == 4).then_some(()));
    }
}

fn uidls(site: &Node) -> BTreeSet<String> {
    let mut pop = site.connect("pop3");
    pop.read_until("\r\n");
    pop.request(&format!("USER {ADA}"), "\r\n");
    pop.request("PASS secret", "\r\n");
    let listing = pop.request("UIDL", "\r\n.\r\n");
    pop.request("QUIT", "\r\n");
    listing.lines().skip(1).filter_map(|line| Some(line.split_once(' ')?.1.to_owned())).collect()
}

#[test]
fn a_renumbered_message_keeps_its_uidl_at_both_sites() {
    let mut sites = cut_with_mail_at_both();
    let downloaded = &uidls(&sites.a) | &uidls(&sites.b);
    assert_eq!(downloaded.len(), 5);

    heal(&sites);
    assert_eq!([uidls(&sites.a), uidls(&sites.b)], [downloaded.clone(), downloaded.clone()]);

    sites.a.stop();
    sites.a.start_again();
    assert_eq!(uidls(&sites.a), downloaded);
}

#[test]
fn uid_expunge_covers_what_the_session_has_marked_under_a_former_uid() {
    let sites = cut_with_mail_at_both();
    let [mut marking, mut other] = [(); 2].map(|()| select_inbox(&sites.a));
    marking.command("b UID STORE 3 +FLAGS.SILENT (\\Deleted)", "b OK");
    other.command("b UID STORE 4 +FLAGS.SILENT (\\Deleted)", "b OK");
    heal(&sites);

    assert!(marking.command("c UID STORE 2 +FLAGS (\\Deleted)", "c OK").contains("EXPUNGE"));
    marking.command("d UID EXPUNGE 2:4", "d OK");

    let mut subjects = sites.a.inbox_subjects(ADA);
    subjects.sort();
    assert_eq!(subjects, ["at b", "first", "four"]);
}
