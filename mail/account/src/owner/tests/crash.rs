//! Crashes the node at every filesystem operation. Afterwards every acknowledged change is present exactly
//! once, and no refused change is present.

use std::sync::Arc;

use nfs_compat::{DirEntry, File, Fs, Metadata, Space};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Maintenance, Refused, Request, Scan};
use crate::owner::{Now, Owner};

const STEPS: u32 = 15;

/// Builds request `number` of the history. It depends only on earlier steps, so all runs are identical.
fn step(world: &mut World, owner: &Owner, number: u32) -> nfs_compat::Result<Request> {
    let inbox = id_of(owner, "INBOX");
    let edit = |numbers: &[u32], flag: &str| {
        Request::Change(Change::EditFlags(EditFlags {
            mailbox: inbox.into(),
            uids: uids(numbers),
            edit: FlagEdit::Add,
            flags: vec![model::Flag::parse(flag).unwrap()],
            unchanged_since: None,
        }))
    };
    Ok(match number {
        0 => world.try_append("INBOX", &["one"], None)?,
        1 => Request::Change(Change::Create { name: name("a/b"), special_use: None }),
        2 => world.try_append("INBOX", &["two"], Some(2))?,
        3 => edit(&[1], "\\Seen"),
        4 => Request::Change(Change::Copy { from: inbox.into(), uids: uids(&[2]), to: name("a/b") }),
        5 => Request::Change(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("a/b") }),
        6 => Request::Maintenance(Maintenance::Flush),
        7 => world.try_append("INBOX", &["three"], Some(3))?,
        8 => edit(&[2, 3], "later"),
        9 => Request::Change(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[3])) }),
        10 => Request::Change(Change::Rename { from: name("a/b"), to: name("c") }),
        11 => Request::Change(Change::Subscribe { name: name("c"), on: true }),
        12 => world.try_append("c", &["four", "five"], None)?,
        13 => replace(world.try_append("INBOX", &["six"], None)?, inbox, 2),
        _ => Request::Scan(Scan::Messages { mailbox: None }),
    })
}

/// How far a run got before it was interrupted.
struct Interrupted {
    acknowledged: usize,
    /// True if the failed step was definitely refused, as opposed to having an unknown outcome.
    refused_cleanly: bool,
    /// True if every step completed.
    complete: bool,
}

fn now_of(number: u32) -> Now {
    Now { unix_us: START_US + u64::from(number) * 10_000_000 }
}

/// Runs the history until it completes or the node is killed. `pictures` receives the client-visible state
/// after each step.
fn run(world: &mut World, mut pictures: Option<&mut Vec<Picture>>) -> Interrupted {
    let mut interrupted = Interrupted { acknowledged: 0, refused_cleanly: false, complete: false };
    world.now = now_of(0);
    let Ok(mut owner) = world.try_open() else { return interrupted };
    if let Some(pictures) = &mut pictures {
        pictures.push(picture(&owner));
    }
    for number in 0..STEPS {
        world.now = now_of(number + 1);
        // Killed while spooling the message, so the owner got no request.
        let Ok(request) = step(world, &owner, number) else { return interrupted };
        match world.try_run(&mut owner, request) {
            Ok(_) => interrupted.acknowledged += 1,
            Err(refused) => {
                interrupted.refused_cleanly = !matches!(refused, Refused::Unknown);
                return interrupted;
            }
        }
        if let Some(pictures) = &mut pictures {
            pictures.push(picture(&owner));
        }
        owner.tick(world.now);
    }
    owner.close(world.now);
    interrupted.complete = true;
    interrupted
}

/// Checks the state found after a crash, and describes any violation.
fn violation(found: &Picture, pictures: &[Picture], interrupted: &Interrupted) -> Option<String> {
    let before = &pictures[interrupted.acknowledged];
    if found == before {
        return None;
    }
    match pictures.get(interrupted.acknowledged + 1) {
        Some(after) if found == after && !interrupted.refused_cleanly => None,
        _ => Some(format!("after {} steps\nfound {found:#?}\nbefore {before:#?}", interrupted.acknowledged)),
    }
}

