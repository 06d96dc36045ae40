//! An installation switches to Roost, goes back to Dovecot with or without a hand-back, and switches again.

use std::os::unix::fs::MetadataExt as _;

use super::fixture::Installation;
use crate::backup::fixture::shell;
use crate::fixtures::node::{ADA, GRACE, eventually};
use crate::user_databases::deliver;

const HOME: &str = "vmail/example.org/ada";
const MAILDIR: &str = "maildir:~/Maildir";
const MDBOX: &str = "mdbox:~/mdbox";

/// Ada has mail, folders and scripts from both servers, and Roost serves her. `more` has further settings.
fn switched(location: &str, more: &str) -> Option<Installation> {
    let files = format!(
        "{}--- more.conf\nmail_location = {location}\nnamespace inbox {{\n  separator = /\n}}\n{more}",
        include_str!("plain.txt")
    );
    let mut site = Installation::start(&files, None)?;
    work(&site, "first", "Old");
    site.switch(&[]);
    work(&site, "second", "Work");
    Some(site)
}

/// Changes a bit of everything. The folder `Lists` is renamed to `folder`.
fn work(site: &Installation, subject: &str, folder: &str) {
    assert!(site.deliver(ADA, subject).starts_with("250"));
    let mut client = site.session();
    for command in [
        "CREATE Lists",
        &format!("APPEND Lists (\\Seen ${subject}) {{{}+}}\r\nSubject: {subject}\r\n", subject.len() + 11),
        "APPEND INBOX (\\Deleted) {6+}\r\na: b\r\n",
        &format!("RENAME Lists {folder}"),
        &format!("SUBSCRIBE {folder}"),
        "SELECT INBOX",
        "EXPUNGE",
        &format!("STORE 1 FLAGS (\\Flagged ${subject})"),
        "LOGOUT",
    ] {
        client.request(command);
    }
    let script = format!("# {subject}\r\nkeep;\r\n");
    site.manage_scripts(&format!(
        "PUTSCRIPT \"main\" {{{}+}}\r\n{script}\r\nPUTSCRIPT \"{subject}\" \"keep;\"\r\nSETACTIVE \"{subject}\"",
        script.len()
    ));
}

fn go_back(site: &mut Installation) {
    site.node.stop();
    site.start_dovecot();
}

fn switch_again(site: &mut Installation) {
    site.stop_dovecot();
    site.node.start_again();
}

fn check_hand_back(location: &str, more: &str) {
    let Some(mut site) = switched(location, more) else { return };
    site.manage_scripts("DELETESCRIPT \"first\"");
    site.session().request("RENAME Old Older");
    let before = site.view();

    let output = site.node.roost(&["release", "-A", "--hand-back"]).ok();
    assert!(output.contains(&format!("{ADA}: handed back 4 messages in ")), "{output}");
    assert_eq!([ADA, GRACE].map(|user| deliver(&site.node, user, "early")), [451, 451]);
    let repeated = site.node.roost(&["release", "-A", "--hand-back"]).ok();
    assert_eq!(repeated, "total: 2 accounts, 0 listed above, 2 needed nothing\n");

    go_back(&mut site);
    assert_eq!(site.view(), before, "{location}");
    work(&site, "third", "Later");
    site.session().request("RENAME Work Done");
    let last = site.view();
    assert!(site.rehearse(&[ADA]).ok().contains("0 of 1 user"));

    switch_again(&mut site);
    site.node.roost(&["adopt", "-A"]).ok();
    assert_eq!(site.view(), last, "{location}");
    assert_eq!([ADA, GRACE].map(|user| deliver(&site.node, user, "late")), [250, 250]);
    site.node.roost(&["verify", "-A"]).ok();
}

#[test]
fn a_maildir_is_handed_back_with_its_lists_apart_and_adopted_again() {
    check_hand_back("maildir:~/Maildir:INDEX=@DIR@/vmail/index/%u:CONTROL=@DIR@/vmail/control/%u", "");
}

#[test]
#[ignore = "qualify: the gate hands one installation back"]
fn stores_inside_and_around_the_home_are_handed_back() {
    for location in [MAILDIR, MDBOX, "sdbox:~/sdbox", "mdbox:~"] {
        check_hand_back(location, "");
    }
    // Dovecot would list `.dovecot.sieve` as a folder.
    check_hand_back("maildir:~", "plugin {\n  sieve = file:~/sieve;active=~/active.sieve\n}\n");
    check_hand_back("maildir:@DIR@/vmail/%d/%n", "mail_home = @DIR@/vmail/%d/%n/home\n");
}

#[test]
#[ignore = "qualify: the gate hands one installation back"]
fn stores_and_scripts_apart_from_the_home_are_handed_back() {
    let scripts = "plugin {\n  sieve = file:@DIR@/vmail/sieve/%u/all;active=@DIR@/vmail/sieve/%u/active\n}\n";
    check_hand_back("maildir:@DIR@/vmail/stores/%u", scripts);
    check_hand_back("mdbox:@DIR@/vmail/stores/%u:ALT=@DIR@/vmail/old/%u:INDEX=@DIR@/vmail/index/%u", "");
    check_hand_back("sdbox:~/sdbox:INDEX=~/index:LISTINDEX=@DIR@/vmail/lists/%u/list", "");
}

#[test]
#[ignore = "qualify: the gate hands one installation back"]
fn maildirs_with_other_layouts_are_handed_back() {
    check_hand_back("maildir:~/Maildir:LAYOUT=fs", "");
    check_hand_back("maildir:~/Maildir:INBOX=~/Maildir/.INBOX", "");
}

/// How the operator goes back without a hand-back.
#[derive(Clone, Copy, PartialEq)]
enum Way {
    /// An export takes the store's place, while the node runs.
    Export,
    OldStore,
}

