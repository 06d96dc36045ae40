//! The newest segment of the journal is lost while the account is closed.

use std::path::PathBuf;

use store::heal::DamageKind;

use super::world::*;
use crate::api::Maintenance;
use crate::api::fencing::Volume;
use crate::owner::Owner;
use crate::owner::open::OpenError;

/// Maps a file's contents to the damaged contents. `None` deletes the file.
type Damage = fn(Vec<u8>) -> Option<Vec<u8>>;

const LOSSES: [Damage; 3] = [|_| None, |_| Some(Vec::new()), |all| Some(all[..40].to_vec())];
const GARBLED: Damage = |all| Some(vec![0; all.len()]);
const VOLUMES: [Volume; 2] = [Volume::Private, Volume::Shared];

fn add(world: &mut World, owner: &mut Owner, text: &str) {
    let request = world.append("INBOX", &[text]);
    world.run(owner, request);
}

/// An account with two checkpoints, the second of which holds everything.
fn settled(volume: Volume, kind: StoreKind) -> (World, Owner) {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    for text in ["one", "two"] {
        add(&mut world, &mut owner, text);
        world.run(&mut owner, Maintenance::Flush);
    }
    (world, owner)
}

fn newest(world: &mut World, directory: fn(&store::paths::Home) -> PathBuf) -> PathBuf {
    let directory = directory(&world.setup().unwrap().home);
    directory.join(world.fs.read_dir(&directory).unwrap().into_iter().map(|entry| entry.name).max().unwrap())
}

fn damage_segment(world: &mut World, damage: Damage) {
    let path = newest(world, store::paths::Home::journal);
    let left = damage(world.fs.read(&path, 1 << 20).unwrap());
    world.fs.unlink(&path).unwrap();
    if let Some(left) = left {
        let file = world.fs.create(&path).unwrap();
        file.write_at(&left, 0).unwrap();
        file.sync().unwrap();
    }
}

fn is_offline(world: &mut World) -> bool {
    matches!(world.try_open(), Err(OpenError::Durability(_) | OpenError::Behind(_)))
}

#[test]
fn an_account_whose_checkpoint_holds_everything_opens_and_reports_the_damage_once() {
    for (volume, kind) in VOLUMES.into_iter().flat_map(|volume| {
        [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox].map(|kind| (volume, kind))
    }) {
        let (mut world, mut owner) = settled(volume, kind);
        for (round, damage) in LOSSES.into_iter().chain([GARBLED]).enumerate() {
            let (at, before) = (format!("{volume:?}, {kind:?}, damage {round}"), picture(&owner));
            owner.close(world.now);
            damage_segment(&mut world, damage);
            for reported in [vec![(DamageKind::JournalCorrupt, None)], Vec::new()] {
                owner = world.open();
                let healed: Vec<_> =
                    owner.take_healed().into_iter().map(|one| (one.kind, one.lost)).collect();
                assert_eq!((picture(&owner), healed), (before.clone(), reported), "{at}");
            }
            add(&mut world, &mut owner, "more");
            assert_eq!(picture(&owner).texts("INBOX").last(), Some(&(3 + round as u32, "more")), "{at}");
        }
    }
}

#[test]
fn an_account_stays_offline_if_the_segment_had_a_record_or_the_checkpoint_is_gone_too() {
    for (volume, damage) in VOLUMES.into_iter().flat_map(|volume| LOSSES.map(|damage| (volume, damage))) {
        let (mut world, mut owner) = settled(volume, StoreKind::Mdbox);
        add(&mut world, &mut owner, "after the checkpoint");
        damage_segment(&mut world, damage);
        assert!(is_offline(&mut world), "{volume:?}");

        let (mut world, _) = settled(volume, StoreKind::Mdbox);
        damage_segment(&mut world, damage);
        let checkpoint = newest(&mut world, store::paths::Home::checkpoints);
        world.fs.unlink(&checkpoint).unwrap();
        assert!(is_offline(&mut world), "{volume:?}");
    }
}

/// On a private volume, a power cut can lose the newest witness.
#[test]
fn records_after_a_stale_witness_are_not_dropped_with_a_garbled_header() {
    let (mut world, mut owner) = settled(Volume::Private, StoreKind::Mdbox);
    let witness = world.witness.last();
    add(&mut world, &mut owner, "three");
    world.witness.restore(witness);
    damage_segment(&mut world, |all| Some([&[0; 8], &all[8..]].concat()));
    assert_eq!(picture(&world.open()).texts("INBOX").len(), 3);
}
