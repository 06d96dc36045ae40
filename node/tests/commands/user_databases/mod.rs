//! The drivers of user databases, and the ways to log in.

mod access;
mod app_passwords;
mod chains;
mod connections;
mod dovecot_rules;
mod kerberos;
mod ldap;
mod lua_web;
mod masters;
mod names;
mod passwd_files;
mod post_login;
mod renamed_users;
mod web;

pub(crate) mod sql;

use std::os::unix::fs::PermissionsExt as _;

use testkit::databases::{DB_PASSWORD, DatabaseProcess};

use crate::fixtures::node::{ADA, CliOutput, Node, eventually, run, write_file};

/// Replaces the node's passwd-file with a database that the Dovecot file `text` describes. Only the file's
/// owner can read it.
fn use_database(node: &mut Node, driver: &str, text: &str) {
    let file = write_file(&node.path(""), "db.conf.ext", text);
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600)).unwrap();
    use_keys(node, &format!("driver = \"{driver}\"\ndovecot_file = \"db.conf.ext\""));
}

fn use_keys(node: &mut Node, keys: &str) {
    node.edit_config("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n");
    node.restart_with("driver = \"passwd-file\"\npath = \"users\"", keys);
}

fn config_command(node: &Node, verb: &str) -> CliOutput {
    run(&["config", verb, node.path("roost.toml").to_str().unwrap()], b"")
}

/// Returns `OK`, or the response code of the refusal.
fn imap_result(node: &Node, command: &str) -> String {
    let reply = node.connect("imap").command(&format!("a {command}"), "a ");
    let words: Vec<_> = reply.lines().last().unwrap().split(' ').collect();
    if words[1] == "OK" { "OK" } else { words[2] }.to_owned()
}

pub(crate) fn login(node: &Node, user: &str, password: &str) -> String {
    imap_result(node, &format!("LOGIN {{{}+}}\r\n{user} {{{}+}}\r\n{password}", user.len(), password.len()))
}

pub(crate) const REFUSED: &str = "[AUTHENTICATIONFAILED]";

/// Returns the LMTP reply code.
pub(crate) fn deliver(node: &Node, user: &str, subject: &str) -> u16 {
    node.deliver_to(user, subject)[..3].parse().unwrap()
}

/// Restarts the database under logins and deliveries. Nothing may bounce, and each accepted message is stored.
fn survives_an_outage(node: &Node, server: &mut DatabaseProcess) {
    let mut accepted = node.inbox_subjects(ADA);
    std::thread::scope(|scope| {
        let outage = scope.spawn(|| {
            server.stop();
            assert_eq!(login(node, ADA, "secret"), "[UNAVAILABLE]");
            assert_eq!([ADA, "unknown@example.org"].map(|user| deliver(node, user, "down")), [451, 451]);
            server.start();
            eventually("logins resume", || (login(node, ADA, "secret") == "OK").then_some(()));
        });
        eventually("deliveries resume", || {
            let subject = format!("m{}", accepted.len());
            assert_ne!(login(node, ADA, "secret"), REFUSED);
            let code = deliver(node, ADA, &subject);
            assert!([250, 451].contains(&code), "{code}");
            accepted.extend((code == 250).then_some(subject));
            outage.is_finished().then_some(())
        });
    });
    assert_eq!(node.inbox_subjects(ADA), accepted);
    // A restart between two requests is not noticed, although the pooled connections are dead.
    let outages = || node.log().matches("a user database server is unavailable").count();
    eventually("a restart that no background request has met", || {
        eventually("a login", || (login(node, ADA, "secret") == "OK").then_some(()));
        let before = outages();
        server.stop();
        server.start();
        (outages() == before).then_some(())
    });
    assert_eq!((login(node, ADA, "secret").as_str(), deliver(node, ADA, "after")), ("OK", 250));
    assert!(!node.log().contains(DB_PASSWORD));
}

/// Replaces the trusted CA with an unrelated one.
fn refuses_an_untrusted_server(node: &mut Node, server: &DatabaseProcess) {
    node.stop();
    std::fs::copy(crate::fixtures::pair::pki(&[]).path().join("ca.pem"), server.path("ca.pem")).unwrap();
    node.launch();
    eventually("the reason", || node.log().contains("invalid peer certificate").then_some(()));
    assert_eq!(deliver(node, ADA, "untrusted"), 451);
}
