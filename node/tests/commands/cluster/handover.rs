//! Account moves and rolling restarts with real processes, while clients are in IDLE (L-CN3).

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::fixtures::node::{SocketClient, eventually};
use crate::fixtures::nodes::{Nodes, user};

const CLIENTS: usize = 2;

fn idle(nodes: &Nodes, id: usize, user: &str) -> SocketClient {
    let mut client = nodes.connect(id, "imap").unwrap();
    client.request(&format!("a LOGIN {user} secret"), "a OK ");
    client.request("b SELECT INBOX", "b OK ");
    client.request("c IDLE", "+ ");
    client
}

/// Delivers at node `id`, and checks that each client gets exactly one EXISTS.
fn deliver(nodes: &Nodes, id: usize, user: &str, count: usize, clients: &mut [SocketClient]) {
    let mut mta = nodes.connect(id, "lmtp").unwrap();
    mta.request("LHLO x", "250 ");
    mta.request("MAIL FROM:<>", "250 2.1.0");
    mta.request(&format!("RCPT TO:<{user}>"), "250 2.1.5");
    mta.request("DATA", "354 ");
    mta.request(&format!("Subject: {count}\r\n\r\nhello\r\n."), "Saved\r\n");
    for client in clients {
        let output = client.read_until(&format!("* {count} EXISTS\r\n"));
        assert_eq!(output.matches("EXISTS").count(), 1, "{output}");
    }
}

#[test]
fn idle_clients_are_notified_of_deliveries_after_their_account_has_moved() {
    let nodes = Nodes::start(1);
    let ada = user(0);
    nodes.save(1, &ada, "Subject: first\r\n\r\nbody\r\n");
    let owner = nodes.owner(1, &ada);
    let others: Vec<usize> = (1..=3).filter(|id| *id != owner).collect();
    // One client is connected to the owner, and one to another node.
    let mut clients: [SocketClient; CLIENTS] = [owner, others[0]].map(|id| idle(&nodes, id, &ada));
    let mut count = 1;
    for to in [others[1], others[0], owner, others[1]] {
        let moved = nodes.roost(owner, &["cluster", "move", &ada, &to.to_string(), "--json"]).json();
        println!("moved to node {to} in {} ms", moved["ms"]);
        for id in [to, owner] {
            count += 1;
            deliver(&nodes, id, &ada, count, &mut clients);
        }
    }
    for client in &mut clients {
        client.request("DONE", "c OK ");
        client.request("d LOGOUT", "d OK ");
    }
}

/// A handover does not wait for a session that has opened the account, but has not been answered yet.
#[test]
fn a_login_succeeds_while_its_account_moves() {
    const MOVES: usize = 30;

    let nodes = Nodes::start(1);
    let ada = user(0);
    nodes.save(1, &ada, "Subject: first\r\n\r\nbody\r\n");
    let first_owner = nodes.owner(1, &ada);

    let log_in = |id: usize| {
        let mut client = nodes.connect(id, "imap").unwrap();
        let replies = client.request(&format!("a LOGIN {ada} secret\r\nb SELECT INBOX\r\nc LOGOUT"), "c OK ");
        assert!(replies.contains("* 1 EXISTS") && replies.contains("b OK "), "{replies}");
    };
    let is_moving = AtomicBool::new(true);
    std::thread::scope(|scope| {
        for id in [1, 2, 3, 1, 2, 3] {
            let (log_in, is_moving) = (&log_in, &is_moving);
            scope.spawn(move || {
                while is_moving.load(Ordering::Relaxed) {
                    log_in(id);
                }
            });
        }

        let moved = (0..MOVES).filter(|step| {
            let to = (first_owner + step) % 3 + 1;
            nodes.roost_once(1, &["cluster", "move", &ada, &to.to_string()]).code == 0
        });
        let moved = moved.count();
        is_moving.store(false, Ordering::Relaxed);
        assert!(moved > MOVES / 2, "only {moved} moves succeeded");
    });
}

