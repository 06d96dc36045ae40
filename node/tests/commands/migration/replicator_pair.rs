//! Two sites start on the stores of the two servers of a pair.

use std::net::SocketAddr;
use std::path::Path;

use testkit::socket::Endpoint;

use super::dsync::{DATE, fill, letter};
use crate::fixtures::node::{ADA, GRACE, Node, eventually, run};
use crate::fixtures::old_server::{Dovecot, Session, account};
use crate::fixtures::pair::{Pair, addresses, pki, prepared_pair};
use crate::user_databases::deliver;

/// Both sites get the same Maildirs, with one message for each user.
fn start() -> Pair {
    let mut sites = prepared_pair([("", ""); 2]);
    for node in [&mut sites.a, &mut sites.b] {
        node.add_mail_keys("adopt = \"manual\"");
        for maildir in ["ada", "grace"].map(|user| format!("mail/example.org/{user}/Maildir")) {
            node.write(&format!("{maildir}/cur/1.old:2,S"), "Subject: old\n\n");
            node.write(&format!("{maildir}/dovecot-uidlist"), "3 V1700000000 N8\n7 :1.old\n");
        }
        testkit::process::chown_to_server(&node.path("mail")).unwrap();
        node.take_ownership("mail");
        node.start_again();
    }
    sites.a.wait_for_peers(true);
    sites
}

fn adopt(node: &Node) {
    node.roost(&["adopt", node.path("mail/example.org/ada/Maildir").to_str().unwrap(), "--user", ADA]).ok();
}

#[test]
fn neither_site_touches_a_store_before_its_manual_adoption() {
    let sites = start();
    let is_served = |node: &Node, user: &str| node.path(&format!("mail/example.org/{user}/.roost")).exists();

    adopt(&sites.a);
    assert_eq!([ADA, GRACE].map(|user| deliver(&sites.a, user, "new")), [250, 451]);
    eventually("site b refuses the account", || {
        sites.a.peer_status().to_string().contains("roost adopt").then_some(())
    });
    assert_eq!(deliver(&sites.b, ADA, "early"), 451);
    assert!(!is_served(&sites.b, "ada"));

    adopt(&sites.b);
    eventually("site b has the new mail", || (sites.b.inbox_subjects(ADA) == ["old", "new"]).then_some(()));
    assert!(!is_served(&sites.a, "grace") && !is_served(&sites.b, "grace"));
}

#[test]
fn a_script_that_is_deleted_before_the_other_site_adopts_it_stays_deleted() {
    let sites = start();
    for node in [&sites.a, &sites.b] {
        for name in ["old", "kept"] {
            node.write(&format!("mail/example.org/ada/sieve/{name}.sieve"), "keep;");
        }
    }
    adopt(&sites.a);
    sites.a.roost(&["sieve", "delete", ADA, "old"]).ok();
    adopt(&sites.b);

    for (from, to, subject) in [(&sites.a, &sites.b, "from-a"), (&sites.b, &sites.a, "from-b")] {
        assert_eq!(deliver(from, ADA, subject), 250);
        eventually("the message", || to.inbox_subjects(ADA).contains(&subject.to_owned()).then_some(()));
        let scripts = to.roost(&["sieve", "list", ADA]).ok();
        assert!(scripts.contains("kept") && !scripts.contains("old"), "{scripts}");
    }
}

const LARGE_MESSAGES: u32 = 60;
const LINES: usize = 800;

/// Imports one server's configuration, and completes the comments at its end as the manual says.
fn import(old: &Dovecot, slot: usize, peers: [SocketAddr; 2], pki: &Path) -> Node {
    let mut node = Node::start();
    node.stop();

    let site = ["a", "b"][slot];
    let [config, state, socket] = [old.path("dovecot.conf"), node.path("state2"), node.path("run/admin")];
    let line = format!(
        "config import {} --site {site} --slot {slot} --state-dir {} --admin-socket {}",
        config.display(),
        state.display(),
        socket.display()
    );
    let imported = run(&line.split(' ').collect::<Vec<_>>(), b"").stdout;

    let (own, comments) = imported.split_once("complete these:").unwrap();
    let own = own.replace("[listen]\n", &format!("[listen]\npeer = \"{}\"\n", peers[slot]));
    let (draft, _) = comments.split_once("\n\n").unwrap();
    let completed = draft
        .replace("\n#", "\n")
        .replace("pki/node", &format!("pki/{site}-1"))
        .replace("pki/", &format!("{}/", pki.display()))
        .replace("127.0.0.1:7001", &peers[1 - slot].to_string());
    node.write("roost.toml", &(own + &completed));
    node
}

