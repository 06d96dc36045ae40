//! The renewal of certificates whose keys only root may read.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Stdio};

use super::machine::Machine;
use crate::fixtures::node::{CliOutput, has_root};

const TLS: &str = "[tls]\ncertificate = '../live/mail.pem'\nkey = '../live/mail.key'";

/// Writes a pair into a directory that only root may enter, as certbot does.
fn issue(machine: &Machine, name: &str, key: &str, days: u32) {
    machine.write("live/README", "");
    std::fs::set_permissions(machine.path("live"), std::fs::Permissions::from_mode(0o700)).unwrap();
    let script = format!(
        "openssl req -x509 -newkey {key} -nodes -subj /CN={name} -days {days} -keyout mail.key -out mail.pem"
    );
    CliOutput::from(
        Command::new("sh").args(["-c", &script]).current_dir(machine.path("live")).output().unwrap(),
    )
    .ok();
}

fn presents(address: SocketAddr, name: &str) -> bool {
    let mut openssl = Command::new("openssl");
    openssl.args(["s_client", "-starttls", "imap", "-connect", &address.to_string()]).stdin(Stdio::null());
    String::from_utf8_lossy(&openssl.output().unwrap().stdout).contains(name)
}

#[test]
fn a_reload_by_root_renews_the_certificates_of_a_node_and_an_edge() {
    if !has_root() {
        return;
    }
    let mut node = Machine::initialized(None);
    issue(&node, "first.example", "ed25519", 6);
    node.configure(TLS);
    node.start();
    let mut edge = node.enrol("edge");
    issue(&edge, "first.example", "ed25519", 6);
    edge.configure(TLS);
    edge.start();
    // Six days are all the life that this certificate has.
    node.verdict(0, "1 of 1 nodes ready");

    for machine in [&node, &edge] {
        issue(machine, "second.example", "ed25519", 6);
        assert!(presents(machine.imap, "first.example"));
        assert!(machine.roost("config reload").ok().lines().any(|line| line == "tls: applied"));
        assert!(presents(machine.imap, "second.example"));

        issue(machine, "third.example", "ec -pkeyopt ec_paramgen_curve:P-521", 6);
        assert!(machine.roost("config reload").fails(78).contains("P-256"));
        assert!(presents(machine.imap, "second.example"));
    }
}

#[test]
fn an_arbiter_takes_a_reload_and_tells_the_doctor_its_sandbox() {
    let first = Machine::first();
    let mut arbiter = first.invite("arbiter");
    arbiter.roost("config reload").ok();

    let is_running = |machine: &Machine| {
        let doctor = machine.roost(&format!("doctor {} --json", machine.path("").display())).json();
        doctor["sandbox"]["running"] == true
    };
    assert!(is_running(&first) && is_running(&arbiter));

    arbiter.kill();
    arbiter.roost("config reload").fails(75);
    assert!(!is_running(&arbiter));
}