fn world_with((kind, volume): (StoreKind, Volume), wrap: fn(Arc<dyn Fs>) -> Arc<dyn Fs>) -> World {
    let mut world = World { kind, ..World::new(volume) };
    world.fs = wrap(Arc::clone(&world.fs));
    world
}

/// Crashes the node after every `stride`-th filesystem operation in turn. Returns the violations.
fn crash_everywhere(
    on: (StoreKind, Volume),
    stride: usize,
    wrap: fn(Arc<dyn Fs>) -> Arc<dyn Fs>,
) -> Vec<String> {
    let mut pictures = Vec::new();
    let mut world = world_with(on, wrap);
    assert!(run(&mut world, Some(&mut pictures)).complete, "the history must run when nothing happens");
    assert_eq!(pictures.len() as u32, STEPS + 1);
    let operations = world.sim.operations();
    let mut found_wrong = Vec::new();
    for at in (0..operations).step_by(stride) {
        let mut world = world_with(on, wrap);
        world.sim.stop_after(at);
        let interrupted = run(&mut world, None);
        world.sim.crash(at);
        world.now = now_of(100);
        let mut owner = match world.try_open() {
            Ok(owner) => owner,
            Err(error) => {
                found_wrong.push(format!("killed after {at}: {error}"));
                continue;
            }
        };
        let found = match try_picture(&owner) {
            Ok(found) => found,
            Err(error) => {
                found_wrong.push(format!("killed after {at}: {error}"));
                continue;
            }
        };
        if interrupted.acknowledged > 0
            || found.mailboxes["INBOX"].uid_validity == pictures[0].mailboxes["INBOX"].uid_validity
        {
            found_wrong.extend(
                violation(&found, &pictures, &interrupted)
                    .map(|wrong| format!("killed after {at} of {operations}: {wrong}")),
            );
        }
        found_wrong.extend(
            check_usable(&mut world, &mut owner, &found)
                .map(|wrong| format!("killed after {at}, then: {wrong}")),
        );
    }
    found_wrong
}

/// Checks that the account accepts new mail, rescans, and is unchanged after another restart.
fn check_usable(world: &mut World, owner: &mut Owner, before: &Picture) -> Option<String> {
    let next = before.mailboxes["INBOX"].uid_next;
    let request = world.append("INBOX", &["after"]);
    if let Err(refused) = world.try_run(owner, request) {
        return Some(format!("{refused}"));
    }
    if let Err(refused) = world.try_run(owner, Scan::Messages { mailbox: None }) {
        return Some(format!("{refused}"));
    }
    let mut expected = before.clone();
    let inbox = expected.mailboxes.get_mut("INBOX").unwrap();
    inbox.messages.insert(next, ("after".to_owned(), vec![]));
    inbox.uid_next = next + 1;
    let found = match try_picture(owner) {
        Ok(found) => found,
        Err(error) => return Some(error),
    };
    if found != expected {
        return Some(format!("found {found:#?}\nexpected {expected:#?}"));
    }
    owner.close(world.now);
    let again = picture(&world.open());
    (again != expected).then(|| format!("after another start {again:#?}"))
}

fn same(fs: Arc<dyn Fs>) -> Arc<dyn Fs> {
    fs
}

#[test]
#[ignore = "qualify: the gate does the same on a shared volume and in dbox stores"]
fn acknowledged_changes_survive_a_crash_at_every_operation_on_a_private_volume() {
    let wrong = crash_everywhere((StoreKind::Maildir, Volume::Private), 1, same);
    assert!(wrong.is_empty(), "{} wrong, first: {}", wrong.len(), wrong[0]);
}

#[test]
fn acknowledged_changes_survive_a_crash_at_every_operation_on_a_shared_volume() {
    let wrong = crash_everywhere((StoreKind::Maildir, Volume::Shared), 1, same);
    assert!(wrong.is_empty(), "{} wrong, first: {}", wrong.len(), wrong[0]);
}

