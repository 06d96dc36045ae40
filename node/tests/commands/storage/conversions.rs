//! `roost convert` beside mail that has just been removed.

use testkit::storage::{P256, encryption_keys};

use super::deletion::{deliver, start_with_mail_keys};
use crate::fixtures::node::ADA;

#[test]
fn a_mass_removal_that_a_conversion_interrupts_can_be_undone_from_its_first_message() {
    for (from, to) in [("mdbox", "sdbox"), ("maildir", "mdbox"), ("sdbox", "maildir"), ("mdbox", "maildir")] {
        let node = start_with_mail_keys(&format!("format = \"{from}\""));
        for number in 0..30 {
            deliver(&node, ADA, &number.to_string());
        }

        node.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", "1:3"]).ok();
        node.roost(&["convert", ADA, "--to", to]).ok();
        node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();

        node.roost(&["undo", ADA, "--since", "1h", "--include-operator"]).ok();
        assert_eq!(node.inbox_subjects(ADA).len(), 30, "from {from} to {to}");
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn a_cache_of_dovecot_in_a_deleted_folder_does_not_stop_the_encryption() {
    let mut node = start_with_mail_keys("location = \"maildir:~\"\ncreate_at_location = true");
    deliver(&node, ADA, "old");
    node.roost(&["mailbox", "create", ADA, "Work"]).ok();
    node.write("mail/example.org/ada/.Work/dovecot.index.cache", "Subject: in clear");
    node.roost(&["mailbox", "delete", ADA, "Work"]).ok();

    let keys = encryption_keys(&node.path("site"), P256);
    node.restart_with("[listen]", &format!("{keys}\n[listen]"));
    assert_eq!(node.roost(&["convert", ADA, "--to", "maildir", "--json"]).json()["converted"], 1);
}

#[test]
fn a_configured_location_stays_a_maildir_in_which_dovecot_can_deliver() {
    for to in ["sdbox", "mdbox"] {
        let node = start_with_mail_keys("location = \"maildir:~/store\"\ncreate_at_location = true");
        deliver(&node, ADA, "old");
        node.roost(&["convert", ADA, "--to", to]).ok();

        for name in ["cur", "new", "tmp"] {
            let left = std::fs::read_dir(node.path("mail/example.org/ada/store").join(name));
            assert_eq!(left.map(Iterator::count).ok(), Some(0), "{name} after a conversion to {to}");
        }
    }
}
