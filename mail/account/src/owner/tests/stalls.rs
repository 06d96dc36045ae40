//! A volume that stood still, and may have come back with less than it had promised (`locking.md` §8).

use std::path::{Path, PathBuf};

use nfs_compat::Fs;

use super::world::*;
use crate::api::Refused;
use crate::api::fencing::Volume;
use crate::owner::Owner;
use crate::owner::open::OpenError;

/// An account with a message, and the file in which that counts.
fn written() -> (World, Owner, PathBuf) {
    let mut world = World::new(Volume::Shared);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.done(&mut owner, request);
    let mark = world.keeper.last().unwrap().mark();
    (world, owner, PathBuf::from(format!("/mail/ada/.roost/j/{}", mark.name())))
}

/// The server that took over never had the end of the file. Returns that.
fn lose_the_end(world: &World, path: &Path) -> (Vec<u8>, u64) {
    let whole = world.sim.read(path, 1 << 20).unwrap();
    let at = whole.len() - 40;
    world.sim.open_write(path).unwrap().write_at(&[0; 40], at as u64).unwrap();
    (whole[at..].to_vec(), at as u64)
}

#[test]
fn an_owner_goes_on_after_a_stall_that_cost_nothing() {
    let (mut world, mut owner, _) = written();
    world.stall();
    let request = world.append("INBOX", &["two"]);
    world.done(&mut owner, request);
    assert_eq!(owner.stalls(), 1);
    drop(owner);
    // Its own segment is not begun yet: what counts stands in its predecessor's.
    let mut owner = world.open();
    world.stall();
    let request = world.append("INBOX", &["three"]);
    world.done(&mut owner, request);
    assert_eq!(picture(&owner).texts("INBOX").len(), 3);
}

#[test]
fn a_server_that_comes_back_with_less_is_found_out_before_anything_more_is_acknowledged() {
    for is_reopened in [false, true] {
        let (mut world, mut owner, path) = written();
        if is_reopened {
            owner = world.open();
        }
        let (end, at) = lose_the_end(&world, &path);
        world.stall();
        let request = world.append("INBOX", &["two"]);
        assert!(matches!(world.ask(&mut owner, request), Err(Refused::NotStored(_))));
        assert!(!owner.is_healthy());
        assert!(matches!(world.try_open(), Err(OpenError::Behind(shortfall)) if shortfall.file == path));
        world.sim.open_write(&path).unwrap().write_at(&end, at).unwrap();
        assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "one")], "what was refused is not there");
    }
}

#[test]
fn it_is_found_out_although_nobody_changes_anything() {
    let (mut world, mut owner, path) = written();
    lose_the_end(&world, &path);
    owner.tick(world.now);
    assert!(owner.is_healthy(), "nothing is read again without a reason");
    world.stall();
    owner.tick(world.now);
    assert!(!owner.is_healthy());
    assert!(matches!(world.try_open(), Err(OpenError::Behind(_))));
}
