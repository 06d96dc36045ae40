//! Restores into a site that is in use.

use super::*;

#[test]
fn a_live_account_gets_what_it_lacks_and_nothing_that_was_revoked() {
    let node = start("", TO_DIRECTORY);
    fill(&node);
    node.roost_with(&["sieve", "put", ADA, "old", "--activate"], b"keep;").ok();
    for line in
        ["password add ADA phone", "acl set ADA Work user=grace@example.org lr", "hold set ADA --reason=x"]
    {
        command(&node, line).ok();
    }
    back_up(&node);
    let saved_at = now();

    node.roost_with(&["sieve", "put", ADA, "new", "--activate"], b"stop;").ok();
    for line in ["password revoke ADA phone", "hold release ADA", "sieve delete ADA old"] {
        command(&node, line).ok();
    }
    as_ada(&node, &["DELETE Work", "UNSUBSCRIBE Work", "CREATE Moved", "SELECT INBOX", "UID MOVE 3 Moved"]);
    back_up(&node);
    let before = view(&node);
    shell(
        &node,
        "grep -rl 'text of two' mail/*/ada/Maildir/cur mail/*/ada/Maildir/new | xargs sed -i s/text/best/",
    );
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::userdb_quota_rule=*:messages=1\n"));

    let arguments = format!("ADA --at {saved_at}");
    let planned = restore(&node, &format!("{arguments} --dry-run"));
    assert_eq!(restore(&node, &arguments), planned);
    assert_eq!(
        ["messages", "mailboxes", "refilled", "elsewhere"].map(|key| planned[key].clone()),
        [2, 1, 1, 1]
    );
    assert_eq!(restore(&node, &arguments)["messages"], 0);

    let mut after = view(&node);
    assert_eq!(after.remove("Work").unwrap().messages[&1].flags, ["$Work", "\\Seen"]);
    assert_eq!(after, before);
    let work = as_ada(
        &node,
        &[
            "LIST (SUBSCRIBED) \"\" Work RETURN (SPECIAL-USE)",
            "GETMETADATA Work /private/comment",
            "GETACL Work",
        ],
    );
    assert!(work.contains("\\Archive") && work.contains("blue") && !work.contains("grace"), "{work}");
    assert_eq!(command(&node, "sieve list ADA").ok(), "new (active)\nold\n");
    for line in ["password list ADA --json", "hold list --json"] {
        assert_eq!(command(&node, line).json(), serde_json::json!([]));
    }

    for added in [2, 0] {
        assert_eq!(restore(&node, &format!("{arguments} --mailbox inbox --into Old"))["messages"], added);
    }
    assert_eq!(node.count_in("Old/INBOX"), 2);
    command(&node, "restore ADA --mailbox Nothing").fails(68);
    command(&node, "restore ADA --at 2020-01-01").fails(68);
    command(&node, "restore nobody@example.org").fails(67);
    command(&node, "verify ADA").ok();
}

#[test]
fn a_deleted_account_returns_only_by_name_and_not_to_the_next_user() {
    let node = start("", TO_DIRECTORY);
    fill(&node);
    save(&node, GRACE, "former");
    let before = view(&node);
    back_up(&node);
    for user in [ADA, GRACE] {
        node.roost(&["account", "delete", user, "--yes"]).ok();
    }
    save(&node, GRACE, "next");

    command(&node, "restore -A").fails(68);
    for is_whole in [true, false] {
        assert_eq!(restore(&node, "ADA")["whole"], is_whole);
        assert_eq!(view(&node), before);
    }

    assert!(node.roost(&["restore", GRACE]).fails(77).contains("--deleted"));
    assert_eq!(node.inbox_subjects(GRACE), ["next"]);
    node.roost(&["restore", GRACE, "--deleted"]).ok();
    assert_eq!(node.inbox_subjects(GRACE), ["next", "former"]);
    back_up(&node);
}

#[test]
fn a_deleted_script_returns_inactive() {
    let node = start("", TO_DIRECTORY);
    node.roost_with(&["sieve", "put", ADA, "old", "--activate"], b"discard;").ok();
    back_up(&node);
    for line in ["sieve activate ADA", "sieve delete ADA old", "restore ADA"] {
        command(&node, line).ok();
    }
    assert_eq!(command(&node, "sieve list ADA").ok(), "old\n");
}

#[test]
fn a_removed_home_returns_with_its_uids() {
    let node = start("missing_home = \"delete\"", TO_DIRECTORY);
    fill(&node);
    let before = view(&node);
    back_up(&node);
    let lost = save(&node, ADA, "lost");

    shell(&node, "mv mail/example.org/ada removed");
    assert_eq!(restore(&node, "ADA")["whole"], true);
    assert_eq!(view(&node), before);
    assert!(save(&node, ADA, "new") > lost);
    command(&node, "verify ADA").ok();
}

#[test]
fn homes_on_a_volume_that_is_not_mounted_are_not_taken_for_lost() {
    let node = start("", TO_DIRECTORY);
    for user in [ADA, GRACE] {
        save(&node, user, user);
    }
    back_up(&node);

    shell(&node, "mv mail/example.org unmounted");
    assert!(command(&node, "restore -A").fails(75).contains("--accept-loss"));
    assert_eq!(shell(&node, "ls mail"), "");
    restore(&node, "-A --accept-loss");
    assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [[ADA], [GRACE]]);
}

#[test]
fn each_user_gets_only_the_own_copy_of_a_home() {
    let mut node = Node::start();
    for user in [ADA, GRACE] {
        save(&node, user, user);
    }
    node.stop();
    shell(&node, "cp -a mail copy");
    node.start_again();
    command(&node, "expunge -A mailbox INBOX all").ok();

    let copy = node.path("copy").display().to_string();
    command(&node, &format!("restore -A --from {copy}/example.org/ada")).fails(64);
    restore(&node, &format!("-A --from {copy}/{{domain}}/{{local}}"));
    assert_eq!([ADA, GRACE].map(|user| node.inbox_subjects(user)), [[ADA], [GRACE]]);
    assert_eq!(
        restore(&node, &format!("ADA --from {copy}/example.org/ada --into Old"))["added"]["Old/INBOX"],
        1
    );
}
