//! Commands of sessions that have not been told yet that their messages were renumbered.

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
