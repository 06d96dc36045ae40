//! Messages that cannot be read, and what verification says of files that are gone.

use std::path::{Path, PathBuf};

use store::heal::DamageKind;

use super::external::{look, put};
use super::sites::{Pair, Place};
use super::world::*;
use crate::api::Request;
use crate::api::admin::Restore;
use crate::api::fencing::Volume;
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
    world.done(&mut owner, request);
    (world, owner)
}

/// The file that has this message, all that is in it, and where in that the message's text begins.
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
fn a_message_that_is_cut_off_comes_from_the_other_site_once_somebody_wanted_to_read_it() {
    for kind in KINDS {
        let mut pair = Pair::new(Volume::Private);
        pair.a.world.kind = kind;
        let sent = pair.a.world.deliver("one", 1);
        pair.a.done(sent);
        let before = pair.agree();
        let (path, octets, at) = file_of(&pair.a.world, "one");
        replace_file(&pair.a.world, &path, &octets[..at]);
        // It has the old file open.
        pair.a.owner = None;
        assert_eq!(open(pair.a.owner(), 1), Err(ReadError::Gone), "{kind:?}");
        let Place { world, owner, .. } = &mut pair.a;
        let owner = owner.as_mut().unwrap();
        owner.tick(world.now);
        assert_eq!(healed(owner), [DamageKind::BodyDamaged], "{kind:?}");
        assert_eq!(pair.agree(), before, "{kind:?}");
    }
}

#[test]
fn without_another_site_it_is_told_once_and_is_whole_again_when_its_file_is() {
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
        look(&mut world, &mut owner);
        world.fs.open_write(&path).unwrap().write_at(&octets, 0).unwrap();
        assert_eq!(verified(&mut owner, world.now).problems, [], "{kind:?}");
    }
}

#[test]
fn an_owner_that_goes_mends_its_journal_unless_messages_are_gone_with_it() {
    for volume in [Volume::Private, Volume::Shared] {
        for is_set_back in [false, true] {
            let (mut world, mut owner) = with_three(volume, StoreKind::Maildir);
            // Nothing is left for which it would write a checkpoint.
            world.done(&mut owner, Request::Settle);
            let journal = owner.setup.home.journal();
            world.fs.unlink(&journal.join(owner.log.mark().unwrap().name().to_string())).unwrap();
            if is_set_back {
                world.fs.unlink(&file_of(&world, "six").0).unwrap();
            }
            owner.close(world.now);
            assert_eq!(healed(&mut owner), if is_set_back { &[][..] } else { &[DamageKind::JournalGarbled] });
            drop(owner);
            if !is_set_back {
                let mut owner = world.open();
                assert_eq!((owner.snapshot().messages, healed(&mut owner)), (3, Vec::new()));
            }
        }
    }
}

#[test]
fn a_message_that_lies_where_a_former_server_put_it_is_missed_too() {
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
fn on_a_shared_volume_nothing_is_lost_before_this_hosts_view_is_sure_to_be_new() {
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
fn a_file_that_is_shorter_for_its_line_ends_is_served() {
    let mut world = World::new(Volume::Private);
    let path = format!("{NEW}/1600000001.M1P1.h");
    let mut owner = world.open();
    put(&world, &path, &wire("one").replace('\n', "\r\n"));
    look(&mut world, &mut owner);
    replace_file(&world, Path::new(&path), wire("one").as_bytes());
    assert_eq!(open(&owner, 1), Ok(()));
}

#[test]
fn a_repair_finds_messages_behind_garbage_and_takes_none_for_another_of_its_size() {
    let (mut world, mut owner) = with_three(Volume::Private, StoreKind::Mdbox);
    let (path, mut octets, at) = file_of(&world, "one");
    let next = at + octets[at..].windows(3).position(|some| some == b"\x01\x02N").unwrap();
    octets.splice(next..next, *b"garbage");
    replace_file(&world, &path, &octets);
    assert_eq!(verified(&mut owner, world.now).problems.len(), 2);
    let damaged = [2, 3].map(|number| (name("INBOX"), uid(number)));
    world.done(&mut owner, Request::Restore(Restore::Fetch(damaged.into())));
    assert_eq!(healed(&mut owner), [DamageKind::BodyFound]);
    drop(owner);
    assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "one"), (2, "two"), (3, "six")]);
}

#[test]
fn verification_names_a_message_whose_file_has_left_and_not_one_that_was_moved() {
    let (mut world, mut owner) = with_three(Volume::Private, StoreKind::Maildir);
    world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
    look(&mut world, &mut owner);
    world.fs.unlink(&file_of(&world, "two").0).unwrap();
    let moved = Path::new("/mail/ada/Maildir/.Box/new/1600000001.M1P1.h");
    world.fs.rename(&file_of(&world, "six").0, moved).unwrap();
    let found = verified(&mut owner, world.now).problems;
    assert!(matches!(found[..], [Problem::Removed { uid: 2, .. }]), "{found:?}");
    assert_eq!(healed(&mut owner), [DamageKind::FileRemoved]);
}

#[test]
fn a_mailbox_that_cannot_be_listed_is_not_put_right() {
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
fn verification_tells_of_a_checkpoint_that_the_next_owner_will_miss() {
    let (mut world, mut owner) = with_three(Volume::Private, StoreKind::Mdbox);
    world.done(&mut owner, Request::Settle);
    let request = world.append("INBOX", &["ten"]);
    world.done(&mut owner, request);
    let checkpoints = Path::new("/mail/ada/.roost/c");
    for entry in world.fs.read_dir(checkpoints).unwrap() {
        world.fs.unlink(&checkpoints.join(entry.name)).unwrap();
    }
    let found = verified(&mut owner, world.now).problems;
    assert!(
        matches!(&found[..], [Problem::Journal { what }] if what.contains("checkpoint is gone")),
        "{found:?}"
    );
}

#[test]
fn whoever_goes_on_with_a_verification_reads_nothing_sound_again_and_finds_every_problem() {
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
