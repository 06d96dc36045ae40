//! What an owner has written when it is killed before its witness is accepted, and what becomes of that later. Jepsen found each of these.

use std::path::Path;

use super::data_loss::lose_journal;
use super::duplicates::remove_all;
use super::*;

/// Octets and record of a delivery are on the volume, and its sender hears nothing. Returns what the witness would have said.
fn killed_in_a_delivery(place: &mut Place) -> Option<crate::api::fencing::Witnessed> {
    let before = place.world.keeper.last();
    let sent = place.world.deliver("once", 7);
    place.done(sent);
    place.owner = None;
    let on_its_way = place.world.keeper.last();
    place.world.keeper.put_back(before);
    on_its_way
}

fn pair_of(kind: StoreKind) -> Pair {
    let mut pair = Pair::new(Volume::Shared);
    pair.a.world.kind = kind;
    pair.agree();
    pair
}

fn delivered(place: &mut Place, text: &str, key: u64) {
    let sent = place.world.deliver(text, key);
    place.done(sent);
}

fn texts(picture: &Picture) -> Vec<&str> {
    let mut texts: Vec<_> = picture.texts("INBOX").into_iter().map(|(_, text)| text).collect();
    texts.sort_unstable();
    texts
}

/// Seeds 2100, 2101, 3401 and 3404.
#[test]
fn a_delivery_that_is_found_after_a_loss_is_one_with_the_same_that_came_to_the_other_site() {
    for kind in [StoreKind::Mdbox, StoreKind::Sdbox, StoreKind::Maildir] {
        let mut pair = pair_of(kind);
        killed_in_a_delivery(&mut pair.a);
        pair.link(false);
        delivered(&mut pair.b, "once", 7);
        pair.b.done(Request::Number);
        let known = picture(pair.b.owner());
        lose_journal(&mut pair.a);
        pair.a.client = Client::default();
        assert_eq!(texts(&picture(pair.a.owner())), ["once"], "{kind:?}: nobody here knows better");
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX"), known.texts("INBOX"), "{kind:?} (I2)");
        remove_all(&mut pair.b);
        assert_eq!(pair.agree().texts("INBOX"), [], "{kind:?}");
    }
}

/// Seeds 2104 and 3404.
#[test]
fn octets_that_never_counted_do_not_bring_back_a_message_that_was_removed() {
    for kind in [StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut pair = pair_of(kind);
        delivered(&mut pair.a, "before", 1);
        pair.agree();
        killed_in_a_delivery(&mut pair.a);
        delivered(&mut pair.b, "once", 7);
        assert_eq!(texts(&pair.agree()), ["before", "once"]);
        remove_all(&mut pair.b);
        // Until nobody remembers it.
        for _ in 0..2 {
            pair.agree();
            for place in [&mut pair.a, &mut pair.b] {
                place.world.later(2 * 3600);
                place.done(Request::Subscribe { name: name("later"), on: true });
                place.done(Request::Settle);
            }
        }
        pair.link(false);
        delivered(&mut pair.a, "here alone", 8);
        lose_journal(&mut pair.a);
        pair.a.client = Client::default();
        pair.link(true);
        assert_eq!(texts(&pair.agree()), ["here alone"], "{kind:?} (I1, I8)");
    }
}

/// No operation accounts for the id of a message that was found, and it counts all the same.
#[test]
fn what_outlived_one_loss_outlives_the_next() {
    let mut pair = pair_of(StoreKind::Mdbox);
    pair.link(false);
    delivered(&mut pair.a, "first", 1);
    lose_journal(&mut pair.a);
    // Under the epoch that wrote it, of which the next note speaks.
    pair.a.world.epoch -= 1;
    delivered(&mut pair.a, "second", 2);
    pair.a.owner = None;
    pair.a.owner();
    lose_journal(&mut pair.a);
    assert_eq!(texts(&picture(pair.a.owner())), ["first", "second"]);
}

