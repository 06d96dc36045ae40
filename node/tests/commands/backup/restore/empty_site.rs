//! Restores into a single node that has lost everything.

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, bucket_keys, encryption_keys};

use super::*;
use crate::backup::fixture::to_bucket;

fn settings(node: &Node) -> Vec<String> {
    let lines = ["password list ADA", "hold list", "sieve list ADA", "acl get ADA Work", "account list"];
    let mut all: Vec<_> = lines.map(|line| command(node, line).ok()).into();
    all.push(as_ada(node, &["LSUB \"\" *", "LIST \"\" *", "GETMETADATA Work /private/comment"]));
    all.push(node.connect("pop3").request(&format!("USER {ADA}\r\nPASS secret\r\nUIDL"), "\r\n.\r\n"));
    all
}

/// Uses a new UID, mod-sequence and UIDVALIDITY, and returns them.
fn use_numbers(node: &Node) -> [u64; 3] {
    let uid = save(node, ADA, "later");
    let status =
        as_ada(node, &["CREATE Later", "STATUS INBOX (HIGHESTMODSEQ)", "STATUS Later (UIDVALIDITY)"]);
    let number = |name| crate::fixtures::old_server::between(&status, name, ")").parse().unwrap();
    [uid, number("(HIGHESTMODSEQ "), number("(UIDVALIDITY ")]
}

/// The state is put back, and then the first body fails.
fn interrupt(node: &mut Node, restore: &str) {
    shell(node, "chmod -R a-w mail/.roost/spool");
    assert_ne!(command(node, restore).code, 0);
    node.kill();
    shell(node, "chmod -R u+w mail/.roost/spool");
    node.start_again();
}

#[test]
fn everything_returns_in_any_format_and_no_number_is_used_again() {
    let mut node = start("", TO_DIRECTORY);
    node.restart_with("%v.%u", "%f");
    command(&node, "hold set ADA --reason=x").ok();
    fill(&node);
    save(&node, GRACE, "renamed");
    node.roost_with(&["sieve", "put", ADA, "rules", "--activate"], b"keep;").ok();
    for line in [
        "password add ADA phone",
        "acl set ADA Work user=grace@example.org lr",
        "acl set grace@example.org INBOX user=ADA lr",
        "account rename grace@example.org hopper@example.org",
    ] {
        command(&node, line).ok();
    }
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::\nhopper@example.org:{{PLAIN}}x::::::\n"));
    eventually("the user has the new name", || {
        (command(&node, "auth test hopper@example.org x").code == 0).then_some(())
    });
    let before = (view(&node), settings(&node));
    back_up(&node);

    let mut used = use_numbers(&node);
    let encrypted = encryption_keys(&node.path("key"), P256) + "format = \"mdbox\"\n";
    for keys in ["", &encrypted] {
        node.edit_config("[mail]\n", &format!("[mail]\n{keys}"));
        lose_site(&mut node);
        assert_eq!(restore(&node, "-A --dry-run")["messages"], 4);
        assert_eq!(shell(&node, "ls mail"), "");

        assert_eq!(restore(&node, "-A")["whole"], true);
        node.kill();
        node.start_again();
        assert_eq!((view(&node), settings(&node)), before);
        assert_eq!(node.inbox_subjects("hopper@example.org"), ["renamed"]);
        command(&node, "verify -A").ok();

        let next = use_numbers(&node);
        assert!(next.iter().zip(used).all(|(next, used)| *next > used), "{next:?} after {used:?}");
        used = next;
    }

    command(&node, "undelete ADA subject one").ok();
    assert_eq!(node.inbox_subjects(ADA), ["two", "three", "later", "one"]);
    back_up(&node);
}

#[test]
fn a_saved_special_use_is_not_shared_with_a_mailbox_of_the_new_site() {
    let mut node = start("", TO_DIRECTORY);
    as_ada(&node, &["CREATE Gesendet (USE (\\Sent))", "CREATE Trash (USE (\\Trash))"]);
    back_up(&node);

    for name in ["Sent", "Trash", "Junk"] {
        let purpose = name.to_lowercase();
        node.add_sections(&format!(
            "[[mail.mailbox]]\nname = '{name}'\nspecial_use = '{purpose}'\ncreate = true\n"
        ));
    }
    lose_site(&mut node);
    restore(&node, "-A");
    node.kill();
    node.start_again();

    let listed = as_ada(&node, &["LIST (SPECIAL-USE) \"\" *"]);
    for (purpose, name) in [("\\Sent", "Gesendet"), ("\\Trash", "Trash"), ("\\Junk", "Junk")] {
        let lines: Vec<_> = listed.lines().filter(|line| line.contains(purpose)).collect();
        assert!(matches!(lines[..], [line] if line.ends_with(&format!("\"{name}\""))), "{listed}");
    }
}

