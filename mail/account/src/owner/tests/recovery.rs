//! Recovery from damaged journals and checkpoints. All verifiable data is kept, no UID is reused, and the
//! damage is reported to the operator.

use std::path::{Path, PathBuf};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::now::Now;
use crate::api::{Change, Expunge, Maintenance, Request, Scan};
use crate::owner::Owner;
use crate::owner::recovery::accept_loss::LossReport;

pub(super) fn paths(world: &World, directory: &str) -> Vec<PathBuf> {
    let directory = Path::new("/mail/ada/.roost").join(directory);
    let entries = world.fs.read_dir(&directory).unwrap();
    let mut paths: Vec<_> = entries.into_iter().map(|entry| directory.join(entry.name)).collect();
    paths.sort();
    paths
}

fn garble(world: &World, path: &Path, at: u64) {
    let file = world.fs.open_write(path).unwrap();
    file.write_at(b"garbled", at).unwrap();
    file.sync().unwrap();
}

fn history(world: &mut World) -> Owner {
    let mut owner = world.open();
    for text in ["one", "two", "three", "four"] {
        let request = world.append("INBOX", &[text]);
        world.run(&mut owner, request);
    }
    let inbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[2])) });
    owner
}

#[test]
fn a_garbled_checkpoint_loses_no_data() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut world = World::new(volume);
        let mut owner = history(&mut world);
        owner.close(world.now);
        let request = world.append("INBOX", &["five"]);
        world.run(&mut owner, request);
        owner.close(world.now);
        let request = world.append("INBOX", &["six"]);
        world.run(&mut owner, request);
        let before = picture(&owner);
        drop(owner);
        let newest = paths(&world, "c").pop().unwrap();
        garble(&world, &newest, 40);
        assert_eq!(picture(&world.open()), before, "{volume:?}");
        // The next open no longer needs the older checkpoint.
        assert_eq!(picture(&world.open()), before, "{volume:?}");
        for path in paths(&world, "c") {
            garble(&world, &path, 40);
        }
        if let Ok(owner) = world.try_open() {
            assert_eq!(picture(&owner), before, "{volume:?}");
        }
    }
}

#[test]
fn a_missing_checkpoint_of_a_young_account_is_rebuilt_from_the_journal() {
    let mut world = World::new(Volume::Private);
    let mut owner = history(&mut world);
    owner.close(world.now);
    let before = picture(&owner);
    drop(owner);
    for path in paths(&world, "c") {
        world.fs.unlink(&path).unwrap();
    }
    assert_eq!(picture(&world.open()), before);
}

#[test]
fn recovery_from_a_garbled_journal_keeps_every_message_and_reuses_no_uid() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox] {
        garble_everywhere(kind);
    }
}

fn garble_everywhere(kind: StoreKind) {
    let new = || World { kind, ..World::new(Volume::Private) };
    let mut world = new();
    let owner = history(&mut world);
    let before = picture(&owner);
    drop(owner);
    let segment = paths(&world, "j").pop().unwrap();
    let length = world.fs.metadata(&segment).unwrap().length;
    for at in (120..length - 400).step_by(97) {
        let mut world = new();
        drop(history(&mut world));
        let segment = paths(&world, "j").pop().unwrap();
        garble(&world, &segment, at);
        let mut owner = world.open();
        assert!(!owner.take_healed().is_empty(), "at {at}: the damage is reported");
        world.later(10);
        world.run(&mut owner, Scan::Messages { mailbox: None });
        let found = picture(&owner);
        let texts: Vec<_> = found.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        for text in ["one", "three", "four"] {
            assert_eq!(texts.iter().filter(|found| *found == text).count(), 1, "at {at}: {texts:?}");
        }
        let old = &before.mailboxes["INBOX"];
        let new = &found.mailboxes["INBOX"];
        for (uid, (text, _)) in &new.messages {
            // An expunged message may reappear under its old UID.
            let same = ["one", "two", "three", "four"].get(*uid as usize - 1).is_some_and(|was| was == text);
            let fresh = new.uid_validity != old.uid_validity || *uid > old.uid_next;
            assert!(same || fresh, "at {at}: UID {uid} is {text}");
        }
        assert!(new.uid_validity > old.uid_validity || new.uid_next > old.uid_next + 60_000, "at {at}");
        let request = world.append("INBOX", &["after"]);
        world.run(&mut owner, request);
        let after = picture(&owner);
        drop(owner);
        let mut owner = world.open();
        assert_eq!(picture(&owner), after, "at {at}");
        assert!(owner.take_healed().is_empty(), "at {at}: it is sound again");
    }
}

