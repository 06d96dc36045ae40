//! Conversions, object storage, retention and mbox files.

use std::time::Duration;

use nfs_compat::{File, Fs, Result};
use parking_lot::Mutex;
use store::bucket::{Bucket, Upload};
use store::format::dbox::DboxKind;
use store::transform::CompressionFormat;

use super::*;
use crate::api::admin::{Conversion, Restore, Restored};
use crate::api::import::{Import, ImportChanges};
use crate::api::{Refused, Reply};

const FORMATS: [Option<DboxKind>; 4] =
    [None, Some(DboxKind::OfMany), Some(DboxKind::OfOne), Some(DboxKind::Objects)];

/// A bucket on the simulated disk, so that a fault can hit a request before or after it takes effect.
struct SimBucket {
    fs: SimFs,
    /// All uploads, which a test can deliver late or again.
    sent: Mutex<Vec<(String, Vec<u8>)>>,
}

impl Bucket for SimBucket {
    fn put(&self, name: &str, bytes: Vec<u8>) -> Result<Upload> {
        let (fs, name) = (self.fs.clone(), name.to_owned());
        self.sent.lock().push((name.clone(), bytes.clone()));
        // The slowest possible upload: nothing arrives until it is awaited.
        Ok(Box::new(move || nfs_compat::publish(&fs, Path::new("/bucket"), &name, &bytes)))
    }

    fn open(&self, name: &str, _: bool) -> Result<Box<dyn File>> {
        self.fs.open(&Path::new("/bucket").join(name))
    }

    fn list(&self) -> Result<Vec<(String, u64)>> {
        let names = self
            .fs
            .read_dir(Path::new("/bucket"))?
            .into_iter()
            .map(|entry| entry.name.into_string().unwrap());
        Ok(names.filter(|name| !name.starts_with('.')).map(|name| (name, 1)).collect())
    }

    fn delete(&self, names: &[String]) -> Result<()> {
        names.iter().try_for_each(|name| self.fs.unlink(&Path::new("/bucket").join(name)))
    }
}

fn in_format(format: Option<DboxKind>) -> (World, Owner, Arc<SimBucket>) {
    let mut world = World {
        kind: KINDS[FORMATS.iter().position(|known| *known == format).unwrap() % 3],
        ..World::new(Volume::Shared)
    };
    let bucket = Arc::new(SimBucket { fs: world.sim.clone(), sent: Mutex::default() });
    world.fs.create_dir_all(Path::new("/bucket")).unwrap();
    (world.storage.bucket, world.storage.prefers_objects) =
        (Some(bucket.clone() as _), format == Some(DboxKind::Objects));
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Sent"), special_use: None });
    for (mailbox, text) in [("INBOX", "one"), ("Sent", "two")] {
        add(&mut world, &mut owner, mailbox, text);
    }
    (world, owner, bucket)
}

/// Returns whether the conversion has finished.
fn step(world: &mut World, owner: &mut Owner, to: Option<DboxKind>) -> Result<bool, Refused> {
    world.later(1);
    let Reply::Converted(progress) = owner
        .commit(world.now, vec![Request::Maintenance(Maintenance::Convert(Conversion::ToFormat(to)))])
        .remove(0)?
        .reply
    else {
        unreachable!()
    };
    Ok(progress.is_finished && progress.unreadable.is_empty() && progress.unknown_files == 0)
}

fn files_with(world: &World, text: &str) -> usize {
    let files = [HOME, "/bucket"].into_iter().flat_map(|directory| tree(&world.sim, Path::new(directory)));
    files.filter(|(_, bytes)| String::from_utf8_lossy(bytes).contains(&wire(text))).count()
}

#[test]
fn a_fault_at_any_step_of_a_conversion_loses_nothing_and_the_next_run_completes_it() {
    let pairs = [(0, 0), (0, 1), (1, 3), (3, 0), (1, 1), (1, 0), (1, 2), (2, 1), (0, 3), (3, 3)];
    for (from, to) in pairs[..testkit::size("ROOST_CONVERSIONS", 4, 10) as usize]
        .iter()
        .map(|(from, to)| (FORMATS[*from], FORMATS[*to]))
    {
        let (mut world, owner, _) = in_format(from);
        world.storage.encoding.compression = Some(CompressionFormat::Gzip);
        let (expected, saved) = (picture(&owner), SavedWorld::of(world));
        let prepare = || {
            let mut world = saved.restore();
            let owner = world.open();
            (world.sim.clone(), (world, owner))
        };
        at_every_step(
            prepare,
            |(world, owner)| step(world, owner, to),
            |(mut world, owner), _, fault| {
                let mut owner = keep_or_reopen(&mut world, owner, fault);
                assert_eq!(picture(&owner), expected, "{from:?} to {to:?}");
                assert!(step(&mut world, &mut owner, to).unwrap());
                assert_eq!(
                    (files_with(&world, "one"), &picture(&owner)),
                    (0, &expected),
                    "{from:?} to {to:?}"
                );
                assert_usable(world, owner, fault);
            },
        );
    }
}

