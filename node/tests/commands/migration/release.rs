//! `roost release`: exporting an account for Dovecot. Dovecot must show it as Roost did, and Roost must be
//! able to adopt it again.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::legacy_stores::{messages, with_sample};
use crate::fixtures::node::{ADA, GRACE, Node};

const DOVEADM: &str = "/usr/bin/doveadm";
const FORMATS: [&str; 3] = ["maildir", "mdbox", "sdbox"];
/// The directory name of each of `FORMATS` within a home.
const STORES: [&str; 3] = ["Maildir", "mdbox", "sdbox"];
const MESSAGE: &str = "Subject: of late\r\n\r\nbody\r\n";
const MESSAGE_FIELDS: &str = "mailbox uid guid flags modseq date.received.unixtime date.saved.unixtime size.virtual size.physical \
                              pop3.uidl pop3.order";
const MAILBOX_FIELDS: &str = "messages unseen recent uidnext uidvalidity highestmodseq guid";

/// Runs `doveadm` directly on a released store, without a server.
pub(crate) struct OfflineDoveadm {
    config: PathBuf,
    store: PathBuf,
}

impl OfflineDoveadm {
    /// Returns `None` and reports a skipped test if Dovecot is not installed. With `ROOST_TESTS=require`,
    /// that is a failure.
    pub(crate) fn over(format: &str, store: &Path) -> Option<Self> {
        Self::at(&format!("{format}:{}", store.display()), store)
    }

    fn at(location: &str, store: &Path) -> Option<Self> {
        if !Path::new(DOVEADM).exists() {
            testkit::skip("doveadm is missing (Debian package dovecot-core)");
            return None;
        }
        let config = store.with_extension("conf");
        let text = format!(
            "ssl = no\nlog_path = /dev/stderr\nfirst_valid_uid = 1\nfirst_valid_gid = 1\nmail_location = {location}\n\
             namespace inbox {{\n  inbox = yes\n  separator = /\n}}\n"
        );
        std::fs::write(&config, text).unwrap();
        Some(Self { config, store: store.to_owned() })
    }

    /// Runs `doveadm` as the store's owner. Any diagnostic fails the test, except for warnings from
    /// `force-resync`.
    pub(crate) fn run(&self, words: &[&str]) -> String {
        let owner = std::fs::metadata(&self.store).unwrap();
        let mut command = Command::new(DOVEADM);
        command.arg("-c").arg(&self.config).args(words);
        command.env("HOME", &self.store).env("USER", ADA).uid(owner.uid()).gid(owner.gid());
        let ran = command.output().unwrap();
        let output = String::from_utf8_lossy(&ran.stderr);
        let is_sound = output.lines().all(|line| words[0] == "force-resync" && line.contains("Warning: "));
        assert!(ran.status.success() && is_sound, "{words:?}: {output}");
        String::from_utf8_lossy(&ran.stdout).into_owned()
    }

    fn rows(&self, words: &[&str]) -> Vec<Value> {
        let rows = self.run(&[&["-f", "json"], words].concat());
        let mut rows: Vec<Value> = serde_json::from_str(&rows).unwrap();
        for row in &mut rows {
            if let Some(flags) = row["flags"].as_str() {
                // `\Recent` is compared through each mailbox's count instead.
                let mut flags: Vec<_> = flags.split_whitespace().filter(|flag| *flag != "\\Recent").collect();
                flags.sort_unstable();
                row["flags"] = flags.join(" ").into();
            }
        }
        rows.sort_by_key(|row| {
            (row["mailbox"].to_string(), row["uid"].as_str().map(str::len), row["uid"].to_string())
        });
        rows
    }

    pub(crate) fn messages(&self) -> Vec<Value> {
        self.rows(&["fetch", MESSAGE_FIELDS, "ALL"])
    }

    pub(crate) fn mailboxes(&self) -> Vec<Value> {
        self.rows(&["mailbox", "status", MAILBOX_FIELDS, "*"])
    }

    /// Returns a mailbox's ACL entries, each as an identifier followed by its rights.
    fn acl(&self, mailbox: &str) -> Vec<String> {
        let with_lists = ["-o", "mail_plugins=acl", "-o", "plugin/acl=vfile", "-f", "json"];
        let rows = self.run(&[&with_lists[..], &["acl", "get", mailbox]].concat());
        let rows: Vec<Value> = serde_json::from_str(&rows).unwrap();
        let row =
            |row: &Value| format!("{} {}", row["id"].as_str().unwrap(), row["rights"].as_str().unwrap());
        rows.iter().map(row).collect()
    }

    fn subscriptions(&self) -> Vec<String> {
        let mut names: Vec<_> = self.run(&["mailbox", "list", "-s"]).lines().map(str::to_owned).collect();
        names.sort();
        names
    }
}

