//! `mail.keep_deleted` and `roost account undelete`.

use testkit::storage::{P256, encryption_keys};

use super::deletion::{deliver, fill_both};
use super::layouts::{ALL, ALTERNATIVE, files_with};
use super::volumes::wait_for_verdict;
use super::{assert_no_clear_text, fill, imap, shell, view};
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};
use crate::fixtures::traced::{Traced, is_possible};

pub(super) const KEEP: &str = "keep_deleted = \"7d\"";

pub(super) fn delete(node: &Node, user: &str) {
    assert_eq!(node.roost(&["account", "delete", user, "--yes", "--json"]).json()["kept"], true);
}

pub(super) fn undelete(node: &Node, user: &str) {
    node.roost(&["account", "undelete", user]).ok();
}

fn keeping_pair() -> Pair {
    let mut sites = prepared_pair([("", ""); 2]);
    for site in [&sites.a, &sites.b] {
        site.add_mail_keys(KEEP);
        shell(site, "mkdir run/old");
    }
    start_sites([&mut sites.a, &mut sites.b]);
    sites
}

#[test]
fn an_account_returns_whole_although_its_user_has_logged_in_since() {
    let mut node = Node::start();
    let keys = encryption_keys(&node.path("site"), P256);
    node.restart_with("[listen]", &format!("{KEEP}\n{keys}\n[listen]"));
    fill(&imap(&node));
    node.roost(&["mailbox", "create", "-u", ADA, "Empty"]).ok();
    node.roost_with(&["sieve", "put", ADA, "filter"], b"keep;").ok();
    node.roost(&["sieve", "activate", ADA, "filter"]).ok();
    node.roost(&["acl", "set", ADA, "Work", &format!("user={GRACE}"), "lookup", "read"]).ok();
    let settings =
        || [node.roost(&["sieve", "list", ADA]).ok(), node.roost(&["acl", "get", ADA, "Work"]).ok()];
    let before = (view(&imap(&node)), settings());

    delete(&node, ADA);
    assert_eq!(view(&imap(&node)).iter().map(|(_, count, _)| count).sum::<usize>(), 0);
    assert_no_clear_text(&node);
    assert_eq!(node.roost(&["check"]).code, 0);

    undelete(&node, ADA);
    let uids = |view: Vec<(String, usize, _)>| {
        Vec::from_iter(view.into_iter().map(|(name, count, _)| (name, count)))
    };
    assert_eq!((uids(view(&imap(&node))), settings()), (uids(before.0), before.1));
    assert_eq!(shell(&node, "ls mail/.roost/aside"), "");
    node.roost(&["verify", ADA]).ok();
    node.roost(&["account", "undelete", ADA]).fails(67);
}

#[test]
fn an_account_stays_deleted_while_its_key_is_missing() {
    for format in ["maildir", "mdbox", "sdbox"] {
        let mut node = Node::start();
        let [old, new] = ["old", "new"].map(|name| encryption_keys(&node.path(name), P256));
        node.restart_with("[listen]", &format!("{KEEP}\n{old}\n[listen]"));
        fill(&imap(&node));
        node.roost(&["convert", ADA, "--to", format]).ok();
        delete(&node, ADA);

        node.restart_with(&old, &new);
        let refusal = node.roost(&["account", "undelete", ADA]).fails(65);
        assert!(refusal.contains("add that key to mail.encryption.private_keys"), "{format}: {refusal}");

        node.restart_with(&new, &old);
        undelete(&node, ADA);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn the_mail_returns_from_all_places_with_its_uids() {
    for layout in ALL {
        let node = layout.start(KEEP);
        layout.set_users(&node, &[ADA, GRACE]);
        let subjects = [ADA, GRACE].map(|user| layout.fill(&node, user));
        let numbers = |user| {
            let validity = node.roost(&["mailbox", "status", "-u", user, "uidvalidity", "INBOX"]).ok();
            validity + &node.roost(&["fetch", user, "uid guid", "all"]).ok()
        };
        let before = [ADA, GRACE].map(numbers);

        // Grace's account returns before her user does.
        layout.set_users(&node, &[ADA]);
        for user in [ADA, GRACE] {
            delete(&node, user);
        }
        assert_eq!(node.inbox_count(ADA), 0);
        for user in [ADA, GRACE] {
            undelete(&node, user);
        }

        layout.set_users(&node, &[ADA, GRACE]);
        assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), subjects);
        assert_eq!([ADA, GRACE].map(numbers), before);
        node.roost(&["verify", "-A"]).ok();
    }
}

#[test]
fn a_name_that_has_mail_again_is_refused_until_that_mail_has_moved() {
    let node = Node::prepare().with_mail(KEEP).started();
    deliver(&node, ADA, "former");
    delete(&node, ADA);
    deliver(&node, ADA, "next");

    assert!(node.roost(&["account", "undelete", ADA]).fails(73).contains("has mail again"));
    assert_eq!(node.inbox_subjects(ADA), ["next"]);
    node.roost(&["account", "merge", ADA, GRACE]).ok();
    undelete(&node, ADA);
    assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [["former"], ["next"]]);
}

