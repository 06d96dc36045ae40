//! `roost release --hand-back` with two sites, several nodes, failures and each kind of storage.

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, bucket_keys, encryption_keys};

use crate::backup::fixture::shell;
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually, has_root};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::{Dovecot, Session, account};
use crate::fixtures::pair::{Pair, addresses, pair, pki, start_sites};
use crate::fixtures::traced::{Traced, is_possible};

const ALL_IN_PLACE: &[&str] = &["release", "-A", "--hand-back"];
const HOME: &str = "mail/example.org/ada";

fn hand_back(node: &Node) -> CliOutput {
    node.roost(&["release", ADA, "--hand-back", "--to", "maildir", node.path("run/export").to_str().unwrap()])
}

#[test]
fn both_sites_defer_the_user_until_the_export_is_adopted_with_its_changes() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    a.roost(&["mailbox", "create", ADA, "Work"]).ok();
    a.save(ADA, "Work", "Subject: filed\r\n\r\n");
    b.deliver_to(ADA, "before");
    eventually("it is replicated", || (a.inbox_count(ADA) == 1).then_some(()));
    let before = account(&a.imap());

    hand_back(&a).ok();
    for site in [&a, &b] {
        assert!(site.deliver_to(ADA, "early").starts_with('4'));
        assert!(Session::try_login(&site.imap(), ADA, "secret").is_err());
    }

    std::fs::rename(a.path("run/export/.Work"), a.path("run/export/.Renamed")).unwrap();
    a.roost(&["adopt", a.path("run/export").to_str().unwrap(), "--user", ADA]).ok();
    eventually("the delivery", || b.deliver_to(ADA, "after").starts_with("250").then_some(()));

    for site in [&a, &b] {
        eventually("both messages", || (site.inbox_count(ADA) == 2).then_some(()));
        let after = account(&site.imap());
        assert_eq!(after.keys().collect::<Vec<_>>(), ["INBOX", "Renamed"]);
        assert_eq!(after["INBOX"].uid_validity, before["INBOX"].uid_validity);
        assert!(before["INBOX"].messages.keys().all(|uid| after["INBOX"].messages.contains_key(uid)));
        assert_eq!(site.inbox_subjects(ADA), ["before", "after"]);
    }
}

#[test]
fn a_held_account_is_not_handed_back() {
    let node = Node::start();
    node.deliver_to(ADA, "held");
    node.roost(&["hold", "set", ADA, "--reason=x"]).ok();

    hand_back(&node).fails(77);
    assert!(node.deliver_to(ADA, "later").starts_with("250"));
}

fn fill(node: &Node) {
    node.roost(&["mailbox", "create", ADA, "Work"]).ok();
    node.save(ADA, "Work", "Subject: filed\r\n\r\n");
    assert!(node.deliver_to(ADA, "before").starts_with("250"));
}

/// Hands all users back, and checks that a Dovecot without plugins shows Ada's account as Roost did.
fn check_served_by_dovecot(node: &Node, format: &str, flags: &[&str]) {
    let before = account(&node.imap());
    node.roost(&[ALL_IN_PLACE, flags].concat()).ok();

    let store = node.path(HOME).join(format);
    let settings = format!("mail_location = {format}:{}\n", store.display());
    let Some(dovecot) = Dovecot::start_with(&settings) else { return };
    assert_eq!(account(&dovecot.imap()), before);
}

#[test]
fn encrypted_mail_in_alternative_storage_is_written_out() {
    let node = Node::prepare();
    let keys = encryption_keys(&node.path("site"), P256);
    let node = node.with_mail(&format!("format = \"mdbox\"\nalternative = \"run/old\"\n{keys}"));
    shell(&node, "mkdir -m 777 run/old && chmod a+r site.key");
    let node = node.started();
    fill(&node);
    node.roost(&["altmove", ADA, "--before", "2100-01-01"]).ok();

    check_served_by_dovecot(&node, "mdbox", &["--plain"]);
}

#[test]
fn objects_are_written_out() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let bucket = bucket_keys(([127, 0, 0, 1], server.port).into());
    let node = Node::prepare().with_mail(&format!("format = \"objects\"\n{bucket}")).started();
    fill(&node);

    check_served_by_dovecot(&node, "mdbox", &[]);
}

