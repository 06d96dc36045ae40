//! External changes: other programs deliver, rename and remove files in the store.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nfs_compat::Fs;
use nfs_compat::sim::{NfsClient, NfsOptions, NfsVersion};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, FlagEdit, Request, Scan};
use crate::owner::Owner;

const ROOT: &str = "/mail/ada/Maildir";

pub(super) fn put(world: &World, path: &str, text: &str) {
    let path = Path::new(ROOT).join(path);
    if let Some(parent) = path.parent() {
        world.fs.create_dir_all(parent).unwrap();
    }
    let file = world.fs.create(&path).unwrap();
    file.write_at(text.as_bytes(), 0).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1_600_000_000)).unwrap();
    file.sync().unwrap();
}

fn files(world: &World, directory: &str) -> Vec<String> {
    let entries = world.fs.read_dir(&Path::new(ROOT).join(directory)).unwrap();
    let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name.into_string().unwrap()).collect();
    names.sort();
    names
}

fn rename(world: &World, directory: &str, from: &str, to: &str) {
    let directory = PathBuf::from(ROOT).join(directory);
    world.fs.rename(&directory.join(from), &directory.join(to)).unwrap();
}

/// Advances both the owner's clock and the filesystem's.
fn advance(world: &mut World) {
    world.later(5);
    world.sim.set_now(SystemTime::UNIX_EPOCH + Duration::from_micros(world.now.unix_us));
}

pub(super) fn rescan(world: &mut World, owner: &mut Owner) {
    advance(world);
    world.run(owner, Scan::Messages { mailbox: None });
    advance(world);
}

fn set_seen(world: &mut World, owner: &mut Owner, number: u32) {
    let edit = EditFlags {
        mailbox: id_of(owner, "INBOX").into(),
        uids: uids(&[number]),
        edit: FlagEdit::Add,
        flags: vec![model::Flag::parse("\\Seen").unwrap()],
        unchanged_since: None,
    };
    world.run(owner, Change::EditFlags(edit));
}

fn with_message(volume: Volume) -> (World, Owner) {
    let mut world = World::new(volume);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    rescan(&mut world, &mut owner);
    (world, owner)
}

#[test]
fn external_deliveries_get_uids_in_file_name_order() {
    let (mut world, mut owner) = with_message(Volume::Private);
    put(&world, "new/1600000002.M5P1.h", &wire("third"));
    put(&world, "cur/1600000001.M9P1.h:2,FS", &wire("second"));
    put(&world, "tmp/1600000000.M1P1.h", &wire("half written"));
    rescan(&mut world, &mut owner);
    let seen = picture(&owner);
    assert_eq!(seen.texts("INBOX"), [(1, "one"), (2, "second"), (3, "third")]);
    assert_eq!(seen.flags("INBOX", 2), ["\\Flagged", "\\Seen"]);
    let snapshot = owner.snapshot();
    let view = snapshot.by_name(&name("INBOX")).unwrap().view.as_ref().unwrap();
    assert_eq!(view.by_uid(uid(2)).unwrap().internal_date, 1_600_000_000);
    rescan(&mut world, &mut owner);
    drop(owner);
    world.sim.crash(1);
    assert_eq!(picture(&world.open()), seen);
}

#[test]
fn an_external_rename_changes_flags() {
    let (mut world, mut owner) = with_message(Volume::Private);
    let file = files(&world, "new").remove(0);
    let base = PathBuf::from(ROOT);
    world.fs.rename(&base.join("new").join(&file), &base.join("cur").join(format!("{file}:2,FS"))).unwrap();
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).flags("INBOX", 1), ["\\Flagged", "\\Seen"]);
    rename(&world, "cur", &format!("{file}:2,FS"), &format!("{file}:2,S"));
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).flags("INBOX", 1), ["\\Seen"]);
}

#[test]
fn a_file_that_others_removed_is_expunged() {
    let (mut world, mut owner) = with_message(Volume::Private);
    let file = files(&world, "new").remove(0);
    world.fs.unlink(&Path::new(ROOT).join("new").join(file)).unwrap();
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).texts("INBOX"), []);
}

