//! Injects a kill, a power cut, a full volume and an I/O error at every filesystem call of an operation, for
//! each store format.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::sim::{FaultStep, Snapshot, at_every_step};
use nfs_compat::{EntryKind, SimFs};

use super::world::*;
use crate::api::fencing::{Volume, Witnessed};
use crate::api::{Change, Expunge, Maintenance, Request, Scan};
use crate::owner::Owner;
use crate::owner::state::paging::PageUnreadable;

mod adopted;
mod altmove;
mod at_once;
mod bulk;
mod storage;
mod stores;

const KINDS: [StoreKind; 3] = [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox];
const HOME: &str = "/mail/ada";

/// A saved world from which every run starts.
struct SavedWorld {
    world: World,
    disk: Snapshot,
    witness: Option<Witnessed>,
}

impl SavedWorld {
    fn of(world: World) -> Self {
        Self { disk: world.sim.snapshot(), witness: world.witness.last(), world }
    }

    fn restore(&self) -> World {
        let World { sim, fs, monitor, volume, epoch, now, kind, runs, .. } = &self.world;
        sim.restore(&self.disk);
        let (sim, fs, monitor) = (sim.clone(), Arc::clone(fs), Arc::clone(monitor));
        let world = World {
            sim,
            fs,
            monitor,
            epoch: *epoch,
            now: *now,
            kind: *kind,
            runs: *runs,
            limits: self.world.limits.clone(),
            storage: self.world.storage.clone(),
            ..World::new(*volume)
        };
        world.witness.restore(self.witness);
        world
    }
}

fn add(world: &mut World, owner: &mut Owner, mailbox: &str, text: &str) {
    let request = world.append(mailbox, &[text]);
    world.run(owner, request);
}

fn remove(world: &mut World, owner: &mut Owner, numbers: &[u32]) {
    let mailbox = id_of(owner, "INBOX").into();
    world.run(owner, Change::Expunge { mailbox, which: Expunge::Exactly(uids(numbers)) });
}

/// Builds an account with two mailboxes, flags, a subscription and an expunged UID.
fn with_mail(kind: StoreKind, volume: Volume) -> (World, Owner) {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Sent"), special_use: None });
    world.run(&mut owner, Change::Subscribe { name: name("Sent"), on: true });
    for (mailbox, text) in [("INBOX", "gone"), ("INBOX", "one"), ("Sent", "two")] {
        let Request::Change(Change::Append(mut append)) = world.append(mailbox, &[]) else { unreachable!() };
        append.messages.push(world.message(text, &["\\Seen", "$Work"]));
        world.run(&mut owner, Change::Append(append));
    }
    remove(&mut world, &mut owner, &[1]);
    (world, owner)
}

/// Keeps the owner if it survived the fault and otherwise reopens the account, as a node does.
fn keep_or_reopen(world: &mut World, owner: Owner, step: &FaultStep) -> Owner {
    if step.process_survives() && owner.is_healthy() {
        return owner;
    }
    drop(owner);
    world.open()
}

/// Asserts that the account accepts another message and then survives a power cut unchanged.
fn assert_usable(mut world: World, mut owner: Owner, step: &FaultStep) {
    let next = picture(&owner).mailboxes["INBOX"].uid_next;
    add(&mut world, &mut owner, "INBOX", "afterwards");
    let shown = picture(&owner);
    assert_eq!(shown.texts("INBOX").last(), Some(&(next, "afterwards")));
    drop(owner);
    world.sim.crash(step.call);
    assert_eq!(picture(&world.open()), shown);
}

/// All files below a directory.
pub(super) fn tree(sim: &SimFs, directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    use nfs_compat::Fs as _;
    let mut files = BTreeMap::new();
    for entry in sim.read_dir(directory).unwrap_or_default() {
        let path = directory.join(entry.name);
        match entry.kind {
            EntryKind::Directory => files.extend(tree(sim, &path)),
            EntryKind::File | EntryKind::Other => {
                drop(files.insert(path.clone(), sim.read(&path, u64::MAX).unwrap()))
            }
        }
    }
    files
}

/// Expunges a message, waits, and lets the owner reclaim unreferenced space.
fn purge(world: &mut World, owner: &mut Owner, number: u32) {
    remove(world, owner, &[number]);
    world.later(1000);
    owner.tick(world.now);
}

/// Builds an account for purge tests. Each owner starts a new mdbox file. Expunging UIDs 2 and 4 leaves one
/// file mostly unused, with live messages in it, and one file entirely unused.
fn purgeable(kind: StoreKind) -> World {
    let mut world = World { kind, ..World::new(Volume::Shared) };
    let large = "x".repeat(if kind == StoreKind::Mdbox { 600 << 10 } else { 10 });
    for texts in [&["first", &large, "between"][..], &["alone"], &["last", "later"]] {
        let mut owner = world.open();
        texts.iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
        owner.close(world.now);
    }
    world
}

