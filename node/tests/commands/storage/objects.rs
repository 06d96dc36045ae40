//! Object storage in a real S3 server.

use std::time::Duration;

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, RequestCounter, bucket_keys, encryption_keys};

use super::*;
use crate::node::eventually;

fn start(keys: &str) -> Option<(Node, DatabaseProcess, RequestCounter)> {
    let (server, mut node) = (DatabaseProcess::minio(false)?, Node::start());
    let counter = RequestCounter::start(server.port, Duration::ZERO);
    configure(&mut node, &(bucket_keys(counter.address) + keys));
    Some((node, server, counter))
}

fn object_count(node: &Node, server: &DatabaseProcess) -> usize {
    shell(node, &format!("find {} -name xl.meta", server.path("data/mail"))).lines().count()
}

#[test]
fn a_message_costs_one_put_and_one_get_and_an_outage_loses_nothing() {
    let Some((mut node, mut server, counter)) = start("format = \"objects\"\nobjects.cache = \"0\"") else {
        return;
    };
    let mut client = Session::login(&imap(&node));
    counter.take();
    fill(&imap(&node));
    for command in ["LIST \"\" *", "SELECT INBOX", "FETCH 1:* (FLAGS RFC822.SIZE INTERNALDATE)"] {
        client.request(command);
    }
    assert_eq!(counter.take(), [3, 0]);
    client.request("FETCH 1:* BODY.PEEK[]");
    assert_eq!(counter.take(), [0, 2]);
    assert_eq!(shell(&node, "grep -rl marmalade mail/example.org || true"), "");
    let before = view(&imap(&node));
    server.stop();
    assert!(node.deliver_to(ADA, "later").starts_with('4'));
    assert!(client.try_request("FETCH 1 BODY.PEEK[]").unwrap_err().contains("UNAVAILABLE"));
    assert_ne!(node.roost(&["verify", ADA, "--repair"]).code, 0);
    node.roost(&["account", "delete", ADA, "--yes"]).fails(75);
    node.restart_with("cache = \"0\"", "cache = \"100M\"");
    server.start();
    eventually("the server is back", || (node.roost(&["verify", ADA]).code == 0).then_some(()));
    assert_eq!(view(&imap(&node)), before);
    counter.take();
    assert!(node.deliver_to(ADA, "later").starts_with("250"));
    assert_eq!((view(&imap(&node))[0].1, counter.take()), (3, [1, 0]));
    // A cached copy must not hide the loss of an object.
    shell(&node, &format!("rm -r $(ls -dt {}/*/*/* | head -1)", server.path("data/mail/test")));
    assert_eq!(node.roost(&["verify", ADA, "--json"]).stdout.matches("\"missing\"").count(), 1);
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(object_count(&node, &server), 0);
}

#[test]
fn mail_moves_to_the_bucket_and_back() {
    let Some((mut node, server, _)) = start("format = \"mdbox\"\nalternative = \"objects\"") else { return };
    fill(&imap(&node));
    let (before, keys) = (view(&imap(&node)), encryption_keys(&node.path("site"), P256));
    configure(&mut node, &keys);
    for (command, option, objects) in [
        ("altmove", "--before=1d", 0),
        ("altmove", "--before=2099-01-01", 3),
        ("altmove", "--reverse", 0),
        ("convert", "--to=objects", 3),
        ("convert", "--to=maildir", 0),
    ] {
        node.roost(&[command, ADA, option]).ok();
        assert_eq!((object_count(&node, &server), &view(&imap(&node))), (objects, &before), "{option}");
        assert_eq!(shell(&node, "find mail/example.org -size +300k").is_empty(), objects > 0, "{option}");
    }
    assert_no_clear_text(&node);
}
