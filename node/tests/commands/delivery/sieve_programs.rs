//! The operator's Sieve scripts: where they come from, the programs that they run, and IMAP events.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{prepared_pair, start_sites};
use crate::mta::Mta;
use crate::user_databases::deliver;

const REQUIRE: &str = r#"require ["vnd.dovecot.pipe", "vnd.dovecot.filter", "vnd.dovecot.execute", "copy", "fileinto",
    "variables", "duplicate", "imapsieve", "environment"];"#;
const DIRECTORIES: &str = "[sieve]\npipe_dir = \"bin\"\nfilter_dir = \"bin\"\nexecute_dir = \"bin\"\n";
const RECORD: &str = "#!/bin/sh\necho \"$1 $USER$SECRET $(grep Subject | tr -d '\\r')\" >> @DIR@/run/calls\n";

fn session(node: &Node) -> Session {
    let mut session = Session::login(&Endpoint::Unix(node.path("run/imap")));
    session.request("SELECT INBOX");
    session
}

#[test]
fn programs_run_once_without_a_shell_and_cannot_lose_a_message() {
    let mut node = Node::prepare();
    node.edit_config(
        "[log]",
        &format!("{DIRECTORIES}before = \"optional:rules\"\n[lmtp]\ncreate_mailboxes = true\n[log]"),
    );
    node.start_again_with_env(&[("SECRET", "leaked")]);
    for (name, text) in [
        ("record", RECORD),
        ("tag", "#!/bin/sh\nsed 's/^Subject:/& tagged/'\n"),
        ("upper", "#!/bin/sh\ntr a-z A-Z\n"),
        ("fail", "#!/bin/sh\necho x; exit 1\n"),
        ("hang", "#!/bin/sh\nsleep 600\n"),
    ] {
        node.write(&format!("bin/{name}"), text);
    }
    let run = |node: &Node, id, script| {
        node.write("rules", &format!("{REQUIRE}{script}"));
        assert_eq!(deliver(node, ADA, id), 250);
    };
    run(&node, "one", r#"if duplicate :uniqueid "x" {} filter "tag"; pipe :copy "record" ["$(id); x"];"#);
    run(&node, "two", r#"pipe "record" "taken";"#);
    run(&node, "three", r#"if execute :input "box" :output "name" "upper" { fileinto "${name}"; }"#);
    run(&node, "four", r#"filter "fail"; pipe "fail";"#);
    run(&node, "five", r#"pipe "../bin/record";"#);
    node.restart_with("[sieve]", "[sieve]\nprogram_timeout = \"100ms\"");
    run(&node, "six", r#"pipe "hang";"#);
    assert_eq!(
        node.read("run/calls"),
        format!("$(id); x {ADA} Subject: tagged one\ntaken {ADA} Subject: two\n")
    );
    assert_eq!(node.inbox_subjects(ADA), ["tagged one", "four", "five", "six"]);
    assert_eq!(node.count_in("BOX"), 1);
    node.roost_with(&["sieve", "put", ADA, "own"], br#"require "vnd.dovecot.pipe";"#).fails(65);
}

#[test]
fn directories_per_user_files_and_the_default_script_run_in_order() {
    let node = Node::prepare();
    let mta = Mta::start();
    for (file, to) in [
        ("all/20.sieve", "b"),
        ("all/10.sieve", "a"),
        ("all/10.sieve~", "x"),
        ("own/ada.sieve", "c"),
        ("default", "d"),
    ] {
        node.write(file, &format!("require \"copy\"; redirect :copy \"{to}@example.net\";"));
    }
    let sections = format!(
        "[sieve]\nbefore = [\"all\", \"own/%n.sieve\"]\ndefault = \"default\"\nsubmission = \"{}\"\n\
         redirect_from_recipient = true\nmax_script_size = \"1K\"",
        mta.address
    );
    let mut node = node.with_sections(&sections).started();
    let send = |node: &Node, user| {
        let before = mta.sent().len();
        node.roost_with(&["deliver", "-d", user, "-f", "x@example.net"], b"Subject: one\n\nhello\n").ok();
        assert!(mta.sent()[before..].iter().all(|(from, ..)| from.contains(user)));
        mta.sent()[before..].iter().map(|(_, to, _)| &to[1..2]).collect::<String>()
    };
    assert_eq!([send(&node, ADA), send(&node, GRACE)], ["abcd", "abd"]);
    node.write("own/ada.sieve", "broken");
    node.roost_with(&["sieve", "put", ADA, "own", "--activate"], b"keep;").ok();
    assert_eq!(send(&node, ADA), "ab");
    node.restart_with("[sieve]", "[sieve]\nmax_redirects = 1");
    assert_eq!(send(&node, ADA), "");
    let upload = format!(
        "AUTHENTICATE \"PLAIN\" \"AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=\"\r\nPUTSCRIPT \"x\" {{1025+}}\r\n{:1025}\r\nLOGOUT",
        ""
    );
    node.connect("managesieve").command(&upload, "NO (QUOTA/MAXSIZE)");
}

#[test]
fn a_move_is_learned_once_and_not_at_the_other_site() {
    let mut sites = prepared_pair([("", ""); 2]);
    for node in [&sites.a, &sites.b] {
        node.write("bin/record", RECORD);
        node.write("spam", &format!(r#"{REQUIRE} pipe :copy "record" "spam";"#));
        node.write(
            "ham",
            &format!(
                r#"{REQUIRE} if not environment "imap.mailbox" "Trash" {{ execute :pipe "record" "ham"; }}"#
            ),
        );
        node.add_sections(&format!("{DIRECTORIES}imap = [{{ mailbox = \"Junk\", before = \"spam\" }}, {{ from = \"Junk\", before = \"ham\" }}]"));
    }
    start_sites([&mut sites.a, &mut sites.b]);
    sites.a.roost(&["mailbox", "create", ADA, "Junk", "Trash"]).ok();
    assert_eq!(["one", "two"].map(|id| deliver(&sites.a, ADA, id)), [250; 2]);
    eventually("the mail is replicated", || (sites.b.inbox_count(ADA) == 2).then_some(()));
    let mut client = session(&sites.b);
    for command in ["MOVE 1:2 Junk", "SELECT Junk", "MOVE 2 Trash", "COPY 1 INBOX"] {
        client.request(command);
    }
    eventually("the moves are replicated", || {
        (["INBOX", "Trash"].map(|name| sites.a.count_in(name)) == [1, 1]).then_some(())
    });
    let calls = eventually("three calls", || {
        Some(sites.b.read("run/calls")).filter(|calls| calls.lines().count() == 3)
    });
    for (kind, subject) in [("spam", "one"), ("spam", "two"), ("ham", "one")] {
        assert!(calls.contains(&format!("{kind} {ADA} Subject: {subject}")), "{calls}");
    }
    assert_eq!(sites.a.read("run/calls"), "");
    assert!(!client.request("FETCH 1 FLAGS").contains("Deleted"));
}

#[test]
fn a_users_script_acts_on_imap_events() {
    let node = Node::prepare().with_sections("[sieve]\nimap_url = \"sieve://example.org\"").started();
    let script = r#"require ["imapsieve", "environment", "imap4flags", "fileinto", "mailbox", "mboxmetadata"];
        if environment "imap.cause" "APPEND" { addflag "new"; }
        if environment "imap.changedflags" "lost" { fileinto "Missing"; }
        if allof (environment "imap.changedflags" "done", metadata "INBOX" "/private/comment" "tidy") { fileinto :create "Done"; }"#;
    node.roost_with(&["sieve", "put", ADA, "events"], script.as_bytes()).ok();
    let mut client = session(&node);
    assert!(client.request("CAPABILITY").contains(" IMAPSIEVE=sieve://example.org"));
    client.request("SETMETADATA INBOX (/shared/imapsieve/script \"events\" /private/comment \"tidy\")");
    let has = |keys: &str| !node.roost(&["search", ADA, keys]).ok().is_empty();
    client.request("APPEND INBOX (\\Seen) {4+}\r\na: b");
    eventually("the flag is added", || has("seen keyword new").then_some(()));
    client.request("STORE 1 +FLAGS lost");
    eventually("the failure is logged", || node.log().contains("Missing").then_some(()));
    assert!(!has("deleted"));
    client.request("STORE 1 +FLAGS done");
    eventually("the original is marked", || has("mailbox INBOX deleted").then_some(()));
    assert!(has("mailbox Done seen undeleted"));
    assert_eq!(node.count_in("*"), 2);
}
