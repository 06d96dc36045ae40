//! The rules that select users by a pattern, after a rename.

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::pair::{Pair, pair};

const BYRON: &str = "byron@example.com";
const LOVELACE: &str = "lovelace@example.net";

fn set_users(sites: [&Node; 2], users: &[&str]) {
    for site in sites {
        site.set_users(users.iter().map(|user| format!("{user}:{{PLAIN}}secret\n")).collect::<String>());
    }
}

fn deliver(site: &Node, user: &str, queue_id: &str) {
    eventually("the message is taken", || site.deliver_to(user, queue_id).starts_with("250 ").then_some(()));
}

fn await_count(site: &Node, user: &str, count: usize) {
    eventually("the site has the mail", || {
        let found = site.roost(&["search", user, "mailbox", "INBOX", "all"]);
        (found.stdout.lines().count() == count).then_some(())
    });
}

#[test]
fn replication_and_its_mode_last_through_renames_at_both_sites_and_end_with_the_account() {
    let shared = "users = ['*@example.org']\n";
    let required = format!("{shared}[[replication.accounts]]\nusers = ['ada@*']\nmode = 'semi-require'\n");
    let Pair { mut a, mut b, _pki } = pair([("", &required), ("", shared)]);
    deliver(&a, ADA, "first");

    a.roost(&["account", "rename", ADA, BYRON]).ok();
    set_users([&a, &b], &[BYRON]);
    deliver(&b, BYRON, "second");
    await_count(&a, BYRON, 2);

    b.roost(&["account", "rename", BYRON, LOVELACE]).ok();
    set_users([&a, &b], &[LOVELACE, BYRON]);
    deliver(&a, LOVELACE, "third");
    await_count(&b, LOVELACE, 3);

    b.stop();
    a.stop();
    a.start_again();
    deliver(&a, BYRON, "for the next user of the name");
    assert!(a.deliver_to(LOVELACE, "fourth").starts_with("451 "));

    b.start_again();
    deliver(&a, LOVELACE, "fourth");
    assert_eq!([LOVELACE, BYRON].map(|user| b.inbox_count(user)), [4, 0]);

    a.roost(&["account", "delete", LOVELACE, "--yes"]).ok();
    b.stop();
    deliver(&a, LOVELACE, "for a new account, which no rule selects");
}

#[test]
fn a_site_that_never_saw_a_renamed_user_asks_to_free_the_home_for_the_next_one() {
    let Pair { a, mut b, _pki } = pair([("", ""); 2]);
    deliver(&a, ADA, "first");
    await_count(&b, ADA, 1);
    b.stop();

    a.roost(&["account", "rename", ADA, BYRON]).ok();
    set_users([&a, &b], &[BYRON]);
    deliver(&a, BYRON, "second");
    a.roost(&["account", "relocate", "-A"]).ok();
    set_users([&a, &b], &[ADA]);
    deliver(&a, ADA, "for the next user");

    b.start_again();
    let advice = "roost account relocate -A";
    eventually(advice, || b.roost(&["check"]).stdout.contains(advice).then_some(()));
    b.roost(&["account", "relocate", "-A"]).ok();
    a.roost(&["replication", "retry", ADA]);
    await_count(&b, ADA, 1);
}

#[test]
fn a_standby_gets_the_mail_of_a_renamed_domain_and_of_an_account_that_is_renamed_into_it() {
    let shared = "users = ['*@example.org']\n";
    let Pair { a, b, _pki } = pair([("", shared), ("standby = true\n", shared)]);
    set_users([&a, &b], &[ADA, LOVELACE]);
    deliver(&a, ADA, "first");
    deliver(&a, LOVELACE, "local so far");
    await_count(&b, ADA, 1);

    a.roost(&["domain", "rename", "example.org", "example.com"]).ok();
    let joined = a.roost(&["account", "rename", LOVELACE, GRACE]);
    assert!(joined.stderr.contains("gains replication with site b"), "{}", joined.stderr);
    set_users([&a, &b], &["ada@example.com", GRACE]);

    deliver(&a, "ada@example.com", "second");
    await_count(&b, "ada@example.com", 2);
    await_count(&b, GRACE, 1);
}

#[test]
fn a_rename_is_refused_if_it_ends_a_guarantee_and_names_what_stays_behind() {
    let node = Node::prepare().with_sections(
        "[[retention]]\nusers = ['*', '!*@example.net']\nkeep = '1y'\n\
         [acl]\npublic = ['ada@example.org']\n[sieve]\nbefore = ['sieve/%d.sieve']\n",
    );
    node.write("sieve/example.org.sieve", "keep;");
    let node = node.started();
    deliver(&node, ADA, "first");

    let refused = node.roost(&["domain", "rename", "example.org", "example.net", "--dry-run"]).fails(65);
    assert!(refused.contains("would lose a longer retention period"), "{refused}");
    node.roost(&["account", "rename", ADA, LOVELACE]).fails(65);

    let warnings = node.roost(&["account", "rename", ADA, BYRON, "--dry-run"]).stderr;
    assert!(warnings.contains("acl.public") && warnings.contains("sieve/example.com.sieve"), "{warnings}");
}

