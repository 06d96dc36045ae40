//! The event source.

use serde_json::json;

use super::{Calls, Server, text};
use crate::fixtures::node::ADA;

#[test]
fn a_delivery_is_pushed_and_a_client_that_reconnects_learns_what_it_missed() {
    let mut server = Server::start();
    let mut ada = server.ada();
    let mut events = server.ada();
    let first = events.follow("Email,EmailDelivery").unwrap();
    assert_eq!(first["data"]["changed"][&ada.account]["Email"], ada.state());

    server.node.deliver_to(ADA, "first");
    let event = events.next_event().unwrap().unwrap();
    let state = ada.state();
    assert_eq!(
        event["data"],
        json!({ "@type": "StateChange", "changed": { &ada.account: { "Email": state, "EmailDelivery": state } } })
    );
    server.imap().request("c STORE 1 +FLAGS (\\Seen)", "c OK");
    assert_eq!(
        events.next_event().unwrap().unwrap()["data"]["changed"][&ada.account],
        json!({ "Email": ada.state() })
    );

    let mut returning = server.ada();
    returning.listen("types=Email,EmailDelivery&closeafter=state&ping=0", Some(&text(&event["id"]))).unwrap();
    let missed = returning.next_event().unwrap().unwrap();
    assert_eq!(missed["data"]["changed"][&ada.account]["Email"], ada.state());
    assert_eq!(returning.next_event().unwrap(), None);

    returning
        .listen("types=Email,EmailDelivery&closeafter=state&ping=1", Some(&text(&missed["id"])))
        .unwrap();
    assert_eq!(returning.next_event().unwrap(), Some(json!({ "event": "ping", "data": { "interval": 1 } })));
    assert!(server.node.stop().success());
    assert_eq!(events.next_event().unwrap(), None);
}
