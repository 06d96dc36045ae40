//! Maildir files that vanish cost neither the other site's copies nor new mail.

use super::*;
use crate::fixtures::node::eventually;
use crate::fixtures::pair::{Pair, pair, prepared_pair, start_sites};

fn append(node: &Node, subject: &str, count: usize) {
    let mut client = Session::login(&imap(node));
    for number in 0..count {
        let text = format!("Subject: {subject}\r\n\r\n{subject} {number}\r\n");
        client.append("INBOX", "", "02-Jan-2026 03:04:05 +0000", &text);
    }
}

fn remove_files(node: &Node, subject: &str) {
    shell(node, &format!("grep -rl 'Subject: {subject}' {HOME}/Maildir | xargs rm"));
}

fn scan(node: &Node) {
    Session::login(&imap(node)).request("SELECT INBOX");
}

fn wait_for_readable(node: &Node, count: usize) {
    eventually(&format!("{count} messages are readable"), || {
        let fetched = node.roost(&["fetch", ADA, "text", "all"]);
        (fetched.code == 0 && fetched.stdout.matches("Subject: ").count() == count).then_some(())
    });
}

/// Restores site a from a backup that skipped three files. `later` messages arrive after the backup.
fn check_incomplete_backup(later: usize, after_copy: &str) {
    let Pair { a, b, .. } = &mut pair([("", ""); 2]);
    append(a, "skipped", 3);
    append(a, "copied", 1);
    wait_for_readable(b, 4);
    a.stop();
    shell(a, "mkdir backup && cp -a mail state backup");

    a.start_again();
    append(a, "later", later);
    wait_for_readable(b, 4 + later);
    a.stop();
    shell(a, &format!("rm -r mail state && cp -a backup/* . && {after_copy}"));
    remove_files(a, "skipped");

    a.start_again();
    a.claim();
    a.wait_for_peers(true);
    scan(a);
    assert!(a.count_in("INBOX") >= 4, "{}", a.log());
    wait_for_readable(a, 4 + later);
    assert_eq!(b.count_in("INBOX"), 4 + later);
    a.roost(&["verify", ADA]).ok();

    // Once the restore is complete, other programs can remove mail again.
    a.stop();
    remove_files(a, "copied");
    a.start_again();
    scan(a);
    wait_for_readable(a, 3 + later);
}

#[test]
fn files_that_an_outdated_backup_lacks_are_fetched_from_the_peer() {
    check_incomplete_backup(2, "find mail -type d -exec touch {} +");
}

#[test]
fn files_that_a_backup_with_the_whole_journal_lacks_are_fetched_from_the_peer() {
    check_incomplete_backup(0, "true");
}

#[test]
fn a_peer_retains_only_the_mail_that_was_expunged_for_a_vanished_file() {
    let standby = [("", "mode = \"standby\"\n"), ("standby = true\n", "")];
    for (settings, format) in [([("", ""); 2], "mdbox"), (standby, "maildir")] {
        let Pair { a, b, .. } = &mut prepared_pair(settings);
        b.edit_config("mdbox", format);
        start_sites([a, b]);
        append(a, "vanishing", 7);
        append(a, "unwanted", 1);
        wait_for_readable(b, 8);

        a.roost(&["expunge", ADA, "subject", "unwanted"]).ok();
        a.stop();
        remove_files(a, "vanishing");
        a.start_again();
        scan(a);
        wait_for_readable(a, 0);
        wait_for_readable(b, 0);
        b.restart_adding("");

        a.roost(&["undelete", ADA, "all"]).fails(68);
        assert_eq!(b.roost(&["undelete", ADA, "all"]).ok(), "7 are back\n");
        wait_for_readable(b, 7);
        assert!(!b.roost(&["fetch", ADA, "flags", "all"]).ok().contains("Vanished"));
        wait_for_readable(a, 7);
    }
}

#[test]
fn a_standby_fetches_a_vanished_file_from_the_primary() {
    let Pair { a, b, .. } = &mut pair([("standby = true\n", ""), ("", "")]);
    append(b, "vanishing", 2);
    wait_for_readable(a, 2);

    a.stop();
    remove_files(a, "vanishing");
    a.start_again();
    a.roost(&["quota", "recalc", ADA]).ok();
    assert_eq!(a.count_in("INBOX"), 2);
    wait_for_readable(a, 2);
}

#[test]
fn messages_without_files_use_no_quota() {
    let mut node = Node::prepare().with_sections("[quota]\nmessages = 112\n").started();
    append(&node, "old", 110);
    append(&node, "recent", 2);
    assert!(node.deliver_to(ADA, "refused").starts_with("552 "));

    node.stop();
    remove_files(&node, "old");
    node.start_again();
    let reply = node.deliver_to(ADA, "accepted");
    assert!(reply.starts_with("250 "), "{reply}");
    assert_eq!(node.roost(&["quota", "get", ADA, "--json"]).json()["messages"]["used"], 3);
    assert_eq!(node.count_in("INBOX"), 113);
}

#[test]
fn the_peer_resends_the_files_of_a_small_account_or_of_one_folder_that_have_all_vanished() {
    for others in [0, 40] {
        let Pair { a, b, .. } = &mut pair([("", ""); 2]);
        append(a, "other", others);
        a.roost(&["mailbox", "create", "-u", ADA, "Kept"]).ok();
        if others > 0 {
            a.roost(&["move", ADA, "Kept", "all"]).ok();
        }
        append(a, "vanishing", 21);
        wait_for_readable(b, 21 + others);

        a.stop();
        remove_files(a, "vanishing");
        a.start_again();
        scan(a);
        assert_eq!(a.count_in("INBOX"), 21);
        wait_for_readable(a, 21 + others);
        assert_eq!(b.count_in("INBOX"), 21);
    }
}
