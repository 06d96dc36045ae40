//! `roost activity`, and what a token of the scope `helpdesk` may do.

use serde_json::Value;

use super::{request, with_tokens};
use crate::fixtures::node::{ADA, GRACE, connect_tcp, run};
use crate::joining::machine::Machine;

fn activity(machine: &Machine, words: &str) -> Vec<Value> {
    machine.roost(&format!("activity --json {words}")).json().as_array().unwrap().clone()
}

fn fail_login(machine: &Machine, user: &str, password: &str) {
    let mut imap = connect_tcp(machine.imap);
    imap.read_until("* OK");
    imap.request(&format!("a LOGIN {user} {password}"), "a NO");
}

#[test]
fn any_node_tells_why_a_login_failed_and_where_a_message_went() {
    let mut first = Machine::initialized(None);
    first.lengthen_lease();
    let users = format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}hopper::::::allow_nets=192.0.2.0/24\n");
    std::fs::write(first.path("users"), users).unwrap();
    first.start();
    let second = first.invite("node");
    let edge = first.invite("edge");

    let script = b"require \"fileinto\"; if header :is \"subject\" \"spam\" { discard; }";
    run(&["--config", first.config().to_str().unwrap(), "sieve", "put", ADA, "main"], script).ok();
    first.roost(&format!("sieve activate {ADA} main")).ok();
    first.deliver("wanted");
    second.deliver("spam");
    assert!(!second.accepts("nobody@example.org", "lost"));
    let mut imap = edge.log_in(ADA, "secret");
    for command in
        ["CREATE Old", "SELECT INBOX", "MOVE 1 Old", "SELECT Old", "STORE 1 +FLAGS (\\Deleted)", "EXPUNGE"]
    {
        imap.request(&format!("b {command}"), "b OK");
    }
    fail_login(&second, "ADA@example.org", "guessed-password");
    fail_login(&first, GRACE, "hopper");

    let all = activity(&first, ADA);
    let kinds: Vec<&str> = all.iter().rev().map(|one| one["kind"].as_str().unwrap()).collect();
    assert_eq!(
        kinds,
        [
            "script_changed",
            "script_changed",
            "delivery",
            "delivery",
            "login",
            "move",
            "expunge",
            "login_refused"
        ],
        "{all:?}"
    );
    assert!(all[0]["why"].as_str().unwrap().contains("wrong password") && all[0]["node"] == 2);
    assert_eq!([&all[2]["mailbox"], &all[2]["to"], &all[2]["remote"]], ["INBOX", "Old", "127.0.0.1"]);
    assert_eq!([&all[1]["messages"], &all[2]["messages"]], [1, 1]);
    assert_eq!(activity(&second, ADA), all);

    let discarded = activity(&second, &format!("{ADA} --only mail --matching SPAM@example"));
    assert!(discarded.len() == 1 && discarded[0]["sieve"] == "discard" && discarded[0]["mailbox"].is_null());
    assert!(second.roost(&format!("activity {GRACE}")).ok().contains("allowed networks"));
    assert_eq!(activity(&first, "nobody@example.org")[0]["why"], "no such user");

    for file in
        [&first, &second].iter().flat_map(|node| std::fs::read_dir(node.path("state/activity")).unwrap())
    {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        assert!(!text.contains("secret") && !text.contains("guessed-password"), "{text}");
    }
    first.kill();
    let partial = second.roost(&format!("activity {ADA}"));
    assert!(partial.stderr.contains("node 1 is not listed"), "{partial:?}");
    first.start();
    assert_eq!(activity(&first, ADA), all);
}

#[test]
fn the_help_desk_may_do_its_tasks_and_nothing_else() {
    let machine = Machine::initialized(None);
    with_tokens(&machine);
    let machine = machine.started();
    machine.deliver("one");
    let status = |scope, call: &str, body| request(&machine, scope, &call.replace(" /", " /api/v1/"), body).0;

    let mut allowed = Vec::new();
    let (_, description) = request(&machine, "helpdesk", "GET /api/v1/openapi.json", "");
    for (path, methods) in description["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
            // Whatever the scope admits then fails on the parameter, and so changes nothing.
            let call =
                format!("{method} {}?unknown=1", path.replace(['{', '}'], "").trim_start_matches("/api/v1"));
            if method != "GET" && status("helpdesk", &call, "") != 403 {
                allowed.push(path.rsplit_once("{user}/").map_or(path.as_str(), |(_, action)| action));
            }
        }
    }
    allowed.sort_unstable();
    assert_eq!(allowed, ["kick", "passwords/{label}", "restore", "secure", "undelete-mailbox", "undo"]);

    let activity = format!("GET /accounts/{ADA}/activity");
    assert_eq!(["read", "helpdesk", "admin"].map(|scope| status(scope, &activity, "")), [403, 200, 200]);
    assert_eq!(status("helpdesk", "GET /holds", ""), 403);
    for body in ["{}", r#"{"mailbox": "INBOX", "deleted": true}"#] {
        let (_, reply) = request(&machine, "helpdesk", &format!("POST /api/v1/accounts/{ADA}/restore"), body);
        assert!(reply["error"].as_str().unwrap().contains("may restore only"), "{reply}");
    }

    let create = format!(r#"[["mailboxCreate", {{"user": "{ADA}", "mailbox": ["New"]}}, "1"]]"#);
    request(&machine, "helpdesk", "POST /doveadm/v1", &create);
    assert!(!machine.roost(&format!("mailbox list {ADA}")).ok().contains("New"));
}
