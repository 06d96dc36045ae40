//! Finding the backup that a name means: in another spelling, after deletions, and on a machine without a site.

use super::fixture::{TO_DIRECTORY, back_up};
use crate::fixtures::node::{ADA, Node, run};

#[test]
fn extract_takes_any_spelling_of_a_domain() {
    const STORED: &str = "ada@xn--bro-hoa.example";
    let node = Node::prepare().with_sections(TO_DIRECTORY).started();
    node.set_users(format!("{STORED}:{{PLAIN}}x\n"));
    node.save(STORED, "INBOX", "Subject: one\r\n\r\n");
    back_up(&node);

    let [out, config] = ["out", "roost.toml"].map(|name| node.path(name).display().to_string());
    let extract = |user| run(&["backup", "extract", user, "--to", &out, "--config", &config], b"");
    extract("*@büro.example").fails(67);
    assert!(extract("ada@büro.example").ok().contains("1 message"));
}

#[test]
fn the_backup_of_a_deleted_account_is_found_behind_the_names_next_accounts() {
    let node = Node::prepare().with_sections(TO_DIRECTORY).started();
    let delete = || node.roost(&["account", "delete", ADA, "--yes"]).ok();
    node.deliver_to(ADA, "first");
    back_up(&node);
    delete();

    node.deliver_to(ADA, "second");
    delete();
    node.roost(&["restore", "-A", "--deleted"]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["first"]);

    back_up(&node);
    delete();
    node.deliver_to(ADA, "third");
    back_up(&node);
    let restored = node.roost(&["restore", ADA]);
    assert!(format!("{restored:?}").contains("--deleted restores its mail"), "{restored:?}");
}

#[test]
fn a_machine_with_only_the_old_file_is_pointed_to_the_backup() {
    let node =
        Node::prepare().with_sections("[cluster.tls]\nca = 'ca.pem'\ncertificate = 'a.pem'\nkey = 'a.key'\n");
    let checked = run(&["config", "check", node.path("roost.toml").to_str().unwrap()], b"");
    assert!(checked.stderr.contains("roost init --from-backup"), "{checked:?}");
}
