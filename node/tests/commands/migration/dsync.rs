//! `roost dsync`: migrating mail from Dovecot and from another Roost.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use testkit::proxy::{AtByteLimit, Proxy};
use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, CliOutput, GRACE, Node, ROOST, eventually, write_file};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::{Dovecot, Mailbox, Session, account, has_tool, source_url};
use crate::fixtures::pair::{Pair, addresses, pair, pki, prepared_site};

pub(crate) const DATE: &str = "17-Jul-2019 02:44:25 -0700";

impl Node {
    pub(crate) fn imap(&self) -> Endpoint {
        Endpoint::Unix(self.path("run/imap"))
    }

    /// Runs `roost dsync` for Ada, with the password in a file.
    pub(crate) fn dsync(&self, what: &str, gate: &Proxy, more: &[&str]) -> CliOutput {
        let password = write_file(&self.path("."), "password", "secret\n");
        let source = source_url(gate);
        let words = ["dsync", what, "--with", &source, "--password-file", &password, ADA];
        self.roost(&[&words[..], more].concat())
    }

    pub(crate) fn account(&self) -> BTreeMap<String, Mailbox> {
        account(&self.imap())
    }
}

pub(crate) fn letter(number: u32) -> String {
    format!("Subject: letter {number}\r\n\r\nHello {number}.\r\n")
}

/// Creates realistic mail: UID gaps, flags, keywords, empty mailboxes, and names with umlauts or a wildcard.
pub(crate) fn fill(address: &Endpoint, prefix: &str, separator: char) {
    let mut session = Session::login(address);
    for (number, flags) in
        [(1, "\\Seen"), (2, ""), (3, "\\Flagged work"), (4, "\\Answered \\Seen $Forwarded")]
    {
        session.append("INBOX", flags, DATE, &letter(number));
    }
    session.request("SELECT INBOX");
    session.request("UID STORE 2 +FLAGS.SILENT (\\Deleted)");
    session.request("EXPUNGE");
    let drafts = format!("{prefix}Entw&APw-rfe{separator}2019");
    for name in [&drafts, &format!("{prefix}Empty"), &format!("{prefix}100%")] {
        session.request(&format!("CREATE \"{name}\""));
        session.request(&format!("SUBSCRIBE \"{name}\""));
    }
    session.append(&drafts, "\\Draft", DATE, &letter(9));
}

/// Returns a report's counts of new messages, flag changes and removals.
pub(crate) fn counts(report: &Value) -> [u64; 3] {
    ["messages", "flags", "removals"]
        .map(|key| report[key].as_u64().unwrap_or_else(|| panic!("{key} in {report}")))
}

