//! Mail in unusual files is taken in once, or `roost verify` fails and names the file.

use super::*;

fn entry(subject: &str) -> String {
    format!("From bob@example.net Fri Jun  5 07:08:09 2020\nSubject: {subject}\n\nabout {subject}\n\n")
}

fn write(node: &Node, name: &str, text: &str) {
    node.write(&format!("{HOME}/{name}"), text);
    node.take_ownership("mail/example.org");
}

fn mbox_node() -> Node {
    Node::prepare().with_mail("location = \"mbox:~/mail:INBOX=~/spool\"").started()
}

#[track_caller]
fn assert_reported(node: &Node, names: &[&str]) {
    let verified = node.roost(&["verify", ADA]);
    assert_eq!(verified.code, 65, "{verified:?}");
    assert_eq!(verified.stdout.matches("not taken in").count(), names.len(), "{verified:?}");
    for name in names {
        assert!(verified.stdout.contains(&format!("{name} may hold mail")), "{name}: {verified:?}");
    }
}

#[test]
fn compressed_mboxes_are_served_from_the_start_or_when_they_appear() {
    let mut node = mbox_node();
    let text = entry("long") + &"a line of text\n".repeat(40_000) + "\n" + &entry("short");
    for (program, name) in [("gzip", "2019.gz"), ("xz", "2019.xz")] {
        write(&node, "mail/2019", &text);
        shell(&node, &format!("{program} {HOME}/mail/2019"));
        node.roost(&["verify", ADA]).ok();
        node.restart_adding("");
        assert_eq!(node.count_in(name), 2);
        assert!(
            node.roost(&["fetch", ADA, "text", "mailbox", name, "uid", "2"]).ok().contains("about short")
        );
    }
}

#[test]
fn a_from_line_may_have_the_date_of_a_header() {
    let node = mbox_node();
    let text =
        ["a", "b"].map(entry).concat().replace("Fri Jun  5 07:08:09 2020", "Fri, 5 Jun 2020 07:08:09 +0200");
    write(&node, "mail/export", &format!("\u{feff}{}", text.replace('\n', "\r\n")));
    assert_eq!(node.roost(&["search", ADA, "on", "2020-06-05"]).ok().lines().count(), 2);
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn mail_after_leading_empty_lines_is_taken_in() {
    let node = mbox_node();
    for text in [entry("a"), " \n\n".to_owned(), format!(" \n\n{}", entry("b"))] {
        write(&node, "spool", &text);
        node.roost(&["verify", ADA]).ok();
    }
    assert_eq!(node.inbox_subjects(ADA), ["a", "b"]);
}

#[test]
fn a_from_line_before_a_header_needs_no_empty_line() {
    let node = mbox_node();
    let quoted = "From bob Fri Jun  5 07:08:09 2020\nis how it began\n";
    write(&node, "spool", &format!("{}\n{quoted}{}", entry("a").trim_end(), entry("b")));
    assert_eq!(node.inbox_subjects(ADA), ["a", "b"]);
}

#[test]
fn a_rewritten_mbox_brings_only_its_new_mail() {
    let mut node = mbox_node();
    let old: String = (0..300).map(|number| entry(&format!("old {number}"))).collect();
    write(&node, "spool", &[old.clone(), entry("kept"), entry("last")].concat());
    node.roost(&["expunge", ADA, "subject", "old"]).ok();
    node.restart_adding("");

    let rewritten = [entry("new"), old, entry("kept")].concat();
    write(&node, "spool", &rewritten.replace("\n\nabout", "\nStatus: O\nLines: 1\n\nabout"));
    node.roost(&["verify", ADA]).ok();
    assert_eq!(node.count_in("INBOX"), 3);
    assert_eq!(node.inbox_subjects(ADA), ["kept", "last", "new"]);
}

#[test]
fn verify_names_each_mbox_that_was_not_taken_in() {
    let node = mbox_node();
    write(&node, "mail/notes.txt", "buy milk\n");
    write(&node, "mail/damaged", &format!("the end of a message\n\n{}", entry("a")));
    write(&node, "mail/undated", &format!("{}From bob\nSubject: c\n\ntext\n\n", entry("b")));
    for name in ["mail/.hidden", "mail/sound", "elsewhere"] {
        write(&node, name, &entry("d"));
    }
    shell(
        &node,
        &format!(
            "cd {HOME}/mail && gzip < sound | head -c 50 > cut.gz && ln -s ../elsewhere link && ln -s sound alias"
        ),
    );
    assert_eq!(node.count_in("sound"), 1);

    write(&node, "spool.lock", "");
    write(&node, "spool", &entry("e"));
    assert_reported(&node, &["damaged", "undated", ".hidden", "cut.gz", "link", "spool"]);

    shell(&node, &format!("cd {HOME}/mail && rm damaged undated .hidden cut.gz link ../spool.lock"));
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn verify_names_mail_that_no_scan_of_a_maildir_finds() {
    let node = Node::start();
    node.save(ADA, "INBOX", "Subject: served\r\n\r\n");
    for name in [".a..b/cur/1", "Archive/new/2", "cur/.3", "cur/old/4", "saved.eml", "tmp/5"] {
        write(&node, &format!("Maildir/{name}"), "Subject: stray\n\ntext\n");
    }
    assert_reported(&node, &[".a..b/cur", "Archive/new", "cur/.3", "old/4", "saved.eml"]);
}

#[test]
fn verify_names_mail_that_was_delivered_past_an_adopted_mdbox() {
    let Some(dovecot) = Dovecot::start_with(&format!("{FLAT}mail_location = mdbox:~/mdbox\n")) else {
        return;
    };
    let node = Node::start();
    fill(&dovecot.imap());
    copy_home(&node, &dovecot);
    node.roost(&["expunge", ADA, "flagged"]).ok();
    Session::login(&imap(&node)).request("DELETE Work");
    node.roost(&["mailbox", "create", ADA, "Work"]).ok();
    node.save(ADA, "INBOX", "Subject: ours\r\n\r\n");
    node.roost(&["verify", ADA]).ok();

    Session::login(&dovecot.imap()).append(
        "INBOX",
        "",
        "02-Jan-2026 03:04:05 +0000",
        "Subject: late\r\n\r\n",
    );
    copy_home(&node, &dovecot);
    assert_reported(&node, &["mdbox"]);
}

#[test]
fn verify_names_a_maildir_beside_another_format() {
    let node = Node::prepare().with_mail("format = \"sdbox\"").started();
    node.save(ADA, "INBOX", "Subject: served\r\n\r\n");
    write(&node, "Maildir/new/1.procmail", "Subject: stray\n\ntext\n");
    assert_reported(&node, &["Maildir/new"]);
}
