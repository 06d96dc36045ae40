//! Adoption of the sample stores that Dovecot and Courier wrote. Clients must see no change.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::fixtures::node::{ADA, GRACE, Node, SocketClient, eventually};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair};

/// Starts a node with this sample as Ada's home. Returns the node and the sample's expected dump.
pub(crate) fn with_sample(sample: &str) -> (Node, Value) {
    let node = Node::start();
    let expected = unpack_sample(sample, &node, "ada");
    (node, expected)
}

fn samples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../mail/store/samples")
}

/// Unpacks a sample as the home of the example.org user `local`, and returns its expected dump.
pub(crate) fn unpack_sample(sample: &str, node: &Node, local: &str) -> Value {
    let home = node.path("mail/example.org").join(local);
    std::fs::create_dir_all(&home).unwrap();
    let archive = samples().join(format!("{sample}.tar.gz"));
    let unpack = ["--strip-components=1", "--extract", "--preserve-permissions", "--file"];
    let mut tar = Command::new("tar");
    let tar = tar.args(unpack).arg(&archive).arg("--directory").arg(&home).arg("home");
    assert!(tar.status().unwrap().success());
    node.take_ownership("mail/example.org");
    let home = node.path("mail/example.org");
    std::fs::set_permissions(&home, std::fs::Permissions::from_mode(0o700)).unwrap();
    let told = ["--extract", "--to-stdout", "--file"];
    let told = Command::new("tar").args(told).arg(&archive).arg("expected.json").output().unwrap();
    serde_json::from_slice(&told.stdout).unwrap()
}

/// Extracts the mailbox and message fields on which a dump and a sample's expected dump must agree.
pub(crate) fn messages(store: &Value) -> Vec<Value> {
    const COMPARED_FIELDS: [&str; 10] = [
        "uid",
        "flags",
        "keywords",
        "internaldate",
        "size",
        "size_physical",
        "body_sha256",
        "pop3_uidl_stored",
        "pop3_order",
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
        let head = of(&["name", "uidvalidity", "uidnext", "guid"], mailbox);
        let messages =
            mailbox["msgs"].as_array().unwrap().iter().map(move |message| of(&COMPARED_FIELDS, message));
        std::iter::once(head).chain(messages.collect::<Vec<_>>())
    });
    all.collect()
}

/// Flattens a dump into a map keyed by mailbox, UID and field name.
fn flatten_dump(sample: &str, store: &Value) -> BTreeMap<String, Value> {
    let mut facts = BTreeMap::from([("subscriptions".to_owned(), store["subscriptions"].clone())]);
    for mailbox in store["mailboxes"].as_array().unwrap() {
        let name = mailbox["name"].as_str().unwrap();
        for (key, value) in mailbox.as_object().unwrap().iter().filter(|(key, _)| *key != "msgs") {
            facts.insert(format!("{name} {key}"), value.clone());
        }
        for message in mailbox["msgs"].as_array().into_iter().flatten() {
            // In samples other than mdbox, the save date is only the time at which the files were copied.
            let is_known = |key: &str| key != "date_saved" || sample.starts_with("mdbox");
            for (key, value) in message.as_object().unwrap().iter().filter(|(key, _)| is_known(key)) {
                facts.insert(format!("{name} {} {key}", message["uid"]), value.clone());
            }
        }
    }
    // Test nodes format UIDLs as `%v.%u`, while the samples use Dovecot's default format.
    let as_by_default = |uidl: &Value| match uidl.as_str().unwrap().split_once('.') {
        Some((validity, uid)) => {
            json!([uid, validity].map(|n| format!("{:08x}", n.parse::<u32>().unwrap())).concat())
        }
        None => uidl.clone(),
    };
    facts.insert(
        "pop3".to_owned(),
        store["pop3_uidl_inbox"].as_array().unwrap().iter().map(as_by_default).collect(),
    );
    facts
}

/// Prefixes of samples and mailboxes whose Dovecot index is stale, damaged or missing. Their mod-sequences
/// continue above the old values.
const RAISED_MODSEQS: [(&str, &str); 6] = [
    ("maildir", "Touched "),
    ("maildir-no-index", ""),
    ("mdbox-garbage-index", "INBOX "),
    ("mdbox-torn-log", "Archive "),
    ("mdbox-torn-log", "INBOX "),
    ("sdbox-no-index", "INBOX "),
];

