//! Two sites with the built-in defaults.

use std::sync::Mutex;

use nix::sys::signal::Signal;
use testkit::client::lmtp::Lmtp;

use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually};
use crate::fixtures::pair::{Pair, pair, prepared_pair, start_sites};

const DEFAULTS: [(&str, &str); 2] = [("", ""); 2];
const ALAN: &str = "alan@example.org";

#[test]
fn a_site_that_is_destroyed_under_load_takes_no_acknowledged_mail_with_it() {
    let address = testkit::reserve_port();
    let Pair { mut a, mut b, _pki } = prepared_pair(DEFAULTS);
    a.edit_config("unix:run/lmtp", &address.to_string());
    start_sites([&mut a, &mut b]);

    let acknowledged = Mutex::new(Vec::new());
    let send = |sender: usize| {
        let user = [ADA, GRACE][sender % 2];
        let mut mta = Lmtp::connect(address, TIMEOUT).unwrap();
        for number in 0.. {
            let subject = format!("{sender}-{number}");
            match mta.deliver("", &[user], format!("Subject: {subject}\r\n\r\nhello\r\n").as_bytes()) {
                Ok(replies) if replies[0].is_ok() => acknowledged.lock().unwrap().push(subject),
                Ok(_) | Err(_) => break,
            }
        }
    };
    std::thread::scope(|scope| {
        (0..8).for_each(|sender| drop(scope.spawn(move || send(sender))));
        eventually("mail flows", || (acknowledged.lock().unwrap().len() > 100).then_some(()));
        a.signal(Signal::SIGKILL);
    });

    // A message gets its UID once a client asks.
    let acknowledged = acknowledged.into_inner().unwrap();
    eventually("site b shows all", || {
        for (user, password) in [(ADA, "secret"), (GRACE, "hopper")] {
            b.connect("imap").command(&format!("a LOGIN {user} {password}\r\nb SELECT INBOX"), "b ");
        }
        let subjects = [ADA, GRACE].map(|user| b.inbox_subjects(user)).concat();
        acknowledged.iter().all(|subject| subjects.contains(subject)).then_some(())
    });
}

#[test]
fn a_peer_that_hangs_defers_no_delivery() {
    let Pair { a, b, _pki } = pair(DEFAULTS);
    assert!(a.deliver_to(ADA, "before").starts_with("250 "));
    b.signal(Signal::SIGSTOP);
    for subject in ["one", "two", "three"] {
        assert!(a.deliver_to(ADA, subject).starts_with("250 "));
    }
    assert!(a.log().contains("no peer site confirmed a new message"));
}

fn with_ages([at_a, at_b]: [&str; 2]) -> Pair {
    let mut sites = prepared_pair(DEFAULTS);
    for (site, age) in [(&sites.a, at_a), (&sites.b, at_b)] {
        site.add_sections(&format!(
            "[[mail.mailbox]]\nname = 'INBOX'\nautoexpunge = '{age}'\n\
             [[mail.mailbox]]\nname = 'Junk'\ncreate = true\nautoexpunge = '1s'\n"
        ));
    }
    start_sites([&mut sites.a, &mut sites.b]);
    sites
}

/// Saves a message in Junk, which all sites let expire, and waits until `site` has expunged it. Older mail is then due.
fn outlast_a_second(site: &Node) {
    site.save(ADA, "Junk", "Subject: junk\n\nhello\n");
    eventually("the junk expires", || {
        site.roost(&["purge", ADA]);
        (site.count_in("Junk") == 0).then_some(())
    });
}

#[test]
fn while_sites_differ_the_longer_autoexpunge_holds() {
    for longer in ["10y", "0s"] {
        let Pair { a, b, _pki } = with_ages([longer, "1s"]);
        assert!(b.deliver_to(ADA, "stays").starts_with("250 "));
        outlast_a_second(&b);

        assert_eq!([a.inbox_count(ADA), b.inbox_count(ADA)], [1, 1]);
        eventually("the verdict", || {
            b.roost(&["check"]).stdout.contains("differ in mail.mailbox").then_some(())
        });
    }
}

#[test]
fn a_longer_autoexpunge_needs_no_restart_and_holds_through_a_cut() {
    let Pair { a, b, _pki } = with_ages(["2s", "2s"]);
    assert!(a.deliver_to(ADA, "goes").starts_with("250 "));
    eventually("it expires at both sites", || {
        ([a.inbox_count(ADA), b.inbox_count(ADA)] == [0, 0]).then_some(())
    });

    b.roost(&["replication", "pause", "a"]).ok();
    b.wait_for_peers(false);
    a.edit_config("'2s'", "'10y'");
    a.roost(&["config", "reload"]).ok();

    assert!(b.deliver_to(ADA, "stays").starts_with("250 "));
    eventually("it is due at site b", || {
        b.connect("imap").command(&format!("a LOGIN {ADA} secret\r\nb SELECT INBOX"), "b ");
        b.roost(&["purge", ADA]).stderr.contains("waits for a peer site").then_some(())
    });

    b.roost(&["replication", "resume", "a"]).ok();
    eventually("site a has it", || (a.inbox_count(ADA) == 1).then_some(()));
    [&a, &b].into_iter().for_each(outlast_a_second);
    assert_eq!([a.inbox_subjects(ADA), b.inbox_subjects(ADA)], [["stays"], ["stays"]]);
}

#[test]
fn an_empty_site_defers_clients_until_its_peer_answers_or_is_given_up() {
    let Pair { mut a, mut b, _pki } = pair(DEFAULTS);
    assert!(a.deliver_to(ADA, "old").starts_with("250 "));
    a.stop();
    b.stop();
    for directory in ["mail", "state"] {
        std::fs::remove_dir_all(b.path(directory)).unwrap();
    }
    b.start_again();

    let login = |site: &Node| site.connect("imap").command(&format!("a LOGIN {ADA} secret"), "a ");
    b.wait_for_peers(false);
    assert!(login(&b).contains("a NO [UNAVAILABLE]"));
    assert!(b.deliver_to(ADA, "new").starts_with('4'));
    assert!(b.roost(&["check"]).stdout.contains("refilled"));

    b.give_up_refill();
    assert!(login(&b).contains("a OK"));
}

#[test]
fn mail_for_a_user_whom_only_the_peer_knows_is_deferred() {
    let Pair { mut a, b, _pki } = pair(DEFAULTS);
    let reply = |user| b.deliver_to(user, "hello")[..3].to_owned();
    let users = a.read("users");
    a.set_users(format!("{users}{ALAN}:{{PLAIN}}secret\n"));

    assert!(a.deliver_to(ALAN, "first").starts_with("250 "));
    assert_eq!([ALAN, "alan+lists@example.org", "nobody@example.org"].map(reply), ["451", "451", "550"]);

    a.set_users(users);
    eventually("both databases lack him", || (reply(ALAN) == "550").then_some(()));

    eventually("site b lists him", || b.roost(&["account", "list"]).ok().contains(ALAN).then_some(()));
    a.stop();
    assert_eq!([ALAN, "nobody@example.org"].map(reply), ["451", "550"]);
}
