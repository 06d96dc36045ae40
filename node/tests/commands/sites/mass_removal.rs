//! Removal of a large part of an account at once.
//!
//! A removal that is only inferred, because a peer site or a dsync source lacks the messages, waits for an
//! operator's confirmation (R-L3G). A removal that a client requested is applied, and raises an alarm.

use std::path::Path;
use std::time::Duration;

use account::owner::replica::outbound::encode_state;
use model::user::UserName;
use model::{AccountState, Dot, Op, Record, ReplicaId, SiteId};
use nfs_compat::DiskFs;
use rpc::PeerIdentity;
use rpc::replication::{PIECE_BYTES_MAX, Receipt, ReplicationCall, ReplicationFrame, StreamOpening};
use rpc::tls::{NodeTls, Pems};
use serde_json::json;
use testkit::proxy::Proxy;

use crate::fixtures::clock::FakeWallClock;
use crate::fixtures::node::{ADA, Node, eventually};
use crate::fixtures::old_server::{Session, number_after};
use crate::fixtures::pair::{addresses, pki, prepared_site};
use crate::migration::dsync::{DATE, counts, letter};

const GUARDED: &str = "a peer site's state was not merged because it would remove local messages";
const BURST: &str = "many messages were removed within five minutes";

/// Selects an empty mailbox and fills it. The message count must be a power of two.
fn fill(client: &mut Session, mailbox: &str, messages: u32) {
    client.append(mailbox, "", DATE, &letter(1));
    client.request(&format!("SELECT {mailbox}"));
    (0..messages.ilog2()).for_each(|_| _ = client.request(&format!("COPY 1:* {mailbox}")));
}

/// Expunges the given number of messages from the start of the selected mailbox.
fn expunge(client: &mut Session, messages: u32) {
    client.request(&format!("STORE 1:{messages} +FLAGS.SILENT (\\Deleted)"));
    client.request("EXPUNGE");
}

/// Stores one message in INBOX and 128 in Papers. Returns a session with Papers selected.
fn with_papers(node: &Node) -> Session {
    let mut client = Session::login(&node.imap());
    client.append("INBOX", "", DATE, &letter(0));
    client.request("CREATE Papers");
    fill(&mut client, "Papers", 128);
    client
}

fn papers(node: &Node) -> u32 {
    number_after(&Session::login(&node.imap()).request("STATUS Papers (MESSAGES)"), "MESSAGES ")
}

/// Builds an account state that a bug could produce: it has seen all operations of this site, but holds only
/// the messages of INBOX.
///
/// It also includes a third site's operation that is in no journal. A peer that lacks this operation must
/// therefore be sent the full state.
fn without_papers(site: &Node) -> AccountState {
    let account = model::user::account_id(&UserName::parse(ADA, None).unwrap());
    let third = SiteId::new(2).unwrap();
    let (fs, directory) = (DiskFs::new(), site.path("mail/example.org/ada/.roost/j"));
    let mut state = AccountState::new(account, third);
    let inbox = state.inbox();
    let mut last = None;
    for shown in journal::JournalListing::new(&fs, &directory, account).unwrap() {
        let journal::JournalItem::Record(journal::Entry { record, .. }) = shown.unwrap() else { continue };
        let digest = model::op::digest(record.dot, record.stamp, &encode_state(&record.op).unwrap());
        let is_lost = record.op.added().is_some_and(|added| added.mailbox != inbox);
        last = Some(record.stamp);
        if is_lost {
            state.apply(&Record { op: Op::Filled { entries: Vec::new() }, kept: None, ..record }, digest);
        } else {
            state.apply(&record, digest);
        }
    }
    let (dot, stamp) = (Dot::new(ReplicaId::new(third, 1), 1).unwrap(), last.unwrap());
    let op = Op::Subscribe { name: "INBOX".to_owned(), on: true };
    state.apply(&Record { dot, stamp, modseq: stamp.into(), op, kept: None }, 1);
    state
}

