//! A mail_crypt store with keys for each user and folder, switched with the commands of the manual.

use super::fixture::Installation;
use crate::fixtures::node::{ADA, CliOutput};

const SETTINGS: &str = "mail_plugins = mail_crypt\nprotocol lmtp {\n  mail_plugins = mail_crypt\n}\n\
    mail_attribute_dict = file:%h/attributes\nplugin {\n  mail_crypt_curve = prime256v1\n  mail_crypt_save_version = 2\n}";

#[test]
fn exported_keys_open_the_store_until_it_is_converted() {
    let Some(mut site) = Installation::plain(SETTINGS) else { return };
    assert!(site.deliver(ADA, "sealed").starts_with("250"));
    site.session().request("APPEND Junk {20+}\r\nSubject: other key\r\n");

    let manual = include_str!("../../../../docs/features/encryption.md");
    let recipe = &manual[manual.find("    umask 077").unwrap()..manual.find("Add these files").unwrap()];
    let recipe = recipe.replace("/etc/roost/", "").replace("doveadm", "doveadm -c dovecot.conf");
    CliOutput::from(site.command("sh").args(["-ec", &recipe]).output().unwrap()).ok();

    let exported = std::fs::read_dir(site.node.path("old-keys")).unwrap();
    let exported: String = exported.map(|file| format!(", {:?}", file.unwrap().path())).collect();
    site.import("dovecot.conf");
    site.node.add_sections(&format!(
        "[mail.encryption]\npublic_key = \"site.pub\"\nprivate_keys = [\"site.key\"{exported}]\n"
    ));
    site.rehearse(&[ADA]).ok();
    site.stop_dovecot();
    site.node.start_again();
    assert_eq!(site.node.inbox_subjects(ADA), ["sealed"]);

    site.node.roost(&["convert", "-A", "--to", "maildir"]).ok();
    site.node.restart_with(&exported, "");
    let mut client = site.session();
    for (mailbox, subject) in [("INBOX", "sealed"), ("Junk", "other key")] {
        client.request(&format!("EXAMINE {mailbox}"));
        assert!(client.request("FETCH 1 BODY[]").contains(subject));
    }
}
