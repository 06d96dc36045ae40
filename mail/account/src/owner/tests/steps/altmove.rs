//! Moving old mail to alternative storage and back.

use std::time::Duration;

use nfs_compat::sim::StaleFileView;
use nfs_compat::{Fs, SimClient};
use store::format::dbox::altmove::{AltMove, AltMoveDirection, AltMoveProgress, recognise_volume};

use super::*;
use crate::ReadError;
use crate::api::admin::Restore;
use crate::owner::setup::PeerTopology;

const ALTERNATIVE: &str = "/alt/ada";

fn out(world: &World) -> AltMoveDirection {
    AltMoveDirection::Out { home: ALTERNATIVE.into(), before_unix_s: world.now.unix_s() + 1 }
}

fn plan(world: &mut World, owner: &Owner, direction: &AltMoveDirection) -> nfs_compat::Result<AltMove> {
    world.now.unix_us += 1;
    Ok(crate::inspect::altmove::plan(&owner.snapshot(), &owner.reader(), direction, world.now)?.unwrap())
}

fn finish(mut moving: AltMove) -> nfs_compat::Result<AltMoveProgress> {
    while moving.remaining() > 0 {
        moving.step()?;
    }
    Ok(moving.moved().clone())
}

fn run_move(world: &mut World, owner: &Owner, direction: &AltMoveDirection) -> AltMoveProgress {
    plan(world, owner, direction).and_then(finish).unwrap()
}

fn move_out(world: &mut World, owner: &Owner) -> AltMoveProgress {
    let direction = out(world);
    run_move(world, owner, &direction)
}

/// Counts the files below `directory` that contain the message.
fn copies(world: &World, directory: &str, text: &str) -> usize {
    let files = tree(&world.sim, Path::new(directory)).into_iter();
    let named = files.filter(|(path, _)| !path.file_name().unwrap().to_string_lossy().starts_with(".temp."));
    named.filter(|(_, octets)| String::from_utf8_lossy(octets).contains(&wire(text))).count()
}

/// Simulates an unmounted volume, whose mount point remains as an empty directory.
fn unmount(world: &World) {
    world.fs.rename(Path::new("/alt"), Path::new("/unmounted")).unwrap();
    world.fs.create_dir(Path::new("/alt")).unwrap();
}

fn mount(world: &World) {
    world.fs.remove_dir(Path::new("/alt")).unwrap();
    world.fs.rename(Path::new("/unmounted"), Path::new("/alt")).unwrap();
}

fn read(owner: &Owner, number: u32) -> Result<(), ReadError> {
    let view = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
    owner.reader().open(view.id, &view.by_uid(uid(number)).unwrap()).map(drop)
}

#[test]
fn a_fault_at_any_step_of_a_move_loses_no_mail_and_the_next_run_completes_it() {
    for (kind, is_back) in
        [StoreKind::Mdbox, StoreKind::Sdbox].into_iter().flat_map(|kind| [(kind, false), (kind, true)])
    {
        let (mut world, owner) = with_mail(kind, Volume::Shared);
        let expected = picture(&owner);
        let (direction, from, to) = if is_back {
            (AltMoveDirection::Back, ALTERNATIVE, HOME)
        } else {
            (out(&world), HOME, ALTERNATIVE)
        };
        if is_back {
            move_out(&mut world, &owner);
        }
        let saved = SavedWorld::of(world);
        let prepare = || {
            let mut world = saved.restore();
            let owner = world.open();
            (world.sim.clone(), (world, owner))
        };
        let calls = at_every_step(
            prepare,
            |(world, owner)| plan(world, owner, &direction).and_then(finish),
            |(mut world, owner), _, step| {
                let owner = keep_or_reopen(&mut world, owner, step);
                assert_eq!(picture(&owner), expected);
                assert!(run_move(&mut world, &owner, &direction).damaged.is_empty());
                for text in ["one", "two"] {
                    assert_eq!((copies(&world, from, text), copies(&world, to, text)), (0, 1));
                }
                drop(owner);
                world.sim.crash(step.call);
                assert_eq!(picture(&world.open()), expected);
            },
        );
        assert!(calls > 30, "{calls}");
    }
}

