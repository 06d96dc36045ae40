//! Identities, submissions and the vacation response.

use serde_json::{Value, json};
use testkit::client::jmap::Jmap;

use super::{Calls, Server};
use crate::fixtures::node::{ADA, GRACE, eventually};
use crate::mta::{Mta, THEN_HANG_UP};

fn server_with(mta: &Mta) -> Server {
    Server::start_adding(&format!(
        "[jmap]\nsubmission = \"{0}\"\n[sieve]\nsubmission = \"{0}\"\n",
        mta.address
    ))
}

/// Returns the responses. A sent message loses `$draft`.
fn submit(ada: &mut Jmap, header: &str, envelope: &Value) -> Vec<Value> {
    let id = ada.import(&format!("{header}\nSubject: out\n\n.hello\n"), 1);
    let create = json!({ "s": { "identityId": "primary", "emailId": id, "envelope": envelope } });
    ada.request(&[(
        "EmailSubmission/set",
        json!({ "create": create, "onSuccessUpdateEmail": { "#s": { "keywords/sent": true } } }),
    )])
    .unwrap()
}

#[test]
fn a_submission_reaches_the_mta_without_bcc_and_then_updates_its_email() {
    let mta = Mta::start();
    let server = server_with(&mta);
    let mut ada = server.ada();

    let responses =
        submit(&mut ada, "From: Ada <ada+lists@example.org>\nBcc: hidden@example.net", &Value::Null);
    let created = &responses[0][1]["created"]["s"];
    assert_eq!(
        (&created["undoStatus"], &responses[1][0]),
        (&json!("final"), &json!("Email/set")),
        "{responses:?}"
    );
    assert_eq!(
        ada.email(&super::text(&created["emailId"]), &["keywords"])["keywords"],
        json!({ "sent": true })
    );
    let [(sender, recipient, message)] = &mta.sent()[..] else { panic!("{:?}", mta.sent()) };
    assert_eq!((&**sender, &**recipient), ("<ada+lists@example.org> BODY=8BITMIME", "<hidden@example.net>"));
    assert!(message.contains("Subject: out") && !message.contains("hidden"), "{message}");
}

#[test]
fn a_user_sends_only_from_their_own_addresses() {
    let mta = Mta::start();
    *mta.answer.lock() = |to| if to.contains("nobody") { "550 5.1.1 unknown" } else { "250 OK" };
    let server = server_with(&mta);
    let mut ada = server.ada();
    let envelope =
        |from: &str, to: &str| json!({ "mailFrom": { "email": from }, "rcptTo": [{ "email": to }] });

    let cases = [
        (format!("From: {GRACE}\nTo: a@x"), Value::Null, "forbiddenFrom"),
        (format!("From: {ADA}, {GRACE}\nTo: a@x"), Value::Null, "forbiddenFrom"),
        (format!("From: {ADA}\nSender: {GRACE}\nTo: a@x"), Value::Null, "forbiddenFrom"),
        (format!("From: {ADA}\nFrom: {GRACE}\nTo: a@x"), Value::Null, "invalidEmail"),
        (format!("From: {ADA}"), envelope(GRACE, "a@x"), "forbiddenMailFrom"),
        (format!("From: {ADA}"), envelope(ADA, "a@x>\r\nRCPT TO:<b@x"), "invalidRecipients"),
        (format!("From: {ADA}"), Value::Null, "noRecipients"),
        (format!("From: {ADA}\nTo: a@x, nobody@x"), Value::Null, "invalidRecipients"),
    ];
    for (header, envelope, kind) in cases {
        let responses = submit(&mut ada, &header, &envelope);
        assert_eq!(
            (&responses[0][1]["notCreated"]["s"]["type"], responses.len()),
            (&json!(kind), 1),
            "{header}: {responses:?}"
        );
    }
    assert_eq!(mta.sent(), []);

    let create =
        json!({ "a": { "email": GRACE }, "b": { "email": "ada+work@example.org", "name": "At work" } });
    assert_eq!(
        ada.ok("Identity/set", json!({ "create": create }))["notCreated"]["a"]["type"],
        "forbiddenFrom"
    );
    assert_eq!(ada.update("Identity", "primary", json!({ "email": GRACE })), "invalidProperties");
    assert_eq!(ada.update("Identity", "primary", json!({ "textSignature": "A." })), "");
    let identities = ada.ok("Identity/get", json!({}))["list"].take();
    assert_eq!((&identities[0]["name"], &identities[1]["textSignature"]), (&json!("At work"), &json!("A.")));
}

#[test]
fn a_submission_with_an_unknown_outcome_says_so_and_is_not_repeated() {
    let mta = Mta::start();
    *mta.answer.lock() = |_| THEN_HANG_UP;
    let server = server_with(&mta);

    let responses = submit(&mut server.ada(), &format!("From: {ADA}\nTo: a@x"), &Value::Null);
    assert_eq!((&responses[0][1]["type"], mta.sent().len()), (&json!("serverPartialFail"), 1));
}

#[test]
fn the_vacation_response_replies_once_beside_the_users_script_and_only_within_its_dates() {
    let mta = Mta::start();
    let server = server_with(&mta);
    let mut ada = server.ada();
    ada.create_mailbox("Filed");
    let script = "require \"fileinto\"; fileinto \"Filed\";";
    let mut sieve = server.node.connect("managesieve");
    sieve.request(&format!("AUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"\r\nPUTSCRIPT \"s\" {{{}+}}\r\n{script}\r\nSETACTIVE \"s\"\r\nNOOP \"done\"", script.len()), "done");
    let deliver = |sender: &str| {
        let mut lmtp = server.node.connect("lmtp");
        lmtp.request(&format!("LHLO x\r\nMAIL FROM:<{sender}>\r\nRCPT TO:<{ADA}>\r\nDATA"), "354");
        lmtp.request(&format!("To: {ADA}\r\nSubject: ping\r\n\r\nx\r\n."), "250 2.0.0");
    };

    let away = json!({ "isEnabled": true, "fromDate": "2999-01-01T00:00:00Z", "subject": "\"Away\" \\", "htmlBody": "<p>Back soon</p>" });
    assert_eq!(ada.update("VacationResponse", "singleton", away), "");
    deliver("early@example.net");
    assert_eq!(ada.update("VacationResponse", "singleton", json!({ "fromDate": null })), "");
    deliver("friend@example.net");
    deliver("friend@example.net");

    let sent = eventually("the reply", || Some(mta.sent()).filter(|sent| !sent.is_empty()));
    let [(_, recipient, message)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(recipient, "<friend@example.net>");
    assert!(
        ["Subject: \"Away\" \\", "multipart/alternative", "<p>Back soon</p>"]
            .iter()
            .all(|part| message.contains(part)),
        "{message}"
    );
    assert_eq!(server.node.count_in("Filed"), 3);
}
