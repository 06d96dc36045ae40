//! Duplicate deliveries: the sender gets no reply from one site and delivers the same message to the other.

use super::*;

/// Delivers the same message to both sites during a partition.
fn delivered_twice(pair: &mut Pair) {
    pair.agree();
    pair.link(false);
    for site in [&mut pair.a, &mut pair.b] {
        let sent = site.world.deliver("once", 7);
        site.run(sent);
        site.run(Numbering::AssignUids);
    }
}

pub(super) fn remove_all(site: &mut SimSite) {
    let shown: Vec<_> = picture(site.owner()).texts("INBOX").into_iter().map(|(uid, _)| uid).collect();
    let inbox = id_of(site.owner(), "INBOX");
    site.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&shown)) });
}

#[test]
fn expunge_and_move_apply_to_both_copies_of_a_duplicate_delivery() {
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
        rescan_both(&mut pair);
        assert_eq!(pair.agree().texts("INBOX"), [], "{volume:?}, opened again: {reopened}");

        let mut pair = Pair::new(volume);
        delivered_twice(&mut pair);
        pair.link(true);
        let (uid, _) = pair.agree().texts("INBOX")[0];
        if reopened {
            close(&mut pair);
        }
        pair.a.run(Change::Create { name: name("kept"), special_use: None });
        let inbox = id_of(pair.a.owner(), "INBOX");
        pair.a.run(Change::Move { from: inbox.into(), uids: uids(&[uid]), to: name("kept") });
        pair.agree();
        rescan_both(&mut pair);
        let both = pair.agree();
        assert_eq!((both.texts("INBOX").len(), both.texts("kept").len()), (0, 1), "{volume:?}, {reopened}");
    }
}

/// Closes both owners cleanly, which writes a checkpoint.
fn close(pair: &mut Pair) {
    for site in [&mut pair.a, &mut pair.b] {
        site.owner();
        site.owner.take().unwrap().close(site.world.now);
    }
}

/// Rescans both sites. Any leftover file would appear as a new message.
fn rescan_both(pair: &mut Pair) {
    for site in [&mut pair.a, &mut pair.b] {
        site.owner();
        crate::owner::tests::external::rescan(&mut site.world, site.owner.as_mut().unwrap());
    }
}

#[test]
fn changes_made_before_a_duplicate_arrives_are_kept() {
    for changed in 0..2 {
        let mut pair = Pair::new(Volume::Shared);
        delivered_twice(&mut pair);
        let site = if changed == 0 { &mut pair.a } else { &mut pair.b };
        let (uid, _) = picture(site.owner()).texts("INBOX")[0];
        for flag in ["\\Seen", "later"] {
            add_flag(site, "INBOX", uid, flag);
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
        let site = if changed == 0 { &mut pair.a } else { &mut pair.b };
        site.run(Change::Create { name: name("kept"), special_use: None });
        let (uid, _) = picture(site.owner()).texts("INBOX")[0];
        let inbox = id_of(site.owner(), "INBOX");
        site.run(Change::Move { from: inbox.into(), uids: uids(&[uid]), to: name("kept") });
        pair.link(true);
        let both = pair.agree();
        assert_eq!((both.texts("INBOX").len(), both.texts("kept").len()), (0, 1), "moved at site {changed}");
    }
}

/// A node is killed for a backup while a delivery's witness is in flight. After the restart the delivery is
/// uncommitted, and its operation id is reused. After the backup is restored, it is committed. Found by
/// Jepsen seed 2007.
#[test]
fn a_duplicate_that_exists_only_in_a_backup_does_not_remove_the_acknowledged_copy() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    let back_up = |site: &mut SimSite| {
        site.owner = None;
        (site.world.sim.snapshot(), site.world.witness.last())
    };
    let without = back_up(&mut pair.b);
    let sent = pair.b.world.deliver("once", 7);
    pair.b.run(sent);
    let with = back_up(&mut pair.b);
    pair.b.world.sim.restore(&without.0);
    pair.b.world.witness.restore(without.1);
    pair.a.world.later(5);
    let sent = pair.a.world.deliver("once", 7);
    pair.a.run(sent);
    for number in 0..3 {
        let sent = pair.b.world.deliver(&format!("since {number}"), 10 + number);
        pair.b.run(sent);
    }
    assert_eq!(pair.agree().texts("INBOX").len(), 4);
    (pair.b.owner, pair.b.world.rollback, pair.b.client) = (None, Arc::default(), Client::default());
    pair.b.world.sim.restore(&with.0);
    pair.b.world.witness.restore(with.1);
    let Pair { a, b, .. } = &mut pair;
    let joined = b.call(SyncRequest::Merge(Box::new(a.state().into())));
    fill(a, b, joined);
    pair.sync();
    // Exchange full states, as sites do when they differ despite equal version vectors.
    let Pair { a, b, .. } = &mut pair;
    let mut sides = [a, b];
    for _ in 0..2 {
        let [from, to] = &mut sides;
        let joined = to.call(SyncRequest::Merge(Box::new(from.state().into())));
        fill(from, to, joined);
        sides.reverse();
    }
    let both = pair.agree();
    let texts: BTreeSet<_> = both.texts("INBOX").into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts, BTreeSet::from(["once", "since 0", "since 1", "since 2"]), "(I1)");
}
