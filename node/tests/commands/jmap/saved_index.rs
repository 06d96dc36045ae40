//! The index of a large account outlives its node.

use std::os::unix::fs::MetadataExt as _;

use serde_json::{Value, json};
use testkit::storage::{P256, encryption_keys};

use super::{Calls, Server};
use crate::fixtures::node::Node;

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

fn screen(server: &Server) -> Value {
    let mut ada = server.ada();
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
    let written = || path.metadata().ok().map(|file| (file.ino(), file.ctime_nsec()));
    let before = written();

    server.node.start_again();
    (screen(server), written() != before)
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

    let put_back = format!("cp -a {INDEX} old/{INDEX}; rm -r mail state; mv old/* .");
    assert_eq!(screen_after_a_stop(&mut server, |node| shell(node, &put_back)), (first, true));
}