#[test]
fn changes_during_a_conversion_are_kept_and_old_snapshots_stay_readable() {
    for (from, to) in
        FORMATS.into_iter().flat_map(|from| FORMATS.map(|to| (from, to))).filter(|(from, to)| from != to)
    {
        let (mut world, mut owner, _) = in_format(from);
        let request = world.append("INBOX", &["more"; 40]);
        world.run(&mut owner, request);
        let (inbox, reader) =
            (owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap(), owner.reader());
        assert!(!step(&mut world, &mut owner, to).unwrap());
        let all = uids(&(2..42).collect::<Vec<_>>());
        world.run(&mut owner, Change::Copy { from: inbox.id.into(), uids: all.clone(), to: name("INBOX") });
        world.run(&mut owner, Change::Move { from: inbox.id.into(), uids: all, to: name("Sent") });
        world.run(&mut owner, Change::Rename { from: name("Sent"), to: name("Old") });
        let expected = picture(&owner);
        assert!((0..9).any(|_| step(&mut world, &mut owner, to).unwrap()));
        assert!(inbox.iter().all(|message| reader.open(inbox.id, &message).is_ok()));
        let mut owner = world.open();
        assert_eq!((picture(&owner), files_with(&world, "two")), (expected, 1), "{from:?} to {to:?}");
        assert_eq!(verified(&mut owner, world.now).problems, []);
    }
}

#[test]
fn failed_late_and_repeated_uploads_lose_nothing_and_their_objects_are_collected() {
    let (world, _, bucket) = in_format(Some(DboxKind::Objects));
    let saved = SavedWorld::of(world);
    let prepare = || {
        let mut world = saved.restore();
        let (owner, request) = (world.open(), world.append("INBOX", &["three", "four"]));
        bucket.sent.lock().truncate(2);
        (world.sim.clone(), (world, owner, Some(request), false))
    };
    at_every_step(
        prepare,
        |(world, owner, request, is_stored)| {
            *is_stored = world.try_run(owner, request.take().unwrap()).is_ok()
        },
        |(mut world, owner, _, is_stored), _, fault| {
            let mut owner = keep_or_reopen(&mut world, owner, fault);
            let count = picture(&owner).texts("INBOX").len();
            assert!(count == 3 || count == 1 && !is_stored);
            let sent = bucket.sent.lock().clone();
            sent.into_iter().for_each(|(name, bytes)| bucket.put(&name, bytes).unwrap()().unwrap());
            purge(&mut world, &mut owner, 1);
            assert_eq!(bucket.list().unwrap().len(), count);
            assert_usable(world, owner, fault);
        },
    );
}

#[test]
fn a_stale_owner_deletes_no_object_of_its_successor_and_objects_outlive_the_home() {
    let (mut world, mut stale, _) = in_format(Some(DboxKind::Objects));
    let mut owner = world.open();
    add(&mut world, &mut owner, "INBOX", "three");
    world.later(1000);
    world.run(&mut stale, Maintenance::Purge);
    assert!(step(&mut world, &mut stale, None).is_err());
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "one"), (2, "three")]);
    nfs_compat::probe::remove_all(&*world.fs, Path::new(HOME)).unwrap();
    world.witness.restore(None);
    let recovered = picture(&world.open());
    assert_eq!((recovered.texts("INBOX").len(), recovered.texts("Sent").len()), (2, 1));
}

