//! Maps current and past bugs of Dovecot's dsync to the tests that show how Roost handles each case. Cases
//! that are not in the conflict table and fit no other module are tested here. A test parses the tables
//! below.
//!
//! | seen with Dovecot 2.3 and 2.4 | test |
//! |---|---|
//! | a folder deleted at one site while mail is delivered into it at the other | `row_26_mail_that_a_script_files_into_a_mailbox_deleted_at_the_other_site_is_kept_there` |
//! | a folder created at both sites with different mail | `row_19_a_mailbox_made_at_both_sites_is_one_with_the_mail_of_both` |
//! | one different message at the same UID with equal counts | `row_32_one_different_message_at_the_same_uid_with_equal_counts_is_found_and_neither_keeps_the_uid` |
//! | a new user touched at both sites before the first sync | `row_19_a_mailbox_made_at_both_sites_for_a_user_new_to_both_is_one` |
//! | a folder renamed differently at both sites | `row_21_a_mailbox_renamed_at_both_sites_has_the_last_name_and_all_of_its_mail` |
//!
//! | from Dovecot's NEWS file | test |
//! |---|---|
//! | more than 100 messages at once | `more_than_a_hundred_messages_at_once_are_at_both` |
//! | keywords and save dates restored | `keywords_and_save_dates_are_restored_at_a_site_that_lost_them_and_by_dsync` |
//! | names ending in `%` | `names_that_end_in_a_wildcard_are_names` |
//! | INBOX prefixes and differing separators | `inbox_prefixes_and_differing_separators_of_a_source_make_the_same_mailboxes_here` |
//! | a parent deleted while a child is made | `row_29_a_mailbox_made_below_one_that_is_deleted_lives` |
//! | shared folders without duplicates, between sites | `a_shared_mailbox_is_one_at_both_sites` |
//! | the same from another server | `an_account_moves_from_another_roost_without_what_others_share_with_it` |
//! | a large Sieve script | `a_script_of_200_kilobytes_is_active_at_the_other_site_octet_for_octet` |
//! | one account's failure does not stop the queue, between sites | `an_account_that_one_site_cannot_open_holds_up_no_other` |
//! | the same from another server | `an_account_that_cannot_be_read_holds_up_none_that_comes_after_it` |

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use testkit::proxy::Proxy;

use crate::fixtures::node::{CliOutput, Node, eventually};
use crate::fixtures::old_server::{Dovecot, Session};
use crate::fixtures::pair::{Pair, pair};
use crate::migration::dsync::{DATE, counts, letter};

#[test]
fn every_listed_case_names_an_existing_test() {
    let listed = Command::new(std::env::current_exe().unwrap()).arg("--list").output().unwrap();
    let listed = CliOutput::from(listed).ok();
    let rows = include_str!("dovecot.rs").lines().take_while(|line| line.starts_with("//!"));
    let names: Vec<_> = rows.filter_map(|row| row.strip_suffix("` |")?.rsplit('`').next()).collect();
    assert_eq!(names.len(), 15);
    for name in names {
        assert!(listed.contains(&format!("::{name}: test\n")), "there is no test {name}");
    }
}

#[test]
fn keywords_and_save_dates_are_restored_at_a_site_that_lost_them_and_by_dsync() {
    let Pair { mut a, b, _pki } = pair([("", ""), ("", "")]);
    let mut client = Session::login(&a.imap());
    client.append("INBOX", "$Forwarded work", DATE, &letter(1));
    client.append("INBOX", "old", DATE, &letter(2));
    client.request("SELECT INBOX");
    client.request("STORE 2 FLAGS (\\Seen new)");
    let before = a.account();
    let flags: Vec<_> = before["INBOX"].messages.values().map(|message| message.flags.join(" ")).collect();
    assert_eq!(flags, ["$Forwarded work", "\\Seen new"]);
    let now_s = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let saved_s = now_s();
    eventually("site b has them", || (b.account() == before).then_some(()));

    a.kill();
    for directory in ["mail", "state"] {
        for entry in std::fs::read_dir(a.path(directory)).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.unwrap();
        }
    }
    let elsewhere = Node::start();
    eventually("what is saved now has another date", || (now_s() > saved_s).then_some(()));
    a.start_again();
    a.wait_for_peers(true);
    elsewhere.dsync("sync", &Proxy::to(b.imap()), &[]).ok();
    assert_eq!(elsewhere.account(), before);
    eventually("site a has them again", || (a.account() == before).then_some(()));
}

/// On the source, all mailboxes are below `INBOX.` and the hierarchy separator is a dot.
#[test]
fn inbox_prefixes_and_differing_separators_of_a_source_make_the_same_mailboxes_here() {
    let Some(old) = Dovecot::start() else { return };
    let mut there = Session::login(&old.imap());
    for (number, name) in (1..).zip(["INBOX.Work", "INBOX.Work.2019.Q1", "INBOX.INBOXES"]) {
        there.request(&format!("CREATE {name}"));
        there.append(name, "", DATE, &letter(number));
    }
    there.request("SUBSCRIBE INBOX.Work.2019.Q1");
    let (node, gate) = (Node::start(), Proxy::to(old.imap()));
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [3, 0, 0]);
    assert_eq!(counts(&node.dsync("mirror", &gate, &["--json"]).json()), [0, 0, 0], "they are known again");

    let mut here = Session::login(&node.imap());
    let mut names = |command: &str| {
        let listed = here.request(&format!("{command} \"\" \"*\""));
        let names = listed.lines().filter_map(|line| line.split_once(" \"/\" "));
        let mut names: Vec<_> = names.map(|(_, name)| name.trim().trim_matches('"').to_owned()).collect();
        names.sort();
        names
    };
    assert_eq!(names("LIST"), ["INBOX", "INBOXES", "Work", "Work/2019", "Work/2019/Q1"]);
    assert_eq!(names("LSUB"), ["Work/2019/Q1"]);
    let account = node.account();
    let texts = ["Work", "Work/2019/Q1", "INBOXES"].map(|name| account[name].messages[&1].text.clone());
    assert_eq!(texts, [1, 2, 3].map(letter));
}
