//! A new owner whose host has a stale cached view of the volume (J5).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nfs_compat::sim::{SimClient, StaleFileView};
use nfs_compat::{EntryKind, Fs};

use super::world::*;
use crate::api::Maintenance;
use crate::api::fencing::Volume;
use crate::api::open_retry::Shortfall;
use crate::owner::open::OpenError;

const MINUTE: Duration = Duration::from_secs(60);

/// Builds an account with two segments and a checkpoint between them, and a host that has not accessed it
/// yet.
fn written() -> (World, SimClient) {
    let mut world = World::new(Volume::Shared);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.run(&mut owner, request);
    world.run(&mut owner, Maintenance::Flush);
    let request = world.append("INBOX", &["three"]);
    world.run(&mut owner, request);
    let host = SimClient::new(world.sim.clone());
    world.fs = Arc::new(host.clone());
    (world, host)
}

fn files(world: &World, directory: &str) -> Vec<PathBuf> {
    let directory = PathBuf::from("/mail/ada/.roost").join(directory);
    let entries = world.sim.read_dir(&directory).unwrap().into_iter();
    let files = entries.filter(|entry| entry.kind == EntryKind::File);
    let mut files: Vec<_> = files.map(|entry| directory.join(entry.name)).collect();
    files.sort();
    files
}

fn shortfall(world: &mut World) -> Shortfall {
    match world.try_open() {
        Err(OpenError::Behind(shortfall)) => *shortfall,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("less than the witness is served"),
    }
}

#[test]
fn a_copy_of_the_home_no_longer_opens_once_it_is_outdated() {
    let (mut world, host) = written();
    let before = files(&world, "j");
    let mut owner = world.open();
    world.run(&mut owner, Maintenance::OutdateCopies);
    drop(owner);
    assert_eq!(picture(&world.open()).texts("INBOX").len(), 3);

    for segment in files(&world, "j").iter().filter(|segment| !before.contains(segment)) {
        host.unlink(segment).unwrap();
    }
    assert!(!before.contains(&shortfall(&mut world).file));
}

#[test]
fn a_missing_short_or_blank_segment_is_a_shortfall_until_revalidation() {
    let (mut world, host) = written();
    let segment = files(&world, "j").pop().unwrap();
    let length = world.sim.metadata(&segment).unwrap().length;
    for old in [
        StaleFileView::Missing,
        StaleFileView::Shorter(length - 1),
        StaleFileView::Shorter(3),
        StaleFileView::Blank(length - 9),
    ] {
        host.inject_stale(&segment, old, MINUTE, false);
        let shortfall = shortfall(&mut world);
        assert_eq!((&shortfall.file, &shortfall.short), (&segment, &segment), "{old:?}");
        let output = shortfall.to_string();
        assert!(output.contains(&segment.display().to_string()) && output.contains("record"), "{output}");
        shortfall.revalidate(&host).unwrap();
        let owner = world.open();
        assert_eq!(picture(&owner).texts("INBOX").len(), 3, "{old:?}");
    }
}

#[test]
fn a_host_that_ignores_revalidation_catches_up_when_its_cache_expires() {
    let (mut world, host) = written();
    let segment = files(&world, "j").pop().unwrap();
    host.inject_stale(&segment, StaleFileView::Shorter(100), MINUTE, true);
    for second in 0..60 {
        host.set_elapsed(Duration::from_secs(second));
        shortfall(&mut world).revalidate(&host).unwrap();
    }
    host.set_elapsed(MINUTE);
    let owner = world.open();
    assert_eq!(picture(&owner).texts("INBOX").len(), 3);
}

#[test]
fn an_invisible_checkpoint_falls_back_to_the_journal_or_is_a_shortfall() {
    let (mut world, host) = written();
    let checkpoint = files(&world, "c").pop().unwrap();
    host.inject_stale(&checkpoint, StaleFileView::Missing, MINUTE, false);
    // The journal still has every record since the account was created.
    let owner = world.open();
    assert_eq!(picture(&owner).texts("INBOX").len(), 3);
    for segment in files(&world, "j") {
        host.inject_stale(&segment, StaleFileView::Missing, MINUTE, false);
    }
    shortfall(&mut world);
}

#[test]
fn a_segment_that_is_really_lost_remains_a_shortfall() {
    let (mut world, host) = written();
    let segment = files(&world, "j").pop().unwrap();
    world.sim.unlink(&segment).unwrap();
    for second in [0, 61, 3600] {
        host.set_elapsed(Duration::from_secs(second));
        let shortfall = shortfall(&mut world);
        assert!(shortfall.found.contains("0 bytes"), "{}", shortfall.found);
        shortfall.revalidate(&host).unwrap();
    }
}
