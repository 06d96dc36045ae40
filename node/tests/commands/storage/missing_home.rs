//! Homes that a panel removes while their accounts are open.

use super::deletion::{
    MBOX_ENTRY, deliver, fill_both, listed, start_with_mail_keys, start_with_spool, wait_for_account,
};
use super::shell;
use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair, prepared_pair, start_sites};

pub(super) const DELETE: &str = "missing_home = \"delete\"\n";

/// What a panel does to give the name to a new user.
fn replace_home(node: &Node, name: &str) {
    let create = format!("for part in cur new tmp; do mkdir -p {name}/Maildir/$part; done");
    shell(node, &format!("cd mail/example.org && rm -r {name} && {create}"));
    node.take_ownership(&format!("mail/example.org/{name}"));
}

pub(super) fn can_log_in(node: &Node, password: &str) -> bool {
    node.connect("imap").command(&format!("a LOGIN {ADA} {}", password.trim()), "a ").contains("a OK")
}

#[test]
fn an_account_without_its_home_is_offline_until_it_is_refilled() {
    let Pair { a, b, _pki } = pair([("", ""); 2]);
    fill_both(&a, &b, &[ADA, GRACE]);
    let password = a.roost(&["password", "add", ADA, "phone"]).ok();
    replace_home(&a, "ada");
    assert!(!can_log_in(&a, &password) && !can_log_in(&a, "secret"));
    assert!(a.deliver_to(ADA, "refused").starts_with('4'));

    b.set_users(format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}secret\n"));
    let mut client = b.connect("imap");
    client.request(&format!("a LOGIN {GRACE} secret"), "a OK");
    shell(&b, "rm -r mail/example.org/grace");
    assert!(client.command("b CREATE Work", "b ").contains("b NO"));
    assert!(!b.path("mail/example.org/grace").exists());

    for (site, user) in [(&a, ADA), (&b, GRACE)] {
        site.roost(&["verify", "--repair", user]).ok();
        assert_eq!([a.inbox_subjects(user), b.inbox_subjects(user)], [["old"], ["old"]]);
    }
}

#[test]
fn a_removed_home_can_count_as_a_deletion_whose_mail_the_peer_keeps_for_a_time() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""); 2]);
    a.add_mail_keys(DELETE);
    start_sites([&mut a, &mut b]);
    fill_both(&a, &b, &[ADA]);
    a.roost(&["password", "add", ADA, "phone"]).ok();
    replace_home(&a, "ada");
    a.write("mail/example.org/ada/Maildir/new/1.panel", "Subject: welcome\n\n");

    assert!(can_log_in(&a, "secret"), "{}", a.log());
    assert!(!a.roost(&["password", "list", ADA]).ok().contains("phone"));
    for site in [&b, &a] {
        wait_for_account(site, "ada~removed-", 1);
        eventually("only the new mail", || (site.inbox_subjects(ADA) == ["welcome"]).then_some(()));
    }

    a.restart_with("[listen]", "hold = \"1s\"\n[listen]");
    eventually("the copy expires", || listed(&b, "ada~").is_none().then_some(()));
}

#[test]
fn a_move_an_outage_and_a_hold_are_never_taken_for_a_deletion() {
    let node = start_with_mail_keys(DELETE);
    deliver(&node, ADA, "old");
    deliver(&node, GRACE, "old");
    let survives = |from: &str, to: &str| {
        shell(&node, &format!("mv mail/{from} mail/{to}"));
        assert!(node.deliver_to(ADA, "refused").starts_with('4'), "{from}");
        shell(&node, &format!("mv -T mail/{to} mail/{from}"));
        assert_eq!(node.inbox_subjects(ADA), ["old"]);
    };

    survives("example.org/ada", "example.org/lovelace");
    survives("example.org/ada/.roost", "away");
    survives("example.org", "away");
    node.roost(&["hold", "set", ADA, "--reason", "case"]).ok();
    survives("example.org/ada", "away");
}

#[test]
fn the_alternative_store_of_a_missing_home_is_kept_for_a_time() {
    let keys = "format = \"sdbox\"\nalternative = \"run/old\"\nhold = \"5s\"\n";
    let node = start_with_mail_keys(&format!("{DELETE}{keys}"));
    shell(&node, "mkdir -m 777 run/old");
    deliver(&node, ADA, "old");
    node.roost(&["altmove", ADA, "--before", "2090-01-01"]).ok();
    shell(&node, "mv mail/example.org/ada away");
    assert!(can_log_in(&node, "secret"));

    let is_kept = |node: &Node| !shell(node, "grep -rl 'Subject: old' mail run/old || true").is_empty();
    assert!(is_kept(&node));
    eventually("it expires", || {
        assert!(!node.roost(&["check"]).stdout.contains("aside"));
        (!is_kept(&node)).then_some(())
    });
}

#[test]
fn the_next_user_does_not_adopt_the_spool_of_a_missing_home() {
    let node = start_with_spool(DELETE);
    node.write("run/spool/ada", MBOX_ENTRY);
    assert_eq!(node.inbox_count(ADA), 1);
    shell(&node, "rm -r mail/example.org/ada");
    assert!(!can_log_in(&node, "secret"));

    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(node.inbox_count(ADA), 0);
}

#[test]
fn a_repair_accepts_no_loss_in_an_outage_or_without_a_peer_that_may_send() {
    let Pair { mut a, b, _pki } = pair([("", ""); 2]);
    fill_both(&a, &b, &[ADA, GRACE]);
    shell(&a, "mv mail/example.org away");
    assert_ne!(a.roost(&["verify", "--all", "--repair"]).code, 0);
    assert!(!a.path("mail/example.org").exists());
    a.roost(&["verify", "--repair", GRACE]).ok();

    a.restart_with("peers = ", "direction = \"send\"\npeers = ");
    a.wait_for_peers(true);
    a.roost(&["verify", "--repair", ADA]).fails(75);
    assert!(!a.path("mail/example.org/ada").exists());
}