fn check_going_back(location: &str, way: Way) {
    let Some(mut site) = switched(location, "") else { return };
    let (format, name) = location.split_once(":~/").unwrap();
    if way == Way::Export {
        let (export, store) = (site.node.path("vmail/export"), site.node.path(&format!("{HOME}/{name}")));
        site.node.roost(&["release", ADA, "--to", format, export.to_str().unwrap()]).ok();
        std::fs::rename(&store, site.node.path("vmail/replaced")).unwrap();
        std::fs::rename(export, store).unwrap();
    }

    go_back(&mut site);
    work(&site, "third", "Later");
    let mut client = site.session();
    for command in ["RENAME Old Older", "SELECT INBOX", "STORE 2 FLAGS (\\Deleted)", "EXPUNGE", "LOGOUT"] {
        client.request(command);
    }
    assert!(site.deliver(ADA, "fourth").starts_with("250"));
    let last = site.view();
    let rehearsed = site.rehearse(&[ADA]);
    assert!(rehearsed.code == 1 && rehearsed.stdout.contains("roost adopt -A"), "{rehearsed:?}");

    switch_again(&mut site);
    assert_eq!(deliver(&site.node, ADA, "early"), 451);
    eventually("the finding", || {
        site.node.roost(&["check"]).stdout.contains(&format!("roost adopt --user {ADA}")).then_some(())
    });

    site.node.roost(&["adopt", "-A"]).ok();
    if way == Way::OldStore && format != "maildir" {
        // Dovecot has never seen the mail that came to Roost, and its own third message has been expunged.
        assert_eq!(site.node.inbox_subjects(ADA), ["first", "fourth", "second"]);
        assert_eq!(["Older", "Work", "Later"].map(|folder| site.node.count_in(folder)), [1, 1, 1]);
    } else {
        assert_eq!(site.view(), last, "{location}");
    }

    site.node.stop();
    site.node.start_again();
    assert_eq!(deliver(&site.node, ADA, "late"), 250);
    site.node.roost(&["verify", ADA]).ok();
}

#[test]
fn a_maildir_that_an_export_has_replaced_is_deferred_until_it_is_adopted_again() {
    check_going_back(MAILDIR, Way::Export);
}

#[test]
fn an_mdbox_that_dovecot_has_served_again_is_deferred_and_then_gets_the_mail_of_both() {
    check_going_back(MDBOX, Way::OldStore);
}

#[test]
#[ignore = "qualify: the gate goes back in two ways"]
fn other_stores_that_dovecot_has_served_again_are_deferred() {
    check_going_back(MAILDIR, Way::OldStore);
    check_going_back(MDBOX, Way::Export);
    check_going_back("sdbox:~/sdbox", Way::Export);
    check_going_back("sdbox:~/sdbox", Way::OldStore);
}

#[test]
fn dovecots_deliveries_to_a_maildir_and_its_looks_at_an_mdbox_defer_nobody() {
    for (location, subjects) in [(MAILDIR, &["first", "second", "beside"][..]), (MDBOX, &["first", "second"])]
    {
        let Some(mut site) = switched(location, "") else { return };
        go_back(&mut site);
        site.view();
        if location == MAILDIR {
            assert!(site.deliver(ADA, "beside").starts_with("250"));
            assert!(site.rehearse(&[ADA]).stdout.contains(" of 1 user"));
        }

        // A copy of the tree changes these times too.
        shell(&site.node, "find vmail -name '*.index.log' -exec touch {} +");

        switch_again(&mut site);
        site.session().request("SELECT INBOX");
        assert_eq!(site.node.inbox_subjects(ADA), subjects);
    }
}

#[test]
fn a_maildir_keeps_its_files_and_all_that_roost_does_not_serve() {
    let Some(site) = switched(MAILDIR, "") else { return };
    let store = site.node.path(&format!("{HOME}/Maildir"));
    site.node.write(&format!("{HOME}/Maildir/.a..b/cur/1:2,"), "Subject: unserved\n\n");
    site.node.write(&format!("{HOME}/sieve/panel.sieve"), "keep;");
    let inodes = || {
        let files = ["cur", "new"].iter().flat_map(|part| std::fs::read_dir(store.join(part)).unwrap());
        let mut inodes: Vec<u64> = files.map(|file| file.unwrap().metadata().unwrap().ino()).collect();
        inodes.sort_unstable();
        (store.metadata().unwrap().ino(), inodes)
    };
    let before = eventually("the write-back", || Some(inodes()).filter(|(_, files)| files.len() == 2));

    let reply = site.node.roost(&["release", ADA, "--hand-back", "--json"]).json();
    assert_eq!(reply["mail_location"], format!("maildir:{}", store.display()));
    assert_eq!(inodes(), before);
    assert!(store.join(".a..b/cur/1:2,").exists() && store.with_file_name("sieve/panel.sieve.old").exists());
    assert!(!store.with_file_name(".roost").exists() && !store.join("..roost-hand-back").exists());
}

#[test]
#[ignore = "qualify: the gate goes back in two ways"]
fn each_change_to_an_old_mdbox_defers_its_user() {
    for commands in [
        &["SELECT Old", "STORE 1 FLAGS (\\Answered)"][..],
        &["SELECT Old", "STORE 1 FLAGS (\\Deleted)", "EXPUNGE"],
        &["APPEND Old {6+}\r\na: b\r\n"],
        &["DELETE Old"],
    ] {
        let Some(mut site) = switched(MDBOX, "") else { return };
        go_back(&mut site);
        let mut client = site.session();
        for command in commands.iter().chain(&["LOGOUT"]) {
            client.request(command);
        }

        switch_again(&mut site);
        assert_eq!(deliver(&site.node, ADA, "early"), 451, "{commands:?}");
    }
}
