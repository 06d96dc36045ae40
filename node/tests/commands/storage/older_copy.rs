//! Homes and trees that are replaced by older copies or by nothing, and the stores that outlive them.

use testkit::databases::DatabaseProcess;
use testkit::storage::bucket_keys;

use super::deletion::deliver;
use super::*;
use crate::fixtures::node::{GRACE, eventually, run};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::number_after;
use crate::fixtures::pair::{Pair, pair, prepared_pair, start_sites};

const VIRTUAL: &str = "[[mail.virtual]]\nname = \"All\"\nmailboxes = [\"*\"]\nsearch = \"ALL\"";

fn while_stopped(node: &mut Node, script: &str) {
    node.stop();
    shell(node, script);
    node.start_again();
}

fn replace_home() -> String {
    format!("cp -a older new && rm -r {HOME} && mv new {HOME}")
}

fn sync(b: &Node) {
    eventually("the sites match", || {
        (b.roost(&["dsync", "sync", ADA, "--with", "a"]).code == 0).then_some(())
    });
}

fn wait_for_login(node: &Node) {
    eventually("the account is served", || {
        node.connect("imap").command(&format!("a LOGIN {ADA} secret"), "a ").contains("a OK").then_some(())
    });
}

/// The mailboxes, and each message with its UID.
fn listing(node: &Node) -> String {
    node.roost(&["mailbox", "list", ADA]).ok()
        + &node.roost(&["fetch", ADA, "mailbox uid hdr.subject", "all"]).ok()
}

#[track_caller]
fn assert_recovers(a: &Node, b: &Node, expected: &str) {
    wait_for_login(a);
    sync(b);
    assert_eq!(listing(a), expected);
    sync(b);
    assert_eq!(listing(b), expected);
}

fn virtual_uid_validity(node: &Node) -> u32 {
    number_after(&Session::login(&imap(node)).request("EXAMINE All"), "UIDVALIDITY ")
}

#[test]
fn an_older_home_is_refilled_only_from_a_peer_that_has_everything() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    deliver(a, ADA, "one");
    while_stopped(a, &format!("cp -a {HOME} older"));
    deliver(a, ADA, "two");
    sync(b);
    deliver(b, ADA, "three");
    a.roost(&["expunge", ADA, "mailbox", "INBOX", "subject", "one"]).ok();
    sync(b);
    let before = listing(b);

    while_stopped(a, &replace_home());
    assert_recovers(a, b, &before);
    shell(a, &replace_home());
    assert_recovers(a, b, &before);

    b.roost(&["replication", "pause", "a"]).ok();
    let unsent = a.save(ADA, "INBOX", "Subject: unsent\r\n\r\n");
    while_stopped(a, &replace_home());
    b.roost(&["replication", "resume", "a"]).ok();
    eventually("the report names the peer's state", || {
        let report = a.roost(&["account", "accept-loss", ADA, "--dry-run"]).stdout;
        report.contains("lacks some changes").then_some(())
    });
    a.roost(&["fetch", ADA, "uid", "all"]).fails(75);

    shell(a, &format!("rm -r {HOME}"));
    a.roost(&["verify", "--repair", ADA]).ok();
    assert!(a.save(ADA, "INBOX", "Subject: next\r\n\r\n") > unsent);
}

#[test]
fn one_command_serves_a_tree_that_is_older_than_its_state() {
    let mut node = Node::prepare().with_sections(VIRTUAL).started();
    deliver(&node, ADA, "one");
    let uid_validity = virtual_uid_validity(&node);
    while_stopped(&mut node, "cp -a mail older");

    let save = |node: &Node, user| node.save(user, "INBOX", "Subject: later\r\n\r\n");
    for command in ["account restored --all", "account accept-loss --all --yes"] {
        let lost = save(&node, ADA);
        save(&node, GRACE);
        while_stopped(&mut node, "rm -r mail && cp -a older mail");

        node.roost(&command.split(' ').collect::<Vec<_>>()).ok();
        assert_eq!([node.inbox_count(ADA), node.inbox_count(GRACE)], [1, 0]);
        assert!(save(&node, ADA) > lost);
        assert_ne!(virtual_uid_validity(&node), uid_validity);
    }

    while_stopped(&mut node, "mv mail/example.org away");
    assert!(node.roost(&["account", "restored", "--all"]).fails(75).contains("outage"));
    assert!(node.roost(&["account", "restored", ADA]).fails(75).contains("accept-loss"));
    assert!(!node.path("mail/example.org").exists());
}