#[test]
fn a_fault_at_any_step_of_a_purge_in_alternative_storage_loses_no_mail() {
    for kind in [StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut world = purgeable(kind);
        let owner = world.open();
        assert!(move_out(&mut world, &owner).files >= 3);
        purge_at_every_step(&SavedWorld::of(world));
    }
}

#[test]
fn a_file_with_newer_mail_stays_and_new_mail_is_not_appended_to_a_moved_file() {
    let (mut world, mut owner) = with_mail(StoreKind::Mdbox, Volume::Private);
    let before = out(&world);
    world.later(100);
    add(&mut world, &mut owner, "INBOX", "newer");
    assert_eq!(run_move(&mut world, &owner, &before), AltMoveProgress::default());
    assert_eq!(move_out(&mut world, &owner).files, 1);
    add(&mut world, &mut owner, "INBOX", "newest");
    assert_eq!((copies(&world, ALTERNATIVE, "newer"), copies(&world, HOME, "newest")), (1, 1));
    assert_eq!(picture(&world.open()).texts("INBOX"), [(2, "one"), (3, "newer"), (4, "newest")]);
}

#[test]
fn a_moved_files_number_is_not_reused_when_the_clock_is_frozen() {
    let (mut world, owner) = with_mail(StoreKind::Sdbox, Volume::Shared);
    move_out(&mut world, &owner);
    let mut owner = world.open();
    for text in ["six", "ten", "end"] {
        add(&mut world, &mut owner, "Sent", text);
    }
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "one")]);
}

#[test]
fn a_fenced_owners_late_move_loses_no_mail_whatever_was_moved_meanwhile() {
    for (is_late_back, meanwhile) in
        [false, true].into_iter().flat_map(|back| (0..4).map(move |moves| (back, moves)))
    {
        let (mut world, fenced) = with_mail(StoreKind::Mdbox, Volume::Shared);
        let (expected, out) = (picture(&fenced), out(&world));
        let ways = if is_late_back { [AltMoveDirection::Back, out] } else { [out, AltMoveDirection::Back] };
        run_move(&mut world, &fenced, &ways[1]);
        // The stale owner has copied the file and pauses just before the call that removes the original.
        let (sim, late) = (world.sim.clone(), plan(&mut world, &fenced, &ways[0]).unwrap());
        let from = if is_late_back { ALTERNATIVE } else { HOME };
        let file = tree(&sim, Path::new(from))
            .into_keys()
            .find(|path| path.to_string_lossy().contains("/m."))
            .unwrap();
        let taken = if is_late_back {
            nfs_compat::sim::Operation::Unlink
        } else {
            nfs_compat::sim::Operation::Rename
        };
        sim.fail_when(nfs_compat::ErrorKind::Failed, move |call| {
            call.operation == taken && call.path.starts_with(from)
        });
        finish(late).unwrap_err();
        sim.clear_faults();
        let planned = plan(&mut world, &fenced, &ways[0]).unwrap();
        let owner = world.open();
        for direction in ways.iter().cycle().take(meanwhile) {
            run_move(&mut world, &owner, direction);
        }
        // That call now completes, followed by a whole move that was planned equally long ago.
        drop(sim.unlink(&file));
        assert_eq!(picture(&world.open()), expected, "{is_late_back} {meanwhile}");
        finish(planned).unwrap();
        assert_eq!(picture(&world.open()), expected, "{is_late_back} {meanwhile}");
    }
}

