//! Accounts that begin with what Dovecot left in their home: clients notice nothing.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::node::{ADA, GRACE, Node, Talk, eventually};
use super::pair::{Pair, pair};

/// A node where Ada's home is this sample's.
pub(crate) fn with(sample: &str) -> (Node, Value) {
    let node = Node::start();
    let expected = leave(sample, &node);
    (node, expected)
}

/// Puts a sample where Ada's home will be. Returns what it must read as.
pub(crate) fn leave(sample: &str, node: &Node) -> Value {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../mail/store/samples");
    let home = node.path("mail").join("example.org/ada");
    std::fs::create_dir_all(&home).unwrap();
    let archive = samples.join(format!("{sample}.tar.gz"));
    let unpack = ["--strip-components=1", "--extract", "--preserve-permissions", "--file"];
    let mut tar = Command::new("tar");
    let tar = tar.args(unpack).arg(&archive).arg("--directory").arg(&home).arg("home");
    assert!(tar.status().unwrap().success());
    let mail = std::fs::metadata(node.path("mail")).unwrap();
    let owner = format!(
        "{}:{}",
        std::os::unix::fs::MetadataExt::uid(&mail),
        std::os::unix::fs::MetadataExt::gid(&mail)
    );
    let home = node.path("mail/example.org");
    assert!(Command::new("chown").args(["-R", &owner]).arg(&home).status().unwrap().success());
    std::fs::set_permissions(&home, std::fs::Permissions::from_mode(0o700)).unwrap();
    let told = ["--extract", "--to-stdout", "--file"];
    let told = Command::new("tar").args(told).arg(&archive).arg("expected.json").output().unwrap();
    serde_json::from_slice(&told.stdout).unwrap()
}

/// What both say of each message that was there.
pub(crate) fn messages(store: &Value) -> Vec<Value> {
    const SAME: [&str; 9] = [
        "uid",
        "flags",
        "keywords",
        "internaldate",
        "size",
        "size_physical",
        "body_sha256",
        "pop3_uidl_stored",
        "guid",
    ];
    let all = store["mailboxes"].as_array().unwrap().iter();
    let all = all.filter(|mailbox| mailbox["uidvalidity"].is_u64()).flat_map(|mailbox| {
        let of = |keys: &[&str], value: &Value| -> Value {
            keys.iter()
                .map(|key| ((*key).to_owned(), value[*key].clone()))
                .collect::<serde_json::Map<_, _>>()
                .into()
        };
        let head = of(&["name", "uidvalidity", "uidnext"], mailbox);
        let messages = mailbox["msgs"].as_array().unwrap().iter().map(move |message| of(&SAME, message));
        std::iter::once(head).chain(messages.collect::<Vec<_>>())
    });
    all.collect()
}

fn compare(sample: &str, node: &Node, expected: &Value) {
    let dumped = node.roost(&["dump", ADA]).json();
    let (ours, theirs) = (messages(&dumped), messages(expected));
    for (ours, theirs) in ours.iter().zip(&theirs) {
        let mut ours = ours.clone();
        // A GUID that is no number gets one in its place.
        if theirs["guid"].as_str().is_some_and(|guid| guid.len() != 32) {
            ours["guid"] = theirs["guid"].clone();
        }
        assert_eq!(ours, *theirs, "{sample}");
    }
    assert_eq!(ours.len(), theirs.len(), "{sample}");
    assert_eq!(dumped["subscriptions"], expected["subscriptions"], "{sample}");
}

#[test]
fn what_dovecot_left_is_served_where_it_lies_as_its_clients_know_it() {
    const SAMPLES: [&str; 8] = [
        "mdbox",
        "mdbox-zlib",
        "mdbox-attachments",
        "mdbox-migrated",
        "sdbox",
        "sdbox-attachments",
        "maildir",
        "maildir-zlib",
    ];
    for sample in SAMPLES {
        let (mut node, expected) = with(sample);
        compare(sample, &node, &expected);
        node.stop();
        node.start_again();
        compare(sample, &node, &expected);
        node.roost(&["verify", ADA]).ok();
    }
}

