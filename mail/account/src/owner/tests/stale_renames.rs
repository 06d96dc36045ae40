//! Renames by a stale owner on a shared volume are undone and are never mistaken for user changes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::Fs;
use nfs_compat::sim::{NfsClient, NfsOptions, NfsVersion};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Maintenance, Scan};
use crate::owner::Owner;

const ROOT: &str = "/mail/ada/Maildir";

/// Returns a stale owner and its successor. Both know one message in INBOX, and the mailboxes Box and Other.
fn two_owners() -> (World, Owner, Owner) {
    let mut world = World::new(Volume::Shared);
    let mut late = world.open();
    for mailbox in ["Box", "Other"] {
        world.run(&mut late, Change::Create { name: name(mailbox), special_use: None });
    }
    let request = world.append("INBOX", &["one"]);
    world.run(&mut late, request);
    world.run(&mut late, Maintenance::Flush);
    let successor = world.open();
    (world, late, successor)
}

/// The only message file in this directory.
fn file_in(world: &World, directory: &str) -> PathBuf {
    let directory = Path::new(ROOT).join(directory);
    let entries = world.sim.read_dir(&directory).unwrap();
    assert_eq!(entries.len(), 1, "one file in {}", directory.display());
    directory.join(&entries[0].name)
}

fn moved(world: &mut World, owner: &mut Owner, from: &str, to: &str) {
    let from = id_of(owner, from);
    world.run(owner, Change::Move { from: from.into(), uids: uids(&[1]), to: name(to) });
}

fn rescan(world: &mut World, owner: &mut Owner, mailbox: Option<&str>) {
    let mailbox = mailbox.map(|mailbox| id_of(owner, mailbox));
    world.later(5);
    world.sim.set_now(std::time::UNIX_EPOCH + std::time::Duration::from_micros(world.now.unix_us));
    world.run(owner, Scan::Messages { mailbox });
    owner.tick(world.now);
}

fn set_flags(world: &mut World, owner: &mut Owner, edit: FlagEdit, flags: &[&str]) {
    let mailbox = id_of(owner, "INBOX");
    let flags = flags.iter().map(|flag| model::Flag::parse(flag).unwrap()).collect();
    let edit = EditFlags { mailbox: mailbox.into(), uids: uids(&[1]), edit, flags, unchanged_since: None };
    world.run(owner, Change::EditFlags(edit));
}

#[test]
fn a_misplaced_file_is_moved_back_whichever_mailbox_is_scanned_first() {
    for first in ["INBOX", "Box", "Other"] {
        let (mut world, _late, mut owner) = two_owners();
        moved(&mut world, &mut owner, "INBOX", "Box");
        let before = picture(&owner);
        let at = file_in(&world, ".Box/new");
        let misplaced = Path::new(ROOT).join(".Other/cur").join(at.file_name().unwrap());
        world.sim.rename(&at, &misplaced).unwrap();
        assert_eq!(picture(&owner), before, "it can be read where it is");
        rescan(&mut world, &mut owner, Some(first));
        rescan(&mut world, &mut owner, None);
        assert_eq!(picture(&owner), before, "{first} first");
        file_in(&world, ".Box/new");
    }
}

#[test]
fn an_expunged_file_is_removed_again_however_late_it_reappears() {
    let (mut world, _late, mut owner) = two_owners();
    let mailbox = id_of(&owner, "INBOX");
    let at = file_in(&world, "new");
    world.run(&mut owner, Change::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&[1])) });
    rescan(&mut world, &mut owner, None);
    world.run(&mut owner, Maintenance::Flush);
    let mut owner = world.open();
    rescan(&mut world, &mut owner, None);
    let slot = Path::new("/mail/ada/.roost/hold");
    let slot = slot.join(&world.sim.read_dir(slot).unwrap()[0].name);
    world.later(5);
    world.sim.set_now(std::time::UNIX_EPOCH + std::time::Duration::from_micros(world.now.unix_us));
    world.sim.rename(&slot.join(at.file_name().unwrap()), &at).unwrap();
    rescan(&mut world, &mut owner, None);
    assert!(picture(&owner).texts("INBOX").is_empty());
    assert!(world.sim.read_dir(at.parent().unwrap()).unwrap().is_empty(), "it is in the hold again");
}

#[test]
fn flags_from_a_stale_epoch_are_overwritten_even_two_owners_later() {
    let (mut world, mut late, mut owner) = two_owners();
    for owner in [&mut late, &mut owner] {
        owner.tick(world.now);
    }
    set_flags(&mut world, &mut owner, FlagEdit::Add, &["\\Seen"]);
    world.later(5);
    world.run(&mut owner, Maintenance::Flush);
    for _ in 0..2 {
        owner = world.open();
        set_flags(&mut world, &mut owner, FlagEdit::Add, &["\\Flagged"]);
        set_flags(&mut world, &mut owner, FlagEdit::Remove, &["\\Flagged"]);
        world.later(5);
        world.run(&mut owner, Maintenance::Flush);
    }
    let now = file_in(&world, "cur");
    let stale = now.to_string_lossy().replace(":2,S", ":2,");
    world.sim.rename(&now, Path::new(&stale)).unwrap();
    rescan(&mut world, &mut owner, None);
    assert_eq!(picture(&owner).flags("INBOX", 1), ["\\Seen"]);
    world.later(5);
    owner.tick(world.now);
    assert!(file_in(&world, "cur").to_string_lossy().ends_with(":2,S"));
}