#[test]
fn one_scan_is_enough_to_expunge_a_file_that_others_removed() {
    for (volume, is_closed) in [(Volume::Shared, true), (Volume::Shared, false), (Volume::Private, false)] {
        let (mut world, mut owner) = with_message(volume);
        if is_closed {
            owner.close(world.now);
        }
        drop(owner);
        let file = files(&world, "new").remove(0);
        world.fs.unlink(&Path::new(ROOT).join("new").join(file)).unwrap();
        advance(&mut world);

        let mut owner = world.open();
        rescan(&mut world, &mut owner);
        for _ in 0..30 {
            advance(&mut world);
            if owner.wants_tick().is_some_and(|due| due <= world.now.unix_us) {
                owner.tick(world.now);
            }
        }
        assert_eq!(picture(&owner).texts("INBOX"), [], "{volume:?}, closed: {is_closed}");
    }
}

/// An NFSv3 client validates a cached listing by the directory's timestamp, which has the granularity of the
/// server's clock tick. On its own, it never notices a change made in the same tick as the listing.
#[test]
fn a_file_moved_by_another_host_during_a_rescan_is_not_expunged() {
    let mut world = World::new(Volume::Shared);
    world.fs = Arc::new(NfsClient::mount(&world.sim, NfsOptions::default_of(NfsVersion::V3)));
    let mut owner = world.open();
    for text in ["one", "two"] {
        let request = world.append("INBOX", &[text]);
        world.run(&mut owner, request);
    }
    rescan(&mut world, &mut owner);
    let server = world.sim.clone();
    let read = |name: &std::ffi::OsStr| {
        let name = name.to_str().unwrap();
        let to = Path::new(ROOT).join("cur").join(format!("{name}:2,S"));
        server.rename(&Path::new(ROOT).join("new").join(name), &to).unwrap();
    };
    let fresh = server.read_dir(&Path::new(ROOT).join("new")).unwrap();
    let [first, second] = fresh.as_slice() else { panic!("{fresh:?}") };
    read(&first.name);
    world.run(&mut owner, Scan::Messages { mailbox: None });
    read(&second.name);
    for _ in 0..30 {
        rescan(&mut world, &mut owner);
        owner.tick(world.now);
    }
    let seen = picture(&owner);
    assert_eq!(seen.texts("INBOX"), [(1, "one"), (2, "two")]);
    assert_eq!((seen.flags("INBOX", 1), seen.flags("INBOX", 2)), (vec!["\\Seen"], vec!["\\Seen"]));
}

#[test]
fn a_restored_or_hand_copied_file_becomes_a_message() {
    let (mut world, mut owner) = with_message(Volume::Private);
    let file = files(&world, "new").remove(0);
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    put(&world, &format!(".Box/cur/{file}:2,S"), &wire("one"));
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).texts("Box"), [(1, "one")]);
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "one")]);
    let inbox = id_of(&owner, "INBOX");
    let gone = Request::Change(Change::Expunge {
        mailbox: inbox.into(),
        which: crate::api::Expunge::Exactly(uids(&[1])),
    });
    world.run(&mut owner, gone);
    rescan(&mut world, &mut owner);
    put(&world, &format!("cur/{file}:2,"), &wire("one"));
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "one")]);
    owner.close(world.now);
    drop(owner);
    let mut owner = world.open();
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "one")]);
    assert_eq!(picture(&owner).texts("Box"), [(1, "one")]);
}

#[test]
fn moving_a_file_moves_the_message() {
    let (mut world, mut owner) = with_message(Volume::Private);
    world.run(&mut owner, Change::Create { name: name("Archive"), special_use: None });
    rescan(&mut world, &mut owner);
    let file = files(&world, "new").remove(0);
    let root = Path::new(ROOT);
    world.fs.rename(&root.join("new").join(&file), &root.join(format!(".Archive/cur/{file}:2,S"))).unwrap();
    rescan(&mut world, &mut owner);
    let seen = picture(&owner);
    assert_eq!((seen.texts("INBOX"), seen.texts("Archive")), (vec![], vec![(1, "one")]));
    assert_eq!(seen.flags("Archive", 1), ["\\Seen"]);
}

