//! The management API, through curl and Schemathesis.

use std::process::Command;

use serde_json::{Value, json};

use super::{curl, installed, output};
use crate::backup::fixture::{TO_DIRECTORY, back_up};
use crate::fixtures::node::{ADA, GRACE, Node};
use crate::user_databases::{deliver, login};

const ADMIN: &str = "admin-token";
const READER: &str = "reader-token";

struct Api {
    node: Node,
    url: String,
}

impl Api {
    fn start() -> Self {
        let node = Node::prepare();
        let address = testkit::reserve_port();
        node.write("token", &format!("\u{feff}{ADMIN}\r\n"));
        node.edit_config("[listen]", &format!("[listen]\nadmin_http = \"{address}\""));
        node.set_sandbox("sandbox = true");
        let sections = format!(
            "{TO_DIRECTORY}[api]\ntls = true\ntokens = [{{ name = 'panel', token = 'file:token', scope = 'admin' }}, \
             {{ name = 'watch', token = '{READER}', scope = 'read' }}]"
        );
        let node = node.with_sections(&sections).started();
        Self { node, url: format!("https://{address}/api/v1") }
    }

    /// `request` is the method, the path, and optionally the body. `~` stands for Ada's account.
    #[track_caller]
    fn send(&self, token: &str, request: &str, status: u16) -> Value {
        let request = request.replace('~', &format!("/accounts/{ADA}")) + " ";
        let [method, path, body] = request.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("{request}")
        };
        let reply = curl(&[
            "-w",
            "%{http_code}",
            "--oauth2-bearer",
            token,
            "-X",
            method,
            "-d",
            body,
            &format!("{}{path}", self.url),
        ]);
        serde_json::from_str(
            reply.strip_suffix(&status.to_string()).unwrap_or_else(|| panic!("{request}: {reply}")),
        )
        .unwrap()
    }
}

#[test]
fn tokens_have_scopes_and_a_reload_revokes_them() {
    let api = Api::start();
    api.send("wrong", "GET /cluster", 401);
    api.send(READER, "DELETE ~", 403);
    assert_eq!(api.send(READER, "GET /cluster", 200)["leader"], 1);
    assert!(curl(&[&format!("{}/accounts", api.url)]).contains("api.tokens"));
    assert!(
        !api.node
            .roost(&["config", "show", api.node.path("roost.toml").to_str().unwrap()])
            .ok()
            .contains(READER)
    );
    api.node.write("token", "another-token");
    assert_eq!(api.node.roost(&["config", "reload"]).ok(), "api.tokens: applied\n");
    api.send(ADMIN, "GET /cluster", 401);
    api.send("another-token", "GET /cluster", 200);
}

