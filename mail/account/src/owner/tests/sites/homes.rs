//! Moving a mailbox's home, the site that assigns its UIDs.

use super::three::Trio;
use super::*;
use crate::api::HomesMoved;

/// Returns a different site that exists in every test.
pub(super) fn peer_of(site: SiteId) -> SiteId {
    SiteId::new(u8::from(site.slot() != 1)).unwrap()
}

fn move_to(from: &mut SimSite, to: SiteId) -> (usize, usize) {
    let Reply::HomesMoved(HomesMoved { moved, staying }) = from.run(Numbering::MoveHomes { to }) else {
        panic!("unexpected reply")
    };
    (moved, staying)
}

fn deliver(site: &mut SimSite, text: &str) {
    let sent = site.world.deliver(text, text.len() as u64);
    site.run(sent);
}

#[test]
fn the_new_home_continues_the_uid_sequence() {
    let mut pair = Pair::new(Volume::Shared);
    let b = pair.b.world.site;
    deliver(&mut pair.a, "one");
    assert_eq!(move_to(&mut pair.a, b), (0, 1), "site b may consider itself the home");
    pair.agree();
    pair.agree();
    assert_eq!(move_to(&mut pair.a, b), (1, 0));
    assert_eq!(move_to(&mut pair.a, b), (0, 0), "it has no home to give any more");
    deliver(&mut pair.a, "two from a");
    assert_eq!(pair.check()[0].texts("INBOX"), [(1, "one")], "site a waits for the number");
    let texts =
        |pair: &mut Pair| pair.agree().texts("INBOX").into_iter().map(|(uid, _)| uid).collect::<Vec<_>>();
    assert_eq!(texts(&mut pair), [1, 2]);
    // Site b now assigns UIDs without reaching a peer.
    pair.link(false);
    deliver(&mut pair.b, "three");
    pair.link(true);
    assert_eq!(texts(&mut pair), [1, 2, 3]);
}

#[test]
fn moving_the_home_in_a_partition_reuses_no_uid() {
    let mut pair = Pair::new(Volume::Shared);
    let b = pair.b.world.site;
    deliver(&mut pair.a, "one");
    pair.agree();
    pair.agree();
    pair.link(false);
    // Site b does not learn of the move, so neither site continues the UID sequence.
    assert_eq!(move_to(&mut pair.a, b), (1, 0));
    for (site, text) in [(&mut pair.a, "x"), (&mut pair.b, "while apart")] {
        deliver(site, text);
        site.run(Numbering::AssignUids);
    }
    let first = |picture: &Picture| picture.texts("INBOX")[1].0;
    let [at_a, at_b] = pair.check();
    assert!(first(&at_a) > model::uid_allocation::STRIPE && first(&at_b) > model::uid_allocation::STRIPE);
    pair.link(true);
    assert_eq!(pair.agree().texts("INBOX").len(), 3);
}

#[test]
fn the_home_follows_the_users() {
    let mut pair = Pair::new(Volume::Shared);
    deliver(&mut pair.a, "one");
    pair.agree();
    for _ in 0..30 {
        add_flag(&mut pair.b, "INBOX", 1, "\\Flagged");
        let inbox = id_of(pair.b.owner(), "INBOX");
        let (edit, flags) = (FlagEdit::Remove, vec![model::Flag::parse("\\Flagged").unwrap()]);
        pair.b.run(Change::EditFlags(EditFlags {
            mailbox: inbox.into(),
            uids: uids(&[1]),
            edit,
            flags,
            unchanged_since: None,
        }));
        [&mut pair.a, &mut pair.b].into_iter().for_each(|site| site.world.later(25));
        pair.sync();
    }
    let inbox = id_of(pair.a.owner(), "INBOX");
    let home = |site: &mut SimSite| {
        let known = site.owner().image.state.mailbox(inbox).unwrap();
        known.home(known.uid_validity().unwrap()).unwrap().0
    };
    let b = pair.b.world.site;
    assert_eq!([home(&mut pair.a), home(&mut pair.b)], [b, b]);
}

#[test]
fn after_the_home_is_removed_one_remaining_site_assigns_uids_for_both() {
    let mut trio = Trio::new(Volume::Shared);
    deliver(&mut trio.sites[0], "one");
    trio.agree();
    let first = trio.sites[0].world.site;
    [1, 2].into_iter().for_each(|other| trio.link(0, other, false));
    for site in &trio.sites[1..] {
        site.peers.gone[usize::from(first.slot())].store(true, Ordering::Relaxed);
        site.peers.count.store(1, Ordering::Relaxed);
    }
    for (number, text) in ["at b", "at the third", "again at b", "and there"].into_iter().enumerate() {
        deliver(&mut trio.sites[1 + number % 2], text);
        trio.sites[1].run(Numbering::AssignUids);
        trio.send(1, 2, usize::MAX);
        trio.send(2, 1, usize::MAX);
        trio.send(1, 2, usize::MAX);
    }
    let own =
        model::uid_allocation::next_own(2 * model::uid_allocation::STRIPE, trio.sites[1].world.site).unwrap();
    let [_, b, c] = trio.check();
    let uids: Vec<_> = b.texts("INBOX").into_iter().map(|(uid, _)| uid).collect();
    assert_eq!(uids, [1, own, own + 1, own + 2, own + 3], "above all that the lost site can have given");
    assert_eq!(b, c);
}

