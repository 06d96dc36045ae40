//! The restores of the manual add what is missing, and change nothing else.

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, bucket_keys, encryption_keys};

use super::*;
use crate::fixtures::node::{GRACE, ROOST, eventually};
use crate::fixtures::pair::{Pair, pair};
use crate::migration::dsync::{DATE, counts, letter};

/// Lists each mailbox with the numbers of its letters, as in `Bills: 3; INBOX: 1 2`.
fn contents(address: &Endpoint) -> String {
    let mailboxes = account(address).into_iter().map(|(name, mailbox)| {
        let texts = mailbox.messages.values().map(|message| &message.text);
        let mut numbers: Vec<_> =
            texts.map(|text| crate::fixtures::old_server::number_after(text, "letter ")).collect();
        numbers.sort_unstable();
        numbers.iter().fold(format!("{name}:"), |line, number| format!("{line} {number}"))
    });
    mailboxes.collect::<Vec<_>>().join("; ")
}

fn commands(address: &Endpoint, lines: &[&str]) {
    let mut session = Session::login(address);
    for line in lines.iter().chain(&["LOGOUT"]) {
        session.request(line);
    }
}

/// All letters have the same date and size.
fn add(address: &Endpoint, mailbox: &str, numbers: &[u32]) {
    let mut session = Session::login(address);
    let _ = session.try_request(&format!("CREATE {mailbox}"));
    for number in numbers {
        session.append(mailbox, "\\Flagged", DATE, &letter(*number));
    }
    session.request("LOGOUT");
}

fn expunge(node: &Node, mailbox: &str, set: &str) {
    commands(&imap(node), &[&format!("SELECT {mailbox}"), &format!("STORE {set} +FLAGS \\Deleted"), "CLOSE"]);
}

fn start(keys: &str) -> Node {
    let node = Node::prepare().with_mail(keys).started();
    add(&imap(&node), "INBOX", &[1, 2]);
    add(&imap(&node), "Bills", &[3, 4]);
    node
}

fn back_up(node: &Node, name: &str) {
    node.roost(&["index", "rebuild", ADA]).ok();
    shell(node, &format!("cp -a {HOME} {name}"));
}

/// Extracts a backup, always to the same path, and restores from it.
fn restore(node: &Node, backup: &str, more: &[&str]) -> CliOutput {
    shell(node, &format!("rm -rf scratch && cp -a {backup} scratch"));
    let path = node.path("scratch").display().to_string();
    node.roost(&[&["dsync", "sync", ADA, "--json", "--with", &path], more].concat())
}

/// Both backups have letters 1 and 2 in INBOX, and 3 and 4 in Bills. The newer also has 5 in Bills.
fn check_restores(node: &Node) {
    let only = ["--mailbox", "Bills"];
    for backup in ["newer", "older"] {
        assert_eq!(counts(&restore(node, backup, &only).json()), [0, 0, 0], "{backup}");
    }
    for _ in 0..2 {
        expunge(node, "Bills", "1:*");
        assert_eq!(counts(&restore(node, "older", &only).json()), [2, 0, 0]);
        assert_eq!(counts(&restore(node, "newer", &only).json()), [1, 0, 0]);
    }

    expunge(node, "Bills", "1");
    add(&imap(node), "Kept", &[6]);
    commands(&imap(node), &["RENAME Bills Paid", "SELECT INBOX", "STORE 1:* FLAGS ()", "MOVE 2 Kept"]);
    let inbox = node.account().remove("INBOX");
    assert_eq!(counts(&restore(node, "newer", &[]).json()), [1, 0, 0]);
    assert_eq!(contents(&imap(node)), "INBOX: 1; Kept: 2 6; Paid: 3 4 5");
    assert_eq!(node.account().remove("INBOX"), inbox);

    commands(&imap(node), &["DELETE Paid"]);
    for added in [2, 0] {
        assert_eq!(counts(&restore(node, "older", &[]).json()), [added, 0, 0]);
    }
    assert_eq!(contents(&imap(node)), "Bills: 3 4; INBOX: 1; Kept: 2 6");
    node.roost(&["verify", ADA]).ok();
}

