//! The newest journal segment of an account is lost while its node is stopped.

use std::fs;

use crate::fixtures::node::{ADA, Node};

#[test]
fn an_account_opens_from_its_checkpoint_with_one_log_line() {
    let mut node = Node::start();
    node.save(ADA, "INBOX", "Subject: first\n\ntext\n");
    for (length, uid) in [None, Some(0), Some(31)].into_iter().zip(2..) {
        node.stop();
        let segments = fs::read_dir(node.path("mail/example.org/ada/.roost/j")).unwrap();
        let newest = segments.map(|entry| entry.unwrap().path()).max().unwrap();
        match length {
            None => fs::remove_file(newest).unwrap(),
            Some(length) => fs::File::options().write(true).open(newest).unwrap().set_len(length).unwrap(),
        }
        node.start_again();
        assert_eq!(node.save(ADA, "INBOX", &format!("Subject: {uid}\n\ntext\n")), uid);
        assert_eq!(node.inbox_count(ADA) as u64, uid);
        node.stop();
        assert_eq!(node.log().matches("journal_garbled").count(), 1, "{}", node.log());
        node.start_again();
        node.roost(&["verify", ADA]).ok();
        assert!(!node.log().contains("journal_garbled"), "{}", node.log());
    }
}
