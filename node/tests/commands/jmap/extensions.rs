//! Quota (RFC 9425) and SieveScript (RFC 9661).

use serde_json::{Value, json};
use testkit::client::jmap::Jmap;

use super::{Calls, Server, text};
use crate::fixtures::node::ADA;
use crate::mta::Mta;

#[test]
fn quotas_show_the_limits_and_follow_the_usage() {
    assert_eq!(Server::start().ada().ok("Quota/get", json!({}))["list"], json!([]));

    let server = Server::start_adding("[quota]\nstorage = '1M'\nmessages = 5");
    let mut ada = server.ada();
    let state = ada.ok("Quota/get", json!({}))["state"].take();
    let mut events = server.ada();
    events.follow("Quota").unwrap();
    ada.import("Subject: x\r\n\r\n", 1);

    let mut quotas = ada.ok("Quota/get", json!({ "properties": ["used", "hardLimit"] }));
    assert_eq!(
        quotas["list"],
        json!([{ "id": "octets", "used": 14, "hardLimit": 1 << 20 }, { "id": "count", "used": 1, "hardLimit": 5 }])
    );
    assert_eq!(
        events.next_event().unwrap().unwrap()["data"]["changed"][&ada.account]["Quota"],
        quotas["state"]
    );

    let changes = ada.ok("Quota/changes", json!({ "sinceState": state }));
    assert_eq!(
        [&changes["updated"], &changes["newState"]],
        [&json!(["octets", "count"]), &quotas["state"].take()]
    );
    assert_eq!(ada.error("Quota/changes", json!({ "sinceState": "other" })), "cannotCalculateChanges");

    let query = json!({ "filter": { "type": "Email", "name": "user" }, "sort": [{ "property": "used" }] });
    assert_eq!(ada.ok("Quota/query", query)["ids"], json!(["count", "octets"]));
    assert_eq!(ada.error("Quota/query", json!({ "filter": { "used": 1 } })), "unsupportedFilter");
}

fn script(ada: &mut Jmap, name: &str, text: &str) -> Value {
    json!({ "name": name, "blobId": ada.upload(text.as_bytes()).unwrap() })
}

#[test]
fn a_script_is_the_one_that_filters_and_keeps_its_id_through_a_rename() {
    let server = Server::start();
    let mut ada = server.ada();
    ada.create_mailbox("Filed");
    let filing = "require \"fileinto\"; fileinto \"Filed\";";
    let new = script(&mut ada, "one", filing);
    let created = ada
        .ok("SieveScript/set", json!({ "create": { "a": new }, "onSuccessActivateScript": "#a" }))["created"]
        ["a"]
        .take();
    let id = text(&created["id"]);
    assert_eq!(created["isActive"], true);
    assert_eq!(ada.download(&text(&created["blobId"])).unwrap(), filing.as_bytes());
    server.node.deliver_to(ADA, "first");
    assert_eq!(server.node.count_in("Filed"), 1);

    let renamed = script(&mut ada, "two", "keep;");
    assert_eq!(ada.update("SieveScript", &id, renamed), "");
    let new = script(&mut ada, "one", "stop;");
    let other = text(&ada.ok("SieveScript/set", json!({ "create": { "b": new } }))["created"]["b"]["id"]);
    assert_eq!(
        ada.ok("SieveScript/query", json!({ "sort": [{ "property": "name" }] }))["ids"],
        json!([other, id])
    );
    assert_eq!(ada.ok("SieveScript/query", json!({ "filter": { "isActive": true } }))["ids"], json!([id]));
    assert!(server.node.roost(&["sieve", "get", ADA, "two"]).ok().contains("keep;"));

    assert_eq!(
        ada.ok("SieveScript/set", json!({ "destroy": [id] }))["notDestroyed"][&id]["type"],
        "sieveIsActive"
    );
    let deactivated = ada.ok("SieveScript/set", json!({ "onSuccessDeactivateScript": true }));
    assert_eq!(deactivated["updated"], json!({ &id: { "isActive": false } }));
    ada.ok("SieveScript/set", json!({ "destroy": [id] }));
    assert_eq!(ada.ok("SieveScript/query", json!({}))["ids"], json!([other]));
}

#[test]
fn a_bad_script_gets_its_error_and_changes_nothing() {
    let server = Server::start_adding("[sieve]\nmax_script_size = '1K'");
    let mut ada = server.ada();
    let good = script(&mut ada, "good", "keep;");
    let set = ada.ok("SieveScript/set", json!({ "create": { "a": good } }));
    let id = &set["created"]["a"]["id"];

    let invalid = script(&mut ada, "x", "keep;\nnonsense;");
    let create = json!({
        "alreadyExists": good,
        "blobNotFound": { "name": "x", "blobId": "U0" },
        "invalidProperties": script(&mut ada, "a\nb", "keep;"),
        "invalidSieve": invalid,
        "tooLarge": script(&mut ada, "x", &"keep;".repeat(300)),
    });
    let refused = ada.ok("SieveScript/set", json!({ "create": create, "onSuccessActivateScript": id }));
    for kind in create.as_object().unwrap().keys() {
        assert_eq!(refused["notCreated"][kind]["type"], **kind);
    }
    assert_eq!(
        [&refused["newState"], &refused["notCreated"]["alreadyExists"]["existingId"]],
        [&set["newState"], id]
    );

    let mut error =
        |new: &Value| ada.ok("SieveScript/validate", json!({ "blobId": new["blobId"] }))["error"].take();
    assert!(error(&good).is_null() && text(&error(&invalid)["description"]).starts_with("line 2"));
}

#[test]
fn a_rejection_holds_while_the_vacation_response_is_on() {
    let mta = Mta::start();
    let server = Server::start_adding(&format!("[relay]\nto = ['{}']", mta.address));
    let mut ada = server.ada();
    let new = script(&mut ada, "one", "require \"reject\"; reject \"no\";");
    ada.ok("SieveScript/set", json!({ "create": { "a": new }, "onSuccessActivateScript": "#a" }));
    assert_eq!(ada.update("VacationResponse", "singleton", json!({ "isEnabled": true })), "");

    let mut lmtp = server.node.connect("lmtp");
    lmtp.command(&format!("LHLO x\r\nMAIL FROM:<a@example.net>\r\nRCPT TO:<{ADA}>\r\nDATA"), "354");
    assert!(lmtp.request(&format!("To: {ADA}\r\n\r\nx\r\n."), "\r\n").starts_with("550 "));
    assert_eq!((server.node.inbox_count(ADA), mta.sent().len()), (0, 0));
}