fn check_own_backups(node: &Node) {
    back_up(node, "older");
    add(&imap(node), "Bills", &[5]);
    back_up(node, "newer");
    check_restores(node);
}

#[test]
fn backups_of_roost_only_add() {
    for format in ["maildir", "mdbox", "sdbox"] {
        check_own_backups(&start(&format!("format = \"{format}\"\ncompression = \"zstd\"")));
    }
}

#[test]
fn backups_of_dovecot_only_add() {
    for location in ["maildir:~/Maildir", "mdbox:~/mdbox", "sdbox:~/sdbox", "mbox:~/mail"] {
        println!("{location}");
        let Some(dovecot) = Dovecot::start_with(&format!("{FLAT}mail_location = {location}\n")) else {
            return;
        };
        let mut node = Node::start();
        add(&dovecot.imap(), "INBOX", &[1, 2]);
        for (backup, numbers) in [("older", &[3, 4][..]), ("newer", &[5])] {
            add(&dovecot.imap(), "Bills", numbers);
            shell(&node, &format!("cp -a {} {backup}", dovecot.path("mail/ada").display()));
        }
        copy_home(&node, &dovecot);
        configure(&mut node, &format!("location = \"{location}\""));
        check_restores(&node);

        back_up(&node, "adopted");
        expunge(&node, "INBOX", "1");
        assert_eq!(counts(&restore(&node, "adopted", &[]).json()), [1, 0, 0]);
    }
}

#[test]
fn a_backup_of_a_home_finds_its_objects() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let node = start(&(bucket_keys(([127, 0, 0, 1], server.port).into()) + "format = \"objects\""));
    back_up(&node, "first");
    expunge(&node, "INBOX", "2");
    assert_eq!(counts(&restore(&node, "first", &[]).json()), [1, 0, 0]);
    check_own_backups(&node);
}

/// Version 0.2.0 stored sync state under the name of the path.
#[test]
fn sync_state_of_the_path_is_ignored() {
    let node = start("");
    back_up(&node, "older");
    add(&imap(&node), "Bills", &[5]);
    back_up(&node, "newer");
    expunge(&node, "Bills", "2");
    restore(&node, "newer", &["--remember-as", node.path("scratch").to_str().unwrap()]).ok();
    check_restores(&node);
}

#[test]
fn a_removed_copy_and_a_lost_body_are_missing() {
    let node = start("format = \"sdbox\"");
    add(&imap(&node), "Bills", &[1]);
    back_up(&node, "backup");
    expunge(&node, "Bills", "3");
    shell(&node, &format!("rm $(grep -rl 'Hello 4' {HOME}/sdbox)"));

    for added in [2, 0] {
        assert_eq!(counts(&restore(&node, "backup", &["--mailbox", "Bills"]).json()), [added, 0, 0]);
    }
    assert_eq!(restore(&node, "backup", &["--mailbox", "Bils"]).code, 65);
}

#[test]
fn an_outdated_uid_list_hides_no_message() {
    let node = start("");
    back_up(&node, "earlier");
    add(&imap(&node), "Bills", &[5, 6, 7]);
    expunge(&node, "Bills", "3");
    back_up(&node, "backup");
    shell(&node, "cp earlier/Maildir/.Bills/dovecot-uidlist backup/Maildir/.Bills/");

    expunge(&node, "Bills", "4");
    restore(&node, "backup/Maildir", &[]).ok();
    assert_eq!(contents(&imap(&node)), "Bills: 3 4 6 7; INBOX: 1 2");
}

