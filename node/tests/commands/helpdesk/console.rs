//! The console in Chromium.

use std::os::unix::fs::PermissionsExt as _;

use super::browser::Browser;
use super::with_tokens;
use crate::fixtures::node::{ADA, connect_tcp, eventually, has_root, run};
use crate::joining::machine::Machine;

const MARKUP: &str = "<img src=x onerror=alert(1)>";

fn sign_in(browser: &mut Browser, machine: &Machine, scope: &str) {
    browser.open(&format!("http://{}/console", machine.http));
    browser.sees("Sign in");
    browser.enter("API token", &format!("{scope}-token"));
    browser.sees("Find a user");
}

/// A site with a peer, where `user` has a filter, an app password, a backup, and mail in `folder`.
fn prepare(user: &str, folder: &str) -> [Machine; 2] {
    let machine = Machine::initialized(None);
    std::fs::write(
        machine.path("users"),
        format!("{user}:{{PLAIN}}secret\ngrace@example.org:{{PLAIN}}hopper\n"),
    )
    .unwrap();
    with_tokens(&machine);
    machine.configure(&format!("[backup]\nto = {:?}\n[quota]\nstorage = \"20K\"", machine.path("backup")));
    let machine = machine.started();
    let peer = machine.invite("site b");

    let roost = |words: &[&str], input: &[u8]| {
        run(&[&["--config", machine.config().to_str().unwrap()], words].concat(), input).ok()
    };
    let script = format!(
        "require [\"fileinto\", \"mailbox\"]; if header :is \"subject\" \"invoice\" {{ fileinto :create \"{folder}\"; }}"
    );
    roost(&["sieve", "put", user, "main"], script.as_bytes());
    roost(&["sieve", "activate", user, "main"], b"");
    roost(&["password", "add", user, folder], b"");
    for subject in ["welcome", "invoice"] {
        roost(
            &["deliver", "-d", user, "-f", "billing@example.net"],
            format!(
                "Message-ID: <{subject}@example.net>\r\nSubject: {subject}\r\n\r\n{}\r\n",
                "secret body ".repeat(300)
            )
            .as_bytes(),
        );
    }
    roost(&["backup", "create", "-A"], b"");
    [machine, peer]
}

fn do_all_tasks(user: &str, folder: &str, picture: &str) {
    let Some(mut browser) = Browser::start() else { return };
    let [machine, _peer] = prepare(user, folder);
    let mut refused = connect_tcp(machine.imap);
    refused.request(&format!("a LOGIN \"{user}\" wrong"), "a NO");
    let mut imap = machine.log_in(user, "secret");
    let mut empty = |mailbox: &str| {
        for command in [&format!("SELECT \"{mailbox}\""), "STORE 1:* +FLAGS (\\Deleted)", "EXPUNGE"] {
            imap.request(&format!("b {command}"), "b OK");
        }
    };
    empty("INBOX");

    sign_in(&mut browser, &machine, "helpdesk");
    browser.enter("Name, or a part of it", &user[..3].to_uppercase());
    assert!(!browser.sees(user).contains("grace"));
    browser.activate(user);
    let page = browser.sees("Recent logins");
    for fact in [
        "of 20.0 KiB",
        "Node a1",
        "Site b",
        "2 messages in",
        "wrong password",
        "imap 127.0.0.1",
        "Deleted 1 message from INBOX",
    ] {
        assert!(page.contains(fact), "no {fact:?} in:\n{page}");
    }
    assert!(!page.contains("secret"));
    browser.screenshot(picture);
    browser.enter("Sender, Message-ID, folder or address", "invoice@");
    assert!(!browser.sees(&format!("Delivered to {folder}")).contains("welcome@"));

    browser.activate("Undo deletions");
    browser.sees("Bring back 1 message");
    browser.screenshot(&format!("{picture}-question"));
    browser.press("Enter");
    let count = |mailbox| machine.roost_words(&["search", user, "mailbox", mailbox]).ok().lines().count();
    assert_eq!(count("INBOX"), 0, "Enter cancels");
    browser.activate("Undo deletions");
    browser.confirm("Bring back 1 message", "Bring back", "Brought back 1 message");

    empty(folder);
    browser.choose("Folder", &format!("{folder} (1)"));
    browser.activate("Restore folder");
    browser.confirm("This adds 1 missing message", "Restore", "Restored 1 message");
    assert_eq!([count("INBOX"), count(folder)], [1, 1]);

    browser.activate("Revoke");
    browser.confirm(&format!("Revoke the app password {folder}?"), "Revoke", "Revoked");
    assert_eq!(machine.roost_words(&["password", "list", user, "--json"]).json(), serde_json::json!([]));
    browser.activate("End sessions");
    browser.confirm(&format!("End all sessions of {user}?"), "End sessions", "Ended 1 session");
    imap.read_until("* BYE");

    let audit = std::fs::read_to_string(machine.path("state/audit.jsonl")).unwrap();
    for command in ["undo", "restore", "password revoke", "kick"] {
        let is_audited = |line: &str| {
            line.contains("our helpdesk") && line.contains(&format!("\"command\":\"{command}\""))
        };
        assert!(audit.lines().any(is_audited), "{command} in {audit}");
    }

    browser.resize(375, "dark");
    browser.screenshot(&format!("{picture}-phone"));
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= innerWidth"), true);
    assert_eq!(browser.evaluate("getComputedStyle(document.body).backgroundColor"), "rgb(15, 20, 27)");
    assert_eq!(
        browser.evaluate("document.title + document.querySelectorAll('main img, main i').length"),
        "Roost console0"
    );
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());

    let requests = browser.events.iter().filter(|event| event["method"] == "Network.requestWillBeSent");
    let urls: Vec<&str> = requests.map(|event| event["params"]["request"]["url"].as_str().unwrap()).collect();
    let own = format!("http://{}/", machine.http);
    assert!(
        urls.len() > 10 && urls.iter().all(|url| url.starts_with(&own) || url.starts_with("data:")),
        "{urls:?}"
    );
}