#[test]
fn flags_are_written_back_to_file_names() {
    let (mut world, mut owner) = with_message(Volume::Private);
    set_seen(&mut world, &mut owner, 1);
    world.later(10);
    owner.tick(world.now);
    assert!(files(&world, "cur")[0].ends_with(":2,S"));
    assert!(files(&world, "new").is_empty());
}

/// File names are updated a few seconds after the journal.
#[test]
fn an_external_flag_set_before_write_back_is_kept() {
    for volume in [Volume::Private, Volume::Shared] {
        let (mut world, mut owner) = with_message(volume);
        let base = files(&world, "new").remove(0);
        set_seen(&mut world, &mut owner, 1);
        let root = PathBuf::from(ROOT);
        world
            .fs
            .rename(&root.join("new").join(&base), &root.join("cur").join(format!("{base}:2,F")))
            .unwrap();
        for _ in 0..2 {
            world.later(10);
            owner.tick(world.now);
        }
        assert_eq!(picture(&owner).flags("INBOX", 1), ["\\Flagged", "\\Seen"], "{volume:?}");
        assert_eq!(files(&world, "cur"), [format!("{base}:2,FS")], "{volume:?}");
    }
}

#[test]
fn a_stale_file_name_after_a_crash_is_not_a_user_change() {
    // L-OB1: the journal recently had no flags for this message, so a name without flags is stale and not an
    // external change.
    for volume in [Volume::Private, Volume::Shared] {
        let (mut world, mut owner) = with_message(volume);
        set_seen(&mut world, &mut owner, 1);
        drop(owner);
        world.sim.crash(3);
        let mut owner = world.open();
        rescan(&mut world, &mut owner);
        assert_eq!(picture(&owner).flags("INBOX", 1), ["\\Seen"]);
        owner.close(world.now);
        assert!(files(&world, "cur")[0].ends_with(":2,S"));
    }
}

#[test]
fn a_fenced_owners_late_rename_is_not_a_user_change() {
    let (mut world, mut owner) = with_message(Volume::Shared);
    let base = files(&world, "new").remove(0);
    set_seen(&mut world, &mut owner, 1);
    owner.close(world.now);
    let mut new = world.open();
    rescan(&mut world, &mut new);
    // The old owner's rename, with its outdated flags, arrives only now.
    rename(&world, "cur", &format!("{base}:2,S"), &format!("{base}:2,"));
    rescan(&mut world, &mut new);
    assert_eq!(picture(&new).flags("INBOX", 1), ["\\Seen"]);
    // A real change by another program is still applied.
    new.close(world.now);
    let file = files(&world, "cur").remove(0);
    advance(&mut world);
    rename(&world, "cur", &file, &format!("{base}:2,FS"));
    rescan(&mut world, &mut new);
    assert_eq!(picture(&new).flags("INBOX", 1), ["\\Flagged", "\\Seen"]);
}

#[test]
fn an_externally_created_mailbox_is_adopted() {
    let (mut world, mut owner) = with_message(Volume::Private);
    put(&world, ".Work.Projects/cur/1600000001.M9P1.h:2,", &wire("plan"));
    world.fs.create_dir(&Path::new(ROOT).join(".Work.Projects/new")).unwrap();
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).texts("Work/Projects"), [(1, "plan")]);
    assert!(owner.snapshot().by_name(&name("Work")).unwrap().view.is_none());
}

pub(super) fn dovecot_store(world: &World) {
    put(world, "cur/1600000001.M1P1.h,S=29:2,S", &wire("first"));
    put(world, "cur/1600000002.M1P1.h:2,Fa", &wire("second"));
    put(world, "new/1600000009.M1P1.h", &wire("unlisted"));
    put(world, "tmp/x", "");
    put(world, "dovecot-keywords", "0 work\n");
    put(
        world,
        "dovecot-uidlist",
        "3 V1234567890 N20 G4048c60bee67026b3a03000083ecc375\n3 P0abc :1600000001.M1P1.h,S=29\n7 :1600000002.M1P1.h\n",
    );
    put(world, "subscriptions", "INBOX\nGone\n");
    put(world, ".Sent/cur/1600000001.M1P1.h,S=29:2,S", &wire("first"));
    put(
        world,
        ".Sent/dovecot-uidlist",
        "3 V1234567899 N2 G5048c60bee67026b3a03000083ecc375\n1 :1600000001.M1P1.h,S=29\n",
    );
}

