//! Uncommitted data left by an owner that was killed before its witness was accepted. Jepsen found each of
//! these cases.

use std::path::Path;

use super::data_loss::lose_journal;
use super::duplicates::remove_all;
use super::*;

/// Leaves a delivery's body and record on the volume, uncommitted and unacknowledged. Returns the witness
/// that was in flight.
fn killed_in_a_delivery(site: &mut SimSite) -> Option<crate::api::fencing::Witnessed> {
    let before = site.world.witness.last();
    let sent = site.world.deliver("once", 7);
    site.run(sent);
    site.owner = None;
    let on_its_way = site.world.witness.last();
    site.world.witness.restore(before);
    on_its_way
}

fn pair_of(kind: StoreKind) -> Pair {
    let mut pair = Pair::new(Volume::Shared);
    pair.a.world.kind = kind;
    pair.agree();
    pair
}

fn delivered(site: &mut SimSite, text: &str, key: u64) {
    let sent = site.world.deliver(text, key);
    site.run(sent);
}

fn texts(picture: &Picture) -> Vec<&str> {
    let mut texts: Vec<_> = picture.texts("INBOX").into_iter().map(|(_, text)| text).collect();
    texts.sort_unstable();
    texts
}

/// Jepsen seeds 2100, 2101, 3401 and 3404.
#[test]
fn a_delivery_recovered_after_a_loss_merges_with_its_duplicate_at_the_peer() {
    for kind in [StoreKind::Mdbox, StoreKind::Sdbox, StoreKind::Maildir] {
        let mut pair = pair_of(kind);
        killed_in_a_delivery(&mut pair.a);
        pair.link(false);
        delivered(&mut pair.b, "once", 7);
        pair.b.run(Numbering::AssignUids);
        let known = picture(pair.b.owner());
        lose_journal(&mut pair.a);
        pair.a.client = Client::default();
        assert_eq!(texts(&picture(pair.a.owner())), ["once"], "{kind:?}: recovered from its file");
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX"), known.texts("INBOX"), "{kind:?} (I2)");
        remove_all(&mut pair.b);
        assert_eq!(pair.agree().texts("INBOX"), [], "{kind:?}");
    }
}

/// Jepsen seeds 2104 and 3404.
#[test]
fn an_uncommitted_body_does_not_revive_an_expunged_message() {
    for kind in [StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut pair = pair_of(kind);
        delivered(&mut pair.a, "before", 1);
        pair.agree();
        killed_in_a_delivery(&mut pair.a);
        delivered(&mut pair.b, "once", 7);
        assert_eq!(texts(&pair.agree()), ["before", "once"]);
        remove_all(&mut pair.b);
        // Wait until both sites have forgotten the delivery.
        for _ in 0..2 {
            pair.agree();
            for site in [&mut pair.a, &mut pair.b] {
                site.world.later(2 * 3600);
                site.run(Change::Subscribe { name: name("later"), on: true });
                site.run(Maintenance::Flush);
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

/// No operation accounts for the id of a recovered message, but it must still be treated as committed.
#[test]
fn a_message_recovered_from_one_loss_survives_the_next() {
    let mut pair = pair_of(StoreKind::Mdbox);
    pair.link(false);
    delivered(&mut pair.a, "first", 1);
    lose_journal(&mut pair.a);
    // Reuse the epoch that wrote the message, so that the next commit marker covers it.
    pair.a.world.epoch -= 1;
    delivered(&mut pair.a, "second", 2);
    pair.a.owner = None;
    pair.a.owner();
    lose_journal(&mut pair.a);
    assert_eq!(texts(&picture(pair.a.owner())), ["first", "second"]);
}

#[test]
fn mail_accepted_under_an_epoch_below_the_commit_marker_is_recovered() {
    let mut pair = pair_of(StoreKind::Mdbox);
    pair.link(false);
    delivered(&mut pair.a, "first", 1);
    let (epoch, witness) = (pair.a.world.epoch, pair.a.world.witness.last());
    (pair.a.owner, pair.a.world.epoch) = (None, epoch + 10);
    pair.a.owner();
    // The coordination service is rolled back but the volume is not. The site continues without peers.
    (pair.a.owner, pair.a.world.epoch, pair.a.world.sites) =
        (None, epoch, Arc::new(crate::owner::setup::NoPeerSites));
    pair.a.world.witness.restore(witness);
    delivered(&mut pair.a, "second", 2);
    pair.a.world.epoch += 20;
    lose_journal(&mut pair.a);
    assert_eq!(texts(&picture(pair.a.owner())), ["first", "second"]);
}

#[test]
fn files_restored_after_a_site_started_without_them_are_recovered() {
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
fn mail_is_readable_on_a_full_volume_with_a_due_checkpoint_and_uncommitted_records() {
    let mut pair = pair_of(StoreKind::Maildir);
    delivered(&mut pair.a, "first", 1);
    let subscribe = |number| Request::Change(Change::Subscribe { name: name("often"), on: number % 2 == 0 });
    let now = pair.a.world.now;
    pair.a.owner().commit(now, (0..2000).map(subscribe).collect());
    killed_in_a_delivery(&mut pair.a);
    pair.a.world.sim.full_after(Some(0));
    pair.a.owner().tick(now);
    assert!(pair.a.owner().is_healthy());
    assert_eq!(texts(&picture(pair.a.owner())), ["first"]);
}

/// Restores a backup in which an otherwise uncommitted delivery is witnessed (Jepsen seed 2305). `between`
/// runs after the first restart, before the owner changes again.
fn restore_witnessed_backup(between: fn(&mut Pair)) {
    let mut pair = pair_of(StoreKind::Maildir);
    let on_its_way = killed_in_a_delivery(&mut pair.a);
    let disk = pair.a.world.sim.snapshot();
    between(&mut pair);
    pair.a.owner = None;
    for number in 0..3 {
        delivered(&mut pair.a, &format!("since {number}"), 10 + number);
    }
    pair.agree();
    (pair.a.owner, pair.a.world.rollback, pair.a.client) = (None, Arc::default(), Client::default());
    pair.a.world.sim.restore(&disk);
    pair.a.world.witness.restore(on_its_way);
    pair.link(false);
    assert_eq!(texts(&pair.check()[0]), ["once"], "under a UID that nothing else had (I3)");
    pair.link(true);
    assert_eq!(texts(&pair.agree()), ["once", "since 0", "since 1", "since 2"]);
}

#[test]
fn ids_and_uids_committed_only_in_a_backup_are_not_reused() {
    restore_witnessed_backup(|_| {});
}

#[test]
fn backup_only_ids_are_not_reused_after_an_owner_that_only_replicated() {
    restore_witnessed_backup(|pair| {
        pair.b.run(Change::Subscribe { name: name("elsewhere"), on: true });
        send(&mut pair.b, &mut pair.a, usize::MAX);
    });
}

#[test]
fn backup_only_ids_are_not_reused_after_an_owner_that_only_checkpointed() {
    restore_witnessed_backup(|pair| drop(pair.a.run(Maintenance::Flush)));
}
