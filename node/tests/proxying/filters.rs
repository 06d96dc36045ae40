//! Sieve at delivery. Scripts run on the account's owner, whichever node receives the message.

use account::api::scripts::EditScript;
use account::snapshot::scripts::ScriptName;
use account::{Change, Request};

use crate::mta::{Mta, THEN_HANG_UP};
use crate::world::{ADA, BOB, Client, EVE, InProcessNode, eventually, world};

const REQUIRE: &str = "require [\"fileinto\", \"mailbox\", \"imap4flags\", \"reject\", \"envelope\", \"copy\", \"vacation\", \
                       \"duplicate\", \"include\", \"variables\", \"editheader\"];\r\n";

/// Stores and activates `script` for the user, with `REQUIRE` prepended.
fn activate(node: &InProcessNode, user: &str, script: &str) {
    activate_text(node, user, &format!("{REQUIRE}{script}"));
}

fn activate_text(node: &InProcessNode, user: &str, text: &str) {
    let name = ScriptName::new("rules").unwrap();
    edit(node, user, EditScript::Put { name: name.clone(), text: text.as_bytes().into() });
    edit(node, user, EditScript::Activate { name: Some(name) });
}

fn edit(node: &InProcessNode, user: &str, edit: EditScript) {
    let services = &node.running().services;
    node.block_on(async {
        let record = services.auth.lookup(user).await.unwrap().unwrap();
        services
            .open(&record, roost::services::Purpose::Client)
            .await
            .unwrap()
            .request(Request::Change(Change::EditScript(edit)))
            .await
            .unwrap();
    });
}

/// Delivers a message with this queue ID and header, and returns the LMTP reply.
fn deliver(node: &InProcessNode, recipient: &str, id: &str, header: &str) -> String {
    begin_delivery(node, recipient, id, header).read_reply("")
}

/// Sends the same message as `deliver`, and returns the connection with the reply still unread.
fn begin_delivery(node: &InProcessNode, recipient: &str, id: &str, header: &str) -> Client {
    let mut mta = node.client("lmtp");
    mta.read_reply("220 ");
    mta.command("LHLO mta", "250 ");
    mta.command("MAIL FROM:<grace@example.net>", "250 2.1.0");
    mta.command(&format!("RCPT TO:<{recipient}>"), "250 2.1.5");
    mta.command("DATA", "354 ");
    mta.send_line(&format!(
        "Received: from a by b id {id}; Mon, 1 Jan 2024 00:00:00 +0000\r\n{header}\r\n\r\n.. hello\r\n."
    ));
    mta
}

/// Returns `subject: flags` for each message in the mailbox.
fn contents(node: &InProcessNode, user: &str, mailbox: &str) -> Vec<String> {
    let mut client = node.imap(user);
    client.send_line(&format!("a EXAMINE {mailbox}"));
    if client.read_reply("a ").starts_with("a NO") {
        return vec!["no mailbox".to_owned()];
    }
    let fetched = client.command("b FETCH 1:* (FLAGS BODY.PEEK[HEADER.FIELDS (SUBJECT)])", "b ");
    let messages = fetched.split("* ").skip(1);
    messages
        .map(|message| {
            let flags = message.split("FLAGS (").nth(1).unwrap().split(')').next().unwrap();
            let subject = message.split("Subject: ").nth(1).unwrap().lines().next().unwrap();
            format!("{subject}: {}", flags.replace("\\Recent", "").trim())
        })
        .collect()
}

/// Starts a single node whose Sieve scripts submit outgoing mail to a mock MTA.
fn with_mta() -> (InProcessNode, Mta) {
    let mta = Mta::start();
    let node = InProcessNode::alone_with(|config| config.sieve.submission = Some(mta.address.to_string()));
    (node, mta)
}

