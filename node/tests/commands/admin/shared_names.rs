//! Commands follow the names of public and shared mailboxes, with the rights of the user whom they name.

use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, eventually};
use crate::fixtures::old_server::Session;

const OFFICE: &str = "office@public.invalid";
const PUBLIC: &str = "[[acl.namespace]]\nname = \"office\"\nprefix = \"Public\"\n";
const PLANS: &str = "shared/grace@example.org/Plans";

fn command(node: &Node, line: &str) -> CliOutput {
    let line =
        line.replace("ADA", ADA).replace("GRACE", GRACE).replace("OFFICE", OFFICE).replace("PLANS", PLANS);
    node.roost(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_public_folder_is_managed_under_its_public_name() {
    let node = Node::prepare().with_sections(PUBLIC).started();
    command(&node, "mailbox create OFFICE News").ok();
    assert!(command(&node, "mailbox create -u ADA Public/News/Sales").fails(77).contains(OFFICE));

    command(&node, "doveadm acl set -u GRACE Public/News user=ADA lookup read insert create").ok();
    assert!(command(&node, "acl get GRACE Public/News").ok().contains(ADA));
    command(&node, "doveadm mailbox create -u ADA Public/News/Sales").ok();
    node.save(ADA, "Public/News", "Subject: public\r\n\r\n");

    assert_eq!(command(&node, "mailbox list ADA").ok(), "INBOX\n");
    assert_eq!(command(&node, "mailbox list ADA Public/*").ok(), "Public/News\nPublic/News/Sales\n");
    assert!(command(&node, "doveadm mailbox status -u ADA messages Public/News").ok().contains("messages=1"));
    assert!(command(&node, "fetch ADA hdr.subject mailbox Public/News").ok().contains("public"));

    let listed = Session::login(&node.imap()).request("LIST \"\" *");
    assert!(listed.contains("Public/News/Sales"), "{listed}");
}

#[test]
fn a_command_does_to_a_shared_mailbox_only_what_its_user_may() {
    let node = Node::start();
    command(&node, "mailbox create GRACE Plans").ok();
    node.save(GRACE, "Plans", "Subject: plan\r\n\r\n");
    let fetch = "fetch ADA hdr.subject mailbox PLANS";
    command(&node, fetch).fails(77);

    command(&node, "acl set GRACE Plans user=ADA lookup read").ok();
    assert!(command(&node, fetch).ok().contains("plan"));
    for refused in
        ["expunge ADA mailbox PLANS all", "mailbox delete ADA PLANS", "acl set ADA PLANS user=ADA all"]
    {
        command(&node, refused).fails(77);
    }

    command(&node, "acl add GRACE Plans user=ADA write-deleted expunge").ok();
    command(&node, "expunge ADA mailbox PLANS all").ok();
    assert_eq!(command(&node, "search GRACE mailbox Plans all").ok(), "");
}

/// Grace has a Maildir of another server, whose folder `News` Ada may read.
fn start_with_shared_maildir() -> Node {
    let mut node = Node::start();
    node.stop();

    let root = "mail/example.org/grace/Maildir";
    for directory in ["cur", "new", "tmp", ".News/cur", ".News/new", ".News/tmp"] {
        std::fs::create_dir_all(node.path(&format!("{root}/{directory}"))).unwrap();
    }
    node.write(&format!("{root}/.News/dovecot-acl"), &format!("user={ADA} lr\n"));
    node.take_ownership("mail");
    node.started()
}

#[test]
fn an_edit_of_an_acl_file_revokes_once_and_grants_nothing() {
    let file = "mail/example.org/grace/Maildir/.News/dovecot-acl";
    let select = format!("SELECT shared/{GRACE}/News");
    for edit in [String::new(), format!("user={ADA} l\n"), format!("user={ADA} lr\n-user={ADA} r\n")] {
        let node = start_with_shared_maildir();
        assert!(command(&node, "acl get GRACE News").ok().contains(ADA));
        command(&node, "verify GRACE").ok();
        let mut ada = Session::login(&node.imap());
        ada.request(&select);

        eventually("the edit is later than the adoption", || {
            node.write(file, &format!("{edit}user=alan@example.org lr\n"));
            ada.try_request(&select).err()
        });
        assert!(!command(&node, "acl get GRACE News").ok().contains("alan"));
        assert!(command(&node, "verify GRACE").stdout.contains("dovecot-acl was edited"));

        command(&node, "acl set GRACE News user=eve@example.org lookup").ok();
        command(&node, "verify GRACE");
        command(&node, "search GRACE mailbox News all").ok();
        assert!(command(&node, "acl get GRACE News").ok().contains("eve"));
    }
}

#[test]
fn a_share_is_listed_before_its_owner_has_logged_in() {
    let node = start_with_shared_maildir();

    eventually("the share is listed", || {
        Session::login(&node.imap()).request("LIST \"\" *").contains("grace@example.org/News").then_some(())
    });
}
