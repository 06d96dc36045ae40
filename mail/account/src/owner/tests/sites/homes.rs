//! Mailboxes whose home moves to another site.

use super::three::Trio;
use super::*;

/// Another site, of those that every test has.
pub(super) fn neighbour(site: SiteId) -> SiteId {
    SiteId::new(u8::from(site.slot() != 1)).unwrap()
}

fn move_to(from: &mut Place, to: SiteId) -> (usize, usize) {
    let Reply::HomesMoved { moved, staying } = from.done(Request::MoveHomes { to }) else {
        panic!("another answer")
    };
    (moved, staying)
}

fn deliver(place: &mut Place, text: &str) {
    let sent = place.world.deliver(text, text.len() as u64);
    place.done(sent);
}

#[test]
fn the_new_home_counts_on_where_the_old_one_ended() {
    let mut pair = Pair::new(Volume::Shared);
    let b = pair.b.world.site;
    deliver(&mut pair.a, "one");
    assert_eq!(move_to(&mut pair.a, b), (0, 1), "site b may count itself the home");
    pair.agree();
    pair.agree();
    assert_eq!(move_to(&mut pair.a, b), (1, 0));
    assert_eq!(move_to(&mut pair.a, b), (0, 0), "it has no home to give any more");
    deliver(&mut pair.a, "two from a");
    assert_eq!(pair.look()[0].texts("INBOX"), [(1, "one")], "site a waits for the number");
    let texts =
        |pair: &mut Pair| pair.agree().texts("INBOX").into_iter().map(|(uid, _)| uid).collect::<Vec<_>>();
    assert_eq!(texts(&mut pair), [1, 2]);
    // Site b needs nobody for it, whoever it sees.
    pair.link(false);
    deliver(&mut pair.b, "three");
    pair.link(true);
    assert_eq!(texts(&mut pair), [1, 2, 3]);
}

#[test]
fn a_home_that_moves_while_the_link_is_cut_has_no_number_given_twice() {
    let mut pair = Pair::new(Volume::Shared);
    let b = pair.b.world.site;
    deliver(&mut pair.a, "one");
    pair.agree();
    pair.agree();
    pair.link(false);
    // Site b does not hear of it, and neither counts up.
    assert_eq!(move_to(&mut pair.a, b), (1, 0));
    for (place, text) in [(&mut pair.a, "x"), (&mut pair.b, "while apart")] {
        deliver(place, text);
        place.done(Request::Number);
    }
    let first = |picture: &Picture| picture.texts("INBOX")[1].0;
    let [at_a, at_b] = pair.look();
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
        flagged(&mut pair.b, "INBOX", 1, "\\Flagged");
        let inbox = id_of(pair.b.owner(), "INBOX");
        let (edit, flags) = (FlagEdit::Remove, vec![model::Flag::parse("\\Flagged").unwrap()]);
        pair.b.done(Request::EditFlags(EditFlags {
            mailbox: inbox.into(),
            uids: uids(&[1]),
            edit,
            flags,
            unchanged_since: None,
        }));
        [&mut pair.a, &mut pair.b].into_iter().for_each(|place| place.world.later(25));
        pair.meet();
    }
    let inbox = id_of(pair.a.owner(), "INBOX");
    let home = |place: &mut Place| {
        let known = place.owner().image.state.mailbox(inbox).unwrap();
        known.home(known.uid_validity().unwrap()).unwrap().0
    };
    let b = pair.b.world.site;
    assert_eq!([home(&mut pair.a), home(&mut pair.b)], [b, b]);
}

#[test]
fn of_two_sites_that_are_left_one_numbers_for_both() {
    let mut trio = Trio::new(Volume::Shared);
    deliver(&mut trio.places[0], "one");
    trio.agree();
    let first = trio.places[0].world.site;
    [1, 2].into_iter().for_each(|other| trio.link(0, other, false));
    for place in &trio.places[1..] {
        place.others.gone[usize::from(first.slot())].store(true, Ordering::Relaxed);
        place.others.count.store(1, Ordering::Relaxed);
    }
    for (number, text) in ["at b", "at the third", "again at b", "and there"].into_iter().enumerate() {
        deliver(&mut trio.places[1 + number % 2], text);
        trio.places[1].done(Request::Number);
        trio.ship(1, 2, usize::MAX);
        trio.ship(2, 1, usize::MAX);
        trio.ship(1, 2, usize::MAX);
    }
    let own = model::uid_allocation::next_own(2 * model::uid_allocation::STRIPE, trio.places[1].world.site)
        .unwrap();
    let [_, b, c] = trio.look();
    let uids: Vec<_> = b.texts("INBOX").into_iter().map(|(uid, _)| uid).collect();
    assert_eq!(uids, [1, own, own + 1, own + 2, own + 3], "above all that the lost site can have given");
    assert_eq!(b, c);
}

