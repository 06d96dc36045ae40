//! After a failed commit, the owner's memory holds operations that the journal lacks. No later owner may see
//! them.

use std::path::{Path, PathBuf};

use store::index::checkpoint;

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, FlagEdit, Maintenance};
use crate::owner::Owner;

const CHECKPOINTS: &str = "/mail/ada/.roost/c";

fn files(world: &World, directory: &str) -> Vec<PathBuf> {
    let entries = world.fs.read_dir(Path::new(directory)).unwrap_or_default();
    let mut files: Vec<_> = entries.iter().map(|entry| Path::new(directory).join(&entry.name)).collect();
    files.sort();
    files
}

/// Returns a stale owner and its successor. The stale owner's write-back found a flag that another program had set,
/// and failed to commit it.
fn fence_during_write_back(world: &mut World) -> (Owner, Owner) {
    let mut stale = world.open();
    let append = world.append("INBOX", &["one"]);
    world.run(&mut stale, append);
    let edit = EditFlags {
        mailbox: id_of(&stale, "INBOX").into(),
        uids: uids(&[1]),
        edit: FlagEdit::Add,
        flags: vec![model::Flag::parse("\\Seen").unwrap()],
        unchanged_since: None,
    };
    world.run(&mut stale, Change::EditFlags(edit));
    let successor = world.open();
    let message = files(world, "/mail/ada/Maildir/cur").remove(0);
    let flagged = message.to_str().unwrap().replace(":2,", ":2,F");
    world.fs.rename(&message, Path::new(&flagged)).unwrap();
    world.later(5);
    assert!(world.try_run(&mut stale, Maintenance::Flush).is_err());
    assert!(!stale.is_healthy());
    (stale, successor)
}

#[test]
fn an_owner_whose_commit_fails_during_write_back_writes_no_checkpoint() {
    let mut world = World::new(Volume::Shared);
    fence_during_write_back(&mut world);
    assert_eq!(files(&world, CHECKPOINTS), [] as [PathBuf; 0]);
}

/// Version 0.1.0 could write such a checkpoint.
#[test]
fn a_checkpoint_with_uncommitted_operations_does_not_replace_a_lost_one() {
    let mut world = World::new(Volume::Shared);
    let (stale, mut successor) = fence_during_write_back(&mut world);
    let append = world.append("INBOX", &["two", "three", "four"]);
    world.run(&mut successor, append);
    world.run(&mut successor, Maintenance::Flush);
    drop(successor);
    files(&world, CHECKPOINTS).iter().for_each(|file| world.fs.unlink(file).unwrap());
    let new =
        checkpoint::NewCheckpoint { payload: &stale.image.encode().unwrap(), depends_on: &[], bears: false };
    checkpoint::write(&*world.fs, Path::new(CHECKPOINTS), stale.setup.fencing.epoch, stale.log.lsn(), new)
        .unwrap();
    let owner = world.open();
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two"), (3, "three"), (4, "four")]);
}
