//! Incremental checkpoints of large accounts, which contain only the changes.

use std::path::PathBuf;

use super::recovery::paths;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Maintenance};
use crate::owner::Owner;

const MESSAGES: u32 = 400;

/// Builds a large account with one full checkpoint.
fn large(world: &mut World) -> Owner {
    world.limits.whole_checkpoint_bytes = 10_000;
    let mut owner = world.open();
    for hundred in 0..MESSAGES / 100 {
        let texts: Vec<_> = (0..100).map(|message| format!("{hundred} {message}")).collect();
        let request = world.append("INBOX", &texts.iter().map(String::as_str).collect::<Vec<_>>());
        world.run(&mut owner, request);
    }
    world.run(&mut owner, Maintenance::Flush);
    owner
}

/// Flags a message and writes a checkpoint. Returns the checkpoint's size.
fn flag(world: &mut World, owner: &mut Owner, number: u32) -> u64 {
    let (mailbox, flags) = (id_of(owner, "INBOX").into(), vec![model::Flag::parse("later").unwrap()]);
    let edit =
        EditFlags { mailbox, uids: uids(&[number]), edit: FlagEdit::Add, flags, unchanged_since: None };
    world.run(owner, Change::EditFlags(edit));
    world.run(owner, Maintenance::Flush);
    length(world, checkpoints(world).last().unwrap())
}

/// Lists checkpoint files, oldest first, without their `.twin` copies.
fn checkpoints(world: &World) -> Vec<PathBuf> {
    let mut all = paths(world, "c");
    all.retain(|path| path.extension().is_some_and(|extension| extension == "ckp"));
    all.sort();
    all
}

fn length(world: &World, path: &std::path::Path) -> u64 {
    world.fs.metadata(path).unwrap().length
}

#[test]
fn checkpoint_size_is_proportional_to_the_changes() {
    let mut world = World::new(Volume::Private);
    let mut owner = large(&mut world);
    let whole = length(&world, &checkpoints(&world)[0]);
    let mut written = Vec::new();
    for number in 1..=MESSAGES / 4 {
        written.push(flag(&mut world, &mut owner, number));
        // At most two chains, each with a few incremental checkpoints.
        assert!(paths(&world, "c").len() <= 2 * 8, "{:?}", paths(&world, "c"));
        if number % 10 == 0 {
            let before = picture(&owner);
            drop(owner);
            owner = world.open();
            assert_eq!(picture(&owner), before);
        }
    }
    assert!(written[0] < whole / 50, "{written:?} of {whole}");
    assert!(written.iter().sum::<u64>() < 3 * whole, "increments are too large: {written:?} of {whole}");
    assert!(flag(&mut world, &mut owner, MESSAGES) > whole, "a quarter has changed");
    (1..3).for_each(|back| _ = flag(&mut world, &mut owner, MESSAGES - back));
    assert_eq!(paths(&world, "c").len(), 2 * 3, "unused checkpoints remain: {:?}", paths(&world, "c"));
}

#[test]
fn losing_any_one_checkpoint_file_loses_no_data() {
    let mut world = World::new(Volume::Shared);
    let mut owner = large(&mut world);
    let mailbox = id_of(&owner, "INBOX").into();
    world.run(&mut owner, Change::Expunge { mailbox, which: Expunge::Exactly(uids(&[7, 8, 9, 10, 11, 12])) });
    (1..5).for_each(|number| _ = flag(&mut world, &mut owner, number));
    let before = picture(&owner);
    drop(owner);
    let (disk, witness, files) = (world.sim.snapshot(), world.witness.last(), paths(&world, "c"));
    let epoch = world.epoch;
    assert!(files.len() >= 2 * 3, "{files:?}");
    for (file, is_gone) in files.iter().flat_map(|file| [(file, true), (file, false)]) {
        world.sim.restore(&disk);
        world.witness.restore(witness);
        world.sim.set_now(world.sim.now() + std::time::Duration::from_secs(1));
        match is_gone {
            true => world.fs.unlink(file).unwrap(),
            false => world.fs.open_write(file).unwrap().write_at(b"garbage", 30).unwrap(),
        }
        // Reuse the epoch, as when an idle account is reopened.
        world.epoch = epoch - 1;
        let mut owner = world.open();
        assert_eq!(picture(&owner), before, "{file:?}");
        assert!(!owner.log.is_checkpoint_due(), "a new checkpoint is written at once");
        // New checkpoints must not depend on a file that is known to have only one copy left.
        flag(&mut world, &mut owner, 5);
        let after = picture(&owner);
        drop(owner);
        let is_twin = file.extension().is_some_and(|extension| extension == "twin");
        let other = if is_twin { file.with_extension("") } else { file.with_extension("ckp.twin") };
        if is_gone || !is_twin {
            drop(world.fs.unlink(&other));
        }
        assert_eq!(picture(&world.open()), after, "{other:?}");
    }
}