#[test]
fn a_fenced_owners_purge_keeps_files_that_its_successor_wrote_and_moved() {
    let (mut world, mut fenced) = with_mail(StoreKind::Sdbox, Volume::Shared);
    let mut owner = world.open();
    add(&mut world, &mut owner, "INBOX", "unknown to the other");
    move_out(&mut world, &owner);
    let (expected, names) = (picture(&owner), tree(&world.sim, Path::new("/mail/ada/sdbox/storage")).len());
    world.later(1000);
    fenced.tick(world.now);
    assert_eq!(copies(&world, HOME, "gone"), 0, "it has purged");
    assert_eq!(tree(&world.sim, Path::new("/mail/ada/sdbox/storage")).len(), names - 1);
    assert_eq!(picture(&world.open()), expected);
}

/// One other site, from which damaged messages can be fetched.
struct OnePeer;

impl PeerTopology for OnePeer {
    fn count(&self) -> usize {
        1
    }

    fn has(&self, _: model::SiteId) -> bool {
        true
    }

    fn is_responsive(&self, _: model::SiteId, _: model::AccountId) -> bool {
        false
    }

    fn time_at(&self, _: model::SiteId) -> Option<u64> {
        None
    }
}

#[test]
fn mail_on_an_unmounted_volume_is_unavailable_but_not_lost() {
    let (mut world, owner) = with_mail(StoreKind::Sdbox, Volume::Private);
    move_out(&mut world, &owner);
    unmount(&world);
    let mut owner = world.open();
    let Err(ReadError::Unavailable(why)) = read(&owner, 2) else { panic!("it is read, or gone") };
    assert!(why.contains("/alt/ada/sdbox") && why.contains("mount the volume"), "{why}");
    // The rest of the account keeps working.
    for text in ["short-lived", "new"] {
        add(&mut world, &mut owner, "INBOX", text);
    }
    purge(&mut world, &mut owner, 3);
    assert_eq!((read(&owner, 4), copies(&world, HOME, "short-lived")), (Ok(()), 0));
    let direction = out(&world);
    assert!(plan(&mut world, &owner, &direction).is_err() && tree(&world.sim, Path::new("/alt")).is_empty());
    world.sites = Arc::new(OnePeer);
    let mut owner = world.open();
    world.run(&mut owner, Maintenance::Restore(Restore::RepairBodies(vec![(name("INBOX"), uid(2))])));
    assert!(owner.count_missing_bodies(world.now).is_empty());
    mount(&world);
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "one"), (4, "new")]);
}

#[test]
fn mail_moved_back_needs_no_alternative_volume_and_mail_missing_there_is_gone() {
    let (mut world, owner) = with_mail(StoreKind::Mdbox, Volume::Private);
    move_out(&mut world, &owner);
    run_move(&mut world, &owner, &AltMoveDirection::Back);
    unmount(&world);
    let owner = world.open();
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "one")]);
    mount(&world);
    move_out(&mut world, &owner);
    tree(&world.sim, Path::new(ALTERNATIVE)).keys().for_each(|file| world.fs.unlink(file).unwrap());
    assert_eq!(read(&world.open(), 2), Err(ReadError::Gone));
}

#[test]
fn journal_recovery_waits_for_the_alternative_volume_and_finds_its_mail() {
    let (mut world, owner) = with_mail(StoreKind::Mdbox, Volume::Private);
    move_out(&mut world, &owner);
    world.fs.rename(Path::new("/mail/ada/.roost"), Path::new("/lost")).unwrap();
    world.witness.restore(None);
    unmount(&world);
    let Err(refused) = world.try_open() else { panic!("the account begins without its old mail") };
    assert!(refused.to_string().contains("mount the volume"), "{refused}");
    mount(&world);
    assert_eq!(picture(&world.open()).texts("Sent")[0].1, "two");
}

#[test]
fn a_host_with_cached_negative_lookups_finds_moved_files() {
    let (mut world, owner) = with_mail(StoreKind::Mdbox, Volume::Shared);
    let before = tree(&world.sim, Path::new("/"));
    move_out(&mut world, &owner);
    let host = SimClient::new(world.sim.clone());
    for new in tree(&world.sim, Path::new("/")).keys().filter(|path| !before.contains_key(*path)) {
        host.inject_stale(new, StaleFileView::Missing, Duration::from_secs(60), false);
    }
    world.fs = Arc::new(host);
    assert_eq!(picture(&world.open()).texts("INBOX"), [(2, "one")]);
}

