//! What a confined node can and cannot do.

use super::has_landlock;
use crate::node::{ADA, GRACE, Node};
use crate::user_databases::{deliver, login};

#[test]
fn a_sandboxed_node_reaches_only_its_paths_and_its_programs_still_run() {
    if !has_landlock() {
        return;
    }
    let (mut node, other) = (Node::start(), Node::start());
    let outside = other.path("run").display().to_string();
    other.write("run/secret", "text");
    node.write("hooks.lua", &format!("function on_login() return io.open('{outside}/secret') ~= nil end"));
    node.write("bin/copy", &format!("#!/bin/sh\ncat >> {outside}/copies\n"));
    node.write("rules", r#"require ["vnd.dovecot.pipe", "copy"]; pipe :copy "copy";"#);
    node.set_users(format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}x::::{outside}/grace\n"));
    node.restart_adding("[lua]\nscript = \"hooks.lua\"\n[sieve]\npipe_dir = \"bin\"\nbefore = \"rules\"");
    assert_eq!((&*login(&node, ADA, "secret"), deliver(&node, GRACE, "default")), ("OK", 250));

    node.restart_with("[node]", "[node]\nsandbox = true");
    assert_ne!(login(&node, ADA, "secret"), "OK");
    assert_eq!([GRACE, ADA].map(|user| deliver(&node, user, "confined")), [451, 250]);
    assert!(other.read("run/copies").contains("confined"));
    assert!(
        node.roost(&["export", ADA, "all", "--to", &format!("{outside}/out")])
            .fails(73)
            .contains("node.sandbox_paths")
    );
    for task in std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap() {
        assert!(
            !std::fs::read_to_string(task.unwrap().path().join("status"))
                .unwrap_or_default()
                .contains("NoNewPrivs:\t0")
        );
    }
    let doctor = node
        .roost(&["doctor", &outside, "--json", "--config", node.path("roost.toml").to_str().unwrap()])
        .json();
    assert_eq!(doctor["sandbox"]["level"], "configured_paths");

    node.restart_with("[node]", &format!("[node]\nsandbox_paths = [{outside:?}]"));
    assert_eq!((&*login(&node, ADA, "secret"), deliver(&node, GRACE, "allowed")), ("OK", 250));
}
