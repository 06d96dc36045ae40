//! Adoption of Dovecot stores that differ from the samples: other kinds of damage, other locations and other
//! directory names.

use std::path::Path;
use std::process::Command;

use rpc::admin::{AdminClient, Event};
use serde_json::Value;

use super::legacy_stores::{assert_matches_sample, unpack_sample, with_sample};
use super::release::OfflineDoveadm;
use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, ROOST, eventually};
use crate::fixtures::pair::{Pair, pair};

const HOME: &str = "mail/example.org/ada";
const MESSAGE: &str = "Subject: new\r\n\r\nnew\r\n";

fn truncate(file: &Path, length: u64) {
    std::fs::OpenOptions::new().write(true).open(file).unwrap().set_len(length).unwrap();
}

fn remove_by_prefix(directory: &Path, beginning: &str) {
    for file in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        if file.file_name().to_str().unwrap().starts_with(beginning) {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
}

fn mailbox<'a>(store: &'a Value, name: &str) -> &'a Value {
    store["mailboxes"].as_array().unwrap().iter().find(|mailbox| mailbox["name"] == name).unwrap()
}

/// Returns the UID and body hash of each message in the mailbox.
fn digests(store: &Value, name: &str) -> Vec<(u64, String)> {
    let text = |message: &Value| (message["uid"].as_u64().unwrap(), message["body_sha256"].to_string());
    mailbox(store, name)["msgs"].as_array().unwrap().iter().map(text).collect()
}

fn dump(node: &Node) -> Value {
    node.roost(&["dump", ADA]).json()
}

#[test]
fn an_sdbox_with_a_truncated_log_keeps_every_file_and_reuses_no_uid() {
    for has_list in [true, false] {
        let (node, expected) = with_sample("sdbox");
        let root = node.path(HOME).join("sdbox");
        let sent = root.join("mailboxes/Sent/dbox-Mails");
        truncate(&sent.join("dovecot.index.log"), 1002);
        std::fs::remove_file(sent.join("u.12")).unwrap();
        if !has_list {
            remove_by_prefix(&root, "dovecot.list.index");
        }
        let dumped = dump(&node);
        assert_eq!(mailbox(&dumped, "Sent")["uidvalidity"], mailbox(&expected, "Sent")["uidvalidity"]);
        assert_eq!(digests(&dumped, "Sent"), digests(&expected, "Sent")[..11]);
        assert_eq!(node.save(ADA, "Sent", MESSAGE), if has_list { 13 } else { 12 + (1 << 20) });
        assert!(node.log().contains(&format!("File: {}.", sent.display())), "the log names it from the root");
    }
}

#[test]
fn an_mdbox_with_a_truncated_log_reuses_no_uid() {
    for has_list in [true, false] {
        let (node, expected) = with_sample("mdbox");
        let root = node.path(HOME).join("mdbox");
        let sent = root.join("mailboxes/Sent/dbox-Mails");
        // Remove the index snapshots, so that the log is the only source.
        for snapshot in ["dovecot.index", "dovecot.index.backup"] {
            std::fs::remove_file(sent.join(snapshot)).unwrap();
        }
        truncate(&sent.join("dovecot.index.log"), 1002);
        if !has_list {
            remove_by_prefix(&root, "dovecot.list.index");
        }
        let (ours, theirs) = (digests(&dump(&node), "Sent"), digests(&expected, "Sent"));
        let uid_next = mailbox(&expected, "Sent")["uidnext"].as_u64().unwrap();
        assert!(ours.iter().all(|message| message.0 >= uid_next || theirs.contains(message)), "{ours:?}");
        assert!(theirs.iter().all(|(_, text)| ours.iter().any(|(_, ours)| ours == text)), "{ours:?}");
        assert!(node.save(ADA, "Sent", MESSAGE) >= uid_next);
    }
}

