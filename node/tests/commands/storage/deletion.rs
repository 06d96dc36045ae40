//! What a deletion removes and what it spares, and `roost account merge`.

use nix::sys::signal::Signal;
use testkit::storage::{P256, encryption_keys};

use super::shell;
use crate::backup::fixture::{TO_DIRECTORY, back_up};
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{Pair, pair};
use crate::fixtures::traced::{Traced, is_possible};

const LOVELACE: &str = "lovelace@example.org";
pub(super) const MBOX_ENTRY: &str = "From a@b Mon Jan  1 00:00:00 2024\nSubject: spooled\n\ntext\n\n";

#[track_caller]
pub(super) fn deliver(node: &Node, user: &str, subject: &str) {
    let reply = node.deliver_to(user, subject);
    assert!(reply.starts_with("250 "), "{reply}\n{}", node.log());
}

pub(super) fn start_with_mail_keys(keys: &str) -> Node {
    Node::prepare().with_mail(keys).started()
}

/// Each INBOX is an mbox file in `run/spool`.
pub(super) fn start_with_spool(keys: &str) -> Node {
    let node = Node::prepare().with_mail(keys);
    shell(&node, "mkdir -m 777 run/spool");
    let location = format!("location = \"mbox:~/mail:INBOX={}/%n\"", node.path("run/spool").display());
    node.with_mail(&location).started()
}

/// The listed account whose name starts like this.
pub(super) fn listed(node: &Node, prefix: &str) -> Option<String> {
    let list = node.roost(&["account", "list"]).ok();
    list.split_whitespace().find(|word| word.starts_with(prefix)).map(str::to_owned)
}

/// Delivers the message `old` to each user, and waits until both sites have it.
pub(super) fn fill_both(a: &Node, b: &Node, users: &[&str]) {
    a.wait_for_peers(true);
    b.wait_for_peers(true);
    for user in users {
        deliver(a, user, "old");
        eventually("b has it", || (b.inbox_count(user) == 1).then_some(()));
    }
}

/// Waits for an account that starts with `prefix` and has this many messages. Returns its name.
pub(super) fn wait_for_account(node: &Node, prefix: &str, messages: usize) -> String {
    let name = eventually(prefix, || listed(node, prefix));
    let to = node.path("mail/export");
    eventually("it has its mail", || {
        shell(node, "rm -rf mail/export");
        let exported = node.roost(&["export", &name, "all", "--to", to.to_str().unwrap()]);
        exported.stdout.starts_with(&format!("{messages} message")).then_some(())
    });
    name
}

/// Returns when the catch-up scan of a new start has checked every listed user.
pub(super) fn restart_and_scan(site: &mut Node) {
    site.stop();
    site.start_again();
    eventually("the scan ends", || (site.peer_status()["looked"]["all"] == true).then_some(()));
}

fn with_home(node: &Node, user: &str, home: &str) -> String {
    format!("{user}:{{PLAIN}}secret::::{}\n", node.path("mail").join(home).display())
}

#[test]
fn a_late_deletion_spares_only_the_mail_and_the_hold_that_it_did_not_know_of() {
    let Pair { mut a, mut b, _pki } = pair([("", ""); 2]);
    fill_both(&a, &b, &[ADA, GRACE]);
    a.roost(&["hold", "set", ADA, "--reason", "known"]).ok();
    b.roost(&["account", "delete", ADA, "--yes"]).fails(77);

    b.stop();
    a.wait_for_peers(false);
    a.roost(&["hold", "release", ADA]).ok();
    for user in [ADA, GRACE] {
        a.roost(&["account", "delete", user, "--yes"]).ok();
    }
    a.stop();

    b.start_again();
    deliver(&b, ADA, "late");
    b.roost(&["hold", "set", GRACE, "--reason", "unheard"]).ok();
    b.roost(&["expunge", GRACE, "mailbox", "INBOX", "all"]).ok();
    a.start_again();

    for site in [&b, &a] {
        wait_for_account(site, "ada~kept-", 1);
        let held = wait_for_account(site, "grace~kept-", 1);
        let holds = site.roost(&["hold", "list"]).ok();
        assert!(holds.contains(&held) && !holds.contains("known") && !holds.contains(GRACE), "{holds}");
        assert_eq!([site.inbox_count(ADA), site.inbox_count(GRACE)], [0, 0]);
        site.roost(&["account", "merge", &held, GRACE]).fails(77);
    }

    let kept = listed(&a, "ada~kept-").unwrap();
    assert!(b.log().lines().any(|line| line.contains("must survive") && line.contains(&kept)));
    a.roost(&["account", "merge", &kept, ADA]).ok();
    deliver(&b, ADA, "new");
    for site in [&a, &b] {
        eventually("each message is there once", || {
            let mut subjects = site.inbox_subjects(ADA);
            subjects.sort();
            (subjects == ["late", "new"]).then_some(())
        });
        assert_eq!(listed(site, "ada~kept-"), None);
    }
}

