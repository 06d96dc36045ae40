//! The folders of another server's Maildir are read when they are needed, and otherwise in the background.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;

use super::external::{put, sync_all};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Maintenance, Refused, Request, Scan};
use crate::owner::Owner;
use crate::owner::setup::AdoptionTiming;
use crate::snapshot::quota::Quota;

const ARCHIVE: &str = "/mail/ada/Maildir/.Archive";

/// A Maildir with one message in INBOX and in Sent, and `archived` in Archive. UIDs start at 11.
fn foreign(archived: usize, timing: AdoptionTiming) -> World {
    let world = World { adoption: timing, ..World::new(Volume::Shared) };
    for (folder, count) in [("", 1), (".Sent/", 1), (".Archive/", archived)] {
        let mut list = format!("3 V1234567890 N{}\n", count + 20);
        for number in 0..count {
            let text = wire(&format!("{number:04}"));
            let base = format!("{}.M1P1.h,S={},W={}", 1_600_000_000 + number, text.len(), text.len() + 3);
            put(&world, &format!("{folder}cur/{base}:2,S"), &text);
            list += &format!("{} :{base}\n", 11 + number);
        }
        put(&world, &format!("{folder}dovecot-uidlist"), &list);
    }
    sync_all(&world, Path::new("/"));
    world
}

fn adopted_at_open(archived: usize) -> Picture {
    picture(&foreign(archived, AdoptionTiming::AtOpen).open())
}

/// Counts how often a message file of Archive is opened.
fn count_reads(world: &World) -> impl Fn() -> usize + use<> {
    let reads = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reads);
    world.sim.fail_when(ErrorKind::Failed, move |call| {
        let is_message = call.operation == Operation::Open && call.path.starts_with(format!("{ARCHIVE}/cur"));
        counter.fetch_add(usize::from(is_message), Ordering::Relaxed);
        false
    });
    move || reads.load(Ordering::Relaxed)
}

fn scan(world: &mut World, owner: &mut Owner, mailbox: &str) {
    let mailbox = Some(id_of(owner, mailbox));
    world.run(owner, Scan::Messages { mailbox });
}

fn finish_in_background(world: &mut World, owner: &mut Owner) {
    while owner.next_adoption_step().is_some() && owner.is_healthy() {
        world.later(1);
        owner.tick(world.now);
    }
}

#[test]
fn a_client_waits_only_for_the_folder_that_it_uses() {
    let mut world = foreign(30, AdoptionTiming::OnDemand);
    let reads = count_reads(&world);
    let mut owner = world.open();
    world.run(&mut owner, Scan::NewMailboxes);
    scan(&mut world, &mut owner, "INBOX");
    scan(&mut world, &mut owner, "Sent");
    owner.tick(world.now);
    assert_eq!(reads(), 0);
    assert_eq!(picture(&owner).texts("Sent"), [(11, "0000")]);

    scan(&mut world, &mut owner, "Archive");
    assert_eq!(reads(), 30);
    assert_eq!(picture(&owner), adopted_at_open(30));
}

#[test]
fn the_background_work_reads_each_file_once_and_few_at_a_time() {
    let mut world = foreign(300, AdoptionTiming::OnDemand);
    let reads = count_reads(&world);
    let mut owner = world.open();
    while owner.next_adoption_step().is_some() {
        let before = reads();
        world.later(1);
        owner.tick(world.now);
        assert!(reads() - before < 300);
    }
    assert_eq!(reads(), 300);
    assert_eq!(picture(&owner), adopted_at_open(300));
}

#[test]
fn a_change_to_a_waiting_folder_has_the_same_result_as_after_its_adoption() {
    let changes: [fn(&mut World) -> Request; 4] = [
        |world| world.append("Archive", &["new"]),
        |_| Change::Rename { from: name("Archive"), to: name("Old") }.into(),
        |_| Change::Delete { name: name("Archive") }.into(),
        |_| Maintenance::RebuildIndex.into(),
    ];
    for change in changes {
        let [eager, lazy] = [AdoptionTiming::AtOpen, AdoptionTiming::OnDemand].map(|timing| {
            let mut world = foreign(3, timing);
            let mut owner = world.open();
            let request = change(&mut world);
            world.run(&mut owner, request);
            finish_in_background(&mut world, &mut owner);
            picture(&owner)
        });
        assert_eq!(lazy, eager);
    }
}

#[test]
fn closing_leaves_the_uid_list_of_a_waiting_folder_alone() {
    let mut world = foreign(3, AdoptionTiming::OnDemand);
    let list = |world: &World| world.fs.read(&Path::new(ARCHIVE).join("dovecot-uidlist"), 1000).unwrap();
    let before = list(&world);
    for _ in 0..2 {
        world.open().close(world.now);
    }
    assert_eq!(list(&world), before);

    // Release 0.2.0 resumes like this.
    world.adoption = AdoptionTiming::AtOpen;
    assert_eq!(picture(&world.open()), adopted_at_open(3));
}

#[test]
fn a_power_cut_anywhere_changes_no_uid() {
    let expected = adopted_at_open(2);
    for calls in 0.. {
        let mut world = foreign(2, AdoptionTiming::OnDemand);
        world.sim.stop_after(calls);
        let mut is_complete = false;
        if let Ok(mut owner) = world.try_open() {
            finish_in_background(&mut world, &mut owner);
            is_complete = owner.is_healthy() && world.fs.exists(Path::new(ARCHIVE)).is_ok();
        }

        world.sim.crash(calls);
        let mut owner = world.open();
        finish_in_background(&mut world, &mut owner);
        assert_eq!(picture(&owner), expected, "killed after {calls}");
        if is_complete {
            break;
        }
    }
}

#[test]
fn waiting_folders_count_towards_the_quota() {
    let used = |owner: &Owner| Quota::default().used(&owner.snapshot());
    let whole = used(&foreign(3, AdoptionTiming::AtOpen).open());
    let mut world = foreign(3, AdoptionTiming::OnDemand);
    let mut owner = world.open();
    assert_eq!((owner.snapshot().messages, used(&owner)), (1, whole));

    world.quota.set(Quota { bytes: Some(whole.bytes), ..Quota::default() });
    let delivery = world.deliver("new", 1);
    assert!(matches!(world.try_run(&mut owner, delivery), Err(Refused::OverQuota { .. })));
    assert_eq!(used(&owner), whole);
}

#[test]
fn a_quota_counts_files_whose_names_have_no_size() {
    let mut world = foreign(1, AdoptionTiming::OnDemand);
    put(&world, ".Archive/cur/1700000000.M1P1.h:2,S", &wire(&"x".repeat(1000)));
    world.quota.set(Quota { bytes: Some(1000), ..Quota::default() });
    let mut owner = world.open();

    let delivery = world.deliver("new", 1);
    assert!(matches!(world.try_run(&mut owner, delivery), Err(Refused::OverQuota { .. })));
}
