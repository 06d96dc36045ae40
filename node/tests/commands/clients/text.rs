//! Charsets, sloppy MIME, collation and Sieve as a client sees them, and the cost of large messages.

use crate::fixtures::node::{ADA, Node, SocketClient};
use crate::mta::Mta;

/// An IMAP session with INBOX selected, on its own node.
struct Inbox {
    imap: SocketClient,
    node: Node,
}

impl Inbox {
    fn of(messages: &[impl AsRef<str>]) -> Self {
        let node = Node::start();
        messages.iter().for_each(|message| _ = node.save(ADA, "INBOX", message.as_ref()));
        let mut inbox = Self { imap: node.connect("imap"), node };
        inbox.request(&format!("LOGIN {ADA} secret"));
        inbox.request("SELECT INBOX");
        inbox
    }

    /// Sends a command that must succeed, and returns the untagged responses.
    fn request(&mut self, command: &str) -> String {
        let received = self.imap.request(&format!("tag {command}"), "tag ");
        let status = self.imap.read_until("\r\n");
        assert!(status.starts_with("OK"), "{command}: {status}");
        received.trim_end_matches("tag ").trim_end().to_owned()
    }

    fn search(&mut self, key: &str, text: &str) -> String {
        self.request(&format!("SEARCH CHARSET UTF-8 {key} {{{}+}}\r\n{text}", text.len()))
    }

    /// Reads a counter from one of the server process's files in `/proc`.
    fn counter(&self, file: &str, name: &str) -> u64 {
        let text = std::fs::read_to_string(format!("/proc/{}/{file}", self.node.pid())).unwrap();
        text.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    }
}