#[test]
fn a_moved_message_awaiting_its_uid_is_not_rediscovered_in_the_source() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut pair = Pair::new(volume);
        pair.a.run(Change::Create { name: name("Box"), special_use: None });
        deliver(&mut pair.a, "moved");
        pair.agree();
        pair.agree();
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("Box") });
        let [_, at_b] = pair.check();
        assert_eq!((at_b.texts("INBOX"), at_b.texts("Box")), (vec![], vec![]), "site a numbers it");
        pair.b.owner();
        let SimSite { world, owner, .. } = &mut pair.b;
        crate::owner::tests::external::rescan(world, owner.as_mut().unwrap());
        let both = pair.agree();
        assert_eq!((both.texts("INBOX"), both.texts("Box")), (vec![], vec![(1, "moved")]));
    }
}

/// Another program named the file, so the name does not identify the message.
#[test]
fn an_external_delivery_moved_by_the_peer_keeps_its_identity() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut pair = Pair::new(volume);
        pair.a.run(Change::Create { name: name("Box"), special_use: None });
        pair.agree();
        let inspect = |site: &mut SimSite| {
            site.owner();
            crate::owner::tests::external::rescan(&mut site.world, site.owner.as_mut().unwrap());
        };
        crate::owner::tests::external::put(&pair.a.world, "new/1.other.host", &wire("theirs"));
        inspect(&mut pair.a);
        let before = pair.agree();
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("Box") });
        pair.agree();
        (0..8).for_each(|_| inspect(&mut pair.a));
        let after = pair.agree();
        assert_eq!((after.texts("INBOX"), after.texts("Box")), (vec![], before.texts("INBOX")));
    }
}

#[test]
fn a_moved_external_delivery_is_not_rediscovered_in_the_target() {
    for (volume, reopened) in [(Volume::Private, false), (Volume::Private, true), (Volume::Shared, true)] {
        let mut pair = Pair::new(volume);
        pair.a.run(Change::Create { name: name("Box"), special_use: None });
        pair.agree();
        let inspect = |site: &mut SimSite| {
            site.owner();
            crate::owner::tests::external::rescan(&mut site.world, site.owner.as_mut().unwrap());
        };
        crate::owner::tests::external::put(&pair.b.world, "new/1.other.host", &wire("theirs"));
        inspect(&mut pair.b);
        pair.agree();
        let before = pair.agree();
        let [(number, _)] = before.texts("INBOX")[..] else { panic!("one message was delivered") };
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.run(Change::Move { from: inbox.into(), uids: uids(&[number]), to: name("Box") });
        (0..2).for_each(|_| inspect(&mut pair.b));
        if reopened {
            pair.b.owner.take().unwrap().close(pair.b.world.now);
        }
        let after = pair.agree();
        assert_eq!(
            (after.texts("INBOX").len(), after.texts("Box").len()),
            (0, 1),
            "{volume:?}, opened again: {reopened}"
        );
    }
}

#[test]
fn a_standby_site_is_home_to_no_mailbox() {
    let home = |place: &mut SimSite| {
        let inbox = id_of(place.owner(), "INBOX");
        let state = place.state();
        let mailbox = state.mailbox(inbox).unwrap();
        mailbox.home(mailbox.uid_validity().unwrap()).map(|(site, _)| site)
    };
    // Of two new sites, the one with the lower slot would normally be the home.
    let mut pair = Pair::new(Volume::Shared);
    pair.a.peers.is_standby.store(true, Ordering::Relaxed);
    deliver(&mut pair.b, "one");
    let uid_validity = |place: &mut SimSite| {
        let inbox = id_of(place.owner(), "INBOX");
        place.state().mailbox(inbox).unwrap().uid_validity()
    };
    let known = uid_validity(&mut pair.b);
    pair.agree();
    assert_eq!(uid_validity(&mut pair.b), known, "clients of the site that serves read nothing again");
    assert_eq!(home(&mut pair.a), Some(pair.b.world.site));
    // An active site that becomes a standby gives up its homes.
    let mut pair = Pair::new(Volume::Shared);
    deliver(&mut pair.a, "one");
    pair.agree();
    assert_eq!(home(&mut pair.b), Some(pair.a.world.site));
    pair.a.peers.is_standby.store(true, Ordering::Relaxed);
    for text in ["two", "three", "four"] {
        deliver(&mut pair.b, text);
        pair.agree();
    }
    assert_eq!(home(&mut pair.a), Some(pair.b.world.site));
}

#[test]
fn deleting_the_winner_of_two_concurrent_moves_shows_the_message_under_a_new_uid() {
    for deleter in 0..2 {
        let mut pair = Pair::new(Volume::Private);
        let sent = pair.a.world.deliver("moved", 1);
        pair.a.run(sent);
        pair.agree();
        pair.link(false);
        pair.b.world.later(60);
        for (site, to) in [(&mut pair.a, "loser"), (&mut pair.b, "winner")] {
            site.run(Change::Create { name: name(to), special_use: None });
            let inbox = id_of(site.owner(), "INBOX");
            site.run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name(to) });
        }
        assert_eq!(pair.check()[0].texts("loser"), [(1, "moved")]);
        pair.link(true);
        assert_eq!(pair.agree().texts("loser"), []);
        let site = if deleter == 0 { &mut pair.a } else { &mut pair.b };
        site.run(Change::Delete { name: name("winner") });
        pair.check();
        (pair.a.owner, pair.b.owner) = (None, None);
        assert_eq!(pair.agree().texts("loser"), [(2, "moved")]);
    }
}