/// Sends `state` to site b, which does not have the account yet, using site a's certificate.
fn inject_state(state: &AccountState, pki: &Path, address_of_b: String) {
    let [ca, certificate, key] =
        ["ca.pem", "a-1.pem", "a-1.key"].map(|name| std::fs::read_to_string(pki.join(name)).unwrap());
    let pems = Pems { ca: &ca, certificate: &certificate, key: &key };
    let tls = NodeTls::new(PeerIdentity { site: "a".into(), node: 1 }, pems).unwrap();
    let tls = tls.trusting("b", &ca).unwrap();
    let octets = encode_state(state).unwrap();
    let record = catalog::AccountRecord::new(model::user::UserName::parse(ADA, None).unwrap());
    let record = catalog::coding::encode(&record).unwrap().into();
    let opening = StreamOpening { user: ADA.to_owned(), slot: 0, record, ..StreamOpening::default() };
    let send = async || {
        let channel = rpc::peer::site_channel(tls.clone(), "b", vec![address_of_b.clone()]);
        let mut call = ReplicationCall::open(channel, &opening).await.ok()?;
        // A node that has just started may ask the sender to retry.
        matches!(call.receipt().await.ok()?, Receipt::Joined(_)).then_some(())?;
        call.send(ReplicationFrame::State { octets: octets.len() as u64 }).await.unwrap();
        for piece in octets.chunks(PIECE_BYTES_MAX) {
            call.send(ReplicationFrame::Piece(piece.to_vec().into())).await.unwrap();
        }
        call.send(ReplicationFrame::BatchEnd { shown: None, waited: Vec::new(), checks: false })
            .await
            .unwrap();
        Some(call.receipt().await.unwrap())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let receipt = eventually("site b listens", || runtime.block_on(send()));
    assert!(matches!(receipt, Receipt::Joined(_)), "{receipt:?}");
}

#[test]
fn a_mass_removal_inferred_from_a_peer_waits_for_operator_confirmation() {
    let (pki, addresses) = (pki(&["a", "b"]), addresses::<2>());
    let start = |own| prepared_site(pki.path(), own, &addresses, ("", "")).started();
    let a = start(0);
    a.give_up_refill();
    a.roost(&["replication", "pause", "b"]).ok();
    with_papers(&a);
    let b = start(1);
    inject_state(&without_papers(&a), pki.path(), addresses[1].to_string());
    a.roost(&["replication", "resume", "b"]).ok();

    let alarm = a.wait_for_alarm(GUARDED, 1);
    assert!(alarm.contains(ADA) && alarm.contains("site=\"b\" removals=128"), "{alarm}");
    assert!(a.log().contains("ALARM: the site in this slot has lost mail"));
    let guarded = || a.metric("roost_replication_accounts_guarded", "site=b");
    assert_eq!(guarded(), 1.0);
    eventually("site b says why it is refused", || {
        b.roost(&["replication", "status"]).ok().contains("128 messages would be removed").then_some(())
    });

    a.wait_for_peers(true);
    let dsync = |words: &[&str]| a.roost(&[&["dsync"], words, &["--with", "b", ADA]].concat());
    let would = "site b would remove 128 of 128 messages in Papers, and does not know who did\n";
    let plan = dsync(&["plan"]).ok();
    assert!(plan.ends_with(would), "{plan}");
    let doubted = json!([{ "mailbox": "Papers", "messages": 128, "of": 128, "whole": false }]);
    assert_eq!(dsync(&["plan", "--json"]).json()["would_remove"], doubted);
    let why = dsync(&["sync"]).fails(77);
    assert!(why.contains(would) && why.contains("--yes"), "{why}");
    assert_eq!((papers(&a), guarded()), (128, 1.0), "nothing has changed so far");

    let output = std::thread::scope(|scope| {
        let sync = scope.spawn(|| dsync(&["sync", "--yes"]));
        // Without `replication retry`, site b could take up to a minute to try again.
        eventually("the removal is confirmed", || {
            a.log().contains("overrode the removal guard").then_some(())
        });
        eventually("site b has tried again", || {
            b.roost(&["replication", "retry", ADA]).ok();
            sync.is_finished().then_some(())
        });
        sync.join().unwrap().ok()
    });
    assert_eq!(output, format!("{ADA}: the same here and at site b\n"));
    let shown = eventually("both show the same", || Some(a.account()).filter(|shown| *shown == b.account()));
    assert_eq!(["INBOX", "Papers"].map(|name| shown[name].messages.len()), [1, 0]);
    let over = "removal guard cleared; the peer site's state is merged again";
    eventually("the alarm is over", || (guarded() == 0.0 && a.log().contains(over)).then_some(()));
    assert_eq!(a.alarms(GUARDED).len(), 1, "it is logged once, however often site b retried");
}

#[test]
fn a_mass_removal_at_a_dsync_source_waits_for_operator_confirmation() {
    let (old, node) = (Node::start(), Node::start());
    let mut there = with_papers(&old);
    let gate = Proxy::to(old.imap());
    assert_eq!(counts(&node.dsync("sync", &gate, &["--json"]).json()), [129, 0, 0]);
    expunge(&mut there, 101);
    for what in ["sync", "mirror"] {
        let why = node.dsync(what, &gate, &[]).fails(77);
        assert!(why.contains("would delete 101 of 129 local messages") && why.contains("--yes"), "{why}");
    }
    let plan = node.dsync("plan", &gate, &[]).ok();
    assert!(plan.contains("Papers: 101 removed"), "{plan}");
    assert_eq!(papers(&node), 128);
    assert_eq!(counts(&node.dsync("sync", &gate, &["--yes", "--json"]).json()), [0, 0, 101]);
    assert_eq!(node.account(), old.account());
}

#[test]
fn expunging_more_than_a_tenth_of_an_account_raises_one_alarm() {
    let node = Node::start();
    let mut client = Session::login(&node.imap());
    client.request("CREATE Papers");
    fill(&mut client, "Papers", 128);
    fill(&mut client, "INBOX", 1024);
    for messages in [110, 5] {
        expunge(&mut client, messages);
        assert_eq!(node.alarms(BURST), [""; 0]);
    }
    expunge(&mut client, 1);
    let alarm = node.wait_for_alarm(BURST, 1);
    assert!(alarm.contains(ADA) && alarm.contains("removed=116 of=1152"), "{alarm}");
    expunge(&mut client, 1);
    assert_eq!(node.alarms(BURST).len(), 1);
}

#[test]
fn pop3_deletions_emptying_trash_and_100_expunges_in_five_minutes_raise_no_alarm() {
    let mut node = Node::prepare();
    let Some(clock) = FakeWallClock::attach(&mut node) else { return };
    let mut client = Session::login(&node.imap());
    fill(&mut client, "INBOX", 128);
    let mut pop3 = node.connect("pop3");
    pop3.read_until("+OK");
    let login = [format!("USER {ADA}"), "PASS secret".to_owned()];
    let deletions = (1..=128).map(|number| format!("DELE {number}"));
    login
        .into_iter()
        .chain(deletions)
        .chain(["QUIT".to_owned()])
        .for_each(|line| _ = pop3.request(&line, "+OK"));
    assert_eq!(node.inbox_count(ADA), 0);

    client.request("CREATE Bin (USE (\\Trash))");
    fill(&mut client, "Bin", 128);
    expunge(&mut client, 128);

    fill(&mut client, "INBOX", 256);
    expunge(&mut client, 100);
    clock.set_ahead(Duration::from_secs(301));
    expunge(&mut client, 100);
    assert_eq!(node.alarms(BURST), [""; 0]);
    expunge(&mut client, 1);
    assert!(node.wait_for_alarm(BURST, 1).contains("removed=101 of=156"));
}
