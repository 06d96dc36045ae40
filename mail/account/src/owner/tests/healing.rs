//! Healing of unreadable messages, and how verification reports missing files.

use std::path::{Path, PathBuf};

use store::heal::DamageKind;

use super::external::{put, rescan};
use super::sites::{Pair, SimSite};
use super::world::*;
use crate::api::admin::Restore;
use crate::api::fencing::Volume;
use crate::api::{Change, Maintenance};
use crate::owner::Owner;
use crate::owner::admin::verify::Problem;
use crate::owner::admin::verify_progress::VerifyProgress;
use crate::reader::ReadError;

const KINDS: [StoreKind; 3] = [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox];
const NEW: &str = "/mail/ada/Maildir/new";

fn with_three(volume: Volume, kind: StoreKind) -> (World, Owner) {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two", "six"]);
    world.run(&mut owner, request);
    (world, owner)
}

/// Returns the path and contents of the file that holds the message, and the offset of the message's text.
fn file_of(world: &World, text: &str) -> (PathBuf, Vec<u8>, usize) {
    let directory = Path::new(match world.kind {
        StoreKind::Maildir => NEW,
        StoreKind::Mdbox => "/mail/ada/mdbox/storage",
        StoreKind::Sdbox => "/mail/ada/sdbox/storage",
    });
    let wanted = format!("This is {text}");
    let found = world.fs.read_dir(directory).unwrap().into_iter().find_map(|entry| {
        let path = directory.join(entry.name);
        let octets = world.fs.read(&path, 1 << 20).unwrap();
        let at = octets.windows(wanted.len()).position(|some| some == wanted.as_bytes())?;
        Some((path, octets, at))
    });
    found.unwrap()
}

fn replace_file(world: &World, path: &Path, octets: &[u8]) {
    world.fs.unlink(path).unwrap();
    let file = world.fs.create(path).unwrap();
    file.write_at(octets, 0).unwrap();
    file.sync().unwrap();
}

fn open(owner: &Owner, number: u32) -> Result<(), ReadError> {
    let snapshot = owner.snapshot();
    let view = snapshot.by_name(&name("INBOX")).unwrap().view.as_ref().unwrap();
    owner.reader().open(view.id, &view.by_uid(uid(number)).unwrap()).map(drop)
}

fn healed(owner: &mut Owner) -> Vec<DamageKind> {
    owner.take_healed().iter().map(|healed| healed.kind).collect()
}

#[test]
fn a_truncated_message_is_fetched_from_the_peer_after_a_failed_read() {
    for kind in KINDS {
        let mut pair = Pair::new(Volume::Private);
        pair.a.world.kind = kind;
        let sent = pair.a.world.deliver("one", 1);
        pair.a.run(sent);
        let before = pair.agree();
        let (path, octets, at) = file_of(&pair.a.world, "one");
        replace_file(&pair.a.world, &path, &octets[..at]);
        // The owner still has the old file open.
        pair.a.owner = None;
        assert_eq!(open(pair.a.owner(), 1), Err(ReadError::Gone), "{kind:?}");
        let SimSite { world, owner, .. } = &mut pair.a;
        let owner = owner.as_mut().unwrap();
        owner.tick(world.now);
        assert_eq!(healed(owner), [DamageKind::BodyDamaged], "{kind:?}");
        assert_eq!(pair.agree(), before, "{kind:?}");
    }
}