#[test]
fn a_flipped_bit_in_a_journal_or_checkpoint_header_does_not_block_opening() {
    for (directory, bytes, rests) in [("c", 30, false), ("j", 90, false), ("j", 60, true)] {
        for at in 0..bytes {
            let mut world = World::new(Volume::Private);
            let mut owner = history(&mut world);
            owner.close(world.now);
            let request = world.append("INBOX", &["after the checkpoint"]);
            world.run(&mut owner, request);
            if rests {
                owner.close(world.now);
            }
            drop(owner);
            let newest = paths(&world, directory).pop().unwrap();
            let file = world.fs.open_write(&newest).unwrap();
            let mut octet = [0];
            file.read_at(&mut octet, at).unwrap();
            file.write_at(&[octet[0] ^ 2], at).unwrap();
            file.sync().unwrap();
            drop(file);
            let opened = world.try_open();
            let mut owner = opened.unwrap_or_else(|error| panic!("{directory}, octet {at}: {error}"));
            // A rescan finds the messages whose records were lost.
            world.later(10);
            world.run(&mut owner, Scan::Messages { mailbox: None });
            let texts = texts_of(&owner, "INBOX");
            for text in ["one", "three", "four", "after the checkpoint"] {
                assert!(texts.iter().any(|found| found == text), "{directory}, octet {at}: {texts:?}");
            }
        }
    }
}

#[test]
fn an_account_that_lost_everything_but_its_maildir_is_rebuilt() {
    let mut world = World::new(Volume::Private);
    let mut owner = history(&mut world);
    owner.close(world.now);
    let before = picture(&owner);
    drop(owner);
    let request = {
        let mut owner = world.open();
        let request = world.append("INBOX", &["after the lists were written"]);
        world.run(&mut owner, request)
    };
    drop(request);
    for part in ["j", "c"] {
        for path in paths(&world, part) {
            world.fs.unlink(&path).unwrap();
        }
    }
    world.witness = std::sync::Arc::default();
    let mut owner = world.open();
    assert!(!owner.take_healed().is_empty());
    let found = picture(&owner);
    assert_eq!(found.mailboxes["INBOX"].uid_validity, before.mailboxes["INBOX"].uid_validity);
    let texts = found.texts("INBOX");
    assert_eq!(texts[..3], before.texts("INBOX")[..]);
    assert_eq!(texts[3].1, "after the lists were written");
    // Clients may have seen this message under any UID above those in `dovecot-uidlist`.
    assert!(texts[3].0 > 65_536);
}

#[test]
fn an_mdbox_that_lost_its_journal_is_rebuilt_from_its_messages() {
    let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Private) };
    let mut owner = history(&mut world);
    world.run(&mut owner, Change::Create { name: name("Archive/2026"), special_use: None });
    let request = world.append("Archive/2026", &["old"]);
    world.run(&mut owner, request);
    owner.close(world.now);
    let before = picture(&owner);
    drop(owner);
    for path in ["j", "c"].into_iter().flat_map(|part| paths(&world, part)) {
        world.fs.unlink(&path).unwrap();
    }
    world.witness = std::sync::Arc::default();
    world.later(60);
    let mut owner = world.open();
    assert!(!owner.take_healed().is_empty());
    let found = picture(&owner);
    // The expunged message reappears, because it was not purged yet.
    let texts = |name| found.texts(name).into_iter().map(|(_, text)| text).collect::<Vec<_>>();
    assert_eq!(texts("INBOX"), ["one", "two", "three", "four"]);
    assert_eq!(texts("Archive/2026"), ["old"]);
    assert!(found.mailboxes["INBOX"].uid_validity > before.mailboxes["INBOX"].uid_validity);
    assert_eq!(picture(&world.open()), found);
}

