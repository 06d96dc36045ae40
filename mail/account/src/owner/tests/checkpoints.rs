//! Checkpoints of large accounts are runs of what has changed.

use std::path::PathBuf;

use super::recovery::paths;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{EditFlags, Expunge, FlagEdit, Request};
use crate::owner::Owner;

const MESSAGES: u32 = 400;

/// With one checkpoint that has it all.
fn large(world: &mut World) -> Owner {
    world.limits.whole_checkpoint_bytes = 10_000;
    let mut owner = world.open();
    for hundred in 0..MESSAGES / 100 {
        let texts: Vec<_> = (0..100).map(|message| format!("{hundred} {message}")).collect();
        let request = world.append("INBOX", &texts.iter().map(String::as_str).collect::<Vec<_>>());
        world.done(&mut owner, request);
    }
    world.done(&mut owner, Request::Settle);
    owner
}

/// Flags a message, and has a checkpoint written. Returns how long that is.
fn flag(world: &mut World, owner: &mut Owner, number: u32) -> u64 {
    let (mailbox, flags) = (id_of(owner, "INBOX").into(), vec![model::Flag::parse("later").unwrap()]);
    let edit =
        EditFlags { mailbox, uids: uids(&[number]), edit: FlagEdit::Add, flags, unchanged_since: None };
    world.done(owner, Request::EditFlags(edit));
    world.done(owner, Request::Settle);
    length(world, checkpoints(world).last().unwrap())
}

/// Without their twins, the oldest first.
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
fn what_a_checkpoint_costs_follows_what_has_changed() {
    let mut world = World::new(Volume::Private);
    let mut owner = large(&mut world);
    let whole = length(&world, &checkpoints(&world)[0]);
    let mut written = Vec::new();
    for number in 1..=MESSAGES / 4 {
        written.push(flag(&mut world, &mut owner, number));
        // Two chains of a few runs each.
        assert!(paths(&world, "c").len() <= 2 * 8, "{:?}", paths(&world, "c"));
        if number % 10 == 0 {
            let before = picture(&owner);
            drop(owner);
            owner = world.open();
            assert_eq!(picture(&owner), before);
        }
    }
    assert!(written[0] < whole / 50, "{written:?} of {whole}");
    assert!(written.iter().sum::<u64>() < 3 * whole, "a hundred cost what three did: {written:?} of {whole}");
    assert!(flag(&mut world, &mut owner, MESSAGES) > whole, "a quarter has changed");
    (1..3).for_each(|back| _ = flag(&mut world, &mut owner, MESSAGES - back));
    assert_eq!(paths(&world, "c").len(), 2 * 3, "what nothing rests on is gone: {:?}", paths(&world, "c"));
}

#[test]
fn whichever_file_of_the_checkpoints_is_lost_nothing_else_is() {
    let mut world = World::new(Volume::Shared);
    let mut owner = large(&mut world);
    let mailbox = id_of(&owner, "INBOX").into();
    world.done(
        &mut owner,
        Request::Expunge { mailbox, which: Expunge::Exactly(uids(&[7, 8, 9, 10, 11, 12])) },
    );
    (1..5).for_each(|number| _ = flag(&mut world, &mut owner, number));
    let before = picture(&owner);
    drop(owner);
    let (disk, witness, files) = (world.sim.snapshot(), world.keeper.last(), paths(&world, "c"));
    let epoch = world.epoch;
    assert!(files.len() >= 2 * 3, "{files:?}");
    for (file, is_gone) in files.iter().flat_map(|file| [(file, true), (file, false)]) {
        world.sim.restore(&disk);
        world.keeper.put_back(witness);
        world.sim.set_now(world.sim.now() + std::time::Duration::from_secs(1));
        match is_gone {
            true => world.fs.unlink(file).unwrap(),
            false => world.fs.open_write(file).unwrap().write_at(b"garbage", 30).unwrap(),
        }
        // As when an account that nobody used is opened again.
        world.epoch = epoch - 1;
        let mut owner = world.open();
        assert_eq!(picture(&owner), before, "{file:?}");
        assert!(!owner.log.is_checkpoint_due(), "a new checkpoint is written at once");
        // What comes next does not rest on a file that is known to be there only once.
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