#[test]
fn without_a_peer_damage_is_reported_once_and_clears_when_the_file_is_restored() {
    for kind in KINDS {
        let (mut world, mut owner) = with_three(Volume::Private, kind);
        let (path, octets, at) = file_of(&world, "six");
        replace_file(&world, &path, &octets[..at]);
        for told in [&[DamageKind::BodyDamaged][..], &[]] {
            assert_eq!(open(&owner, 3), Err(ReadError::Gone), "{kind:?}");
            assert_eq!(owner.wants_tick(), Some(0));
            owner.tick(world.now);
            assert_eq!(healed(&mut owner), told, "{kind:?}");
        }
        let found = verified(&mut owner, world.now).problems;
        assert!(matches!(found[..], [Problem::Missing { uid: 3, .. }]), "{kind:?}: {found:?}");
        rescan(&mut world, &mut owner);
        world.fs.open_write(&path).unwrap().write_at(&octets, 0).unwrap();
        assert_eq!(verified(&mut owner, world.now).problems, [], "{kind:?}");
    }
}

#[test]
fn closing_repairs_a_lost_journal_unless_messages_are_lost_too() {
    for volume in [Volume::Private, Volume::Shared] {
        for is_set_back in [false, true] {
            let (mut world, mut owner) = with_three(volume, StoreKind::Maildir);
            // Flush first, so that closing has no other reason to write a checkpoint.
            world.run(&mut owner, Maintenance::Flush);
            let journal = owner.setup.home.journal();
            world.fs.unlink(&journal.join(owner.log.mark().unwrap().name().to_string())).unwrap();
            if is_set_back {
                world.fs.unlink(&file_of(&world, "six").0).unwrap();
            }
            owner.close(world.now);
            assert_eq!(healed(&mut owner), if is_set_back { &[][..] } else { &[DamageKind::JournalCorrupt] });
            drop(owner);
            if !is_set_back {
                let mut owner = world.open();
                assert_eq!((owner.snapshot().messages, healed(&mut owner)), (3, Vec::new()));
            }
        }
    }
}

#[test]
fn damage_to_messages_in_a_legacy_store_is_detected() {
    let old = |number: u32| PathBuf::from(format!("/mail/ada/mail/cur/160000000{number}.M1P1.h:2,S"));
    let mut world = World::new(Volume::Private);
    (1..=2).for_each(|number| put(&world, old(number).to_str().unwrap(), &wire("old")));
    let mut owner = world.open();
    replace_file(&world, &old(1), b"Subject: o");
    world.fs.unlink(&old(2)).unwrap();
    assert_eq!([1, 2].map(|number| open(&owner, number)), [Err(ReadError::Gone), Err(ReadError::Gone)]);
    owner.tick(world.now);
    let told: Vec<_> =
        owner.take_healed().into_iter().map(|told| (told.kind, PathBuf::from(told.file))).collect();
    assert_eq!(told, [(DamageKind::BodyGone, old(2)), (DamageKind::BodyDamaged, old(1))]);
    assert_eq!(owner.snapshot().messages, 2);
}

#[test]
fn on_a_shared_volume_a_body_is_reported_missing_only_after_caches_expire() {
    for (comes_back, told) in [(true, &[][..]), (false, &[DamageKind::BodyGone])] {
        let (mut world, mut owner) = with_three(Volume::Shared, StoreKind::Sdbox);
        let (path, ..) = file_of(&world, "two");
        world.fs.rename(&path, Path::new("/mail/aside")).unwrap();
        assert_eq!(open(&owner, 2), Err(ReadError::Gone));
        for seconds in [0, 64] {
            world.later(seconds);
            owner.tick(world.now);
            assert_eq!(healed(&mut owner), []);
        }
        if comes_back {
            world.fs.rename(Path::new("/mail/aside"), &path).unwrap();
        }
        world.later(1);
        owner.tick(world.now);
        assert_eq!(healed(&mut owner), told);
    }
}

#[test]
fn a_file_shortened_by_line_ending_conversion_is_served() {
    let mut world = World::new(Volume::Private);
    let path = format!("{NEW}/1600000001.M1P1.h");
    let mut owner = world.open();
    put(&world, &path, &wire("one").replace('\n', "\r\n"));
    rescan(&mut world, &mut owner);
    replace_file(&world, Path::new(&path), wire("one").as_bytes());
    assert_eq!(open(&owner, 1), Ok(()));
}