#[test]
fn a_message_that_was_moved_and_waits_for_its_number_is_not_found_anew_where_it_was() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut pair = Pair::new(volume);
        pair.a.done(Request::Create { name: name("Box"), special_use: None });
        deliver(&mut pair.a, "moved");
        pair.agree();
        pair.agree();
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.done(Request::Move { from: inbox.into(), uids: uids(&[1]), to: name("Box") });
        let [_, at_b] = pair.look();
        assert_eq!((at_b.texts("INBOX"), at_b.texts("Box")), (vec![], vec![]), "site a numbers it");
        pair.b.owner();
        let Place { world, owner, .. } = &mut pair.b;
        crate::owner::tests::external::look(world, owner.as_mut().unwrap());
        let both = pair.agree();
        assert_eq!((both.texts("INBOX"), both.texts("Box")), (vec![], vec![(1, "moved")]));
    }
}

/// Its file has the name that another program gave it: that does not say which message it is.
#[test]
fn a_message_of_another_program_that_the_other_site_moves_is_the_same_there_and_here() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut pair = Pair::new(volume);
        pair.a.done(Request::Create { name: name("Box"), special_use: None });
        pair.agree();
        let look = |place: &mut Place| {
            place.owner();
            crate::owner::tests::external::look(&mut place.world, place.owner.as_mut().unwrap());
        };
        crate::owner::tests::external::put(&pair.a.world, "new/1.other.host", &wire("theirs"));
        look(&mut pair.a);
        let before = pair.agree();
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.done(Request::Move { from: inbox.into(), uids: uids(&[1]), to: name("Box") });
        pair.agree();
        (0..8).for_each(|_| look(&mut pair.a));
        let after = pair.agree();
        assert_eq!((after.texts("INBOX"), after.texts("Box")), (vec![], before.texts("INBOX")));
    }
}

#[test]
fn nor_is_one_that_has_the_name_of_another_program_found_anew_where_it_went() {
    for (volume, reopened) in [(Volume::Private, false), (Volume::Private, true), (Volume::Shared, true)] {
        let mut pair = Pair::new(volume);
        pair.a.done(Request::Create { name: name("Box"), special_use: None });
        pair.agree();
        let look = |place: &mut Place| {
            place.owner();
            crate::owner::tests::external::look(&mut place.world, place.owner.as_mut().unwrap());
        };
        crate::owner::tests::external::put(&pair.b.world, "new/1.other.host", &wire("theirs"));
        look(&mut pair.b);
        pair.agree();
        let before = pair.agree();
        let [(number, _)] = before.texts("INBOX")[..] else { panic!("one message was delivered") };
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.done(Request::Move { from: inbox.into(), uids: uids(&[number]), to: name("Box") });
        (0..2).for_each(|_| look(&mut pair.b));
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
fn a_site_that_stands_by_is_home_of_nothing() {
    let home = |place: &mut Place| {
        let inbox = id_of(place.owner(), "INBOX");
        let state = place.state();
        let mailbox = state.mailbox(inbox).unwrap();
        mailbox.home(mailbox.uid_validity().unwrap()).map(|(site, _)| site)
    };
    // Of two that are new together the lower one would be it.
    let mut pair = Pair::new(Volume::Shared);
    pair.a.others.stands_by.store(true, Ordering::Relaxed);
    deliver(&mut pair.b, "one");
    let uid_validity = |place: &mut Place| {
        let inbox = id_of(place.owner(), "INBOX");
        place.state().mailbox(inbox).unwrap().uid_validity()
    };
    let known = uid_validity(&mut pair.b);
    pair.agree();
    assert_eq!(uid_validity(&mut pair.b), known, "clients of the site that serves read nothing again");
    assert_eq!(home(&mut pair.a), Some(pair.b.world.site));
    // And one that has served gives away what it numbered.
    let mut pair = Pair::new(Volume::Shared);
    deliver(&mut pair.a, "one");
    pair.agree();
    assert_eq!(home(&mut pair.b), Some(pair.a.world.site));
    pair.a.others.stands_by.store(true, Ordering::Relaxed);
    for text in ["two", "three", "four"] {
        deliver(&mut pair.b, text);
        pair.agree();
    }
    assert_eq!(home(&mut pair.a), Some(pair.b.world.site));
}
