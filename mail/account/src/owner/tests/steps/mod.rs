//! A kill, a power cut, a full volume and an I/O error at each call of what an account does to its files, in each format.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::sim::{FaultStep, Snapshot, at_every_step};
use nfs_compat::{EntryKind, SimFs};

use super::world::*;
use crate::api::fencing::{Volume, Witnessed};
use crate::api::{Expunge, Request};
use crate::owner::Owner;
use crate::owner::state::paging::PageUnreadable;

mod adopted;
mod altmove;
mod stores;

const KINDS: [StoreKind; 3] = [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox];
const HOME: &str = "/mail/ada";

/// A world to begin with again and again.
struct Saved {
    world: World,
    disk: Snapshot,
    witness: Option<Witnessed>,
}

impl Saved {
    fn of(world: World) -> Self {
        Self { disk: world.sim.snapshot(), witness: world.keeper.last(), world }
    }

    fn again(&self) -> World {
        let World { sim, fs, looks, volume, epoch, now, kind, runs, .. } = &self.world;
        sim.restore(&self.disk);
        let (sim, fs, looks) = (sim.clone(), Arc::clone(fs), Arc::clone(looks));
        let world = World {
            sim,
            fs,
            looks,
            epoch: *epoch,
            now: *now,
            kind: *kind,
            runs: *runs,
            limits: self.world.limits.clone(),
            ..World::new(*volume)
        };
        world.keeper.put_back(self.witness);
        world
    }
}

fn add(world: &mut World, owner: &mut Owner, mailbox: &str, text: &str) {
    let request = world.append(mailbox, &[text]);
    world.done(owner, request);
}

fn remove(world: &mut World, owner: &mut Owner, numbers: &[u32]) {
    let mailbox = id_of(owner, "INBOX").into();
    world.done(owner, Request::Expunge { mailbox, which: Expunge::Exactly(uids(numbers)) });
}

/// Two mailboxes, flags, a subscription, and a UID that is gone.
fn with_mail(kind: StoreKind, volume: Volume) -> (World, Owner) {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Sent"), special_use: None });
    world.done(&mut owner, Request::Subscribe { name: name("Sent"), on: true });
    for (mailbox, text) in [("INBOX", "gone"), ("INBOX", "one"), ("Sent", "two")] {
        let Request::Append(mut append) = world.append(mailbox, &[]) else { unreachable!() };
        append.messages.push(world.message(text, &["\\Seen", "$Work"]));
        world.done(&mut owner, Request::Append(append));
    }
    remove(&mut world, &mut owner, &[1]);
    (world, owner)
}

/// The same owner if it can go on, as a node has it; else the next.
fn go_on(world: &mut World, owner: Owner, step: &FaultStep) -> Owner {
    if step.process_survives() && owner.is_healthy() {
        return owner;
    }
    drop(owner);
    world.open()
}

/// One more message is taken, and outlasts a power cut with all that was there.
fn lives_on(mut world: World, mut owner: Owner, step: &FaultStep) {
    let next = picture(&owner).mailboxes["INBOX"].uid_next;
    add(&mut world, &mut owner, "INBOX", "afterwards");
    let shown = picture(&owner);
    assert_eq!(shown.texts("INBOX").last(), Some(&(next, "afterwards")));
    drop(owner);
    world.sim.crash(step.call);
    assert_eq!(picture(&world.open()), shown);
}

/// All files below a directory.
fn tree(sim: &SimFs, directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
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

/// Removes a message, and has the room given back that is nobody's by then.
fn purge(world: &mut World, owner: &mut Owner, number: u32) {
    remove(world, owner, &[number]);
    world.later(1000);
    owner.tick(world.now);
}

/// The files of an mdbox: one that is mostly room, around a message that stays, and one with nothing else. Each owner begins one.
fn with_room(kind: StoreKind) -> World {
    let mut world = World { kind, ..World::new(Volume::Shared) };
    let large = "x".repeat(if kind == StoreKind::Mdbox { 600 << 10 } else { 10 });
    for texts in [&["first", &large, "between"][..], &["alone"], &["last", "later"]] {
        let mut owner = world.open();
        texts.iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
        owner.close(world.now);
    }
    world
}

/// Purges what [`with_room`] has made.
fn purge_at_every_step(saved: &Saved) {
    let prepare = || {
        let mut world = saved.again();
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
            let mut owner = go_on(&mut world, owner, step);
            assert_eq!(
                picture(&owner).texts("INBOX"),
                [(1, "first"), (3, "between"), (5, "last"), (6, "later")]
            );
            // Files of a Maildir that a power cut has put back leave again at the first look.
            world.done(&mut owner, Request::Observe { mailbox: None });
            purge(&mut world, &mut owner, 6);
            for number in [2, 4] {
                let opened = owner.reader().open(view.id, &view.by_uid(uid(number)).unwrap());
                assert!(opened.is_err(), "UID {number} still takes room in {:?}", world.kind);
            }
            lives_on(world, owner, step);
        },
    );
    assert!(calls > 5, "{calls}");
}