/// Builds an mdbox account, then deletes its journal and checkpoints but keeps its witness.
fn mdbox_without_journal(volume: Volume) -> World {
    let mut world = World { kind: StoreKind::Mdbox, ..World::new(volume) };
    let mut owner = world.open();
    for text in ["one", "two"] {
        let request = world.append("INBOX", &[text]);
        world.run(&mut owner, request);
    }
    // One mailbox is renamed, and a second reuses its name.
    for (text, then) in [("last year's", "Sent 2025"), ("this year's", "Sent 2026")] {
        world.run(&mut owner, Change::Create { name: name("Sent"), special_use: None });
        let request = world.append("Sent", &[text]);
        world.run(&mut owner, request);
        world.run(&mut owner, Change::Rename { from: name("Sent"), to: name(then) });
    }
    owner.close(world.now);
    drop(owner);
    for path in ["j", "c"].into_iter().flat_map(|part| paths(&world, part)) {
        world.fs.unlink(&path).unwrap();
        world.fs.sync_dir(path.parent().unwrap()).unwrap();
    }
    world
}

fn texts_of(owner: &Owner, mailbox: &str) -> Vec<String> {
    let picture = picture(owner);
    let messages = picture.mailboxes.get(mailbox).into_iter().flat_map(|found| found.messages.values());
    let mut texts: Vec<_> = messages.map(|(text, _)| text.clone()).collect();
    texts.sort();
    texts
}

fn assert_all_present(owner: &Owner, at: &str) {
    assert_eq!(texts_of(owner, "INBOX"), ["one", "two"], "{at}");
    assert_eq!(texts_of(owner, "Sent"), ["last year's", "this year's"], "{at}");
}

#[test]
fn an_mdbox_whose_operator_accepts_the_loss_of_its_journal_has_all_its_messages() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut world = mdbox_without_journal(volume);
        let setup = world.setup().unwrap();
        let missing = LossReport::assess(&setup).unwrap().unwrap();
        assert_eq!(missing.unnamed, 4, "{volume:?}");
        let mut owner = missing.accept(setup, world.now).unwrap();
        assert_all_present(&owner, "accepted");
        // A purge must not treat the recovered messages as free space.
        let request = world.append("INBOX", &["new"]);
        world.run(&mut owner, request);
        let all = picture(&owner).mailboxes["INBOX"].messages.clone();
        let new = all.iter().find(|(_, (text, _))| text == "new").map(|(uid, _)| *uid).unwrap();
        let mailbox = id_of(&owner, "INBOX");
        let which = Expunge::Exactly(uids(&[new]));
        world.run(&mut owner, Change::Expunge { mailbox: mailbox.into(), which });
        for _ in 0..4 {
            world.later(700);
            owner.tick(world.now);
        }
        assert_all_present(&owner, "purged");
        drop(owner);
        assert_all_present(&world.open(), "opened again");
    }
}

/// A normal mdbox listing omits messages that have no journal record. If an owner is killed while searching
/// for them, the next owner must repeat the search.
#[test]
fn an_mdbox_rebuild_survives_a_crash_at_every_operation() {
    for calls in 0.. {
        let mut world = mdbox_without_journal(Volume::Private);
        world.witness = std::sync::Arc::default();
        world.later(60);
        world.sim.stop_after(calls);
        let was_killed = world.try_open().map_or(true, |owner| !owner.is_healthy());
        world.sim.crash(calls);
        let owner = world.open();
        assert_all_present(&owner, &format!("killed after {calls}"));
        drop(owner);
        assert_all_present(&world.open(), "opened again");
        if !was_killed {
            assert!(calls > 20, "nothing was killed");
            break;
        }
    }
}