/// Converts a Roost dump into the mailbox and message rows that `doveadm` should print.
pub(crate) fn expected(dump: &Value) -> (Vec<Value>, Vec<Value>) {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let (mut mailboxes, mut all) = (Vec::new(), Vec::new());
    for mailbox in dump["mailboxes"].as_array().unwrap() {
        if !mailbox["uidvalidity"].is_u64() {
            continue;
        }
        let mut status = json!({ "mailbox": mailbox["name"] });
        for field in MAILBOX_FIELDS.split(' ') {
            status[field] = text(&mailbox[field]).into();
        }
        mailboxes.push(status);
        for message in mailbox["msgs"].as_array().unwrap() {
            let marks = ["flags", "keywords"].into_iter().flat_map(|key| message[key].as_array().unwrap());
            let mut marks: Vec<_> = marks.filter_map(Value::as_str).collect();
            marks.sort_unstable();
            all.push(json!({
                "mailbox": mailbox["name"],
                "uid": text(&message["uid"]),
                "guid": message["guid"],
                "flags": marks.join(" "),
                "modseq": text(&message["modseq"]),
                "date.received.unixtime": text(&message["internaldate"]),
                "date.saved.unixtime": text(&message["date_saved"]),
                "size.virtual": text(&message["size"]),
                "size.physical": text(&message["size_physical"]),
                "pop3.uidl": message["pop3_uidl_stored"].as_str().unwrap_or_default(),
                "pop3.order": message.get("pop3_order").map(text).unwrap_or_default(),
            }));
        }
    }
    mailboxes.sort_by_key(|mailbox| mailbox["mailbox"].to_string());
    all.sort_by_key(|row| {
        (row["mailbox"].to_string(), row["uid"].as_str().map(str::len), row["uid"].to_string())
    });
    (mailboxes, all)
}

pub(crate) fn without(keys: &[&str], mut rows: Vec<Value>) -> Vec<Value> {
    for row in &mut rows {
        let row = row.as_object_mut().unwrap();
        row.retain(|key, _| !keys.contains(&key.as_str()));
    }
    rows
}

#[track_caller]
pub(crate) fn assert_same_rows(theirs: &[Value], ours: &[Value]) {
    for (theirs, ours) in theirs.iter().zip(ours) {
        assert_eq!(theirs, ours);
    }
    assert_eq!(theirs.len(), ours.len());
}

fn release(node: &Node, format: &str) -> PathBuf {
    let store = node.path("run").join(format);
    let output = node.roost(&["release", ADA, "--to", format, store.to_str().unwrap(), "--json"]).json();
    assert_eq!(output["format"], format);
    store
}

/// Adopts a Dovecot sample, and adds messages, copies, flags and ACL entries. Returns the node and its dump.
fn account(sample: &str) -> (Node, Value) {
    let (node, _) = with_sample(sample);
    node.roost(&["mailbox", "create", ADA, "Entwürfe/R&D/neu", "-s"]).ok();
    for _ in 0..2 {
        node.save(ADA, "Entwürfe/R&D/neu", MESSAGE);
    }
    node.save(ADA, "INBOX", MESSAGE);
    for (who, rights) in [("anyone", &["lookup"][..]), ("user=bob", &["read", "write", "-write"])] {
        node.roost(&[&["acl", "set", ADA, "INBOX", who], rights].concat()).ok();
    }
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.request("b SELECT INBOX", "b OK ");
    client.request("c STORE 1:* +FLAGS (\\Flagged $Neu)", "c OK ");
    client.request("d COPY 1:* \"Entw&APw-rfe/R&-D/neu\"", "d OK ");
    client.request("e LOGOUT", "e OK ");
    let dump = node.roost(&["dump", ADA]).json();
    (node, dump)
}

#[test]
fn dovecot_shows_a_released_account_as_roost_did() {
    for sample in ["mdbox", "mdbox-migrated"] {
        let (node, dump) = account(sample);
        let (mailboxes, all) = expected(&dump);
        for format in FORMATS {
            let store = release(&node, format);
            let Some(dovecot) = OfflineDoveadm::over(format, &store) else { return };
            assert_same_rows(&dovecot.mailboxes(), &mailboxes);
            assert_same_rows(&dovecot.messages(), &all);
            let mut subscriptions: Vec<_> = dump["subscriptions"].as_array().unwrap().iter().collect();
            subscriptions.sort_by_key(|name| name.as_str());
            assert_eq!(json!(dovecot.subscriptions()), json!(subscriptions));
            assert_eq!(
                dovecot.acl("INBOX"),
                [
                    "anyone lookup",
                    "owner admin create delete expunge insert lookup post read write write-deleted write-seen",
                    "user=bob@example.org lookup read write -write",
                ]
            );
            assert_eq!(dovecot.acl("Entwürfe/R&D/neu"), [""; 0]);
            let text = dovecot.run(&["fetch", "text", "mailbox", "Entwürfe/R&D/neu", "uid", "1"]);
            assert!(text.replace('\r', "").contains("Subject: of late\n\nbody\n"), "{text}");
            // A repair finds only what the indexes already list, but gives every message a new mod-sequence.
            dovecot.run(&["force-resync", "*"]);
            let unknown = ["modseq"];
            assert_same_rows(&without(&unknown, dovecot.messages()), &without(&unknown, all.clone()));
        }
        assert_eq!(node.roost(&["dump", ADA]).json(), dump, "the account stays as it was");
    }
}

