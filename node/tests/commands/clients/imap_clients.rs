//! Behaviour that real mail clients depend on: the login timeout, sloppy syntax, two sessions in one mailbox,
//! and many shared mailboxes.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::Session;

fn ada(node: &Node) -> Session {
    Session::login_as(&Endpoint::Unix(node.path("run/imap")), ADA)
}

/// A session that has selected an INBOX with four messages.
fn with_mail(node: &Node) -> Session {
    for subject in ["one", "two", "déjà vu", "привет"] {
        node.save(ADA, "INBOX", &format!("Subject: {subject}\r\n\r\ntext\r\n"));
    }
    let mut client = ada(node);
    client.request("SELECT INBOX (CONDSTORE)");
    client
}

/// Two sessions that have selected the same INBOX with four messages.
fn two_sessions(node: &Node) -> (Session, Session) {
    let (first, mut second) = (with_mail(node), ada(node));
    second.request("SELECT INBOX");
    (first, second)
}

fn expunge(client: &mut Session, uid: u32) {
    client.request(&format!("UID STORE {uid} +FLAGS (\\Deleted)"));
    client.request("EXPUNGE");
}

/// Waits until a session has the latest snapshot. Uses SEARCH, during which the server cannot send EXPUNGE
/// responses.
fn wait_until_matches(client: &mut Session, keys: &str, numbers: &str) {
    let wanted = format!("* SEARCH {numbers}\r\n");
    eventually(keys, || client.request(&format!("SEARCH {keys}")).contains(&wanted).then_some(()));
}

#[test]
fn a_client_that_keeps_talking_is_disconnected_at_the_login_timeout() {
    let node = Node::prepare().with_sections("[limits]\nlogin_timeout = \"2s\"").started();
    for (protocol, chatter) in [("imap", "x"), ("pop3", "CAPA\r\n"), ("managesieve", "NOOP\r\n")] {
        let mut client = UnixStream::connect(node.path("run").join(protocol)).unwrap();
        client.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        eventually(protocol, || {
            let has_ended = client.write_all(chatter.as_bytes()).is_err();
            (has_ended || matches!(client.read(&mut [0; 4096]), Ok(0))).then_some(())
        });
    }
}

#[test]
fn managesieve_names_the_notification_methods() {
    let node = Node::start();
    assert!(node.connect("managesieve").read_until("\r\nOK").contains("\r\n\"NOTIFY\" \"mailto\""));
}

#[test]
fn the_largest_id_is_answered_before_login() {
    let node = Node::start();
    let value = "v".repeat(1024);
    for value in [format!("\"{value}\""), format!("{{1024+}}\r\n{value}")] {
        let fields: Vec<_> = (0..30).map(|number| format!("\"{number:030}\" {value}")).collect();
        let mut client = node.connect("imap");
        client.request(&format!("tag ID ({})", fields.join(" ")), "\r\ntag ");
        assert!(client.read_until("\r\n").starts_with("OK "));
    }
}

#[test]
fn stray_spaces_are_ignored() {
    let node = Node::start();
    let mut client = with_mail(&node);
    for command in
        ["CHECK ", "LSUB  \"\" % ", "UID FETCH 2 ( FLAGS  UID )", "APPEND INBOX  (\\Seen){1+}\r\nx "]
    {
        client.request(command);
    }
}

#[test]
fn search_accepts_legacy_charsets() {
    let node = Node::start();
    with_mail(&node);
    for (charset, text, number) in [("windows-1252", &b"d\xe9j\xe0"[..], 3), ("KOI8-R", b"\xd0\xd2\xc9", 4)] {
        let mut client = UnixStream::connect(node.path("run/imap")).unwrap();
        let search = format!("c SEARCH CHARSET {charset} OR DRAFT SUBJECT {{{}+}}\r\n", text.len());
        let start = format!("a LOGIN {ADA} secret\r\nb EXAMINE INBOX\r\n{search}");
        client.write_all(&[start.as_bytes(), text, b"\r\nd LOGOUT\r\n"].concat()).unwrap();
        let mut received = String::new();
        client.read_to_string(&mut received).unwrap();
        assert!(received.contains(&format!("* SEARCH {number}\r\n")), "{received}");
    }
}

#[test]
fn search_takes_long_chains_of_or_in_every_spelling() {
    let node = Node::start();
    let mut client = with_mail(&node);
    for form in ["OR # FROM nobody", "(OR FROM nobody #)", "(OR (#) (TO nobody))"] {
        let keys = (0..700).fold("SUBJECT two".to_owned(), |keys, _| form.replace('#', &keys));
        assert!(client.request(&format!("SEARCH {keys}")).contains("* SEARCH 2\r\n"));
    }
}

