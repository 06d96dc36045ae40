//! `roost backup extract`, without a node.

use testkit::process::mail_user;
use testkit::storage::{P256, encryption_keys};

use super::*;
use crate::fixtures::node::{CliOutput, run};
use crate::fixtures::old_server::Dovecot;

pub(super) fn extract(node: &Node, to: &str, more: &[&str]) -> CliOutput {
    let [config, to] = ["roost.toml", to].map(|name| node.path(name).display().to_string());
    run(&[&["--config", &config, "backup", "extract", ADA, "--to", &to], more].concat(), b"")
}

#[test]
fn dovecot_serves_the_extract_of_a_deleted_and_encrypted_account() {
    let mut node = start("format = \"mdbox\"", TO_DIRECTORY);
    node.restart_with("[mail]\n", &format!("[mail]\n{}", encryption_keys(&node.path("key"), P256)));
    fill(&node);
    let before = account(&imap(&node));
    back_up(&node);
    command(&node, "account delete ADA --yes").ok();
    save(&node, GRACE, "other");
    back_up(&node);
    node.kill();
    shell(&node, "rm -r mail state users");

    extract(&node, "extracted", &["--at", "2020-01-01"]).fails(68);
    let location =
        extract(&node, "extracted", &["--json"]).json()["mail_location"].as_str().unwrap().to_owned();
    extract(&node, "extracted", &[]).fails(73);

    shell(&node, &format!("chown -R {} extracted", mail_user().name));
    let settings =
        format!("namespace inbox {{\n  separator = /\n  prefix =\n}}\nmail_location = {location}\n");
    let Some(dovecot) = Dovecot::start_with(&settings) else { return };
    assert_eq!(account(&dovecot.imap()), before);
}

#[test]
fn the_guids_of_an_adopted_store_are_restored_and_extracted() {
    let mut node = start("", TO_DIRECTORY);
    let guid = "1500000000.M1P1.former-host";
    let maildir = "mail/example.org/ada/Maildir";
    node.write(&format!("{maildir}/cur/1700000000.1.mx:2,S"), "Subject: adopted\n\nx\n");
    node.write(
        &format!("{maildir}/dovecot-uidlist"),
        &format!("3 V1700000000 N2\n1 G{guid} :1700000000.1.mx\n"),
    );
    shell(&node, &format!("mkdir {maildir}/new {maildir}/tmp"));
    node.take_ownership("mail/example.org");
    let shown = |node: &Node| command(node, "dump ADA").ok();
    assert!(shown(&node).contains(guid));
    back_up(&node);

    lose_site(&mut node);
    restore(&node, "-A");
    assert!(shown(&node).contains(guid), "{}", shown(&node));

    extract(&node, "extracted", &[]).ok();
    assert!(shell(&node, "find extracted -name dovecot-uidlist -exec cat {} +").contains(guid));
}