#[test]
fn two_sites_adopting_an_inbox_without_an_index_keep_its_uids_and_leave_a_gap() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    let old = digests(&unpack_sample("sdbox-no-index", &a, "ada")["before_damage"], "INBOX");
    unpack_sample("sdbox-no-index", &b, "ada");
    for site in [&a, &b] {
        assert_eq!(digests(&dump(site), "INBOX"), old);
    }
    b.roost(&["replication", "resume", "a"]).ok();
    assert!(b.deliver_to(ADA, "new").starts_with("250 "));
    let all = eventually("both have the new message", || {
        let [here, there] = [&a, &b].map(|site| digests(&dump(site), "INBOX"));
        (here == there && here.len() == old.len() + 1).then_some(here)
    });
    assert!(all.starts_with(&old) && all[old.len()].0 > 1 << 20, "{all:?}");
}

fn restart(node: &mut Node, location: Option<&str>) {
    node.stop();
    let line = location.map_or_else(String::new, |location| format!("location = \"{location}\"\n"));
    node.reconfigure("info", "");
    node.add_mail_keys(&line);
    node.start_again();
}

#[test]
fn stores_are_found_through_mail_location_and_still_served_after_it_is_unset() {
    for (sample, from, to, location) in [
        ("maildir", "Maildir", "example.org/ada/post", "maildir:~/post"),
        ("maildir-fs-layout", "mail", "example.org/ada/Maildir", "maildir:~/Maildir:LAYOUT=fs"),
        ("mdbox", "mdbox", "example.org/ada/old/box", "mdbox:%h/old/box:ALT=~/alt"),
        ("sdbox", "sdbox", "boxes/ada", "sdbox:ROOT/boxes/%n:ALT=ROOT/%d/%n/alt"),
    ] {
        let (mut node, expected) = with_sample(sample);
        let (root, to) = (node.path("mail"), node.path("mail").join(to));
        std::fs::create_dir_all(to.parent().unwrap()).unwrap();
        std::fs::rename(node.path(HOME).join(from), &to).unwrap();
        remove_by_prefix(&to, "dbox-alt-root");
        restart(&mut node, Some(&location.replace("ROOT", root.to_str().unwrap())));
        node.roost(&["adopt", to.to_str().unwrap(), "--user", ADA]).ok();
        assert_matches_sample(sample, &node, &expected);
        node.save(ADA, "Sent", MESSAGE);
        // A user without a store at that location gets a new one in the default place.
        assert_eq!(node.save(GRACE, "INBOX", MESSAGE), 1);
        assert!(root.join("example.org/grace/Maildir").exists());
        assert!(
            sample != "maildir" || !node.path(HOME).join("Maildir").exists(),
            "a Maildir++ is served itself"
        );
        let before = digests(&dump(&node), "Sent");
        restart(&mut node, None);
        assert_eq!(digests(&dump(&node), "Sent"), before, "{sample}");
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn an_account_is_unavailable_while_its_store_is_unmounted_and_intact_afterwards() {
    for (sample, from, more) in [("maildir", "Maildir", ""), ("mdbox", "mdbox", ":ALT=~/alt")] {
        let (mut node, expected) = with_sample(sample);
        let (point, away) = (node.path("mail/ada"), node.path("mail/away"));
        std::fs::rename(node.path(HOME).join(from), &point).unwrap();
        remove_by_prefix(&point, "dbox-alt-root");
        let location = format!("{sample}:{}/%n{more}", node.path("mail").display());
        restart(&mut node, Some(&location));
        assert_matches_sample(sample, &node, &expected);
        node.stop();
        std::fs::rename(&point, &away).unwrap();
        node.start_again();
        // First the store is below the missing mount. Then it is the empty mount point itself, and only the
        // location saved with the account refers to it.
        for is_the_point in [false, true] {
            if is_the_point {
                std::fs::create_dir(&point).unwrap();
                restart(&mut node, None);
            }
            assert!(node.roost(&["dump", ADA]).fails(75).contains("mount its volume"));
            node.roost_with(&["save", ADA, "-m", "INBOX"], MESSAGE.as_bytes()).fails(75);
        }
        std::fs::remove_dir(&point).expect("nothing was written there");
        std::fs::rename(&away, &point).unwrap();
        restart(&mut node, None);
        assert_matches_sample(sample, &node, &expected);
    }
}

#[test]
fn an_existing_account_keeps_its_store_when_mail_location_names_another() {
    let mut node = Node::start();
    node.save(ADA, "INBOX", MESSAGE);
    let before = digests(&dump(&node), "INBOX");
    node.stop();
    unpack_sample("maildir", &node, "old");
    std::fs::rename(node.path("mail/example.org/old/Maildir"), node.path(HOME).join("post")).unwrap();
    restart(&mut node, Some("maildir:~/post"));
    assert_eq!(digests(&dump(&node), "INBOX"), before);
}

#[test]
fn mail_location_chooses_between_two_legacy_stores() {
    let (mut node, expected) = with_sample("mdbox");
    unpack_sample("maildir-fs-layout", &node, "ada");
    assert!(node.roost(&["dump", ADA]).fails(75).contains("there is mail in"));
    restart(&mut node, Some("mdbox:~/mdbox"));
    assert_matches_sample("mdbox", &node, &expected);
}

#[test]
fn adopt_and_release_accept_relative_paths_on_a_node_started_with_relative_paths() {
    let (mut node, expected) = with_sample("sdbox");
    node.stop();
    node.start_again_from_within();
    let roost = |words: &[&str]| {
        let mut command = Command::new(ROOST);
        CliOutput::from(
            command.current_dir(node.path("run")).args(["--socket", "admin"]).args(words).output().unwrap(),
        )
    };
    let store = format!("../{HOME}/sdbox");
    let would = roost(&["adopt", &store, "--user", ADA, "--dry-run", "--json"]).json();
    assert_eq!((&would["format"], &would["damage"]), (&"sdbox".into(), &Value::Array(Vec::new())));
    for name in ["INBOX", "Sent", "Entwürfe", "Projects/2024/Q1"] {
        for key in ["messages", "uidvalidity", "uidnext", "highestmodseq"] {
            assert_eq!(mailbox(&would, name)[key], mailbox(&expected, name)[key], "{name} {key}");
        }
    }
    assert!(!node.path(HOME).join(".roost").exists(), "nothing was done");
    assert!(roost(&["adopt", &store, "--user", ADA]).ok().contains("Clients find this as it was"));
    assert_matches_sample("sdbox", &node, &expected);
    roost(&["release", ADA, "--to", "sdbox", "sdbox"]).ok();
    assert!(node.path("run/sdbox/mailboxes/Sent").exists());
    assert!(
        roost(&["release", ADA, "--to", "sdbox", &format!("../{HOME}/back")]).fails(64).contains("outside")
    );
}

#[test]
fn adopt_reports_its_progress() {
    let (node, expected) = with_sample("mdbox");
    let total = expected["mailboxes"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|mailbox| mailbox["messages"].as_u64())
        .sum();
    let store = node.path(HOME).join("mdbox");
    let words = ["adopt", store.to_str().unwrap(), "--user", ADA].map(str::to_owned).into();
    let last = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let mut client = AdminClient::connect(&node.path("run/admin")).await.unwrap();
        let (mut replies, mut last) = (client.run(words, tokio::io::empty()).await.unwrap(), None);
        while let Some(event) = replies.next().await.unwrap() {
            if let Event::Progress(progress) = event {
                last = Some((progress.done, progress.total));
            }
        }
        last
    });
    assert_eq!(last, Some((total, Some(total))));
}