#[test]
fn search_ignores_sequence_numbers_beyond_the_end() {
    let node = Node::start();
    let mut client = with_mail(&node);
    assert!(client.request("SEARCH 77").contains("* SEARCH\r\n"));
    assert!(client.request("UID SEARCH 3:77 UNSEEN").contains("* SEARCH 3 4\r\n"));
    assert!(client.request("SORT (REVERSE SIZE) UTF-8 4:9").contains("* SORT 4\r\n"));
    assert!(client.try_request("FETCH 3:77 FLAGS").unwrap_err().contains("x BAD "));
}

#[test]
fn a_list_pattern_need_not_be_a_valid_name() {
    let node = Node::start();
    let mut client = ada(&node);
    client.request("CREATE Q&-A");
    assert!(client.request("LIST \"\" Q&%").contains(" \"Q&-A\"\r\n"));
    for command in ["LIST \"\" &*", "LSUB \"\" X&Y", "LIST Z& *"] {
        assert!(client.request(command).starts_with("x OK "), "{command}");
    }
}

#[test]
fn recursivematch_lists_a_parent_only_for_a_child_that_is_not_listed() {
    let node = Node::start();
    let mut client = ada(&node);
    client.request("CREATE Trips/Rome");
    client.request("SUBSCRIBE Trips/Rome");
    let mut list =
        |pattern: &str| client.request(&format!("LIST (SUBSCRIBED RECURSIVEMATCH) \"\" {pattern}"));
    let all = list("Tr*");
    assert!(all.contains("\"Trips/Rome\"") && !all.contains("CHILDINFO"), "{all}");
    assert!(list("Tr%").contains("\"Trips\" (\"CHILDINFO\""));
}

#[test]
fn a_silent_store_succeeds_although_a_message_was_expunged() {
    let node = Node::start();
    let (mut client, mut other) = two_sessions(&node);
    expunge(&mut other, 2);
    client.request("STORE 1:4 +FLAGS.SILENT (\\Answered)");
    assert!(client.try_request("STORE 1:4 +FLAGS (\\Draft)").unwrap_err().contains("NO [EXPUNGEISSUED]"));
}

#[test]
fn an_expunged_message_is_not_shown_with_older_flags() {
    for items in ["(FLAGS)", "(MODSEQ)", "(FLAGS RFC822.SIZE)"] {
        let node = Node::start();
        let (mut client, mut other) = two_sessions(&node);
        expunge(&mut other, 4);
        other.request("STORE 2 +FLAGS (\\Answered)");
        wait_until_matches(&mut client, "ANSWERED", "2");
        client.request(&format!("FETCH 2 {items}"));
        expunge(&mut other, 2);
        wait_until_matches(&mut client, "ALL", "1 3");
        let fetched = client.try_request(&format!("FETCH 1:4 {items}")).unwrap_or_else(|refused| refused);
        assert!(!fetched.contains("* 2 FETCH") && fetched.contains("[EXPUNGEISSUED]"), "{fetched}");
        assert!(fetched.contains("* 4 FETCH"), "nothing newer was told of this one: {fetched}");
    }
}

#[test]
fn flags_names_a_keyword_before_fetch_shows_it() {
    let node = Node::start();
    let (mut client, mut other) = two_sessions(&node);
    expunge(&mut other, 4);
    for (keyword, items) in [("Red", "FLAGS"), ("Green", "(FLAGS ENVELOPE)"), ("Blue", "BODY[]")] {
        other.request(&format!("STORE 1 +FLAGS ({keyword})"));
        wait_until_matches(&mut client, &format!("KEYWORD {keyword}"), "1");
        let fetched = client.request(&format!("FETCH 1 {items}"));
        let first = fetched.lines().find(|line| line.contains(keyword)).unwrap();
        assert!(first.starts_with("* FLAGS "), "{fetched}");
    }
}

#[test]
fn appenduid_and_copyuid_are_sent_only_to_users_with_read_access() {
    let node = Node::start();
    let mut grace = Session::login_with(&Endpoint::Unix(node.path("run/imap")), GRACE, "hopper");
    for (mailbox, rights) in [("Drop", "liswt"), ("Open", "lriswte")] {
        grace.request(&format!("CREATE {mailbox}"));
        grace.request(&format!("SETACL {mailbox} {ADA} {rights}"));
    }
    let [drop, open] = ["Drop", "Open"].map(|mailbox| format!("shared/{GRACE}/{mailbox}"));
    let mut client = with_mail(&node);
    assert!(client.request(&format!("COPY 1:2 {open}")).contains("[COPYUID "));
    for command in [
        format!("APPEND {drop} {{1+}}\r\nx"),
        format!("COPY 1 {drop}"),
        format!("SELECT {open}"),
        format!("COPY 1 {drop}"),
        format!("MOVE 1 {drop}"),
        format!("REPLACE 1 {drop} {{1+}}\r\nx"),
    ] {
        let answer = client.request(&command);
        assert!(!answer.contains("[APPENDUID ") && !answer.contains("[COPYUID "), "{command}: {answer}");
    }
    assert!(grace.request("STATUS Drop (MESSAGES)").contains("MESSAGES 5"));
}

