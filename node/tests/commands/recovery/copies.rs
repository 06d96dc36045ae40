//! Copies of a whole site: test copies beside the live one, moves to new disks, and files that are put back.

use std::process::Command;

use testkit::site::Site;

use crate::backup::fixture::{back_up, lose_site, shell};
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, ROOST, eventually};
use crate::fixtures::pair::{Pair, pair};
use crate::joining::machine::Machine;
use crate::sites::rollback::inbox;

const CLAIM: &str = "roost site claim --yes";
/// A copy has a snapshot's files, but cannot have its inodes. Without seals, nothing shows that.
const AS_SNAPSHOT: &str = "rm -f mail/.roost/seal state/raft/seal";
const MOVE_TO_NEW_DISKS: &str = "mkdir old && mv mail state old && cp -a old/* . && rm -r old";

fn save(node: &Node, user: &str, subject: &str) -> u64 {
    node.save(user, "INBOX", &format!("Subject: {subject}\r\n\r\n"))
}

fn while_stopped(node: &mut Node, script: &str) {
    node.stop();
    shell(node, script);
    node.start_again();
}

/// Another machine with the live one's files and an address of its own, not started yet.
fn copy_of(live: &mut Node) -> Node {
    let copy = Node::prepare();
    while_stopped(live, &format!("cp -a mail state users roost.toml {}", copy.path("").display()));

    if let Some(line) = copy.read("roost.toml").lines().find(|line| line.starts_with("peer = ")) {
        copy.edit_config(line, &format!("peer = \"{}\"", testkit::reserve_port()));
    }
    copy
}

#[track_caller]
fn wait_for_verdict(node: &Node, code: i32, text: &str) {
    eventually(text, || {
        Some(node.roost(&["check"])).filter(|check| check.code == code && check.stdout.contains(text))
    });
}

#[track_caller]
fn wait_for_inbox(node: &Node, user: &str, subjects: &[&str]) {
    eventually("the mail is there", || (node.inbox_subjects(user) == subjects).then_some(()));
}

/// Waits until the node has called its peer.
#[track_caller]
fn assert_is_isolated(node: &Node) {
    let is_called = |status: &serde_json::Value| status["trouble"] != "it has not answered yet";
    let status = eventually("the peer is called", || Some(node.peer_status()).filter(is_called));
    assert_eq!(status["up"], false, "{status}");
    wait_for_verdict(node, 1, CLAIM);
}

#[test]
fn what_is_deleted_in_a_test_copy_stays_at_the_live_sites() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    for user in [ADA, GRACE] {
        save(a, user, "one");
        wait_for_inbox(b, user, &["one"]);
    }

    for script in ["true", AS_SNAPSHOT] {
        let copy = copy_of(a);
        shell(&copy, script);
        let mut copy = copy.started();
        assert_is_isolated(&copy);

        copy.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
        copy.roost(&["account", "delete", GRACE, "--yes"]).ok();
        while_stopped(&mut copy, "true");
        assert_is_isolated(&copy);

        wait_for_verdict(a, 0, "Nothing to do");
        for (site, user) in [(&*a, ADA), (a, GRACE), (b, ADA), (b, GRACE)] {
            assert_eq!(site.inbox_subjects(user), ["one"]);
        }
    }
}

#[test]
fn a_site_on_new_disks_takes_nothing_from_its_peer_until_it_is_claimed() {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    save(a, ADA, "one");
    wait_for_inbox(b, ADA, &["one"]);

    while_stopped(a, MOVE_TO_NEW_DISKS);
    assert_is_isolated(a);
    eventually("site b is turned away", || {
        let status = b.peer_status();
        let said = format!("{}{}", a.log(), status["trouble"]);
        let is_refused = ["refused: this site is a copy", "site a is a copy"].map(|text| said.contains(text));
        (status["up"] == false && is_refused.contains(&true)).then_some(())
    });
    assert!(b.deliver_to(GRACE, "meanwhile").starts_with("250 "));

    a.claim();
    wait_for_inbox(a, GRACE, &["meanwhile"]);
    while_stopped(a, "true");
    wait_for_verdict(a, 0, "Nothing to do");
    assert_eq!(inbox(a), [(1, "one".to_owned())]);
}