#[test]
fn a_user_with_a_uid_owns_the_store_and_the_scripts_under_the_sandbox() {
    let Some(node) = has_root().then(Node::prepare) else { return };
    shell(&node, "mkdir home sieve && install -d -m 700 -o 61001 home/ada sieve/ada");
    node.write("users", &format!("{ADA}:{{PLAIN}}secret:61001:61001::@DIR@/home/ada::\n"));
    node.set_sandbox(&format!("sandbox_paths = [{:?}]", node.path("home")));
    let scripts = node.path("sieve/%n").display().to_string();
    let personal = format!("[sieve]\npersonal = \"file:{scripts}/all;active={scripts}/active\"\n");
    let node = node.with_mail("owner = \"userdb\"").with_sections(&personal).started();
    fill(&node);
    node.roost_with(&["sieve", "put", ADA, "main", "--activate"], b"keep;").ok();

    node.roost(ALL_IN_PLACE).ok();
    assert_eq!(node.read("sieve/ada/active"), "keep;");
    assert_eq!(shell(&node, "find home/ada sieve/ada ! -uid 61001"), "");
    node.roost(&["adopt", "-A"]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["before"]);
}

#[test]
fn one_refusal_stops_no_other_user_and_fails_the_command() {
    let node = Node::start();
    fill(&node);
    node.deliver_to(GRACE, "hers");
    node.roost(&["hold", "set", ADA, "--reason=x"]).ok();

    let ran = node.roost(&[ALL_IN_PLACE, &["--json"]].concat());
    let replies: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!((ran.code, &replies[GRACE]["messages"]), (77, &1.into()), "{ran:?}");
    assert!(node.deliver_to(ADA, "later").starts_with("250"));
    assert!(node.deliver_to(GRACE, "early").starts_with('4'));
}

#[test]
fn the_second_site_follows_a_hand_back_in_place_and_gets_the_account_again() {
    for format in ["maildir", "mdbox"] {
        let pki = pki(&["a", "b"]);
        let addresses = addresses::<2>();
        let [mut a, b] = [0, 1].map(|own| Node::prepare().with_site(pki.path(), own, &addresses, ("", "")));
        let mut b = b.with_mail(&format!("format = \"{format}\""));
        start_sites([&mut a, &mut b]);

        fill(&a);
        b.deliver_to(ADA, "there");
        let before = account(&a.imap());

        a.roost(ALL_IN_PLACE).ok();
        assert!(b.deliver_to(ADA, "early").starts_with('4'));
        assert!(b.roost(&["release", ADA, "--hand-back"]).ok().contains("handed back already"));

        // The export at site b is never used, so it must not bring back what Dovecot expunges at site a.
        shell(&a, &format!("grep -rlE '^Subject: (there|filed)' {HOME} | xargs rm"));

        a.roost(&["adopt", "-A"]).ok();
        eventually("the delivery", || b.deliver_to(ADA, "after").starts_with("250").then_some(()));
        for site in [&a, &b] {
            eventually("the new message", || {
                site.inbox_subjects(ADA).contains(&"after".to_owned()).then_some(())
            });
            assert!(site.inbox_count(ADA) == 2 && !site.inbox_subjects(ADA).contains(&"there".to_owned()));

            let after = account(&site.imap());
            assert_eq!(after["INBOX"].uid_validity, before["INBOX"].uid_validity);
            assert!(after["Work"].messages.is_empty(), "{format}");
        }
    }
}

#[test]
fn any_node_hands_back_and_adopts_the_users_of_all() {
    let nodes = Nodes::start(3);
    for number in 0..3 {
        nodes.save(1, &user(number), "Subject: mine\r\n\r\n");
        nodes.move_account(&user(number), number + 1);
    }

    nodes.roost(1, ALL_IN_PLACE).ok();
    let adopted = nodes.roost(2, &["adopt", "-A", "--json"]).json();
    for number in 0..3 {
        let reply = &adopted[user(number)];
        assert_eq!((&reply["messages"], &reply["served_before"]), (&1.into(), &false.into()), "{adopted}");
    }
}

#[test]
fn a_repeat_finishes_a_hand_back_that_was_killed() {
    // During the export, before and after the old files have moved, and while the script is installed.
    let sieve = format!("{HOME}/sieve");
    for (directory, sync) in [(HOME, 1), ("mail/.roost/removals", 1), ("mail/.roost/aside", 1), (&sieve, 2)] {
        let Some(mut node) = is_possible().then(Node::start) else { return };
        fill(&node);
        node.roost_with(&["sieve", "put", ADA, "main", "--activate"], b"keep;").ok();
        shell(&node, &format!("mkdir -p -m 777 {sieve} mail/.roost/removals mail/.roost/aside"));
        let before = account(&node.imap());
        node.stop();
        node.start_again();

        let traced = Traced::kill_at_sync(&node, &node.path(directory), sync);
        assert_ne!(node.roost(ALL_IN_PLACE).code, 0, "{directory} {sync}");
        traced.finish(true);
        node.kill();
        node.start_again();

        node.roost(ALL_IN_PLACE).ok();
        node.roost(&["adopt", "-A"]).ok();
        assert_eq!(account(&node.imap()), before, "{directory} {sync}");
        assert_eq!(node.roost(&["sieve", "get", ADA, "main"]).ok(), "keep;");
    }
}