#[test]
fn an_account_migrates_from_dovecot_while_both_servers_are_in_use() {
    let Some(old) = Dovecot::start() else { return };
    fill(&old.imap(), "INBOX.", '.');
    let (node, gate) = (Node::start(), Proxy::to(old.imap()));

    let plan = node.dsync("plan", &gate, &[]).ok();
    assert!(plan.contains("INBOX: 3 new") && plan.contains("same UIDs"), "{plan}");
    assert!(plan.contains("Entw\u{fc}rfe/2019: new mailbox, 1 new"), "{plan}");
    assert_eq!(node.account().keys().collect::<Vec<_>>(), ["INBOX"], "a plan changes nothing");

    let before = account(&old.imap());
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [4, 0, 0]);
    assert_eq!(node.account(), before, "UIDs, flags, keywords, both dates and texts are the same");
    let subscribed = Session::login(&node.imap()).request("LSUB \"\" \"*\"");
    let names = ["100%", "Empty", "Entw&APw-rfe/2019"];
    assert!(names.iter().all(|name| subscribed.contains(name)), "{subscribed}");

    let (passed, journaled) = (gate.server_bytes(), node.roost(&["journal", "show", ADA]).ok());
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [0, 0, 0]);
    assert!(gate.server_bytes() - passed < 4000, "{} octets for nothing", gate.server_bytes() - passed);
    assert_eq!(node.roost(&["journal", "show", ADA]).ok(), journaled, "nothing is written, either");

    // Change the account on both the old and the new server.
    let mut there = Session::login(&old.imap());
    there.append("INBOX", "", DATE, &letter(5));
    there.request("SELECT INBOX");
    there.request("UID STORE 1 FLAGS.SILENT (\\Flagged)");
    there.request("UID STORE 3 +FLAGS.SILENT (\\Deleted)");
    there.request("EXPUNGE");
    node.roost(&["flags", "remove", ADA, "\\Answered", "uid", "4"]).ok();
    node.roost(&["expunge", ADA, "mailbox", "Entw\u{fc}rfe/2019", "all"]).ok();
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [1, 1, 1]);
    let inbox = &node.account()["INBOX"];
    let flags: Vec<_> = inbox.messages.iter().map(|(uid, message)| (*uid, message.flags.join(" "))).collect();
    let expected = [(1, "\\Flagged"), (4, "$Forwarded \\Seen"), (5, "")];
    assert_eq!(flags, expected.map(|(uid, flags)| (uid, flags.to_owned())));
    assert!(node.account()["Entw\u{fc}rfe/2019"].messages.is_empty(), "what was removed here stays so");

    // Local deliveries get UIDs far above those that the old server can still assign.
    let own = node.save(ADA, "INBOX", "Subject: here\r\n\r\nx\r\n");
    assert!(own > 1_000_000, "{own}");
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [0, 0, 0]);
    assert_eq!(node.account()["INBOX"].messages.len(), 4);
    let mirrored = node.dsync("mirror", &gate, &["--json"]).json();
    assert_eq!(counts(&mirrored), [1, 1, 1], "{mirrored}");
    let texts = |account: BTreeMap<String, Mailbox>| {
        let messages = account.into_values().flat_map(|mailbox| mailbox.messages.into_values());
        messages.map(|message| format!("{message:?}")).collect::<Vec<_>>()
    };
    assert_eq!(texts(node.account()), texts(account(&old.imap())));
}

#[test]
fn an_account_moves_from_another_roost_without_what_others_share_with_it() {
    let old = Node::start();
    fill(&old.imap(), "", '/');
    let mut grace = Session::login_with(&old.imap(), GRACE, "hopper");
    grace.request("CREATE Plans");
    grace.append("Plans", "", DATE, &letter(10));
    grace.request(&format!("SETACL Plans {ADA} lr"));
    let mut there = eventually("ada sees it", || {
        let there = old.account();
        there.keys().any(|name| name.ends_with("/Plans")).then_some(there)
    });
    there.retain(|name, _| !name.ends_with("/Plans"));
    let node = Node::start();
    let gate = Proxy::to(old.imap());
    let report = node.dsync("sync", &gate, &["--json"]).json();
    assert_eq!(counts(&report), [4, 0, 0], "{report}");
    assert_eq!(node.account(), there);
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [0, 0, 0]);
}

#[test]
fn an_account_that_cannot_be_read_holds_up_none_that_comes_after_it() {
    let (old, node) = (Node::start(), Node::start());
    for user in [ADA, GRACE] {
        old.save(user, "INBOX", &letter(1));
    }
    let gate = Proxy::to(old.imap());
    let of_grace = write_file(&node.path("."), "password", "hopper\n");
    let source = format!("imap://{{user}}@127.0.0.1:{}", gate.port());
    let words = ["dsync", "sync", "-A", "--with", &source, "--password-file", &of_grace];
    let why = node.roost(&words).fails(77);
    assert!(why.contains(ADA) && !why.contains(GRACE), "{why}");
    assert_eq!([ADA, GRACE].map(|user| node.inbox_count(user)), [0, 1]);
}

