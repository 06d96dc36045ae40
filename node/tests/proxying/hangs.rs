//! A mail volume that hangs or is read-only. The node keeps responding, and recovers without an operator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use locking::{BucketOwner, NodeId};
use roost::admin::cluster::status::OwnStatus;
use roost::budgets::load::ACCOUNT_THREADS;
use roost::volume::io_pool::COMMAND_THREADS;

use crate::faulty_volume::FaultyVolume;
use crate::site::{Site, send, site_on_mounts};
use crate::world::{ADA, BOB, Client, EVE, InProcessNode, account, eventually, message};

/// Time limit for a response while the volume is suspended. No client should wait for the disk.
const AT_ONCE: Duration = Duration::from_secs(2);

pub(crate) fn node() -> (InProcessNode, FaultyVolume) {
    let mut volume = None;
    let node = InProcessNode::alone_on(|root| Arc::new(volume.insert(FaultyVolume::new(root)).clone()));
    (node, volume.unwrap())
}

pub(crate) fn mta(node: &InProcessNode) -> Client {
    let mut mta = node.client("lmtp");
    mta.read_reply("220 ");
    mta.command("LHLO mta", "250 ");
    mta
}

pub(crate) fn selected(node: &InProcessNode, user: &str) -> Client {
    let mut client = node.imap(user);
    client.command("a SELECT INBOX", "a OK ");
    client
}

fn is_on_probation(node: &InProcessNode) -> bool {
    OwnStatus::of(node.running()).unfit.is_some_and(|why| why.starts_with("fit again"))
}