#[test]
fn a_deletion_finds_a_named_home_after_its_user_has_left() {
    let Pair { a, mut b, _pki } = pair([("", ""); 2]);
    for site in [&a, &b] {
        site.set_users(with_home(site, ADA, "one") + &with_home(site, GRACE, "two"));
    }
    fill_both(&a, &b, &[ADA]);
    b.stop();
    a.wait_for_peers(false);
    // Site b has never opened this store.
    shell(&b, "mkdir -p mail/two/Maildir/cur mail/two/Maildir/new mail/two/Maildir/tmp");
    b.write("mail/two/Maildir/cur/1.old:2,", "Subject: old\n\n");
    shell(&b, "touch -d 2020-01-01 mail/two/Maildir/cur/*");
    b.take_ownership("mail/two");

    for site in [&a, &b] {
        site.set_users(with_home(site, GRACE, "two"));
    }
    for user in [ADA, GRACE] {
        a.roost(&["account", "delete", user, "--yes", "--now"]).ok();
    }
    assert!(!a.path("mail/one").exists());

    b.start_again();
    eventually("b has deleted both", || (b.log().matches("account deleted").count() == 2).then_some(()));
    assert_eq!(shell(&b, "ls mail; grep -rl 'Subject: old' mail || true"), "");
    a.wait_for_peers(true);
    for user in [ADA, GRACE] {
        a.roost(&["account", "delete", user, "--yes"]).fails(67);
    }
}

#[test]
fn the_scan_leaves_a_deleted_home_alone_until_it_has_a_new_store() {
    let Pair { mut a, b, _pki } = pair([("", ""); 2]);
    fill_both(&a, &b, &[ADA]);
    a.write("mail/example.org/ada/notes", "This file keeps the home in place.\n");
    a.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(shell(&a, "ls -A mail/example.org/ada"), "notes\n");

    restart_and_scan(&mut a);
    assert_eq!(shell(&a, "ls -A mail/example.org/ada"), "notes\n");

    shell(&a, "mkdir -p mail/next/cur mail/next/new mail/next/tmp");
    a.write("mail/next/cur/1.next:2,", "Subject: next\n\n");
    a.take_ownership("mail/next");
    shell(&a, "mv mail/next mail/example.org/ada/Maildir");

    restart_and_scan(&mut a);
    assert!(a.path("mail/example.org/ada/.roost").exists());
    eventually("b has the next user's mail", || (b.inbox_subjects(ADA) == ["next"]).then_some(()));
}

#[test]
fn a_backup_leaves_a_deleted_mbox_directory_alone_until_there_is_new_mail() {
    let mut node = start_with_spool("");
    node.restart_adding(TO_DIRECTORY);
    deliver(&node, ADA, "old");
    node.write("mail/example.org/ada/mail/notes", "This file keeps the directory in place.\n");
    node.take_ownership("mail/example.org/ada/mail");
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(shell(&node, "ls -A mail/example.org/ada"), "mail\n");

    back_up(&node);
    assert_eq!(shell(&node, "ls -A mail/example.org/ada"), "mail\n");

    node.write("run/spool/ada", MBOX_ENTRY);
    back_up(&node);
    assert!(node.path("mail/example.org/ada/.roost").exists());
}

