//! Full disks, I/O errors, lost witness messages and competing owners.

use std::path::Path;

use model::{Flag, SystemFlag};
use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;

use super::external::{put, rescan};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Refused, Request, Scan};
use crate::owner::Owner;
use crate::owner::open::OpenError;

fn with_message(volume: Volume) -> (World, Owner) {
    let mut world = World::new(volume);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    (world, owner)
}

/// Fails one filesystem call during an append, and checks that the reply matches what was stored.
///
/// Returns `None` on success, `Some(true)` for a definite refusal and `Some(false)` for an unknown outcome.
fn append_with_fault(volume: Volume, operation: Operation, number: u64, kind: ErrorKind) -> Option<bool> {
    let (mut world, mut owner) = with_message(volume);
    let before = picture(&owner);
    let request = world.append("INBOX", &["two"]);
    world.sim.fail(operation, number, kind);
    let answer = world.try_run(&mut owner, request);
    world.sim.clear_faults();
    let sound = owner.is_healthy();
    let refused = match answer {
        Ok(_) => {
            assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two")]);
            None
        }
        Err(Refused::Unknown) => Some(false),
        Err(refused) => {
            let full = matches!(kind, ErrorKind::NoSpace | ErrorKind::OverQuota);
            assert_eq!(matches!(refused, Refused::NoSpace(_)), full, "{refused}");
            if sound {
                assert_eq!(picture(&owner), before, "{operation:?} {number}");
            }
            Some(true)
        }
    };
    // A failed owner refuses all requests. A new owner must first read the committed state.
    if !sound {
        let request = world.append("INBOX", &["never"]);
        assert!(matches!(world.try_run(&mut owner, request), Err(Refused::Unavailable(_))));
    }
    drop(owner);
    world.sim.crash(number);
    let mut owner = world.open();
    match refused {
        Some(true) => assert_eq!(picture(&owner), before, "{operation:?} {number} was refused and is there"),
        Some(false) => {}
        None => {
            assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two")], "{operation:?} {number}")
        }
    }
    let next = picture(&owner).mailboxes["INBOX"].uid_next;
    let request = world.append("INBOX", &["three"]);
    world.run(&mut owner, request);
    assert_eq!(picture(&owner).texts("INBOX").last(), Some(&(next, "three")));
    refused
}

#[test]
fn a_failure_at_any_step_refuses_and_leaves_nothing_behind() {
    let operations = [
        Operation::Create,
        Operation::Write,
        Operation::Sync,
        Operation::SyncDir,
        Operation::Link,
        Operation::Rename,
        Operation::SetModified,
        Operation::Metadata,
        Operation::Allocate,
    ];
    let mut refusals = 0;
    for volume in [Volume::Private, Volume::Shared] {
        for operation in operations {
            for number in 1..=3 {
                for kind in
                    [ErrorKind::NoSpace, ErrorKind::OverQuota, ErrorKind::Failed, ErrorKind::NotPermitted]
                {
                    refusals += u32::from(append_with_fault(volume, operation, number, kind) == Some(true));
                }
            }
        }
    }
    // Make sure that the faults fired, both before and during the journal write.
    assert!(refusals >= 40, "{refusals}");
}

#[test]
fn a_failed_journal_write_is_a_definite_refusal_if_a_new_segment_can_be_written() {
    for volume in [Volume::Private, Volume::Shared] {
        for operation in [Operation::Write, Operation::Sync] {
            let refused = append_with_fault(volume, operation, 1, ErrorKind::NoSpace);
            assert_eq!(refused, Some(true), "{volume:?} {operation:?}");
        }
    }
}

#[test]
fn a_completely_full_volume_causes_a_definite_refusal() {
    let (mut world, mut owner) = with_message(Volume::Private);
    let before = picture(&owner);
    // Large enough that the segment must allocate more space.
    let names: Vec<_> = (0..200).map(|number| name(&format!("{number:0100}"))).collect();
    let batch = names.into_iter().map(|name| Request::Change(Change::Subscribe { name, on: true })).collect();
    world.sim.fail_when(ErrorKind::OverQuota, |call| {
        matches!(call.operation, Operation::Allocate | Operation::Write | Operation::Create)
    });
    let answers = owner.commit(world.now, batch);
    assert!(answers.iter().all(|answer| matches!(answer, Err(Refused::NoSpace(_)))), "{:?}", answers[0]);
    world.sim.clear_faults();
    drop(owner);
    assert_eq!(picture(&world.open()), before);
}