#[test]
fn an_idle_client_lives_through_the_restart_of_all_nodes_but_its_own() {
    let mut nodes = Nodes::start(1);
    let ada = user(0);
    nodes.save(2, &ada, "Subject: first\r\n\r\nbody\r\n");
    let mut clients = [idle(&nodes, 1, &ada)];
    let mut count = 1;
    for id in [2, 3] {
        nodes.stop(id);
        for at in [1, 5 - id] {
            count += 1;
            deliver(&nodes, at, &ada, count, &mut clients);
        }
        nodes.launch(id);
        nodes.wait_ready(id);
        count += 1;
        deliver(&nodes, id, &ada, count, &mut clients);
    }
}

/// A new owner would start the search for the missing records again, so every move would delay the alarm.
#[test]
fn an_account_waiting_for_missing_journal_records_is_not_moved() {
    let mut nodes = Nodes::start(1);
    let ada = user(0);
    nodes.save(1, &ada, "Subject: first\r\n\r\nbody\r\n");
    (1..=3).for_each(|id| nodes.stop(id));
    let journal = nodes.path("mail/example.org/user0/.roost/j");
    let segment = std::fs::read_dir(journal).unwrap().map(|entry| entry.unwrap().path()).max().unwrap();
    let whole = std::fs::read(&segment).unwrap();
    std::fs::write(&segment, &whole[..whole.len() / 2]).unwrap();
    (1..=3).for_each(|id| nodes.launch(id));
    (1..=3).for_each(|id| nodes.wait_ready(id));

    nodes.roost_once(1, &["fetch", &ada, "uid", "all"]).fails(75);
    let owner = nodes.owner(1, &ada);
    let to = (owner % 3 + 1).to_string();
    // If the command polls too late to see the move cancelled, it fails without giving the reason.
    eventually("the owner keeps the bucket", || {
        let refused = nodes.roost_once(owner, &["cluster", "move", &ada, &to]).fails(75);
        refused.contains("keeps bucket").then_some(())
    });
    assert!(nodes.log(owner).contains("last changes to appear on the volume"), "{}", nodes.log(owner));
    assert_eq!(nodes.owner(1, &ada), owner);

    std::fs::write(&segment, &whole).unwrap();
    eventually("it is shown again", || {
        (nodes.roost(1, &["fetch", &ada, "uid", "all"]).code == 0).then_some(())
    });
    nodes.roost(owner, &["cluster", "move", &ada, &to]).ok();
}

#[test]
#[ignore = "qualify: fills a large account first"]
fn a_new_owner_loads_only_part_of_a_large_index_to_select_a_mailbox() {
    const THOUSANDS: usize = 10;
    let (mut nodes, ada) = (Nodes::prepare(3, 3, 1), user(0));
    (1..=3).for_each(|id| nodes.edit(id, "[mail]\n", "[mail]\nformat = \"mdbox\"\n"));
    nodes.start_all();
    nodes.save(1, &ada, "Subject: first\r\n\r\n");
    let owner = nodes.owner(1, &ada);
    let mut client = nodes.connect(owner, "imap").unwrap();
    client.request(&format!("a LOGIN {ada} secret"), "a OK ");
    for thousand in 0..THOUSANDS {
        let all: String =
            (0..1000).map(|one| format!(" {{18+}}\r\nSubject: {thousand:02}{one:03}\r\n\r\n")).collect();
        client.request(&format!("b APPEND INBOX{all}"), "b OK ");
    }
    client.request("c LOGOUT", "c OK ");
    let to = owner % 3 + 1;
    nodes.roost(owner, &["cluster", "move", &ada, &to.to_string()]).ok();
    let mut client = nodes.connect(to, "imap").unwrap();
    client.request(
        &format!("a LOGIN {ada} secret\r\nb EXAMINE INBOX"),
        &format!("* {} EXISTS", THOUSANDS * 1000 + 1),
    );
    client.read_until("b OK ");
    let mut files = std::fs::read_dir(nodes.path(&format!("a{to}/state/cache"))).unwrap().map(Result::unwrap);
    let pages = files.find(|file| file.path().extension().is_some_and(|end| end == "pages")).unwrap();
    let pages = pages.metadata().unwrap();
    assert!(pages.blocks() * 512 < pages.len() / 3, "{pages:?}");
    client.request("c UID FETCH 5002 (BODY[])", "Subject: 05000");
    nodes.roost(to, &["verify", &ada]).ok();
}
