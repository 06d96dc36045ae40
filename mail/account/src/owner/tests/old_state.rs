//! A coordination service that has gone back to an older copy, while the volume has not (L-RS2).

use model::{Epoch, Op};

use super::world::*;
use crate::api::Maintenance;
use crate::api::fencing::Volume;
use crate::owner::Owner;
use crate::owner::open::OpenError;
use crate::owner::recovery::accept_loss::open_after_restore;

fn append(world: &mut World, owner: &mut Owner, text: &str) {
    let request = world.append("INBOX", &[text]);
    world.run(owner, request);
}

fn with_one_message(volume: Volume, kind: StoreKind) -> (World, Owner) {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    append(&mut world, &mut owner, "one");
    (world, owner)
}

fn is_refused(world: &mut World) -> bool {
    matches!(world.try_open(), Err(OpenError::OldState(_)))
}

#[test]
fn a_witness_from_before_two_commits_is_refused_and_nothing_is_lost() {
    let histories: [fn(&mut World, Owner); 4] = [
        |world, mut owner| {
            append(world, &mut owner, "two");
            append(world, &mut owner, "three");
        },
        |world, mut owner| {
            append(world, &mut owner, "two");
            let mut next = world.open();
            append(world, &mut next, "three");
        },
        |world, mut owner| {
            append(world, &mut owner, "two");
            world.run(&mut owner, Maintenance::Flush);
        },
        // The witnessed segment is trimmed, which must not look like a loss.
        |world, mut owner| {
            for text in ["two", "three", "four", "five"] {
                append(world, &mut owner, text);
                world.run(&mut owner, Maintenance::Flush);
            }
        },
    ];

    for kind in [StoreKind::Maildir, StoreKind::Mdbox] {
        for (number, history) in histories.iter().enumerate() {
            let (mut world, owner) = with_one_message(Volume::Shared, kind);
            let old = world.witness.last();
            history(&mut world, owner);
            let before = picture(&world.open());
            let newest = world.witness.last();

            for witness in [None, old] {
                world.witness.restore(witness);
                assert!(is_refused(&mut world), "{kind:?}, history {number}, {witness:?}");
            }
            let restored = open_after_restore(world.setup().unwrap(), world.now);
            assert!(matches!(restored, Err(OpenError::OldState(_))), "{kind:?}, history {number}");

            world.witness.restore(newest);
            assert_eq!(picture(&world.open()), before, "{kind:?}, history {number}");
        }
    }
}

#[test]
fn an_epoch_below_that_of_a_segment_is_refused() {
    for volume in [Volume::Shared, Volume::Private] {
        let (mut world, _) = with_one_message(volume, StoreKind::Mdbox);
        let old = world.witness.last();
        world.epoch = 5;
        let mut later = world.open();
        append(&mut world, &mut later, "two");

        world.witness.restore(old);
        world.epoch = 1;
        assert!(is_refused(&mut world), "{volume:?}");
    }
}

#[test]
fn the_last_attempts_of_several_fenced_owners_prove_nothing() {
    let (mut world, mut owner) = with_one_message(Volume::Shared, StoreKind::Mdbox);
    for _ in 0..3 {
        let mut stale = std::mem::replace(&mut owner, world.open());
        let request = world.append("INBOX", &["never acknowledged"]);
        assert!(world.try_run(&mut stale, request).is_err());

        // Background work does not always ask whether its owner has failed.
        let stamp = stale.stamp(world.now);
        stale.issue(stamp, Op::Filled { entries: Vec::new() });
        stale.finish_batch(world.now, Vec::new());
    }

    assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "one")]);
}

#[test]
fn a_rebuilt_service_has_the_last_word_on_earlier_segments() {
    let (mut world, mut owner) = with_one_message(Volume::Shared, StoreKind::Mdbox);
    let rebuilt = world.witness.last();
    append(&mut world, &mut owner, "two");
    append(&mut world, &mut owner, "three");
    world.witness.restore(rebuilt);

    let mut setup = world.setup().unwrap();
    setup.fencing.epoch = Epoch::new(2, 1);
    world.witness.grant(setup.fencing.epoch);
    assert_eq!(picture(&Owner::open(setup, world.now).unwrap()).texts("INBOX"), [(1, "one")]);
}
