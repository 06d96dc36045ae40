//! Users who are renamed with `userdb_account`, and new users who get their old names.

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

const LOVELACE: &str = "lovelace@example.org";

fn users(nodes: &[&Node], lines: &[&str]) {
    for node in nodes {
        std::fs::write(node.path("users"), lines.join("\n") + "\n").unwrap();
    }
}

fn inbox(node: &Node, user: &str) -> serde_json::Value {
    node.roost(&["fetch", "--json", user, "uid guid hdr.subject", "mailbox", "INBOX"]).json()
}

#[test]
fn a_renamed_user_keeps_the_mail_at_both_sites_and_a_new_user_of_the_old_name_cannot_see_it() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    for queue_id in ["one", "two"] {
        assert!(a.deliver_to(ADA, queue_id).starts_with("250 "));
    }
    let before = eventually("both have it", || {
        let [of_a, of_b] = [&a, &b].map(|site| inbox(site, ADA));
        (of_a == of_b && of_a.as_array().unwrap().len() == 2).then_some(of_a)
    });
    let mut client = a.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");

    let renamed = format!("{LOVELACE}:{{PLAIN}}secret::::::userdb_account={ADA}");
    users(&[&a, &b], &[&renamed]);
    assert_eq!(inbox(&a, LOVELACE), before);
    assert_eq!(inbox(&b, LOVELACE), before);
    client.read_until("* BYE");
    assert!(b.deliver_to(LOVELACE, "three").starts_with("250 "));
    eventually("it is at the other site", || (a.inbox_count(LOVELACE) == 3).then_some(()));
    assert!(a.deliver_to(ADA, "four").starts_with("550 "), "no user has that name");

    // A new user gets the old name.
    let new = format!("{ADA}:{{PLAIN}}other::::::");
    users(&[&a, &b], &[&renamed, &new]);
    assert!(a.deliver_to(ADA, "four").starts_with("451 "), "it is not clear whose it is");
    assert!(a.roost(&["fetch", ADA, "uid", "all"]).fails(75).contains("give one of them userdb_account"));
    users(&[&a, &b], &[&renamed, &format!("{new}userdb_account=ada.2@example.org")]);
    assert_eq!(a.inbox_count(ADA), 0);
    assert!(a.deliver_to(ADA, "five").starts_with("250 "));
    eventually("the new account is at both sites", || (b.inbox_count(ADA) == 1).then_some(()));
    assert_eq!((a.inbox_count(LOVELACE), b.inbox_count(LOVELACE)), (3, 3));

    // Both sites must map a user to the same account.
    users(
        &[&b],
        &[
            &renamed,
            &new.replace(ADA, "grace@example.org"),
            &format!("{new}userdb_account=ada.3@example.org"),
        ],
    );
    b.stop();
    b.start_again();
    assert!(a.deliver_to(ADA, "six").starts_with("250 "));
    eventually("it is told", || {
        let status = a.roost(&["replication", "status", "--json"]).ok();
        status.contains("set the same userdb_account at both sites").then_some(())
    });
}