#[test]
fn an_interrupted_restore_defers_its_accounts_until_it_is_repeated() {
    let mut node = start("", TO_DIRECTORY);
    fill(&node);
    save(&node, GRACE, "departed");
    let before = view(&node);
    back_up(&node);
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::\n"));
    lose_site(&mut node);

    interrupt(&mut node, "restore -A");
    assert!(
        Session::try_login(&imap(&node), ADA, "secret").is_err_and(|reply| reply.contains("UNAVAILABLE"))
    );
    assert!(node.deliver_to(ADA, "early").starts_with('4'));

    restore(&node, "-A");
    assert_eq!(view(&node), before);
    assert_eq!(node.inbox_subjects(GRACE), ["departed"]);
}

#[test]
fn an_older_backup_revives_no_access_and_can_be_resumed_with_a_newer_one() {
    let mut node = start("", TO_DIRECTORY);
    fill(&node);
    for line in ["password add ADA phone", "acl set ADA Work user=grace@example.org lr"] {
        command(&node, line).ok();
    }
    back_up(&node);
    let saved_at = now();

    for line in
        ["password revoke ADA phone", "acl set ADA Work user=grace@example.org l", "hold set ADA --reason=x"]
    {
        command(&node, line).ok();
    }
    save(&node, ADA, "later");
    back_up(&node);
    let access = |node: &Node| {
        ["password list ADA", "hold list", "acl get ADA Work"].map(|line| command(node, line).ok())
    };
    let before = access(&node);

    lose_site(&mut node);
    interrupt(&mut node, &format!("restore -A --at {saved_at}"));
    restore(&node, "-A");
    assert_eq!(access(&node), before);
    assert_eq!(node.inbox_subjects(ADA), ["two", "three", "later"]);
}

#[test]
fn mail_that_arrived_before_the_restore_stays() {
    let mut node = start("", TO_DIRECTORY);
    fill(&node);
    command(&node, "hold set ADA --reason=x").ok();
    save(&node, GRACE, "deleted");
    node.roost(&["account", "delete", GRACE, "--yes"]).ok();
    save(&node, GRACE, "saved");
    let before = view(&node);
    back_up(&node);

    lose_site(&mut node);
    for user in [ADA, GRACE] {
        save(&node, user, "early");
    }
    as_ada(&node, &["CREATE First", "DELETE First", "CREATE Work", "SELECT INBOX", "COPY 1 Work"]);
    restore(&node, "-A");

    let mut after = view(&node);
    for name in ["INBOX", "Work"] {
        assert!(after.get_mut(name).unwrap().messages.pop_last().unwrap().1.text.contains("early"));
    }
    assert_eq!(after, before);
    assert!(command(&node, "hold list").ok().contains(ADA));
    assert_eq!(node.inbox_subjects(GRACE), ["saved"]);
    eventually("the early mail is in a kept account", || {
        command(&node, "fetch -u grace~kept* hdr.subject all").stdout.contains("early").then_some(())
    });
    command(&node, "verify -A").ok();
}

#[test]
fn a_renamed_user_does_not_get_the_early_mail_of_the_next_user_of_the_name() {
    let mut node = start("", TO_DIRECTORY);
    save(&node, ADA, "renamed");
    node.roost(&["account", "rename", ADA, GRACE]).ok();
    save(&node, ADA, "next");
    back_up(&node);

    lose_site(&mut node);
    save(&node, ADA, "early");
    for _ in 0..2 {
        restore(&node, "-A");
        assert_eq!([GRACE, ADA].map(|user| node.inbox_subjects(user)), [["renamed"], ["next"]]);
    }
    eventually("the early mail is in a kept account", || {
        command(&node, "fetch -u *~kept* hdr.subject all").stdout.contains("early").then_some(())
    });
}

#[test]
fn objects_of_the_lost_site_add_the_mail_that_came_after_the_backup() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let keys = bucket_keys(([127, 0, 0, 1], server.port).into()) + "format = \"objects\"";
    let mut node = start(&keys, &to_bucket(server.port));
    fill(&node);
    let before = view(&node);
    back_up(&node);
    save(&node, ADA, "later");

    lose_site(&mut node);
    restore(&node, "-A");
    let mut after = view(&node);
    assert!(after.get_mut("INBOX").unwrap().messages.pop_last().unwrap().1.text.contains("later"));
    assert_eq!(after, before);
    command(&node, "verify ADA").ok();
}