#[test]
fn a_retried_message_is_filed_once_by_the_recipients_script() {
    let world = world();
    activate(
        &world.two,
        ADA,
        "if allof (header :contains \"subject\" \"rust\", envelope \"from\" \"grace@example.net\", \
         envelope :localpart \"to\" \"ada+lists\") { fileinto :copy :create :flags [\"\\\\Seen\", \"work\"] \"Lists/Rust\"; }",
    );
    // The MTA tries node 1 and then node 2. Node 2 owns the account.
    for node in [&world.edge, &world.edge, &world.two] {
        let output = deliver(node, "ada+lists@example.org", "Q1", "Subject: about rust");
        assert!(output.starts_with("250 "), "{output}");
    }
    assert_eq!(contents(&world.two, ADA, "Lists/Rust"), ["about rust: \\Seen work"]);
    assert_eq!(contents(&world.two, ADA, "INBOX"), ["about rust: "]);
    // Mail for a user without a script goes to INBOX.
    assert!(deliver(&world.edge, BOB, "Q2", "Subject: about rust").starts_with("250 "));
    assert_eq!(contents(&world.three, BOB, "INBOX"), ["about rust: "]);
}

#[test]
fn reject_replies_with_the_scripts_reason_and_discard_stores_nothing() {
    let world = world();
    let script =
        "if header \"subject\" \"spam\" { discard; } else { reject text:\r\nNo mail,\r\nplease.\r\n.\r\n; }";
    for (owner, user) in [(&world.two, ADA), (&world.edge, EVE)] {
        activate(owner, user, script);
        let output = deliver(&world.edge, user, "Q1", "Subject: x");
        assert_eq!(output.trim_end(), format!("550 5.7.1 <{user}> No mail, please."));
        let output = deliver(&world.edge, user, "Q2", "Subject: spam");
        assert!(output.starts_with("250 "), "{output}");
        assert!(contents(owner, user, "INBOX").is_empty());
    }
}

#[test]
fn a_failing_script_leaves_the_message_in_the_inbox() {
    let node = InProcessNode::alone_with(|_| {});
    let scripts = [
        "this is no script",
        "require \"fileinto\"; fileinto \"Nowhere\";",
        "require [\"fileinto\", \"reject\"]; fileinto \"Nowhere\"; reject \"no\";",
        "require \"include\"; include \"missing\";",
        "redirect \"x@example.net\";",
    ];
    for (number, script) in scripts.into_iter().enumerate() {
        activate_text(&node, ADA, script);
        let output = deliver(&node, ADA, &format!("Q{number}"), &format!("Subject: {number}"));
        assert!(output.starts_with("250 "), "{script}: {output}");
        assert_eq!(contents(&node, ADA, "INBOX").len(), number + 1, "{script}");
    }
}

#[test]
fn redirect_keeps_the_sender_and_stores_a_copy_only_on_a_loop_or_permanent_failure() {
    let (node, mta) = with_mta();
    activate(&node, ADA, "redirect \"x@example.net\";");
    assert!(deliver(&node, ADA, "Q1", "Subject: one").starts_with("250 "));
    let [(from, to, text)] = &mta.sent()[..] else { panic!("{:?}", mta.sent()) };
    assert_eq!((from.as_str(), to.as_str()), ("<grace@example.net> BODY=8BITMIME", "<x@example.net>"));
    assert!(text.starts_with(&format!("X-Sieve-Redirected-From: {ADA}\nReceived: from a ")), "{text}");
    assert!(text.ends_with("\nSubject: one\n\n.. hello"), "{text}");
    assert!(contents(&node, ADA, "INBOX").is_empty());
    // A message that loops back is not redirected again.
    let header = format!("X-Sieve-Redirected-From: {ADA}\r\nSubject: two");
    assert!(deliver(&node, ADA, "Q2", &header).starts_with("250 "));
    assert_eq!((mta.sent().len(), contents(&node, ADA, "INBOX").len()), (1, 1));
    // A temporary failure of the MTA defers the delivery. After a permanent one, the message is kept in
    // INBOX.
    *mta.answer.lock() = |_| "450 later";
    assert!(deliver(&node, ADA, "Q3", "Subject: three").starts_with("451 "));
    *mta.answer.lock() = |_| "550 never";
    assert!(deliver(&node, ADA, "Q3", "Subject: three").starts_with("250 "));
    assert_eq!((mta.sent().len(), contents(&node, ADA, "INBOX").len()), (1, 2));
}