/// Writes an mbox with one message, which has UID 5 and is marked as read.
fn mbox(file: &Path, uid_validity: u32) {
    let text = format!(
        "From ada@example.org Tue Nov 24 08:00:00 2026\nX-IMAPbase: {uid_validity} 0000000009\nX-UID: 5\nStatus: RO\nSubject: old\n\nold\n\n"
    );
    std::fs::write(file, text).unwrap();
}

#[test]
fn adopting_an_mbox_keeps_its_uids_unless_the_inbox_uidvalidity_would_decrease() {
    let node = Node::start();
    let (file, folders) = (node.path("spool"), node.path("folders"));
    mbox(&file, 1_700_000_000);
    std::fs::create_dir(&folders).unwrap();
    mbox(&folders.join("inbox"), 77);
    mbox(&folders.join("Old"), 77);
    let would = node.roost(&["adopt", file.to_str().unwrap(), "--user", ADA, "--dry-run", "--json"]).json();
    assert_eq!((&would["format"], &mailbox(&would, "INBOX")["messages"]), (&"mbox".into(), &1.into()));
    assert!(!node.path(HOME).exists(), "nothing was done");
    let numbers = |user: &str, name: &str| {
        let dumped = node.roost(&["dump", user]).json();
        let (mailbox, messages) = (mailbox(&dumped, name), digests(&dumped, name));
        assert_eq!((messages.len(), &mailbox["msgs"][0]["flags"][0]), (1, &"\\Seen".into()));
        (mailbox["uidvalidity"].as_u64().unwrap(), messages[0].0)
    };
    for _ in ["once", "again"] {
        node.roost(&["adopt", file.to_str().unwrap(), "--user", ADA]).ok();
        assert_eq!(numbers(ADA, "INBOX"), (1_700_000_000, 5));
    }
    let output = node.roost(&["adopt", folders.to_str().unwrap(), "--user", GRACE]).ok();
    assert_eq!(numbers(GRACE, "Old"), (77, 5));
    // Every account is created with an INBOX, and a UIDVALIDITY never decreases.
    assert!(numbers(GRACE, "INBOX").0 > 77 && output.contains("new UIDs"), "{output}");
}

