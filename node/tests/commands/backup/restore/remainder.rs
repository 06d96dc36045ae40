//! A restore that does not bring back everything says where the rest is.

use super::*;
use crate::fixtures::old_server::between;

fn fill_projects(node: &Node) {
    for mailbox in ["Projects", "Projects/Bridge"] {
        node.roost(&["mailbox", "create", ADA, mailbox]).ok();
        node.save(ADA, mailbox, &format!("Subject: {mailbox}\r\n\r\n"));
    }
    back_up(node);
    as_ada(node, &["DELETE Projects/Bridge", "DELETE Projects"]);
}

#[test]
fn the_subfolders_that_were_not_restored_are_named() {
    let node = start("", TO_DIRECTORY);
    fill_projects(&node);

    let output = command(&node, "restore ADA --mailbox Projects").ok();
    assert!(output.contains("not restored: Projects/Bridge"), "{output}");

    restore(&node, &format!("ADA --mailbox {}", between(&output, "--mailbox '", "'")));
    assert_eq!(["Projects", "Projects/Bridge"].map(|mailbox| node.count_in(mailbox)), [1, 1]);
}

#[test]
fn the_newest_backup_that_has_a_folder_is_named() {
    let node = start("", TO_DIRECTORY);
    fill_projects(&node);
    back_up(&node);

    let refusal = command(&node, "restore ADA --mailbox Projects").fails(68);
    restore(&node, &format!("ADA --mailbox Projects --at {}", between(&refusal, "use --at ", "\n")));
    assert_eq!(node.count_in("Projects"), 1);
}

#[test]
fn a_copy_of_a_home_is_read_from_the_store_that_has_the_mail() {
    let node = start("", "");
    save(&node, ADA, "one");
    command(&node, &format!("release ADA --to mdbox {}", node.path("run/copy/mdbox").display())).ok();
    shell(&node, "cd run/copy && mkdir -p Maildir/cur Maildir/new Maildir/tmp");
    command(&node, "expunge ADA mailbox INBOX all").ok();

    restore(&node, &format!("ADA --from {}", node.path("run/copy").display()));
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
}
