//! Maildirs written by other programs or edited by hand, and unusual folder names.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use model::utf7::encode_utf7;

use super::dbox;
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, GRACE, Node, SocketClient, eventually};
use crate::fixtures::old_server::number_after;

const MESSAGE: &str = "Subject: hello\n\nfirst line\nsecond line\n";
const FILE: &str = "cur/1600000001.M1P1.mx:2,";
/// "Büro" with a combining diaeresis, and with the composed letter.
const DECOMPOSED: &str = "Bu&Awg-ro";
const COMPOSED: &str = "B&APw-ro";

fn maildir(node: &Node) -> PathBuf {
    node.path("mail/example.org/ada/Maildir")
}

fn put(node: &Node, below: &str, bytes: impl AsRef<[u8]>) {
    let path = maildir(node).join(below);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
}

/// Makes the node's user the owner of the mail tree, and logs in as Ada.
fn log_in(node: &Node) -> SocketClient {
    node.take_ownership("mail");
    let mut client = node.connect("imap");
    client.read_until("\r\n");
    ask(&mut client, &format!("LOGIN {ADA} secret"));
    client
}

/// Returns the untagged responses of a command that must succeed.
#[track_caller]
fn ask(client: &mut SocketClient, command: &str) -> String {
    let (untagged, result) = try_ask(client, command);
    assert!(result.starts_with("OK"), "{command}: {result}");
    untagged
}

fn try_ask(client: &mut SocketClient, command: &str) -> (String, String) {
    (client.request(&format!("tag# {command}"), "tag# "), client.read_until("\r\n"))
}

#[track_caller]
fn expect(client: &mut SocketClient, command: &str, wanted: &str) {
    let received = ask(client, command);
    assert!(received.contains(wanted), "{command}: no {wanted:?} in {received}");
}

fn gzip(text: &str) -> Vec<u8> {
    let mut child = Command::new("gzip").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    child.wait_with_output().unwrap().stdout
}

#[test]
fn wrong_sizes_in_file_names_do_not_change_what_clients_get() {
    let (node, size, wire) = (Node::start(), MESSAGE.len(), MESSAGE.replace('\n', "\r\n"));
    put(&node, &format!("cur/1.a,S={size},W={size}:2,"), MESSAGE);
    put(&node, &format!("cur/2.a,S={size},W={size}:2,"), gzip(MESSAGE));
    put(&node, "cur/3.a,S=7:2,", gzip(MESSAGE));
    put(&node, "cur/4.a,S=7000,W=7000:2,", gzip(MESSAGE));
    let mut client = log_in(&node);
    expect(&mut client, "EXAMINE INBOX", "* 4 EXISTS");
    let mut pop3 = node.connect("pop3");
    pop3.read_until("\r\n");
    pop3.request(&format!("USER {ADA}"), "\r\n");
    pop3.request("PASS secret", "\r\n");
    for number in 1..=4 {
        expect(
            &mut client,
            &format!("FETCH {number} BODY.PEEK[]"),
            &format!("{{{}}}\r\n{wire})", wire.len()),
        );
        assert!(pop3.request(&format!("RETR {number}"), "\r\n.\r\n").ends_with(&format!("{wire}.\r\n")));
    }
    node.roost(&["verify", ADA]).ok();
}