/// Returns the keys at which a dump differs from the expected one. `is_alone` means that there is no peer
/// site, so mod-sequences are preserved.
fn differences(sample: &str, dumped: &Value, expected: &Value, is_alone: bool) -> Vec<String> {
    let is_changed = |at: &str| {
        let is_of =
            |(samples, mailbox): &(&str, &str)| sample.starts_with(samples) && at.starts_with(mailbox);
        !is_alone || RAISED_MODSEQS.iter().any(is_of)
    };
    let (ours, theirs) = (flatten_dump(sample, dumped), flatten_dump(sample, expected));
    let differs = |at: &&String| match (ours.get(*at), theirs.get(*at)) {
        (Some(ours), Some(theirs)) if at.ends_with("modseq") && is_changed(at) => {
            ours.as_u64() <= theirs.as_u64()
        }
        (ours, theirs) => ours != theirs,
    };
    // Report a message that only one side has once, not once for each field.
    let is_of_lone_message = |at: &&String| {
        let uid = format!("{} uid", at.rsplit_once(' ').unwrap_or_default().0);
        **at != uid && ours.contains_key(&uid) != theirs.contains_key(&uid)
    };
    let all: BTreeSet<_> = ours.keys().chain(theirs.keys()).collect();
    all.into_iter().filter(differs).filter(|at| !is_of_lone_message(at)).cloned().collect()
}

pub(crate) fn assert_matches_sample(sample: &str, node: &Node, expected: &Value) {
    assert_eq!(differences(sample, &node.roost(&["dump", ADA]).json(), expected, true), [""; 0], "{sample}");
}

/// The fields that cannot be recovered from each damaged sample. The tests of `store::dovecot` explain why.
const UNRECOVERABLE: [(&str, &str); 6] = [
    ("maildir-bad-uidlist-line", "INBOX 9 pop3_uidl_stored"),
    (
        "maildir-no-index",
        "Entwürfe recent, INBOX recent, Many keywords 1 keywords, Projects/2024/Q1 recent, R&D recent, Sent recent",
    ),
    ("mdbox-garbage-index", "INBOX 21 uid, INBOX 65560 uid, INBOX recent, INBOX uidnext, pop3"),
    (
        "mdbox-truncated-m-file",
        "Projects/2025/Q1 11 body_sha256, Projects/2025/Q1 11 internaldate, Projects/2025/Q1 11 size, \
         Projects/2025/Q1 11 size_physical, Sent 12 body_sha256, Sent 12 internaldate, Sent 12 size, Sent 12 size_physical, \
         Входящие/日本語 11 body_sha256, Входящие/日本語 11 internaldate, Входящие/日本語 11 size, Входящие/日本語 11 size_physical",
    ),
    (
        "sdbox-no-index",
        "INBOX 1 flags, INBOX 2 flags, INBOX 2 keywords, INBOX 4 flags, INBOX 4 keywords, INBOX 7 flags, INBOX 9 flags, \
         INBOX 9 keywords, INBOX recent, INBOX unseen",
    ),
    (
        "sdbox-truncated-u-file",
        "INBOX 9 body_sha256, INBOX 9 guid, INBOX 9 internaldate, INBOX 9 size, INBOX 9 size_physical",
    ),
];

#[test]
fn every_sample_is_served_in_place_unchanged_except_for_unrecoverable_fields() {
    let files =
        std::fs::read_dir(samples()).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    // The Courier sample has different fields and its own test.
    let all: Vec<_> = files
        .filter_map(|file| Some(file.strip_suffix(".tar.gz")?.to_owned()))
        .filter(|name| name != "courier")
        .collect();
    assert!(all.len() >= 20, "{all:?}");
    let mut node = Node::start();
    let users: String =
        all.iter().map(|sample| format!("{sample}@example.org:{{PLAIN}}secret::::::\n")).collect();
    std::fs::write(node.path("users"), users).unwrap();
    let expected: Vec<_> = all.iter().map(|sample| unpack_sample(sample, &node, sample)).collect();
    for when in ["at first", "after a restart"] {
        node.stop();
        node.start_again();
        let dumps = node.roost(&["dump", "-A"]).json();
        let unexpected = all.iter().zip(&expected).filter_map(|(sample, expected)| {
            let truth = expected.get("before_damage").unwrap_or(expected);
            let different = differences(sample, &dumps[format!("{sample}@example.org")], truth, true);
            let lost =
                UNRECOVERABLE.iter().find(|(damaged, _)| damaged == sample).map_or("", |(_, lost)| lost);
            (different.join(", ") != lost).then_some((sample, different))
        });
        assert_eq!(unexpected.collect::<Vec<_>>(), [], "{when}");
    }
    let verified = node.roost(&["verify", "-A"]);
    let mut damaged: Vec<_> = verified
        .stdout
        .lines()
        .filter_map(|line| Some(line.split_once("@example.org: DAMAGED")?.0))
        .collect();
    damaged.sort_unstable();
    assert_eq!((verified.code, damaged), (65, vec!["mdbox-truncated-m-file", "sdbox-truncated-u-file"]));
    for sample in ["mdbox-truncated-m-file", "sdbox-truncated-u-file"] {
        node.roost(&["account", "accept-loss", &format!("{sample}@example.org"), "--yes"]).ok();
    }
    node.roost(&["verify", "-A"]).ok();
}