#[test]
fn list_shows_the_mailboxes_of_more_than_a_hundred_users() {
    const USERS: usize = 110;
    let node = Node::start();
    let users: Vec<_> = (0..USERS).map(|number| format!("u{number:03}@example.org")).collect();
    let lines = users.iter().map(String::as_str).chain([ADA]).map(|user| format!("{user}:{{PLAIN}}secret\n"));
    std::fs::write(node.path("users"), lines.collect::<String>()).unwrap();
    for user in &users {
        Session::login_as(&Endpoint::Unix(node.path("run/imap")), user)
            .request(&format!("SETACL INBOX {ADA} lr"));
    }
    let mut client = ada(&node);
    let mut count = |command: &str| client.request(command).matches("\"shared/u").count();
    eventually("all are announced", || (count("LSUB \"\" shared/*") == USERS).then_some(()));
    assert_eq!(count("LIST \"\" shared/%/INBOX"), USERS);
    assert_eq!(count("LIST \"\" shared/%"), USERS);
    let last = client.request(&format!("LIST \"\" shared/{}/* RETURN (STATUS (MESSAGES))", users[USERS - 1]));
    assert!(last.contains("* STATUS "), "{last}");
}

#[test]
fn extensions_answer_as_dovecot_does() {
    let (Some(dovecot), node) = (crate::fixtures::old_server::Dovecot::start(), Node::start()) else {
        return;
    };
    let mut clients = [Session::login(&dovecot.imap()), ada(&node)];
    let encoded = "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n\
        one =3D t=\r\nwo\r\n--b\r\nContent-Type: message/rfc822\r\n\r\nSubject: inner\r\n\
        Content-Transfer-Encoding: base64\r\nX: y\r\n\r\nAGFi\r\nY2Q=\r\n--b--\r\n";
    for client in &mut clients {
        for (id, (day, parent)) in (1..).zip([(1, 0), (3, 8), (9, 1), (4, 9), (2, 1), (5, 9)]) {
            let text = format!(
                "Message-ID: <{id}@x>\r\nReferences: <{parent}@x>\r\nSubject: same\r\nDate: {} Feb 2020 00:00 +0000\r\n{encoded}",
                20 - day
            );
            client.append("INBOX", "", &format!("0{day}-Jan-2020 00:00:00 +0000"), &text);
        }
        client.request("SELECT INBOX");
    }
    for command in [
        "THREAD REFS UTF-8 ALL",
        "SEARCH BODY inner",
        "SEARCH TEXT inner",
        "SEARCH BODY rfc822",
        "SORT RETURN (PARTIAL 2:4) (DATE) UTF-8 ALL",
        "FETCH 1 PREVIEW",
        "FETCH 1 SNIPPET",
        "FETCH 1 BINARY.PEEK[]",
        "FETCH 1 BINARY.PEEK[2]<9.60>",
        "FETCH 1 BINARY.PEEK[1]",
        "FETCH 1 (BINARY.SIZE[2.1] BINARY.SIZE[TEXT])",
    ] {
        // Dovecot marks every BINARY literal as binary, and Roost only those with NUL.
        let [expected, actual] = clients
            .each_mut()
            .map(|client| client.request(command).rsplit_once("x OK").unwrap().0.replace("~{", "{"));
        assert_eq!(actual, expected, "{command}");
    }
}

#[test]
fn a_command_sees_a_change_that_was_made_while_its_session_was_writing() {
    let node = Node::start();
    let mut imap = node.connect("imap");
    imap.request(&format!("a LOGIN {ADA} secret\r\nb CREATE Team"), "b OK");

    // The replies are larger than the socket's buffer, so the session then finds the change and the command together.
    imap.send("c CAPABILITY\r\n".repeat(1000).as_bytes());
    imap.read_until("c OK");
    node.roost(&["mailbox", "subscribe", ADA, "Team"]).ok();

    assert!(imap.request("d LSUB \"\" *", "d OK").contains("Team"));
}
