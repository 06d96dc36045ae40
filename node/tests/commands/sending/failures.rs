//! MTAs that die, refuse, or lack what the settings ask for.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;

use super::Sender;
use crate::fixtures::node::{ADA, eventually};
use crate::mta::Mta;

/// The steps of a session, by how their lines begin.
const STEPS: [&str; 8] = ["greeting", "EHLO", "XCLIENT", "MAIL", "RCPT", "DATA", "Subject", "."];

/// Closes its connection when it gets to the step in `dies_at`.
#[derive(Default)]
struct DyingMta {
    dies_at: Mutex<Option<&'static str>>,
    /// The messages that it has had whole.
    received: Mutex<usize>,
}

impl DyingMta {
    fn start() -> (Arc<Self>, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mta = Arc::new(Self::default());
        let serving = Arc::clone(&mta);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let serving = Arc::clone(&serving);
                std::thread::spawn(move || serving.serve(&stream.unwrap()));
            }
        });
        (mta, address)
    }

    fn serve(&self, mut stream: &TcpStream) -> std::io::Result<()> {
        let dies_at = *self.dies_at.lock();
        for line in
            std::iter::once("greeting".to_owned()).chain(BufReader::new(stream).lines().map_while(Result::ok))
        {
            let step = STEPS.into_iter().find(|step| line.starts_with(step));
            *self.received.lock() += usize::from(step == Some("."));
            let reply = match step {
                None => continue,
                step if step == dies_at => break,
                Some("Subject") => continue,
                Some("greeting" | "XCLIENT") => "220 mx",
                Some("EHLO") => "250-mx\r\n250 XCLIENT ADDR LOGIN",
                Some("DATA") => "354 go on",
                Some(_) => "250 OK",
            };
            stream.write_all(format!("{reply}\r\n").as_bytes())?;
        }
        Ok(())
    }
}

fn message() -> String {
    format!("From: {ADA}\r\nTo: a@example.net\r\nSubject: out\r\n\r\ntext")
}

#[test]
fn a_relay_that_dies_at_any_step_causes_no_success() {
    let (mta, address) = DyingMta::start();
    let sender = Sender::start(&format!("to = ['{address}']\nxclient = true"));

    for step in STEPS {
        *mta.dies_at.lock() = Some(step);
        assert_eq!(sender.smtp().send(&message()), 451, "{step}");

        // The node has written all of a short message before it can notice.
        let may_be_sent = ["Subject", "."].contains(&step);
        let kind = sender.by_jmap(&message())["type"].take();
        assert!(
            kind == "serverPartialFail" && may_be_sent || kind == "forbiddenToSend" && step != ".",
            "{step}: {kind}"
        );
    }
    assert_eq!(sender.node.log().matches("submission refused").count(), 2 * STEPS.len());
    assert!(!sender.node.log().contains("message submitted"));

    *mta.dies_at.lock() = None;
    assert_eq!(sender.smtp().send(&message()), 250);
    assert_eq!(sender.by_jmap(&message())["undoStatus"], "final");
    assert_eq!(sender.node.log().matches("message submitted").count(), 2);
    assert_eq!(*mta.received.lock(), 4);
}

#[test]
fn the_next_relay_is_tried_only_before_the_final_dot_and_the_verdict_names_a_dead_one() {
    let [(first, first_address), (second, second_address)] = [(); 2].map(|()| DyingMta::start());
    let sender = Sender::start(&format!("to = ['{first_address}', '{second_address}']\nxclient = true"));

    *first.dies_at.lock() = Some(".");
    assert_eq!(sender.by_jmap(&message())["type"], "serverPartialFail");
    assert_eq!(sender.smtp().send(&message()), 451);
    assert_eq!(*second.received.lock(), 0);

    for step in ["DATA", "RCPT", "MAIL", "greeting"] {
        *first.dies_at.lock() = Some(step);
        assert_eq!(sender.by_jmap(&message())["undoStatus"], "final", "{step}");
    }
    assert_eq!(sender.smtp().send(&message()), 250);
    assert_eq!(*second.received.lock(), 5);

    let check = sender.node.roost(&["check"]);
    assert!(check.code == 1 && check.stdout.contains(&first_address.to_string()), "{check:?}");
    *first.dies_at.lock() = None;
    eventually("the site is well", || (sender.node.roost(&["check"]).code == 0).then_some(()));
}

#[test]
fn an_mta_that_lacks_what_is_configured_gets_no_mail() {
    let mta = Mta::start();
    for (keys, lacks) in [
        ("tls = 'starttls'", "STARTTLS"),
        ("xclient = true", "XCLIENT"),
        ("user = 'u'\npassword = 'p'", "AUTH"),
    ] {
        let sender = Sender::start(&format!("to = ['{}']\n{keys}", mta.address));
        assert_eq!(sender.smtp().send(&message()), 451);
        let refusal = sender.by_jmap(&message());
        assert!(
            refusal["description"].as_str().unwrap().contains(&format!("does not offer {lacks}")),
            "{refusal}"
        );
    }
    assert_eq!(mta.sent(), []);
}

#[test]
fn a_foreign_domain_goes_out_in_ascii_and_refused_recipients_are_named_as_such() {
    let mta = Mta::start();
    *mta.answer.lock() = |to| if to.contains("third") { "452 4.5.3 Too many recipients" } else { "250 OK" };
    let sender = Sender::start(&format!("to = ['{}']", mta.address));

    let refusal = sender.by_jmap(&format!("From: {ADA}\r\nTo: a@x, b@x, third@x\r\n\r\n"));
    assert_eq!([&refusal["type"], &refusal["maxRecipients"]], [&json!("tooManyRecipients"), &json!(2)]);

    *mta.answer.lock() = |to| if to.contains("gone") { "550 5.1.1 No such user" } else { "250 OK" };
    let refusal = sender.by_jmap(&format!("From: {ADA}\r\nTo: gone@x, a@x, gone@y\r\n\r\n"));
    assert_eq!(refusal["invalidRecipients"], json!(["gone@x", "gone@y"]));

    sender.by_jmap(&format!("From: {ADA}\r\nTo: x@bücher.example\r\n\r\n"));
    let [(from, to, _)] = &mta.sent()[..] else { panic!("{:?}", mta.sent()) };
    assert_eq!([from, to], [&format!("<{ADA}> BODY=8BITMIME"), "<x@xn--bcher-kva.example>"]);
}
