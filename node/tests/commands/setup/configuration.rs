//! Configuration reload, and the commands that need no running node: `config`, `pw` and `cluster pki`.

use crate::fixtures::node::{Node, run, write_file};

#[test]
fn config_errors_are_reported_with_file_line_and_a_suggestion() {
    let directory = tempfile::tempdir().unwrap();
    let path = write_file(
        directory.path(),
        "roost.toml",
        "[node]\nid = 1\nstat_dir = \"/x\"\n\n[mail]\nformat = \"mbox\"\n",
    );
    let output = run(&["config", "check", &path], b"").fails(78);
    assert!(output.contains(&format!("{path}:3:1: ")) && output.contains("state_dir"), "{output}");
    assert!(output.contains(&format!("{path}:6:")), "all errors are reported at once: {output}");
    let missing = run(&["config", "check", "/nowhere/roost.toml"], b"").fails(78);
    assert!(missing.contains("/nowhere/roost.toml"), "{missing}");
    let ran = run(&["config", "check", "--json", &path], b"");
    assert_eq!(ran.code, 78);
    let value: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(value["mistakes"].as_array().unwrap().len(), 2);
}

#[test]
fn config_show_prints_the_effective_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let path = write_file(directory.path(), "roost.toml", "[mail]\nroot = \"/srv/elsewhere\"\n");
    assert!(run(&["config", "check", "--syntax-only", &path], b"").ok().ends_with(": ok\n"));
    let shown = run(&["config", "show", &path], b"").ok();
    assert!(
        shown.contains("root = \"/srv/elsewhere\"") && shown.contains("durability = \"fsync\""),
        "{shown}"
    );
    let reference = run(&["config", "show", "--defaults"], b"").ok();
    assert!(reference.contains("# LOCAL disk") && reference.contains("root = \"/srv/mail\""), "{reference}");
    assert_eq!(run(&["config", "show", &path, "--json"], b"").json()["mail"]["root"], "/srv/elsewhere");
    run(&["config", "show", "/nowhere"], b"").fails(78);
    run(&["serve", "--config", "/nowhere"], b"").fails(78);
}

#[test]
fn a_reload_applies_what_it_can_and_names_the_rest() {
    let node = Node::start();
    assert!(node.roost(&["config", "reload"]).ok().contains("nothing has changed"));
    node.reconfigure("debug", "[limits]\nmailboxes = 77\n");
    let reloaded = node.roost(&["config", "reload", "--json"]).json();
    assert_eq!(reloaded["applied"][0], "log.level");
    assert_eq!(reloaded["needs_restart"][0], "limits.mailboxes");
    node.reconfigure("debug", "[limits]\nmailboxxes = 77\n");
    let output = node.roost(&["config", "reload"]).fails(78);
    assert!(output.contains("mailboxxes") && output.contains("stays as it was"), "{output}");
}

#[test]
fn pw_hashes_with_the_scheme_that_was_asked_for() {
    assert!(run(&["pw", "-p", "secret"], b"").ok().starts_with("{ARGON2ID}$argon2id$"));
    assert!(run(&["pw", "-s", "ssha512"], b"secret\n").ok().starts_with("{SSHA512}"));
    assert_eq!(run(&["pw", "-s", "PLAIN", "-p", "secret"], b"").ok(), "{PLAIN}secret\n");
    for (scheme, hash) in [
        ("SHA1", "5en6G6MezRroT3XKqkdPOmY/BfQ="),
        ("SHA1.B64", "5en6G6MezRroT3XKqkdPOmY/BfQ="),
        ("SHA1.HEX", "e5e9fa1ba31ecd1ae84f75caaa474f3a663f05f4"),
    ] {
        assert_eq!(run(&["pw", "-s", scheme, "-p", "secret"], b"").ok(), format!("{{{scheme}}}{hash}\n"));
    }
    assert!(run(&["pw", "-s", "list"], b"").ok().contains("SCRAM-SHA-256"));
    let output = run(&["pw", "-s", "ROT13", "-p", "x"], b"").fails(64);
    assert!(output.contains("ARGON2ID"), "it names the known ones: {output}");
    run(&["pw"], b"").fails(64);
}

#[test]
fn a_ca_is_made_once_and_issues_a_certificate_for_each_node() {
    let directory = tempfile::tempdir().unwrap();
    let ca = directory.path().join("ca").to_str().unwrap().to_owned();
    let out = directory.path().join("n2").to_str().unwrap().to_owned();
    assert!(
        run(&["cluster", "pki", "issue", &ca, "--site", "a", "--node", "2"], b"")
            .fails(78)
            .contains("pki init")
    );
    run(&["cluster", "pki", "init", &ca], b"").ok();
    assert!(run(&["cluster", "pki", "init", &ca], b"").fails(73).contains("already exists"));
    let issue = ["cluster", "pki", "issue", &ca, "--site", "a", "--node", "2", "--out", &out];
    let more = [&issue[..], &["--address", "10.0.0.2", "--address", "n2.example.org", "--json"]].concat();
    let issued = run(&more, b"").json();
    assert_eq!(issued["certificate"], format!("{out}/a-2.pem"));
    assert!(run(&issue, b"").fails(73).contains("a-2.pem"));
    run(&["cluster", "pki", "issue", &ca, "--site", "a/b", "--node", "2"], b"").fails(64);
    run(&["cluster", "pki", "issue", &ca, "--site", "a", "--node", "0"], b"").fails(64);
    for key in [format!("{ca}/ca.key"), format!("{out}/a-2.key")] {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(std::fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
