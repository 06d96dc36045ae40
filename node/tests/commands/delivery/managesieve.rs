//! Managing Sieve scripts over ManageSieve and with `roost sieve`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::fixtures::node::{ADA, GRACE, Node, SocketClient, eventually};

/// A logged-in ManageSieve client.
pub(crate) struct Client(SocketClient);

impl Client {
    pub(crate) fn login(node: &Node, user: &str, password: &str) -> Self {
        let mut client = Self(node.connect("managesieve"));
        assert!(client.read_response().contains("\"SIEVE\" \""));
        let proof = STANDARD.encode(format!("\0{user}\0{password}"));
        let answer = client.ask(&format!("AUTHENTICATE \"PLAIN\" \"{proof}\""));
        assert!(answer.starts_with("OK"), "{answer}");
        client
    }

    /// Reads a response, up to and including its OK, NO or BYE line.
    fn read_response(&mut self) -> String {
        let mut answer = String::new();
        loop {
            let line = self.0.read_until("\r\n");
            answer.push_str(&line);
            if ["OK", "NO", "BYE"].iter().any(|word| line.starts_with(word)) {
                return answer;
            }
        }
    }

    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.0.send_line(command);
        self.read_response()
    }

    #[track_caller]
    pub(crate) fn request_ok(&mut self, command: &str) -> String {
        let answer = self.ask(command);
        let last = answer.lines().last().unwrap();
        assert!(last.starts_with("OK"), "{command}: {answer}");
        answer
    }

    #[track_caller]
    pub(crate) fn put(&mut self, name: &str, text: &str) {
        self.request_ok(&format!("PUTSCRIPT \"{name}\" {{{}+}}\r\n{text}", text.len()));
    }

    /// Returns the script names. The active one is followed by ` ACTIVE`.
    pub(crate) fn list(&mut self) -> Vec<String> {
        let answer = self.request_ok("LISTSCRIPTS");
        let names = answer.lines().filter(|line| line.starts_with('"'));
        names.map(|line| line.replace('"', "")).collect()
    }

    /// Returns the text of a single-line script.
    pub(crate) fn get(&mut self, name: &str) -> String {
        let answer = self.request_ok(&format!("GETSCRIPT \"{name}\""));
        // Roundcube reads only a literal.
        assert!(answer.starts_with('{'), "{answer}");
        answer.lines().nth(1).unwrap().to_owned()
    }
}

#[test]
fn a_user_puts_scripts_and_the_operator_sees_them() {
    let node = Node::start();
    let mut client = Client::login(&node, ADA, "secret");
    client.put("main", "keep;");
    client.request_ok("SETACTIVE \"main\"");
    assert_eq!(client.list(), ["main ACTIVE"]);
    let who = eventually("the session is shown", || {
        let who = node.roost(&["who", "--json"]).json();
        (who[0]["protocol"] == "managesieve").then(|| who[0].clone())
    });
    assert_eq!(who["user"], ADA);
    assert_eq!(node.roost(&["sieve", "list", ADA]).ok(), "main (active)\n");
    assert_eq!(node.roost(&["sieve", "get", ADA, "main"]).ok(), "keep;");
    let stats = node.roost(&["stats", "--json"]).ok();
    assert!(stats.contains("PUTSCRIPT"), "{stats}");
    assert_eq!(Client::login(&node, GRACE, "hopper").list(), Vec::<String>::new());
    assert_eq!(node.roost(&["kick", ADA]).ok(), "1 session ended\n");
    assert!(client.read_response().starts_with("BYE (TRYLATER)"));
}

#[test]
fn the_operator_puts_scripts_and_the_user_sees_them() {
    let mut node = Node::start();
    let why = node.roost_with(&["sieve", "put", ADA, "new"], b"keep;\nfrobnicate;\n").fails(65);
    assert!(why.contains("line 2: "), "{why}");
    node.roost_with(&["sieve", "put", ADA, "new", "--activate"], b"keep;").ok();
    node.roost_with(&["sieve", "put", ADA, "other"], b"stop;").ok();
    let listed = node.roost(&["sieve", "list", ADA, "--json"]).json();
    assert_eq!(
        (&listed[0]["name"], &listed[0]["active"], listed[1]["bytes"].as_u64()),
        (&"new".into(), &true.into(), Some(5))
    );
    node.roost(&["sieve", "delete", ADA, "new"]).fails(65);
    node.roost(&["sieve", "delete", ADA, "nothing"]).fails(68);
    node.roost(&["sieve", "activate", ADA, "other"]).ok();
    node.roost(&["sieve", "delete", ADA, "new"]).ok();
    node.stop();
    node.start_again();
    assert_eq!(Client::login(&node, ADA, "secret").list(), ["other ACTIVE"]);
    node.roost(&["sieve", "activate", ADA]).ok();
    assert_eq!(node.roost(&["sieve", "list", ADA]).ok(), "other\n");
}
