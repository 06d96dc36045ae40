//! Replicated bodies that arrive out of UID order, or when the volume is full.

use model::EntryId;
use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;

use super::*;

/// Sends the bodies of these entries only.
pub(super) fn send_bodies(from: &mut SimSite, to: &mut SimSite, entries: &[EntryId]) {
    let SyncReply::Located(located) = from.call(SyncRequest::Locate(entries.to_vec())) else {
        panic!("not located")
    };
    let bodies: Vec<_> = located.iter().map(|held| (held.entry, spooled(to, from, held).unwrap())).collect();
    assert_eq!(bodies.len(), entries.len());
    to.call(SyncRequest::ReceiveBodies { from: from.world.site, bodies });
}

/// Sends new operations with their bodies, but no other pending bodies.
fn send_changes(from: &mut SimSite, to: &mut SimSite) {
    let (site, seen) = (to.world.site, to.seen());
    let lacks =
        SyncRequest::Backlog { site, seen, reported: None, had: None, in_flight: SentPositions::default() };
    let SyncReply::Backlog(PeerBacklog::Records(records)) = from.call(lacks) else { panic!("no records") };
    let received = records.into_iter().map(|outgoing| {
        let body = outgoing.bytes.and_then(|held| spooled(to, from, &held));
        ReceivedRecord { record: Record { kept: None, modseq: ModSeq(0), ..outgoing.record }, body }
    });
    let received = received.collect();
    to.call(SyncRequest::ApplyReceived { from: from.world.site, received, shown: None });
}

/// Gives site b five messages without their bodies. Returns the pending entries.
pub(super) fn late_site(pair: &mut Pair) -> Vec<EntryId> {
    for number in 0..5 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    let parts = compared(pair.a.state(), &mut pair.b);
    let SyncReply::Status(SyncStatus { pending_bodies, .. }) = pair.b.call(SyncRequest::Merge(parts)) else {
        panic!("not joined")
    };
    assert_eq!(pending_bodies.len(), 5);
    pending_bodies
}

#[test]
fn a_body_that_arrives_before_older_ones_causes_no_renumbering() {
    // R-U4.
    for volume in [Volume::Private, Volume::Shared] {
        let mut pair = Pair::new(volume);
        let pending = late_site(&mut pair);
        let before = pair.check()[0].clone();
        let Pair { a, b, .. } = &mut pair;
        send_bodies(a, b, &pending[4..]);
        let sent = a.world.deliver("new", 9);
        a.run(sent);
        send_changes(a, b);
        assert_eq!(pair.check()[1].texts("INBOX"), [], "later UIDs wait for the earlier bodies");
        let SyncReply::Located(held) = pair.b.call(SyncRequest::Locate(pending.clone())) else {
            panic!("not located")
        };
        assert_eq!(held.iter().map(|held| held.entry).collect::<Vec<_>>(), pending[4..], "it is there");
        let Pair { a, b, .. } = &mut pair;
        send_bodies(a, b, &pending[..1]);
        assert_eq!(pair.check()[1].texts("INBOX"), [(1, "m0")]);
        let after = pair.agree();
        assert_eq!(after.texts("INBOX")[..5], before.texts("INBOX"));
        assert_eq!(after.texts("INBOX")[5], (6, "new"));
    }
}

#[test]
fn a_message_waiting_for_older_bodies_becomes_visible_if_they_do_not_arrive() {
    let shown = [(5, "m4")];
    let waits = || {
        let mut pair = Pair::new(Volume::Shared);
        // Let the sites learn of each other first.
        pair.agree();
        let pending = late_site(&mut pair);
        let Pair { a, b, .. } = &mut pair;
        send_bodies(a, b, &pending[4..]);
        assert_eq!(pair.check()[1].texts("INBOX"), []);
        pair
    };
    let mut crashed = waits();
    crashed.b.owner = None;
    assert_eq!(crashed.check()[1].texts("INBOX"), shown, "a new owner does not wait for bodies");
    let mut cut = waits();
    cut.link(false);
    assert!(cut.b.owner().wants_tick().is_some_and(|when| when <= cut.b.world.now.unix_us));
    let now = cut.b.world.now;
    cut.b.owner().tick(now);
    assert_eq!(cut.check()[1].texts("INBOX"), shown);
    let mut silent = waits();
    silent.b.world.later(100);
    let now = silent.b.world.now;
    silent.b.owner().tick(now);
    assert_eq!(silent.check()[1].texts("INBOX"), shown);
    for mut pair in [crashed, cut, silent] {
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX").len(), 5);
    }
}

#[test]
fn an_expunge_is_applied_even_if_an_earlier_body_does_not_fit() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("old", 1);
    pair.a.run(sent);
    pair.agree();
    let sent = pair.a.world.deliver("new", 2);
    pair.a.run(sent);
    let inbox = id_of(pair.a.owner(), "INBOX");
    pair.a.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    pair.b.world.sim.fail_when(ErrorKind::NoSpace, |call| {
        matches!(call.operation, Operation::Link | Operation::Create)
            && call.path.to_string_lossy().contains("/tmp/")
    });
    let Pair { a, b, .. } = &mut pair;
    send_changes(a, b);
    assert_eq!(pair.check()[1].texts("INBOX"), []);
    pair.b.world.sim.clear_faults();
    assert_eq!(pair.agree().texts("INBOX"), [(2, "new")]);
}

#[test]
fn uidnext_stays_above_an_expunged_message_after_a_crash_with_a_pending_body() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(false);
    for (site, text) in [(&mut pair.a, "low"), (&mut pair.b, "high")] {
        let delivery = site.world.append("INBOX", &[text]);
        site.run(delivery);
        site.run(Numbering::AssignUids);
    }
    let high = pair.check()[1].texts("INBOX")[0].0;
    let inbox = id_of(pair.b.owner(), "INBOX");
    pair.b.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[high])) });
    pair.link(true);
    pair.b.world.sim.fail_when(ErrorKind::NoSpace, |call| {
        matches!(call.operation, Operation::Link | Operation::Create)
            && call.path.to_string_lossy().contains("/tmp/")
    });
    send_changes(&mut pair.a, &mut pair.b);
    pair.b.world.sim.clear_faults();
    assert_eq!(pair.check()[1].texts("INBOX"), []);
    pair.b.owner = None;
    let snapshot = pair.b.owner().snapshot();
    assert_eq!(snapshot.by_id(inbox).unwrap().1.view.as_ref().unwrap().uid_next.get(), high + 1);
    assert!(pair.agree().texts("INBOX")[0].0 > high);
}

#[test]
fn a_purged_body_is_fetched_if_one_batch_revives_its_message_and_raises_uidvalidity() {
    let mut trio = three::Trio::new(Volume::Shared);
    let sent = trio.sites[0].world.deliver("revived", 1);
    trio.sites[0].run(sent);
    trio.agree();
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(one, other)| trio.link(one, other, false));

    let [mover, creator, remover] = &mut trio.sites;
    let inbox = id_of(mover.owner(), "INBOX");
    mover.run(Change::Create { name: name("Box"), special_use: None });
    mover.run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("Box") });
    remover.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });

    for site in [&mut *mover, &mut *creator, &mut *remover] {
        site.world.later(1000);
        let now = site.world.now;
        site.owner().tick(now);
    }
    creator.run(Change::Create { name: name("Box"), special_use: None });
    send(creator, mover, usize::MAX);
    send(mover, remover, usize::MAX);

    trio.link_all();
    assert_eq!(trio.agree().texts("Box").len(), 1);
}