#[test]
fn roost_adopts_what_it_released() {
    for (format, name) in FORMATS.into_iter().zip(STORES) {
        let (node, dump) = account("mdbox-migrated");
        let store = release(&node, format);
        let home = node.path("mail/example.org/grace");
        let owner = std::fs::metadata(&store).unwrap();
        std::fs::create_dir(&home).unwrap();
        std::os::unix::fs::chown(&home, Some(owner.uid()), Some(owner.gid())).unwrap();
        std::fs::rename(&store, home.join(name)).unwrap();
        let again = node.roost(&["dump", GRACE]).json();
        assert_same_rows(&messages(&again), &messages(&dump));
        assert_eq!(again["subscriptions"], dump["subscriptions"]);
        for (who, may) in [("bob", "lookup read\n"), ("ada", "lookup\n")] {
            assert_eq!(node.roost(&["acl", "rights", GRACE, "INBOX", who]).ok(), may);
        }
        node.roost(&["verify", GRACE]).ok();
    }
}

/// Moves a store into Ada's home under `name`, and returns the node.
pub(crate) fn with_store(node: Node, store: &Path, name: &str) -> Node {
    let home = node.path("mail/example.org/ada");
    std::fs::create_dir_all(&home).unwrap();
    let owner = std::fs::metadata(store).unwrap();
    for directory in [home.parent().unwrap(), &home] {
        std::os::unix::fs::chown(directory, Some(owner.uid()), Some(owner.gid())).unwrap();
    }
    std::fs::rename(store, home.join(name)).unwrap();
    node
}

#[test]
fn an_account_is_unchanged_by_two_cycles_of_release_and_adoption() {
    for (format, name) in FORMATS.into_iter().zip(STORES) {
        let (mut node, _) = account("mdbox-migrated");
        for round in ["once", "twice"] {
            let store = release(&node, format);
            let Some(dovecot) = OfflineDoveadm::over(format, &store) else { return };
            // Change the account while Dovecot has it.
            let folder = format!("There {round}");
            dovecot.run(&["mailbox", "create", &folder]);
            dovecot.run(&["copy", &folder, "mailbox", "INBOX", "all"]);
            dovecot.run(&["flags", "add", "\\Answered", "mailbox", "INBOX", "all"]);
            let (mailboxes, messages) = (dovecot.mailboxes(), dovecot.messages());
            node = with_store(Node::start(), &store, name);
            let (ours, all) = expected(&node.roost(&["dump", ADA]).json());
            assert_same_rows(&mailboxes, &ours);
            assert_same_rows(&messages, &all);
        }
    }
}

#[test]
fn release_overwrites_nothing() {
    let node = Node::start();
    node.save(ADA, "INBOX", MESSAGE);
    let request = |dir: &Path| node.roost(&["release", ADA, "--to", "mdbox", dir.to_str().unwrap()]);
    let store = node.path("run/back");
    let output = request(&store).ok();
    assert!(output.contains("mail_location = mdbox:"), "{output}");
    assert!(request(&store).fails(73).contains("is not empty"));
    assert!(request(&node.path("run/../mail/example.org/ada/back")).fails(64).contains("outside"));
    assert!(request(&node.path("mail/example.org/ada/mdbox")).fails(64).contains("outside"));
    node.roost(&["mailbox", "create", ADA, "v/dbox-Mails"]).ok();
    assert!(request(&node.path("run/other")).fails(65).contains("rename it"));
}