fn sent_bytes(site: &Node) -> f64 {
    let stats = site.roost(&["stats", "--json"]).json();
    let by_class = stats["metrics"]["roost_replication_sent_bytes_total"].as_object().unwrap();
    by_class.values().filter_map(serde_json::Value::as_f64).sum()
}

fn fill_pair(old: &[Dovecot; 2]) {
    fill(&old[0].imap(), "INBOX.", '.');
    let hurry = || old[0].doveadm(&["replicator", "replicate", "*"]);
    eventually("the first sync", || {
        hurry();
        old[1].path("mail/ada/storage/m.1").exists().then_some(())
    });

    let mut client = Session::login(&old[0].imap());
    for number in 0..LARGE_MESSAGES {
        client.append("INBOX", "", DATE, &(letter(number) + &format!("{number:062}\r\n").repeat(LINES)));
    }
    eventually("the servers agree", || {
        hurry();
        (account(&old[0].imap()) == account(&old[1].imap())).then_some(())
    });
}

fn append_letters(address: &Endpoint, numbers: std::ops::Range<u32>) {
    let mut client = Session::login(address);
    numbers.for_each(|number| client.append("INBOX", "", DATE, &letter(number)));
}

#[test]
fn a_real_pair_becomes_one_history_without_sending_its_mail() {
    let Some(mut old) = Dovecot::pair() else { return };
    fill_pair(&old);
    let [at_a, at_b] = old.each_ref().map(Dovecot::imap);
    let pki = pki(&["a", "b"]);
    let peers = addresses();
    let [mut a, mut b] = [0, 1].map(|slot| import(&old[slot], slot, peers, pki.path()));
    old.iter_mut().for_each(Dovecot::stop);

    // Users work at site a before site b has started.
    a.start_again();
    let mut client = Session::login(&at_a);
    for command in [
        "SELECT INBOX",
        "UID STORE 1 -FLAGS (\\Seen)",
        "UID MOVE 3 INBOX.Empty",
        "UID STORE 4:8 +FLAGS (\\Deleted)",
        "EXPUNGE",
        "DELETE INBOX.Entw&APw-rfe.2019",
        "UNSUBSCRIBE INBOX.Empty",
    ] {
        client.request(command);
    }
    let before = account(&at_a);

    std::thread::scope(|scope| {
        scope.spawn(|| append_letters(&at_a, 100..120));
        b.start_again();
        append_letters(&at_b, 200..205);
    });
    let after = eventually("the sites agree", || {
        let here = account(&at_a);
        let has_all = here["INBOX"].messages.len() == before["INBOX"].messages.len() + 25;
        (has_all && here == account(&at_b)).then_some(here)
    });

    assert_eq!(after.keys().collect::<Vec<_>>(), before.keys().collect::<Vec<_>>());
    for (name, mailbox) in &before {
        assert_eq!(after[name].uid_validity, mailbox.uid_validity, "{name}");
        for (uid, message) in &mailbox.messages {
            assert!(after[name].messages.get(uid) == Some(message), "{name} {uid}");
        }
    }
    assert!(!Session::login(&at_b).request("LSUB \"\" *").contains("Empty"));

    let share = (sent_bytes(&a) + sent_bytes(&b)) / (f64::from(LARGE_MESSAGES) * LINES as f64 * 64.0);
    println!("{:.1} % of the mail's size has crossed the link", share * 100.0);
    assert!(share < 0.05);
    for site in [&a, &b] {
        site.roost(&["verify", ADA]).ok();
    }
}