#[test]
fn one_command_makes_all_nodes_of_a_moved_cluster_live() {
    let [mut a, b] = Site::builder(ROOST).users(&[ADA]).start([3, 1]).unwrap();
    a.nodes[0].deliver(ADA, b"Subject: one\r\n\r\n").unwrap();
    for node in &mut a.nodes {
        node.kill();
    }

    let mail = a.nodes[0].path(&a.nodes[0].paths.mail);
    let script = "mv \"$0\" \"$0.old\" && cp -a \"$0.old\" \"$0\"";
    assert!(Command::new("sh").args(["-c", script]).arg(mail).status().unwrap().success());
    a.nodes.iter_mut().for_each(|node| node.launch().unwrap());
    a.nodes.iter_mut().for_each(|node| node.wait_until_ready().unwrap());

    let verdict =
        |node: &testkit::site::Machine| String::from_utf8(node.run("check", "").unwrap().stdout).unwrap();
    eventually("the verdict names the command", || verdict(&a.nodes[1]).contains(CLAIM).then_some(()));
    a.nodes[2].insist("site claim --yes").unwrap();
    for node in [&a.nodes[0], &b.nodes[0]] {
        eventually("the site is well", || verdict(node).contains("Nothing to do").then_some(()));
    }
}

#[test]
fn a_site_stays_live_on_a_renamed_volume_and_after_an_upgrade() {
    let mut node = Node::prepare().with_sections("[backup]\nto = \"backup\"\n").started();
    save(&node, ADA, "one");
    back_up(&node);

    node.edit_config("root = \"mail\"", "root = \"moved\"");
    let renamed = "mv mail moved && ln -s moved mail && chmod -R g+r moved state && cp -al moved linked";
    for (script, uid) in [renamed, &format!("{AS_SNAPSHOT} backup/claim")].into_iter().zip(2..) {
        while_stopped(&mut node, script);
        eventually("the backups are claimed", || node.path("backup/claim").exists().then_some(()));
        assert_eq!(save(&node, ADA, "next"), uid);
        back_up(&node);
        wait_for_verdict(&node, 0, "Nothing to do");
    }
}

#[test]
fn a_test_copy_leaves_the_backups_to_the_live_site() {
    let live = Node::prepare();
    live.add_sections(&format!("[backup]\nto = {:?}\n", live.path("backup")));
    let mut live = live.started();
    save(&live, ADA, "one");
    save(&live, GRACE, "hers");
    back_up(&live);

    for script in ["true", AS_SNAPSHOT] {
        let copy = copy_of(&mut live);
        shell(&copy, script);
        let copy = copy.started();
        save(&copy, ADA, "test");
        copy.roost(&["account", "delete", GRACE, "--yes"]).ok();

        for command in ["backup create -A", "backup create -A --force", "backup prune"] {
            let refused = copy.roost(&command.split(' ').collect::<Vec<_>>());
            assert!(refused.code == 78 && refused.stderr.contains(CLAIM), "{refused:?}");
        }
        copy.roost(&["backup", "check"]).ok();
        wait_for_verdict(&copy, 1, CLAIM);
    }

    lose_site(&mut live);
    live.roost(&["restore", "-A"]).ok();
    assert_eq!([ADA, GRACE].map(|user| live.inbox_subjects(user)), [["one"], ["hers"]]);
}