#[test]
fn a_message_is_kept_if_one_redirect_fails_permanently_and_another_succeeds_later() {
    let (node, mta) = with_mta();
    activate(&node, ADA, "redirect \"a@example.net\"; redirect \"b@example.net\";");
    *mta.answer.lock() = |to| if to == "<a@example.net>" { "550 never" } else { "450 later" };
    assert!(deliver(&node, ADA, "Q1", "Subject: one").starts_with("451 "));
    *mta.answer.lock() = |to| if to == "<a@example.net>" { "550 never" } else { "250 OK" };
    assert!(deliver(&node, ADA, "Q1", "Subject: one").starts_with("250 "));
    assert_eq!((mta.sent().len(), contents(&node, ADA, "INBOX").len()), (1, 1));
}

#[test]
fn a_message_with_a_deferred_redirect_is_stored_once_across_retries() {
    let (node, mta) = with_mta();
    activate(&node, ADA, "redirect :copy \"x@example.net\"; fileinto :create \"Lists\";");
    *mta.answer.lock() = |_| "450 later";
    // Without a queue ID there is no delivery key to detect the retry. The same is true once a key expires,
    // after an hour.
    for _ in 0..2 {
        assert!(deliver(&node, ADA, "", "Subject: one").starts_with("451 "));
    }
    *mta.answer.lock() = |_| "250 OK";
    assert!(deliver(&node, ADA, "", "Subject: one").starts_with("250 "));
    assert_eq!((mta.sent().len(), contents(&node, ADA, "Lists").len()), (1, 1));
    // After the delivery has succeeded, an identical message is treated as a new one.
    assert!(deliver(&node, ADA, "", "Subject: one").starts_with("250 "));
    assert_eq!((mta.sent().len(), contents(&node, ADA, "Lists").len()), (2, 2));
}

#[test]
fn vacation_answers_a_sender_once_even_across_a_restart() {
    let mta = Mta::start();
    let to_mta = |config: &mut config::Config| config.sieve.submission = Some(mta.address.to_string());
    let mut node = InProcessNode::alone_with(to_mta);
    activate(&node, ADA, "vacation :subject \"Away\" \"Back on Monday\";");
    let header = format!("To: {ADA}\r\nMessage-ID: <1@example.net>\r\nSubject: hello");
    for id in ["Q1", "Q2"] {
        assert!(deliver(&node, ADA, id, &header).starts_with("250 "));
    }
    let [(from, to, text)] = &mta.sent()[..] else { panic!("{:?}", mta.sent()) };
    assert_eq!((from.as_str(), to.as_str()), ("<> BODY=8BITMIME", "<grace@example.net>"));
    assert!(text.contains("\nSubject: Away\nIn-Reply-To: <1@example.net>\n"), "{text}");
    assert!(text.ends_with("\n\nBack on Monday"), "{text}");
    node.stop();
    let node = InProcessNode::alone_again(node.into_directory(), to_mta);
    assert!(deliver(&node, ADA, "Q3", &header).starts_with("250 "));
    assert_eq!(contents(&node, ADA, "INBOX").len(), 3);
    assert_eq!(mta.sent().len(), 1);
}

#[test]
fn vacation_is_not_repeated_if_the_mta_hangs_up_after_the_final_dot() {
    let (node, mta) = with_mta();
    activate(&node, ADA, "vacation \"Back on Monday\";");
    *mta.answer.lock() = |_| THEN_HANG_UP;
    for id in ["Q1", "Q2"] {
        assert!(deliver(&node, ADA, id, &format!("To: {ADA}\r\nSubject: hello")).starts_with("250 "));
    }
    assert_eq!(mta.sent().len(), 1);
}