#[test]
fn a_migration_resumes_after_a_disconnect_and_a_crash() {
    let Some(old) = Dovecot::start() else { return };
    let mut session = Session::login(&old.imap());
    let long = "All work and no play.\r\n".repeat(200);
    for number in 0..350 {
        session.append("INBOX", "\\Seen", DATE, &format!("{}{long}", letter(number)));
    }
    let (mut node, gate) = (Node::start(), Proxy::to(old.imap()));
    let messages =
        |node: &Node| node.roost(&["fetch", ADA, "uid", "all"]).ok().matches("uid: ").count() as u64;

    // The connection breaks and the run reconnects. Then the proxy stalls the run, and the node is killed.
    gate.after(300_000, AtByteLimit::Close);
    gate.after(1_400_000, AtByteLimit::Cut);
    let password = write_file(&node.path("."), "password", "secret\n");
    let mut child = Command::new(ROOST)
        .arg("--socket")
        .arg(node.path("run/admin"))
        .args(["dsync", "sync", "--with", &source_url(&gate), "--password-file", &password, ADA])
        .stdin(Stdio::null())
        .spawn()
        .unwrap();
    eventually("something has come", || (messages(&node) > 0).then_some(()));
    node.kill();
    assert!(!child.wait().unwrap().success());
    gate.heal();
    node.start_again();
    let before = messages(&node);
    assert!((1..350).contains(&before), "{before}");
    let report = node.dsync("sync", &gate, &["--json"]).json();
    assert_eq!(node.account(), account(&old.imap()));
    assert_eq!(counts(&report), [350 - before, 0, 0], "what had come does not come again: {report}");
}

