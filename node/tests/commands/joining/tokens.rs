//! What a token admits, and what `init` and `join` check and write.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Value, json};

use super::machine::Machine;
use crate::fixtures::clock;
use crate::fixtures::node::{ADA, Node, eventually, has_root};

/// The token with one of its fields replaced.
fn altered(token: &str, field: &str, value: impl Fn(&Value) -> Value) -> String {
    let text = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(&token["roost1-".len()..]).unwrap()).unwrap();
    let old = &serde_json::from_str::<Value>(&text).unwrap()[field];
    let text = text.replace(&format!("\"{field}\":{old}"), &format!("\"{field}\":{}", value(old)));
    format!("roost1-{}", BASE64_URL_SAFE_NO_PAD.encode(text))
}

fn reversed(text: &Value) -> Value {
    let text = text.as_str().unwrap();
    let (start, last) = text.split_at(text.len() - 1);
    (start.chars().rev().collect::<String>() + last).into()
}

fn ahead(days: u32) -> Option<Vec<(&'static str, String)>> {
    let library = clock::library()?;
    Some(vec![
        ("LD_PRELOAD", library),
        ("FAKETIME", format!("+{days}d")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
    ])
}

#[test]
fn a_used_expired_or_altered_token_is_refused_and_leaves_nothing() {
    let first = Machine::first();
    let new = Machine::blank();
    let refused = |token: &str, code| {
        let why = new.set_up(&["join", token], "node").fails(code);
        assert!(new.is_blank(), "{why}");
        why
    };

    let for_edge = first.token("edge");
    refused(&altered(&for_edge, "role", |_| json!("Node")), 77);
    refused(&altered(&for_edge, "secret", reversed), 77);
    refused(&for_edge[..for_edge.len() - 9], 77);
    assert!(refused(&altered(&for_edge, "ca", reversed), 75).contains("does not have the CA"));

    // The token is still good, also as a mail program leaves it.
    let edge = Machine::blank();
    edge.set_up(&["join", &format!(" {}\r\n{}\r\n", &for_edge[..70], &for_edge[70..])], "edge").ok();
    assert!(edge.config_text().contains("role = \"edge\"") && !edge.config_text().contains("passdb"));
    assert!(!edge.path("etc/pki/ca.key").exists());
    refused(&for_edge, 77);

    // The wrong mail root is noticed only while the token is valid.
    let brief = first.token("node --expires 1s");
    eventually("the token expires", || {
        (new.set_up(&["join", &brief, "--mail-root", "/nonexistent"], "node").code == 77).then_some(())
    });
    refused(&brief, 77);
    assert_eq!(first.nodes().len(), 1);
    assert!(!first.log().contains(&brief[brief.len() - 30..]));
}

#[test]
fn of_two_machines_that_race_with_one_token_one_joins() {
    let first = Machine::first();
    let token = first.token("node");
    let machines = [Machine::blank(), Machine::blank()];

    let mut codes = std::thread::scope(|scope| {
        let joins =
            machines.each_ref().map(|machine| scope.spawn(|| machine.set_up(&["join", &token], "node").code));
        joins.map(|join| join.join().unwrap())
    });
    codes.sort_unstable();
    assert_eq!(codes, [0, 77]);
    assert_eq!(machines.iter().filter(|machine| machine.is_blank()).count(), 1);

    // One that never starts costs the site no vote, and can be dropped.
    first.deliver("one");
    first.roost("cluster remove 2").ok();
    eventually("it is forgotten", || (first.nodes().len() == 1).then_some(()));
}

#[test]
fn join_checks_the_volume_the_user_and_the_clock_before_it_uses_the_token() {
    let first = Machine::first();
    let token = first.token("node");
    let mut new = Machine::blank();
    let refused = |new: &Machine, flags: &[&str], reason: &str| {
        let why = new.set_up(&[&["join", &token], flags].concat(), "node").fails(78);
        assert!(why.contains(reason) && new.is_blank(), "{why}");
    };

    let copy = first.path("copy");
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .arg(first.path("mail"))
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    for root in [copy, first.path("unmounted")] {
        refused(&new, &["--mail-root", root.to_str().unwrap()], "is not the site's mail volume");
    }
    std::fs::write(first.path("nobody"), "").unwrap();
    refused(&new, &["--users", first.path("nobody").to_str().unwrap()], "would bounce");
    refused(&new, &["--listen", "imapp=127.0.0.1:1"], "did you mean");
    if has_root() {
        refused(&new, &["--run-as", "4321:4321"], "belongs to uid");
    }
    if let Some(environment) = ahead(1) {
        new.environment = environment;
        refused(&new, &[], "clock");
        new.environment.clear();
    }

    new.set_up(&["join", &token], "node").ok();
}

#[test]
fn a_node_gets_the_settings_and_is_told_of_the_secrets_it_lacks() {
    let mut first = Machine::initialized(None);
    std::fs::write(first.path("etc/token"), "a-long-token").unwrap();
    first.environment.push(("SECOND", "another-long-token".to_owned()));
    first.configure(
        "[quirks]\nimap_separator = \".\"\n[[api.tokens]]\nname = \"one\"\nscope = \"read\"\ntoken = \"file:token\"\n\
         [[api.tokens]]\nname = \"two\"\nscope = \"read\"\ntoken = \"env:SECOND\"",
    );
    first.start();

    let mut second = Machine::blank();
    let joined = second.set_up(&["join", &first.token("node"), "--json"], "node").json();
    let missing = second.path("etc/token");
    assert_eq!(joined["needs"], json!([missing, "the environment variable SECOND"]));
    assert!(!first.enrol("arbiter").config_text().contains("token"));
    first.roost("cluster remove 3").ok();

    std::fs::write(missing, "a-long-token").unwrap();
    second.environment.clone_from(&first.environment);
    second.start();
    first.verdict(0, "2 of 2 nodes ready");

    second.signal(nix::sys::signal::Signal::SIGTERM);
    second.exit_code();
    std::fs::write(second.config(), second.config_text().replace("imap_separator = \".\"", "")).unwrap();
    second.start();
    first.verdict(1, "nodes a1 and a2 differ in quirks.imap_separator");
}

#[test]
fn an_edited_configuration_and_a_served_tree_are_left_alone() {
    let first = Machine::initialized(None);
    let root = first.path("mail");
    let init = ["init", "--mail-root", root.to_str().unwrap()];
    let ca = std::fs::read(first.path("etc/pki/ca.pem")).unwrap();
    first.set_up(&init, "node").ok();
    assert_eq!(std::fs::read(first.path("etc/pki/ca.pem")).unwrap(), ca);

    first.configure("# mine");
    let edited = first.config_text();
    assert!(first.set_up(&init, "node").fails(73).contains("has been edited"));
    let first = first.started();
    first.set_up(&["join", &first.token("edge")], "edge").fails(73);
    assert_eq!(first.config_text(), edited);

    let other = Machine::blank();
    assert!(other.set_up(&init, "node").fails(73).contains("belongs to a site already"));
    other.set_up(&["join", &first.token("site b")], "site").fails(73);
    assert!(other.is_blank());
}

#[test]
fn a_node_that_was_set_up_by_hand_begins_to_invite() {
    let mut node = Node::start();
    node.save(ADA, "INBOX", "Subject: before\r\n\r\nhello\r\n");
    assert!(node.roost(&["invite", "node"]).fails(78).contains("listen.peer"));
    node.restart_with("[listen]\n", &format!("[listen]\npeer = \"{}\"\n", testkit::reserve_port()));
    assert!(node.roost(&["invite", "node"]).fails(78).contains("state/pki/ca.key"));
    node.restart_with(
        "[listen]\n",
        "[cluster.tls]\nca = \"state/pki/ca.pem\"\nca_key = \"state/pki/ca.key\"\n[listen]\n",
    );

    let [second, site] = [["invite", "node", "--"], ["invite", "site", "b"]].map(|words| {
        let machine = Machine::blank();
        let token = node.roost(&words).ok();
        let users = node.path("users");
        let root = if words[1] == "node" { node.path("mail") } else { machine.path("mail") };
        let flags = ["--users", users.to_str().unwrap(), "--mail-root", root.to_str().unwrap()];
        machine.set_up(&[&["join", &token][..], &flags].concat(), "node").ok();
        machine.started()
    });

    second.deliver("after");
    site.waits_for(&["before", "after"]);
}

#[test]
fn a_cluster_with_its_own_certificates_invites_once_it_has_the_key() {
    let mut nodes = crate::fixtures::nodes::Nodes::start(1);
    assert!(nodes.roost_once(1, &["invite", "edge"]).fails(78).contains("cluster.tls.ca_key"));

    let key = format!("[cluster.tls]\nca_key = {:?}\n", nodes.path("pki/ca.key"));
    for id in 1..=3 {
        if id == 3 {
            assert!(nodes.roost_once(1, &["invite", "edge"]).fails(78).contains("node 3"));
        }
        nodes.stop(id);
        nodes.edit(id, "[cluster.tls]\n", &key);
        nodes.launch(id);
        nodes.wait_ready(id);
    }

    let edge = Machine::blank();
    let token = nodes.roost(1, &["invite", "edge"]).ok();
    edge.set_up(&["join", &token], "edge").ok();
    assert_eq!(edge.config_text().matches("[[cluster.member]]").count(), 3);
    edge.started();
}

#[test]
fn an_edge_and_an_arbiter_renew_their_certificates() {
    let (Some(later), Some(after_expiry)) = (ahead(200), ahead(400)) else { return };
    let first = Machine::first();
    let mut machines = [first.invite("edge"), first.invite("arbiter"), first];
    let certificate = |machine: &Machine| std::fs::read(machine.path("state/node.pem")).unwrap();
    let issued = [certificate(&machines[0]), certificate(&machines[1])];

    for environment in [later, after_expiry] {
        machines.iter_mut().for_each(Machine::kill);
        for machine in &mut machines {
            machine.environment.clone_from(&environment);
            machine.launch();
        }
        for (machine, issued) in machines.iter().zip(&issued) {
            eventually("it is renewed", || (certificate(machine) != *issued).then_some(()));
            eventually("it is ready", || machine.log().contains(" ready ").then_some(()));
        }
    }

    eventually("the site has its majority", || machines[2].accepts(ADA, "late").then_some(()));
    machines[0].log_in(ADA, "secret").request("b SELECT INBOX", "b OK");
}

#[test]
fn an_edge_whose_certificate_has_expired_is_told_to_join_again() {
    let Some(after_expiry) = ahead(390) else { return };
    let first = Machine::first();
    let mut edge = first.enrol("edge");

    edge.environment = after_expiry;
    edge.launch();
    assert_eq!(edge.exit_code(), Some(78));
    assert!(
        edge.log().contains("has expired") && edge.log().contains("`roost invite edge`"),
        "{}",
        edge.log()
    );
}

#[test]
fn init_runs_the_node_as_the_owner_of_an_existing_tree() {
    if !crate::fixtures::node::has_root() {
        return;
    }
    let machine = Machine::blank();
    let [root, state] = ["mail", "state"].map(|name| machine.path(name).display().to_string());
    std::fs::create_dir(&root).unwrap();
    std::os::unix::fs::chown(&root, Some(5000), Some(5001)).unwrap();

    machine.roost(&format!("init --address {} --mail-root {root} --state-dir {state}", machine.peer)).ok();
    assert!(machine.config_text().contains("run_as = \"5000:5001\""), "{}", machine.config_text());
}
