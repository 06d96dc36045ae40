//! The index of a large account outlives its node.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde_json::{Value, json};
use testkit::client::jmap::Jmap;
use testkit::storage::{P256, encryption_keys};

use super::roaming::until_served;
use super::{Calls, Server};
use crate::fixtures::node::{ADA, Node, SocketClient, TIMEOUT, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{addresses, pki, prepared_site, start_sites};

const INDEX: &str = "mail/example.org/ada/.roost/jmap/index";
const MESSAGES: usize = 1050;

/// Each thread has three messages.
fn start_with_large_inbox(node: Node) -> Server {
    let mut server = Server::start_on(node);
    server.node.stop();
    for part in ["new/.keep", "tmp/.keep"] {
        server.node.write(&format!("mail/example.org/ada/Maildir/{part}"), "");
    }
    for number in 0..MESSAGES {
        let text = format!("Subject: topic\nReferences: <{}@x>\n\n{number}\n", number / 3);
        server.node.write(&format!("mail/example.org/ada/Maildir/cur/{}.a.host:2,", 1000 + number), &text);
    }
    server.node.take_ownership("mail");
    server.node.start_again();
    server
}

/// The same messages, by IMAP.
fn append_large_inbox(mut imap: SocketClient, user: &str) {
    let literal = |number: usize| {
        let text = format!("Subject: topic\r\nReferences: <{}@x>\r\n\r\n{number}\r\n", number / 3);
        format!(" {{{}+}}\r\n{text}", text.len())
    };
    imap.request(&format!("a LOGIN {user} secret"), "a OK");
    for batch in Vec::from_iter(0..MESSAGES).chunks(350) {
        imap.request(
            &format!("b APPEND INBOX{}", String::from_iter(batch.iter().copied().map(literal))),
            "b OK",
        );
    }
}

/// Changes whenever the file is written again.
fn stamp(index: &Path) -> Option<(u64, i64)> {
    index.metadata().ok().map(|file| (file.ino(), file.mtime_nsec()))
}

fn screen(server: &Server) -> Value {
    screen_of(server.ada())
}

fn screen_of(mut ada: Jmap) -> Value {
    let ids = ada.query(json!({ "filter": { "hasKeyword": "marmalade" } }));
    let threads = ada.ok("Email/query", json!({ "collapseThreads": true, "calculateTotal": true }));
    let emails =
        ada.ok("Email/get", json!({ "ids": ids, "properties": ["threadId", "mailboxIds", "keywords"] }));
    json!([ada.ok("Mailbox/get", json!({})), threads, emails])
}

/// The screen after a start, and whether the index was written for it.
fn screen_after_a_stop(server: &mut Server, meanwhile: impl FnOnce(&Node)) -> (Value, bool) {
    server.node.stop();
    meanwhile(&server.node);
    let path = server.node.path(INDEX);
    let before = stamp(&path);

    server.node.start_again();
    (screen(server), stamp(&path) != before)
}

#[test]
fn a_saved_index_with_later_changes_shows_the_same_as_a_new_one() {
    let node = Node::prepare();
    let keys = encryption_keys(&node.path("keys"), P256);
    let mut server = start_with_large_inbox(node.with_mail(&format!("{keys}\n")));
    server.imap().request("c STORE 1:4 +FLAGS.SILENT (marmalade)", "c OK");
    let first = screen(&server);
    assert_eq!(first[1]["total"], MESSAGES / 3);
    let saved = std::fs::read(server.node.path(INDEX)).unwrap();
    assert!(!saved.windows(9).any(|part| part == b"marmalade"));

    let changes = "c CREATE One\r\nd COPY 3:8 One\r\ne STORE 2:9 +FLAGS.SILENT (\\Seen marmalade)\r\n\
        f STORE 1,10:12 +FLAGS.SILENT (\\Deleted)\r\ng UID EXPUNGE 1:10\r\nh MOVE 20:25 One";
    server.imap().request(changes, "h OK");
    let (restored, is_new) = screen_after_a_stop(&mut server, |_| ());
    assert!(!is_new && restored != first);

    let cut = |node: &Node| std::fs::write(node.path(INDEX), &saved[..saved.len() / 2]).unwrap();
    assert_eq!(screen_after_a_stop(&mut server, cut), (restored, true));
}

#[test]
fn an_index_with_changes_that_the_account_has_lost_is_not_used() {
    let mut server = start_with_large_inbox(Node::prepare());
    let first = screen(&server);
    let shell = |node: &Node, line: &str| {
        let status = std::process::Command::new("sh").args(["-ec", line]).current_dir(node.path("")).status();
        assert!(status.unwrap().success());
    };
    screen_after_a_stop(&mut server, |node| shell(node, "mkdir old; cp -a mail state old"));

    // Enough changes to have the index saved again.
    server.imap().request("c STORE 1:* +FLAGS.SILENT (a)\r\nd STORE 1:* FLAGS.SILENT (\\Seen)", "d OK");
    assert_eq!(screen(&server)[0]["list"][0]["unreadEmails"], 0);

    // Without its seals, the site does not notice, as after a snapshot.
    let put_back = format!(
        "cp -a {INDEX} old/{INDEX}; rm -r mail state old/mail/.roost/seal old/state/raft/seal; mv old/* ."
    );
    assert_eq!(screen_after_a_stop(&mut server, |node| shell(node, &put_back)), (first, true));
}

#[test]
fn a_saved_index_moves_with_the_home_of_a_renamed_account() {
    let mut server = start_with_large_inbox(Node::prepare());
    let first = screen(&server);
    let saved = stamp(&server.node.path(INDEX)).unwrap();

    let renamed = "lovelace@example.org";
    server.node.roost(&["account", "rename", ADA, renamed]).ok();
    server.node.set_users(format!("{renamed}:{{PLAIN}}secret::::::\n"));
    // The move ends the user's sessions.
    let moved = server.node.path(&INDEX.replace("/ada/", "/lovelace/"));
    eventually("the home has moved", || stamp(&moved));
    server.node.stop();
    server.node.start_again();

    assert_eq!(screen_of(Jmap::login(server.address, renamed, "secret", TIMEOUT).unwrap()), first);
    assert_eq!(stamp(&moved), Some(saved));
}

#[test]
fn the_next_owner_uses_the_saved_index() {
    let user = user(0);
    let mut nodes = Nodes::prepare(3, 3, 1);
    let address = [1, 2, 3].map(|id| nodes.add_jmap(id))[0];
    nodes.start_all();
    nodes.save(1, &user, "Subject: first\n\nx\n");
    nodes.move_account(&user, 1);
    append_large_inbox(nodes.connect(1, "imap").unwrap(), &user);

    let total = || {
        let mailboxes =
            until_served(|| Jmap::login(address, &user, "secret", TIMEOUT)?.call("Mailbox/get", json!({})));
        mailboxes["list"][0]["totalEmails"].clone()
    };
    assert_eq!(total(), MESSAGES + 1);
    let index = nodes.path(&INDEX.replace("/ada/", "/user0/"));
    let saved = stamp(&index).unwrap();

    nodes.move_account(&user, 2);
    nodes.save(3, &user, "Subject: late\n\nx\n");
    assert_eq!(total(), MESSAGES + 2);
    assert_eq!(stamp(&index), Some(saved));
}

#[test]
fn a_saved_index_follows_what_the_other_site_did_during_a_stop() {
    let pki = pki(&["a", "b"]);
    let addresses = addresses::<2>();
    let [mut a, mut b] =
        [0, 1].map(|own| Server::prepare(prepared_site(pki.path(), own, &addresses, ("", ""))));
    start_sites([&mut a.node, &mut b.node]);

    // The states differ between sites.
    let content = |server: &Server| {
        let screen = screen(server);
        json!([screen[0]["list"], screen[1]["ids"], screen[2]["list"]])
    };
    append_large_inbox(a.node.connect("imap"), ADA);
    eventually("site b has the mail", || (b.node.count_in("INBOX") == MESSAGES).then_some(()));
    let first = content(&b);
    let saved = stamp(&b.node.path(INDEX)).unwrap();

    b.node.stop();
    a.imap().request(
        "c STORE 1:4 +FLAGS.SILENT (marmalade)\r\nd STORE 4:9 +FLAGS.SILENT (\\Deleted)\r\ne EXPUNGE",
        "e OK",
    );
    b.node.start_again();
    eventually("site b has the changes", || (b.node.count_in("INBOX") == MESSAGES - 6).then_some(()));

    let later = eventually("the sites agree", || Some(content(&b)).filter(|of_b| *of_b == content(&a)));
    assert_ne!(later, first);
    assert_eq!(stamp(&b.node.path(INDEX)), Some(saved));
}