/// Purges an account built by [`purgeable`], with a fault at every step.
fn purge_at_every_step(saved: &SavedWorld) {
    let prepare = || {
        let mut world = saved.restore();
        let mut owner = world.open();
        let view = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        remove(&mut world, &mut owner, &[2, 4]);
        world.later(1000);
        (world.sim.clone(), (world, owner, view))
    };
    let calls = at_every_step(
        prepare,
        |(world, owner, _)| owner.tick(world.now),
        |(mut world, owner, view), (), step| {
            let mut owner = keep_or_reopen(&mut world, owner, step);
            assert_eq!(
                picture(&owner).texts("INBOX"),
                [(1, "first"), (3, "between"), (5, "last"), (6, "later")]
            );
            // The first rescan removes any Maildir files that a power cut brought back.
            world.run(&mut owner, Scan::Messages { mailbox: None });
            purge(&mut world, &mut owner, 6);
            for number in [2, 4] {
                let opened = owner.reader().open(view.id, &view.by_uid(uid(number)).unwrap());
                assert!(opened.is_err(), "UID {number} was not purged in {:?}", world.kind);
            }
            assert_usable(world, owner, step);
        },
    );
    assert!(calls > 5, "{calls}");
}

#[test]
fn a_fault_at_any_step_of_a_purge_loses_no_mail_and_the_next_purge_frees_the_space() {
    for kind in KINDS {
        purge_at_every_step(&SavedWorld::of(purgeable(kind)));
    }
}

/// Each owner starts a journal segment and a message file. The first owner also creates their directories.
#[test]
fn the_reply_is_accurate_after_a_fault_at_any_step_of_starting_new_files() {
    for kind in KINDS {
        let mut empty = World { kind, ..World::new(Volume::Shared) };
        drop(empty.open());
        for saved in [empty, with_mail(kind, Volume::Private).0].map(SavedWorld::of) {
            let prepare = || {
                let mut world = saved.restore();
                let owner = world.open();
                let (before, request) = (picture(&owner), world.append("INBOX", &["new", "newer"]));
                (world.sim.clone(), (world, owner, before, Some(request)))
            };
            let calls = at_every_step(
                prepare,
                |(world, owner, _, request)| world.try_run(owner, request.take().unwrap()),
                |(mut world, owner, before, _), answer, step| {
                    let owner = keep_or_reopen(&mut world, owner, step);
                    let (shown, mut with) = (picture(&owner), before.texts("INBOX"));
                    let next = before.mailboxes["INBOX"].uid_next;
                    with.extend([(next, "new"), (next + 1, "newer")]);
                    match answer {
                        Ok(_) => assert_eq!(shown.texts("INBOX"), with),
                        // A killed process's reply never reaches the client.
                        Err(refused)
                            if matches!(refused, crate::Refused::Unknown) || !step.process_survives() =>
                        {
                            assert!(shown == before || shown.texts("INBOX") == with, "{shown:?}");
                        }
                        Err(_) => assert_eq!(shown, before),
                    }
                    assert_usable(world, owner, step);
                },
            );
            assert!(calls > 10, "{calls}");
        }
    }
}

#[test]
fn a_fault_at_any_step_of_a_checkpoint_leaves_the_account_unchanged() {
    for (kind, volume) in KINDS.into_iter().zip([Volume::Shared, Volume::Private, Volume::Shared]) {
        let (mut world, mut owner) = with_mail(kind, volume);
        // For one format, make the checkpoint incremental, with a `.twin` copy.
        if kind == StoreKind::Sdbox {
            owner.setup.limits.whole_checkpoint_bytes = 0;
            world.limits.whole_checkpoint_bytes = 0;
            let many = world.append("INBOX", &["many"; 16]);
            world.run(&mut owner, many);
        }
        // These will be old enough for the checkpoint under test to trim them.
        for text in ["three", "four"] {
            add(&mut world, &mut owner, "INBOX", text);
            world.run(&mut owner, Maintenance::Flush);
        }
        add(&mut world, &mut owner, "Sent", "five");
        let expected = picture(&owner);
        drop(owner);
        world.later(30 * 86_400);
        let saved = SavedWorld::of(world);
        let checkpoints = |world: &World| tree(&world.sim, &Path::new(HOME).join(".roost/c"));
        let before = checkpoints(&saved.world);
        let prepare = || {
            let mut world = saved.restore();
            let owner = world.open();
            (world.sim.clone(), (world, owner))
        };
        at_every_step(
            prepare,
            |(world, owner)| {
                // An owner unwinds if it needs a page from its predecessor and the volume is unreachable.
                let asked = catch_unwind(AssertUnwindSafe(|| world.try_run(owner, Maintenance::Flush)));
                asked.map_err(|why| assert!(why.is::<PageUnreadable>()))
            },
            |(mut world, owner), answer, step| {
                assert!(answer.is_ok() || !step.process_survives());
                assert!(
                    !matches!(answer, Ok(Ok(_)))
                        || checkpoints(&world).keys().any(|new| !before.contains_key(new))
                );
                let mut owner = keep_or_reopen(&mut world, owner, step);
                assert_eq!(picture(&owner), expected);
                world.run(&mut owner, Maintenance::Flush);
                assert_usable(world, owner, step);
            },
        );
    }
}