#[test]
fn a_client_that_changes_servers_has_nothing_to_transfer() {
    const MBSYNC: &str = "/usr/bin/mbsync";
    let Some(old) = Dovecot::start().filter(|_| has_tool(MBSYNC)) else { return };
    fill(&old.imap(), "INBOX.", '.');
    let (node, gate) = (Node::start(), Proxy::to(old.imap()));
    node.dsync("sync", &gate, &[]).ok();
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path().to_str().unwrap();
    std::fs::create_dir(directory.path().join("mail")).unwrap();
    let mbsync = |port: u16| {
        let config = format!(
            "IMAPAccount old\nHost 127.0.0.1\nPort {port}\nUser {ADA}\nPass secret\nSSLType None\nAuthMechs LOGIN\n\n\
             IMAPStore far\nAccount old\n\nMaildirStore near\nPath {at}/mail/\nInbox {at}/mail/INBOX\n\
             SubFolders Verbatim\n\nChannel all\nFar :far:\nNear :near:\nPatterns INBOX\nCreate Near\nSync All\n\
             SyncState {at}/state-\n"
        );
        let config = write_file(directory.path(), "mbsyncrc", &config);
        let ran = Command::new(MBSYNC).args(["-c", &config, "-a"]).env("HOME", at).output().unwrap();
        let ran = CliOutput::from(ran);
        assert_eq!(ran.code, 0, "{ran:?}");
    };
    let files = || {
        let ls = Command::new("ls").args(["-Ri", at]).output().unwrap();
        CliOutput::from(ls)
            .ok()
            .lines()
            .filter(|line| line.contains(",U="))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    mbsync(gate.port());
    let first = files();
    assert_eq!(first.len(), 3, "{first:?}");
    let new = Proxy::to(node.imap());
    mbsync(new.port());
    assert_eq!(files(), first, "the same files");
    assert!(new.server_bytes() < 4000, "{} octets for nothing", new.server_bytes());
}

#[test]
fn an_unusable_source_is_refused_with_advice() {
    let node = Node::start();
    let dsync = |with: &str, more: &[&str]| {
        node.roost_with(&[&["dsync", "sync", "--with", with, ADA], more].concat(), b"secret\n")
    };
    assert!(dsync("a", &[]).fails(64).contains("name another one"), "its own site");
    assert!(dsync("elsewhere", &[]).fails(64).contains("imaps://"));
    let refused = Proxy::to(node.imap());
    let password = write_file(&node.path("."), "wrong", "wrong\n");
    let why = dsync(&source_url(&refused), &["--password-file", &password]).fails(77);
    assert!(why.contains(ADA) && why.contains("127.0.0.1"), "{why}");
    assert!(!node.log().contains("wrong"), "no password is logged");
    let nobody = ["dsync", "sync", "--with", "imap://x", "--password-file", &password, "nobody@example.org"];
    node.roost(&nobody).fails(67);
}

#[test]
fn a_sync_from_a_local_store_can_be_continued_over_imap() {
    let Some(old) = Dovecot::start() else { return };
    fill(&old.imap(), "INBOX.", '.');
    let store = old.path("mail/ada");
    let node = Node::start_with_access(&store);
    let gate = Proxy::to(old.imap());
    let words = ["dsync", "sync", "--remember-as", "old", "--json", "--with", store.to_str().unwrap(), ADA];
    let report = node.roost(&words).json();
    assert_eq!(counts(&report), [4, 0, 0], "{report}");
    assert_eq!(node.account(), account(&old.imap()));
    assert_eq!(counts(&node.roost(&words).json()), [0, 0, 0]);
    Session::login(&old.imap()).append("INBOX", "", DATE, &letter(7));
    let report = node.dsync("sync", &gate, &["--remember-as", "old", "--json"]).json();
    assert_eq!(counts(&report), [1, 0, 0], "{report}");
    assert_eq!(node.account(), account(&old.imap()));
}

const RUNBOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/migrate/moving-from-dovecot.md");

#[test]
fn mbox_files_are_imported_once() {
    let node = Node::start();
    let mail = node.path("old");
    std::fs::create_dir_all(mail.join("Work")).unwrap();
    let message = |uid: u32| {
        let notes = format!("X-UID: {uid}\nStatus: RO\nX-Status: F\n");
        let base = if uid == 3 { "X-IMAPbase: 1700000000 0000000009\n" } else { "" };
        format!(
            "From ada@example.org Tue Nov 24 08:00:00 2026 GMT\n{base}{notes}Subject: {uid}\n\nHello {uid}.\n\n"
        )
    };
    std::fs::write(mail.join("inbox"), message(3) + &message(7)).unwrap();
    std::fs::write(mail.join("Work/2026"), message(3)).unwrap();
    let sync = |path: &Path| {
        let words =
            ["dsync", "sync", "--remember-as", "old", "--json", "--with", path.to_str().unwrap(), ADA];
        counts(&node.roost(&words).json())
    };
    assert_eq!([sync(&mail), sync(&mail)], [[3, 0, 0], [0, 0, 0]]);
    let account = node.account();
    assert_eq!(account.keys().collect::<Vec<_>>(), ["INBOX", "Work/2026"]);
    let found = node.roost(&["fetch", "--json", ADA, "uid flags text", "mailbox", "INBOX"]).json();
    assert_eq!((&found[0]["uid"], &found[1]["uid"]), (&3.into(), &7.into()));
    assert!(found[0]["text"].as_str().unwrap().replace('\r', "") == "Subject: 3\n\nHello 3.\n", "{found}");
    assert!(found[0]["flags"].to_string().contains("Flagged"), "{found}");
}

/// The mbox has no UID headers, like an MTA's spool file that is only read over POP3.
#[test]
fn mbox_messages_without_uids_are_recognized_after_others_are_deleted() {
    let node = Node::start();
    let spool = node.path("spool");
    let bring = |numbers: &[u32]| {
        let message = |number: &u32| {
            let text = "x".repeat(*number as usize);
            format!("From ada@example.org Tue Nov 24 08:00:0{number} 2026\nSubject: {number}\n\n{text}\n\n")
        };
        std::fs::write(&spool, numbers.iter().map(message).collect::<String>()).unwrap();
        let words = ["dsync", "sync", "--json", "--with", spool.to_str().unwrap(), ADA];
        let [brought, _, removed] = counts(&node.roost(&words).json());
        let found = node.roost(&["fetch", "--json", ADA, "hdr.subject", "mailbox", "INBOX"]).json();
        let subjects: Vec<_> = found
            .as_array()
            .unwrap()
            .iter()
            .map(|one| one["hdr.subject"].as_str().unwrap().to_owned())
            .collect();
        (brought, removed, subjects.join(""))
    };
    assert_eq!(bring(&[1, 2, 3]), (3, 0, "123".into()));
    assert_eq!(bring(&[1, 2, 3]), (0, 0, "123".into()));
    let (brought, _, subjects) = bring(&[2, 3, 4]);
    assert_eq!((brought, subjects.trim_start_matches('1')), (1, "234"));
}

/// Returns the runbook's `roost dsync` commands, rewritten for the server behind `gate`.
fn runbook_commands(node: &Node, gate: &Proxy) -> Vec<String> {
    let password = write_file(&node.path("."), "mover", "moving\n");
    let here = |line: &str| {
        let line = line.replace(
            "imaps://{user}@old-a.example.org",
            &format!("imap://{{user}}@127.0.0.1:{}", gate.port()),
        );
        line.replace("/etc/roost/mover", &password).replace('\'', "")
    };
    let runbook = std::fs::read_to_string(RUNBOOK).unwrap();
    let commands: Vec<_> =
        runbook.lines().filter_map(|line| line.strip_prefix("# roost ")).map(here).collect();
    commands.into_iter().filter(|line| line.starts_with("dsync ") && line.contains("imap://")).collect()
}

fn run_command_line(node: &Node, command: &str) -> String {
    node.roost(&command.split_whitespace().collect::<Vec<_>>()).ok()
}

/// Runs the commands in `docs/migrate/moving-from-dovecot.md`.
#[test]
fn the_runbook_migrates_all_users_and_can_be_reversed() {
    let Some(old) = Dovecot::start() else { return };
    fill(&old.imap(), "INBOX.", '.');
    let (node, gate) = (Node::start(), Proxy::to(old.imap()));
    let commands = runbook_commands(&node, &gate);
    assert_eq!(commands.len(), 3, "{commands:?}");
    // Only Ada has mail, and the last command finds nothing new.
    for (command, listed) in commands.iter().zip([1, 1, 0]) {
        let output = run_command_line(&node, command);
        assert!(
            output.contains(&format!("total: 2 accounts, {listed} listed above, {} ", 2 - listed)),
            "{output}"
        );
    }
    assert_eq!(node.account(), account(&old.imap()));

    node.save(ADA, "INBOX", &letter(8));
    let new = Proxy::to(node.imap());
    let runbook = std::fs::read_to_string(RUNBOOK).unwrap();
    let back = runbook.lines().skip_while(|line| !line.contains("doveadm -o imapc_host")).take(2);
    let back: String = back.map(|line| line.trim().trim_end_matches('\\')).collect();
    let back = back
        .strip_prefix("doveadm ")
        .unwrap()
        .replace("roost.example.org", "127.0.0.1")
        .replace("=...", "=secret");
    let back = back.replace("imapc_ssl=starttls", &format!("imapc_port={}", new.port()));
    let words = back.split_whitespace().map(|word| if word == "''" { "" } else { word });
    old.doveadm(&words.collect::<Vec<_>>());
    let inbox = &account(&old.imap())["INBOX"];
    assert!(inbox.messages.values().any(|message| message.text == letter(8)), "{inbox:?}");
}

#[test]
fn a_pair_of_dovecots_becomes_a_pair_of_sites_one_side_at_a_time() {
    let Some([old_a, old_b]) = Dovecot::pair() else { return };
    fill(&old_a.imap(), "INBOX.", '.');
    // Dovecot never converges a user who exists on both servers before their first sync. After a failed sync
    // its replicator also waits five minutes, unless it is triggered explicitly.
    let hurry = || old_a.doveadm(&["replicator", "replicate", "*"]);
    eventually("the replicator has brought the first message", || {
        hurry();
        old_b.path("mail/ada/storage/m.1").exists().then_some(())
    });
    Session::login(&old_b.imap()).append("INBOX", "", DATE, &letter(5));
    let before = eventually("the replicator has made them alike", || {
        hurry();
        let [a, b] = [&old_a, &old_b].map(|old| account(&old.imap()));
        (a == b && a["INBOX"].messages.len() == 4).then_some(a)
    });

    // Steps 2 to 4: a single Roost site replaces one Dovecot, while users stay on the other.
    drop(old_b);
    let mut a = Node::start();
    let gate = Proxy::to(old_a.imap());
    let commands = runbook_commands(&a, &gate);
    commands.iter().for_each(|command| _ = run_command_line(&a, command));
    assert_eq!(a.account(), before);

    // Step 5: new mail goes to Roost, while the last changes still reach the old server.
    let new = a.save(ADA, "INBOX", &letter(6));
    let mut last = Session::login(&old_a.imap());
    last.append("INBOX", "", DATE, &letter(7));
    last.request("SELECT INBOX");
    let first = *before["INBOX"].messages.keys().next().unwrap();
    last.request(&format!("UID STORE {first} +FLAGS.SILENT (\\Flagged)"));
    run_command_line(&a, &commands[2]);
    drop(old_a);

    // Step 6: add the second site.
    let (pki, addresses) = (pki(&["a", "b"]), addresses::<2>());
    a.stop();
    let a = a.with_site(pki.path(), 0, &addresses, ("", "")).started();
    let b = prepared_site(pki.path(), 1, &addresses, ("", "")).started();
    let after = eventually("both sites have the same", || {
        let [here, there] = [&a, &b].map(Node::account);
        (here == there && here["INBOX"].messages.len() == 6).then_some(here)
    });
    for (name, mailbox) in &before {
        for (uid, message) in &mailbox.messages {
            assert_eq!(after[name].messages[uid].text, message.text, "{name} {uid}");
        }
        assert_eq!(after[name].uid_validity, mailbox.uid_validity);
    }
    let inbox = &after["INBOX"].messages;
    assert!(inbox[&first].flags.contains(&"\\Flagged".to_owned()), "{inbox:?}");
    assert_eq!(inbox[&(new as u32)].text, letter(6));
    eventually("no account is behind", || {
        a.roost(&["replication", "status"]).ok().ends_with("no account is behind\n").then_some(())
    });
}

#[test]
fn dsync_runs_on_each_accounts_owner_whichever_node_receives_the_command() {
    let Some(old) = Dovecot::start() else { return };
    let gate = Proxy::to(old.imap());
    let nodes = Nodes::start(3);
    for number in 0..3 {
        Session::login_as(&old.imap(), &user(number)).append("INBOX", "", DATE, &letter(number as u32));
    }
    let password = write_file(&nodes.path("."), "password", "secret\n");
    let source = format!("imap://{{user}}@127.0.0.1:{}", gate.port());
    let words = ["dsync", "sync", "-A", "--json", "--with", &source, "--password-file", &password];
    for (node, new) in [(1, 1), (2, 0)] {
        let output = nodes.roost(node, &words).json();
        for number in 0..3 {
            assert_eq!(counts(&output[user(number)]), [new, 0, 0], "{output}");
        }
    }
}

#[test]
fn mail_imported_at_one_site_replicates_and_is_not_imported_again() {
    let Some(old) = Dovecot::start() else { return };
    fill(&old.imap(), "INBOX.", '.');
    let gate = Proxy::to(old.imap());
    let sites = pair([("", ""), ("", "")]);
    assert_eq!(counts(&sites.a.dsync("sync", &gate, &["--json"]).json()), [4, 0, 0]);
    let there = account(&old.imap());
    assert_eq!(sites.a.account(), there);
    eventually("the other site has it, under the same numbers, with the dates at which it was saved", || {
        (sites.b.account() == there).then_some(())
    });
    assert_eq!(counts(&sites.b.dsync("sync", &gate, &["--json"]).json()), [0, 0, 0]);
}

#[test]
fn an_account_is_compared_and_synchronized_with_a_peer_site() {
    let sites = pair([("", ""), ("", "")]);
    let compare = |what: &str| sites.a.roost(&["dsync", what, "--with", "b", "--json", ADA]);
    let level = compare("sync").json();
    assert_eq!((&level["same"], &level["to_send"]), (&true.into(), &0.into()), "{level}");
    sites.b.roost(&["replication", "pause", "a"]).ok();
    sites.a.wait_for_peers(false);
    sites.a.save(ADA, "INBOX", "Subject: news\r\n\r\nnews\r\n");
    compare("plan").fails(75);
    sites.b.roost(&["replication", "resume", "a"]).ok();
    sites.a.wait_for_peers(true);
    assert!(
        sites.a.roost(&["dsync", "mirror", "--with", "b", ADA]).ok().contains("the same here and at site b")
    );
    assert_eq!(compare("plan").json()["same"], true);
    sites.a.roost(&["dsync", "plan", "--with", "a", ADA]).fails(64);
    sites.a.roost(&["dsync", "plan", "--with", "b", "--mailbox", "INBOX", ADA]).fails(64);
}

/// Each site is configured to refuse the other's changes, so that the differences persist while the plan is
/// made.
#[test]
fn a_plan_says_what_a_sync_would_change_for_users_at_either_site() {
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "")]);
    for number in 1..=3 {
        a.save(ADA, "INBOX", &letter(number));
    }
    a.roost(&["mailbox", "create", ADA, "Plans"]).ok();
    eventually("site b has it all", || (b.account() == a.account()).then_some(()));
    for site in [&mut a, &mut b] {
        site.stop();
        let config = std::fs::read_to_string(site.path("roost.toml")).unwrap();
        std::fs::write(site.path("roost.toml"), config + "may = [\"bodies\"]\n").unwrap();
    }
    a.start_again();
    b.start_again();
    a.wait_for_peers(true);
    a.save(ADA, "INBOX", &letter(4));
    a.roost(&["flags", "add", ADA, "\\Seen", "mailbox", "INBOX", "header", "subject", "letter 1"]).ok();
    a.roost(&["mailbox", "rename", ADA, "Plans", "Ideas"]).ok();
    a.roost(&["move", ADA, "Ideas", "mailbox", "INBOX", "header", "subject", "letter 2"]).ok();
    b.roost(&["expunge", ADA, "mailbox", "INBOX", "header", "subject", "letter 3"]).ok();
    b.roost_with(&["sieve", "put", ADA, "rules"], b"keep;").ok();

    let words = ["dsync", "plan", "--with", "b", ADA];
    let plan = eventually("each is known to refuse it", || {
        let plan = a.roost(&words).ok();
        (plan.matches("nothing of this is taken in now").count() == 2).then_some(plan)
    });
    let told = [
        "\nhere:\n    nothing of this is taken in now: it may change nothing here (replication.site.may)\n    INBOX: 1 removed\n    \
         changed: script rules\n",
        "\nat site b:\n    nothing of this is taken in now: it may change nothing here (replication.site.may)\n    INBOX: 1 new (",
        ", same UIDs), 1 with other flags\n    Ideas: renamed, was Plans, 1 moved here\n    all: 1 new (",
    ];
    assert!(told.iter().all(|told| plan.contains(told)), "{plan}");
    let plan = a.roost(&[&words[..], &["--json"]].concat()).json();
    assert_eq!((counts(&plan["plan"]["here"]), counts(&plan["plan"]["there"])), ([0, 0, 1], [1, 1, 0]));
    assert_eq!(a.inbox_count(ADA), 3, "a plan changes nothing");
}
