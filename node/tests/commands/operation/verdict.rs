//! `roost check` says "well" only while mail can be stored and the peer sites have it.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use testkit::databases::{DB_PASSWORD, DatabaseProcess};
use testkit::storage::bucket_keys;

use super::curl;
use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, GRACE, Node, eventually, run};
use crate::fixtures::nodes::Nodes;
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, pair, peer_config};
use crate::migration::dsync::{DATE, letter};
use crate::user_databases::login;

const WELL: i32 = 0;
const DEGRADED: i32 = 1;
const FAILING: i32 = 2;
const UNKNOWN: i32 = 3;

fn await_verdict(node: &Node, code: i32, words: &str) {
    let mut last = String::new();
    eventually(words, || {
        let check = node.roost(&["check"]);
        if check.stdout != last {
            print!("{}", check.stdout);
            last = check.stdout;
        }
        (check.code == code && last.contains(words)).then_some(())
    });
}

fn wipe(node: &mut Node) {
    node.stop();
    for directory in ["mail", "state"] {
        std::fs::remove_dir_all(node.path(directory)).unwrap();
    }
}

/// Adds an HTTP listener for the next start, and returns a function that fetches a path from it.
fn add_http(node: &Node) -> impl Fn(&str) -> String + use<> {
    let address = testkit::reserve_port();
    node.edit_config("[listen]", &format!("[listen]\nadmin_http = \"{address}\""));
    move |path| curl(&[&format!("http://{address}{path}")])
}

#[test]
fn a_reset_site_takes_no_traffic_and_shows_no_empty_account_until_it_is_refilled() {
    let Pair { mut a, mut b, _pki } = pair([("", ""), ("", "bandwidth = \"900M\"\n")]);
    for number in 0..3 {
        b.save(ADA, "INBOX", &format!("Subject: {number}\n\n{}", "a line of a long report\n".repeat(50_000)));
    }
    await_verdict(&b, WELL, "well");
    let status = |node: &Node| Session::login(&node.imap()).request("STATUS INBOX (UIDVALIDITY MESSAGES)");
    let before = status(&b);

    wipe(&mut a);
    let at_a = add_http(&a);
    let at_b = add_http(&b);
    b.restart_with("\"900M\"", "\"20K\"");
    a.start_again();
    a.wait_for_peers(true);
    assert_eq!(login(&a, ADA, "secret"), "[UNAVAILABLE]");
    a.roost(&["mailbox", "list", ADA]).ok();
    assert_eq!(login(&a, ADA, "secret"), "[UNAVAILABLE]", "a command does not open the account to clients");
    assert_eq!(at_a("/readyz"), "ready\n");

    await_verdict(&b, UNKNOWN, "not known yet whether site a");
    assert!(at_b("/").contains("<h1>Not known yet</h1>"));
    assert!(at_b("/metrics").contains("roost_health{status=\"unknown\"} 1"));

    a.kill();
    a.start_again();
    assert!(at_a("/readyz?for=traffic").contains("being refilled"));
    await_verdict(&a, DEGRADED, "being refilled");

    b.restart_with("\"20K\"", "\"900M\"");
    eventually("the refill ends", || (at_a("/readyz?for=traffic") == "ready\n").then_some(()));
    assert_eq!(status(&a), before);
    eventually("the metric follows", || {
        at_a("/metrics").contains("roost_health{status=\"well\"} 1").then_some(())
    });
}

/// Two sites, of which the first has mail for Grace that the second lacks. Both are stopped.
fn with_unsent_mail() -> Pair {
    let mut sites = pair([("", ""), ("", "")]);
    wipe(&mut sites.b);
    sites.a.save(GRACE, "INBOX", "Subject: idle\n\n");
    sites.a.stop();
    sites
}