#[test]
fn qresync_with_a_dovecot_modseq_returns_exactly_the_later_changes() {
    for sample in ["maildir", "mdbox", "sdbox"] {
        let (node, expected) = with_sample(sample);
        let inbox =
            expected["mailboxes"].as_array().unwrap().iter().find(|one| one["name"] == "INBOX").unwrap();
        let (messages, highest) =
            (inbox["msgs"].as_array().unwrap(), inbox["highestmodseq"].as_u64().unwrap());
        let mut session = Session::login(&node.imap());
        session.request("ENABLE QRESYNC");
        let since = |session: &mut Session, told: u64| {
            let output =
                session.request(&format!("SELECT INBOX (QRESYNC ({} {told}))", inbox["uidvalidity"]));
            (output.matches(" FETCH (").count(), output.contains("* VANISHED"))
        };
        assert_eq!(since(&mut session, highest), (0, false), "{sample}");
        let later = messages.iter().filter(|message| message["modseq"].as_u64() > Some(highest - 3)).count();
        assert_eq!(since(&mut session, highest - 3), (later, true), "{sample}");
        session.request("STORE 1 +FLAGS ($New)");
        session.request("MOVE 2 Sent");
        assert_eq!(since(&mut session, highest), (1, true), "{sample}");
    }
}

#[test]
fn list_keeps_marking_the_mailboxes_that_dovecot_marked() {
    let (node, _) = with_sample("mdbox");
    let mut session = Session::login(&node.imap());
    let listed = |session: &mut Session, name: &str| session.request(&format!("LIST \"\" {name}"));
    session.request("SELECT Sent");
    session.request("UNSELECT");
    assert!(listed(&mut session, "Sent").contains("\\Unmarked"));
    for name in ["Sent", "INBOX"] {
        node.save(ADA, name, "Subject: new\r\n\r\n");
    }
    assert!(listed(&mut session, "Sent").contains("\\Marked"));
    assert!(!listed(&mut session, "INBOX").contains("arked"));
}

#[test]
fn pop3_keeps_the_message_order_of_the_previous_server() {
    let (node, _) = with_sample("mdbox-migrated");
    let mut client = node.connect("pop3");
    client.read_until("+OK");
    client.request(&format!("USER {ADA}\r\nPASS secret"), "+OK Maildrop has 6 ");
    let listed = client.request("UIDL", "\r\n.\r\n");
    assert!(
        listed.contains("\n1 0000000a6b027301\r\n2 000000086b027301\r\n3 000000016b027301\r\n4 "),
        "{listed}"
    );
    client.request("DELE 1", "+OK");
    client.request("QUIT", "+OK");
    let dumped = node.roost(&["dump", ADA]).json();
    let inbox =
        dumped["mailboxes"].as_array().unwrap().iter().find(|mailbox| mailbox["name"] == "INBOX").unwrap();
    let left: Vec<_> = inbox["msgs"].as_array().unwrap().iter().map(|message| &message["uid"]).collect();
    assert_eq!(left, [1, 5, 8, 9, 11]);
}

#[test]
fn a_quota_from_maildirsize_is_enforced_and_written_back_on_release() {
    let (node, _) = with_sample("maildir");
    let maildir = node.path("mail/example.org/ada/Maildir");
    std::fs::write(maildir.join("maildirsize"), "9000000S,5C\n100 1\n").unwrap();
    let would = node.roost(&["adopt", maildir.to_str().unwrap(), "--user", ADA, "--dry-run"]).ok();
    assert!(would.contains("maildirsize: 9000000 bytes, 5 messages"), "{would}");
    let output = node.deliver_to(ADA, "1");
    assert!(output.starts_with("552 5.2.2 "), "{output}");
    let back = node.path("run/back");
    let released = node.roost(&["release", ADA, "--to", "maildir", back.to_str().unwrap(), "--json"]).json();
    let file = std::fs::read_to_string(back.join("maildirsize")).unwrap();
    assert!(
        file.starts_with("9000000S,5C\n") && file.ends_with(&format!(" {}\n", released["messages"])),
        "{file}"
    );
}