#[test]
fn mail_in_an_old_store_is_copied_moved_and_deleted_beside_new_mail() {
    let (node, expected) = with("mdbox");
    let before = |name: &str| {
        let mut mailboxes = expected["mailboxes"].as_array().unwrap().iter();
        mailboxes.find(|mailbox| mailbox["name"] == name).unwrap()["messages"].as_u64().unwrap()
    };
    let (inbox, archive) = (before("INBOX"), before("Archive"));
    let files = |node: &Node| {
        let mut files: Vec<_> = std::fs::read_dir(node.path("mail/example.org/ada/mdbox/storage"))
            .unwrap()
            .map(|f| f.unwrap().path())
            .collect();
        files.sort();
        files.into_iter().map(|file| (file.clone(), std::fs::read(file).unwrap())).collect::<Vec<_>>()
    };
    let store = files(&node);
    node.save(ADA, "INBOX", "Subject: new\r\n\r\nnew\r\n");
    let mut client: Talk = node.talk("imap");
    client.hear("* OK ");
    client.ask(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.ask("b SELECT INBOX", &format!("* {} EXISTS", inbox + 1));
    client.hear("b OK ");
    client.ask("c COPY 1 Archive", "c OK ");
    client.ask("d MOVE 1 Archive", "d OK ");
    client.ask("e STORE 1 +FLAGS (\\Deleted)", "e OK ");
    client.ask("f EXPUNGE", "f OK ");
    client.ask("g SELECT Archive", &format!("* {} EXISTS", archive + 2));
    client.hear("g OK ");
    let fetched = client.ask(&format!("h FETCH {}:* (BODY[])", archive + 1), "h OK ");
    let bodies: Vec<_> = fetched.split("* ").filter(|one| one.contains("FETCH")).collect();
    let text = |one: &str| one.split_once("}\r\n").unwrap().1.to_owned();
    assert_eq!(
        text(bodies[0]).trim_end_matches([')', '\r', '\n']),
        text(bodies[1]).split("\r\nh OK").next().unwrap().trim_end_matches([')', '\r', '\n'])
    );
    node.roost(&["verify", ADA]).ok();
    assert!(store == files(&node), "whoever goes back finds the store as it was");
}

#[test]
fn adopt_says_what_is_there_and_then_serves_it() {
    let (node, expected) = with("mdbox");
    let (home, elsewhere) = (node.path("mail/example.org/ada"), node.path("elsewhere"));
    let store = home.join("mdbox");
    let path = store.to_str().unwrap();
    let would = node.roost(&["adopt", path, "--user", ADA, "--dry-run", "--json"]).json();
    assert_eq!((&would["format"], &would["served_before"]), (&"mdbox".into(), &false.into()));
    assert!(!home.join(".roost").exists(), "nothing was done");
    let said = node.roost(&["adopt", "mdbox", "--user", ADA]).fails(64);
    assert!(said.contains("from the root"), "{said}");
    std::fs::create_dir(&elsewhere).unwrap();
    let said = node.roost(&["adopt", elsewhere.to_str().unwrap(), "--user", ADA]).fails(64);
    assert!(said.contains("is no Maildir"), "{said}");
    let said = node.roost(&["adopt", path, "--user", GRACE]).fails(64);
    assert!(said.contains("move it to"), "{said}");
    let said = node.roost(&["adopt", path, "--user", ADA]).ok();
    assert!(said.contains("Clients find this as it was") && said.contains("Projects/2025/Q1"), "{said}");
    compare("mdbox", &node, &expected);
    let again = node.roost(&["adopt", path, "--user", ADA]).ok();
    assert!(again.contains("served already"), "{again}");
}

/// A pair that Dovecot's replicator kept alike, or a copy of its volume.
#[test]
fn what_dovecot_left_at_both_sites_is_one_account_under_the_numbers_that_its_clients_know() {
    for sample in ["maildir", "mdbox", "sdbox"] {
        let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
        b.roost(&["replication", "pause", "a"]).ok();
        a.wait_for_other(false);
        let expected = leave(sample, &a);
        leave(sample, &b);
        for site in [&a, &b] {
            compare(sample, site, &expected);
        }
        b.roost(&["replication", "resume", "a"]).ok();
        assert!(b.deliver_to(ADA, "new").starts_with("250 "));
        let found =
            |site: &Node| site.roost(&["fetch", "--json", ADA, "uid", "header", "subject", "new"]).json();
        eventually("site a has the new message", || {
            (found(&a) == found(&b) && found(&a) != serde_json::json!([])).then_some(())
        });
        let uid = found(&a)[0]["uid"].as_u64().unwrap().to_string();
        a.roost(&["expunge", ADA, "mailbox", "INBOX", "uid", &uid]).ok();
        eventually("it is gone at both", || (found(&b) == serde_json::json!([])).then_some(()));
        for site in [&a, &b] {
            let dumped = site.roost(&["dump", ADA]).json();
            let uids = |store: &Value| -> Vec<_> {
                messages(store).into_iter().filter_map(|message| message["uid"].as_u64()).collect()
            };
            assert_eq!(uids(&dumped), uids(&expected), "{sample}");
        }
    }
}

#[test]
fn what_courier_left_is_served_under_the_names_and_numbers_that_its_clients_know() {
    let (mut node, expected) = with("courier");
    node.stop();
    let config = std::fs::read_to_string(node.path("roost.toml")).unwrap();
    let quirks = "[quirks]\nimap_separator = \".\"\nimap_below_inbox = true\n";
    std::fs::write(node.path("roost.toml"), config.replace("[quirks]\n", quirks)).unwrap();
    node.start_again();
    let mut client = node.talk("imap");
    client.hear("* OK ");
    client.ask(&format!("a LOGIN {ADA} secret"), "a OK ");
    let listed = client.ask("b LSUB \"\" *", "b OK ");
    assert!(listed.contains("\"INBOX.Sent\"") && listed.contains("\"INBOX.Entw&APw-rfe\""), "{listed}");
    client.ask("c STATUS INBOX.Entw&APw-rfe (MESSAGES)", "(MESSAGES 1)");
    let dumped = node.roost(&["dump", ADA]).json();
    assert_eq!(dumped["pop3_uidl_inbox"], expected["pop3_uidl_inbox"]);
    for theirs in expected["mailboxes"].as_array().unwrap() {
        let name = theirs["name"].as_str().unwrap();
        let name = name.strip_prefix("INBOX.").unwrap_or(name);
        let ours = dumped["mailboxes"].as_array().unwrap().iter().find(|ours| ours["name"] == name).unwrap();
        assert_eq!(ours["uidvalidity"], theirs["uidvalidity"], "{name}");
        let of = |mailbox: &Value| -> Vec<Value> {
            let keys = ["uid", "flags", "keywords", "size"];
            let messages = mailbox["msgs"].as_array().unwrap().iter();
            messages.map(|message| keys.map(|key| message[key].clone()).to_vec().into()).collect()
        };
        assert_eq!(of(ours), of(theirs), "{name}");
    }
    node.roost(&["verify", ADA]).ok();
}