#[test]
fn a_panel_manages_an_account_and_its_changes_are_audited() {
    let api = Api::start();
    let send = |request: &str, status| api.send(ADMIN, request, status);
    assert_eq!(deliver(&api.node, ADA, "x"), 250);
    assert_eq!(send("GET /accounts?limit=1", 200)["next"], ADA);
    let last = send(&format!("GET /accounts?limit=1&after={ADA}"), 200);
    assert_eq!((&last["items"][0]["user"], &last["next"]), (&json!(GRACE), &Value::Null));
    assert_eq!(send("GET ~/quota", 200)["messages"]["used"], 1);
    [200, 409].into_iter().for_each(|status| drop(send(r#"POST ~/mailboxes {"name": "-A/x y"}"#, status)));
    assert!(
        send("GET ~/mailboxes", 200)["items"].as_array().unwrap().iter().any(|one| one["name"] == "-A/x y")
    );
    send("DELETE ~/mailboxes/-A%2Fx%20y", 200);
    send(r#"POST ~/mailboxes {"name": "Old"}"#, 200);
    send(r#"POST ~/mailboxes/Old/rename {"new_name": "New"}"#, 200);
    send("DELETE ~/mailboxes/Old", 404);
    send("DELETE ~/mailboxes/New", 200);
    let undone = send(r#"POST ~/undo {"since": "1h", "dry_run": true}"#, 200);
    assert_eq!(undone["mailboxes"][1]["mailbox"], "New");
    for request in [
        "POST /accounts/*/kick",
        "GET /accounts/-A/quota",
        &format!("DELETE /accounts/INBOX/mailboxes/{ADA}"),
        "POST /nodes/9/drain",
    ] {
        send(request, 404);
    }
    for request in [
        "GET /accounts?limit=0",
        "POST ~/passwords {",
        r#"POST ~/undo {"since": "1h", "dry_run": "no"}"#,
        r#"POST ~/passwords {"label": "a", "service": "imap"}"#,
    ] {
        send(request, 400);
    }
    let created = send(r#"POST ~/passwords {"label": "phone", "services": "imap"}"#, 200);
    let (password, mut session) = (created["password"].as_str().unwrap(), api.node.connect("imap"));
    session.request(&format!("a LOGIN {ADA} {password}\r\nb SELECT INBOX"), "b OK");
    assert_eq!(send("GET /sessions?pattern=ada*", 200)["items"][0]["protocol"], "imap");
    assert_eq!(send("POST ~/kick", 200)["kicked"], 1);
    send("DELETE ~/passwords/phone", 200);
    assert_ne!(login(&api.node, ADA, password), "OK");
    assert_eq!(send("GET ~/loss", 200)["missing"], Value::Null);
    assert_eq!(send("POST ~/accept-loss", 200)["accepted"], false);
    assert_eq!(send("POST ~/restored", 200)["put_back"], true);
    send(r#"POST ~/hold {"reason": "case 7"}"#, 200);
    assert_eq!(send("GET /holds", 200)["items"][0]["reason"], "case 7");
    send("DELETE ~", 409);
    send("POST ~/hold/release", 200);
    send("DELETE ~", 200);
    assert_eq!(api.node.count_in("INBOX"), 0);
    assert_eq!(send("GET ~/quota", 200)["messages"]["used"], 0);

    api.node.set_users(format!("{GRACE}:{{PLAIN}}hopper\n"));
    assert_eq!(send("GET ~", 200)["has_user"], false);
    send("DELETE ~", 200);
    for request in [r#"POST ~/hold {"reason": "case 8"}"#, "GET ~/quota", "GET ~", "DELETE ~"] {
        send(request, 404);
    }

    let audit = api.node.read("state/audit.jsonl");
    assert!(
        audit.lines().any(|line| ["panel", "account delete", ADA].iter().all(|word| line.contains(word))),
        "{audit}"
    );
    assert!(!audit.contains(password) && !audit.contains(ADMIN));
}

#[test]
fn a_panel_backs_up_and_restores_inside_the_sandbox() {
    let api = Api::start();
    let send = |request: &str| api.send(ADMIN, request, 200);
    assert_eq!(deliver(&api.node, ADA, "x"), 250);
    assert_eq!(send("POST ~/backups")["saved"], 1);
    assert_eq!(send("POST /backups")["written_bodies"], 0);
    assert_eq!(send("POST /backups/check")["accounts"], 1);
    assert_eq!(send("POST /backups/prune")["removed_backups"], 0);
    for request in ["GET /backups", "GET ~/backups"] {
        assert_eq!(api.send(READER, request, 200)["items"][0]["messages"], 1);
    }

    for request in ["POST ~/restore", "POST /restore"] {
        api.node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
        api.send(READER, request, 403);
        assert_eq!(send(request)["accounts"][0]["messages"], 1);
        assert_eq!(api.node.count_in("INBOX"), 1);
    }
}

#[test]
#[ignore = "qualify: it needs Schemathesis"]
fn schemathesis_finds_nothing() {
    // The availability check expects a renamed mailbox to keep its old name, so the two run separately.
    // So do the use-after-free check and the deletion of an account, whose user remains and still has a quota.
    run_schemathesis(&["--exclude-checks=ensure_resource_availability,use_after_free"]);
    run_schemathesis(&[
        "--exclude-path-regex=/mailboxes/.*/rename$",
        "--exclude-name=DELETE /api/v1/accounts/{user}",
    ]);
}

fn run_schemathesis(exclusions: &[&str]) {
    let Some(packages) = installed("schemathesis") else { return };
    let api = Api::start();
    assert_eq!(deliver(&api.node, ADA, "x"), 250);
    back_up(&api.node);

    let mut run = Command::new(packages.join("bin/schemathesis"));
    run.args([
        "run",
        &format!("{}/openapi.json", api.url),
        "--tls-verify=false",
        "--checks=all",
        &format!("--seed={}", testkit::seed(0)),
        "--max-examples=15",
        "-H",
        &format!("Authorization: Bearer {ADMIN}"),
    ]);
    run.args(exclusions);
    let result =
        output(run.env("PYTHONPATH", packages).env("NO_PROXY", "*").current_dir(api.node.path("run")));
    assert_eq!(result.code, 0, "{}{}", result.stdout, result.stderr);
}
