//! A client that changes nodes and sites between requests must keep a correct cache.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use testkit::client::Failure;
use testkit::client::jmap::Jmap;
use testkit::client::jmap_cache::JmapCache;

use super::{Calls, Server, WITH_ATTACHMENT, text};
use crate::fixtures::edge::Edge;
use crate::fixtures::node::{ADA, TIMEOUT, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::pair::{addresses, pki, prepared_site, start_sites};

const MAILBOXES: [&str; 4] = ["INBOX", "One", "Two", "Top/Below"];

struct Sites {
    all: [Server; 2],
    _pki: tempfile::TempDir,
}

impl Sites {
    /// No account has used JMAP yet.
    fn without_logs() -> Self {
        let pki = pki(&["a", "b"]);
        let addresses = addresses::<2>();
        let mut all = [0, 1].map(|own| Server::prepare(prepared_site(pki.path(), own, &addresses, ("", ""))));
        start_sites(all.each_mut().map(|site| &mut site.node));
        Self { all, _pki: pki }
    }

    fn start() -> Self {
        let sites = Self::without_logs();

        // Both sites may start their logs at once. A state is portable from the first change that both have logged.
        sites.converge();
        sites.all[0].ada().import("Subject: first\n\nx\n", 1);
        sites.converge();
        sites
    }

    fn run_at(&self, site: usize, imap_command: &str) {
        let mut imap = self.all[site].imap();
        imap.send_line(&format!("x {imap_command}\r\nz LOGOUT"));
        imap.read_rest();
    }

    /// Waits until both sites show the same, with the same ids.
    fn converge(&self) {
        let shown = |site: &Server| {
            let mut ada = site.ada();
            let emails = ada.ok(
                "Email/get",
                json!({ "properties": ["threadId", "mailboxIds", "keywords", "receivedAt"] }),
            );
            [emails["list"].clone(), ada.ok("Mailbox/get", json!({}))["list"].take()]
        };
        eventually("the sites agree", || (shown(&self.all[0]) == shown(&self.all[1])).then_some(()));
    }
}

/// Makes one random change by IMAP. The server may refuse it.
fn change_by_imap(site: &Server, rng: &mut StdRng, number: u64) {
    let [from, to] = [(); 2].map(|()| MAILBOXES[rng.random_range(0..MAILBOXES.len())]);
    let some = ["1", "*", "1:2"][rng.random_range(0..3)];
    let message = format!("Subject: {0}\r\nReferences: <{0}@x>\r\n\r\n{number}", rng.random_range(8..14));
    let command = match rng.random_range(0..16) {
        0..=4 => format!("APPEND {to} {{{}+}}\r\n{message}", message.len()),
        5 | 6 => format!("STORE {some} {}FLAGS (\\Seen \\Flagged k)", ["+", "-"][rng.random_range(0..2)]),
        7 => format!("STORE {some} {}FLAGS (\\Deleted)", ["+", "-"][rng.random_range(0..2)]),
        8 => "STORE * +FLAGS (\\Deleted)\r\ny EXPUNGE".to_owned(),
        9 => format!("COPY {some} {to}"),
        10 | 11 => format!("MOVE {some} {to}"),
        12 | 13 => format!("CREATE {to}\r\ny SUBSCRIBE {to}"),
        14 if from != "INBOX" => format!("RENAME {from} {to}"),
        _ => format!("DELETE {to}"),
    };

    let mut imap = site.imap();
    imap.send_line(&format!("w SELECT {from}\r\nx {command}\r\nz LOGOUT"));
    imap.read_rest();
}

/// Returns what the client had to fetch anew.
fn sync_and_verify(cache: &mut JmapCache, client: &mut Jmap, page: usize) -> Vec<String> {
    let mut dropped = Vec::new();
    eventually("the account rests", || {
        dropped.extend(cache.sync(client, page).unwrap());
        cache.verify(client).unwrap().then_some(())
    });
    dropped
}

#[test]
fn with_the_link_up_a_client_never_loses_its_emails_or_mailboxes_to_a_change_of_site_or_a_kill() {
    let mut rng = StdRng::seed_from_u64(testkit::seed(1));
    let mut sites = Sites::start();
    let mut cache = JmapCache::default();

    for number in 0..testkit::size("ROOST_JMAP_STEPS", 40, 400) {
        for _ in 0..rng.random_range(1..4) {
            change_by_imap(&sites.all[rng.random_range(0..2)], &mut rng, number);
        }
        if number % 13 == 12 {
            let node = &mut sites.all[rng.random_range(0..2)].node;
            node.kill();
            node.start_again();
            sites.all.iter().for_each(|site| site.node.wait_for_peers(true));
        }

        let dropped = sync_and_verify(
            &mut cache,
            &mut sites.all[rng.random_range(0..2)].ada(),
            rng.random_range(8..30),
        );
        assert!(
            dropped.iter().all(|why| why.contains("thread of a destroyed Email")),
            "step {number}: {dropped:?}"
        );
    }
    assert!(cache.emails().count() > 0);
}

#[test]
fn the_cache_stays_correct_across_cuts_and_a_site_that_loses_its_data() {
    let mut rng = StdRng::seed_from_u64(testkit::seed(1));
    let mut sites = Sites::start();
    let mut cache = JmapCache::default();

    for round in 0..testkit::size("ROOST_JMAP_CUTS", 2, 12) {
        sites.all[0].node.roost(&["replication", "pause", "b"]).ok();
        let home = rng.random_range(0..2);
        for number in 0..8 {
            change_by_imap(&sites.all[number as usize % 2], &mut rng, number);
            sync_and_verify(&mut cache, &mut sites.all[home].ada(), 8);
        }
        sites.all[0].node.roost(&["replication", "resume", "b"]).ok();
        sites.converge();
        sync_and_verify(&mut cache, &mut sites.all[1 - home].ada(), 8);

        if round == 1 {
            let node = &mut sites.all[1].node;
            node.kill();
            ["mail", "state"].iter().for_each(|name| std::fs::remove_dir_all(node.path(name)).unwrap());
            node.start_again();
            eventually("the account returns", || sites.all[1].ada().call("Mailbox/get", json!({})).ok());
            sites.converge();
            sync_and_verify(&mut cache, &mut sites.all[1].ada(), 8);
        }
    }
}

#[test]
fn an_email_that_came_and_went_at_the_other_site_is_reported_as_destroyed() {
    let sites = Sites::start();
    let [mut at_a, mut at_b] = sites.all.each_ref().map(Server::ada);
    sites.all[0].node.roost(&["replication", "pause", "b"]).ok();

    // Site a assigns the UIDs, and is out of reach.
    let id = at_b.import("Subject: passing\n\nx\n", 1);
    assert_eq!(at_b.email(&id, &["subject"])["subject"], "passing");
    let state = at_b.state();
    assert_eq!(at_a.error("Email/changes", json!({ "sinceState": state })), "cannotCalculateChanges");
    at_b.ok("Email/set", json!({ "destroy": [id] }));

    sites.all[0].node.roost(&["replication", "resume", "b"]).ok();
    let changes =
        eventually("site a catches up", || at_a.call("Email/changes", json!({ "sinceState": state })).ok());
    assert_eq!(changes["destroyed"], json!([id]));
}

/// A site also gets both at once when it is restored from before the account's first request.
#[test]
fn a_change_that_reaches_a_site_together_with_the_start_of_the_log_is_not_omitted() {
    let sites = Sites::without_logs();
    let [a, b] = &sites.all;
    a.node.save(ADA, "INBOX", "Subject: old\n\nx\n");
    eventually("site b has the message", || (b.node.count_in("INBOX") == 1).then_some(()));
    b.node.roost(&["replication", "pause", "a"]).ok();

    let mut cache = JmapCache::default();
    sync_and_verify(&mut cache, &mut b.ada(), 8);
    assert_eq!(cache.emails().count(), 1);
    b.node.roost(&["expunge", ADA, "uid", "1:*"]).ok();

    b.node.roost(&["replication", "resume", "a"]).ok();
    eventually("site a has the expunge", || (a.node.count_in("INBOX") == 0).then_some(()));
    sync_and_verify(&mut cache, &mut a.ada(), 8);
    assert_eq!(cache.emails().count(), 0);
}

#[test]
fn a_mailbox_whose_deletion_lost_to_new_mail_returns_to_a_client_that_saw_it_go() {
    let sites = Sites::start();
    sites.run_at(0, "CREATE One");
    sites.converge();

    sites.all[0].node.roost(&["replication", "pause", "b"]).ok();
    sites.run_at(0, "APPEND One {14+}\r\nSubject: x\r\n\r\n");
    sites.run_at(1, "DELETE One");
    let state = sites.all[1].ada().state();
    sites.all[0].node.roost(&["replication", "resume", "b"]).ok();
    sites.converge();

    let mut at_a = sites.all[0].ada();
    let one = at_a.ok("Mailbox/query", json!({ "filter": { "name": "One" } }))["ids"][0].take();
    let changes =
        eventually("site a catches up", || at_a.call("Mailbox/changes", json!({ "sinceState": state })).ok());
    assert!(changes["created"].as_array().unwrap().contains(&one), "{one} is not new in {changes}");
}

#[test]
fn a_client_forgets_what_a_change_that_lost_did_to_implicit_parents() {
    let sites = Sites::start();

    // The first change is at site b. The later one at site a wins.
    for (name, losing, winning) in [
        ("A/B/One", "DELETE A/B/One", "APPEND A/B/One {14+}\r\nSubject: x\r\n\r\n"),
        ("Two", "RENAME Two C/D/Two", "RENAME Two Three"),
        ("E/Four", "RENAME E/Four Four", "RENAME E/Four E/Five"),
    ] {
        sites.run_at(0, &format!("CREATE {name}"));
        sites.converge();

        let mut cache = JmapCache::default();
        sites.all[0].node.roost(&["replication", "pause", "b"]).ok();
        sites.run_at(1, losing);
        sync_and_verify(&mut cache, &mut sites.all[1].ada(), 8);
        sites.run_at(0, winning);

        sites.all[0].node.roost(&["replication", "resume", "b"]).ok();
        sites.converge();
        sync_and_verify(&mut cache, &mut sites.all[0].ada(), 8);
    }
}

/// Repeats the calls while a busy machine makes the site defer them.
pub(super) fn until_served<T>(mut calls: impl FnMut() -> Result<T, Failure>) -> T {
    eventually("the site serves", || match calls() {
        Err(Failure::Broken(why)) => panic!("{why}"),
        outcome => outcome.ok(),
    })
}

#[test]
fn every_node_and_the_edge_serve_one_account_through_handovers_and_the_loss_of_its_owner() {
    let user = user(0);
    let mut nodes = Nodes::prepare(3, 3, 1);
    let [first, second, third] = [1, 2, 3].map(|id| nodes.add_jmap(id));
    nodes.start_all();
    for message in ["Subject: one\n\nx\n", "Subject: two\n\nx\n", WITH_ATTACHMENT] {
        nodes.save(1, &user, message);
    }

    let edge = Edge::start(&nodes);
    let addresses = [edge.jmap, first, second, third];
    let login = |at: usize| Jmap::login(addresses[at], &user, "secret", TIMEOUT);
    let mut cache = JmapCache::default();
    let mut follow = |at: usize| {
        let dropped = until_served(|| {
            let mut client = login(at)?;
            let dropped = cache.sync(&mut client, 8)?;
            cache.verify(&mut client).map(|_| dropped)
        });
        assert_eq!(dropped, Vec::<String>::new());
        cache.emails().map(|email| text(&email["id"])).collect::<Vec<_>>()
    };

    let large = vec![b'x'; 1 << 20];
    let blob = until_served(|| login(0)?.upload(&large));
    for node in 1..=3 {
        nodes.move_account(&user, node);
        let id = follow(node - 1).remove(0);
        let event = until_served(|| {
            let mut events = login(node % 3 + 1)?;
            events.follow("Email")?;
            let keyword = format!("keywords/k{}", rand::random::<u32>());
            login(node - 1)?.call("Email/set", json!({ "update": { &id: { keyword: true } } }))?;
            events.next_event()?.ok_or_else(|| Failure::Lost("the stream has ended".to_owned()))
        });
        assert_eq!(event["event"], "state");
        assert_eq!(until_served(|| login(node - 1)?.download(&blob)), large);
    }

    nodes.kill(3);
    assert_eq!(follow(0).len(), 3);
}