#[test]
fn verify_reports_damage_from_before_adoption_until_the_loss_is_accepted() {
    let (inbox, storage) = ("sdbox/mailboxes/INBOX/dbox-Mails/u.9", "mdbox/storage/m.11");
    for (sample, file, named, what) in [
        ("mdbox-torn-log", storage, "INBOX, UID 7", "it is missing"),
        ("sdbox-truncated-u-file", inbox, "INBOX, UID 9", "its end was cut off"),
        ("mdbox-truncated-m-file", storage, "Projects/2025/Q1, UID 11", "its end was cut off"),
    ] {
        let (mut node, _) = with_sample(sample);
        let file = node.path(HOME).join(file);
        if !sample.contains("truncated") {
            std::fs::remove_file(&file).unwrap();
        }
        let before = dump(&node);
        restart(&mut node, None);
        node.roost(&["account", "accept-loss", ADA, "--dry-run"]).ok();
        let verified = node.roost(&["verify", ADA, "--repair"]);
        let line =
            format!("{named}: {} was gone or damaged when the store was taken over: {what}", file.display());
        assert!(verified.code == 65 && verified.stdout.contains(&line), "{verified:?}");
        node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
        node.roost(&["verify", ADA]).ok();
        let name = named.split_once(',').unwrap().0;
        assert_eq!(digests(&dump(&node), name), digests(&before, name), "no message goes for it");
    }
}

/// A sample, one of its message files, and the mailbox and UID of a message in that file.
const FILES: [(&str, &str, &str, u64); 2] = [
    ("sdbox", "sdbox/mailboxes/INBOX/dbox-Mails/u.9", "INBOX", 9),
    ("mdbox", "mdbox/storage/m.11", "Sent", 12),
];