#[test]
fn whatever_happens_at_any_step_of_a_purge_no_message_is_lost_and_the_next_one_gives_the_room_back() {
    for kind in KINDS {
        purge_at_every_step(&Saved::of(with_room(kind)));
    }
}

/// An owner begins a segment of the journal and a file of messages; the first of all makes their directories.
#[test]
fn whatever_happens_at_any_step_of_beginning_new_files_the_answer_is_true() {
    for kind in KINDS {
        let mut empty = World { kind, ..World::new(Volume::Shared) };
        drop(empty.open());
        for saved in [empty, with_mail(kind, Volume::Private).0].map(Saved::of) {
            let prepare = || {
                let mut world = saved.again();
                let owner = world.open();
                let (before, request) = (picture(&owner), world.append("INBOX", &["new", "newer"]));
                (world.sim.clone(), (world, owner, before, Some(request)))
            };
            let calls = at_every_step(
                prepare,
                |(world, owner, _, request)| world.ask(owner, request.take().unwrap()),
                |(mut world, owner, before, _), answer, step| {
                    let owner = go_on(&mut world, owner, step);
                    let (shown, mut with) = (picture(&owner), before.texts("INBOX"));
                    let next = before.mailboxes["INBOX"].uid_next;
                    with.extend([(next, "new"), (next + 1, "newer")]);
                    match answer {
                        Ok(_) => assert_eq!(shown.texts("INBOX"), with),
                        // Nobody has heard the answer of a process that was killed.
                        Err(refused)
                            if matches!(refused, crate::Refused::Unknown) || !step.process_survives() =>
                        {
                            assert!(shown == before || shown.texts("INBOX") == with, "{shown:?}");
                        }
                        Err(_) => assert_eq!(shown, before),
                    }
                    lives_on(world, owner, step);
                },
            );
            assert!(calls > 10, "{calls}");
        }
    }
}

#[test]
fn whatever_happens_at_any_step_of_a_checkpoint_the_account_is_the_same() {
    for (kind, volume) in KINDS.into_iter().zip([Volume::Shared, Volume::Private, Volume::Shared]) {
        let (mut world, mut owner) = with_mail(kind, volume);
        // In one of them it is a run, with a twin.
        if kind == StoreKind::Sdbox {
            owner.setup.limits.whole_checkpoint_bytes = 0;
            world.limits.whole_checkpoint_bytes = 0;
            let many = world.append("INBOX", &["many"; 16]);
            world.done(&mut owner, many);
        }
        // Old enough to be trimmed by the one that is hit.
        for text in ["three", "four"] {
            add(&mut world, &mut owner, "INBOX", text);
            world.done(&mut owner, Request::Settle);
        }
        add(&mut world, &mut owner, "Sent", "five");
        let expected = picture(&owner);
        drop(owner);
        world.later(30 * 86_400);
        let saved = Saved::of(world);
        let checkpoints = |world: &World| tree(&world.sim, &Path::new(HOME).join(".roost/c"));
        let before = checkpoints(&saved.world);
        let prepare = || {
            let mut world = saved.again();
            let owner = world.open();
            (world.sim.clone(), (world, owner))
        };
        at_every_step(
            prepare,
            |(world, owner)| {
                // Who wants a page of his predecessor's from a volume that is gone unwinds.
                let asked = catch_unwind(AssertUnwindSafe(|| world.ask(owner, Request::Settle)));
                asked.map_err(|why| assert!(why.is::<PageUnreadable>()))
            },
            |(mut world, owner), answer, step| {
                assert!(answer.is_ok() || !step.process_survives());
                assert!(
                    !matches!(answer, Ok(Ok(_)))
                        || checkpoints(&world).keys().any(|new| !before.contains_key(new))
                );
                let mut owner = go_on(&mut world, owner, step);
                assert_eq!(picture(&owner), expected);
                world.done(&mut owner, Request::Settle);
                lives_on(world, owner, step);
            },
        );
    }
}