#[test]
fn a_dovecot_store_keeps_its_uids_flags_keywords_uidls_and_subscriptions() {
    let mut world = World::new(Volume::Private);
    dovecot_store(&world);
    let owner = world.open();
    let seen = picture(&owner);
    let inbox = &seen.mailboxes["INBOX"];
    assert_eq!((inbox.uid_validity, inbox.uid_next), (1_234_567_890, 21));
    // A file missing from `dovecot-uidlist` gets a UID above all that Dovecot may have assigned.
    assert_eq!(seen.texts("INBOX"), [(3, "first"), (7, "second"), (20, "unlisted")]);
    assert_eq!(seen.flags("INBOX", 3), ["\\Seen"]);
    assert_eq!(seen.flags("INBOX", 7), ["\\Flagged", "work"]);
    assert_eq!(seen.subscriptions, ["Gone", "INBOX"]);
    assert_eq!(seen.mailboxes["Sent"].uid_validity, 1_234_567_899);
    let snapshot = owner.snapshot();
    let view = snapshot.by_name(&name("INBOX")).unwrap().view.as_ref().unwrap();
    assert_eq!(view.by_uid(uid(3)).unwrap().uidl.as_deref(), Some("0abc"));
    assert_eq!(view.by_uid(uid(7)).unwrap().uidl, None);
    // Two copies share a message id but are separate entries.
    let sent = snapshot.by_name(&name("Sent")).unwrap().view.as_ref().unwrap();
    let (here, there) = (view.by_uid(uid(3)).unwrap(), sent.by_uid(uid(1)).unwrap());
    assert!(here.message == there.message && here.entry != there.entry);
}

#[test]
fn only_messages_in_new_are_recent_after_adoption() {
    let mut world = World::new(Volume::Private);
    dovecot_store(&world);
    put(&world, ".Old/cur/1600000001.M1P1.h:2,", &wire("never listed"));
    let owner = world.open();
    let snapshot = owner.snapshot();
    let recent = |mailbox: &str| {
        let view = snapshot.by_name(&name(mailbox)).unwrap().view.clone().unwrap();
        let before = view.claim_recent();
        view.iter().map(|message| message.uid.get()).filter(|uid| *uid > before).collect::<Vec<_>>()
    };
    assert_eq!((recent("INBOX"), recent("Sent"), recent("Old")), (vec![20], vec![], vec![]));
}

/// Users can have thousands of mailboxes, so the cost per mailbox must not grow with their number.
#[test]
fn changing_one_mailbox_scans_no_other() {
    let mut world = World::new(Volume::Private);
    for number in 0..60 {
        put(&world, &format!(".Folder {number}/cur/1600000001.M{number}P1.h:2,S"), &wire("old"));
    }
    let before = world.sim.operations();
    let mut owner = world.open();
    let each = (world.sim.operations() - before) / 60;
    assert!(each < 400, "{each} calls for each mailbox that is taken over");
    let before = world.sim.operations();
    world.run(&mut owner, Change::Create { name: name("New"), special_use: None });
    let calls = world.sim.operations() - before;
    assert!(calls < 60, "{calls} calls for one new mailbox");
    world.later(5000);
    world.run(&mut owner, Scan::NewMailboxes);
    let before = world.sim.operations();
    world.run(&mut owner, Scan::NewMailboxes);
    let calls = world.sim.operations() - before;
    assert!(calls < 20, "{calls} calls to learn that there is no other mailbox");
}

/// After a power cut, the owner distrusts files that were removed since its last checkpoint. That must not
/// apply to files that another program moved.
#[test]
fn mail_that_another_program_filed_stays_filed_after_a_power_cut() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Lists"), special_use: None });
    let request = world.append("INBOX", &["filed"]);
    world.run(&mut owner, request);
    rescan(&mut world, &mut owner);
    owner.tick(world.now);
    let file =
        ["new", "cur"].into_iter().find_map(|part| Some(format!("{part}/{}", files(&world, part).pop()?)));
    let file = file.unwrap();
    let to = format!(".Lists/cur/{}", file.split_once('/').unwrap().1);
    rename(&world, "", &file, &to);
    sync_all(&world, Path::new(ROOT));
    // Rescan only INBOX, as for a client that has it selected.
    advance(&mut world);
    let inbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Scan::Messages { mailbox: Some(inbox) });
    drop(owner);
    world.sim.crash(3);
    let mut owner = world.open();
    rescan(&mut world, &mut owner);
    for _ in 0..3 {
        world.later(700);
        owner.tick(world.now);
    }
    rescan(&mut world, &mut owner);
    let found = picture(&owner);
    assert_eq!((found.texts("INBOX").len(), found.texts("Lists")[0].1), (0, "filed"));
}