#[test]
fn entries_that_are_not_files_are_left_alone() {
    let node = Node::start();
    for folder in ["", ".Work/"] {
        put(&node, &format!("{folder}{FILE}"), MESSAGE);
        put(&node, &format!("{folder}dovecot-uidlist"), "3 V1600000000 N2\n1 :1600000001.M1P1.mx\n");
        for part in ["cur", "new", "tmp"] {
            put(&node, &format!("{folder}{part}/backup/note"), "mine");
            let directory = maildir(&node).join(folder).join(part);
            symlink("circle", directory.join("circle")).unwrap();
            symlink("backup", directory.join("linked")).unwrap();
            symlink("nowhere", directory.join("dangling")).unwrap();
            nix::unistd::mkfifo(&directory.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        }
    }
    symlink(".circle", maildir(&node).join(".circle")).unwrap();
    let mut client = log_in(&node);
    for mailbox in ["INBOX", "Work"] {
        assert_eq!(node.save(ADA, mailbox, MESSAGE), 2);
        expect(&mut client, &format!("SELECT {mailbox}"), "* 2 EXISTS");
    }
    assert!(maildir(&node).join("new/backup/note").exists());
}

#[test]
fn folders_are_served_under_the_names_of_their_directories() {
    let mut node = Node::start();
    let (long, deep) = (["Invoices and receipts of the year"; 7].join("/"), ["d"; 30].join("/"));
    let names = [&long, &deep, &encode_utf7(&"\u{8acb}".repeat(90)), DECOMPOSED, COMPOSED];
    let directory = |name: &str| format!(".{}", name.replace('/', "."));
    put(&node, FILE, MESSAGE);
    names.iter().for_each(|name| put(&node, &format!("{}/{FILE}", directory(name)), MESSAGE));
    // This name fits in a directory entry as UTF-8, but not as modified UTF-7.
    let cyrillic = "\u{436}".repeat(110);
    put(&node, &format!(".{cyrillic}/{FILE}"), MESSAGE);
    for _ in ["adopted", "opened again"] {
        let mut client = log_in(&node);
        for name in names.iter().chain([&&*encode_utf7(&cyrillic)]) {
            expect(&mut client, "LIST \"\" *", name);
            expect(&mut client, &format!("STATUS \"{name}\" (MESSAGES)"), "(MESSAGES 1)");
        }
        assert!(names.iter().all(|name| maildir(&node).join(directory(name)).join(FILE).exists()));
        node.stop();
        node.start_again();
    }
}

#[test]
fn a_mailbox_is_listed_as_it_was_created_and_found_by_every_spelling() {
    for (created, other) in [(DECOMPOSED, COMPOSED), (COMPOSED, DECOMPOSED)] {
        let node = Node::start();
        let mut client = log_in(&node);
        ask(&mut client, &format!("CREATE {created}"));
        assert!(try_ask(&mut client, &format!("CREATE {other}")).1.contains("ALREADYEXISTS"));
        for spelling in [created, other] {
            expect(&mut client, &format!("LIST \"\" {spelling}"), created);
        }
        ask(&mut client, &format!("APPEND {other} {{4+}}\r\na: b"));
        expect(&mut client, &format!("SELECT {other}"), "* 1 EXISTS");
        ask(&mut client, "UNSELECT");
        ask(&mut client, &format!("SUBSCRIBE {other}"));
        expect(&mut client, "LSUB \"\" *", created);
        ask(&mut client, &format!("UNSUBSCRIBE {other}"));
        assert!(!ask(&mut client, "LSUB \"\" *").contains("LSUB"));
        ask(&mut client, &format!("CREATE {other}/Old"));
        expect(&mut client, "LIST \"\" *", &format!("{created}/Old"));
        ask(&mut client, &format!("RENAME {other} Office"));
        expect(&mut client, "LIST \"\" *", "Office/Old");
    }
}

#[test]
fn a_store_takes_every_name_that_it_can_hold() {
    let long = "x".repeat(300);
    for format in ["mdbox", "sdbox"] {
        let node = dbox::start(format);
        let mut client = log_in(&node);
        for name in ["example.com/St. Ives", &long] {
            ask(&mut client, &format!("CREATE \"{name}\""));
            assert_eq!(node.save(ADA, name, MESSAGE), 1);
        }
    }
    let node = Node::start();
    let mut client = log_in(&node);
    ask(&mut client, &format!("CREATE {}", &long[..254]));
    assert!(try_ask(&mut client, &format!("CREATE {}", &long[..255])).1.contains("255 bytes"));
}

/// Encodes a pending change for `dovecot.index.log`: its length in four 7-bit groups, its type and its
/// fields.
fn request(kind: u32, fields: &[u32]) -> Vec<u8> {
    let length = [0x80, 0x80, 0x80, 0x82 + u8::try_from(fields.len()).unwrap()];
    length.into_iter().chain([kind].iter().chain(fields).flat_map(|field| field.to_le_bytes())).collect()
}

#[test]
fn changes_that_dovecot_had_only_logged_are_applied() {
    const EXPUNGE: u32 = 0xcd91;
    const CHANGE_FLAGS: u32 = 4;
    const FLAGGED: u32 = 2;
    let mut node = Node::start();
    (0..3).for_each(|_| _ = node.save(GRACE, "INBOX", MESSAGE));
    let released = node.path("mail/released");
    node.roost(&["release", GRACE, "--to", "maildir", released.to_str().unwrap()]).ok();
    fs::create_dir_all(maildir(&node).parent().unwrap()).unwrap();
    fs::rename(released, maildir(&node)).unwrap();
    let mut log = fs::read(maildir(&node).join("dovecot.index.log")).unwrap();
    log.extend([request(EXPUNGE, &[2, 2]), request(CHANGE_FLAGS, &[3, 3, FLAGGED])].concat());
    put(&node, "dovecot.index.log", log);
    for _ in ["adopted", "opened again"] {
        let mut client = log_in(&node);
        node.roost(&["index", "rebuild", ADA]).ok();
        expect(&mut client, "EXAMINE INBOX", "[UIDNEXT 4]");
        expect(&mut client, "UID SEARCH ALL", "* SEARCH 1 3\r\n");
        expect(&mut client, "UID SEARCH FLAGGED", "* SEARCH 3\r\n");
        node.stop();
        let files = |part| fs::read_dir(maildir(&node).join(part)).unwrap().count();
        assert_eq!(files("cur") + files("new"), 2);
        node.start_again();
    }
}

#[test]
fn lists_that_were_saved_on_windows_are_read() {
    let node = Node::start();
    let saved = |text: &str| format!("\u{feff}{}", text.replace('\n', " \r\n"));
    put(&node, "cur/1.a:2,a", MESSAGE);
    put(&node, ".Plans.Old/cur/2.a:2,", MESSAGE);
    put(&node, "dovecot-uidlist", saved("3 V1600000000 N20\n17 :1.a\n"));
    put(&node, "dovecot-keywords", saved("0 Urgent\n"));
    put(&node, "dovecot-acl", saved(&format!("user={GRACE} lr\n")));
    put(&node, "subscriptions", saved("V\t2\n\nPlans\tOld\n"));
    put(&node, "maildirsize", saved("2048000S\n"));
    let mut client = log_in(&node);
    expect(&mut client, "EXAMINE INBOX", "[UIDVALIDITY 1600000000]");
    expect(&mut client, "UID SEARCH KEYWORD Urgent", "* SEARCH 17\r\n");
    expect(&mut client, "LSUB \"\" *", "Plans/Old");
    expect(&mut client, "GETQUOTAROOT INBOX", " 2000)");
    assert!(node.roost(&["acl", "get", ADA, "INBOX"]).ok().contains(GRACE));
}

#[test]
fn the_rewritten_uidlist_keeps_guids_and_the_order_of_pop3() {
    let mut node = Node::start();
    let guid = "G00112233445566778899aabbccddeeff";
    let lines = "1 Gffeeddccbbaa99887766554433221100 O2 :1.a\n2 G1599.M5.old O1 :2.a\n3 :3.a\n";
    (1..=3).for_each(|number| put(&node, &format!("cur/{number}.a:2,"), MESSAGE));
    put(&node, "dovecot-uidlist", format!("3 V1600000000 N4 {guid}\n{lines}"));
    drop(log_in(&node));
    node.save(ADA, "INBOX", MESSAGE);
    node.stop();
    let written = fs::read_to_string(maildir(&node).join("dovecot-uidlist")).unwrap();
    assert!(written.starts_with(&format!("3 V1600000000 N5 {guid}\n{lines}4 :")), "{written}");
}

#[test]
fn keywords_that_no_message_has_are_neither_announced_nor_counted() {
    let node = Node::start();
    node.save(ADA, "INBOX", MESSAGE);
    let mut client = log_in(&node);
    ask(&mut client, "SELECT INBOX");
    for round in 0..26 {
        let keywords: Vec<_> = (0..200).map(|number| format!("k{round}x{number}")).collect();
        ask(&mut client, &format!("STORE 1 FLAGS.SILENT ({})", keywords.join(" ")));
    }
    let selected = ask(&mut client, "SELECT INBOX");
    assert!(selected.contains("k25x7") && !selected.contains("k24x7"), "{selected}");
}

/// The number of read calls that the node has made.
fn reads(node: &Node) -> Option<u64> {
    let counts = fs::read_to_string(format!("/proc/{}/io", node.pid())).ok()?;
    counts.lines().find_map(|line| line.strip_prefix("syscr: ")?.parse().ok())
}

#[test]
fn ten_times_the_folders_take_about_ten_times_the_reads_to_adopt() {
    let cost = |folders: usize| {
        let node = Node::start();
        put(&node, FILE, MESSAGE);
        (0..folders).for_each(|number| put(&node, &format!(".p{number}.f/{FILE}"), MESSAGE));
        let before = reads(&node)?;
        drop(log_in(&node));
        Some(reads(&node)? - before)
    };
    let Some((few, many)) = cost(15).zip(cost(150)) else {
        return testkit::skip("/proc has no I/O counters");
    };
    assert!(many <= 12 * few, "{few} reads, then {many}");
}

#[test]
#[ignore = "qualify: it needs thousands of deliveries"]
fn an_account_that_only_receives_mail_gets_checkpoints() {
    let node = Node::start();
    let mut client = node.connect("lmtp");
    client.read_until("\r\n");
    client.request("LHLO mx", "250 ");
    for number in 0..2100 {
        client.request(&format!("MAIL FROM:<mx@example.net>\r\nRCPT TO:<{ADA}>\r\nDATA"), "354 ");
        client.request(&format!("Subject: {number}\r\n\r\n."), "250 ");
    }
    let checkpoints = node.path("mail/example.org/ada/.roost/c");
    let has_files = |directory: &Path| fs::read_dir(directory).is_ok_and(|mut files| files.next().is_some());
    eventually("a checkpoint", || has_files(&checkpoints).then_some(()));
}

#[test]
fn clients_and_commands_see_folders_that_a_login_has_not_read() {
    let node = Node::prepare().with_sections("[quota]\nmessages = 3").started();
    for folder in ["", ".Sent/", ".Archive/"] {
        put(&node, &format!("{folder}cur/1600000001.M1P1.mx,S=39,W=43:2,S"), MESSAGE);
        put(&node, &format!("{folder}dovecot-uidlist"), "3 V77 N9\n7 :1600000001.M1P1.mx,S=39,W=43\n");
    }

    let mut client = log_in(&node);
    expect(&mut client, "GETQUOTAROOT INBOX", "MESSAGE 3 3");
    expect(&mut client, "STATUS Sent (MESSAGES UIDNEXT UIDVALIDITY)", "MESSAGES 1 UIDNEXT 9 UIDVALIDITY 77");
    assert_eq!(node.count_in("Archive"), 1);
    ask(&mut client, "SELECT Archive");
    expect(&mut client, "FETCH 1 UID", "UID 7");
}

#[test]
fn folders_that_no_client_uses_are_adopted_in_the_background() {
    let node = Node::start();
    put(&node, FILE, MESSAGE);
    put(&node, &format!(".Archive/{FILE}"), "Subject: archived\n\ntext\n");
    let _client = log_in(&node);

    // Only the journal names a file that the UID list does not have yet. INBOX has a file of the same name.
    eventually("both messages are in the journal", || {
        let segments = fs::read_dir(node.path("mail/example.org/ada/.roost/j")).unwrap();
        let journal: Vec<u8> =
            segments.flat_map(|segment| fs::read(segment.unwrap().path()).unwrap()).collect();
        (String::from_utf8_lossy(&journal).matches("1600000001.M1P1.mx").count() == 2).then_some(())
    });
}

#[test]
fn a_first_session_reads_only_the_folders_that_it_uses() {
    const ARCHIVED_BYTES: usize = 8 << 20;
    let mut node = Node::prepare();
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };
    // The background work then never begins.
    clock.freeze();
    put(&node, FILE, MESSAGE);
    put(&node, &format!(".Sent/{FILE}"), MESSAGE);
    put(&node, &format!(".Archive/{FILE}"), format!("\n{}", "x".repeat(ARCHIVED_BYTES)));
    let bytes_read = || {
        let counters = fs::read_to_string(format!("/proc/{}/io", node.pid())).unwrap();
        number_after(&counters, "rchar: ") as usize
    };

    let before = bytes_read();
    let mut client = log_in(&node);
    for command in ["LIST \"\" *", "SELECT INBOX", "GETQUOTAROOT INBOX", "MYRIGHTS Sent", "SELECT Sent"] {
        ask(&mut client, command);
    }
    assert!(bytes_read() - before < ARCHIVED_BYTES);

    expect(&mut client, "SELECT Archive", "1 EXISTS");
    assert!(bytes_read() - before >= ARCHIVED_BYTES);
}

