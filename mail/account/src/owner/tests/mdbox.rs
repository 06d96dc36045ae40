//! Accounts stored in mdbox format.

use std::path::Path;
use std::time::Duration;

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge};
use crate::owner::Owner;

const MESSAGE_BYTES: u64 = 2 << 20;

fn stored_bytes(world: &World) -> u64 {
    let storage = Path::new("/mail/ada/mdbox/storage");
    let files = world.fs.read_dir(storage).unwrap();
    files.iter().map(|file| world.fs.metadata(&storage.join(&file.name)).unwrap().length).sum()
}

fn deliver_large(world: &mut World, owner: &mut Owner) {
    // The text is both the subject and the body.
    let request = world.append("INBOX", &[&"a".repeat(MESSAGE_BYTES as usize / 2)]);
    world.run(owner, request);
}

fn expunge(world: &mut World, owner: &mut Owner, number: u32) {
    let mailbox = id_of(owner, "INBOX").into();
    world.run(owner, Change::Expunge { mailbox, which: Expunge::Exactly(uids(&[number])) });
}

#[test]
fn owners_that_last_a_moment_reclaim_what_earlier_ones_removed() {
    // With the shorter pause, a reader may always be using some removed message.
    for (pause_s, kept_max) in [(3600, 1), (120, 4)] {
        let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Shared) };
        for number in 1..=8 {
            let mut owner = world.open();
            deliver_large(&mut world, &mut owner);
            expunge(&mut world, &mut owner, number);
            owner.close(world.now);
            world.later(pause_s);
        }
        assert!(stored_bytes(&world) / MESSAGE_BYTES <= kept_max, "{pause_s} s: {}", stored_bytes(&world));
    }
}

#[test]
fn the_next_owner_waits_for_the_readers_of_the_previous_one() {
    // Of many removals, only the last time is saved.
    for others in [0, 300] {
        let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Shared) };
        // A mass removal would be retained.
        world.limits.hold = Duration::ZERO;
        let mut owner = world.open();
        deliver_large(&mut world, &mut owner);
        for _ in 0..others {
            let request = world.append("INBOX", &["small"]);
            world.run(&mut owner, request);
        }
        world.later(3600);
        for number in 1..=others + 1 {
            expunge(&mut world, &mut owner, number);
        }
        owner.close(world.now);

        for (later_s, is_kept) in [(290, true), (20, false)] {
            world.later(later_s);
            world.open().close(world.now);
            assert_eq!(stored_bytes(&world) > 0, is_kept, "{others} others, {later_s} s later");
        }
    }
}

#[test]
fn a_file_that_is_mostly_dead_is_reclaimed_while_the_owner_still_writes_to_it() {
    let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Shared) };
    let mut owner = world.open();
    deliver_large(&mut world, &mut owner);
    expunge(&mut world, &mut owner, 1);

    for _ in 0..3 {
        world.later(601);
        owner.tick(world.now);
    }
    assert_eq!(stored_bytes(&world), 0);
}

#[test]
fn messages_of_a_deleted_mailbox_stay_readable_from_old_snapshots_for_five_minutes() {
    let mut world = World { kind: StoreKind::Mdbox, ..World::new(Volume::Shared) };
    // Reclaim the space of deleted mailboxes as early as possible.
    world.limits.hold = Duration::ZERO;
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("old"), special_use: None });
    let large = |letter: &str| letter.repeat(2 << 20);
    for (mailbox, text) in [("INBOX", large("a")), ("old", large("b")), ("INBOX", "last".to_owned())] {
        let request = world.append(mailbox, &[&text]);
        world.run(&mut owner, request);
    }
    // The next owner writes into another file, so this one can be purged.
    drop(owner);
    let mut owner = world.open();
    let (shown, reader) = (owner.snapshot(), owner.reader());
    let view = shown.by_name(&name("old")).unwrap().view.clone().unwrap();
    let message = view.by_uid(uid(1)).unwrap();
    world.later(400);
    let inbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    world.later(200);
    world.run(&mut owner, Change::Delete { name: name("old") });
    for (later, is_there) in [(200, true), (1000, false)] {
        world.later(later);
        owner.tick(world.now);
        assert_eq!(reader.open(view.id, &message).is_ok(), is_there, "{later} s later");
    }
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "last")]);
}
