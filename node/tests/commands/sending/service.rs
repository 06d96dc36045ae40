//! The submission service, at a full node and at an edge.

use std::process::Command;

use super::{Sender, Smtp};
use crate::fixtures::edge::Edge;
use crate::fixtures::node::{ADA, CliOutput, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::mta::Mta;

#[test]
fn only_a_client_that_has_logged_in_reaches_the_relay_and_only_with_its_mail() {
    let mta = Mta::start();
    *mta.answer.lock() =
        |to| if to.contains("nobody") { "550-5.1.1 no\r\n550 5.1.1 such user" } else { "250 OK" };
    let sender = Sender::start(&format!(
        "to = ['{}']\nreceived_header = false\n[limits]\nmessage_size = '1M'",
        mta.address
    ));

    let mut smtp = Smtp::connect(sender.submission);
    let offers = eventually("the relay's offers", || {
        Some(smtp.say("EHLO x")).filter(|offers| offers.contains("8BITMIME"))
    });
    assert!(
        offers.contains("SIZE 1048576") && !offers.contains("DSN") && !offers.contains("SMTPUTF8"),
        "{offers}"
    );
    assert_eq!(
        ["MAIL FROM:<>", "AUTH NONE", "AUTH PLAIN !", "AUTH LOGIN", "*"].map(|line| smtp.code(line)),
        [530, 504, 501, 334, 501]
    );

    let mut smtp = sender.smtp();
    let refused = [
        "XCLIENT ADDR=192.0.2.1",
        "RCPT TO:<a@x>",
        "MAIL FROM:<a AUTH=<root>>",
        "MAIL FROM:<> X=1",
        "MAIL FROM:<> SIZE=2000000",
        "AUTH LOGIN",
    ];
    assert_eq!(refused.map(|line| smtp.code(line)), [500, 503, 501, 555, 552, 503]);

    // All at once, as a client with PIPELINING sends it.
    smtp.0.send_line(
        "MAIL FROM:<a@x> AUTH=<root> RET=HDRS\r\nRCPT TO:<nobody@x>\r\nRCPT TO:<b@x> NOTIFY=NEVER\r\nDATA",
    );
    assert_eq!(
        [(); 4].map(|()| smtp.reply()),
        ["250 OK\r\n", "550-5.1.1 no\r\n550 5.1.1 such user\r\n", "250 OK\r\n", "354 go on\r\n"]
    );
    assert_eq!(smtp.code("one\n.\nMAIL FROM:<c@x>\r.\r\n..two\r\n.\r\nNOOP"), 250);
    assert!(smtp.reply().starts_with("250 "));

    assert_eq!(smtp.send(&"a line\r\n".repeat(140_000)), 552);
    assert_eq!(smtp.code("QUIT"), 221);
    let sent = ("<a@x> RET=HDRS", "<b@x> NOTIFY=NEVER", "one\n..\nMAIL FROM:<c@x> .\n..two");
    assert_eq!(mta.sent(), [(sent.0.to_owned(), sent.1.to_owned(), sent.2.to_owned())]);
}

#[test]
fn a_sent_message_can_be_traced_from_its_header_to_the_queue_id() {
    let mta = Mta::start();
    let sender = Sender::start(&format!("to = ['{}']", mta.address));
    let mut smtp = sender.smtp();
    assert_eq!([&format!("MAIL FROM:<{ADA}>"), "RSET"].map(|line| smtp.code(line)), [250, 250]);
    assert_eq!(smtp.send("Message-ID: <1@x>\r\n"), 250);

    let text = &mta.sent()[0].2;
    assert!(text.starts_with("Received: from client.example ([127.0.0.1])\n\tby "), "{text}");
    let id = text.lines().find_map(|line| line.strip_prefix("\tid ")).unwrap();
    let log = sender.node.log();
    let line = log.lines().find(|line| line.contains("message submitted")).unwrap();
    assert!([id, ADA, "<1@x>", "250 2.0.0 queued"].iter().all(|part| line.contains(part)), "{line}");

    let found = sender.node.roost(&["activity", ADA, "--matching", "queued", "--json"]).json();
    assert_eq!([&found[0]["kind"], &found[0]["message_id"]], ["submission", "<1@x>"]);
}

#[test]
fn a_client_may_greet_with_any_name() {
    let mta = Mta::start();
    let sender = Sender::start(&format!("to = ['{}']", mta.address));
    let too_long = format!("EHLO {}", "a".repeat(300));
    let greetings = ["EHLO Jürgen-PC".as_bytes(), b"helo M\xdcLLER", b"EHLO", too_long.as_bytes()];

    for greeting in greetings {
        let greet = |smtp: &mut Smtp| {
            smtp.0.send(greeting);
            assert_eq!(smtp.code(""), 250);
        };
        let mut smtp = Smtp::connect(sender.submission);
        greet(&mut smtp);
        assert_eq!(smtp.log_in(ADA, "secret"), 235);
        greet(&mut smtp);
        assert_eq!(smtp.send("Subject: one\r\n"), 250);
    }
    assert_eq!(mta.sent().len(), greetings.len());
}

#[test]
fn a_password_needs_tls_unless_the_site_allows_it() {
    let mta = Mta::start();
    let mut sender = Sender::prepare(&format!("to = ['{}']", mta.address));
    sender.node.edit_config("[auth]\n", "[auth]\nplaintext_without_tls = 'never'\n");
    sender.node.start_again();
    assert_eq!(Smtp::connect(sender.submission).authenticate(ADA, "secret"), 538);

    sender.node.write("message", "Subject: one\r\n\r\nx\r\n");
    for url in [format!("smtp://{}", sender.submission), format!("smtps://{}", sender.submissions)] {
        send_by_curl(&url, ADA, &sender.node.path("message"));
    }
    assert_eq!(mta.sent().len(), 2);
}

fn send_by_curl(url: &str, user: &str, message: &std::path::Path) {
    let mut curl = Command::new("curl");
    curl.args([
        "-sSk",
        "--noproxy",
        "*",
        "--ssl-reqd",
        "--login-options",
        "AUTH=LOGIN",
        "--mail-rcpt",
        "a@x",
        url,
    ]);
    curl.args(["--mail-from", user, "-u", &format!("{user}:secret"), "-T"]).arg(message);
    CliOutput::from(curl.output().unwrap()).ok();
}

#[test]
fn an_edge_takes_the_login_and_a_full_node_the_mail() {
    let mta = Mta::start();
    let mut nodes = Nodes::prepare(2, 2, 1);
    nodes.ids().for_each(|id| nodes.configure(id, 2, &format!("[relay]\nto = ['{}']\n", mta.address)));
    nodes.start_all();
    let edge = Edge::start(&nodes);
    let user = user(0);

    std::fs::write(nodes.path("message"), "Subject: one\r\n\r\nx\r\n").unwrap();
    send_by_curl(&format!("smtp://{}", edge.submission), &user, &nodes.path("message"));

    let mut smtp = Smtp::connect(edge.submission);
    eventually("the relay's offers", || smtp.say("EHLO x").contains("8BITMIME").then_some(()));
    assert_eq!(smtp.code("MAIL FROM:<>"), 530);
    assert_eq!(["wrong", "secret"].map(|password| smtp.authenticate(&user, password)), [535, 235]);
    assert_eq!(smtp.send("Subject: two\r\n"), 250);
    assert_eq!(mta.sent().len(), 2);

    nodes.roost(1, &["kick", &user]).ok();
    assert!(smtp.reply().starts_with("421 "));
}