#[test]
fn the_other_site_brings_a_renamed_account_back_at_both() {
    let Pair { a, b, _pki } = keeping_pair();
    fill_both(&a, &b, &[ADA]);
    let lovelace = "lovelace@example.org";
    a.roost(&["account", "rename", ADA, lovelace]).ok();
    for site in [&a, &b] {
        site.set_users(format!("{lovelace}:{{PLAIN}}x\n"));
    }
    let numbers = |site: &Node| {
        let validity = site.roost(&["mailbox", "status", "-u", lovelace, "uidvalidity", "INBOX"]).stdout;
        validity + &site.roost(&["fetch", lovelace, "uid hdr.subject", "all"]).stdout
    };
    let before = numbers(&a);

    delete(&a, lovelace);
    assert_eq!([a.inbox_count(lovelace), b.inbox_count(lovelace)], [0, 0]);
    undelete(&b, lovelace);
    for site in [&a, &b] {
        eventually("the account is back", || (numbers(site) == before).then_some(()));
    }

    a.roost(&["account", "undelete", lovelace]).fails(73);
    deliver(&a, lovelace, "new");
    eventually("it replicates", || (b.inbox_count(lovelace) == 2).then_some(()));
}

#[test]
fn a_site_that_was_behind_at_the_deletion_names_the_one_that_has_all() {
    let Pair { a, mut b, _pki } = keeping_pair();
    fill_both(&a, &b, &[ADA, GRACE]);
    b.stop();
    a.wait_for_peers(false);
    for user in [ADA, GRACE] {
        deliver(&a, user, "late");
        delete(&a, user);
    }
    b.start_again();

    assert!(b.roost(&["account", "undelete", ADA]).fails(65).contains("at site a"));
    undelete(&a, ADA);
    eventually("b has all", || {
        (b.roost(&["fetch", ADA, "hdr.subject", "all"]).stdout.contains("late")).then_some(())
    });

    b.roost(&["account", "undelete", GRACE, "--accept-loss"]).ok();
    assert_eq!(b.inbox_subjects(GRACE), ["old"]);
}

#[test]
fn now_destroys_at_all_sites_what_is_there_and_what_was_kept() {
    let Pair { a, mut b, _pki } = keeping_pair();
    fill_both(&a, &b, &[ADA, GRACE]);
    delete(&a, ADA);
    assert_ne!(files_with(&b, "old"), "");

    b.stop();
    a.wait_for_peers(false);
    a.set_users("alan@example.org:{PLAIN}x\n");
    for user in [ADA, GRACE] {
        a.roost(&["account", "delete", user, "--yes", "--now"]).ok();
        a.roost(&["account", "undelete", user]).fails(67);
    }
    assert_eq!(files_with(&a, "old"), "");

    b.start_again();
    eventually("site b follows", || (b.log().matches("account deleted").count() == 2).then_some(()));
    assert_eq!(files_with(&b, "old"), "");
}

#[test]
fn a_kept_account_expires_unless_its_name_is_under_a_hold() {
    let node = ALTERNATIVE.start("keep_deleted = \"3s\"");
    ALTERNATIVE.set_users(&node, &[ADA, GRACE]);
    for user in [ADA, GRACE] {
        ALTERNATIVE.fill(&node, user);
    }
    delete(&node, ADA);
    node.roost(&["hold", "set", ADA, "--reason=case"]).ok();
    delete(&node, GRACE);

    eventually("it expires", || (shell(&node, "ls mail/.roost/aside").lines().count() == 1).then_some(()));
    assert_eq!(files_with(&node, "grace-"), "");
    node.roost(&["account", "undelete", GRACE]).fails(67);
    node.roost(&["account", "delete", ADA, "--yes", "--now"]).fails(77);
    assert_eq!(files_with(&node, "ada-").lines().count(), 2);
}

#[test]
fn an_account_returns_through_any_node() {
    let mut nodes = Nodes::prepare(3, 3, 1);
    for id in nodes.ids() {
        nodes.edit(id, "[mail]\n", &format!("[mail]\n{KEEP}\n"));
    }
    nodes.start_all();
    let name = user(0);
    nodes.save(1, &name, "Subject: one\r\n\r\n");
    nodes.roost(1, &["account", "delete", &name, "--yes"]).ok();

    let elsewhere = nodes.owner(1, &name) % 3 + 1;
    nodes.roost(elsewhere, &["account", "undelete", &name]).ok();
    nodes.move_account(&name, elsewhere);
    assert!(nodes.roost(1, &["fetch", &name, "hdr.subject", "all"]).ok().contains("one"));
}

#[test]
fn a_kept_account_outlasts_a_node_that_keeps_nothing() {
    let mut node = Node::prepare().with_mail(KEEP).started();
    deliver(&node, ADA, "old");
    delete(&node, ADA);

    // Grace's files are due, so their end shows that the node has looked at Ada's too.
    node.restart_with(KEEP, "keep_deleted = \"1s\"");
    deliver(&node, GRACE, "old");
    delete(&node, GRACE);
    eventually("one expires", || node.log().contains("kept files destroyed").then_some(()));
    node.restart_with("keep_deleted = \"1s\"", "keep_deleted = \"0s\"");

    undelete(&node, ADA);
    assert_eq!(node.inbox_subjects(ADA), ["old"]);
}