#[test]
fn a_deletion_touches_only_its_own_directory_on_the_alternative_volume() {
    let node = start_with_mail_keys("format = \"sdbox\"\nalternative = \"run/old\"\n");
    shell(&node, "mkdir -m 777 run/old");
    let deliver_and_move = |user: &str, subject: &str| {
        deliver(&node, user, subject);
        node.roost(&["altmove", user, "--before", "2090-01-01"]).ok();
    };
    let moved =
        || shell(&node, "grep -rah ^Subject: run/old | sort").replace("Subject: ", "").replace('\r', "");

    node.set_users(with_home(&node, ADA, "one") + &with_home(&node, LOVELACE, "two"));
    deliver_and_move(ADA, "first");
    node.roost(&["account", "rename", ADA, LOVELACE]).ok();
    deliver_and_move(LOVELACE, "second");
    deliver_and_move(ADA, "other");
    assert_eq!(moved(), "first\nother\nsecond\n");

    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(moved(), "first\nsecond\n");
    node.roost(&["account", "delete", LOVELACE, "--yes"]).ok();
    assert_eq!(moved(), "");
}

#[test]
fn a_deleted_home_that_is_copied_back_is_not_served() {
    let node = Node::start();
    deliver(&node, ADA, "old");
    shell(&node, "cp -a mail/example.org/ada backup");
    node.roost(&["account", "delete", ADA, "--yes"]).ok();

    // Earlier releases wrote no copy of the catalog entry.
    for step in ["cp -a backup mail/example.org/ada", "rm mail/example.org/ada/.roost/account"] {
        shell(&node, step);
        assert!(node.roost(&["fetch", ADA, "uid", "all"]).fails(75).contains("files of a deleted account"));
    }
}

#[test]
fn a_merge_keeps_mailboxes_flags_and_encryption_and_ignores_the_quota() {
    let mut node = Node::start();
    let keys = encryption_keys(&node.path("site"), P256);
    node.restart_with("[listen]", &format!("{keys}\n[listen]"));
    for user in [ADA, GRACE] {
        node.save(user, "INBOX", "Subject: both\r\n\r\n");
    }
    node.roost(&["mailbox", "create", GRACE, "Work/Old"]).ok();
    node.save(GRACE, "Work/Old", &format!("Subject: long\r\n\r\n{}", "marmalade\r\n".repeat(20_000)));
    node.roost(&["flags", "add", GRACE, "\\Seen urgent", "mailbox", "Work/Old"]).ok();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::userdb_quota_rule=*:storage=1k\n"));

    node.roost(&["account", "merge", GRACE, "nobody@example.org"]).fails(67);
    node.roost(&["account", "merge", ADA, ADA]).fails(64);
    assert_eq!(node.roost(&["account", "merge", GRACE, ADA, "--json"]).json()["complete"], true);
    node.roost(&["account", "merge", GRACE, ADA]).fails(67);

    assert_eq!(node.inbox_subjects(ADA), ["both"]);
    let flags = node.roost(&["fetch", ADA, "flags", "mailbox", "Work/Old", "body", "marmalade"]).ok();
    assert!(flags.contains("\\Seen") && flags.contains("urgent"), "{flags}");
    assert_eq!(shell(&node, "grep -rl marmalade mail; ls mail/example.org"), "ada\n");
}

#[test]
fn a_merge_reaches_an_account_on_another_node() {
    let nodes = Nodes::start(2);
    let [from, into] = [user(0), user(1)];
    nodes.save(1, &from, "Subject: one\r\n\r\n");
    nodes.save(1, &into, "Subject: two\r\n\r\n");
    let owner = nodes.owner(1, &from);
    if nodes.owner(1, &into) == owner {
        nodes.roost(1, &["cluster", "move", &into, &format!("a{}", owner % 3 + 1)]).ok();
    }

    nodes.roost(owner % 3 + 1, &["account", "merge", &from, &into]).ok();
    let count = |user: &String| nodes.roost(1, &["fetch", user, "uid", "all"]).ok().matches("uid: ").count();
    assert_eq!([&from, &into].map(count), [0, 2]);
}

#[test]
fn a_deletion_refuses_an_account_that_the_user_database_has_renamed() {
    let node = Node::start();
    node.set_users(with_home(&node, ADA, "one"));
    deliver(&node, ADA, "old");
    for (step, home) in [("true", "one"), ("mv mail/one mail/moved", "moved")] {
        shell(&node, step);
        node.set_users(with_home(&node, LOVELACE, home));
        assert!(node.roost(&["account", "delete", ADA, "--yes"]).fails(65).contains("account rename"));
    }

    node.roost(&["account", "rename", ADA, LOVELACE]).ok();
    assert_eq!(node.inbox_subjects(LOVELACE), ["old"]);
}

