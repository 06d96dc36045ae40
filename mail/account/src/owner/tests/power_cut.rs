//! A power cut can undo unsynced renames. The result must not be mistaken for a user's change.

use std::path::{Path, PathBuf};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Maintenance, Scan};
use crate::owner::Owner;

const ROOT: &str = "/mail/ada/Maildir";
/// Crash seeds. Each keeps a different subset of the unsynced changes.
const CUTS: std::ops::Range<u64> = 0..24;

/// Returns an account with one message, fully synced.
fn with_message(volume: Volume) -> (World, Owner) {
    let mut world = World::new(volume);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    world.run(&mut owner, Change::Create { name: name("Other"), special_use: None });
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    world.run(&mut owner, Maintenance::Flush);
    (world, owner)
}

fn rescan(world: &mut World, owner: &mut Owner, mailbox: Option<&str>) {
    let mailbox = mailbox.map(|mailbox| id_of(owner, mailbox));
    world.later(5);
    world.run(owner, Scan::Messages { mailbox });
}

fn move_all(world: &mut World, owner: &mut Owner, from: &str, to: &str) {
    let from = id_of(owner, from);
    world.run(owner, Change::Move { from: from.into(), uids: uids(&[1]), to: name(to) });
}

fn expunge(world: &mut World, owner: &mut Owner, mailbox: &str) {
    let mailbox = id_of(owner, mailbox);
    world.run(owner, Change::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&[1])) });
}

/// Commits one more record, then writes a checkpoint.
fn write_checkpoint(world: &mut World, owner: &mut Owner, subscribe: bool) {
    world.run(owner, Change::Subscribe { name: name("Box"), on: subscribe });
    world.run(owner, Maintenance::Flush);
}

fn run_ticks(world: &mut World, owner: &mut Owner) {
    for _ in 0..8 {
        world.later(2);
        owner.tick(world.now);
    }
}

#[test]
fn a_predecessors_expunge_survives_a_power_cut_after_a_checkpoint() {
    for (volume, cut) in [Volume::Private, Volume::Shared].into_iter().flat_map(|v| CUTS.map(move |c| (v, c)))
    {
        let (mut world, mut owner) = with_message(volume);
        expunge(&mut world, &mut owner, "INBOX");
        drop(owner);
        let mut owner = world.open();
        rescan(&mut world, &mut owner, None);
        write_checkpoint(&mut world, &mut owner, true);
        drop(owner);
        world.sim.crash(cut);
        let mut owner = world.open();
        rescan(&mut world, &mut owner, None);
        assert!(picture(&owner).texts("INBOX").is_empty(), "{volume:?}, cut {cut}");
    }
}

#[test]
fn an_undone_removal_is_recognised_even_if_a_checkpoint_precedes_the_rescan() {
    for (moved, cut) in [false, true].into_iter().flat_map(|moved| CUTS.map(move |cut| (moved, cut))) {
        let (mut world, mut owner) = with_message(Volume::Private);
        if moved {
            move_all(&mut world, &mut owner, "INBOX", "Box");
        }
        expunge(&mut world, &mut owner, if moved { "Box" } else { "INBOX" });
        drop(owner);
        world.sim.crash(cut);
        let mut owner = world.open();
        rescan(&mut world, &mut owner, Some("Box"));
        write_checkpoint(&mut world, &mut owner, true);
        drop(owner);
        let mut owner = world.open();
        rescan(&mut world, &mut owner, Some("INBOX"));
        rescan(&mut world, &mut owner, None);
        let seen = picture(&owner);
        let is_empty = seen.texts("INBOX").is_empty() && seen.texts("Box").is_empty();
        assert!(is_empty, "moved: {moved}, cut {cut}");
    }
}

#[test]
fn old_flags_restored_by_a_power_cut_are_never_a_user_change() {
    for (volume, cut) in [Volume::Private, Volume::Shared].into_iter().flat_map(|v| CUTS.map(move |c| (v, c)))
    {
        let (mut world, mut owner) = with_message(volume);
        let edit = EditFlags {
            mailbox: id_of(&owner, "INBOX").into(),
            uids: uids(&[1]),
            edit: FlagEdit::Add,
            flags: vec![model::Flag::parse("\\Seen").unwrap()],
            unchanged_since: None,
        };
        world.run(&mut owner, Change::EditFlags(edit));
        world.later(1000);
        world.run(&mut owner, Maintenance::Flush);
        drop(owner);
        let mut owner = world.open();
        write_checkpoint(&mut world, &mut owner, true);
        drop(owner);
        world.sim.crash(cut);
        let mut owner = world.open();
        rescan(&mut world, &mut owner, None);
        assert_eq!(picture(&owner).flags("INBOX", 1), ["\\Seen"], "{volume:?}, cut {cut}");
    }
}

#[test]
fn a_message_left_in_the_hold_by_a_power_cut_is_moved_back() {
    for held in ["", "mailbox-00112233445566778899aabbccddeeff/cur"] {
        let (mut world, owner) = with_message(Volume::Private);
        drop(owner);
        let new = Path::new(ROOT).join("new");
        let file = world.fs.read_dir(&new).unwrap().remove(0).name;
        let hold = PathBuf::from("/mail/ada/.roost/hold/000029453760").join(held);
        world.fs.create_dir_all(&hold).unwrap();
        world.fs.rename(&new.join(&file), &hold.join(&file)).unwrap();
        let mut owner = world.open();
        rescan(&mut world, &mut owner, None);
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one")]);
        run_ticks(&mut world, &mut owner);
        assert_eq!(world.fs.read_dir(&new).unwrap().len(), 1);
    }
}

#[test]
fn an_external_delivery_moved_twice_is_found_after_a_power_cut() {
    for cut in CUTS {
        let (mut world, mut owner) = with_message(Volume::Private);
        expunge(&mut world, &mut owner, "INBOX");
        let foreign = Path::new(ROOT).join(".Box/cur/1600000001.M1P1.h:2,");
        let file = world.fs.create(&foreign).unwrap();
        file.write_at(wire("theirs").as_bytes(), 0).unwrap();
        file.sync().unwrap();
        world.fs.sync_dir(&Path::new(ROOT).join(".Box/cur")).unwrap();
        rescan(&mut world, &mut owner, None);
        world.run(&mut owner, Maintenance::Flush);
        move_all(&mut world, &mut owner, "Box", "Other");
        let from = id_of(&owner, "Other");
        world.run(&mut owner, Change::Create { name: name("Last"), special_use: None });
        world.run(&mut owner, Change::Move { from: from.into(), uids: uids(&[1]), to: name("Last") });
        drop(owner);
        world.sim.crash(cut);
        let mut owner = world.open();
        run_ticks(&mut world, &mut owner);
        rescan(&mut world, &mut owner, None);
        assert_eq!(picture(&owner).texts("Last"), [(1, "theirs")], "cut {cut}");
        assert!(picture(&owner).texts("Box").is_empty() && picture(&owner).texts("Other").is_empty());
    }
}
