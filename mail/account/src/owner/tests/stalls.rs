//! A volume that stalled and may have lost synced data by the time it recovers.

use std::path::{Path, PathBuf};

use nfs_compat::Fs;

use super::world::*;
use crate::api::Refused;
use crate::api::fencing::Volume;
use crate::owner::Owner;
use crate::owner::open::OpenError;

/// Returns an account with one message, and the journal segment that committed it.
fn written() -> (World, Owner, PathBuf) {
    let mut world = World::new(Volume::Shared);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    let mark = world.witness.last().unwrap().mark();
    (world, owner, PathBuf::from(format!("/mail/ada/.roost/j/{}", mark.name())))
}

/// Simulates a failover to a file server that lacks the end of the file. Returns the lost bytes and their
/// offset.
fn lose_the_end(world: &World, path: &Path) -> (Vec<u8>, u64) {
    let whole = world.sim.read(path, 1 << 20).unwrap();
    let at = whole.len() - 40;
    world.sim.open_write(path).unwrap().write_at(&[0; 40], at as u64).unwrap();
    (whole[at..].to_vec(), at as u64)
}

#[test]
fn an_owner_continues_after_a_stall_without_data_loss() {
    let (mut world, mut owner, _) = written();
    world.stall();
    let request = world.append("INBOX", &["two"]);
    world.run(&mut owner, request);
    assert_eq!(owner.stalls(), 1);
    drop(owner);
    // This owner has no segment yet, so the commit point is in its predecessor's segment.
    let mut owner = world.open();
    world.stall();
    let request = world.append("INBOX", &["three"]);
    world.run(&mut owner, request);
    assert_eq!(picture(&owner).texts("INBOX").len(), 3);
}

#[test]
fn data_loss_in_a_stall_is_detected_before_the_next_acknowledgement() {
    for is_reopened in [false, true] {
        let (mut world, mut owner, path) = written();
        if is_reopened {
            owner = world.open();
        }
        let (end, at) = lose_the_end(&world, &path);
        world.stall();
        let request = world.append("INBOX", &["two"]);
        assert!(matches!(world.try_run(&mut owner, request), Err(Refused::NotStored(_))));
        assert!(!owner.is_healthy());
        assert!(matches!(world.try_open(), Err(OpenError::Behind(shortfall)) if shortfall.file == path));
        world.sim.open_write(&path).unwrap().write_at(&end, at).unwrap();
        assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "one")], "a refused message must not appear");
    }
}

#[test]
fn data_loss_in_a_stall_is_detected_in_an_idle_account() {
    let (mut world, mut owner, path) = written();
    lose_the_end(&world, &path);
    owner.tick(world.now);
    assert!(owner.is_healthy(), "nothing is read again without a reason");
    world.stall();
    owner.tick(world.now);
    assert!(!owner.is_healthy());
    assert!(matches!(world.try_open(), Err(OpenError::Behind(_))));
}