#[test]
fn repair_finds_messages_after_garbage_without_confusing_those_of_equal_size() {
    let (mut world, mut owner) = with_three(Volume::Private, StoreKind::Mdbox);
    let (path, mut octets, at) = file_of(&world, "one");
    let next = at + octets[at..].windows(3).position(|some| some == b"\x01\x02N").unwrap();
    octets.splice(next..next, *b"garbage");
    replace_file(&world, &path, &octets);
    assert_eq!(verified(&mut owner, world.now).problems.len(), 2);
    let damaged = [2, 3].map(|number| (name("INBOX"), uid(number)));
    world.run(&mut owner, Maintenance::Restore(Restore::RepairBodies(damaged.into())));
    assert_eq!(healed(&mut owner), [DamageKind::BodyFound]);
    drop(owner);
    assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "one"), (2, "two"), (3, "six")]);
}

#[test]
fn verification_reports_a_removed_file_but_not_a_moved_one() {
    let (mut world, mut owner) = with_three(Volume::Private, StoreKind::Maildir);
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    rescan(&mut world, &mut owner);
    world.fs.unlink(&file_of(&world, "two").0).unwrap();
    let moved = Path::new("/mail/ada/Maildir/.Box/new/1600000001.M1P1.h");
    world.fs.rename(&file_of(&world, "six").0, moved).unwrap();
    let found = verified(&mut owner, world.now).problems;
    assert!(matches!(found[..], [Problem::Removed { uid: 2, .. }]), "{found:?}");
    assert_eq!(healed(&mut owner), [DamageKind::FileRemoved]);
}

#[test]
fn an_unlistable_mailbox_is_reported_and_not_healed() {
    let (world, mut owner) = with_three(Volume::Shared, StoreKind::Maildir);
    world.fs.rename(Path::new("/mail/ada/Maildir/cur"), Path::new("/mail/aside")).unwrap();
    put(&world, "/mail/ada/Maildir/cur", "no directory");
    let found = verified(&mut owner, world.now).problems;
    assert!(
        found
            .iter()
            .any(|problem| matches!(problem, Problem::Unlisted { what } if what.starts_with("INBOX")))
    );
    assert!(!found.iter().any(|problem| matches!(problem, Problem::Healed { .. })), "{found:?}");
}

#[test]
fn verification_reports_a_missing_checkpoint() {
    let (mut world, mut owner) = with_three(Volume::Private, StoreKind::Mdbox);
    world.run(&mut owner, Maintenance::Flush);
    let request = world.append("INBOX", &["ten"]);
    world.run(&mut owner, request);
    let checkpoints = Path::new("/mail/ada/.roost/c");
    for entry in world.fs.read_dir(checkpoints).unwrap() {
        world.fs.unlink(&checkpoints.join(entry.name)).unwrap();
    }
    let found = verified(&mut owner, world.now).problems;
    assert!(
        matches!(&found[..], [Problem::Journal { what }] if what.contains("checkpoint is missing")),
        "{found:?}"
    );
}

#[test]
fn a_resumed_verification_skips_verified_messages_and_finds_every_problem() {
    let (world, mut owner) = with_three(Volume::Private, StoreKind::Mdbox);
    let (path, _, at) = file_of(&world, "two");
    world.fs.open_write(&path).unwrap().write_at(b"Garbage", at as u64).unwrap();
    let mut first = owner.verify(world.now);
    while first.read(1) {}
    let mut second = owner.verify(world.now);
    second.resume_from(VerifyProgress::parse(first.progress().to_string().as_bytes()).unwrap());
    while second.read(1) {}
    let verified = second.finish(&owner.snapshot());
    assert_eq!((verified.read_before, verified.messages), (1, 2));
    assert!(matches!(verified.problems[..], [Problem::Changed { uid: 2, .. }]), "{verified:?}");
}
