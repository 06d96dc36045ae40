//! One message that came to both sites: its sender tried again at the other, because it did not hear of the first time.

use super::*;

/// An MTA that heard nothing of its first delivery tries again at the other site.
fn delivered_twice(pair: &mut Pair) {
    pair.agree();
    pair.link(false);
    for place in [&mut pair.a, &mut pair.b] {
        let sent = place.world.deliver("once", 7);
        place.done(sent);
        place.done(Request::Number);
    }
}

pub(super) fn remove_all(place: &mut Place) {
    let shown: Vec<_> = picture(place.owner()).texts("INBOX").into_iter().map(|(uid, _)| uid).collect();
    let inbox = id_of(place.owner(), "INBOX");
    place.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&shown)) });
}

#[test]
fn who_removes_or_moves_a_message_that_was_delivered_at_both_sites_means_it_and_not_one_of_two() {
    for (volume, reopened) in [(Volume::Private, false), (Volume::Private, true), (Volume::Shared, false)] {
        let mut pair = Pair::new(volume);
        delivered_twice(&mut pair);
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX").len(), 1);
        if reopened {
            close(&mut pair);
        }
        remove_all(&mut pair.b);
        pair.agree();
        look_at_files(&mut pair);
        assert_eq!(pair.agree().texts("INBOX"), [], "{volume:?}, opened again: {reopened}");

        let mut pair = Pair::new(volume);
        delivered_twice(&mut pair);
        pair.link(true);
        let (uid, _) = pair.agree().texts("INBOX")[0];
        if reopened {
            close(&mut pair);
        }
        pair.a.done(Request::Create { name: name("kept"), special_use: None });
        let inbox = id_of(pair.a.owner(), "INBOX");
        pair.a.done(Request::Move { from: inbox.into(), uids: uids(&[uid]), to: name("kept") });
        pair.agree();
        look_at_files(&mut pair);
        let both = pair.agree();
        assert_eq!((both.texts("INBOX").len(), both.texts("kept").len()), (0, 1), "{volume:?}, {reopened}");
    }
}

/// With a checkpoint.
fn close(pair: &mut Pair) {
    for place in [&mut pair.a, &mut pair.b] {
        place.owner();
        place.owner.take().unwrap().close(place.world.now);
    }
}

/// What lies there and is no message's is a new one.
fn look_at_files(pair: &mut Pair) {
    for place in [&mut pair.a, &mut pair.b] {
        place.owner();
        crate::owner::tests::external::look(&mut place.world, place.owner.as_mut().unwrap());
    }
}

#[test]
fn what_was_done_to_a_delivery_before_the_same_was_heard_of_from_the_other_site_stays_done() {
    for changed in 0..2 {
        let mut pair = Pair::new(Volume::Shared);
        delivered_twice(&mut pair);
        let place = if changed == 0 { &mut pair.a } else { &mut pair.b };
        let (uid, _) = picture(place.owner()).texts("INBOX")[0];
        for flag in ["\\Seen", "later"] {
            flagged(place, "INBOX", uid, flag);
        }
        pair.link(true);
        let both = pair.agree();
        let (uid, _) = both.texts("INBOX")[0];
        assert_eq!(both.flags("INBOX", uid), ["\\Seen", "later"]);

        let mut pair = Pair::new(Volume::Shared);
        delivered_twice(&mut pair);
        remove_all(if changed == 0 { &mut pair.a } else { &mut pair.b });
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX"), [], "removed at site {changed}");

        let mut pair = Pair::new(Volume::Shared);
        delivered_twice(&mut pair);
        let place = if changed == 0 { &mut pair.a } else { &mut pair.b };
        place.done(Request::Create { name: name("kept"), special_use: None });
        let (uid, _) = picture(place.owner()).texts("INBOX")[0];
        let inbox = id_of(place.owner(), "INBOX");
        place.done(Request::Move { from: inbox.into(), uids: uids(&[uid]), to: name("kept") });
        pair.link(true);
        let both = pair.agree();
        assert_eq!((both.texts("INBOX").len(), both.texts("kept").len()), (0, 1), "moved at site {changed}");
    }
}

/// A node is killed for a backup while a delivery's witness is on its way. After the start it has not counted, and its name goes to another
/// operation; after the backup is put back it has (jepsen, seed 2007).
#[test]
fn a_delivery_that_only_a_backup_has_does_not_take_the_acknowledged_one_with_it() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    let back_up = |place: &mut Place| {
        place.owner = None;
        (place.world.sim.snapshot(), place.world.keeper.last())
    };
    let without = back_up(&mut pair.b);
    let sent = pair.b.world.deliver("once", 7);
    pair.b.done(sent);
    let with = back_up(&mut pair.b);
    pair.b.world.sim.restore(&without.0);
    pair.b.world.keeper.put_back(without.1);
    pair.a.world.later(5);
    let sent = pair.a.world.deliver("once", 7);
    pair.a.done(sent);
    for number in 0..3 {
        let sent = pair.b.world.deliver(&format!("since {number}"), 10 + number);
        pair.b.done(sent);
    }
    assert_eq!(pair.agree().texts("INBOX").len(), 4);
    (pair.b.owner, pair.b.world.past, pair.b.client) = (None, Arc::default(), Client::default());
    pair.b.world.sim.restore(&with.0);
    pair.b.world.keeper.put_back(with.1);
    let Pair { a, b, .. } = &mut pair;
    let joined = b.told(SyncRequest::Merge(Box::new(a.state().into())));
    fill(a, b, joined);
    pair.meet();
    // As they do when they find that they differ, though both have seen the same.
    let Pair { a, b, .. } = &mut pair;
    let mut sides = [a, b];
    for _ in 0..2 {
        let [from, to] = &mut sides;
        let joined = to.told(SyncRequest::Merge(Box::new(from.state().into())));
        fill(from, to, joined);
        sides.reverse();
    }
    let both = pair.agree();
    let texts: BTreeSet<_> = both.texts("INBOX").into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts, BTreeSet::from(["once", "since 0", "since 1", "since 2"]), "(I1)");
}