#[test]
fn an_unresponsive_mta_does_not_delay_other_deliveries() {
    let (node, mta) = with_mta();
    activate(
        &node,
        ADA,
        "if duplicate { discard; stop; } if header \"subject\" \"slow\" { redirect \"x@example.net\"; }",
    );
    let silence = mta.silence.lock();
    let mut slow = begin_delivery(&node, ADA, "Q1", "Message-ID: <1@example.net>\r\nSubject: slow");
    mta.wait_for_rcpt();
    let quick = deliver(&node, ADA, "Q2", "Message-ID: <2@example.net>\r\nSubject: quick");
    assert!(quick.starts_with("250 "), "{quick}");
    // A copy of the first message is recognized as a duplicate.
    let copy = deliver(&node, ADA, "Q3", "Message-ID: <1@example.net>\r\nSubject: slow");
    assert!(copy.starts_with("250 "), "{copy}");
    // The sending MTA times out and retries the first message.
    let mut again = begin_delivery(&node, ADA, "Q1", "Message-ID: <1@example.net>\r\nSubject: slow");
    drop(silence);
    slow.read_reply("250 ");
    again.read_reply("250 ");
    assert_eq!(mta.sent().len(), 1);
    assert_eq!(contents(&node, ADA, "INBOX"), ["quick: "]);
}

#[test]
fn vacation_answers_concurrent_messages_from_one_sender_once() {
    let (node, mta) = with_mta();
    activate(&node, ADA, "vacation \"Back on Monday\";");
    let header = format!("To: {ADA}\r\nSubject: hello");
    let silence = mta.silence.lock();
    let mut first = begin_delivery(&node, ADA, "Q1", &header);
    mta.wait_for_rcpt();
    assert!(deliver(&node, ADA, "Q2", &header).starts_with("250 "));
    drop(silence);
    first.read_reply("250 ");
    assert_eq!((mta.sent().len(), contents(&node, ADA, "INBOX").len()), (1, 2));
    // If the reply could not be sent, the sender's next message is answered.
    activate(&node, ADA, "vacation \"Back on Tuesday\";");
    *mta.answer.lock() = |_| "450 later";
    assert!(deliver(&node, ADA, "Q3", &header).starts_with("250 "));
    *mta.answer.lock() = |_| "250 OK";
    assert!(deliver(&node, ADA, "Q4", &header).starts_with("250 "));
    assert_eq!(mta.sent().len(), 2);
}

#[test]
fn editheader_applies_to_later_fileinto_and_redirect_actions() {
    let (node, mta) = with_mta();
    activate(
        &node,
        ADA,
        "fileinto :create \"Before\"; deleteheader \"Subject\"; addheader \"Subject\" \"new\"; fileinto :create \"After\"; \
         redirect \"x@example.net\"; deleteheader \"X-Sieve-Redirected-From\"; redirect \"y@example.net\";",
    );
    for _ in 0..2 {
        assert!(deliver(&node, ADA, "Q1", "Subject: old").starts_with("250 "));
    }
    assert_eq!(contents(&node, ADA, "Before"), ["old: "]);
    assert_eq!(contents(&node, ADA, "After"), ["new: "]);
    for (_, _, text) in &mta.sent()[..2] {
        assert!(
            text.starts_with(&format!("X-Sieve-Redirected-From: {ADA}\nSubject: new\nReceived: from a ")),
            "{text}"
        );
        assert!(text.ends_with(" +0000\n\n.. hello"), "{text}");
    }
}