/// Watches for twice the time after which an unfit node steps aside.
fn assert_nothing_moves(site: &Site) {
    let since = Instant::now();
    while since.elapsed() < Duration::from_secs(10) {
        assert!(matches!(site.owner(2, ADA), BucketOwner::Local(_)), "it left after {:?}", since.elapsed());
        assert!(site.node(1).running().locking.nodes().iter().all(|node| node.weight > 0));
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[track_caller]
fn at_once<T>(work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let done = work();
    testkit::time_limit("answers while the volume hangs", start.elapsed(), AT_ONCE);
    done
}

#[test]
fn a_node_whose_volume_hangs_answers_what_needs_no_disk_and_refuses_the_rest_at_once() {
    let (node, volume) = node();
    let mut mta = mta(&node);
    for (user, subject) in [(ADA, "one"), (ADA, "two"), (EVE, "one")] {
        let reply = send(&mut mta, user, &message(subject, 100));
        assert!(reply.starts_with("250 "), "{reply}");
    }
    let (mut reader, mut changer) = (selected(&node, ADA), selected(&node, ADA));
    let mut popper = node.pop3(EVE);
    popper.read_reply("+OK ");
    // More sessions than the account has I/O threads.
    let mut crowd: Vec<Client> = (0..ACCOUNT_THREADS + 30).map(|_| selected(&node, ADA)).collect();
    let mut half = node.imap(ADA);
    half.send(b"h APPEND INBOX {900000}\r\n");
    half.read_reply("+ ");
    half.send(message("half", 500_000).as_bytes());

    volume.hang();
    // The outcome of this STORE is unknown during the hang, so it gets no response until the volume recovers.
    changer.send_line("c STORE 1 +FLAGS (\\Flagged)");
    crowd.iter_mut().for_each(|client| client.send_line("d FETCH 1 BODY.PEEK[]"));
    let since = Instant::now();
    eventually("a suspended volume", || node.has_metric("roost_volume_suspended 1"));
    assert!(since.elapsed() > Duration::from_secs(4), "a short stall is waited for: {:?}", since.elapsed());
    for client in &mut crowd {
        at_once(|| client.read_reply("d NO [UNAVAILABLE]"));
    }
    // Disconnecting in the middle of an APPEND leaves a file that the node has to close.
    drop(half);
    assert!(volume.waiting() <= ACCOUNT_THREADS + COMMAND_THREADS + 20, "{} threads wait", volume.waiting());
    at_once(|| {
        assert!(node.running().ready().is_err_and(|why| why.to_string().contains("has not answered")));
        reader.command("e1 NOOP", "e1 OK ");
        reader.command("e2 IDLE", "+ ");
        reader.command("DONE", "e2 OK ");
        assert!(reader.command("e3 SELECT INBOX", "e3 OK ").contains("* 2 EXISTS"));
        reader.command("e4 FETCH 1:* (UID FLAGS)", "e4 OK ");
        reader.command("e5 FETCH 2 BODY[]", "e5 NO [UNAVAILABLE]");
        reader.command("e6 STORE 2 +FLAGS (\\Flagged)", "e6 NO [UNAVAILABLE]");
        reader.command("e7 SEARCH TEXT work", "e7 NO [UNAVAILABLE]");
        popper.command("RETR 1", "-ERR [SYS/TEMP]");
        popper.command("DELE 1", "+OK");
        popper.command("QUIT", "-ERR [SYS/TEMP]");
    });
    at_once(|| {
        // A login that needs no disk access still succeeds.
        let mut known = node.imap(ADA);
        known.command("f LOGOUT", "f OK ");
        let mut stranger = node.client("imap");
        stranger.read_reply("* OK ");
        stranger.command(&format!("g LOGIN {BOB} secret"), "g NO [UNAVAILABLE]");
        let reply = send(&mut mta, ADA, &message("late", 100));
        assert!(reply.starts_with("451 "), "{reply}");
    });

    volume.resume();
    changer.read_reply("c OK ");
    eventually("a volume that answers", || node.running().ready().is_ok());
    assert!(node.has_metric("roost_volume_suspended 0"));
    let reply = send(&mut mta, ADA, &message("three", 100));
    assert!(reply.starts_with("250 "), "{reply}");
    assert!(
        reader.command("i SELECT INBOX", "i OK ").contains("* 3 EXISTS"),
        "the refused change is not stored"
    );
    assert!(
        reader.command("j FETCH 1:2 FLAGS", "j OK ").contains("\\Flagged"),
        "the change in progress is stored"
    );
    reader.command("k FETCH 3 BODY[]", "k OK ");
}

#[test]
fn a_node_whose_volume_hangs_can_be_stopped() {
    let (mut node, volume) = node();
    let mut mta = mta(&node);
    assert!(send(&mut mta, ADA, &message("one", 100)).starts_with("250 "));
    volume.hang();
    let start = Instant::now();
    node.stop();
    testkit::time_limit("stopping a node whose volume hangs", start.elapsed(), Duration::from_secs(20));
    volume.resume();
}

#[test]
fn a_node_with_a_hung_mount_hands_its_accounts_over_and_idle_clients_stay_connected() {
    let (site, mounts) = site_on_mounts();
    site.assign(ADA, 2);
    let mut mta = mta(site.node(1));
    assert!(send(&mut mta, ADA, &message("one", 100)).starts_with("250 "));
    let mut here = selected(site.node(2), ADA);
    let mut proxied = selected(site.node(1), ADA);
    for client in [&mut here, &mut proxied] {
        client.command("b IDLE", "+ ");
    }
    let mut changer = selected(site.node(2), ADA);

    mounts[1].hang();
    changer.send_line("c STORE 1 +FLAGS (\\Flagged)");
    eventually("another owner", || {
        !matches!(site.owner(1, ADA), BucketOwner::Unowned)
            && site.owner(1, ADA) != BucketOwner::Node(NodeId(2))
    });
    // The outcome of the STORE is still unknown, so it gets no response. The session says so if it learns that before
    // the handover closes its connection.
    let rest = String::from_utf8(changer.read_rest()).unwrap();
    let farewell = "* BYE [UNAVAILABLE] The last change may or may not be done, look again\r\n";
    assert!(rest.is_empty() || rest == farewell, "{rest}");
    let mut reply = String::new();
    eventually("a delivery", || {
        reply = send(&mut mta, ADA, &message("two", 100));
        reply.starts_with("250 ")
    });
    for client in [&mut here, &mut proxied] {
        client.read_reply("* 2 EXISTS");
        client.command("DONE", "b OK ");
        client.command("d FETCH 2 BODY[]", "d OK ");
    }

    mounts[1].resume();
    eventually("a node on probation", || is_on_probation(site.node(2)));
    assert!(site.node(2).running().ready().is_ok());
    let mut client = selected(site.node(2), ADA);
    assert_eq!(client.command("e SEARCH ALL", "e OK ").matches("* SEARCH 1 2\r\n").count(), 1);
}

#[test]
fn no_account_moves_when_the_volume_hangs_on_every_node() {
    let (site, mounts) = site_on_mounts();
    site.assign(ADA, 2);
    let mut client = selected(site.node(2), ADA);
    mounts.iter().for_each(FaultyVolume::hang);
    eventually("nodes that say that they can't serve", || {
        (1..=3).all(|id| site.node(id).running().ready().is_err())
    });
    assert_nothing_moves(&site);
    client.command("b NOOP", "b OK ");
    mounts.iter().for_each(FaultyVolume::resume);
    eventually("a volume that answers", || site.node(2).running().ready().is_ok());
    client.command("c STORE 1:* +FLAGS (\\Seen)", "c OK ");
}

#[test]
fn a_node_whose_mount_fails_hands_its_accounts_over_and_takes_them_back_if_the_others_fail() {
    let (site, mounts) = site_on_mounts();
    site.assign(ADA, 2);
    let mut mta = mta(site.node(1));
    assert!(send(&mut mta, ADA, &message("one", 100)).starts_with("250 "));
    let mut client = selected(site.node(1), ADA);
    client.command("b IDLE", "+ ");

    mounts[1].set_read_only(true);
    assert!(send(&mut mta, ADA, &message("two", 100)).starts_with("451 "));
    eventually("another owner", || {
        ![BucketOwner::Unowned, BucketOwner::Node(NodeId(2))].contains(&site.owner(1, ADA))
    });
    eventually("a delivery", || send(&mut mta, ADA, &message("two", 100)).starts_with("250 "));
    client.read_reply("* 2 EXISTS");

    mounts[1].set_read_only(false);
    eventually("a node on probation", || is_on_probation(site.node(2)));

    [0, 2].into_iter().for_each(|other| mounts[other].set_read_only(true));
    let mut is_delivered = || send(&mut mta, ADA, &message("three", 100)).starts_with("250 ");
    for id in [1, 3] {
        eventually("a node that steps aside", || {
            is_delivered() || site.node(id).running().locking.has_zero_weight()
        });
    }
    eventually("a node that returns", || !site.node(2).running().locking.has_zero_weight());

    // A node takes an account that it is asked for at once, while the balancer goes through all buckets.
    let mut mta = self::mta(site.node(2));
    eventually("a delivery", || send(&mut mta, ADA, &message("four", 100)).starts_with("250 "));
    assert!(matches!(site.owner(2, ADA), BucketOwner::Local(_)));
}

/// The balancer may have planned an assignment before the node stepped aside.
#[test]
fn an_unfit_node_also_gives_up_the_buckets_that_reach_it_late() {
    let (site, mounts) = site_on_mounts();
    site.assign(ADA, 2);
    mounts[1].set_read_only(true);
    assert!(send(&mut mta(site.node(1)), ADA, &message("one", 100)).starts_with("451 "));

    let bucket = account(ADA).bucket();
    let gives_it_back = |id| {
        let node = site.node(id);
        node.block_on(node.running().locking.give_away(vec![bucket], NodeId(2)))
            .is_ok_and(|given| !given.is_empty())
    };
    eventually("a bucket that goes to the unfit node", || gives_it_back(1) || gives_it_back(3));

    let mut mta = mta(site.node(1));
    eventually("a delivery", || send(&mut mta, ADA, &message("two", 100)).starts_with("250 "));
}

/// Without a new test write, the other nodes would take the accounts and fail too.
#[test]
fn no_account_moves_when_one_node_finds_the_file_server_read_only() {
    let (site, mounts) = site_on_mounts();
    site.assign(ADA, 2);
    let mut mta = mta(site.node(2));
    assert!(send(&mut mta, ADA, &message("one", 100)).starts_with("250 "));

    mounts.iter().for_each(|mount| mount.set_read_only(true));
    assert!(send(&mut mta, ADA, &message("two", 100)).starts_with("451 "));
    eventually("nodes that say that they can't serve", || {
        (1..=3).all(|id| site.node(id).running().ready().is_err())
    });
    assert_nothing_moves(&site);

    mounts.iter().for_each(|mount| mount.set_read_only(false));
    eventually("a delivery", || send(&mut mta, ADA, &message("two", 100)).starts_with("250 "));
}

#[test]
fn a_node_on_a_read_only_volume_serves_reads_and_accepts_mail_once_it_is_writable() {
    let (mut first, _) = node();
    assert!(send(&mut mta(&first), ADA, &message("one", 100)).starts_with("250 "));
    first.stop();
    let mut volume = None;
    let node = InProcessNode::alone_in(first.into_directory(), |root| {
        let mount = volume.insert(FaultyVolume::new(root));
        mount.set_read_only(true);
        Arc::new(mount.clone())
    });
    let mut client = selected(&node, ADA);
    assert!(client.command("b FETCH 1 BODY[]", "b OK ").contains("Subject: one"));
    client.command("c STORE 1 +FLAGS (\\Flagged)", "c NO [UNAVAILABLE]");
    assert!(
        client.command("d FETCH 1 (FLAGS BODY[])", "d OK ").contains("Subject: one"),
        "one change failed, and no more"
    );
    let mut mta = mta(&node);
    assert!(send(&mut mta, ADA, &message("late", 100)).starts_with("451 "));
    eventually("the reason", || {
        node.running().ready().is_err_and(|why| why.to_string().contains("rejects writes"))
    });
    volume.unwrap().set_read_only(false);
    assert!(send(&mut mta, ADA, &message("two", 100)).starts_with("250 "));
    client.command("e STORE 1 +FLAGS (\\Flagged)", "e OK ");
    eventually("a node that is ready", || node.running().ready().is_ok());
}