#[test]
fn adoption_survives_a_crash_at_every_operation() {
    survives_crashes(|| World::new(Volume::Private));
}

/// Crashes the adoption of a Dovecot store at every operation in turn, and checks the result after reopening.
pub(super) fn survives_crashes(new: impl Fn() -> World) {
    let mut whole = new();
    dovecot_store(&whole);
    let before = whole.sim.operations();
    let expected = picture(&whole.open());
    let operations = whole.sim.operations() - before;
    for at in 0..operations {
        let mut world = new();
        dovecot_store(&world);
        sync_all(&world, Path::new("/"));
        world.sim.stop_after(at);
        drop(world.try_open());
        world.sim.crash(at);
        world.later(100);
        assert_eq!(picture(&world.open()), expected, "killed after {at} of {operations}");
    }
}

pub(super) fn sync_all(world: &World, directory: &Path) {
    for entry in world.fs.read_dir(directory).unwrap() {
        let path = directory.join(entry.name);
        match entry.kind {
            nfs_compat::EntryKind::Directory => sync_all(world, &path),
            nfs_compat::EntryKind::File | nfs_compat::EntryKind::Other => {
                world.fs.open(&path).unwrap().sync().unwrap()
            }
        }
    }
    world.fs.sync_dir(directory).unwrap();
}

#[test]
fn moving_an_imported_message_to_where_its_copy_is_keeps_both() {
    let mut world = World::new(Volume::Private);
    dovecot_store(&world);
    let mut owner = world.open();
    let inbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Change::Move { from: inbox.into(), uids: uids(&[3, 7]), to: name("Sent") });
    assert_eq!(picture(&owner).texts("Sent"), [(1, "first"), (2, "first"), (3, "second")]);
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).texts("Sent"), [(1, "first"), (2, "first"), (3, "second")]);
    assert_eq!(picture(&owner).texts("INBOX"), [(20, "unlisted")]);
}

#[test]
fn uidlist_and_subscriptions_are_complete_after_a_clean_close() {
    let (mut world, mut owner) = with_message(Volume::Private);
    world.run(&mut owner, Change::Subscribe { name: name("INBOX"), on: true });
    owner.close(world.now);
    let read =
        |path: &str| String::from_utf8(world.fs.read(&Path::new(ROOT).join(path), 10_000).unwrap()).unwrap();
    let validity = picture(&owner).mailboxes["INBOX"].uid_validity;
    assert!(
        read("dovecot-uidlist").starts_with(&format!("3 V{validity} N2 ")),
        "{}",
        read("dovecot-uidlist")
    );
    assert!(read("dovecot-uidlist").contains("\n1 "));
    assert!(read("subscriptions").contains("INBOX"));
}

#[test]
fn files_whose_adoption_failed_get_their_uids_at_the_next_rescan() {
    let mut world = World::new(Volume::Private);
    for directory in ["cur", "new", "tmp", ".old/new", ".old/tmp"] {
        world.fs.create_dir_all(&Path::new(ROOT).join(directory)).unwrap();
    }
    put(&world, ".old/cur/1600000001.M1P1.h:2,S", &wire("one"));
    put(&world, ".old/dovecot-uidlist", "3 V1234 N9\n7 :1600000001.M1P1.h\n");
    advance(&mut world);
    world.sim.fail_when(nfs_compat::ErrorKind::Failed, |call| call.path.to_string_lossy().contains("guids"));
    let mut owner = world.open();
    assert_eq!(picture(&owner).texts("old"), []);
    world.sim.clear_faults();
    world.run(&mut owner, Scan::Messages { mailbox: None });
    assert_eq!(picture(&owner).texts("old"), [(7, "one")]);
}