#[test]
fn sites_that_each_hand_a_user_back_while_cut_off_both_keep_their_store() {
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    a.deliver_to(ADA, "before");
    eventually("it is replicated", || (b.inbox_count(ADA) == 1).then_some(()));

    b.stop();
    a.roost(&["release", ADA, "--hand-back"]).ok();
    a.stop();
    b.start_again();
    eventually("the hand-back", || (b.roost(&["release", ADA, "--hand-back"]).code == 0).then_some(()));

    a.start_again();
    eventually("the other site's hand-back", || a.log().contains("account handed back").then_some(()));
    for (site, store) in [(&a, "Maildir"), (&b, "mdbox")] {
        assert_eq!(shell(site, &format!("grep -rl 'Subject: before' {HOME}/{store} | wc -l")).trim(), "1");
    }
}

#[test]
fn two_sites_whose_stores_were_replaced_by_exports_adopt_them_and_keep_a_hold() {
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    a.deliver_to(ADA, "before");
    a.roost(&["hold", "set", ADA, "--reason=x"]).ok();
    a.roost(&["dsync", "sync", ADA, "--with", "b"]).ok();
    let before = account(&a.imap());

    for (site, store) in [(&mut a, "Maildir"), (&mut b, "mdbox")] {
        site.roost(&[
            "release",
            ADA,
            "--to",
            &store.to_lowercase(),
            site.path("run/export").to_str().unwrap(),
        ])
        .ok();
        site.stop();
        shell(site, &format!("rm -r {HOME}/{store} && mv run/export {HOME}/{store}"));
    }
    a.start_again();
    b.start_again();
    a.wait_for_peers(true);

    for site in [&a, &b] {
        assert!(site.deliver_to(ADA, "early").starts_with('4'));
        assert_eq!(site.roost(&["adopt", "--user", ADA, "--json"]).json()["served_before"], false);
    }
    b.roost(&["dsync", "sync", ADA, "--with", "a"]).ok();
    for site in [&a, &b] {
        assert_eq!(account(&site.imap()), before);
        site.roost(&["release", ADA, "--hand-back"]).fails(77);
    }
}

#[test]
fn a_renamed_user_is_handed_back_in_the_home_of_the_new_name() {
    let node = Node::start();
    fill(&node);
    node.set_users("lovelace@example.org:{PLAIN}secret::::::\n");
    node.roost(&["account", "rename", ADA, "lovelace@example.org"]).ok();

    eventually("the hand-back", || (node.roost(ALL_IN_PLACE).code == 0).then_some(()));
    let found = shell(&node, "grep -rl 'Subject: before' mail/example.org");
    assert!(found.starts_with("mail/example.org/lovelace/Maildir/"), "{found}");
}

#[test]
fn a_renamed_user_finds_her_mail_after_a_hand_back_in_place() {
    let node = Node::start();
    node.set_users(format!("{ADA}:{{PLAIN}}secret\n"));
    node.deliver_to(ADA, "before");
    node.roost(&["account", "rename", ADA, GRACE]).ok();
    node.set_users(format!("{GRACE}:{{PLAIN}}secret\n"));
    node.roost(&["account", "relocate", "-A"]).ok();

    node.roost(ALL_IN_PLACE).ok();
    node.roost(&["adopt", "-A"]).ok();
    assert_eq!(node.inbox_subjects(GRACE), ["before"]);
}

#[test]
fn an_account_that_has_yet_to_move_to_its_new_home_is_not_handed_back() {
    // An empty field stands for the default home.
    for (old, new) in [("", "mail/panel/ada"), ("mail/panel/ada", ""), ("mail/first/ada", "mail/second/ada")]
    {
        let node = Node::start();
        let set_home = |home: &str| {
            let field = if home.is_empty() { String::new() } else { node.path(home).display().to_string() };
            node.set_users(format!("{ADA}:{{PLAIN}}secret::::{field}::\n"));
        };
        set_home(old);
        node.deliver_to(ADA, "before");
        set_home(new);

        for words in [ALL_IN_PLACE, &["release", ADA, "--hand-back"]] {
            assert!(node.roost(words).fails(75).contains("roost account relocate"));
            assert_eq!(node.inbox_subjects(ADA), ["before"]);
        }

        node.roost(&["account", "relocate", ADA]).ok();
        assert!(node.roost(ALL_IN_PLACE).ok().contains(if new.is_empty() { HOME } else { new }));
        node.roost(&["adopt", "-A"]).ok();
        assert_eq!(node.inbox_subjects(ADA), ["before"]);
    }
}
