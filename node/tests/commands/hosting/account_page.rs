//! The page `/account` in Chromium.

use testkit::client::imap::Imap;

use super::{ALAN, PASSWORD, Panel, save};
use crate::fixtures::node::{ADA, GRACE, TIMEOUT, eventually};
use crate::helpdesk::browser::Browser;
use crate::joining::machine::Machine;

fn sign_in(browser: &mut Browser, user: &str, password: &str) {
    browser.sees("Sign in");
    browser.fill("Mail address", user);
    browser.enter("Password", password);
}

fn imap(machine: &Machine, user: &str) -> Imap {
    Imap::login(machine.imap, user, PASSWORD, TIMEOUT).unwrap()
}

fn count(machine: &Machine, user: &str, mailbox: &str) -> usize {
    let mut client = imap(machine, user);
    client.select(mailbox).unwrap();
    client.uid_search("ALL").unwrap().len()
}

fn empty(machine: &Machine, user: &str, mailbox: &str) {
    let mut client = imap(machine, user);
    client.select(mailbox).unwrap();
    for command in ["STORE 1:* +FLAGS (\\Deleted)", "EXPUNGE"] {
        client.command(command).unwrap();
    }
}

#[track_caller]
fn fits_a_phone(browser: &mut Browser, picture: &str) {
    browser.screenshot(picture);
    browser.resize(375, "dark");
    browser.screenshot(&format!("{picture}-phone"));
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= innerWidth"), true);
    browser.resize(1120, "light");
}

#[test]
fn a_user_helps_herself_through_an_edge() {
    let (Some(mut browser), Some(panel)) = (Browser::start(), Panel::start()) else { return };
    let machine = panel.first_node().started();
    let edge = machine.invite("edge");
    assert!(machine.accepts(GRACE, "welcome"));
    for folder in ["What?", "Whats", "What?/2026"] {
        machine.roost(&format!("mailbox create {GRACE} {folder}")).ok();
        save(&machine, GRACE, folder, folder);
    }
    machine.roost("backup create -A").ok();
    empty(&machine, GRACE, "INBOX");

    browser.open(&format!("http://{}/account", edge.jmap));
    sign_in(&mut browser, GRACE, "wrong");
    browser.sees("The name or the password is wrong");
    fits_a_phone(&mut browser, "account-sign-in");
    sign_in(&mut browser, GRACE, PASSWORD);
    let page = browser.sees("Recent logins");
    for fact in [
        "Shared by all of example.org",
        "of 1.0 MiB",
        "Refused: wrong password",
        "Deleted 1 message from INBOX",
    ] {
        assert!(page.contains(fact), "no {fact:?} in:\n{page}");
    }
    for jargon in ["Node", "Site", "replication", "My users"] {
        assert!(!page.contains(jargon), "{jargon:?} in:\n{page}");
    }

    browser.enter("Name of a new device", "phone");
    browser.sees("It is shown only this once");
    let app_password = browser.evaluate("document.querySelector('.secret').textContent");
    fits_a_phone(&mut browser, "account-password");
    browser.activate("Done");
    let mut phone = Imap::login(edge.imap, GRACE, app_password.as_str().unwrap(), TIMEOUT).unwrap();
    browser.sees("everything");
    fits_a_phone(&mut browser, "account");

    browser.activate("Undo deletions");
    browser.confirm("Bring back 1 message", "Bring back", "Brought back 1 message");
    assert_eq!(count(&machine, GRACE, "INBOX"), 1);

    let folders = ["What?", "Whats", "What?/2026"];
    folders.iter().for_each(|folder| empty(&machine, GRACE, folder));
    browser.choose("Folder", "What? (1)");
    browser.choose("Subfolders", "with its subfolders");
    browser.activate("Restore folder");
    browser.confirm("This adds 2 missing messages", "Restore", "Restored 2 messages");
    assert_eq!(folders.map(|folder| count(&machine, GRACE, folder)), [1, 0, 1]);

    browser.activate("Revoke");
    browser.confirm("Revoke the app password phone?", "Revoke", "Revoked phone");
    eventually("the phone's session ends", || phone.command("NOOP").is_err().then_some(()));

    assert_eq!(browser.evaluate("sessionStorage.length + localStorage.length + document.cookie.length"), 0);
    browser.activate("Sign out");
    assert!(!browser.sees("Sign in").contains(GRACE));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}

#[test]
fn a_domains_administrator_helps_her_users_and_no_others() {
    let (Some(mut browser), Some(panel)) = (Browser::start(), Panel::start()) else { return };
    let machine = panel.first_node().started();
    [GRACE, ALAN].iter().for_each(|user| assert!(machine.accepts(user, "welcome")));
    empty(&machine, GRACE, "INBOX");
    let app_password = machine.roost(&format!("password add {GRACE} phone")).ok();
    let mut intruder = Imap::login(machine.imap, GRACE, app_password.trim(), TIMEOUT).unwrap();

    let page = format!("http://{}/account", machine.jmap);
    browser.open(&page);
    sign_in(&mut browser, ADA, PASSWORD);
    browser.sees("Create app password");
    browser.activate("My users");
    let users = browser.sees("Usage");
    assert!(
        users.contains(GRACE) && users.contains("of 1.0 MiB") && !users.contains("example.com"),
        "{users}"
    );
    fits_a_phone(&mut browser, "account-users");

    browser.activate(GRACE);
    assert!(!browser.sees("app password phone").contains("Create app password"));
    browser.activate("Undo deletions");
    browser.confirm("Bring back 1 message", "Bring back", "Brought back 1 message");
    assert_eq!(count(&machine, GRACE, "INBOX"), 1);

    browser.activate("Secure account");
    browser.confirm("Secure the account", "Secure", "revoked 1 app password");
    eventually("the session ends", || intruder.command("NOOP").is_err().then_some(()));
    assert!(Imap::login(machine.imap, GRACE, app_password.trim(), TIMEOUT).is_err());

    browser.open(&format!("{page}#user={ALAN}"));
    assert!(!browser.sees(&format!("there is no user {ALAN}")).contains("welcome"));
    assert!(browser.errors().is_empty(), "{:?}", browser.errors());
}
