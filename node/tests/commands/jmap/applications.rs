//! The requests that applications really send, and what they expect of a new site.

use serde_json::{Value, json};
use testkit::client::jmap::{Jmap, reference};

use super::{Calls, Server};
use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually, run};
use crate::mta::Mta;
use crate::sending::submit;
use crate::setup::demo::Demo;

fn only(capabilities: &[&str]) -> Vec<String> {
    capabilities.iter().map(|name| format!("urn:ietf:params:jmap:{name}")).collect()
}

#[test]
fn a_submission_with_one_meaning_is_sent() {
    let mta = Mta::start();
    let server = Server::start_adding(&format!("[jmap]\nsubmission = '{}'", mta.address));
    let mut ada = server.ada();
    ada.using = only(&["core", "mail"]);
    let id = ada.import(&format!("From: {ADA}\nTo: a@x\n\nx\n"), 1);

    let envelope = json!({ "mailfrom": { "email": ADA }, "rcptTo": [{ "email": "b@x" }] });
    let create = json!({
        "a": { "identityId": "primary", "emailId": id, "envelope": null, "undoStatus": "final" },
        "b": { "identityId": "primary", "emailId": id, "envelope": envelope },
        "c": { "identityId": "primary", "emailId": id, "undoStatus": "canceled" },
    });
    ada.ok("EmailSubmission/set", json!({ "create": create }));
    assert_eq!(mta.sent().iter().map(|(_, to, _)| to).collect::<Vec<_>>(), ["<a@x>", "<b@x>"]);

    let hidden = submit(&mut ada, &format!("From: {ADA} <{GRACE}>\r\nTo: a@x\r\n\r\n"));
    assert_eq!((&hidden["type"], mta.sent().len()), (&json!("invalidEmail"), 2));
}

#[test]
fn without_a_relay_a_client_reads_and_each_refused_submission_is_logged() {
    let server = Server::start();
    let mut ada = server.ada();
    ada.using = only(&["core", "mail", "submission"]);
    let refusal = submit(&mut ada, &format!("From: {ADA}\r\nTo: a@x\r\n\r\n"));
    assert_eq!(refusal["type"], "forbiddenToSend");
    ada.using = only(&["core"]);
    assert_eq!(ada.error("EmailSubmission/set", json!({})), "unknownMethod");

    let log = server.node.log();
    let refusals: Vec<&str> =
        log.lines().filter(|line| line.contains("submission refused") && line.contains(ADA)).collect();
    assert!(
        refusals.len() == 2 && refusals[0].contains("relay.to") && refusals[1].contains("unknownMethod"),
        "{log}"
    );
}

#[test]
fn any_field_has_a_text_form_and_a_word_may_end_in_a_star() {
    let server = Server::start();
    let mut ada = server.ada();
    let id = ada.import("List-Unsubscribe: <mailto:a@x>\n\nthe heron left\n", 1);

    let property = "header:List-Unsubscribe:asText";
    assert_eq!(ada.email(&id, &[property])[property], "<mailto:a@x>");
    let found =
        ["heron* lef*", "\"heron*\"", "*"].map(|text| ada.query(json!({ "filter": { "text": text } })).len());
    assert_eq!(found, [1, 0, 0]);
}

#[test]
fn the_result_of_one_query_is_destroyed_by_one_call() {
    let server = Server::start_on(Node::prepare().with_mail("format = 'mdbox'"));
    let messages: String =
        (0..1000).map(|number| format!(" {{17+}}\r\nSubject: {number:04}\r\n\r\n")).collect();
    server.imap().request(&format!("c APPEND INBOX{messages}"), "c OK");

    let mut ada = server.ada();
    ada.import("Subject: one more\n\nx\n", 1);
    let destroy = json!({ "#destroy": reference(0, "Email/query", "/ids") });
    let responses = ada.request(&[("Email/query", json!({})), ("Email/set", destroy)]).unwrap();
    assert_eq!(responses[1][1]["destroyed"].as_array().map(Vec::len), Some(1001), "{}", responses[1]);
    assert_eq!(ada.error("Email/set", json!({ "destroy": vec!["x"; 10_001] })), "requestTooLarge");
}

#[test]
fn one_mailbox_can_be_important() {
    let mut server = Server::start();
    let mut ada = server.ada();
    let create = json!({ "a": { "name": "Important", "role": "important" }, "b": { "name": "Also", "role": "important" } });
    assert_eq!(
        ada.ok("Mailbox/set", json!({ "create": create }))["notCreated"]["b"]["properties"],
        json!(["role"])
    );

    server.node.kill();
    server.node.start_again();
    let mut ada = server.ada();
    let [first, second] = [ada.mailbox_id("Important"), ada.create_mailbox("Other")];
    assert_eq!(ada.mailbox("Important")["role"], "important");
    assert_eq!(ada.update("Mailbox", &first, json!({ "role": "archive" })), "");

    let state = ada.state();
    assert_eq!(ada.update("Mailbox", &second, json!({ "role": "important" })), "");
    assert_eq!(ada.ok("Mailbox/changes", json!({ "sinceState": state }))["updated"], json!([second]));
    assert_eq!(ada.ok("Mailbox/query", json!({ "filter": { "role": "important" } }))["ids"], json!([second]));
}