#[test]
fn two_owners_never_give_one_letter_to_two_keywords() {
    let (mut world, mut late, mut owner) = two_owners();
    // The stale owner has not written its keyword back when the successor starts.
    drop(owner);
    set_granted_flags(&mut world, &mut late);
    owner = world.open();
    set_flags(&mut world, &mut owner, FlagEdit::Remove, &["late"]);
    set_flags(&mut world, &mut owner, FlagEdit::Add, &["soon"]);
    world.run(&mut owner, Maintenance::Flush);
    world.later(5);
    late.tick(world.now);
    let mut owner = world.open();
    rescan(&mut world, &mut owner, None);
    assert_eq!(picture(&owner).flags("INBOX", 1), ["soon"]);
}

/// Makes the stale owner commit a keyword. It is fenced before it writes the keyword into the file name.
fn set_granted_flags(world: &mut World, late: &mut Owner) {
    world.witness.grant(model::Epoch::new(1, 1));
    set_flags(world, late, FlagEdit::Add, &["late"]);
}

#[test]
fn a_rescan_restores_mailboxes_that_a_stale_owner_renamed_or_removed() {
    let (mut world, _late, mut owner) = two_owners();
    moved(&mut world, &mut owner, "INBOX", "Box");
    let before = picture(&owner);
    let path = |directory: &str| Path::new(ROOT).join(directory);
    world.sim.rename(&path(".Box"), &path(".Before")).unwrap();
    world.sim.rename(&path(".Other"), &path(".Box")).unwrap();
    rescan(&mut world, &mut owner, None);
    rescan(&mut world, &mut owner, None);
    assert_eq!(picture(&owner), before, "renamed");
    let slot = Path::new("/mail/ada/.roost/hold/000000000001");
    world.sim.create_dir(slot.parent().unwrap()).unwrap_or_default();
    world.sim.create_dir(slot).unwrap();
    world.sim.rename(&path(".Box"), &slot.join(format!("mailbox-{}", id_of(&owner, "Box")))).unwrap();
    // The sweep of the hold directory finds that this mailbox does not belong there.
    world.later(3600);
    owner.tick(world.now);
    rescan(&mut world, &mut owner, None);
    rescan(&mut world, &mut owner, None);
    assert_eq!(picture(&owner), before, "taken away");
    file_in(&world, ".Box/new");
}

#[test]
fn a_stale_owner_does_not_touch_a_mailbox_created_by_its_successor() {
    let (mut world, mut late, mut owner) = two_owners();
    world.run(&mut owner, Change::Create { name: name("Later"), special_use: None });
    late.image.writeback.reconcile_all = true;
    late.tick(world.now);
    assert!(world.sim.exists(&Path::new(ROOT).join(".Later/cur")).unwrap());
    let format = Arc::clone(&owner.setup.format);
    assert!(format.list(id_of(&owner, "Later")).unwrap().is_empty());
}

#[test]
fn a_missing_file_is_expunged_only_after_cached_listings_expire() {
    let (mut world, _late, mut owner) = two_owners();
    let before = picture(&owner);
    let at = file_in(&world, "new");
    let hidden = Path::new("/mail/ada").join(at.file_name().unwrap());
    world.sim.rename(&at, &hidden).unwrap();
    rescan(&mut world, &mut owner, None);
    world.later(50);
    rescan(&mut world, &mut owner, None);
    assert_eq!(owner.snapshot().messages, 1, "it may be there");
    world.sim.rename(&hidden, &at).unwrap();
    rescan(&mut world, &mut owner, None);
    assert_eq!(picture(&owner), before);
    world.later(70);
    world.sim.rename(&at, &hidden).unwrap();
    rescan(&mut world, &mut owner, None);
    assert_eq!(owner.snapshot().messages, 1, "it was seen meanwhile");
    world.later(70);
    rescan(&mut world, &mut owner, None);
    assert_eq!(owner.snapshot().messages, 0);
}

/// The successor deletes Box, creates it again and moves the message there. The stale owner then sets that
/// directory aside, to make room for the Box that it knows. Returns the successor and its picture before that.
fn with_displaced_mailbox() -> (World, Owner, Picture) {
    let (mut world, mut late, mut owner) = two_owners();
    world.run(&mut owner, Change::Delete { name: name("Box") });
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    moved(&mut world, &mut owner, "INBOX", "Box");
    world.run(&mut owner, Maintenance::Flush);
    let before = picture(&owner);

    late.image.writeback.reconcile_all = true;
    late.apply_writeback(world.now);
    file_in(&world, &format!("..roost-moving-{}/new", id_of(&owner, "Box")));
    (world, owner, before)
}

#[test]
fn the_next_owner_reads_a_displaced_mailbox_through_an_nfs_cache() {
    for version in [NfsVersion::V3, NfsVersion::V4] {
        let (mut world, _owner, before) = with_displaced_mailbox();
        world.fs = Arc::new(NfsClient::mount(&world.sim, NfsOptions::default_of(version)));
        assert_eq!(picture(&world.open()), before);
    }
}

#[test]
fn a_displaced_mailbox_stays_readable() {
    let (_world, owner, before) = with_displaced_mailbox();
    assert_eq!(picture(&owner), before);
}

#[test]
fn scans_of_a_displaced_mailbox_expunge_nothing_and_move_it_back() {
    let (mut world, mut owner, before) = with_displaced_mailbox();
    for _ in 0..4 {
        rescan(&mut world, &mut owner, Some("Box"));
        world.later(70);
    }
    assert_eq!(picture(&owner), before);
    file_in(&world, ".Box/new");
}
