//! Stores with unusual names and places, and the data that Dovecot keeps beside them.

use super::fixture::Installation;
use crate::fixtures::node::{ADA, GRACE, eventually};
use crate::user_databases::deliver;

const FILES: &str = include_str!("domain_files.txt");
const LOCATION: &str = "maildir:~/Maildir:CONTROL=@DIR@/vmail/control/%u:INDEX=@DIR@/vmail/index/%u";
const HOME: &str = "vmail/example.org/ada";

fn files(location: &str, settings: &str) -> String {
    FILES.replace(LOCATION, &format!("{location}\n{settings}"))
}

#[test]
fn an_inbox_with_a_directory_of_its_own_is_served_there() {
    for name in ["INBOX", ".INBOX"] {
        let files = files(&format!("maildir:~/Maildir:INBOX=~/Maildir/{name}"), "");
        let Some(site) = Installation::switched(&files, None, &[]) else { return };
        site.node.write(&format!("{HOME}/Maildir/{name}/new/1.mta"), "Subject: direct\n\n");
        site.node.roost(&["verify", ADA]).ok();
        eventually("the MTA's file", || {
            site.node.inbox_subjects(ADA).contains(&"direct".into()).then_some(())
        });

        site.node.roost(&["account", "delete", ADA, "--yes"]).ok();
        assert!(!site.node.path(&format!("{HOME}/Maildir")).exists());
    }
}

#[test]
fn an_inbox_among_plain_directories_is_adopted() {
    for location in
        ["maildir:~/Mail:INBOX=~/Mail/Inbox:LAYOUT=fs", "maildir:~/Maildir:LAYOUT=fs:INBOX=~/Maildir/INBOX"]
    {
        let Some(mut site) = Installation::switched(&files(location, ""), None, &[]) else { return };
        site.node.stop();
        site.node.start_again();
        assert_eq!(site.node.inbox_subjects(ADA), ["plain1", "plain2"]);
    }
}

#[test]
fn an_mdbox_named_maildir_is_adopted_and_converted() {
    let Some(mut site) = Installation::switched(&files("mdbox:~/Maildir", ""), None, &[]) else { return };
    let before = site.node.inbox_subjects(ADA);
    assert!(site.node.path(&format!("{HOME}/mdbox.roost")).exists());

    site.node.roost(&["convert", ADA, "--to", "maildir"]).ok();
    site.node.stop();
    site.node.start_again();
    assert_eq!(site.node.inbox_subjects(ADA), before);
    assert!(!site.node.path(&format!("{HOME}/Maildir/cur")).exists());
    site.node.roost(&["verify", ADA]).ok();
}

#[test]
fn escaped_names_and_metadata_are_kept() {
    let settings = "mail_plugins = listescape quota\nprotocol lmtp {\n  mail_plugins = listescape sieve\n}\n\
        protocol lda {\n  mail_plugins = listescape\n}\nplugin {\n  quota = maildir\n  quota_rule = *:messages=1\n}\n\
        imap_metadata = yes\nmail_attribute_dict = file:%h/attributes\n\
        namespace inbox {\n  separator = /\n  mailbox INBOX {\n    auto = subscribe\n  }\n}";
    let Some(mut site) = Installation::start(&files("maildir:~/Maildir", settings), None) else { return };
    let mut client = site.session();
    for command in [
        "CREATE example.com/v1.2",
        "SUBSCRIBE example.com/v1.2",
        "APPEND example.com/v1.2 {6+}\r\na: b\r\n",
        "SETMETADATA example.com/v1.2 (/private/comment {4+}\r\na\r\nb /shared/comment \"ours\")",
        "SETMETADATA \"\" (/private/vendor/webmail/theme \"dark\")",
        "LOGOUT",
    ] {
        client.request(command);
    }
    site.import("dovecot.conf");
    site.rehearse(&[ADA]).ok();
    site.switch(&[]);

    let mut client = site.session();
    for (command, wanted) in [
        ("LSUB \"\" *", "example.com/v1.2"),
        ("LSUB \"\" *", "INBOX"),
        ("STATUS example.com/v1.2 (MESSAGES)", "MESSAGES 1"),
        ("GETMETADATA example.com/v1.2 /private/comment", "a\r\nb"),
        ("GETMETADATA example.com/v1.2 /shared/comment", "ours"),
        ("GETMETADATA \"\" /private/vendor/webmail/theme", "dark"),
    ] {
        let reply = client.request(command);
        assert!(reply.contains(wanted), "{command}: {reply}");
    }

    // Quota was loaded only for clients.
    assert_eq!(deliver(&site.node, ADA, "over the limit"), 250);
    assert!(client.try_request("APPEND INBOX {6+}\r\na: b\r\n").unwrap_err().contains("OVERQUOTA"));

    client.request("RENAME example.com/v1.2 example.net");
    site.node.stop();
    assert!(site.node.path(&format!(r"{HOME}/Maildir/.example\2enet/cur")).exists());
    assert!(site.node.read(&format!("{HOME}/Maildir/subscriptions")).contains(r"example\2e"));
}

#[test]
fn a_rehearsal_names_an_acl_that_restricts_the_owner() {
    let Some(site) = Installation::start(include_str!("doveadm.txt"), None) else { return };
    site.deliver(ADA, "one");
    site.node.write(&format!("{HOME}/Maildir/dovecot-acl"), &format!("owner lr\nuser={GRACE} lr\n"));

    site.import("dovecot.conf");
    let rehearsed = site.rehearse(&[ADA]);
    assert!(rehearsed.code == 1 && rehearsed.stdout.contains("restricts the owner"), "{rehearsed:?}");
}