#[test]
fn acknowledged_changes_survive_a_crash_at_every_operation_in_mdbox_and_sdbox() {
    for on in [
        (StoreKind::Mdbox, Volume::Private),
        (StoreKind::Mdbox, Volume::Shared),
        (StoreKind::Sdbox, Volume::Shared),
    ] {
        let wrong = crash_everywhere(on, 1, same);
        assert!(wrong.is_empty(), "{on:?}: {} wrong, first: {}", wrong.len(), wrong[0]);
    }
}

/// A filesystem that reports file syncs as successful without performing them.
struct FakeSyncFs(Arc<dyn Fs>);

struct FakeSyncFile(Box<dyn File>);

impl Fs for FakeSyncFs {
    fn open(&self, path: &std::path::Path) -> nfs_compat::Result<Box<dyn File>> {
        self.0.open(path)
    }
    fn open_write(&self, path: &std::path::Path) -> nfs_compat::Result<Box<dyn File>> {
        self.0.open_write(path).map(|file| Box::new(FakeSyncFile(file)) as Box<dyn File>)
    }
    fn create(&self, path: &std::path::Path) -> nfs_compat::Result<Box<dyn File>> {
        self.0.create(path).map(|file| Box::new(FakeSyncFile(file)) as Box<dyn File>)
    }
    fn link(&self, from: &std::path::Path, to: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.link(from, to)
    }
    fn rename(&self, from: &std::path::Path, to: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.rename(from, to)
    }
    fn unlink(&self, path: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.unlink(path)
    }
    fn create_dir(&self, path: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.create_dir(path)
    }
    fn remove_dir(&self, path: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.remove_dir(path)
    }
    fn read_dir(&self, path: &std::path::Path) -> nfs_compat::Result<Vec<DirEntry>> {
        self.0.read_dir(path)
    }
    fn sync_dir(&self, path: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.sync_dir(path)
    }
    fn metadata(&self, path: &std::path::Path) -> nfs_compat::Result<Metadata> {
        self.0.metadata(path)
    }
    fn fresh_dir_metadata(&self, path: &std::path::Path) -> nfs_compat::Result<Metadata> {
        self.0.fresh_dir_metadata(path)
    }
    fn space(&self, path: &std::path::Path) -> nfs_compat::Result<Space> {
        self.0.space(path)
    }
    fn set_modified(&self, path: &std::path::Path, to: std::time::SystemTime) -> nfs_compat::Result<()> {
        self.0.set_modified(path, to)
    }
    fn revalidate(&self, path: &std::path::Path) -> nfs_compat::Result<()> {
        self.0.revalidate(path)
    }
}

impl File for FakeSyncFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> nfs_compat::Result<usize> {
        self.0.read_at(buffer, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> nfs_compat::Result<()> {
        self.0.write_at(bytes, offset)
    }
    fn sync(&self) -> nfs_compat::Result<()> {
        Ok(())
    }
    fn allocate(&self, length: u64) -> nfs_compat::Result<()> {
        self.0.allocate(length)
    }
    fn set_modified(&self, to: std::time::SystemTime) -> nfs_compat::Result<()> {
        self.0.set_modified(to)
    }
    fn metadata(&self) -> nfs_compat::Result<Metadata> {
        self.0.metadata()
    }
    fn path(&self) -> &std::path::Path {
        self.0.path()
    }
}

/// Verifies that the checker can fail.
#[test]
fn a_disk_that_does_not_sync_is_caught_by_the_same_check() {
    let lying = |fs| Arc::new(FakeSyncFs(fs)) as Arc<dyn Fs>;
    assert!(!crash_everywhere((StoreKind::Maildir, Volume::Private), 7, lying).is_empty());
    assert!(!crash_everywhere((StoreKind::Maildir, Volume::Shared), 7, lying).is_empty());
}