#[test]
fn a_restore_that_is_recorded_at_a_stopped_site_applies_once_to_each_account() {
    let mut node = Node::start();
    let config = node.path("roost.toml").display().to_string();
    let save = |node: &Node, user| node.save(user, "INBOX", "Subject: any\r\n\r\n");
    save(&node, ADA);
    let elsewhere = node.path("run/none").display().to_string();
    run(&["--config", &config, "--socket", &elsewhere, "account", "restored", "--all"], b"").fails(75);

    for restored in ["mail", "mail state"] {
        while_stopped(&mut node, &format!("mkdir -p older && cp -a {restored} older"));
        let lost = save(&node, ADA);
        save(&node, GRACE);
        node.stop();
        shell(&node, &format!("rm -r {restored} && mv older/* ."));

        run(&["--config", &config, "account", "restored", "--all"], b"").ok();
        node.start_again();
        let next = save(&node, ADA);
        assert!(next > lost);
        assert_eq!(node.inbox_count(GRACE), 0);
        while_stopped(&mut node, "true");
        assert_eq!(save(&node, ADA), next + 1);
    }
}

#[test]
fn a_recovered_site_takes_only_new_mail_from_its_spool() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    let append = |node: &Node, subject: &str| {
        let entry = format!("From a@b Mon Jan  1 00:00:00 2024\nSubject: {subject}\n\ntext\n\n");
        node.write("spool/ada", &(node.read("spool/ada") + &entry));
    };
    let wait_for = |node: &Node, subjects: &str| {
        wait_for_login(node);
        eventually(subjects, || {
            Session::login(&imap(node)).request("SELECT INBOX");
            (node.inbox_subjects(ADA).concat() == subjects).then_some(())
        });
    };
    append(a, "1");
    append(a, "2");
    a.edit_config("[log]", &format!("{VIRTUAL}\n[log]"));
    configure(a, &format!("location = \"mbox:~/mail:INBOX={}/%n\"", a.path("spool").display()));
    wait_for(a, "12");
    let uid_validity = virtual_uid_validity(a);
    while_stopped(a, "mkdir older && cp -a mail state older");

    a.roost(&["expunge", ADA, "mailbox", "INBOX", "subject", "1"]).ok();
    append(a, "3");
    wait_for(a, "23");
    sync(b);
    let before = listing(b);

    for script in ["rm -r mail state", "rm -r mail state && mv older/* ."] {
        while_stopped(a, script);
        a.claim();
        assert_recovers(a, b, &before);
    }
    assert_ne!(virtual_uid_validity(a), uid_validity);

    append(a, "4");
    wait_for(a, "234");
}

#[test]
fn a_recovered_site_takes_only_unreplicated_mail_from_its_bucket() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let Pair { a, b, .. } = &mut prepared_pair([("", ""); 2]);
    a.add_mail_keys(&format!("format = \"objects\"\n{}", bucket_keys(([127, 0, 0, 1], server.port).into())));
    start_sites([a, b]);
    deliver(a, ADA, "one");
    while_stopped(a, &format!("cp -a {HOME} older"));

    a.roost(&["mailbox", "create", ADA, "Work"]).ok();
    a.save(ADA, "Work", "Subject: deleted\r\n\r\n");
    let mut client = Session::login(&imap(a));
    for command in ["SELECT INBOX", "COPY 1 INBOX", "DELETE Work", "LOGOUT"] {
        client.request(command);
    }
    sync(b);
    let before = listing(b);

    for script in ["rm -r mail state", &replace_home()] {
        while_stopped(a, script);
        assert_recovers(a, b, &before);
    }

    b.roost(&["replication", "pause", "a"]).ok();
    deliver(a, ADA, "unsent");
    a.stop();
    shell(a, "rm -r mail state");
    b.roost(&["replication", "resume", "a"]).ok();
    a.start_again();
    sync(b);
    eventually("the unsent message is found", || {
        (b.inbox_subjects(ADA) == ["one", "one", "unsent"]).then_some(())
    });
}

#[test]
#[ignore = "qualify: each node waits a minute to rule out a stale view"]
fn one_command_serves_the_older_homes_of_a_cluster() {
    const USERS: usize = 2;
    let mut nodes = Nodes::start(USERS);
    for script in ["cp -a mail/example.org older", "rm -r mail/example.org && mv older mail/example.org"] {
        for number in 0..USERS {
            nodes.save(1, &user(number), "Subject: any\r\n\r\n");
        }
        for id in 1..=3 {
            nodes.kill(id);
        }

        assert!(
            Command::new("sh").args(["-c", script]).current_dir(nodes.path("")).status().unwrap().success()
        );
        for id in 1..=3 {
            nodes.launch(id);
        }
        for id in 1..=3 {
            nodes.wait_ready(id);
        }
    }

    nodes.roost(1, &["account", "restored", "--all"]).ok();
    for number in 0..USERS {
        assert_eq!(nodes.roost(2, &["fetch", &user(number), "uid", "all"]).ok().matches("uid: ").count(), 1);
    }
}
