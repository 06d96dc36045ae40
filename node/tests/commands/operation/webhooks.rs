//! Events for webhooks: their content, their retries, and which site sends them.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use hmac::{Hmac, KeyInit as _, Mac as _};
use parking_lot::Mutex;
use serde_json::Value;
use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

type Received = Vec<(u16, Value)>;

struct Receiver {
    address: String,
    /// The status to reply with, and the correctly signed events with the status that each got.
    state: Arc<Mutex<(u16, Received)>>,
    _runtime: tokio::runtime::Runtime,
}

impl Receiver {
    fn start(status: u16) -> Self {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let (address, state) =
            (listener.local_addr().unwrap().to_string(), Arc::new(Mutex::new((status, Vec::new()))));
        let shared = Arc::clone(&state);
        let handler = move |headers: HeaderMap, body: String| async move {
            let mac = Hmac::<sha2::Sha256>::new_from_slice(b"key").unwrap().chain_update(&body).finalize();
            assert_eq!(headers["x-roost-signature"], format!("sha256={}", hex::encode(mac.into_bytes())));
            let (status, events) = &mut *shared.lock();
            events.push((*status, serde_json::from_str(&body).unwrap()));
            StatusCode::from_u16(*status).unwrap()
        };
        runtime.spawn(
            axum::serve(listener, axum::Router::new().route("/hook", axum::routing::post(handler)))
                .into_future(),
        );
        Self { address, state, _runtime: runtime }
    }

    fn section(&self, events: &str) -> String {
        format!(
            "[[events.webhook]]\nurl = \"http://{}/hook\"\nsecret = \"key\"\nevents = {:?}\n",
            self.address,
            events.split(' ').collect::<Vec<_>>()
        )
    }

    fn wait_for(&self, status: u16, count: usize) -> Vec<Value> {
        eventually("events", || {
            let events: Vec<_> = self
                .state
                .lock()
                .1
                .iter()
                .filter(|(got, _)| *got == status)
                .map(|(_, event)| event.clone())
                .collect();
            (events.len() >= count).then_some(events)
        })
    }
}

fn start(sections: String) -> Node {
    Node::prepare().with_sections(&sections).started()
}