#[test]
fn mdbox_messages_lost_from_a_garbled_journal_are_recovered_at_open() {
    let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Private) };
    drop(history(&mut world));
    let segment = paths(&world, "j").pop().unwrap();
    garble(&world, &segment, 400);
    // This owner is killed without scanning any mailbox.
    drop(world.open());
    let owner = world.open();
    let texts = texts_of(&owner, "INBOX");
    for text in ["one", "three", "four"] {
        assert_eq!(texts.iter().filter(|found| *found == text).count(), 1, "{texts:?}");
    }
}

#[test]
fn many_records_trigger_a_checkpoint_and_old_segments_are_removed() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    for round in 0..4 {
        for number in 0..800 {
            let on = number % 2 == 0;
            world.run(&mut owner, Change::Subscribe { name: name(&format!("s{round}")), on });
        }
        owner.tick(world.now);
    }
    owner.close(world.now);
    world.run(&mut owner, Change::Subscribe { name: name("x"), on: true });
    owner.close(world.now);
    world.run(&mut owner, Change::Subscribe { name: name("y"), on: true });
    owner.close(world.now);
    assert!(paths(&world, "c").len() <= 2, "{:?}", paths(&world, "c"));
    assert!(paths(&world, "j").len() <= 4, "{:?}", paths(&world, "j"));
    let before = picture(&owner);
    drop(owner);
    assert_eq!(picture(&world.open()), before);
}

/// Checks that replay does not repeat the last owner's file operations and so undo later external changes.
fn assert_external_changes_survive(world: &mut World, leave: fn(&mut Owner, Now)) {
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Archive"), special_use: None });
    let request = world.append("INBOX", &["to be filed", "to be read"]);
    world.run(&mut owner, request);
    let flagged = |owner: &Owner, text: &str| {
        let inbox = picture(owner).mailboxes["INBOX"].messages.clone();
        inbox.into_iter().find_map(|(uid, (found, flags))| (found == text).then_some((uid, flags)))
    };
    let edit = crate::api::EditFlags {
        mailbox: id_of(&owner, "INBOX").into(),
        uids: uids(&[flagged(&owner, "to be read").unwrap().0]),
        edit: crate::api::FlagEdit::Add,
        flags: vec![model::Flag::parse("\\Flagged").unwrap()],
        unchanged_since: None,
    };
    world.run(&mut owner, Change::EditFlags(edit));
    world.later(10);
    leave(&mut owner, world.now);
    drop(owner);
    world.later(1000);
    let root = Path::new("/mail/ada/Maildir");
    let file = |text: &str| {
        let parts = ["new", "cur"].into_iter().flat_map(|part| {
            let entries = world.fs.read_dir(&root.join(part)).unwrap().into_iter();
            entries.map(move |entry| root.join(part).join(entry.name))
        });
        let wanted = wire(text).into_bytes();
        parts.into_iter().find(|path| world.fs.read(path, 1000).unwrap() == wanted).unwrap()
    };
    let (filed, read) = (file("to be filed"), file("to be read"));
    world.fs.rename(&filed, &root.join(".Archive/cur").join(filed.file_name().unwrap())).unwrap();
    let base = read.file_name().unwrap().to_str().unwrap().split(':').next().unwrap().to_owned();
    world.fs.rename(&read, &root.join("cur").join(format!("{base}:2,FS"))).unwrap();
    // An owner delivers a message and is killed before any rescan.
    let mut owner = world.open();
    let request = world.append("INBOX", &["later"]);
    world.run(&mut owner, request);
    drop(owner);
    let mut owner = world.open();
    for _ in 0..2 {
        owner.tick(world.now);
        world.later(100);
        world
            .sim
            .set_now(std::time::SystemTime::UNIX_EPOCH + std::time::Duration::from_micros(world.now.unix_us));
        world.run(&mut owner, Scan::Messages { mailbox: None });
    }
    assert_eq!(texts_of(&owner, "Archive"), ["to be filed"]);
    assert_eq!(flagged(&owner, "to be filed"), None);
    let (_, flags) = flagged(&owner, "to be read").unwrap();
    assert!(
        flags.iter().any(|flag| flag == "\\Seen") && flags.iter().any(|flag| flag == "\\Flagged"),
        "{flags:?}"
    );
}