#[test]
fn on_a_full_volume_mail_is_refused_and_can_still_be_deleted() {
    let (mut world, mut owner) = with_message(Volume::Private);
    world.later(1);
    let request = world.append("INBOX", &["two"]);
    world.sim.full_after(Some(100_000));
    assert!(matches!(world.try_run(&mut owner, request), Err(Refused::NoSpace(_))));
    assert!(owner.is_healthy());
    let inbox = id_of(&owner, "INBOX");
    world.run(&mut owner, Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
    assert_eq!(picture(&owner).texts("INBOX"), []);
}

#[test]
fn a_closed_account_without_any_space_gets_its_reserve_only_for_deleting() {
    for volume in [Volume::Private, Volume::Shared] {
        let (mut world, mut owner) = with_message(volume);
        let inbox = id_of(&owner, "INBOX");
        let edit = |flag| EditFlags {
            mailbox: inbox.into(),
            uids: uids(&[1]),
            edit: FlagEdit::Add,
            flags: vec![Flag::System(flag)],
            unchanged_since: None,
        };
        owner.close(world.now);
        drop(owner);

        world.sim.full_after(Some(0));
        let mut owner = world.open();
        assert!(world.try_run(&mut owner, Change::EditFlags(edit(SystemFlag::Seen))).is_err());
        drop(owner);

        let expunge = Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) };
        for change in [Change::EditFlags(edit(SystemFlag::Deleted)), expunge] {
            let mut owner = world.open();
            world.run(&mut owner, change);
            assert!(world.fs.space(Path::new("/mail/ada")).unwrap().available_bytes < 8192);
        }
        assert_eq!(picture(&world.open()).texts("INBOX"), []);
    }
}

#[test]
fn a_fenced_owner_acknowledges_nothing() {
    let (mut world, mut old) = with_message(Volume::Shared);
    let mut new = world.open();
    let request = world.append("INBOX", &["of the new owner"]);
    world.run(&mut new, request);
    let before = picture(&old);
    let request = world.append("INBOX", &["of the deposed owner"]);
    assert!(matches!(world.try_run(&mut old, request), Err(Refused::Unknown)));
    assert_eq!(picture(&old), before);
    assert!(!old.is_healthy());
    let request = world.append("INBOX", &["again"]);
    assert!(matches!(world.try_run(&mut old, request), Err(Refused::Unavailable(_))));
    drop(old);
    for mut owner in [new, world.open()] {
        world.try_run(&mut owner, Scan::Messages { mailbox: None }).ok();
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "of the new owner")]);
    }
}

#[test]
fn a_lost_witness_request_or_reply_is_retried() {
    let (mut world, mut owner) = with_message(Volume::Shared);
    world.witness.lose_replies(2);
    let request = world.append("INBOX", &["two"]);
    world.run(&mut owner, request);
    world.witness.lose_requests(1);
    let request = world.append("INBOX", &["three"]);
    world.run(&mut owner, request);
    assert_eq!(picture(&owner).texts("INBOX").len(), 3);
}

#[test]
fn a_delivery_retried_after_a_witness_timeout_is_stored_once() {
    for counts in [false, true] {
        let (mut world, mut owner) = with_message(Volume::Shared);
        if counts {
            world.witness.lose_replies(10);
        } else {
            world.witness.lose_requests(10);
        }
        let request = world.deliver("two", 5);
        assert!(matches!(world.try_run(&mut owner, request), Err(Refused::Unknown)));
        world.witness.lose_replies(0);
        world.witness.lose_requests(0);
        drop(owner);
        let mut owner = world.open();
        let request = world.deliver("two", 5);
        world.run(&mut owner, request);
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "two")], "first committed: {counts}");
    }
}