#[test]
fn mail_is_found_that_an_owner_took_whose_epoch_is_below_that_of_the_note() {
    let mut pair = pair_of(StoreKind::Mdbox);
    pair.link(false);
    delivered(&mut pair.a, "first", 1);
    let (epoch, witness) = (pair.a.world.epoch, pair.a.world.keeper.last());
    (pair.a.owner, pair.a.world.epoch) = (None, epoch + 10);
    pair.a.owner();
    // The coordination service is put back, the volume is not; and the site goes on alone.
    (pair.a.owner, pair.a.world.epoch, pair.a.world.sites) =
        (None, epoch, Arc::new(crate::owner::setup::NoPeerSites));
    pair.a.world.keeper.put_back(witness);
    delivered(&mut pair.a, "second", 2);
    pair.a.world.epoch += 20;
    lose_journal(&mut pair.a);
    assert_eq!(texts(&picture(pair.a.owner())), ["first", "second"]);
}

#[test]
fn files_that_are_brought_back_after_a_site_began_without_them_are_found() {
    let mut pair = pair_of(StoreKind::Mdbox);
    pair.link(false);
    delivered(&mut pair.a, "first", 1);
    let (storage, aside) = (Path::new("/mail/ada/mdbox/storage"), Path::new("/mail/aside"));
    pair.a.world.fs.rename(storage, aside).unwrap();
    lose_journal(&mut pair.a);
    for _ in 0..2 {
        assert_eq!(picture(pair.a.owner()).texts("INBOX"), []);
        pair.a.owner = None;
    }
    pair.a.world.fs.rename(aside, storage).unwrap();
    lose_journal(&mut pair.a);
    assert_eq!(texts(&picture(pair.a.owner())), ["first"]);
}

#[test]
fn mail_is_read_on_a_full_volume_though_a_checkpoint_is_due_and_nothing_is_given_up_yet() {
    let mut pair = pair_of(StoreKind::Maildir);
    delivered(&mut pair.a, "first", 1);
    let subscribe = |number| Request::Subscribe { name: name("often"), on: number % 2 == 0 };
    let now = pair.a.world.now;
    pair.a.owner().commit(now, (0..2000).map(subscribe).collect());
    killed_in_a_delivery(&mut pair.a);
    pair.a.world.sim.full_after(Some(0));
    pair.a.owner().tick(now);
    assert!(pair.a.owner().is_healthy());
    assert_eq!(texts(&picture(pair.a.owner())), ["first"]);
}

/// Seed 2305. `between`: what the site does first after its start, before its owner changes once more.
fn a_backup_has_the_witness(between: fn(&mut Pair)) {
    let mut pair = pair_of(StoreKind::Maildir);
    let on_its_way = killed_in_a_delivery(&mut pair.a);
    let disk = pair.a.world.sim.snapshot();
    between(&mut pair);
    pair.a.owner = None;
    for number in 0..3 {
        delivered(&mut pair.a, &format!("since {number}"), 10 + number);
    }
    pair.agree();
    (pair.a.owner, pair.a.world.past, pair.a.client) = (None, Arc::default(), Client::default());
    pair.a.world.sim.restore(&disk);
    pair.a.world.keeper.put_back(on_its_way);
    pair.link(false);
    assert_eq!(texts(&pair.look()[0]), ["once"], "under a UID that nothing else had (I3)");
    pair.link(true);
    assert_eq!(texts(&pair.agree()), ["once", "since 0", "since 1", "since 2"]);
}

#[test]
fn neither_name_nor_uid_of_an_operation_that_counts_only_in_a_backup_goes_to_another() {
    a_backup_has_the_witness(|_| {});
}

#[test]
fn nor_do_they_after_an_owner_who_only_took_in_what_another_site_did() {
    a_backup_has_the_witness(|pair| {
        pair.b.done(Request::Subscribe { name: name("elsewhere"), on: true });
        ship(&mut pair.b, &mut pair.a, usize::MAX);
    });
}

#[test]
fn nor_after_one_who_only_wrote_a_checkpoint() {
    a_backup_has_the_witness(|pair| drop(pair.a.done(Request::Settle)));
}