#[test]
fn replies_in_other_languages_join_their_thread_and_older_mail_keeps_its_ids() {
    let mut server = Server::start();
    let reply = |subject: &str| format!("References: <p@x>\nSubject: {subject}\n\nx\n");
    let mut ada = server.ada();
    let mut ids =
        vec![ada.import("Message-ID: <p@x>\nSubject: Plan\n\nx\n", 1), ada.import(&reply("AW: Plan"), 2)];
    let threads = |ada: &mut Jmap, ids: &[String]| -> Vec<Value> {
        ids.iter().map(|id| ada.email(id, &["threadId"])["threadId"].take()).collect()
    };
    let before = threads(&mut ada, &ids);
    assert_ne!(before[0], before[1]);

    server.node.restart_with("[mail]\n", "[mail]\nreply_markers_from = 2026-01-03\n");
    let mut ada = server.ada();
    ids.push(ada.import(&reply("Re: SV: Plan"), 3));
    assert_eq!(threads(&mut ada, &ids), [0, 1, 0].map(|at| before[at].clone()));

    let mut imap = server.imap();
    let [root, old] = [0, 1].map(|at| super::text(&before[at]));
    assert!(imap.request(&format!("c SEARCH THREADID {root}"), "c OK").contains("* SEARCH 1 3\r\n"));
    let fetched = imap.request("d FETCH 2:3 THREADID", "d OK");
    assert!(
        fetched.contains(&format!("2 FETCH (THREADID ({old})"))
            && fetched.contains(&format!("3 FETCH (THREADID ({root})"))
    );
}

#[test]
fn the_demo_has_the_usual_mailboxes_and_its_users_write_to_each_other() {
    let demo = Demo::start();
    let login = |user: usize, node| {
        let address = demo.field(node, "jmap").as_str().unwrap().parse().unwrap();
        Jmap::login(address, [ADA, GRACE][user], demo.password(user), TIMEOUT).unwrap()
    };
    let mut ada = login(0, (0, 1));
    for name in ["Drafts", "Junk", "Sent", "Trash"] {
        assert_eq!(ada.mailbox(name)["role"], name.to_lowercase());
    }
    ada.create_mailbox("St. Louis");

    let to = |recipients: &str| format!("From: {ADA}\r\nTo: {recipients}\r\nSubject: heron\r\n\r\n.\r\n");
    assert_eq!(submit(&mut ada, &to("a@example.net"))["type"], "invalidRecipients");
    assert_eq!(submit(&mut ada, &to(&format!("{GRACE}, {ADA}")))["undoStatus"], "final");
    let mut grace = login(1, (1, 0));
    eventually("the message", || {
        (grace.query(json!({ "filter": { "subject": "heron" } })).len() == 1).then_some(())
    });
}

#[test]
fn doctor_names_the_mailboxes_that_applications_would_miss() {
    let server = Server::prepare(
        Node::prepare().with_sections("[[mail.mailbox]]\nname = 'Sent'\nspecial_use = 'sent'\ncreate = true"),
    );
    let [config, directory] = ["roost.toml", "run"].map(|name| server.node.path(name).display().to_string());
    let report = run(&["--config", &config, "doctor", &directory], b"").stdout;
    assert!(report.contains("no mailbox for drafts, trash, junk"), "{report}");
}

#[test]
fn the_session_is_also_behind_a_final_slash_and_lists_the_users_own_account_first() {
    let server = Server::start();
    for (owner, guest) in [(ADA, GRACE), (GRACE, ADA)] {
        server.node.deliver_to(owner, "first");
        server
            .node
            .roost(&[
                "doveadm",
                "acl",
                "set",
                "-u",
                owner,
                "INBOX",
                &format!("user={guest}"),
                "lookup",
                "read",
            ])
            .ok();
    }

    for mut client in [server.ada(), server.grace()] {
        let session = eventually("the shared account", || {
            let session = client.http("GET", "/.well-known/jmap/", "", b"").unwrap();
            (session.json()["accounts"].as_object().unwrap().len() == 2).then_some(session)
        });
        assert!(session.body.starts_with(format!(r#"{{"accounts":{{"{}":"#, client.account).as_bytes()));
    }
}

#[test]
fn a_null_id_deactivates_the_script_only_in_a_call_that_does_nothing_else() {
    let server = Server::start();
    let mut ada = server.ada();
    let blob = ada.upload(b"keep;").unwrap();
    let mut active_after = |arguments: serde_json::Value| {
        ada.ok("SieveScript/set", arguments);
        ada.ok("SieveScript/query", json!({ "filter": { "isActive": true } }))["ids"]
            .as_array()
            .unwrap()
            .len()
    };

    let create = |name: &str| json!({ "s": { "name": name, "blobId": blob } });
    assert_eq!(active_after(json!({ "create": create("one"), "onSuccessActivateScript": "#s" })), 1);
    assert_eq!(active_after(json!({ "create": create("two"), "onSuccessActivateScript": null })), 1);
    assert_eq!(active_after(json!({})), 1);
    assert_eq!(active_after(json!({ "onSuccessActivateScript": null })), 0);
}