#[test]
fn a_journal_shorter_than_its_witness_is_not_opened() {
    for volume in [Volume::Private, Volume::Shared] {
        let (mut world, owner) = with_message(volume);
        drop(owner);
        let mark = world.witness.last().unwrap().mark();
        let path = std::path::PathBuf::from(format!("/mail/ada/.roost/j/{}", mark.name()));
        world.sim.restart();
        let whole = world.fs.read(&path, 1 << 20).unwrap();
        world.fs.unlink(&path).unwrap();
        // On a shared volume the host's cache may be stale. On a private volume the data must be lost.
        let is_refused = |world: &mut World| match world.try_open() {
            Err(OpenError::Durability(_)) => volume == Volume::Private,
            Err(OpenError::Behind(shortfall)) => volume == Volume::Shared && shortfall.file == path,
            Err(_) | Ok(_) => false,
        };
        assert!(is_refused(&mut world), "{volume:?}");
        let cut = world.fs.create(&path).unwrap();
        cut.write_at(&whole[..whole.len() - 10], 0).unwrap();
        assert!(is_refused(&mut world), "{volume:?}");
        cut.write_at(&whole, 0).unwrap();
        assert_eq!(picture(&world.open()).texts("INBOX"), [(1, "one")]);
    }
}

#[test]
fn an_account_on_a_full_volume_can_still_be_read() {
    let (mut world, mut owner) = with_message(Volume::Private);
    owner.close(world.now);
    drop(owner);
    world.sim.fail_when(ErrorKind::NoSpace, |call| {
        matches!(
            call.operation,
            Operation::Create | Operation::Write | Operation::Rename | Operation::Link | Operation::CreateDir
        )
    });
    let owner = world.open();
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "one")]);
}

/// Moves a message that another program delivered, while `count` file calls fail from call number `first`.
/// Returns whether the move reached that call.
fn move_with_fault(volume: Volume, first: u64, count: u64, restarts: bool) -> bool {
    let (mut world, mut owner) = with_message(volume);
    put(&world, "cur/1.M1P1.mx:2,S", &wire("moved"));
    put(&world, ".Work/cur/2.M2P2.mx:2,S", &wire("kept"));
    rescan(&mut world, &mut owner);
    let request = Request::Change(Change::Move {
        from: id_of(&owner, "INBOX").into(),
        uids: uids(&[2]),
        to: name("Work"),
    });
    let start = world.sim.operations() + first;
    world.sim.fail_when(ErrorKind::OverQuota, move |call| (start..start + count).contains(&call.index));
    let is_acknowledged = world.try_run(&mut owner, request).is_ok();
    let is_reached = world.sim.operations() > start;
    if restarts || !owner.is_healthy() {
        drop(owner);
        world.sim.clear_faults();
        owner = world.open();
    }
    for second in 0..20 {
        if second == 10 {
            world.sim.clear_faults();
        }
        world.later(1);
        owner.tick(world.now);
    }
    owner.close(world.now);
    drop(owner);
    let mut owner = world.open();
    rescan(&mut world, &mut owner);
    let case = format!("{volume:?}, {count} calls from {first}, restart: {restarts}");
    let after = try_picture(&owner).expect(&case);
    let found = (after.texts("INBOX"), after.texts("Work"));
    let moved = (vec![(1, "one")], vec![(1, "kept"), (2, "moved")]);
    let unmoved = (vec![(1, "one"), (2, "moved")], vec![(1, "kept")]);
    assert!(found == moved || found == unmoved && !is_acknowledged, "{case}: {found:?}");
    is_reached
}

#[test]
fn a_move_of_an_adopted_file_survives_a_failure_at_any_step() {
    for volume in [Volume::Private, Volume::Shared] {
        for (count, restarts) in [(1, false), (1, true), (1000, false), (1000, true)] {
            let steps = (0..).take_while(|first| move_with_fault(volume, *first, count, restarts)).count();
            assert!(steps > 3, "the move made only {steps} file calls");
        }
    }
}