#[test]
fn the_duplicate_test_keeps_one_of_several_concurrent_copies() {
    let node = InProcessNode::alone_with(|_| {});
    activate(&node, ADA, "if duplicate { discard; }");
    let mut clients: Vec<Client> = (0..8).map(|_| node.client("lmtp")).collect();
    for (number, mta) in clients.iter_mut().enumerate() {
        mta.read_reply("220 ");
        mta.command("LHLO mta", "250 ");
        mta.command("MAIL FROM:<>", "250 2.1.0");
        mta.command(&format!("RCPT TO:<{ADA}>"), "250 2.1.5");
        mta.command("DATA", "354 ");
        mta.send_line(&format!(
            "Received: by b id Q{number}; x\r\nMessage-ID: <1@example.net>\r\nSubject: x"
        ));
    }
    clients.iter_mut().for_each(|mta| mta.send_line("\r\nhello\r\n."));
    clients.iter_mut().for_each(|mta| drop(mta.read_reply("250 ")));
    eventually("one copy", || contents(&node, ADA, "INBOX").len() == 1);
}

#[test]
fn sieve_before_runs_for_every_user_ahead_of_the_users_script() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("spam.sieve");
    let script = "require [\"fileinto\", \"mailbox\"]; if exists \"X-Spam\" { fileinto :create \"Junk\"; }";
    std::fs::write(&path, script).unwrap();
    let node =
        InProcessNode::alone_with(|config| config.sieve.before = vec![config::ScriptSource::Required(path)]);
    activate(&node, ADA, "fileinto :create \"Own\";");
    for user in [ADA, EVE] {
        assert!(deliver(&node, user, "Q1", "X-Spam: yes\r\nSubject: spam").starts_with("250 "));
        assert!(deliver(&node, user, "Q2", "Subject: ham").starts_with("250 "));
        assert_eq!(contents(&node, user, "Junk"), ["spam: "]);
    }
    assert_eq!(contents(&node, ADA, "Own"), ["ham: "]);
    assert_eq!(contents(&node, EVE, "INBOX"), ["ham: "]);
    // The global script runs even if the user's script is invalid.
    activate_text(&node, ADA, "this is no script");
    assert!(deliver(&node, ADA, "Q3", "X-Spam: yes\r\nSubject: more").starts_with("250 "));
    assert_eq!(contents(&node, ADA, "Junk"), ["spam: ", "more: "]);
}

#[test]
fn sieve_after_runs_if_the_users_script_keeps_the_message() {
    let directory = tempfile::tempdir().unwrap();
    let (after, lists) = (directory.path().join("after.sieve"), directory.path().join("global/lists.sieve"));
    std::fs::create_dir(directory.path().join("global")).unwrap();
    std::fs::write(&after, "require \"include\"; include :global \"lists\";").unwrap();
    let script = "require [\"fileinto\", \"mailbox\"]; if exists \"List-Id\" { fileinto :create \"Lists\"; }";
    std::fs::write(&lists, script).unwrap();
    let node = InProcessNode::alone_with(|config| {
        config.sieve.after = vec![config::ScriptSource::Required(after)];
        config.sieve.global = lists.parent().map(Into::into);
    });
    activate(&node, ADA, "if header \"subject\" \"mine\" { fileinto :create \"Own\"; } else { keep; stop; }");
    for (user, subject) in [(ADA, "mine"), (ADA, "theirs"), (EVE, "hers")] {
        let output = deliver(&node, user, subject, &format!("List-Id: <x>\r\nSubject: {subject}"));
        assert!(output.starts_with("250 "), "{output}");
    }
    assert_eq!(contents(&node, ADA, "Own"), ["mine: "]);
    assert_eq!(contents(&node, ADA, "Lists"), ["theirs: "]);
    assert_eq!(contents(&node, EVE, "Lists"), ["hers: "]);
    assert!(contents(&node, ADA, "INBOX").is_empty());
    // An edit to a global script applies to the next message.
    std::fs::write(&lists, script.replace("Lists", "Old lists")).unwrap();
    assert!(deliver(&node, EVE, "Q4", "List-Id: <x>\r\nSubject: more").starts_with("250 "));
    assert_eq!(contents(&node, EVE, "\"Old lists\""), ["more: "]);
}