#[test]
fn a_rehearsed_restore_writes_no_backup_until_it_takes_over() {
    let vault = Machine::blank();
    let backups = vault.path("backups");
    let mut live = Machine::initialized(None);
    live.configure(&format!("[backup]\nto = {backups:?}\nevery = '1h'"));
    live.start();
    live.deliver("one");
    live.roost("backup create -A").ok();

    let mut spare = Machine::blank();
    let users = spare.write("users", std::fs::read(live.path("users")).unwrap());
    let root = spare.path("mail").display().to_string();
    let init = ["init", "--from-backup", backups.to_str().unwrap(), "--mail-root", &root, "--users", &users];
    spare.set_up(&init, "node").ok();
    spare.start();
    spare.deliver("rehearsed");
    spare.roost("backup create -A").fails(78);
    spare.verdict(1, CLAIM);

    live.deliver("two");
    live.roost("backup create -A").ok();

    spare.roost("site claim --yes").ok();
    spare.roost("backup create -A --force").ok();
    spare.verdict(0, "Nothing to do");
    live.roost("backup create -A").fails(78);
    live.verdict(1, CLAIM);
}

#[test]
fn a_copy_uses_a_further_volume_only_if_that_was_copied_too() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut live = Node::start();
    live.set_users(mounts.user(ADA, "v/ada") + &format!("{GRACE}:{{PLAIN}}secret\n"));
    save(&live, ADA, "one");
    let probe = format!("v/.roost-volume/probe-1-{}", store::location::claim_name(mounts.path("v").as_ref()));
    eventually("the volume is probed", || {
        live.roost(&["volume", "list"]).ok();
        mounts.has(&probe).then_some(())
    });

    let mut copy = copy_of(&mut live);
    live.stop();
    let files = format!("find {} -printf '%p %s %T@\\n' | sort", mounts.path("v"));
    let before = shell(&live, &files);
    copy.start_again();
    assert!(copy.deliver_to(ADA, "test").starts_with('4'));
    copy.roost(&["account", "delete", ADA, "--yes"]).fails(75);
    save(&copy, GRACE, "on the root");
    wait_for_verdict(&copy, 1, CLAIM);
    assert_eq!(shell(&live, &files), before);

    let volume = mounts.path("v");
    while_stopped(
        &mut copy,
        &format!("cp -a {volume} v && rm -r {volume}/.roost-volume && cp -a v/. {volume}"),
    );
    assert_eq!(copy.inbox_subjects(ADA), ["one"]);
}

#[test]
fn a_site_with_a_new_root_gets_its_further_volume_back_by_the_claim() {
    let Some(mounts) = Mounts::of(&["v"]) else { return };
    let mut node = Node::start();
    node.set_users(mounts.user(ADA, "v/ada"));
    save(&node, ADA, "one");
    eventually("the volume is sealed", || mounts.has("v/.roost-volume/seal").then_some(()));

    while_stopped(&mut node, MOVE_TO_NEW_DISKS);
    wait_for_verdict(&node, 1, CLAIM);
    node.claim();
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
    wait_for_verdict(&node, 0, "Nothing to do");
}

#[test]
fn files_that_are_put_back_again_and_again_reuse_no_uid() {
    for format in ["maildir", "mdbox"] {
        let mut node = Node::prepare().with_mail(&format!("format = \"{format}\"")).started();
        save(&node, ADA, "one");
        while_stopped(&mut node, "mkdir older && cp -a mail state older");
        let mut seen = save(&node, ADA, "lost");

        let in_place = "find mail state -type f ! -name seal -delete && cp -a older/. .";
        for script in ["rm -r mail state && cp -a older/* .", in_place] {
            while_stopped(&mut node, script);
            let next = save(&node, ADA, "next");
            assert!(next > seen, "{next} after {seen}");
            assert_eq!(inbox(&node), [(1, "one".to_owned()), (next, "next".to_owned())]);

            while_stopped(&mut node, "true");
            seen = save(&node, ADA, "lost");
            assert_eq!(seen, next + 1);
        }
        node.roost(&["verify", ADA]).ok();
        wait_for_verdict(&node, 0, CLAIM);
    }
}