#[test]
fn an_unreadable_folder_fails_alone() {
    let mut node = Node::start();
    node.roost(&["mailbox", "create", ADA, "Archive", "Projects", "Work", "Zoo"]).ok();
    for mailbox in ["Projects", "Work"] {
        node.save(ADA, mailbox, "Subject: kept\r\n\r\n");
    }
    node.stop();
    let projects = node.path("mail/example.org/ada/Maildir/.Projects");
    let set_mode =
        |mode| std::fs::set_permissions(&projects, std::os::unix::fs::PermissionsExt::from_mode(mode));
    set_mode(0o000).unwrap();
    node.start_again();

    let mut imap = node.connect("imap");
    imap.request(&format!("a LOGIN {ADA} secret"), "a OK");
    let mut reply_to = |command: &str| imap.request(&format!("b {command}\r\nc NOOP"), "c OK");
    for command in [
        "SELECT Archive",
        "SELECT Zoo",
        "SELECT Work",
        "FETCH 1 BODY[]",
        "LIST \"\" *",
        "CREATE New",
        "CLOSE",
    ] {
        let reply = reply_to(command);
        assert!(reply.contains("b OK"), "{command}: {reply}");
    }
    assert!(reply_to("SELECT Projects").contains("b NO"));
    assert!(node.deliver_to(ADA, "new").starts_with("250 "));
    assert_eq!(node.inbox_subjects(ADA), ["new"]);

    set_mode(0o700).unwrap();
    assert!(reply_to("SELECT Projects").contains("* 1 EXISTS"));
    assert!(reply_to("FETCH 1 BODY[]").contains("Subject: kept"));
}
