//! The SASL socket, at which MTAs check passwords using Dovecot's authentication protocol.

use std::process::Command;

use crate::fixtures::node::{ADA, CliOutput, Node, has_root};
use crate::fixtures::old_server::has_tool;

fn node() -> Node {
    Node::prepare().with_listen("sasl = [\"unix:run/sasl\"]").started()
}

#[test]
fn another_host_must_be_in_the_named_networks() {
    if !has_root() {
        return;
    }
    let mut node = node();
    node.stop();
    node.edit_config("unix:run/sasl", "0.0.0.0:12345");
    node.edit_config("[auth]\n", "[auth]\nsasl_networks = [\"192.0.2.1\"]\n");
    let addresses = "ip link set lo up && ip address add 192.0.2.1 dev lo && ip address add 192.0.2.2 dev lo";
    node.start_again_under(Command::new("unshare").args([
        "--net",
        "sh",
        "-c",
        &format!("{addresses} && exec \"$@\""),
        "sh",
    ]));

    // A connection to one of the namespace's addresses also comes from that address.
    for (address, is_served) in [("127.0.0.1", true), ("192.0.2.1", true), ("192.0.2.2", false)] {
        let read = format!("head -1 < /dev/tcp/{address}/12345");
        let output = Command::new("nsenter")
            .args(["--net", "-t", &node.pid().to_string(), "bash", "-c", &read])
            .output();
        assert_eq!(CliOutput::from(output.unwrap()).ok().starts_with("VERSION"), is_served, "{address}");
    }
}

#[test]
fn an_mta_can_interleave_authentication_requests() {
    let node = node();
    let mut mta = node.connect("sasl");
    let greeting = mta.read_until("DONE\n");
    assert!(
        greeting.starts_with("VERSION\t1\t") && greeting.contains("\nMECH\tPLAIN\tplaintext\n"),
        "{greeting}"
    );
    mta.send_line("VERSION\t1\t1\nCPID\t4711");
    // Request 2 arrives while request 1 is still waiting for its credentials.
    mta.request("AUTH\t1\tPLAIN\tservice=smtp\tnologin\trip=127.0.0.1\tsecured", "CONT\t1\t\n");
    // \0ada@example.org\0secret
    let right = "AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=";
    mta.request(
        &format!("AUTH\t2\tPLAIN\tservice=smtp\tsecured\tresp={right}"),
        &format!("OK\t2\tuser={ADA}"),
    );
    mta.request(&format!("CONT\t1\t{right}"), &format!("OK\t1\tuser={ADA}"));
    // \0ada@example.org\0wrong
    mta.request("AUTH\t3\tPLAIN\tservice=smtp\tsecured\tresp=AGFkYUBleGFtcGxlLm9yZwB3cm9uZw==", "FAIL\t3");
    mta.request("AUTH\t4\tNOSUCH\tservice=smtp", "FAIL\t4");
    assert!(!node.log().contains("secret"));
}

#[test]
fn exims_empty_response_field_is_no_initial_response() {
    let node = node();
    let mut mta = node.connect("sasl");
    mta.read_until("DONE\n");
    mta.send_line("VERSION\t1\t0\nCPID\t99");
    let begun = mta.request("AUTH\t1\tPLAIN\tservice=smtp\tsecured\tnologin\tresp=", "\n");
    assert_eq!(begun, "CONT\t1\t\n");
    // \0grace@example.org\0hopper
    assert!(mta.request("CONT\t1\tAGdyYWNlQGV4YW1wbGUub3JnAGhvcHBlcg==", "\n").starts_with("OK\t1\t"));
    assert!(mta.request("AUTH\t2\tLOGIN\tservice=smtp\tsecured\tresp=", "\n").starts_with("CONT\t2\t"));
    assert!(mta.request("CONT\t2\tZ3JhY2VAZXhhbXBsZS5vcmc=", "\n").starts_with("CONT\t2\t"));
    assert!(mta.request("CONT\t2\taG9wcGVy", "\n").starts_with("OK\t2\t"));
}

#[test]
fn dovecots_own_client_of_the_protocol_is_served() {
    if !has_tool("/usr/bin/doveadm") {
        return;
    }
    let node = node();
    let test = |password: &str| {
        let socket = node.path("run/sasl");
        let words = ["auth", "test", "-x", "service=smtp", "-a", socket.to_str().unwrap(), ADA, password];
        Command::new("doveadm").args(words).output().unwrap()
    };
    let said = test("secret");
    assert!(said.status.success(), "{said:?}");
    assert!(String::from_utf8_lossy(&said.stdout).contains("auth succeeded"), "{said:?}");
    assert!(!test("wrong").status.success());
}
