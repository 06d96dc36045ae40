//! The relay, and the two ways in which clients send through it.

mod failures;
mod postfix;
mod service;

use std::net::{SocketAddr, TcpStream};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use testkit::LineClient;
use testkit::client::jmap::Jmap;

use crate::fixtures::node::{ADA, Node, TIMEOUT, connect_tcp};
use crate::fixtures::pair::addresses;

/// A node with JMAP and the submission service.
struct Sender {
    node: Node,
    jmap: SocketAddr,
    submission: SocketAddr,
    submissions: SocketAddr,
}

impl Sender {
    /// `relay` has the keys of `[relay]`, and any further sections.
    fn prepare(relay: &str) -> Self {
        let [jmap, submission, submissions] = addresses();
        let listeners =
            format!("jmap = '{jmap}'\nsubmission = '{submission}'\nsubmissions = '{submissions}'");
        let node = Node::prepare().with_listen(&listeners).with_sections(&format!("[relay]\n{relay}\n"));
        Self { node, jmap, submission, submissions }
    }

    fn start(relay: &str) -> Self {
        let mut sender = Self::prepare(relay);
        sender.node.start_again();
        sender
    }

    fn by_jmap(&self, message: &str) -> Value {
        submit(&mut Jmap::login(self.jmap, ADA, "secret", TIMEOUT).unwrap(), message)
    }

    fn smtp(&self) -> Smtp {
        Smtp::login(self.submission, ADA)
    }
}

/// Returns the new submission, or the error of the object or of the method.
pub(crate) fn submit(client: &mut Jmap, message: &str) -> Value {
    let blob = client.upload(message.as_bytes()).unwrap();
    let inbox =
        client.call("Mailbox/query", json!({ "filter": { "role": "inbox" } })).unwrap()["ids"][0].take();
    let import =
        json!({ "emails": { "e": { "blobId": blob, "mailboxIds": { inbox.as_str().unwrap(): true } } } });
    let send = json!({ "create": { "s": { "identityId": "primary", "emailId": "#e" } } });

    let response = &client.request(&[("Email/import", import), ("EmailSubmission/set", send)]).unwrap()[1][1];
    [&response["created"]["s"], &response["notCreated"]["s"], response]
        .into_iter()
        .find(|one| !one.is_null())
        .unwrap()
        .clone()
}

pub(crate) struct Smtp(pub(crate) LineClient<TcpStream>);

impl Smtp {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        let mut smtp = Self(connect_tcp(address));
        assert!(smtp.reply().starts_with("220 "));
        smtp
    }

    fn login(address: SocketAddr, user: &str) -> Self {
        let mut smtp = Self::connect(address);
        assert_eq!(smtp.authenticate(user, "secret"), 235);
        smtp
    }

    pub(crate) fn authenticate(&mut self, user: &str, password: &str) -> u16 {
        self.say("EHLO client.example");
        self.log_in(user, password)
    }

    fn log_in(&mut self, user: &str, password: &str) -> u16 {
        self.code(&format!("AUTH PLAIN {}", STANDARD.encode(format!("\0{user}\0{password}"))))
    }

    #[track_caller]
    fn reply(&mut self) -> String {
        let mut reply = String::new();
        loop {
            let line = self.0.read_until("\r\n");
            reply += &line;
            if line.as_bytes()[3] != b'-' {
                return reply;
            }
        }
    }

    #[track_caller]
    fn say(&mut self, line: &str) -> String {
        self.0.send_line(line);
        self.reply()
    }

    #[track_caller]
    pub(crate) fn code(&mut self, line: &str) -> u16 {
        self.say(line)[..3].parse().unwrap()
    }

    /// Returns the code of the first refusal, or of the last reply.
    fn send(&mut self, text: &str) -> u16 {
        self.send_to("a@example.net", text)
    }

    fn send_to(&mut self, recipient: &str, text: &str) -> u16 {
        let lines = [
            &format!("MAIL FROM:<{ADA}>"),
            &format!("RCPT TO:<{recipient}>"),
            "DATA",
            &format!("{text}\r\n."),
        ];
        let mut code = 0;
        for line in lines {
            if code < 400 {
                code = self.code(line);
            }
        }
        code
    }
}
