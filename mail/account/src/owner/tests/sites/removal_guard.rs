//! The removal guard, which protects against a site whose version vector claims more than its state holds
//! (R-L3G).

use super::*;
use crate::api::replication::BlockedRemoval;

/// Builds the state of an unknown site that has seen all of site a's operations but lost the effects of those
/// matching `forgets`.
fn liar(pair: &mut Pair, forgets: impl Fn(&Op) -> bool) -> AccountState {
    let mut liar = forgetful(pair, forgets);
    // Add a local operation, because no removals are inferred between equal version vectors.
    let site = liar.clock().site();
    let dot = Dot::new(ReplicaId::new(site, 1), 1).unwrap();
    let stamp = liar.clock_mut().issue(pair.a.world.now.unix_ms());
    let op = Op::Subscribe { name: "of its own".to_owned(), on: true };
    liar.apply(&Record { dot, stamp, modseq: stamp.into(), op, kept: None }, 1);
    liar
}

/// Like `liar`, but without an operation of its own.
fn forgetful(pair: &mut Pair, forgets: impl Fn(&Op) -> bool) -> AccountState {
    let (site, seen) = (SiteId::new(2).unwrap(), VersionVector::default());
    let SyncReply::Backlog(PeerBacklog::Records(all)) = pair.a.call(SyncRequest::Backlog {
        site,
        seen,
        reported: None,
        had: None,
        in_flight: SentPositions::default(),
    }) else {
        panic!("expected records from the journal");
    };
    let mut liar = AccountState::new(account(), site);
    for Record { dot, stamp, modseq, op, kept: location } in all.into_iter().map(|outgoing| outgoing.record) {
        let digest = model::op::digest(dot, stamp, &bincode::DefaultOptions::new().serialize(&op).unwrap());
        let op = if forgets(&op) { Op::Filled { entries: Vec::new() } } else { op };
        liar.apply(&Record { dot, stamp, modseq, op, kept: location }, digest);
    }
    liar
}

fn assert_refused(refused: Result<Reply, Refused>, what: &str) {
    assert!(matches!(&refused, Err(Refused::Unavailable(why)) if why.contains(what)), "{refused:?}");
}

#[test]
fn a_state_that_empties_a_mailbox_without_removals_needs_operator_approval() {
    let mut pair = Pair::new(Volume::Private);
    for number in 0..150 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    pair.agree();
    let liar = liar(&mut pair, |op| matches!(op, Op::Append(_)));
    let site = liar.clock().site();
    assert_eq!(
        pair.a.call(SyncRequest::BlockedRemovals { site, approve: true }),
        SyncReply::BlockedRemovals(Vec::new())
    );
    let parts = compared(liar.clone(), &mut pair.a);
    for theirs in [Box::new(liar.clone().into()), parts] {
        assert_refused(pair.a.try_run(Request::Sync(SyncRequest::Merge(theirs))), "150 messages");
    }
    assert_eq!(pair.agree().texts("INBOX").len(), 150);
    let inbox = BlockedRemoval { mailbox: "INBOX".to_owned(), messages: 150, of: 150, whole: false };
    for approve in [false, true] {
        assert_refused(
            pair.a.try_run(Request::Sync(SyncRequest::Merge(Box::new(liar.clone().into())))),
            "150 messages",
        );
        assert_eq!(
            pair.a.call(SyncRequest::BlockedRemovals { site, approve }),
            SyncReply::BlockedRemovals(vec![inbox.clone()])
        );
    }
    let sent = pair.a.world.deliver("new", 999);
    pair.a.run(sent);
    pair.a.call(SyncRequest::Merge(Box::new(liar.into())));
    let texts: Vec<_> =
        picture(pair.a.owner()).texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
    assert_eq!(texts, ["new"]);
    assert_eq!(
        pair.a.call(SyncRequest::BlockedRemovals { site, approve: false }),
        SyncReply::BlockedRemovals(Vec::new())
    );
}

#[test]
fn a_merge_removes_a_small_mailbox_only_if_it_was_deleted() {
    let mut pair = Pair::new(Volume::Private);
    pair.a.run(Change::Create { name: name("papers"), special_use: None });
    let papers = id_of(pair.a.owner(), "papers");
    let sent = pair.a.world.append("papers", &["one", "two"]);
    pair.a.run(sent);
    pair.agree();
    let is_of_papers = |op: &Op| {
        let is_there = op.added().is_some_and(|append| append.mailbox == papers);
        is_there || op.claim().is_some_and(|claim| claim.mailbox == papers)
    };
    let liar = liar(&mut pair, is_of_papers);
    assert_refused(
        pair.a.try_run(Request::Sync(SyncRequest::Merge(Box::new(liar.into())))),
        "2 messages and 1 whole mailbox",
    );
    assert_eq!(pair.agree().texts("papers").len(), 2);
    pair.link(false);
    pair.b.run(Change::Delete { name: name("papers") });
    let state = pair.b.state();
    pair.a.call(SyncRequest::Merge(Box::new(state.into())));
    assert!(!picture(pair.a.owner()).mailboxes.contains_key("papers"));
}

/// The daily scrub finds such a difference when a bug or a disk fault has lost messages.
#[test]
fn messages_lost_at_one_site_are_restored_from_the_peer_and_not_removed_there() {
    for lost_first in [false, true] {
        let mut pair = Pair::new(Volume::Private);
        for number in 0..5 {
            let sent = pair.a.world.deliver(&format!("m{number}"), number);
            pair.a.run(sent);
        }
        let before = pair.agree();
        let forgetful = forgetful(&mut pair, |op| matches!(op, Op::Append(_)));
        pair.b.wipe(Volume::Private);
        pair.b.call(SyncRequest::Merge(Box::new(forgetful.into())));
        pair.sync();
        assert_eq!(pair.a.seen(), pair.b.seen());
        assert_eq!(picture(pair.b.owner()).texts("INBOX"), []);
        let Pair { a, b, .. } = &mut pair;
        let mut sides = if lost_first { [b, a] } else { [a, b] };
        for _ in 0..2 {
            let [from, to] = &mut sides;
            send_state(from, to);
            sides.reverse();
        }
        let after = pair.agree();
        assert_eq!(after.texts("INBOX"), before.texts("INBOX"), "lost first: {lost_first}");
    }
}