#[test]
fn a_message_missing_at_adoption_stays_listed_until_the_loss_is_accepted() {
    for (sample, file, name, uid) in FILES {
        let (mut node, expected) = with_sample(sample);
        let (path, aside) = (node.path(HOME).join(file), node.path("aside"));
        std::fs::rename(&path, &aside).unwrap();
        let listed = |store: &Value| -> Vec<_> {
            let all = mailbox(store, name)["msgs"].as_array().unwrap().iter();
            all.map(|message| ["uid", "flags", "keywords", "modseq"].map(|key| message[key].clone()))
                .collect()
        };
        assert_eq!(listed(&dump(&node)), listed(&expected));
        // Restoring the file does not help, because nothing can confirm that it holds the original message.
        std::fs::rename(&aside, &path).unwrap();
        restart(&mut node, None);
        let mut client = node.connect("imap");
        client.request(&format!("a LOGIN {ADA} secret\r\nb EXAMINE {name}"), "b OK ");
        client.request(&format!("c UID FETCH {uid} (BODY[])"), "c NO ");
        client.request("d UID FETCH 1:* (FLAGS)", "d OK ");
        let verified = node.roost(&["verify", ADA, "--repair"]);
        let is_named =
            |line: &str| line.contains(&format!("{name}, UID {uid}: ")) && line.contains(&file[6..]);
        assert!(verified.code == 65 && verified.stdout.lines().any(is_named), "{verified:?}");
        let mut whole = digests(&dump(&node), name);
        whole.retain(|(_, text)| text != "null");
        node.roost(&["account", "accept-loss", ADA, "--yes"]).ok();
        node.roost(&["purge", ADA]).ok();
        node.roost(&["verify", ADA]).ok();
        assert_eq!(digests(&dump(&node), name), whole);
    }
}

#[test]
fn a_missing_message_gets_its_size_and_date_from_dovecots_cache() {
    let (node, _) = with_sample("sdbox");
    let (before, store) = (dump(&node), node.path("mail/example.org/grace/sdbox"));
    node.roost(&["release", ADA, "--to", "sdbox", store.to_str().unwrap()]).ok();
    let Some(dovecot) = OfflineDoveadm::over("sdbox", &store) else { return };
    let cached = "mail_always_cache_fields=size.virtual date.received";
    dovecot.run(&["-o", cached, "fetch", "size.virtual date.received", "mailbox", "INBOX"]);
    std::fs::remove_file(store.join("mailboxes/INBOX/dbox-Mails/u.9")).unwrap();
    let told = |store: &Value| {
        let message = mailbox(store, "INBOX")["msgs"].as_array().unwrap().iter().find(|one| one["uid"] == 9);
        ["size", "internaldate"].map(|key| message.unwrap()[key].clone())
    };
    assert_eq!(told(&node.roost(&["dump", GRACE]).json()), told(&before));
}

#[test]
fn a_missing_message_that_the_peer_cannot_match_is_not_listed_twice() {
    let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
    b.roost(&["replication", "pause", "a"]).ok();
    a.wait_for_peers(false);
    let expected = unpack_sample("mdbox-migrated", &a, "ada");
    unpack_sample("mdbox-migrated", &b, "ada");
    std::fs::remove_file(a.path(HOME).join("mdbox/storage/m.1")).unwrap();
    assert_eq!([&a, &b].map(|site| site.roost(&["verify", ADA]).code), [65, 0]);
    b.roost(&["replication", "resume", "a"]).ok();
    let hashes =
        |store: &Value| digests(store, "INBOX").into_iter().map(|(_, text)| text).collect::<Vec<_>>();
    eventually("both have each once", || {
        [&a, &b].iter().all(|site| hashes(&dump(site)) == hashes(&expected)).then_some(())
    });
}

#[test]
fn a_damaged_mdbox_is_repaired_from_a_peer_that_adopts_its_copy_later() {
    let [_, (sample, file, name, _)] = FILES;
    for is_gone in [true, false] {
        let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
        b.roost(&["replication", "pause", "a"]).ok();
        a.wait_for_peers(false);
        let (expected, file) = (unpack_sample(sample, &a, "ada"), a.path(HOME).join(file));
        unpack_sample(sample, &b, "ada");
        if is_gone {
            std::fs::remove_file(&file).unwrap()
        } else {
            truncate(&file, file.metadata().unwrap().len() * 2 / 3)
        }
        assert_eq!([&a, &b].map(|site| site.roost(&["verify", ADA]).code), [65, 0], "{sample}");
        b.roost(&["replication", "resume", "a"]).ok();
        eventually("site a is whole", || (a.roost(&["verify", ADA, "--repair"]).code == 0).then_some(()));
        b.roost(&["verify", ADA]).ok();
        for site in [&a, &b] {
            assert_eq!(digests(&dump(site), name), digests(&expected, name), "{sample}, {is_gone}");
        }
    }
}