#[test]
fn the_help_desk_does_each_task_by_keyboard() {
    do_all_tasks(ADA, "Invoices", "user");
}

#[test]
fn markup_in_the_names_of_users_and_folders_stays_text() {
    do_all_tasks("eve<i>&#'x@example.org", MARKUP, "markup");
}

#[test]
fn an_administrator_drains_pauses_and_promotes_and_the_help_desk_cannot() {
    let Some(mut browser) = Browser::start() else { return };
    let first = Machine::initialized(None);
    first.lengthen_lease();
    with_tokens(&first);
    let first = first.started();
    let _second = first.invite("node");
    let standby = first.enrol("site b --standby");
    with_tokens(&standby);
    let standby = standby.started();
    first.verdict(0, "site b is");

    browser.open(&format!("http://{}/", first.http));
    browser.sees("Console");
    browser.activate("Console");
    browser.sees("Sign in");
    browser.enter("API token", "not-a-token");
    browser.sees("This token is not valid");
    sign_in(&mut browser, &first, "helpdesk");
    browser.activate("Site");
    assert!(!browser.sees("Nodes of site a").contains("Drain"));
    browser.activate("Sign out");
    browser.sees("Sign in");
    browser.enter("API token", "admin-token");
    browser.sees("Pause");
    browser.screenshot("site");

    browser.activate("Drain");
    browser.confirm("Drain node a1?", "Drain", "the site has no spare vote");
    eventually("the node is drained", || (first.nodes()[0]["buckets"] == 0).then_some(()));
    browser.activate("Pause");
    browser.confirm("Pause replication with site b?", "Pause", "site b is paused");
    browser.activate("Resume");
    browser.confirm("Resume replication with site b?", "Resume", "site b is resumed");

    sign_in(&mut browser, &standby, "admin");
    browser.activate("Site");
    browser.sees("Promote");
    browser.activate("Promote");
    browser.confirm("Promote site b?", "Promote", "Site b serves users now");
    eventually("it takes mail", || standby.accepts(ADA, "promoted").then_some(()));
}

#[test]
fn another_sites_page_cannot_act_through_the_console() {
    let Some(mut browser) = Browser::start() else { return };
    let machine = Machine::initialized(None);
    with_tokens(&machine);
    let machine = machine.started();
    let mut imap = machine.log_in(ADA, "secret");
    sign_in(&mut browser, &machine, "admin");

    // The same node under another name is another origin, and this page of it has no policy of its own.
    let own = format!("http://{}", machine.http);
    browser.open(&format!("http://localhost:{}/healthz", machine.http.port()));
    browser.sees("ok");
    let attempts = format!(
        "(async () => {{
            const kick = '{own}/api/v1/accounts/{ADA}/kick';
            await fetch(kick, {{ method: 'POST', mode: 'no-cors', credentials: 'include' }}).catch(() => null);
            const headers = {{ Authorization: 'Bearer admin-token' }};
            return fetch(kick, {{ method: 'POST', headers }}).then(() => 'sent', () => 'blocked');
        }})()"
    );
    assert_eq!(browser.evaluate(&attempts), "blocked");
    imap.request("b NOOP", "b OK");

    let page = testkit::http::get(machine.http, "/console", None, crate::fixtures::node::TIMEOUT).unwrap();
    assert!(page.contains("frame-ancestors 'none'") && !page.to_lowercase().contains("set-cookie"));
}

