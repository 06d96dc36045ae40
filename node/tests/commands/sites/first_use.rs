//! New accounts with several sites. Whichever site an account is first used at, its mailboxes keep the
//! UIDVALIDITY that a client has seen.

use std::collections::BTreeSet;
use std::sync::Barrier;

use tempfile::TempDir;

use crate::fixtures::node::{Node, SocketClient, eventually};
use crate::fixtures::pair::{addresses, pki};

const USERS: usize = 12;
const MAILBOXES: [&str; 3] = ["INBOX", "Drafts", "Lists/Rust"];
const CONFIGURED: &str = "[[mail.mailbox]]\nname = \"Drafts\"\ncreate = true\n\
                          [[mail.mailbox]]\nname = \"Lists/Rust\"\ncreate = true\n";

fn user(number: usize) -> String {
    format!("new{number}@example.org")
}

/// Starts connected single-node sites. Each entry gives a store format and extra lines for `[replication]`.
fn sites<const N: usize>(each: [(&str, &str); N]) -> ([Node; N], TempDir) {
    let (pki, addresses) = (pki(&["a", "b", "c"][..N]), addresses::<N>());
    let sites: [Node; N] = std::array::from_fn(|slot| {
        let (format, role) = each[slot];
        let node = Node::prepare()
            .with_site(pki.path(), slot, &addresses, (role, ""))
            .with_mail(&format!("format = \"{format}\""))
            .with_sections(CONFIGURED);
        let users: String =
            (0..USERS).map(|number| format!("{}:{{PLAIN}}secret::::::\n", user(number))).collect();
        std::fs::write(node.path("users"), users).unwrap();
        node.started()
    });
    sites.iter().for_each(|site| site.wait_for_peers(true));
    (sites, pki)
}

fn log_in(site: &Node, user: &str) -> SocketClient {
    let mut client = site.connect("imap");
    client.request(&format!("a LOGIN {user} secret"), "a OK ");
    client
}

fn uid_validities(client: &mut SocketClient) -> [String; 3] {
    MAILBOXES.map(|mailbox| {
        client.request(&format!("s STATUS {mailbox} (UIDVALIDITY)"), "(UIDVALIDITY ");
        client.read_until(")")
    })
}

/// Waits until every site has the given number of messages, and checks that each reports the UIDVALIDITY
/// values in `seen`.
#[track_caller]
fn check(sites: &[Node], user: &str, messages: usize, seen: &[String; 3]) {
    eventually("all sites have the mail", || {
        sites.iter().all(|site| site.inbox_count(user) == messages).then_some(())
    });
    for (slot, site) in sites.iter().enumerate() {
        assert_eq!(uid_validities(&mut log_in(site, user)), *seen, "{user} in slot {slot}");
    }
}

#[test]
fn a_new_account_keeps_its_uidvalidity_whichever_site_and_protocol_is_first() {
    let (sites, _pki) = sites([("sdbox", ""), ("maildir", ""), ("mdbox", "")]);
    for number in 0..9 {
        let (user, first) = (user(number), &sites[2 - number % 3]);
        match number / 3 {
            0 => {}
            1 => assert!(first.deliver_to(&user, "first").starts_with("250 ")),
            _ => assert_eq!(first.save(&user, "INBOX", "Subject: first\n\ntext\n"), 1),
        }
        let mut client = log_in(first, &user);
        let seen = uid_validities(&mut client);
        client.request("b SELECT INBOX", "b OK ");
        client.request("c APPEND INBOX {9+}\r\nTo: you\r\n", "c OK ");
        check(&sites, &user, 1 + usize::from(number >= 3), &seen);
        assert!(!client.request("d NOOP", "d OK ").contains("BYE"));
    }
}

#[test]
fn concurrent_first_logins_at_all_sites_see_the_same_uidvalidity() {
    let (sites, _pki) = sites([("mdbox", ""), ("maildir", ""), ("maildir", "")]);
    for user in (0..USERS).map(user) {
        let together = Barrier::new(sites.len());
        let inspect = |site| {
            together.wait();
            uid_validities(&mut log_in(site, &user))
        };
        let seen: BTreeSet<_> = std::thread::scope(|scope| {
            let clients = sites.each_ref().map(|site| scope.spawn(|| inspect(site)));
            clients.into_iter().map(|client| client.join().unwrap()).collect()
        });
        assert_eq!(seen.len(), 1, "{user}: {seen:?}");
        sites[0].save(&user, "INBOX", "Subject: later\n\ntext\n");
        check(&sites, &user, 1, seen.first().unwrap());
    }
}

#[test]
fn an_account_that_began_during_an_outage_is_not_renumbered_by_the_site_that_receives_it() {
    for role in ["", "standby = true\nstandby_imap = true\n"] {
        let (mut sites, _pki) = sites([("maildir", role), ("mdbox", "")]);
        sites[0].stop();
        sites[1].wait_for_peers(false);
        sites[1].save(&user(0), "INBOX", "Subject: alone\n\ntext\n");
        let seen = uid_validities(&mut log_in(&sites[1], &user(0)));
        sites[0].start_again();
        check(&sites, &user(0), 1, &seen);
    }
}

#[test]
fn a_created_mailbox_is_subscribed_once() {
    let (mut sites, _pki) = sites([("maildir", ""), ("sdbox", "")]);
    let subscribed = |site: &Node| {
        let listed = log_in(site, &user(0)).request("b LSUB \"\" *", "b OK ");
        MAILBOXES.map(|mailbox| listed.contains(mailbox))
    };
    assert_eq!(sites.each_ref().map(subscribed), [[false, true, true]; 2]);
    log_in(&sites[1], &user(0)).request("b UNSUBSCRIBE Drafts", "b OK ");
    eventually("the other site has the change", || (!subscribed(&sites[0])[1]).then_some(()));
    for site in &mut sites {
        site.stop();
        site.start_again();
        assert_eq!(subscribed(site), [false, false, true]);
    }
}