#[test]
fn a_file_of_which_this_host_sees_only_a_part_is_not_moved() {
    let (mut world, _) = with_mail(StoreKind::Mdbox, Volume::Shared);
    let (file, octets) = tree(&world.sim, Path::new("/mail/ada/mdbox/storage")).pop_first().unwrap();
    let host = SimClient::new(world.sim.clone());
    host.inject_stale(&file, StaleFileView::Shorter(octets.len() as u64 / 2), Duration::from_secs(60), true);
    world.fs = Arc::new(host);
    let owner = world.open();
    assert_eq!(
        move_out(&mut world, &owner),
        AltMoveProgress { damaged: vec![file], ..AltMoveProgress::default() }
    );
    let there: Vec<_> = tree(&world.sim, Path::new("/alt")).into_keys().collect();
    assert_eq!(there, [Path::new("/alt/ada/mdbox/mark")]);
    assert_eq!(copies(&world, HOME, "two"), 1);
}

#[test]
fn a_second_location_is_refused_and_an_earlier_stores_files_are_left_alone() {
    let (mut world, owner) = with_mail(StoreKind::Mdbox, Volume::Private);
    move_out(&mut world, &owner);
    let elsewhere = AltMoveDirection::Out { home: "/other/ada".into(), before_unix_s: i64::MAX };
    let refused = plan(&mut world, &owner, &elsewhere).err().unwrap().to_string();
    assert!(refused.contains("old mail goes to /alt/ada/mdbox"), "{refused}");
    world.fs.rename(Path::new(HOME), Path::new("/removed")).unwrap();
    world.witness.restore(None);
    let mut owner = world.open();
    add(&mut world, &mut owner, "INBOX", "of a namesake");
    let earlier = tree(&world.sim, Path::new("/alt/ada/mdbox"));
    assert_eq!(move_out(&mut world, &owner).files, 1);
    add(&mut world, &mut owner, "INBOX", "later");
    assert_eq!(move_out(&mut world, &owner).files, 1);
    purge(&mut world, &mut owner, 2);
    assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "of a namesake")]);
    assert_eq!(tree(&world.sim, Path::new("/alt/ada/mdbox")), earlier);
}

#[test]
fn a_volume_is_distinguished_from_its_mount_point_and_from_another_sites_volume() {
    let world = World::new(Volume::Private);
    let recognised = |site| {
        let recognised = recognise_volume(&*world.fs, Path::new("/mail"), Path::new("/alt"), site);
        recognised.map_err(|error| error.to_string())
    };
    assert!(recognised("a").unwrap_err().contains("no such directory"));
    world.fs.create_dir(Path::new("/alt")).unwrap();
    recognised("a").unwrap();
    assert!(recognised("b").unwrap_err().contains("belongs to site a"));
    unmount(&world);
    assert!(recognised("a").unwrap_err().contains("mount the volume"));
    mount(&world);
    recognised("a").unwrap();
}

#[test]
fn nothing_moves_to_another_accounts_directory_even_if_it_is_empty() {
    let (mut world, owner) = with_mail(StoreKind::Mdbox, Volume::Private);
    move_out(&mut world, &owner);
    run_move(&mut world, &owner, &AltMoveDirection::Back);
    drop(owner);
    // The user is renamed, and a new user gets the old name.
    world.fs.rename(Path::new(HOME), Path::new("/mail/renamed")).unwrap();
    world.witness = Arc::default();
    let mut owner = world.open();
    add(&mut world, &mut owner, "INBOX", "of the new one");
    move_out(&mut world, &owner);
    assert_eq!(copies(&world, "/alt/ada/mdbox", "of the new one"), 0);
    assert_eq!(copies(&world, "/alt/ada/mdbox.2", "of the new one"), 1);
}