/// Fails with all the cases that went wrong, not only the first.
#[track_caller]
fn assert_none(wrong: impl IntoIterator<Item = String>) {
    let wrong: Vec<_> = wrong.into_iter().collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A charset, a word encoded in it as quoted-printable, and the decoded word.
const WORDS: &[(&str, &str, &str)] = &[
    ("iso-2022-jp", "=1B$B@A5a=1B(B", "請求"),
    ("iso-2022-jp-2", "=1B$(D+1=1B$BF|=1B$(CGQ=1B(B", "é日한"),
    ("iso-2022-kr", "=1B$)C=0E@OA$=0F", "일정"),
    ("cp932", "=97=5C=92=E8", "予定"),
    ("cp936", "=B1=A8=B8=E6", "报告"),
    ("cp949", "=8Cc=B9=E6", "똠방"),
    ("cp950", "=B1b=B3=E6", "帳單"),
    ("cp874", "=E4=B7=C2", "ไทย"),
    ("ibm437", "se=A4or", "señor"),
    ("ibm850", "S=9Bren", "Søren"),
    ("cp850", "=E7ing", "þing"),
    ("cp852", "=9D=A2d=AB", "Łódź"),
    ("utf-7", "tv+AOU-", "två"),
    ("utf-16", "=FE=FF=00=F8=00l", "øl"),
    ("utf-32", "=FF=FE=00=00=E6=00=00=00g=00=00=00", "æg"),
];

#[test]
fn subjects_and_bodies_are_found_in_the_charsets_of_mail() {
    let message = |(charset, encoded, _): &(&str, &str, &str)| {
        format!(
            "Subject: =?{charset}?Q?{encoded}?=\r\n =?{charset}?Q?{encoded}?=\r\n\
             Content-Type: text/plain; charset={charset}\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n{encoded}"
        )
    };
    let mut inbox = Inbox::of(&WORDS.iter().map(message).collect::<Vec<_>>());
    assert_none(WORDS.iter().zip(1..).filter_map(|((charset, _, word), number)| {
        let found = [inbox.search("SUBJECT", &word.repeat(2)), inbox.search("BODY", word)];
        found
            .iter()
            .any(|found| *found != format!("* SEARCH {number}"))
            .then(|| format!("{charset}: {found:?}"))
    }));
}

#[test]
fn search_ignores_unicode_forms_folding_and_comments_in_addresses() {
    let cases = [
        ("Subject: cre\u{300}me\r\n\r\n", "SUBJECT", "crème"),
        ("Subject: x\r\n\r\nbrûlée", "BODY", "BRU\u{302}LE\u{301}E"),
        ("Subject: minutes of\r\n\t   Monday\r\n\r\n", "SUBJECT", "of monday"),
        ("To: <kim (desk) @example.net>\r\n\r\n", "TO", "kim@example.net"),
        (
            "Content-Type: text/plain; charset=koi8-r delsp=yes\r\nContent-Transfer-Encoding: base64\r\n\r\nzcnS",
            "BODY",
            "мир",
        ),
    ];
    let mut inbox = Inbox::of(&cases.map(|(message, ..)| message));
    assert_none(
        cases
            .iter()
            .zip(1..)
            .filter(|((_, key, text), number)| inbox.search(key, text) != format!("* SEARCH {number}"))
            .map(|((_, key, text), _)| format!("{key} {text}")),
    );
}

#[test]
fn sloppy_mime_hides_no_text_and_no_parameter() {
    let parts = "--cut\r\n\r\nhello\r\n--cut--\r\n";
    let cases = [
        ("multipart/related; boundary=cut type=text/html", parts, "BODY[1] {5}\r\nhello"),
        ("multipart/related\r\n\tboundary=cut", parts, "BODY[1] {5}\r\nhello"),
        ("multipart/related; boundary=absent", "hello", "\"7bit\" 5 0 NIL NIL NIL NIL) \"related\""),
        ("multipart/related", "hello", "BODY[1] {5}\r\nhello"),
        ("text/plain; charset=koi8-r delsp=yes", "", "(\"charset\" \"koi8-r\" \"delsp\" \"yes\")"),
        ("image/png; name*1=sea; name*2=side.png", "", "(\"name\" \"seaside.png\")"),
    ];
    let mut inbox = Inbox::of(&cases.map(|(kind, body, _)| format!("Content-Type: {kind}\r\n\r\n{body}")));
    assert_none(cases.iter().zip(1..).filter_map(|((.., expected), number)| {
        Some(inbox.request(&format!("FETCH {number} (BODYSTRUCTURE BODY.PEEK[1])")))
            .filter(|got| !got.contains(expected))
    }));
}

#[test]
fn text_keys_are_sorted_by_the_unicode_collation() {
    let names = ["_x", "zinc", "Ångström", "ｂeta", "alpha", "çà"];
    let mut inbox =
        Inbox::of(&names.map(|name| format!("Subject: {name}\r\nFrom: {name} <{name}@x>\r\n\r\n")));
    for key in ["SUBJECT", "FROM", "DISPLAYFROM"] {
        assert_eq!(inbox.request(&format!("SORT ({key}) UTF-8 ALL")), "* SORT 5 3 4 6 2 1", "{key}");
    }
}

#[test]
fn a_message_whose_references_would_close_a_loop_starts_its_own_thread() {
    let message = |hour: u8, id: &str, references: &str| {
        format!(
            "Date: 1 Jan 2025 0{hour}:00 +0000\r\nSubject: {id}\r\nMessage-ID: <{id}@x>\r\nReferences: {references}\r\n\r\n"
        )
    };
    let mut inbox =
        Inbox::of(&[message(1, "a", "<b@x> <c@x>"), message(2, "b", ""), message(3, "c", "<a@x>")]);
    assert_eq!(inbox.request("THREAD REFERENCES UTF-8 ALL"), "* THREAD (2)(3 1)");
}

#[test]
fn a_large_message_is_parsed_and_searched_without_being_held_in_memory() {
    let attachment = format!("{}\r\n", "A".repeat(998)).repeat(40_000);
    let mut inbox = Inbox::of(&[format!(
        "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\nContent-Type: image/png\r\n\r\n{attachment}\
         --b\r\n\r\nthe end\r\n--b--\r\n"
    )]);
    // Restart the node, so that its peak memory reflects reading the message and not receiving it.
    inbox.node.stop();
    inbox.node.start_again();
    inbox.imap = inbox.node.connect("imap");
    inbox.request(&format!("LOGIN {ADA} secret"));
    inbox.request("SELECT INBOX");
    let before_kib = inbox.counter("status", "VmHWM:");
    assert!(inbox.request("FETCH 1 BODYSTRUCTURE").contains("\"7bit\" 39999998"));
    assert_eq!(inbox.search("BODY", "the end"), "* SEARCH 1");
    let grown_kib = inbox.counter("status", "VmHWM:") - before_kib;
    assert!(grown_kib < 16 << 10, "{grown_kib} KiB");
}

#[test]
fn a_message_with_many_parts_is_not_read_again_for_each_piece() {
    let part =
        |number| format!("--b\r\nContent-Type: text/plain; name=\"{number:0200}\"\r\n\r\n{number:2000}\r\n");
    let message = format!(
        "Content-Type: multipart/mixed; boundary=b\r\n\r\n{}",
        (1..=600).map(part).collect::<String>()
    );
    let mut inbox = Inbox::of(&[&message]);
    inbox.request("FETCH 1 BODY.PEEK[1]<0.10>");
    let before = inbox.counter("io", "rchar:");
    for number in 100..120 {
        assert!(
            inbox
                .request(&format!("FETCH 1 BODY.PEEK[{number}]<1997.3>"))
                .contains(&format!("\r\n{number})"))
        );
    }
    let read = inbox.counter("io", "rchar:") - before;
    assert!(read < message.len() as u64, "{read} octets were read");
}

/// Uploads a script with these commands. Returns the error if it is refused.
fn put(node: &Node, commands: &str) -> Result<(), String> {
    let script = format!(
        "require [\"fileinto\", \"mailbox\", \"regex\", \"body\", \"date\", \"relational\", \"vacation\", \"variables\", \
         \"enotify\"];\n{commands}"
    );
    let ran = node.roost_with(&["sieve", "put", ADA, "rules", "--activate"], script.as_bytes());
    if ran.code == 0 { Ok(()) } else { Err(ran.stderr) }
}

fn deliver(node: &Node, message: &str) {
    let mut lmtp = node.connect("lmtp");
    lmtp.read_until("220 ");
    lmtp.request("LHLO x", "250 ");
    lmtp.request("MAIL FROM:<kim@example.net>", "250 2.1.0");
    lmtp.request(&format!("RCPT TO:<{ADA}>"), "250 2.1.5");
    lmtp.request("DATA", "354 ");
    lmtp.request(&format!("{message}\r\n."), "250 ");
}

#[test]
fn sieve_tests_decide_as_in_pigeonhole() {
    let words: Vec<_> = (0..400).map(|number| format!("offer{number}x")).collect();
    let rules: Vec<_> =
        (0..1000).map(|number| format!("header :regex \"subject\" \"^n{number}$\"")).collect();
    let multipart = "Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n\r\nx\r\n--b--\r\nfooter";
    let cases = [
        (
            r#"header :is "subject" "こん""#,
            "Subject: =?iso-2022-jp?Q?=1B$B$3=1B(B?= =?iso-2022-jp?Q?=1B$B$s=1B(B?=",
        ),
        (r#"body :contains "två""#, "Content-Type: text/plain; charset=utf-7\r\n\r\ntv+AOU-"),
        (r#"header :regex "subject" "^o{,3}k""#, "Subject: ook"),
        (r#"header :regex "subject" "1) a""#, "Subject: 1) a"),
        (&format!("header :regex \"subject\" \"{}\"", words.join("|")), "Subject: offer399x"),
        (&format!("anyof({})", rules.join(",")), "Subject: n999"),
        (r#"address :contains "to" "all@example.org""#, "To: Team [EU] <all@example.org>"),
        (r#"not body :text :matches "*""#, "Subject: only a header"),
        (r#"body :content "multipart" :contains "footer""#, multipart),
        (r#"date :count "lt" "date" "year" "1""#, "Date: tomorrow"),
    ];
    let node = Node::start();
    assert_none(cases.iter().enumerate().filter_map(|(number, (test, message))| {
        if let Err(error) = put(&node, &format!("if {test} {{ fileinto :create \"hit{number}\"; }}")) {
            return Some(format!("{test:.60}: {error:.200}"));
        }
        deliver(&node, message);
        let is_filed = node.roost(&["mailbox", "list", ADA]).ok().contains(&format!("hit{number}"));
        (!is_filed).then(|| format!("{test:.60}: not filed"))
    }));
}

#[test]
fn a_script_whose_comment_ends_with_cr_alone_is_refused() {
    let error = put(&Node::start(), "keep;\r# the rest\rdiscard;\r").unwrap_err();
    assert!(error.contains("CR alone"), "{error}");
}

/// Delivers messages with these subjects, and returns the recipient and text of each message that the script
/// sends.
fn sent_by(commands: &str, subjects: &[&str]) -> Vec<(String, String)> {
    let mta = Mta::start();
    let submission = format!("[sieve]\nsubmission = \"{}\"\n", mta.address);
    let node = Node::prepare().with_sections(&submission).started();
    put(&node, commands).unwrap();
    for subject in subjects {
        deliver(&node, &format!("To: {ADA}\r\nSubject: {subject}\r\n\r\nhello"));
    }
    mta.sent().into_iter().map(|(_, to, text)| (to, text)).collect()
}

#[test]
fn a_script_can_use_addresses_whose_domain_has_no_dot() {
    let sent = sent_by(r#"redirect "backup@vault"; vacation :from "Ada <ada@office>" "Out";"#, &["x"]);
    assert_eq!(sent[0].0, "<backup@vault>");
    assert!(sent[1].1.contains("From: \"Ada\" <ada@office>"), "{sent:?}");
}

#[test]
fn a_vacation_that_quotes_the_subject_answers_a_sender_once() {
    let script = r#"if header :matches "subject" "*" { vacation :subject "Out (${1})" "Back soon"; }"#;
    assert_eq!(sent_by(script, &["one", "two"]).len(), 1);
}

#[test]
fn a_vacation_repeats_a_subject_of_several_encoded_words_whole() {
    let sent =
        sent_by(r#"vacation "Out";"#, &["=?iso-2022-jp?Q?=1B$B$3=1B(B?= =?iso-2022-jp?Q?=1B$B$s=1B(B?="]);
    let subject = message::parse(sent[0].1.as_bytes(), &message::Limits::default()).envelope.subject.unwrap();
    assert_eq!(message::words::decode(&subject), "Auto: こん");
}

#[test]
fn a_notification_names_the_owner_of_the_script() {
    let sent = sent_by(r#"notify "mailto:pager@example.net";"#, &["x"]);
    assert!(sent[0].1.contains(&format!("auto-notified; owner-email=\"{ADA}\"")), "{sent:?}");
}