#[test]
fn a_failed_release_leaves_a_marker_file() {
    let node = Node::start();
    node.save(ADA, "INBOX", MESSAGE);
    let inbox = node.path("mail/example.org/ada/Maildir");
    let files = ["new", "cur"].map(|part| std::fs::read_dir(inbox.join(part)).unwrap());
    let file = files.into_iter().flatten().next().unwrap().unwrap().path();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o000)).unwrap();
    let store = node.path("run/back");
    let request = || node.roost(&["release", ADA, "--to", "maildir", store.to_str().unwrap()]);
    let output = request().fails(74);
    assert!(output.contains("INBOX, UID 1") && output.contains("is incomplete"), "{output}");
    assert!(store.join("roost-release-unfinished").exists());
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
    assert!(request().fails(73).contains("has not finished"));
    std::fs::remove_dir_all(&store).unwrap();
    request().ok();
    assert!(!store.join("roost-release-unfinished").exists());
}

#[test]
fn messages_whose_files_are_gone_are_named_and_the_rest_is_released() {
    let (node, _) = with_sample("mdbox");
    node.save(ADA, "INBOX", MESSAGE);
    let dump = node.roost(&["dump", ADA]).json();
    let storage = node.path("mail/example.org/ada/mdbox/storage");
    for file in std::fs::read_dir(&storage).unwrap().map(|file| file.unwrap().path()) {
        let is_of_messages = file.file_name().unwrap().to_str().unwrap().starts_with("m.");
        is_of_messages.then(|| std::fs::remove_file(&file).unwrap());
    }
    let store = node.path("run/back");
    let output = node.roost(&["release", ADA, "--to", "mdbox", store.to_str().unwrap()]).fails(65);
    let lost: usize =
        output.split_once("the files of ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
    assert!(lost > 50 && output.contains("Archive, UID 1\n") && output.contains("and more"), "{output}");
    assert!(!store.join("roost-release-unfinished").exists());
    let Some(dovecot) = OfflineDoveadm::over("mdbox", &store) else { return };
    assert_eq!(dovecot.messages().len() + lost, expected(&dump).1.len());
}

#[test]
fn names_with_a_dot_are_released_in_the_fs_layout() {
    let (node, dump) = account("maildir-fs-layout");
    let store = node.path("run/back");
    let output = node.roost(&["release", ADA, "--to", "maildir", store.to_str().unwrap()]).ok();
    let location = format!("maildir:{}:LAYOUT=fs", store.display());
    assert!(output.contains(&format!("mail_location = {location}\n")), "{output}");
    node.roost(&["mailbox", "create", ADA, "Sent/cur"]).ok();
    let output =
        node.roost(&["release", ADA, "--to", "maildir", node.path("run/other").to_str().unwrap()]).fails(65);
    assert!(output.contains("Sent/cur") && output.contains("rename it"), "{output}");
    let Some(dovecot) = OfflineDoveadm::at(&location, &store) else { return };
    let (mailboxes, all) = expected(&dump);
    assert_same_rows(&dovecot.mailboxes(), &mailboxes);
    assert_same_rows(&dovecot.messages(), &all);
    let again = with_store(Node::start(), &store, "Maildir").roost(&["dump", ADA]).json();
    assert_same_rows(&messages(&again), &messages(&dump));
}

#[test]
fn released_file_names_keep_unknown_flag_letters_and_drop_wrong_sizes() {
    let (node, _) = with_sample("maildir-zlib");
    let cur = node.path("mail/example.org/ada/Maildir/cur");
    for name in ["1.true,S=26,W=26:2,PSZ", "2.wrong,S=9:2,P", "3.wrong,S=26,W=99:2,S"] {
        std::fs::write(cur.join(name), MESSAGE).unwrap();
    }
    let store = release(&node, "maildir");
    let files = std::fs::read_dir(store.join("cur")).unwrap();
    let names: Vec<_> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    for end in ["1.true,S=26,W=26:2,PSZ", "released,S=26,W=26:2,P", "released,S=26,W=26:2,S"] {
        assert!(names.iter().any(|name| name.ends_with(end)), "{end} among {names:?}");
    }
    let Some(dovecot) = OfflineDoveadm::over("maildir", &store) else { return };
    assert_eq!(dovecot.run(&["fetch", "text", "ALL"]).matches("Subject: of late").count(), 3);
}

#[test]
fn sieve_scripts_are_released_under_names_that_files_can_have() {
    let node = Node::start();
    node.roost_with(&["sieve", "put", ADA, "../a", "--activate"], b"keep;\n").ok();
    node.roost_with(&["sieve", "put", ADA, "_._a"], b"stop;\n").ok();
    let store = node.path("run/back");
    let output = node.roost(&["release", ADA, "--to", "mdbox", store.to_str().unwrap()]).ok();
    assert!(output.contains("a link to sieve/_._a.sieve"), "{output}");
    let text = |name: &str| std::fs::read_to_string(store.join("roost-sieve").join(name)).unwrap();
    assert_eq!([text("_._a.sieve"), text("_._a_.sieve")], ["keep;\n", "stop;\n"]);
}