#[test]
fn restored_mail_reaches_the_other_site() {
    let sites = pair([("", ""); 2]);
    let Pair { a, b, .. } = &sites;
    let both_have = |expected: &str| {
        eventually(expected, || [a, b].iter().all(|site| contents(&imap(site)) == expected).then_some(()));
    };
    add(&imap(a), "Bills", &[3, 4]);
    both_have("Bills: 3 4; INBOX:");
    back_up(b, "backup");
    for _ in 0..2 {
        expunge(b, "Bills", "1:*");
        restore(b, "backup", &[]).ok();
        b.roost(&["dsync", "sync", ADA, "--with", "a"]).ok();
        both_have("Bills: 3 4; INBOX:");
    }

    back_up(a, "backup");
    commands(&imap(b), &["DELETE Bills"]);
    b.roost(&["dsync", "sync", ADA, "--with", "a"]).ok();
    shell(a, &format!("mv backup/Maildir/.Bills {HOME}/Maildir/.Back"));
    both_have("Back: 3 4; INBOX:");
}

#[test]
fn import_takes_a_parent_and_a_query_as_doveadm_does() {
    let Some(dovecot) = Dovecot::start_with(FLAT) else { return };
    let node = start("");
    back_up(&node, "backup");
    add(&dovecot.imap(), "INBOX", &[1, 2]);
    add(&dovecot.imap(), "Bills", &[3, 4]);

    let location = format!("maildir:{}", node.path("backup/Maildir").display());
    for rest in ["All all", "A/B mailbox Bills subject 4", "C flagged body 2", "D uid 2:*", "None seen"] {
        let words: Vec<_> =
            ["import", "-s", "-u", ADA, &location].into_iter().chain(rest.split(' ')).collect();
        node.roost(&[&["doveadm"], &words[..]].concat()).ok();
        dovecot.doveadm(&words);
        assert_eq!(contents(&imap(&node)), contents(&dovecot.imap()), "{rest}");
    }
    assert!(node.roost(&["mailbox", "list", "-s", ADA]).ok().contains("A/B/Bills"));

    shell(&node, &format!("mv backup/Maildir {HOME}/old"));
    expunge(&node, "Bills", "1");
    node.roost(&["doveadm", "import", "-u", ADA, "maildir:~/old", "", "all"]).ok();
    assert_eq!(node.count_in("Bills"), 2);
    let refused = node.roost(&["doveadm", "import", "-u", ADA, "maildir:~/old", "v1.2", "all"]).fails(65);
    assert!(refused.contains("v1.2/Bills"), "{refused}");
}

#[test]
fn names_that_a_maildir_cannot_hold_are_changed() {
    let node = Node::start();
    for (number, name) in [(1, "Trips.mbox"), (2, "Trips_mbox"), (3, "v1.2/Notes")] {
        let text = format!("From a@b Mon Jan  1 00:00:00 2024\nSubject: letter {number}\n\ntext\n\n");
        node.write(&format!("export/{name}"), &text);
    }
    for _ in 0..2 {
        restore(&node, "export", &[]).ok();
        assert_eq!(contents(&imap(&node)), "INBOX:; Trips_mbox: 2; Trips_mbox_2: 1; v1_2/Notes: 3");
    }
    let location = format!("mbox:{}", node.path("export").display());
    node.roost(&["doveadm", "import", "-u", GRACE, &location, "", "mailbox", "v1.2/Notes"]).ok();
    assert!(node.roost(&["mailbox", "list", GRACE]).ok().contains("v1_2/Notes"));
}

