//! Accounts that are created in mdbox or sdbox format.

use std::os::unix::fs::PermissionsExt as _;

use serde_json::json;

use crate::fixtures::clock;
use crate::fixtures::node::{ADA, Node};
use crate::migration::release::{OfflineDoveadm, assert_same_rows, expected, without};

pub(crate) fn start(format: &str) -> Node {
    Node::prepare().with_mail(&format!("format = {format:?}")).started()
}

fn files(node: &Node, directory: &str) -> Vec<String> {
    let files = std::fs::read_dir(node.path("mail/example.org/ada").join(directory)).unwrap();
    let mut names: Vec<_> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Saves four messages, then copies, moves, flags and expunges some of them over IMAP.
fn run_workload(node: &Node) {
    node.roost(&["mailbox", "create", ADA, "Archive/2026", "-s"]).ok();
    for number in 1..=4 {
        node.save(ADA, "INBOX", &format!("Subject: number {number}\r\n\r\nbody {number}\r\n"));
    }
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.request("b SELECT INBOX", "b OK ");
    client.request("c COPY 1,2 Archive/2026", "c OK ");
    client.request("d MOVE 3 Archive/2026", "d OK ");
    client.request("e STORE 1 +FLAGS (\\Deleted)", "e OK ");
    client.request("f EXPUNGE", "f OK ");
    client.request("g STORE 1 +FLAGS (\\Seen $Neu)", "g OK ");
    let received = client.request("h FETCH 1:* BODY.PEEK[TEXT]", "h OK ");
    assert!(
        received.contains("body 2") && received.contains("body 4") && !received.contains("body 1"),
        "{received}"
    );
    client.request("i LOGOUT", "i OK ");
}

#[test]
fn a_new_account_uses_the_configured_format_and_keeps_it() {
    for (format, prefix) in [("mdbox", "m."), ("sdbox", "u.")] {
        let mut node = start(format);
        run_workload(&node);
        let dump = node.roost(&["dump", ADA]).json();
        assert_eq!(files(&node, ""), [".roost", format]);
        let storage = files(&node, &format!("{format}/storage"));
        assert!(!storage.is_empty() && storage.iter().all(|name| name.starts_with(prefix)), "{storage:?}");
        node.roost(&["verify", ADA]).ok();
        // The account keeps its format after the configuration changes.
        node.stop();
        node.reconfigure("info", "");
        node.start_again();
        assert_eq!(node.roost(&["dump", ADA]).json(), dump);
        node.save(ADA, "INBOX", "Subject: after\r\n\r\nbody\r\n");
        assert_eq!(files(&node, ""), [".roost", format]);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn dovecot_reads_the_files_and_has_the_same_account_after_a_release() {
    let node = start("mdbox");
    run_workload(&node);
    let store = node.path("run/mdbox");
    node.roost(&["release", ADA, "--to", "mdbox", store.to_str().unwrap()]).ok();
    let Some(dovecot) = OfflineDoveadm::over("mdbox", &store) else { return };
    let (mailboxes, all) = expected(&node.roost(&["dump", ADA]).json());
    assert_same_rows(&dovecot.mailboxes(), &mailboxes);
    assert_same_rows(&dovecot.messages(), &all);

    // Without the indexes that `release` writes, Dovecot's own repair puts each message in the mailbox where
    // it first arrived.
    let (home, bare) = (node.path("mail/example.org/ada/mdbox"), node.path("run/bare"));
    let copied = std::process::Command::new("cp").arg("-a").args([&home, &bare]).status().unwrap();
    assert!(copied.success());
    let dovecot = OfflineDoveadm::over("mdbox", &bare).unwrap();
    // Dovecot repairs a store only if it has a mailbox there, so open one first.
    dovecot.run(&["mailbox", "status", "messages", "INBOX"]);
    dovecot.run(&["force-resync", "INBOX"]);
    let found = without(&["uid", "modseq", "flags", "date.saved.unixtime"], dovecot.messages());
    let texts = dovecot.run(&["fetch", "text", "ALL"]);
    // The expunged message remains until a purge, and copies have no bodies of their own.
    assert_eq!(found.len(), 4, "{found:?}");
    assert!((1..=4).all(|number| texts.contains(&format!("body {number}"))), "{texts}");
}

#[test]
fn old_mail_goes_to_the_alternative_storage_and_back_and_is_not_lost_while_that_is_not_mounted() {
    let mut node = Node::prepare().with_mail("format = \"mdbox\"\nalternative = \"run/old\"").started();
    run_workload(&node);
    let dump = node.roost(&["dump", ADA]).json();
    let all = ["altmove", "-A", "--before", "2100-01-01", "--json"];
    assert!(node.roost(&all).fails(74).contains("no such directory"));
    let (old, away) = (node.path("run/old"), node.path("run/unmounted"));
    let mount_point = || {
        std::fs::create_dir(&old).unwrap();
        std::fs::set_permissions(&old, std::fs::Permissions::from_mode(0o777)).unwrap();
    };
    mount_point();
    assert_eq!(node.roost(&["altmove", ADA, "--before", "90d", "--json"]).json()["files"], 0);
    assert_eq!(node.roost(&all).json()[ADA]["files"], 1);
    let name = &files(&node, "mdbox/storage")[0];
    assert_eq!(node.path("mail/example.org/ada/mdbox/storage").join(name).metadata().unwrap().len(), 0);
    assert!(old.join("example.org/ada/mdbox/storage.1").join(name).exists());
    assert_eq!(node.roost(&["dump", ADA]).json(), dump);
    node.roost(&["verify", ADA]).ok();
    node.roost(&["release", ADA, "--to", "sdbox", node.path("run/whole").to_str().unwrap()]).ok();

    node.stop();
    std::fs::rename(&old, &away).unwrap();
    mount_point();
    node.start_again();
    let mut client = node.connect("imap");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.request("b EXAMINE INBOX", "b OK ");
    client.request("c FETCH 1 BODY.PEEK[]", "c NO [UNAVAILABLE]");
    let released = node.roost(&["release", ADA, "--to", "sdbox", node.path("run/part").to_str().unwrap()]);
    assert!(released.fails(74).contains("mount the volume"));
    assert!(node.roost(&all).fails(74).contains("mount the volume"));

    std::fs::remove_dir(&old).unwrap();
    std::fs::rename(&away, &old).unwrap();
    client.request("d FETCH 1 BODY.PEEK[]", "body 2");
    assert!(node.roost(&["altmove", ADA, "--reverse"]).ok().contains("1 file"));
    std::fs::remove_dir_all(&old).unwrap();
    assert_eq!(node.roost(&["dump", ADA]).json(), dump);
}

#[test]
fn purge_frees_space_from_before_a_restart_and_spares_recent_expunges() {
    let Some(_) = clock::library() else { return };
    let large =
        |word: &str| format!("Subject: {word}\r\n\r\n{}", format!("{}\r\n", word.repeat(300)).repeat(1300));
    let size = large("old").len() as u64;
    for format in ["mdbox", "sdbox"] {
        let mut node = start(format);
        let storage = node.path(&format!("mail/example.org/ada/{format}/storage"));
        let has = |word: &str| {
            let mut files =
                std::fs::read_dir(&storage).unwrap().map(|file| std::fs::read(file.unwrap().path()).unwrap());
            files.any(|file| String::from_utf8_lossy(&file).contains(&format!("Subject: {word}")))
        };
        let expunge = |node: &Node, uids| node.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", uids]).ok();
        let purge = |node: &Node| node.roost(&["purge", ADA, "--json"]).json();
        for message in [large("old"), large("old"), large("new"), "Subject: stays\r\n\r\nbody\r\n".to_owned()]
        {
            node.save(ADA, "INBOX", &message);
        }
        expunge(&node, "1:2");
        node.stop();
        node.start_again();
        assert_eq!(purge(&node), json!({ "bytes": 0, "waiting_bytes": 2 * size, "all_wait": true }));
        assert!(has("old"), "a client of the owner before may be reading it");

        node.stop();
        clock::start_ahead(&mut node, 1);
        expunge(&node, "3");
        let dump = node.roost(&["dump", ADA]).json();
        let freed = purge(&node);
        assert!(freed["bytes"].as_u64().unwrap() >= 2 * size && freed["waiting_bytes"] == size, "{freed}");
        assert!(!has("old") && has("new"));
        let again = node.roost(&["purge", "-A"]).ok();
        assert!(
            again.contains("0 bytes freed") && again.contains(&format!("{size} bytes have to wait")),
            "{again}"
        );
        assert_eq!(node.roost(&["dump", ADA]).json(), dump);
        node.roost(&["verify", ADA]).ok();
    }
}
