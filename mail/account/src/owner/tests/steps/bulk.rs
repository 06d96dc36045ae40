//! Requests for many messages, and the journal of an account that is opened again and again.

use store::spool::Spool;

use super::*;
use crate::api::{Append, NewMessage};

const MANY: u32 = 200;

fn upload(world: &World, count: u32) -> Change {
    let spool = Spool::open(Arc::clone(&world.fs), Path::new("/mail"), 255, 1);
    let message = |number| NewMessage {
        body: Arc::new(spool.in_memory(wire(&format!("m{number}")).as_bytes()).unwrap()),
        flags: Vec::new(),
        internal_date: Some(1_600_000_000),
    };
    let messages = (0..count).map(message).collect();
    Change::Append(Append {
        mailbox: name("INBOX"),
        create: false,
        messages,
        delivery: None,
        ignores_quota: false,
    })
}

fn files_in_inbox(world: &World) -> usize {
    let files = |part| world.fs.read_dir(&Path::new(HOME).join("Maildir").join(part)).unwrap().len();
    files("new") + files("cur")
}

/// All messages but the last are expunged.
fn after_a_large_expunge(volume: Volume) -> (World, Owner) {
    let mut world = World::new(volume);
    let mut owner = world.open();
    let request = upload(&world, MANY + 1);
    world.run(&mut owner, request);

    let before = world.sim.operations();
    remove(&mut world, &mut owner, &Vec::from_iter(1..=MANY));
    assert!(world.sim.operations() - before < 20);
    assert_eq!(files_in_inbox(&world), MANY as usize + 1);
    (world, owner)
}

#[test]
fn a_large_expunge_is_answered_before_its_files_leave_in_slices() {
    for volume in [Volume::Private, Volume::Shared] {
        let (mut world, mut owner) = after_a_large_expunge(volume);

        // Neither a delivery nor a scan waits for the files, or takes them for new mail.
        add(&mut world, &mut owner, "INBOX", "new");
        world.later(600);
        let mailbox = Some(id_of(&owner, "INBOX"));
        world.run(&mut owner, Scan::Messages { mailbox });
        assert_eq!(files_in_inbox(&world), MANY as usize + 2);

        let mut slices = 0;
        while owner.is_retiring_in_slices() {
            assert!(owner.wants_tick().unwrap() <= world.now.unix_us);
            owner.tick(world.now);
            slices += 1;
        }
        assert_eq!((slices, files_in_inbox(&world)), (4, 2));
        assert_eq!(picture(&owner).texts("INBOX"), [(MANY + 1, "m200"), (MANY + 2, "new")]);
    }
}

#[test]
fn a_crash_between_slices_brings_no_message_back() {
    for (slices, volume) in [(0, Volume::Private), (1, Volume::Shared), (3, Volume::Private)] {
        let (mut world, mut owner) = after_a_large_expunge(volume);
        for _ in 0..slices {
            owner.tick(world.now);
        }
        drop(owner);
        world.sim.crash(slices);

        let mut owner = world.open();
        world.run(&mut owner, Scan::Messages { mailbox: None });
        assert_eq!(picture(&owner).texts("INBOX"), [(MANY + 1, "m200")]);
        assert_eq!(files_in_inbox(&world), 1);
    }
}

#[test]
fn other_requests_and_a_close_finish_the_slices_first() {
    let (mut world, mut owner) = after_a_large_expunge(Volume::Private);
    world.run(&mut owner, Change::Create { name: name("Other"), special_use: None });
    assert_eq!(files_in_inbox(&world), 1);

    let (world, mut owner) = after_a_large_expunge(Volume::Private);
    owner.close(world.now);
    assert_eq!(files_in_inbox(&world), 1);
}

#[test]
fn a_slice_that_fails_is_not_repeated_at_once() {
    let (world, mut owner) = after_a_large_expunge(Volume::Private);
    world.sim.fail_when(nfs_compat::ErrorKind::Failed, |call| {
        call.operation == nfs_compat::sim::Operation::Rename
    });

    owner.tick(world.now);
    assert!(!owner.is_retiring_in_slices());
}

#[test]
fn an_upload_from_memory_is_whole_or_absent_after_a_fault_at_any_step() {
    let mut empty = World::new(Volume::Private);
    drop(empty.open());
    let saved = SavedWorld::of(empty);
    let prepare = || {
        let mut world = saved.restore();
        let owner = world.open();
        let request = upload(&world, 4);
        (world.sim.clone(), (world, owner, Some(request)))
    };

    at_every_step(
        prepare,
        |(world, owner, request)| world.try_run(owner, request.take().unwrap()),
        |(mut world, owner, _), answer, step| {
            drop(owner);
            world.sim.crash(step.call);

            let shown = picture(&world.open());
            let is_whole = shown.texts("INBOX") == [(1, "m0"), (2, "m1"), (3, "m2"), (4, "m3")];
            assert!(is_whole || answer.is_err() && shown.texts("INBOX").is_empty(), "{step:?} {shown:?}");
        },
    );
}

fn segments(world: &World) -> usize {
    tree(&world.sim, &Path::new(HOME).join(".roost/j")).len()
}

/// Closes the account and opens it again, as after an eviction.
fn reopen_in_the_same_epoch(world: &mut World, mut owner: Owner) -> Owner {
    owner.close(world.now);
    drop(owner);
    world.epoch -= 1;
    world.open()
}

#[test]
fn the_same_epoch_continues_its_segment_after_a_close() {
    for volume in [Volume::Private, Volume::Shared] {
        let (mut world, owner) = with_mail(StoreKind::Maildir, volume);
        let mut owner = reopen_in_the_same_epoch(&mut world, owner);
        let before = segments(&world);
        add(&mut world, &mut owner, "INBOX", "continued");
        assert_eq!(segments(&world), before);

        let expected = picture(&owner);
        drop(owner);
        world.sim.crash(1);
        let mut owner = world.open();
        assert_eq!(picture(&owner), expected);

        add(&mut world, &mut owner, "INBOX", "in a new epoch");
        assert_eq!(segments(&world), before + 1);
    }
}

#[test]
fn a_segment_with_bytes_after_its_mark_is_not_continued() {
    let (mut world, owner) = with_mail(StoreKind::Maildir, Volume::Shared);
    let mut owner = reopen_in_the_same_epoch(&mut world, owner);
    let (last, octets) = tree(&world.sim, &Path::new(HOME).join(".roost/j")).pop_last().unwrap();
    world.fs.open_write(&last).unwrap().write_at(b"x", octets.len() as u64).unwrap();

    let before = segments(&world);
    add(&mut world, &mut owner, "INBOX", "apart");
    assert_eq!(segments(&world), before + 1);
}