/// Builds an account whose checkpoint is too large to rewrite for a few changes.
fn large_account() -> (World, Owner) {
    let mut world = World::new(Volume::Private);
    world.limits.whole_checkpoint_bytes = 10_000;
    let mut owner = world.open();
    for number in 0..2 {
        let texts: Vec<_> = (0..100).map(|message| format!("{number} {message}")).collect();
        let request = world.append("INBOX", &texts.iter().map(String::as_str).collect::<Vec<_>>());
        world.run(&mut owner, request);
    }
    world.run(&mut owner, Maintenance::Flush);
    (world, owner)
}

/// The next node opens the account immediately and replays records that the last owner had already written
/// back.
#[test]
fn handover_of_a_large_account_preserves_later_external_changes() {
    let (mut world, mut owner) = large_account();
    let written = paths(&world, "c");
    for number in 0..250 {
        world.run(&mut owner, Change::Subscribe { name: name("s"), on: number % 2 == 0 });
    }
    drop(owner);
    assert_external_changes_survive(&mut world, |owner, now| {
        // The tick writes flags back to file names. Later flag changes are left to the next owner.
        owner.tick(now);
        owner.hand_over(now);
    });
    assert_eq!(paths(&world, "c"), written);
}

/// A few changes to a large account are replayed from the journal instead of triggering a checkpoint.
#[test]
fn a_large_account_is_checkpointed_only_after_enough_changes() {
    let (mut world, mut owner) = large_account();
    let written = paths(&world, "c");
    for number in 0..50 {
        let request = world.append("INBOX", &["one more"]);
        world.run(&mut owner, request);
        if number % 10 == 0 {
            owner.close(world.now);
            drop(owner);
            owner = world.open();
        }
    }
    assert_eq!(paths(&world, "c"), written);
    let before = picture(&owner);
    owner.close(world.now);
    drop(owner);
    assert_eq!(picture(&world.open()), before);
    assert_external_changes_survive(&mut world, Owner::close);
    // A checkpoint is written once the changes are a significant share of the account.
    let mut owner = world.open();
    for number in 0..2500 {
        let on = number % 2 == 0;
        world.run(&mut owner, Change::Subscribe { name: name("s"), on });
    }
    owner.tick(world.now);
    assert_ne!(paths(&world, "c"), written);
}

/// I6: creating a configured mailbox uses a modseq, and a change after a restart must get a greater one.
#[test]
fn a_change_after_a_restart_has_a_greater_modseq_even_if_the_clock_is_frozen() {
    let mut world = World::new(Volume::Private);
    world.configured = vec![created("Archive", Some(model::SpecialUse::Archive))];
    drop(world.open());
    let mut owner = world.open();
    let highest = |owner: &Owner| {
        let snapshot = owner.snapshot();
        let entry = snapshot.by_name(&name("INBOX")).unwrap();
        entry.view.as_ref().unwrap().highest_modseq
    };
    let before = highest(&owner);
    let request = world.append("INBOX", &["one"]);
    // Avoid `World::try_run`, which advances the clock.
    owner.commit(world.now, vec![request]).remove(0).unwrap();
    assert!(highest(&owner) > before);
}

/// The move must leave no file in the source mailbox for a rescan to find.
#[test]
fn a_message_moved_to_a_mailbox_deleted_in_the_same_batch_does_not_reappear() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    world.run(&mut owner, Change::Create { name: name("Gone"), special_use: None });
    let from = id_of(&owner, "INBOX");
    let batch = vec![
        Request::Change(Change::Move { from: from.into(), uids: uids(&[1]), to: name("Gone") }),
        Request::Change(Change::Delete { name: name("Gone") }),
    ];
    for answer in owner.commit(world.now, batch) {
        answer.unwrap();
    }
    world.run(&mut owner, Scan::Messages { mailbox: None });
    assert!(picture(&owner).texts("INBOX").is_empty());
}