#[test]
fn removed_mail_outlives_purges_and_conversions_until_its_period_and_hold_have_ended() {
    const DAY: u64 = 86_400;
    let hold = |value| {
        Request::Import(Import::Changes(ImportChanges {
            notes: vec![(crate::owner::ops::retention::LEGAL_HOLD.into(), value)],
            ..Default::default()
        }))
    };
    for (index, format) in FORMATS.into_iter().enumerate() {
        let (mut world, ..) = in_format(format);
        (world.limits.retention, world.limits.autoexpunge) =
            (Duration::from_secs(100 * DAY), vec![("INB*".into(), Duration::from_secs(DAY))]);
        let mut owner = world.open();
        world.run(&mut owner, Change::Delete { name: name("Sent") });
        let after = |world: &mut World, days: u64| {
            world.later(days * DAY);
            let mut owner = world.open();
            for _ in 0..2 {
                owner.tick(world.now);
                world.later(1000);
                world.run(&mut owner, Maintenance::Purge);
            }
            world.run(&mut owner, Maintenance::Flush);
            let is_protected = world.run(&mut owner, Maintenance::Restore(Restore::DeletionObstacle))
                != Reply::Restored(Restored::DeletionObstacle(None));
            (
                (
                    owner.snapshot().messages,
                    files_with(world, "one") + files_with(world, "two"),
                    is_protected,
                ),
                owner,
            )
        };
        assert_eq!(after(&mut world, 0).0, (1, 2, true));
        let (state, mut owner) = after(&mut world, 99);
        assert_eq!(state, (0, 2, true), "{format:?}");
        world.run(&mut owner, hold(Some(vec![1])));
        assert!(step(&mut world, &mut owner, FORMATS[(index + 1) % 4]).unwrap());
        let (state, mut owner) = after(&mut world, 999);
        assert_eq!(state, (0, 2, true), "{format:?}");
        world.run(&mut owner, hold(None));
        assert_eq!(after(&mut world, 0).0, (0, 0, false), "{format:?}");
    }
}

#[test]
fn a_fault_at_any_step_of_reading_an_mbox_neither_loses_nor_repeats_mail() {
    let entry = |fields: &str, text| format!("From a Mon Jan  1 00:00:00 2024\n{fields}{}\n", wire(text));
    let old = entry("X-IMAPbase: 77 9\nX-UID: 4\n", "one") + &entry("X-UID: 6\n", "two");
    let mut world = World::new(Volume::Private);
    world.storage.mbox = Some(store::dovecot::MboxStore {
        root: "/mail/ada/mail".into(),
        inbox: Some("/spool".into()),
        local_to_unix: |time| time,
    });
    for (text, count) in [(old.clone(), 2), (old + &entry("", "three") + &entry("", "four"), 4)] {
        nfs_compat::publish(&*world.fs, Path::new("/"), "spool", text.as_bytes()).unwrap();
        let saved = SavedWorld::of(world);
        at_every_step(
            || (saved.world.sim.clone(), saved.restore()),
            |world| drop(world.try_open()),
            |mut world, _, _| {
                let shown = picture(&world.open());
                assert_eq!(shown.texts("INBOX")[..2], [(4, "one"), (6, "two")]);
                assert_eq!(shown.texts("INBOX").len(), count);
            },
        );
        world = saved.restore();
        world.open().close(world.now);
    }
}

#[test]
fn the_scan_of_an_unchanged_mbox_lists_no_other_files() {
    let entry = |text| format!("From a Mon Jan  1 00:00:00 2024\n{}\n", wire(text));
    let root = Path::new("/mail/ada/mail");
    let mut world = World::new(Volume::Private);
    world.storage.mbox =
        Some(store::dovecot::MboxStore { root: root.into(), inbox: None, local_to_unix: |time| time });
    world.fs.create_dir_all(root).unwrap();
    nfs_compat::publish(&*world.fs, root, "Work", entry("one").as_bytes()).unwrap();
    let mut owner = world.open();
    let scan = || crate::Scan::Messages { mailbox: Some(id_of(&owner, "Work")) };
    let [unchanged, changed] = [scan(), scan()];

    let listings = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&listings);
    world.sim.fail_when(nfs_compat::ErrorKind::Failed, move |call| {
        *counted.lock() +=
            u32::from(call.operation == nfs_compat::sim::Operation::ReadDir && call.path == root);
        false
    });
    world.run(&mut owner, unchanged);
    assert_eq!(*listings.lock(), 0);

    nfs_compat::publish(&*world.fs, root, "Work", (entry("one") + &entry("two")).as_bytes()).unwrap();
    world.run(&mut owner, changed);
    assert_eq!(picture(&owner).texts("Work"), [(1, "one"), (2, "two")]);
}