fn column(events: &[Value], field: &str) -> String {
    events.iter().map(|event| event[field].as_str().unwrap_or("-")).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_kind_of_change_is_posted_in_order() {
    let receiver = Receiver::start(204);
    let node = start(
        receiver.section("message_new message_expunged flags_changed mailbox_changed login quota")
            + "[quota]\nrules = [\"*:messages=2\"]\n",
    );
    node.save(ADA, "INBOX", "Message-ID: <1@example.org>\r\nFrom: \"Q\" <q@example.org>\r\nSubject: =?utf-8?q?caf=C3=A9?=\r\n\r\n");
    let mut client = Session::login_as(&Endpoint::Unix(node.path("run/imap")), ADA);
    for command in [
        "SELECT INBOX",
        "CREATE A",
        "COPY 1 A",
        "STORE 1 +FLAGS (\\Deleted)",
        "EXPUNGE",
        "RENAME A B",
        "DELETE B",
    ] {
        client.request(command);
    }
    let events = receiver.wait_for(204, 9);
    assert_eq!(
        column(&events, "event"),
        "message_new login mailbox_changed message_new quota flags_changed message_expunged mailbox_changed mailbox_changed"
    );
    assert_eq!(column(&events, "mailbox"), "INBOX - A A - INBOX INBOX B B");
    assert_eq!(
        ["user", "message_id", "from", "subject"].map(|field| column(&events[..1], field)),
        [ADA, "<1@example.org>", "\"Q\" <q@example.org>", "café"]
    );
    assert_eq!(events[0]["uid"], 1);
    chrono::DateTime::parse_from_rfc3339(events[0]["time"].as_str().unwrap()).unwrap();
}

#[test]
fn an_event_is_retried_under_its_id_and_a_full_queue_drops_old_events() {
    let receiver = Receiver::start(503);
    let mut node = start(receiver.section("message_new") + "queue = 4\n");
    for number in 1..=6 {
        node.save(ADA, "INBOX", &format!("Subject: {number}\r\n\r\n"));
    }
    let refused = eventually("the oldest remaining event", || {
        receiver.wait_for(503, 1).into_iter().find(|event| event["subject"] == "3")
    });
    let stats = node.roost(&["stats"]).ok();
    assert!(
        stats
            .lines()
            .any(|line| line.contains("webhook_events") && line.contains("dropped") && line.ends_with(" 2")),
        "{stats}"
    );
    node.stop();
    receiver.state.lock().0 = 200;
    node.start_again();
    let events = receiver.wait_for(200, 4);
    assert_eq!((column(&events, "subject").as_str(), &events[0]), ("3 4 5 6", &refused));
}

#[test]
fn only_the_site_that_made_a_change_announces_it() {
    let Pair { a, b, _pki } = prepared_pair([("", ""), ("", "")]);
    let mut sites = [a, b].map(|node| (node, Receiver::start(200)));
    for (node, receiver) in &sites {
        node.add_sections(&receiver.section("message_new"));
    }
    start_sites(sites.each_mut().map(|(node, _)| node));
    for number in 0..6 {
        sites[number % 2]
            .0
            .roost_with(&["deliver", "-d", ADA], format!("Subject: {number}\r\n\r\n").as_bytes())
            .ok();
        eventually("replicated", || {
            sites.iter().all(|(node, _)| node.inbox_count(ADA) == number + 1).then_some(())
        });
    }
    assert_eq!(
        sites.each_ref().map(|(_, receiver)| column(&receiver.wait_for(200, 3), "subject")),
        ["0 2 4", "1 3 5"]
    );
}

#[test]
fn a_move_is_announced_although_another_site_assigns_the_uid() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""); 2]);
    let receiver = Receiver::start(200);
    b.add_sections(&receiver.section("message_new message_expunged"));
    start_sites([&mut a, &mut b]);
    a.roost(&["mailbox", "create", ADA, "Paid"]).ok();
    a.save(ADA, "INBOX", "Subject: invoice\r\n\r\n");
    eventually("site b has the message", || (b.inbox_count(ADA) == 1).then_some(()));

    b.roost(&["move", ADA, "Paid", "mailbox", "INBOX", "all"]).ok();
    b.save(ADA, "Paid", "Subject: receipt\r\n\r\n");
    let events = receiver.wait_for(200, 2);
    assert_eq!(column(&events[..2], "event"), "message_expunged message_new");
    assert_eq!(column(&events[..2], "subject"), "invoice invoice");
}

#[test]
fn autoexpunge_is_announced() {
    let receiver = Receiver::start(200);
    let node = start(
        receiver.section("message_new message_expunged")
            + "[[mail.mailbox]]\nname = \"Junk\"\nautoexpunge = \"1s\"\n",
    );
    node.roost(&["mailbox", "create", ADA, "Junk"]).ok();
    node.save(ADA, "Junk", "Subject: offer\r\n\r\n");
    eventually("the message expires", || (node.count_in("Junk") == 0).then_some(()));

    node.save(ADA, "INBOX", "Subject: later\r\n\r\n");
    assert_eq!(column(&receiver.wait_for(200, 2)[..2], "event"), "message_new message_expunged");
}

#[test]
fn a_change_of_storage_is_no_event() {
    let receiver = Receiver::start(200);
    let node = start(receiver.section("message_new message_expunged flags_changed"));
    node.save(ADA, "INBOX", "Subject: stored\r\n\r\n");
    for format in ["sdbox", "maildir"] {
        node.roost(&["convert", ADA, "--to", format]).ok();
    }

    node.roost(&["flags", "add", ADA, "work", "mailbox", "INBOX", "all"]).ok();
    node.save(ADA, "INBOX", "Subject: later\r\n\r\n");
    assert_eq!(column(&receiver.wait_for(200, 3), "event"), "message_new flags_changed message_new");
}
