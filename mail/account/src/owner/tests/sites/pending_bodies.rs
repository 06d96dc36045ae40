//! Bytes that come in another order than messages can be shown in, or for which there is no room.

use model::EntryId;
use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;

use super::*;

/// Brings the bytes of these messages alone.
pub(super) fn bring(from: &mut Place, to: &mut Place, entries: &[EntryId]) {
    let SyncReply::Located(located) = from.told(SyncRequest::Locate(entries.to_vec())) else {
        panic!("not located")
    };
    let bodies: Vec<_> = located.iter().map(|held| (held.entry, spooled(to, from, held).unwrap())).collect();
    assert_eq!(bodies.len(), entries.len());
    to.told(SyncRequest::Fill(bodies));
}

/// Brings operations with their messages, and none of what is awaited besides.
fn bring_news(from: &mut Place, to: &mut Place) {
    let (site, seen) = (to.world.site, to.seen());
    let lacks =
        SyncRequest::Missing { site, seen, told: None, had: None, under_way: SentPositions::default() };
    let SyncReply::Missing(PeerBacklog::Records(records)) = from.told(lacks) else { panic!("no records") };
    let received = records.into_iter().map(|outgoing| {
        let body = outgoing.bytes.and_then(|held| spooled(to, from, &held));
        ReceivedRecord { record: Record { kept: None, modseq: ModSeq(0), ..outgoing.record }, body }
    });
    let received = received.collect();
    to.told(SyncRequest::Join { from: from.world.site, received, shown: None });
}

/// Site b knows of all messages and has the bytes of none. Returns what it waits for.
pub(super) fn late_site(pair: &mut Pair) -> Vec<EntryId> {
    for number in 0..5 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
    }
    let parts = compared(pair.a.state(), &mut pair.b);
    let SyncReply::Joined { awaited, .. } = pair.b.told(SyncRequest::Merge(parts)) else {
        panic!("not joined")
    };
    assert_eq!(awaited.len(), 5);
    awaited
}

#[test]
fn a_message_whose_bytes_come_before_those_of_older_ones_has_no_other_renumbered() {
    // R-U4.
    for volume in [Volume::Private, Volume::Shared] {
        let mut pair = Pair::new(volume);
        let awaited = late_site(&mut pair);
        let before = pair.look()[0].clone();
        let Pair { a, b, .. } = &mut pair;
        bring(a, b, &awaited[4..]);
        let sent = a.world.deliver("new", 9);
        a.done(sent);
        bring_news(a, b);
        assert_eq!(pair.look()[1].texts("INBOX"), [], "a client can be shown nothing below these any more");
        let SyncReply::Located(held) = pair.b.told(SyncRequest::Locate(awaited.clone())) else {
            panic!("not located")
        };
        assert_eq!(held.iter().map(|held| held.entry).collect::<Vec<_>>(), awaited[4..], "it is there");
        let Pair { a, b, .. } = &mut pair;
        bring(a, b, &awaited[..1]);
        assert_eq!(pair.look()[1].texts("INBOX"), [(1, "m0")]);
        let after = pair.agree();
        assert_eq!(after.texts("INBOX")[..5], before.texts("INBOX"));
        assert_eq!(after.texts("INBOX")[5], (6, "new"));
    }
}

#[test]
fn a_message_that_waits_for_older_ones_is_shown_when_those_do_not_come() {
    let shown = [(5, "m4")];
    let waits = || {
        let mut pair = Pair::new(Volume::Shared);
        // So each has heard of the other.
        pair.agree();
        let awaited = late_site(&mut pair);
        let Pair { a, b, .. } = &mut pair;
        bring(a, b, &awaited[4..]);
        assert_eq!(pair.look()[1].texts("INBOX"), []);
        pair
    };
    let mut crashed = waits();
    crashed.b.owner = None;
    assert_eq!(crashed.look()[1].texts("INBOX"), shown, "who opens the account next waits for nobody");
    let mut cut = waits();
    cut.link(false);
    assert!(cut.b.owner().wants_tick().is_some_and(|when| when <= cut.b.world.now.unix_us));
    let now = cut.b.world.now;
    cut.b.owner().tick(now);
    assert_eq!(cut.look()[1].texts("INBOX"), shown);
    let mut silent = waits();
    silent.b.world.later(100);
    let now = silent.b.world.now;
    silent.b.owner().tick(now);
    assert_eq!(silent.look()[1].texts("INBOX"), shown);
    for mut pair in [crashed, cut, silent] {
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX").len(), 5);
    }
}

#[test]
fn a_removal_is_taken_in_though_there_is_no_room_for_the_message_before_it() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("old", 1);
    pair.a.done(sent);
    pair.agree();
    let sent = pair.a.world.deliver("new", 2);
    pair.a.done(sent);
    let inbox = id_of(pair.a.owner(), "INBOX");
    pair.a.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    pair.b.world.sim.fail_when(ErrorKind::NoSpace, |call| {
        matches!(call.operation, Operation::Link | Operation::Create)
            && call.path.to_string_lossy().contains("/tmp/")
    });
    let Pair { a, b, .. } = &mut pair;
    bring_news(a, b);
    assert_eq!(pair.look()[1].texts("INBOX"), []);
    pair.b.world.sim.clear_faults();
    assert_eq!(pair.agree().texts("INBOX"), [(2, "new")]);
}

#[test]
fn uidnext_stays_above_an_expunged_message_after_a_crash_with_a_pending_body() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(false);
    for (place, text) in [(&mut pair.a, "low"), (&mut pair.b, "high")] {
        let delivery = place.world.append("INBOX", &[text]);
        place.done(delivery);
        place.done(Request::Number);
    }
    let high = pair.look()[1].texts("INBOX")[0].0;
    let inbox = id_of(pair.b.owner(), "INBOX");
    pair.b.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[high])) });
    pair.link(true);
    pair.b.world.sim.fail_when(ErrorKind::NoSpace, |call| {
        matches!(call.operation, Operation::Link | Operation::Create)
            && call.path.to_string_lossy().contains("/tmp/")
    });
    bring_news(&mut pair.a, &mut pair.b);
    pair.b.world.sim.clear_faults();
    assert_eq!(pair.look()[1].texts("INBOX"), []);
    pair.b.owner = None;
    let snapshot = pair.b.owner().snapshot();
    assert_eq!(snapshot.by_id(inbox).unwrap().1.view.as_ref().unwrap().uid_next.get(), high + 1);
    assert!(pair.agree().texts("INBOX")[0].0 > high);
}