#[test]
fn a_deleted_folder_that_is_copied_back_is_served() {
    let mut node = start("compression = \"zstd\"");
    for state in ["running", "stopped", "killed", "created again"] {
        let validity = node.account()["Bills"].uid_validity;
        back_up(&node, "backup");
        commands(&imap(&node), &["DELETE Bills"]);
        match state {
            "stopped" => assert!(node.stop().success()),
            "killed" => node.kill(),
            "created again" => commands(&imap(&node), &["CREATE Bills"]),
            _ => {}
        }
        shell(&node, &format!("cp -a backup/Maildir/.Bills {HOME}/Maildir/ && rm -r backup"));
        if ["running", "created again"].contains(&state) {
            assert_eq!(contents(&imap(&node)), "Bills: 3 4; INBOX: 1 2", "{state}");
            node.stop();
        }

        node.start_again();
        assert_eq!(contents(&imap(&node)), "Bills: 3 4; INBOX: 1 2", "{state}");
        assert!(node.account()["Bills"].uid_validity > validity);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn a_copy_of_a_folder_is_a_second_folder() {
    let mut node = start("");
    back_up(&node, "backup");
    expunge(&node, "Bills", "1");
    shell(
        &node,
        &format!("cp -a backup/Maildir/.Bills {HOME}/Maildir/.Again && ln -s .Bills {HOME}/Maildir/.Link"),
    );
    assert_eq!(contents(&imap(&node)), "Again: 3 4; Bills: 4; INBOX: 1 2");
    assert_eq!(node.account()["Again"].messages[&1].flags, ["\\Flagged"]);

    commands(&imap(&node), &["SELECT Again", "MOVE 2 Bills"]);
    node.stop();
    shell(&node, &format!("cp -a backup/Maildir {HOME}/Maildir/.Old"));
    node.start_again();
    assert_eq!(contents(&imap(&node)), "Again: 3; Bills: 4 4; INBOX: 1 2; Old: 1 2");

    // Maildir++ has no nested directories, so the copy's own folder has to be moved up.
    let verified = node.roost(&["verify", ADA]);
    assert!(verified.code == 65 && verified.stdout.contains(".Old/.Bills"), "{verified:?}");
    shell(&node, &format!("cd {HOME}/Maildir && mv .Old/.Bills .Older"));
    assert_eq!(contents(&imap(&node)), "Again: 3; Bills: 4 4; INBOX: 1 2; Old: 1 2; Older: 3 4");
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn save_decodes_a_stored_file_or_refuses_it() {
    let node = Node::prepare();
    let keys = encryption_keys(&node.path("site"), P256);
    let node = node.with_mail(&format!("compression = \"zstd\"\n{keys}")).started();
    add(&imap(&node), "Bills", &[7]);
    back_up(&node, "backup");
    let file = std::fs::read(node.path(shell(&node, "ls backup/Maildir/.Bills/cur/*").trim())).unwrap();

    for unusable in [&file[..file.len() - 3], b"\x1f\x8b broken", b"2 M1e C6a000000\n"] {
        node.roost_with(&["save", ADA], unusable).fails(65);
    }
    Node::start().roost_with(&["save", ADA], &file).fails(65);
    node.roost_with(&["save", ADA], &file).ok();
    commands(&imap(&node), &["DELETE Bills"]);
    restore(&node, "backup", &["--skip", "INBOX"]).ok();
    assert_eq!(contents(&imap(&node)), "INBOX: 7", "the saved message is the one in the backup");
}

const EXPORT_ALL: &str = r#"set -e
to=/srv/backup/$(date +%F)
accounts=$(roost account list)
status=0
for user in $(echo "$accounts" | awk 'NR > 1 { print $1 }'); do
    roost release "$user" --to maildir "$to/$user" || status=1
done
exit $status
"#;

#[test]
fn an_export_of_a_running_site_is_whole() {
    let node = start("");
    let numbers: Vec<_> = (10..110).collect();
    add(&imap(&node), "Bills", &numbers);
    let before = contents(&imap(&node));
    let script = EXPORT_ALL
        .replace("roost ", &format!("{ROOST} --socket run/admin "))
        .replace("/srv/backup", node.path("mail/backup").to_str().unwrap());

    std::thread::scope(|scope| {
        let backup = scope.spawn(|| shell(&node, &script));
        while !backup.is_finished() {
            commands(&imap(&node), &["SELECT Bills", "STORE 1:* +FLAGS \\Answered", "MOVE 1:20 Bills"]);
        }
    });

    commands(&imap(&node), &["DELETE Bills"]);
    let exports = node.path(shell(&node, "ls -d mail/backup/*").trim()).join("{user}");
    testkit::site::attach_volumes(&node.path("mail/backup"));
    for site in [&node, &Node::start()] {
        site.roost(&["dsync", "sync", "-A", "--with", exports.to_str().unwrap()]).ok();
        assert_eq!(contents(&imap(site)), before);
    }
}
