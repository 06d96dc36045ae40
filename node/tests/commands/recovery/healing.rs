//! Damages the files of a real node in many ways, and checks its log, its metrics and what clients see.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::fixtures::node::{ADA, Node, ROOST, SocketClient, eventually};
use crate::migration::legacy_stores::{messages, unpack_sample};

const HOME: &str = "mail/example.org/ada";
const UIDLIST: &str = "Maildir/dovecot-uidlist";

struct DamageCase {
    name: &'static str,
    when: DamageTiming,
    harm: fn(&mut Node),
    kind: &'static str,
    /// Expected fragments of the log line: the file name, the fault, and what was lost.
    log_fragments: [&'static str; 3],
    /// Expected change in the number of messages in INBOX.
    more: isize,
    /// Expected number of unreadable messages in INBOX, which `roost verify` must list.
    unreadable: usize,
}

#[derive(Clone, Copy)]
enum DamageTiming {
    /// Damage an account of this format that has three messages, while a client is connected.
    Running(&'static str),
    /// Like `Running`, but the node is first stopped cleanly. `Killed` kills it instead.
    Stopped(&'static str),
    Killed(&'static str),
    /// Damage this Dovecot sample before it is adopted.
    BeforeAdoption(&'static str),
}

const ENVELOPES: &str = "e FETCH 1:* ENVELOPE";
const NOTHING: &str = "Lost: nothing.";
const TEXT: &str = "Lost: their text";
const NO_MESSAGE: &str = "Lost: no message";

const fn case(
    name: &'static str,
    when: DamageTiming,
    harm: fn(&mut Node),
    kind: &'static str,
    log_fragments: [&'static str; 3],
) -> DamageCase {
    DamageCase { name, when, harm, kind, log_fragments, more: 0, unreadable: 0 }
}

const STATE_FILES: &[DamageCase] = &[
    case(
        "checkpoint garbled",
        DamageTiming::Stopped("maildir"),
        |node| edit(&newest(node, "c"), |all| all[40] ^= 0xff),
        "checkpoint",
        [".ckp", "corrupt", NOTHING],
    ),
    case(
        "checkpoint cut off",
        DamageTiming::Stopped("mdbox"),
        |node| edit(&newest(node, "c"), |all| all.truncate(50)),
        "checkpoint",
        [".ckp", "truncated", NOTHING],
    ),
    case(
        "checkpoint gone",
        DamageTiming::Stopped("sdbox"),
        |node| fs::remove_file(newest(node, "c")).unwrap(),
        "checkpoint",
        [".ckp", "is missing", NOTHING],
    ),
    case(
        "journal's tail torn",
        DamageTiming::Killed("mdbox"),
        tear_journal,
        "journal_torn",
        [".seg", "middle of a change", NOTHING],
    ),
    case(
        "journal's middle garbled",
        DamageTiming::Killed("maildir"),
        garble_journal,
        "journal_garbled",
        [".seg", "corrupt at", "Lost: changes after record"],
    ),
    case(
        "all of our own files gone",
        DamageTiming::Stopped("maildir"),
        lose_state,
        "journal_gone",
        [".roost/j", "is missing", "Lost: what only"],
    ),
    case(
        "old backup put back",
        DamageTiming::Stopped("maildir"),
        restore_backup,
        "backup",
        [".roost/j", "changes are lost", "Lost: changes after record"],
    ),
];

const MESSAGE_FILES: &[DamageCase] = &[
    DamageCase {
        more: 1,
        ..case(
            "wrong S=",
            DamageTiming::Running("maildir"),
            deliver_with_wrong_size,
            "wrong_size",
            ["h,S=5", "not the S=", NOTHING],
        )
    },
    DamageCase {
        more: 1,
        ..case(
            "two names of one file",
            DamageTiming::Running("maildir"),
            link_twice,
            "two_files",
            ["cur/1600000001", "two names", NOTHING],
        )
    },
    DamageCase {
        more: 2,
        ..case(
            "two files under one name",
            DamageTiming::Running("maildir"),
            two_files,
            "two_files",
            ["cur/1600000001", "two files", NOTHING],
        )
    },
    DamageCase {
        more: -1,
        ..case(
            "Maildir file removed",
            DamageTiming::Running("maildir"),
            remove_last,
            "file_removed",
            [".roost,S=", "INBOX, UID 3", "Lost: these messages"],
        )
    },
    DamageCase {
        unreadable: 1,
        ..case(
            "Maildir file cut off",
            DamageTiming::Running("maildir"),
            cut_last,
            "body_damaged",
            [".roost,S=", "INBOX, UID 3", TEXT],
        )
    },
    DamageCase {
        unreadable: 1,
        ..case(
            "m.N cut off",
            DamageTiming::Running("mdbox"),
            cut_last,
            "body_damaged",
            ["storage/m.", "INBOX, UID 3", TEXT],
        )
    },
    case(
        "garbage between two in m.N",
        DamageTiming::Running("mdbox"),
        garbage_before_last,
        "body_found",
        ["storage/m.", "INBOX, UID 3", NOTHING],
    ),
    DamageCase {
        unreadable: 3,
        ..case(
            "m.N removed",
            DamageTiming::Running("mdbox"),
            remove_last,
            "body_gone",
            ["storage/m.", "mailbox INBOX", TEXT],
        )
    },
    DamageCase {
        unreadable: 1,
        ..case(
            "u.N removed",
            DamageTiming::Running("sdbox"),
            remove_last,
            "body_gone",
            ["storage/u.", "INBOX, UID 3", TEXT],
        )
    },
];

const OTHERS: &[DamageCase] = &[
    DamageCase {
        more: 1,
        ..case(
            "a file without a name",
            DamageTiming::Running("maildir"),
            |node| deliver(node, "cur/:2,S", 5),
            "broken_name",
            ["cur/:2,S", "broken name", NOTHING],
        )
    },
    case(
        "a folder with a name that is none",
        DamageTiming::BeforeAdoption("maildir"),
        folder_without_a_name,
        "left_out",
        ["Maildir/.a..b", "not a valid mailbox name", "Lost: this mailbox"],
    ),
    case(
        "field cache garbled",
        DamageTiming::Stopped("mdbox"),
        garble_cache,
        "cache",
        [".cache", "corrupt", NOTHING],
    ),
];

const LISTS: &[DamageCase] = &[
    case(
        "our uidlist gone",
        DamageTiming::Running("maildir"),
        lose_our_uidlist,
        "uidlist",
        [UIDLIST, "is gone", NOTHING],
    ),
    case(
        "Dovecot's uidlist gone",
        DamageTiming::BeforeAdoption("maildir"),
        |node| fs::remove_file(at(node, UIDLIST)).unwrap(),
        "uidlist",
        [UIDLIST, "is gone", NO_MESSAGE],
    ),
    case(
        "uidlist reordered",
        DamageTiming::BeforeAdoption("maildir"),
        |node| edit_uidlist(node, |lines| lines[1..].reverse()),
        "uidlist",
        [UIDLIST, "out of order", NO_MESSAGE],
    ),
    case(
        "uidlist with a line twice",
        DamageTiming::BeforeAdoption("maildir"),
        |node| edit_uidlist(node, |lines| lines.insert(1, lines[1].clone())),
        "uidlist",
        [UIDLIST, "same file", NO_MESSAGE],
    ),
    case(
        "Dovecot's index garbled",
        DamageTiming::BeforeAdoption("maildir"),
        |node| edit(&at(node, "Maildir/dovecot.index"), |all| all.fill(b'x')),
        "former_store",
        ["Maildir/dovecot.index", "unrecognized index", "Lost: what"],
    ),
];

#[test]
fn checkpoint_and_journal_damage_is_logged_once_and_counted_and_no_uid_is_reused() {
    STATE_FILES.iter().for_each(DamageCase::run);
}

#[test]
fn message_file_damage_is_logged_once_and_counted_and_clients_stay_connected() {
    MESSAGE_FILES.iter().for_each(DamageCase::run);
}

#[test]
fn uidlist_and_dovecot_index_damage_is_logged_once_and_counted_and_no_uid_is_reused() {
    LISTS.iter().for_each(DamageCase::run);
}

#[test]
fn broken_file_names_skipped_folders_and_a_garbled_cache_are_logged_once_and_counted() {
    OTHERS.iter().for_each(DamageCase::run);
}

/// Ways to damage a file: overwrite part of it, truncate it, or delete it.
const CORRUPTIONS: [fn(&Path); 3] = [
    |file| edit(file, |all| all[30..40].fill(b'\n')),
    |file| edit(file, |all| all.truncate(all.len() - 20)),
    |file| fs::remove_file(file).unwrap(),
];

#[test]
fn a_damaged_checkpoint_is_repaired_while_a_client_stays_connected() {
    for (harm, format) in CORRUPTIONS.into_iter().zip(["maildir", "mdbox", "sdbox"]) {
        damage_in_use(format, |node| harm(&newest(node, "c")), "checkpoint", repair_and_kill);
    }
}

#[test]
fn a_damaged_journal_is_repaired_while_a_client_stays_connected() {
    for (harm, format) in CORRUPTIONS.into_iter().zip(["mdbox", "sdbox", "maildir"]) {
        damage_in_use(format, |node| harm(&newest(node, "j")), "journal_garbled", repair_and_kill);
    }
}

#[test]
fn a_journal_damaged_while_in_use_is_repaired_when_the_node_stops() {
    for (harm, format) in CORRUPTIONS.into_iter().zip(["sdbox", "maildir", "mdbox"]) {
        damage_in_use(
            format,
            |node| harm(&newest(node, "j")),
            "journal_garbled",
            |node, client, _| {
                client.request("o LOGOUT", "o OK ");
                assert!(node.stop().success());
            },
        );
    }
}

#[test]
fn a_damaged_uidlist_is_repaired_while_a_client_stays_connected() {
    // A missing uidlist is not reported if a rewrite is pending anyway. `LISTS` covers the missing file.
    for harm in &CORRUPTIONS[..2] {
        damage_in_use("maildir", |node| harm(&at(node, UIDLIST)), "uidlist", repair_and_kill);
    }
}

#[test]
fn a_corrupt_or_truncated_page_cache_is_invisible_to_a_connected_client() {
    let mut node = start("maildir");
    node.save(ADA, "INBOX", &letter(1));
    (0..2500).for_each(|number| deliver(&node, &format!("cur/{number}.M1P1.mta:2,S"), 1 + number % 7));
    node.roost(&["index", "rebuild", ADA]).ok();
    let before = select(&mut login(&node)).sizes;
    assert_eq!(before.len(), 2501);
    for harm in [(|all| all.fill(b'\n')) as fn(&mut Vec<u8>), |all| all.truncate(100)] {
        assert!(node.stop().success());
        node.start_again();
        let mut client = login(&node);
        client.request("s SELECT INBOX", "s OK ");
        let is_pages = |file: &PathBuf| file.extension().is_some_and(|end| end == "pages");
        edit(&files(&node.path("state/cache")).into_iter().find(is_pages).unwrap(), harm);
        assert_eq!(select(&mut client).sizes, before);
        client.request("a STORE 7 +FLAGS (\\Flagged)", "a OK ");
        eventually("it is counted", || {
            counters(&node).iter().any(|line| line.contains("cache")).then_some(())
        });
        let log = node.log();
        let told: Vec<_> = log.lines().filter(|line| line.contains("Lost: ")).collect();
        assert!(matches!(told[..], [line] if line.contains(".pages") && line.contains(NOTHING)), "{told:#?}");
        node.roost(&["verify", ADA]).ok();
    }
}

fn repair_and_kill(node: &mut Node, client: &mut SocketClient, kind: &str) {
    node.roost(&["verify", ADA, "--repair"]).ok();
    assert_eq!(counters(node), [format!("roost_heals_total{{kind=\"{kind}\"}} 1")]);
    assert_eq!(fetch_all(client), 3);
    node.kill();
}

/// Damages an account while a client keeps using it. The last argument must stop the node. Checks that the
/// damage was logged once, and that the restarted node has all changes.
fn damage_in_use(
    format: &str,
    harm: impl Fn(&Node),
    kind: &str,
    end: fn(&mut Node, &mut SocketClient, &str),
) {
    let mut node = start(format);
    for number in [1, 2, 4] {
        node.save(ADA, "INBOX", &letter(number));
    }
    let mut client = login(&node);
    select(&mut client);
    node.roost(&["index", "rebuild", ADA]).ok();
    client.request("a STORE 1 +FLAGS (\\Flagged)", "a OK ");
    harm(&node);
    client.request(&format!("b APPEND INBOX {{{}+}}\r\n{}", letter(5).len(), letter(5)), "b OK ");
    client.request("c STORE 2 +FLAGS (\\Deleted)", "c OK ");
    client.request("d EXPUNGE", "d OK ");
    client.request("e STORE 2 +FLAGS (\\Seen $Later)", "e OK ");
    let before = messages(&node.roost(&["dump", ADA]).json());
    end(&mut node, &mut client, kind);
    let log = node.log();
    let told: Vec<_> = log.lines().filter(|line| line.contains("Lost: ")).collect();
    assert!(
        matches!(told[..], [line] if line.contains(&format!("kind=\"{kind}\"")) && line.contains(NOTHING)),
        "{told:#?}"
    );

    node.start_again();
    assert_eq!(messages(&node.roost(&["dump", ADA]).json()), before);
    node.roost(&["verify", ADA]).ok();
    assert!(!node.log().contains("Lost: "));
}

/// A client's view of INBOX. Sizes identify messages, because no two are equal.
#[derive(Debug)]
struct InboxSizes {
    uid_validity: u64,
    uid_next: u64,
    sizes: BTreeMap<u64, u64>,
}

impl DamageCase {
    fn run(&self) {
        let Self { name, kind, log_fragments, .. } = self;
        println!("{name}");
        let (node, mut client, before) = self.set_up();
        fetch_all(&mut client);
        if *kind == "cache" {
            client.request(ENVELOPES, "number 3");
            client.read_until("e OK ");
        }
        let lines = eventually("it is in the log, and counted", || {
            client.request("n NOOP", "n OK ");
            let log = node.log();
            let lines: Vec<_> =
                log.lines().filter(|line| line.contains("Lost: ")).map(str::to_owned).collect();
            let counted = format!("roost_heals_total{{kind=\"{kind}\"}} {}", lines.len());
            (counters(&node) == [counted]).then_some(lines)
        });
        // If several messages are damaged, the owner may discover and log them separately.
        assert!(lines.len() <= self.unreadable.max(1), "{name}: {lines:#?}");
        for line in &lines {
            let all = [ADA, &format!("kind=\"{kind}\""), "File: ", "Done: "];
            assert!(log_fragments.iter().chain(&all).all(|part| line.contains(part)), "{name}: {line}");
        }

        let new = node.save(ADA, "INBOX", &letter(4));
        let after = select(&mut client);
        assert_eq!(
            after.sizes.len(),
            before.sizes.len().saturating_add_signed(self.more + 1),
            "{name}: {after:?}"
        );
        assert_eq!(fetch_all(&mut client), after.sizes.len() - self.unreadable, "{name}");
        client.request(&format!("t UID FETCH {new} BODY.PEEK[HEADER]"), "Subject: number 4");
        assert_eq!(after.uid_validity, before.uid_validity, "{name}");
        for (uid, size) in &after.sizes {
            assert!(
                before.sizes.get(uid) == Some(size) || *uid >= before.uid_next,
                "{name}: UID {uid} is another's"
            );
        }
        let verified = node.roost(&["verify", ADA]);
        let named = verified.stdout.lines().filter(|line| line.contains("INBOX, UID")).count();
        assert_eq!(
            (verified.code == 0, named),
            (self.unreadable == 0, self.unreadable),
            "{name}: {verified:?}"
        );
    }

    /// Applies the damage. Returns the node, a client with INBOX selected, and the view that clients had
    /// before.
    fn set_up(&self) -> (Node, SocketClient, InboxSizes) {
        let (mut node, mut client, mut known) = match self.when {
            DamageTiming::BeforeAdoption(sample) => {
                let mut node = start("maildir");
                let known = known_to_dovecot(&unpack_sample(sample, &node, "ada"));
                (self.harm)(&mut node);
                let mut client = login(&node);
                select(&mut client);
                return (node, client, known);
            }
            DamageTiming::Running(format) | DamageTiming::Stopped(format) | DamageTiming::Killed(format) => {
                let node = start(format);
                for number in 1..=3 {
                    node.save(ADA, "INBOX", &letter(number));
                }
                let mut client = login(&node);
                let known = select(&mut client);
                (node, client, known)
            }
        };
        if let DamageTiming::Running(_) = self.when {
            // Flush pending renames, so that they cannot race with the damage.
            node.roost(&["index", "rebuild", ADA]).ok();
            (self.harm)(&mut node);
            return (node, client, known);
        }
        client.request("o LOGOUT", "o OK ");
        if let DamageTiming::Killed(_) = self.when {
            node.kill();
        } else {
            node.roost(&["index", "rebuild", ADA]).ok();
            node.stop();
        }
        (self.harm)(&mut node);
        node.start_again();
        if self.kind == "backup" {
            node.roost(&["account", "restored", ADA]).ok();
            known.uid_next += 1;
        }
        let mut client = login(&node);
        select(&mut client);
        (node, client, known)
    }
}

fn start(format: &str) -> Node {
    Node::prepare()
        .with_mail(&format!("format = {format:?}"))
        .with_listen("admin_http = [\"127.0.0.1:0\"]")
        .started()
}

/// Message 3 is large enough to be sent in several chunks, and the first chunks survive its truncation.
fn letter(number: usize) -> String {
    let lines = if number == 3 { 4000 } else { number };
    format!("Subject: number {number}\r\n\r\n{}", "All work and no play.\r\n".repeat(lines))
}

fn login(node: &Node) -> SocketClient {
    let mut client = node.connect("imap");
    client.read_until("* OK ");
    client.request(&format!("l LOGIN {ADA} secret"), "l OK ");
    client
}

fn select(client: &mut SocketClient) -> InboxSizes {
    let number = |text: &str, after: &str| {
        let (_, rest) = text.split_once(after)?;
        rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
    };
    let selected = client.request("s SELECT INBOX", "s OK ");
    let fetched = client.request("u UID FETCH 1:* RFC822.SIZE", "u OK ");
    let sizes = fetched.lines().filter_map(|line| number(line, "UID ").zip(number(line, "RFC822.SIZE ")));
    InboxSizes {
        uid_validity: number(&selected, "UIDVALIDITY ").unwrap(),
        uid_next: number(&selected, "UIDNEXT ").unwrap(),
        sizes: sizes.collect(),
    }
}

fn known_to_dovecot(expected: &serde_json::Value) -> InboxSizes {
    let inbox =
        expected["mailboxes"].as_array().unwrap().iter().find(|mailbox| mailbox["name"] == "INBOX").unwrap();
    let number = |value: &serde_json::Value| value.as_u64().unwrap();
    let messages = inbox["msgs"].as_array().unwrap().iter();
    InboxSizes {
        uid_validity: number(&inbox["uidvalidity"]),
        uid_next: number(&inbox["uidnext"]),
        sizes: messages.map(|message| (number(&message["uid"]), number(&message["size"]))).collect(),
    }
}

/// Returns the number of readable messages. The FETCH must complete, with any status.
fn fetch_all(client: &mut SocketClient) -> usize {
    client.request("fetch-all UID FETCH 1:* BODY.PEEK[]", "fetch-all ").matches("BODY[] {").count()
}

/// Returns the `roost_heals_total` lines of `/metrics`.
fn counters(node: &Node) -> Vec<String> {
    let page = node.http_get("/metrics");
    page.lines().filter(|line| line.starts_with("roost_heals_total")).map(str::to_owned).collect()
}

fn at(node: &Node, below: &str) -> PathBuf {
    node.path(HOME).join(below)
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Returns the newest checkpoint (`c`) or journal segment (`j`).
fn newest(node: &Node, directory: &str) -> PathBuf {
    files(&at(node, ".roost").join(directory)).into_iter().max().unwrap()
}

/// Modifies a file in place.
fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut all = fs::read(path).unwrap();
    change(&mut all);
    fs::write(path, all).unwrap();
}

fn positions(all: &[u8], wanted: &[u8]) -> Vec<usize> {
    (0..all.len()).filter(|at| all[*at..].starts_with(wanted)).collect()
}

/// Returns the file that holds the third message.
fn last(node: &Node) -> PathBuf {
    let all =
        ["Maildir/cur", "Maildir/new", "mdbox/storage", "sdbox/storage"].map(|below| files(&at(node, below)));
    all.concat().into_iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap()
}

fn remove_last(node: &mut Node) {
    fs::remove_file(last(node)).unwrap();
}

fn cut_last(node: &mut Node) {
    edit(&last(node), |all| all.truncate(all.len() - 10_000));
}

fn garbage_before_last(node: &mut Node) {
    edit(&last(node), |all| {
        let header = positions(all, b"\x01\x02N ")[2];
        all.splice(header..header, [0xa5; 77]);
    });
}

/// Appends the first few bytes of a 200-byte record.
fn tear_journal(node: &mut Node) {
    edit(&newest(node, "j"), |all| all.extend(b"\xc8\0\0\0half of it"));
}

/// Corrupts the journal record of the second message.
fn garble_journal(node: &mut Node) {
    edit(&newest(node, "j"), |all| {
        let second = positions(all, format!(".roost,S={}", letter(2).len()).as_bytes())[0];
        all[second] ^= 0xff;
    });
}

fn lose_state(node: &mut Node) {
    fs::remove_dir_all(at(node, ".roost")).unwrap();
    fs::remove_dir_all(node.path("state")).unwrap();
}

/// Takes a backup, saves a fourth message, and restores the backup.
fn restore_backup(node: &mut Node) {
    let backup = node.path("backup");
    fs::create_dir(&backup).unwrap();
    let all = [node.path("mail"), node.path("state")];
    assert!(Command::new("cp").arg("--archive").args(&all).arg(&backup).status().unwrap().success());
    node.start_again();
    assert_eq!(node.save(ADA, "INBOX", &letter(5)), 4);
    node.stop();
    for directory in all {
        fs::remove_dir_all(&directory).unwrap();
        fs::rename(backup.join(directory.file_name().unwrap()), directory).unwrap();
    }
}

/// Delivers atomically through `tmp/`, as an external delivery agent would.
fn deliver(node: &Node, name: &str, number: usize) {
    fs::write(at(node, "Maildir/tmp/new"), letter(number)).unwrap();
    fs::rename(at(node, "Maildir/tmp/new"), at(node, "Maildir").join(name)).unwrap();
}

fn deliver_with_wrong_size(node: &mut Node) {
    deliver(node, "new/1600000001.M1P1.h,S=5,W=5", 5);
}

fn two_files(node: &mut Node) {
    deliver(node, "cur/1600000001.M1P1.h:2,S", 5);
    deliver(node, "cur/1600000001.M1P1.h:2,FS", 6);
}

fn link_twice(node: &mut Node) {
    deliver(node, "cur/1600000001.M1P1.h:2,S", 5);
    fs::hard_link(
        at(node, "Maildir/cur/1600000001.M1P1.h:2,S"),
        at(node, "Maildir/cur/1600000001.M1P1.h:2,FS"),
    )
    .unwrap();
}

fn folder_without_a_name(node: &mut Node) {
    for part in ["cur", "new", "tmp"] {
        fs::create_dir_all(at(node, "Maildir/.a..b").join(part)).unwrap();
    }
}

/// Fills the field cache by fetching envelopes, and then corrupts it.
fn garble_cache(node: &mut Node) {
    node.start_again();
    let mut client = login(node);
    select(&mut client);
    client.request(ENVELOPES, "e OK ");
    client.request("o LOGOUT", "o OK ");
    node.stop();
    edit(&files(&node.path("state/cache"))[0], |all| {
        for at in positions(all, b"number 3") {
            all[at] = b'N';
        }
    });
}

fn lose_our_uidlist(node: &mut Node) {
    let written = fs::read(at(node, UIDLIST)).unwrap();
    fs::remove_file(at(node, UIDLIST)).unwrap();
    let output = node.roost(&["verify", ADA]).ok();
    assert!(output.contains("put right: it is gone"), "{output}");
    assert_eq!(fs::read(at(node, UIDLIST)).unwrap(), written);
}

fn edit_uidlist(node: &Node, change: fn(&mut Vec<String>)) {
    let text = fs::read_to_string(at(node, UIDLIST)).unwrap();
    let mut lines: Vec<_> = text.split_inclusive('\n').map(str::to_owned).collect();
    change(&mut lines);
    fs::write(at(node, UIDLIST), lines.concat()).unwrap();
}

#[test]
fn verify_is_throttled_reports_progress_and_resumes_within_an_account() {
    const MESSAGES: u64 = 100;
    let node = start("mdbox");
    let mut client = login(&node);
    // Each message takes about a second at the throttled rate, so the run cannot finish before it is
    // interrupted.
    let message = letter(45);
    let all = format!(" {{{}+}}\r\n{message}", message.len()).repeat(MESSAGES as usize);
    client.request(&format!("a APPEND INBOX{all}"), "a OK ");

    let began = Instant::now();
    let mut slow = Command::new(ROOST);
    slow.arg("--socket").arg(node.path("run/admin")).args(["verify", ADA, "--throttle", "1"]);
    let mut slow = slow.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut told = BufReader::new(slow.stderr.take().unwrap());
    let mut line = String::new();
    told.read_line(&mut line).unwrap();
    let done = line.strip_prefix("verify: ").and_then(|rest| rest.strip_suffix(" of 100 messages\n"));
    let done: u64 = done.unwrap_or_else(|| panic!("{line:?}")).parse().unwrap();
    assert!(done <= began.elapsed().as_secs() + 1, "{done} in {:?}", began.elapsed());
    eventually("it has noted how far it is", || at(&node, ".roost/verifying").exists().then_some(()));
    slow.kill().unwrap();
    slow.wait().unwrap();

    let rest = node.roost(&["verify", ADA, "--unless-since", "1d", "--json"]).json();
    let [before, now] = ["read_before", "messages"].map(|key| rest[key].as_u64().unwrap());
    assert!(before > 0 && before + now == MESSAGES, "{rest}");
    assert_eq!(node.roost(&["verify", ADA, "--json"]).json()["messages"], MESSAGES, "only if it is told to");
}