/// Ada has 38 of the 64 MiB of the volume `v`.
fn crowded_node(mounts: &Mounts, format: &str) -> Node {
    let node = Node::prepare().with_mail(&format!("{KEEP}\nformat = \"{format}\"")).started();
    node.set_users(mounts.user(ADA, "v/ada") + &mounts.user(GRACE, "v/grace"));
    for number in 0..19 {
        let text = format!("{}\r\n", "x".repeat(1022)).repeat(2048);
        node.save(ADA, "INBOX", &format!("Subject: {number}\r\n\r\n{text}"));
    }
    delete(&node, ADA);
    node
}

#[test]
fn an_account_is_listed_and_returns_on_a_volume_without_room_for_a_copy() {
    for format in ["maildir", "mdbox"] {
        let Some(mounts) = Mounts::of(&["v"]) else { return };
        let node = crowded_node(&mounts, format);
        let listed = || node.roost(&["account", "list", "--deleted", "--json"]).json();
        let kept = &listed()[0];
        assert_eq!((&kept["user"], &kept["volume"]), (&ADA.into(), &mounts.path("v").into()));
        assert!(
            kept["bytes"].as_u64() > Some(38 << 20) && kept["kept_until"].as_str() > kept["deleted"].as_str()
        );

        node.set_users("eve@example.org:{PLAIN}x\n");
        assert!(node.roost(&["volume", "forget", &mounts.path("v")]).fails(65).contains(ADA));
        node.set_users(mounts.user(ADA, "v/ada") + &mounts.user(GRACE, "v/grace"));

        undelete(&node, ADA);
        assert_eq!((node.inbox_count(ADA), listed()), (19, serde_json::json!([])));
        deliver(&node, GRACE, "new");
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn a_copy_into_another_home_without_room_is_refused_before_it_begins() {
    let Some(mounts) = Mounts::of(&["v", "w"]) else { return };
    let node = crowded_node(&mounts, "maildir");
    node.set_users(mounts.user(ADA, "v/other"));
    assert!(node.roost(&["account", "undelete", ADA]).fails(73).contains("has no room"));

    node.set_users(mounts.user(ADA, "w/ada"));
    undelete(&node, ADA);
    assert_eq!(node.inbox_count(ADA), 19);
}

#[test]
fn an_undelete_that_was_killed_is_named_by_the_verdict_and_finished_by_a_repeat() {
    if !is_possible() {
        return;
    }
    for directory in [
        "mail/.roost/restoring",
        "mail/example.org/ada",
        "mail/example.org/ada/.roost",
        "mail/.roost/catalog",
    ] {
        let mut node = Node::prepare().with_mail(KEEP).started();
        fill(&imap(&node));
        let before = view(&imap(&node));
        delete(&node, ADA);

        shell(&node, "mkdir -p mail/.roost/restoring mail/example.org/ada");
        node.take_ownership("mail");
        let traced = Traced::kill_at_sync(&node, &node.path(directory), 1);
        assert_ne!(node.roost(&["account", "undelete", ADA]).code, 0, "{directory}");
        traced.finish(true);
        node.kill();

        node.start_again();
        assert!(node.deliver_to(ADA, "refused").starts_with('4'), "{directory}");
        wait_for_verdict(&node, "waits for the end of its restore");
        undelete(&node, ADA);
        assert_eq!(view(&imap(&node)), before, "{directory}");
        wait_for_verdict(&node, "OK: well");
    }
}

/// On a further volume, the files of a deleted account are kept in its home.
#[test]
fn kept_files_stay_in_a_home_that_a_rename_enters_or_leaves() {
    for (deleted, other_step) in [("grace", ":"), ("ada", ":"), ("grace", "mv grace far && ln -s far grace")]
    {
        let Some(mounts) = Mounts::of(&["v"]) else { return };
        let node = Node::start();
        let user_line = |name: &str| mounts.user(&format!("{name}@example.org"), &format!("v/{name}"));
        let deleted = format!("{deleted}@example.org");
        node.set_users(user_line("ada") + &user_line("grace"));
        deliver(&node, &deleted, "kept");
        delete(&node, &deleted);
        shell(&node, &format!("cd {} && {other_step}", mounts.path("v")));
        let kept = || shell(&node, &format!("grep -rl 'Subject: kept' {}", mounts.path("v")));
        let before = kept();

        deliver(&node, ADA, "live");
        node.set_users(user_line("grace"));
        node.roost(&["account", "rename", ADA, GRACE]).ok();
        node.roost(&["account", "relocate", "-A"]).ok();

        assert_eq!(kept(), before);
        assert_eq!(node.inbox_subjects(GRACE), ["live"]);
        assert!(node.roost(&["account", "list", GRACE]).ok().contains(&mounts.path("v/grace")));
        wait_for_verdict(&node, "OK: well");
    }
}