#[test]
fn mail_in_an_old_store_is_copied_moved_and_deleted_beside_new_mail() {
    let (node, expected) = with_sample("mdbox");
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
    let mut client: SocketClient = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    client.request("b SELECT INBOX", &format!("* {} EXISTS", inbox + 1));
    client.read_until("b OK ");
    client.request("c COPY 1 Archive", "c OK ");
    client.request("d MOVE 1 Archive", "d OK ");
    client.request("e STORE 1 +FLAGS (\\Deleted)", "e OK ");
    client.request("f EXPUNGE", "f OK ");
    client.request("g SELECT Archive", &format!("* {} EXISTS", archive + 2));
    client.read_until("g OK ");
    let fetched = client.request(&format!("h FETCH {}:* (BODY[])", archive + 1), "h OK ");
    let bodies: Vec<_> = fetched.split("* ").filter(|one| one.contains("FETCH")).collect();
    let text = |one: &str| one.split_once("}\r\n").unwrap().1.to_owned();
    assert_eq!(
        text(bodies[0]).trim_end_matches([')', '\r', '\n']),
        text(bodies[1]).split("\r\nh OK").next().unwrap().trim_end_matches([')', '\r', '\n'])
    );
    node.roost(&["verify", ADA]).ok();
    assert!(store == files(&node), "the legacy store is unchanged, so a rollback works");
}

#[test]
fn adopt_describes_the_store_and_then_serves_it() {
    let (node, expected) = with_sample("mdbox");
    let (home, elsewhere) = (node.path("mail/example.org/ada"), node.path("elsewhere"));
    let store = home.join("mdbox");
    let path = store.to_str().unwrap();
    let would = node.roost(&["adopt", path, "--user", ADA, "--dry-run", "--json"]).json();
    assert_eq!((&would["format"], &would["served_before"]), (&"mdbox".into(), &false.into()));
    assert!(!home.join(".roost").exists(), "nothing was done");
    let output = node.roost(&["adopt", "nowhere", "--user", ADA]).fails(64);
    assert!(output.contains("/nowhere is not a Maildir"), "{output}");
    std::fs::create_dir(&elsewhere).unwrap();
    let output = node.roost(&["adopt", elsewhere.to_str().unwrap(), "--user", ADA]).fails(64);
    assert!(output.contains("is not a Maildir"), "{output}");
    let output = node.roost(&["adopt", path, "--user", GRACE]).fails(64);
    assert!(output.contains("move it to"), "{output}");
    let output = node.roost(&["adopt", path, "--user", ADA]).ok();
    assert!(
        output.contains("Clients find this as it was") && output.contains("Projects/2025/Q1"),
        "{output}"
    );
    assert_matches_sample("mdbox", &node, &expected);
    let again = node.roost(&["adopt", path, "--user", ADA]).ok();
    assert!(again.contains("served already"), "{again}");
}

/// Both sites start from the same store, as after Dovecot replication or a volume copy.
#[test]
fn a_store_adopted_at_both_sites_becomes_one_account_with_its_original_uids() {
    for sample in ["maildir", "mdbox", "sdbox"] {
        let Pair { a, b, _pki } = pair([("", ""), ("", "")]);
        b.roost(&["replication", "pause", "a"]).ok();
        a.wait_for_peers(false);
        let expected = unpack_sample(sample, &a, "ada");
        unpack_sample(sample, &b, "ada");
        for site in [&a, &b] {
            let dumped = site.roost(&["dump", ADA]).json();
            assert_eq!(differences(sample, &dumped, &expected, false), [""; 0], "{sample}");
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
fn a_courier_store_keeps_its_mailbox_names_and_uids() {
    let (mut node, expected) = with_sample("courier");
    node.stop();
    let config = std::fs::read_to_string(node.path("roost.toml")).unwrap();
    let quirks = "[quirks]\nimap_separator = \".\"\nimap_below_inbox = true\n";
    std::fs::write(node.path("roost.toml"), config.replace("[quirks]\n", quirks)).unwrap();
    node.start_again();
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("a LOGIN {ADA} secret"), "a OK ");
    let listed = client.request("b LSUB \"\" *", "b OK ");
    assert!(listed.contains("\"INBOX.Sent\"") && listed.contains("\"INBOX.Entw&APw-rfe\""), "{listed}");
    client.request("c STATUS INBOX.Entw&APw-rfe (MESSAGES)", "(MESSAGES 1)");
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