#[test]
fn a_merge_waits_for_a_locked_spool() {
    let node = start_with_spool("");
    deliver(&node, ADA, "old");
    node.write("run/spool/ada.lock", "");
    node.write("run/spool/ada", MBOX_ENTRY);
    node.roost(&["account", "merge", ADA, GRACE]).fails(75);

    shell(&node, "rm run/spool/ada.lock");
    node.roost(&["account", "merge", ADA, GRACE]).ok();
    assert_eq!(node.inbox_count(GRACE), 2);
}

#[test]
fn mail_that_a_merge_leaves_behind_is_reported() {
    let node = start_with_mail_keys("format = \"sdbox\"\n");
    deliver(&node, ADA, "old");
    shell(&node, "grep -rl hello mail/example.org/ada/sdbox | xargs sed -i s/hello/jello/");
    shell(&node, "mkdir -p mail/.roost/transfers/1-stuck");
    node.take_ownership("mail/.roost/transfers");
    node.roost(&["account", "merge", ADA, GRACE]).fails(65);

    eventually("the verdict names both", || {
        let verdict = node.roost(&["check"]).stdout;
        (verdict.contains(".roost/aside") && verdict.contains("1-stuck")).then_some(())
    });
}

#[test]
fn a_peers_deletion_ends_without_a_store_or_a_default_home() {
    let Pair { a, mut b, _pki } = pair([("", ""); 2]);
    let with_store = |user| format!("{user}:{{PLAIN}}secret::::::userdb_mail=maildir:~/store\n");
    b.set_users(with_store(ADA) + &with_store(GRACE));
    fill_both(&a, &b, &[ADA, GRACE]);
    b.stop();
    a.wait_for_peers(false);
    // Grace's store looks like a mount point.
    shell(&b, "cd mail/example.org && rm -r ada/store && find grace/store -mindepth 1 -delete");

    a.set_users(with_home(&a, "alan", "alan"));
    a.save("alan", "INBOX", "Subject: old\r\n\r\n");
    for user in [ADA, GRACE, "alan"] {
        a.roost(&["account", "delete", user, "--yes"]).ok();
    }

    b.start_again();
    eventually("b has deleted two", || (b.log().matches("account deleted").count() == 2).then_some(()));
    assert!(b.path("mail/example.org/grace/.roost").exists());
    b.roost(&["account", "delete", GRACE, "--yes"]).ok();
    assert_eq!([b.inbox_count(ADA), b.inbox_count(GRACE)], [0, 0]);
}

#[test]
fn an_owner_that_pauses_in_a_deletion_does_not_delete_the_next_account() {
    if !is_possible() {
        return;
    }
    let nodes = Nodes::start(1);
    let name = user(0);
    nodes.save(1, &name, "Subject: former\r\n\r\n");
    let owner = nodes.owner(1, &name);
    let other = owner % 3 + 1;
    let delete = ["account", "delete", &name, "--yes"];

    let listed = nodes.roost(owner, &["account", "list", &name, "--json"]).json();
    let [home, id] = ["home", "account"].map(|field| listed[0][field].as_str().unwrap());
    let bin = std::path::Path::new(home).join(format!("roost-removing-{id}-0"));
    let traced = Traced::pause_at_mkdir(nodes.pid(owner), &nodes.directory(owner), &bin);
    std::thread::scope(|scope| {
        let late = scope.spawn(|| nodes.roost_once(owner, &delete));
        eventually("another owner", || (bin.exists() && nodes.owner(other, &name) != owner).then_some(()));
        nodes.roost(other, &delete).ok();
        nodes.save(other, &name, "Subject: next\r\n\r\n");

        nodes.signal(owner, Signal::SIGCONT);
        assert_ne!(late.join().unwrap().code, 0);
    });
    traced.finish(false);

    assert!(!nodes.roost(other, &["account", "list"]).ok().contains("~kept-"));
    assert!(nodes.roost(other, &["fetch", &name, "hdr.subject", "all"]).ok().contains("next"));
}