#[test]
fn the_site_page_follows_the_site_and_says_when_it_is_stale() {
    let Some(mut browser) = Browser::start() else { return };
    let mut first = Machine::initialized(None);
    with_tokens(&first);
    first.start();
    let [mut second, _third] = ["node"; 2].map(|role| first.invite(role));
    let mut peer = first.invite("site b");
    sign_in(&mut browser, &first, "admin");
    browser.activate("Site");
    browser.sees("All is well");

    second.kill();
    peer.kill();
    browser.sees("a2 is down since");
    assert!(!browser.sees("b is cut off since").contains("All is well"));
    browser.resize(375, "light");
    browser.screenshot("site-phone");
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= innerWidth"), true);

    first.kill();
    assert!(!browser.sees("This page is stale").contains("Sign in"));
}

#[test]
fn the_console_names_a_site_that_an_action_has_not_reached() {
    let Some(mut browser) = Browser::start() else { return };
    let [machine, mut peer] = prepare(ADA, "Invoices");
    let mut imap = machine.log_in(ADA, "secret");
    sign_in(&mut browser, &machine, "helpdesk");
    machine.roost("replication pause b").ok();
    browser.open(&format!("http://{}/console#user={ADA}", machine.http));
    browser.sees("App passwords");
    browser.activate("Revoke");
    browser.confirm("Revoke the app password", "Revoke", "Site b still accepts it");

    peer.kill();
    browser.activate("End sessions");
    browser.confirm("End all sessions", "End sessions", "Ended 1 session; site b did not answer");
    imap.read_until("* BYE");
}

#[test]
fn a_refusal_among_many_logins_can_be_found() {
    let Some(mut browser) = Browser::start() else { return };
    let machine = Machine::initialized(None);
    with_tokens(&machine);
    let machine = machine.started();
    connect_tcp(machine.imap).request(&format!("a LOGIN {ADA} wrong"), "a NO");
    (0..21).for_each(|_| drop(machine.log_in(ADA, "secret")));

    browser.open(&format!("http://{}/console#user={ADA}", machine.http));
    browser.sees("Sign in");
    browser.enter("API token", "\u{201c}helpdesk-token");
    browser.sees("This token is not valid");
    browser.enter("API token", "helpdesk-token");
    assert!(!browser.sees("Show more").contains("Refused"));

    browser.activate("Show more");
    browser.sees("Refused: wrong password");
    browser.choose("Show", "only those that were refused");
    assert!(!browser.sees("Refused: wrong password").contains("Password accepted"));
}

#[test]
fn an_unreadable_backup_is_not_shown_as_a_missing_one() {
    let (Some(mut browser), true) = (Browser::start(), has_root()) else { return };
    let [machine, _peer] = prepare(ADA, "Invoices");
    std::fs::set_permissions(machine.path("backup"), std::fs::Permissions::from_mode(0o000)).unwrap();

    sign_in(&mut browser, &machine, "helpdesk");
    browser.open(&format!("http://{}/console#user={ADA}", machine.http));
    browser.sees("Bring mail back");
    let recovery = browser.evaluate("document.querySelector('[aria-label=\"Bring mail back\"]').innerText");
    assert!(recovery.as_str().unwrap().contains("denied"), "{recovery}");

    // A dialog does not outlast its page.
    browser.activate("End sessions");
    browser.sees("End all sessions");
    browser.evaluate("history.back()");
    assert!(!browser.sees("Find a user").contains("End all sessions"));
}

#[test]
fn the_dashboard_pauses_for_a_selection_but_not_past_a_failure() {
    let Some(mut browser) = Browser::start() else { return };
    let first = Machine::first();
    let mut peer = first.invite("site b");
    first.verdict(0, "site b is");
    browser.open(&format!("http://{}/", first.http));
    browser.sees("All is well");

    browser.evaluate("getSelection().selectAllChildren(document.querySelector('main h1'))");
    browser.sees("Paused while text is selected");
    peer.kill();
    browser.sees("cut off");
}