#[test]
fn an_account_that_began_after_the_copy_reuses_no_uid_under_its_uidvalidity() {
    let mut node = Node::start();
    while_stopped(&mut node, "mkdir older && cp -a mail state older");
    let first_message = |node: &Node| {
        let uid = save(node, ADA, "first");
        let status = node.roost(&["dump", ADA]).json();
        (status["mailboxes"][0]["uidvalidity"].as_u64().unwrap(), uid)
    };

    let lost = first_message(&node);
    while_stopped(&mut node, "rm -r mail state && mv older/* .");
    assert_ne!(first_message(&node), lost);
}

#[test]
fn a_site_that_is_reset_or_put_back_reuses_no_uid_that_its_peer_never_saw() {
    for script in ["rm -r mail state", "rm -r mail state && mv older/* ."] {
        let Pair { a, b, .. } = &mut pair([("", ""); 2]);
        // Each site is the home of one account.
        for (home, other, user) in [(&*a, &*b, ADA), (b, a, GRACE)] {
            save(home, user, "one");
            wait_for_inbox(other, user, &["one"]);
        }
        eventually("site b knows site a", || b.path("mail/.roost/known-a").exists().then_some(()));
        while_stopped(a, "mkdir older && cp -a mail state older");
        while_stopped(b, "true");

        b.roost(&["replication", "pause", "a"]).ok();
        a.wait_for_peers(false);
        let seen = [ADA, GRACE].map(|user| eventually("it has a UID", || last_uid_after(a, user, "lost")));
        a.kill();
        shell(a, script);
        b.roost(&["replication", "resume", "a"]).ok();
        a.start_again();
        if script.contains("older") {
            a.claim();
        }

        for (user, seen) in [ADA, GRACE].into_iter().zip(seen) {
            eventually("the sites match", || {
                (a.roost(&["dsync", "sync", user, "--with", "b"]).code == 0).then_some(())
            });
            let next = eventually("it has a UID", || last_uid_after(a, user, "next"));
            assert!(next > seen, "{user}: {next} after {seen}, and {script}");
        }
        assert_eq!(inbox(a)[0], (1, "one".to_owned()));
    }
}

/// Delivers a message unless INBOX has it, and returns the UID that a client sees.
fn last_uid_after(node: &Node, user: &str, subject: &str) -> Option<u64> {
    node.deliver_to(user, subject);
    let mut imap = node.connect("imap");
    imap.command(&format!("a LOGIN {user} {}", if user == ADA { "secret" } else { "hopper" }), "a ");
    imap.command("b SELECT INBOX", "b ");
    let found = imap.command(&format!("c UID SEARCH SUBJECT {subject}"), "c ");
    found.split_once("* SEARCH ")?.1.split_whitespace().next()?.parse().ok()
}

#[test]
fn a_lone_node_keeps_out_a_copy_of_its_state() {
    let live = Machine::first();
    live.deliver("one");

    let copy = Machine::blank();
    live.signal(nix::sys::signal::Signal::SIGSTOP);
    let copied =
        Command::new("cp").arg("-a").args([live.path("etc"), live.path("state"), copy.path("")]).status();
    let mark = std::fs::read(live.path("mail/.roost/marks/1")).unwrap();
    assert!(copied.unwrap().success());

    let mut text = live.config_text();
    for name in ["state", "run"] {
        text = text.replace(live.path(name).to_str().unwrap(), copy.path(name).to_str().unwrap());
    }
    let addresses =
        |machine: &Machine| [machine.peer, machine.http, machine.imap, machine.jmap, machine.lmtp];
    for (taken, free) in addresses(&live).into_iter().zip(addresses(&copy)) {
        text = text.replace(&taken.to_string(), &free.to_string());
    }
    copy.write("etc/roost.toml", text);

    let serve = Command::new("timeout").args(["30", ROOST, "serve", "--config"]).arg(copy.config()).output();
    assert!(CliOutput::from(serve.unwrap()).fails(78).contains("another node is serving"));
    assert_eq!(std::fs::read(live.path("mail/.roost/marks/1")).unwrap(), mark);

    live.signal(nix::sys::signal::Signal::SIGCONT);
    eventually("mail is accepted", || live.accepts(ADA, "two").then_some(()));
}