#[test]
fn a_listing_that_fails_or_misleads_is_named_and_idle_accounts_are_still_copied() {
    let person = |uid: &str| {
        format!("dn: uid={uid},o=mail\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nmail: {uid}@example.org\n\n")
    };
    let others: String = (0..510).map(|number| person(&format!("n{number}"))).collect();
    let Some(mut server) = DatabaseProcess::slapd(&(others + &person("grace"))) else { return };
    server.stop();
    let config = std::fs::read_to_string(server.path("slapd.conf")).unwrap();
    std::fs::write(server.path("slapd.conf"), config.replace(" size.prtotal=unlimited", "")).unwrap();
    server.start();

    for listing in ["(mail=*)\niterate_attrs = mail=user", "(mail=g*)"] {
        let Pair { mut a, mut b, _pki } = with_unsent_mail();
        let settings = format!(
            "hosts = 127.0.0.1:{}\ndn = cn=roost,o=mail\ndnpass = {DB_PASSWORD}\nbase = o=mail\n\
             pass_filter = (mail=%u)\npass_attrs = userPassword=password\nuser_filter = (mail=%u)\n\
             iterate_filter = {listing}\n",
            server.port
        );
        a.write("ldap.conf", &settings);
        a.edit_config("\"passwd-file\"\npath = \"users\"", "\"ldap\"\ndovecot_file = \"ldap.conf\"");
        a.start_again();
        b.start_again();

        await_verdict(&a, DEGRADED, "the listing of users fails");
        eventually("the copy", || b.path("mail/example.org/grace/.roost").exists().then_some(()));
        assert!(!a.roost(&["replication", "status"]).stdout.contains("no account is behind"));
    }
}

#[test]
fn an_account_without_a_user_is_replicated_before_the_site_is_well() {
    let Pair { mut a, mut b, _pki } = with_unsent_mail();
    for site in [&a, &b] {
        site.set_users(format!("{ADA}:{{PLAIN}}secret::::::\n"));
    }
    a.start_again();
    b.start_again();
    await_verdict(&a, WELL, "well");

    b.set_users(format!("{GRACE}:{{PLAIN}}secret::::::\n"));
    assert_eq!(b.inbox_subjects(GRACE), ["idle"]);

    a.roost(&["account", "delete", GRACE, "--yes"]).ok();
    await_verdict(&a, WELL, "well");
}

#[test]
fn a_bucket_that_refuses_the_key_fails_the_site() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let keys = bucket_keys(([127, 0, 0, 1], server.port).into());
    let mut node = Node::prepare().with_mail(&format!("format = \"objects\"\n{keys}")).started();
    await_verdict(&node, WELL, "well");

    node.restart_with("roost-secret", "revoked");
    assert_ne!(node.roost(&["check"]).code, WELL);
    await_verdict(&node, FAILING, "the object storage does not accept mail");
}

#[test]
fn a_node_without_the_peer_is_named_and_a_drained_one_takes_no_traffic() {
    let mut nodes = Nodes::prepare(2, 2, 1);
    nodes.configure(1, 2, &peer_config(1, testkit::reserve_port(), ""));
    (1..=2).for_each(|id| nodes.launch(id));
    (1..=2).for_each(|id| nodes.wait_ready(id));
    eventually("node a2 is named", || {
        nodes.roost(2, &["check"]).stdout.contains("node a2 does not replicate to site b").then_some(())
    });

    let has_status =
        |path, code| nodes.http_get(2, path).starts_with(&format!("HTTP/1.1 {code}")).then_some(());
    eventually("it takes traffic", || has_status("/readyz?for=traffic", 200));
    nodes.roost(2, &["cluster", "drain", "2"]).ok();
    eventually("it takes none", || has_status("/readyz?for=traffic", 503));
    eventually("it is still ready", || has_status("/readyz", 200));
}

#[test]
fn a_drained_node_is_named_and_takes_traffic_once_no_other_is_left() {
    let mut nodes = Nodes::start(1);
    let ready = |nodes: &Nodes| nodes.roost_once(2, &["check", "--ready"]);
    eventually("it is ready", || (ready(&nodes).stdout == "ready\n").then_some(()));

    for id in ["2", "3"] {
        nodes.roost(1, &["cluster", "drain", id]).ok();
    }
    eventually("the verdict names it", || {
        let check = nodes.roost(1, &["check"]);
        let is_named =
            check.stdout.contains("node a2 is drained") && check.stdout.contains("cluster undrain 2");
        (check.code == UNKNOWN && is_named).then_some(())
    });
    let refused = ready(&nodes);
    assert_eq!((refused.code, refused.stdout.as_str()), (1, "not ready: this node is drained\n"));

    nodes.kill(1);
    eventually("it takes traffic", || (ready(&nodes).code == 0).then_some(()));
    assert_eq!(nodes.roost_once(1, &["check", "--ready"]).code, 1);
}