#[test]
fn a_script_files_into_the_mailbox_of_a_renamed_user_and_not_into_that_of_the_next_one() {
    let node = Node::start();
    let share = |user| {
        node.roost(&["mailbox", "create", user, "Team"]).ok();
        node.roost(&["acl", "set", user, "Team", &format!("user={ADA}"), "lookup", "post"]).ok();
    };
    let save_script = |version: u8| {
        let script = format!("require \"fileinto\"; fileinto \"shared/{GRACE}/Team\"; # {version}\n");
        node.roost_with(&["sieve", "put", ADA, "team"], script.as_bytes()).ok();
        node.roost(&["sieve", "activate", ADA, "team"]).ok();
    };
    let in_team = |user| node.roost(&["search", user, "mailbox", "Team", "all"]).ok().lines().count();
    share(GRACE);
    save_script(1);

    node.roost(&["account", "rename", GRACE, BYRON]).ok();
    assert!(node.deliver_to(ADA, "first").starts_with("451 "));
    set_users([&node; 2], &[ADA, BYRON]);
    deliver(&node, ADA, "first");

    node.roost(&["account", "rename", BYRON, LOVELACE]).ok();
    set_users([&node; 2], &[ADA, LOVELACE]);
    save_script(2);
    deliver(&node, ADA, "second");
    assert_eq!(in_team(LOVELACE), 2);

    set_users([&node; 2], &[ADA, LOVELACE, GRACE]);
    eventually("the name has a user", || node.deliver_to(GRACE, "hello").starts_with("250 ").then_some(()));
    share(GRACE);
    save_script(3);
    deliver(&node, ADA, "for the next user");

    node.roost(&["account", "rename", GRACE, "hopper@example.org"]).ok();
    set_users([&node; 2], &[ADA, LOVELACE, "hopper@example.org", GRACE]);
    deliver(&node, GRACE, "hello again");
    share(GRACE);
    deliver(&node, ADA, "for the same user");
    assert_eq!([LOVELACE, "hopper@example.org", GRACE].map(in_team), [2, 2, 0]);
    assert_eq!(node.inbox_count(ADA), 0);
}

#[test]
fn a_peer_merges_the_early_account_of_a_new_name_only_once_its_own_users_have_changed() {
    let shared = "users = ['*@example.org']\n";
    let Pair { a, b, _pki } = pair([("", shared), ("", shared)]);
    deliver(&a, ADA, "first");
    await_count(&b, ADA, 1);

    set_users([&a, &b], &[ADA, LOVELACE]);
    deliver(&b, LOVELACE, "early");
    a.set_users(format!("{LOVELACE}:{{PLAIN}}secret\n"));
    let renamed = a.roost(&["account", "rename", ADA, LOVELACE, "--json"]).json();
    assert_eq!(renamed["pending_sites"][0], "b");
    assert_eq!(b.inbox_subjects(LOVELACE), ["early"]);

    set_users([&a, &b], &[LOVELACE]);
    for site in [&a, &b] {
        await_count(site, LOVELACE, 2);
    }
}

#[test]
fn a_standby_merges_the_account_that_an_early_login_has_made_for_a_name_outside_the_pattern() {
    let shared = "users = ['*@example.org']\n";
    let Pair { a, b, _pki } = pair([("", shared), ("standby = true\nstandby_imap = true\n", shared)]);
    set_users([&a, &b], &[ADA]);
    deliver(&a, ADA, "first");
    await_count(&b, ADA, 1);

    set_users([&a, &b], &[LOVELACE]);
    b.connect("imap").command(&format!("a LOGIN {LOVELACE} secret"), "a OK");
    a.roost(&["account", "rename", ADA, LOVELACE]).ok();

    await_count(&b, LOVELACE, 1);
    b.roost(&["account", "relocate", "-A"]).ok();
    assert_eq!(b.roost(&["account", "list", "--json"]).json().as_array().unwrap().len(), 1);
}

#[test]
fn another_persons_new_account_at_the_peer_is_kept_apart_from_a_renamed_one() {
    let shared = "users = ['ada@*']\n";
    let Pair { a, b, _pki } = pair([("", shared), ("", shared)]);
    deliver(&a, ADA, "for Ada");
    await_count(&b, ADA, 1);
    deliver(&b, GRACE, "for Grace");

    a.roost(&["account", "rename", ADA, GRACE]).ok();
    set_users([&a, &b], &[GRACE]);
    let kept = eventually("site b keeps the account", || {
        let listed = b.roost(&["account", "list"]).ok();
        listed.split_whitespace().find(|word| word.contains("~kept-")).map(str::to_owned)
    });

    assert_eq!(b.inbox_subjects(&kept), ["for Grace"]);
    assert_eq!([&a, &b].map(|site| site.inbox_subjects(GRACE)), [["for Ada"]; 2]);
}
