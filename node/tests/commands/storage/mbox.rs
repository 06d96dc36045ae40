//! Accounts whose mail is in mbox files.

use super::*;
use crate::fixtures::node::eventually;
use crate::fixtures::pair::{Pair, prepared_pair};

#[test]
fn dovecots_mbox_files_are_served_and_written_back() {
    let Some(dovecot) = Dovecot::start_with(&format!("{FLAT}mail_location = mbox:~/mail:INBOX=~/spool\n"))
    else {
        return;
    };
    fill(&dovecot.imap());
    let (before, mut node) = (view(&dovecot.imap()), Node::start());
    copy_home(&node, &dovecot);
    configure(&mut node, "location = \"mbox:~/mail:INBOX=~/spool\"");
    assert_eq!(view(&imap(&node)), before);
    fill(&imap(&node));
    for name in ["Empty", "Work/Below"] {
        Session::login(&imap(&node)).request(&format!("CREATE {name}"));
        check_release(&node, "mbox", "");
        shell(&node, "rm -r mail/released");
    }
}

#[test]
fn appended_mail_arrives_once_and_whole() {
    let node = Node::prepare();
    let entry = |subject: &str| {
        format!("From a@b Mon Jan  1 00:00:00 2024\nSubject: {subject}\nStatus: RO\n\ntext\n\n")
    };
    node.write("spool/ada", &entry("1"));
    let location = format!("location = \"mbox:~/mail:INBOX={}/%n\"", node.path("spool").display());
    let mut node = node.with_mail(&location).started();
    let append = |node: &Node, text: &str| node.write("spool/ada", &(node.read("spool/ada") + text));
    let subjects = |node: &Node| {
        Session::login(&imap(node)).request("SELECT INBOX");
        node.inbox_subjects(ADA).concat()
    };
    assert_eq!(subjects(&node), "1");
    append(&node, entry("2").trim_end());
    assert_eq!(subjects(&node), "1");
    node.write("spool/ada.lock", "");
    append(&node, "\n\n");
    assert_eq!(subjects(&node), "1");
    let locked = std::fs::File::open(node.path("spool/ada")).unwrap();
    locked.lock().unwrap();
    shell(&node, "rm spool/ada.lock");
    assert_eq!(subjects(&node), "1");
    drop(locked);
    assert_eq!(subjects(&node), "12");
    // The sender's Status field has no effect on new mail.
    node.roost(&["expunge", ADA, "mailbox", "INBOX", "seen"]).ok();
    node.kill();
    node.write("spool/ada", &["1", "2", "3"].map(entry).concat().replace("RO", "O"));
    node.write(&format!("{HOME}/mail/lists/new"), &entry("3"));
    node.start_again();
    assert_eq!((subjects(&node).as_str(), node.count_in("lists/new")), ("23", 1));
    node.write("spool/ada", &entry("4"));
    assert_eq!(subjects(&node), "234");
    shell(&node, &format!("chmod -R a+w spool {HOME}/mail"));
    node.roost(&["account", "delete", ADA, "--yes"]).ok();
    assert_eq!(subjects(&node), "");
}

#[test]
fn an_mbox_keeps_its_uids_if_the_other_new_site_gets_mail_first() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""), ("", "")]);
    a.write(
        "spool/ada",
        "From a@b Mon Jan  1 00:00:00 2024\nX-IMAPbase: 1234567 17\nX-UID: 17\nSubject: old\n\ntext\n\n",
    );
    a.add_mail_keys(&format!("location = \"mbox:~/mail:INBOX={}/%n\"", a.path("spool").display()));
    a.start_again();
    b.start_again();
    b.wait_for_peers(true);

    eventually("the delivery", || b.deliver_to(ADA, "new").starts_with("250").then_some(()));
    for site in [&a, &b] {
        eventually("both messages", || (site.inbox_count(ADA) == 2).then_some(()));
        let inbox = &account(&imap(site))["INBOX"];
        assert_eq!((inbox.uid_validity, inbox.messages.keys().next()), (1_234_567, Some(&17)));
    }
}