#[test]
fn a_post_login_program_that_keeps_failing_is_named_until_a_login_succeeds() {
    let node = Node::prepare();
    let entry = format!("[[auth.post_login]]\ncommand = [{:?}]\ntimeout = \"2s\"\n", node.path("bin/after"));
    let mut node = node.with_edit("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n").with_sections(&entry);
    let sound = "#!/bin/sh\nexec \"$@\"\n";
    node.write("bin/after", sound);
    node.start_again();

    for _ in 0..5 {
        assert_ne!(login(&node, ADA, "wrong"), "OK");
    }
    await_verdict(&node, WELL, "well");

    let crlf = sound.replace('\n', "\r\n");
    for (script, cause) in [(crlf.as_str(), "has CRLF line ends"), ("#!/bin/sh\nsleep 60\n", "bin/after")] {
        node.write("bin/after", script);
        for _ in 0..3 {
            assert_eq!(login(&node, ADA, "secret"), "[UNAVAILABLE]");
        }
        await_verdict(&node, DEGRADED, "logins by imap keep failing on node");
        await_verdict(&node, DEGRADED, cause);

        node.write("bin/after", sound);
        eventually("a login", || (login(&node, ADA, "secret") == "OK").then_some(()));
        assert_eq!(node.roost(&["check"]).code, WELL);
    }
    assert!(node.metric("roost_deferrals_total", "protocol=imap step=authentication") >= 6.0);

    for (script, cause) in [(crlf, "CRLF"), (format!("\u{feff}{sound}"), "byte order mark")] {
        node.write("bin/after", &script);
        let checked = run(&["config", "check", "--config", node.path("roost.toml").to_str().unwrap()], b"");
        assert!(checked.code != 0 && format!("{}{}", checked.stdout, checked.stderr).contains(cause));
    }
}

#[test]
fn a_failing_delivery_hook_is_named_but_its_own_deferrals_are_not() {
    let node = Node::prepare().with_sections("[lua]\nscript = \"hooks.lua\"\n");
    let hook = format!(
        "function on_deliver(mail) if mail.user == '{ADA}' then error('no such table') end return {{ defer = 'later' }} end"
    );
    node.write("hooks.lua", &hook);
    let node = node.started();
    let defer = |user| (0..3).for_each(|_| assert!(node.deliver_to(user, "x").starts_with("451 ")));

    defer(GRACE);
    await_verdict(&node, WELL, "well");

    defer(ADA);
    await_verdict(&node, DEGRADED, &format!("last for {ADA}: the hook on_deliver failed"));
}

#[test]
fn a_corrected_clock_is_believed_once_the_other_nodes_agree() {
    let Some(library) = crate::fixtures::clock::library() else { return };
    let mut nodes = Nodes::prepare(3, 3, 1);
    let clock = nodes.path("clock");
    std::fs::write(&clock, "-1800\n").unwrap();
    nodes.set_environment(
        2,
        vec![
            ("LD_PRELOAD", library),
            ("FAKETIME_TIMESTAMP_FILE", clock.display().to_string()),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ],
    );
    nodes.start_all();

    std::fs::write(&clock, "+86400\n").unwrap();
    eventually("a doubt", || nodes.roost(1, &["check"]).stdout.contains("has jumped ahead").then_some(()));
    std::fs::write(&clock, "+0\n").unwrap();
    eventually("well", || (nodes.roost(1, &["check"]).code == WELL).then_some(()));
}

#[test]
fn both_sites_report_clocks_that_are_apart() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    let Some(clock) = FakeWallClock::attach(&mut b) else { return };

    clock.set_ahead(Duration::from_secs(40 * 60));
    await_verdict(&a, DEGRADED, "40 minutes apart");
    await_verdict(&b, DEGRADED, "40 minutes apart");

    clock.set_ahead(Duration::ZERO);
    await_verdict(&a, WELL, "well");
}

#[test]
fn a_lone_node_reports_a_jump_of_its_clock() {
    let mut node = Node::prepare();
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };

    clock.set_ahead(Duration::from_secs(200 * 86_400));
    await_verdict(&node, DEGRADED, "has jumped ahead");

    clock.set_ahead(Duration::ZERO);
    await_verdict(&node, WELL, "well");
}

#[test]
fn a_cut_link_fails_a_semi_require_site_and_makes_a_standby_name_the_promotion() {
    let Pair { a, b, _pki } = pair([("", "mode = \"semi-require\"\n"), ("standby = true\n", "")]);
    await_verdict(&b, WELL, "well");

    a.roost(&["replication", "pause", "b"]).ok();
    await_verdict(&b, DEGRADED, "roost replication promote");
    await_verdict(&a, FAILING, "semi-require");
}

/// A session in a well node's INBOX of 128 messages.
fn with_full_inbox(node: &Node) -> Session {
    let mut client = Session::login(&node.imap());
    client.append("INBOX", "", DATE, &letter(1));
    client.request("SELECT INBOX");
    for _ in 0..7 {
        client.request("COPY 1:* INBOX");
    }
    await_verdict(node, WELL, "well");
    client
}

#[test]
fn an_account_that_was_just_emptied_is_named() {
    let node = Node::start();
    let mut client = with_full_inbox(&node);
    client.request("STORE 1:* +FLAGS.SILENT (\\Deleted)");
    client.request("EXPUNGE");
    await_verdict(&node, DEGRADED, &format!("{ADA} needs attention: many messages"));
}

#[test]
fn an_account_whose_files_vanish_is_named_at_once() {
    let mut node = Node::start();
    drop(with_full_inbox(&node));
    node.stop();
    for directory in ["cur", "new"] {
        for file in std::fs::read_dir(node.path("mail/example.org/ada/Maildir").join(directory)).unwrap() {
            std::fs::remove_file(file.unwrap().path()).unwrap();
        }
    }

    node.start_again();
    node.roost(&["verify", ADA, "--repair"]);
    let check = node.roost(&["check"]);
    assert!(check.stdout.contains(&format!("{ADA} needs attention: message files are missing")), "{check:?}");
}

#[test]
fn an_open_account_whose_home_is_gone_is_named_until_it_is_back() {
    let node = Node::start();
    node.save(ADA, "INBOX", "Subject: kept\n\n");

    std::fs::rename(node.path("mail/example.org/ada"), node.path("aside")).unwrap();
    await_verdict(&node, DEGRADED, &format!("{ADA} needs attention: its home"));

    std::fs::rename(node.path("aside"), node.path("mail/example.org/ada")).unwrap();
    await_verdict(&node, WELL, "well");
}

/// Runs `roost check` without a pause while `work` runs, and returns each line that it has printed.
fn verdicts_during(check: impl Fn() -> String + Sync, work: impl FnOnce()) -> BTreeSet<String> {
    let (working, is_done) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let check = &check;
        let watcher = scope.spawn(move || {
            let mut lines = BTreeSet::new();
            while is_done.try_recv() == Err(TryRecvError::Empty) {
                lines.insert(check());
            }
            lines
        });
        work();
        drop(working);
        watcher.join().unwrap()
    })
}

fn assert_no_alarm(lines: &BTreeSet<String>) {
    assert!(lines.iter().all(|line| line.starts_with("OK") || line.starts_with("UNKNOWN")), "{lines:#?}");
}

#[test]
fn a_planned_restart_of_a_node_is_no_warning_and_a_crash_after_it_is() {
    let mut nodes = Nodes::start(1);
    let leader = nodes.leader(1);
    let [watcher, follower] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let config = nodes.directory(watcher).join("roost.toml");
    let check = || run(&["check", "--config", config.to_str().unwrap()], b"").stdout;
    let await_check = |words: &str| eventually(words, || check().contains(words).then_some(()));
    await_check("OK: well");

    let lines = verdicts_during(check, || {
        for id in [leader, follower] {
            nodes.stop(id);
            await_check(&format!("UNKNOWN: node a{id} is restarting"));
            nodes.launch(id);
            await_check("OK: well: 3 of 3");
        }
    });
    assert_no_alarm(&lines);

    nodes.kill(follower);
    await_check(&format!("WARNING: degraded: node a{follower} is down"));
}

#[test]
fn a_planned_restart_of_a_peer_site_is_no_warning_at_either_site() {
    let Pair { a, mut b, _pki } = pair([("", ""), ("", "")]);
    a.save(ADA, "INBOX", "Subject: one\n\nbody\n");
    await_verdict(&a, WELL, "well");
    await_verdict(&b, WELL, "well");

    let configs = [a.path("roost.toml"), b.path("roost.toml")];
    let check = |site: usize| run(&["check", "--config", configs[site].to_str().unwrap()], b"").stdout;
    let mut at_b = BTreeSet::new();
    let at_a = verdicts_during(
        || check(0),
        || {
            at_b = verdicts_during(
                || check(1),
                || {
                    b.stop();
                    await_verdict(&a, UNKNOWN, "site b is restarting");
                    b.start_again();
                    await_verdict(&a, WELL, "well");
                    await_verdict(&b, WELL, "well");
                },
            );
        },
    );
    assert_no_alarm(&at_a);
    assert_no_alarm(&at_b);
}
