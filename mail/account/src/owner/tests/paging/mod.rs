//! Paging: only the parts of a large account that are in use stay in memory.

mod handover;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nfs_compat::sim::Operation;
use nfs_compat::{ErrorKind, Fs, SimFs};
use parking_lot::Mutex;
use store::heal::DamageKind;

use super::recovery::paths;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Maintenance, Request, Scan};
use crate::owner::Owner;
use crate::owner::state::paging::{IDLE_US, PageUnreadable};

const MESSAGES: u32 = 1500;

/// Builds and closes a large account. All but the last 100 INBOX messages are seen, and INBOX was scanned
/// twice. The pages are on the returned local disk.
fn large(kind: StoreKind) -> (World, SimFs, Picture) {
    large_on(Volume::Private, kind)
}

fn large_on(volume: Volume, kind: StoreKind) -> (World, SimFs, Picture) {
    let (mut world, disk) = (World::new(volume), SimFs::new(9));
    (world.kind, world.paging.fs, world.paging.messages_min) = (kind, Arc::new(disk.clone()), 1000);
    world.paging.names_min = 1000;
    world.limits.whole_checkpoint_bytes = 10_000;
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("other"), special_use: None });
    for hundred in 0..MESSAGES / 100 {
        let texts: Vec<_> = (0..100).map(|message| format!("{hundred} {message}")).collect();
        let request = world.append("INBOX", &texts.iter().map(String::as_str).collect::<Vec<_>>());
        world.run(&mut owner, request);
    }
    flag(&mut world, &mut owner, &(1..=MESSAGES - 100).collect::<Vec<_>>(), "\\Seen");
    flag(&mut world, &mut owner, &[700], "later");
    world.run(&mut owner, Maintenance::Flush);
    for _ in 0..2 {
        world.later(3);
        rescan(&mut world, &mut owner);
    }
    owner.close(world.now);
    let picture = picture(&owner);
    (world, disk, picture)
}

fn flag(world: &mut World, owner: &mut Owner, numbers: &[u32], flag: &str) {
    let (mailbox, flags) = (id_of(owner, "INBOX").into(), vec![model::Flag::parse(flag).unwrap()]);
    let edit = EditFlags { mailbox, uids: uids(numbers), edit: FlagEdit::Add, flags, unchanged_since: None };
    world.run(owner, Change::EditFlags(edit));
}

/// Rescans INBOX, as SELECT does.
fn rescan(world: &mut World, owner: &mut Owner) {
    let mailbox = Some(id_of(owner, "INBOX"));
    world.run(owner, Scan::Messages { mailbox });
}

fn stay_idle(world: &mut World, owner: &mut Owner) {
    for _ in 0..2 {
        world.now.unix_us += IDLE_US;
        if owner.wants_tick().is_some_and(|wanted| wanted <= world.now.unix_us) {
            owner.tick(world.now);
        }
    }
}

/// Runs `work` and returns the path of each `operation` call that it made.
fn trace_calls(disk: &SimFs, operation: Operation, work: impl FnOnce()) -> Vec<PathBuf> {
    let paths = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&paths);
    disk.fail_when(ErrorKind::Stale, move |call| {
        noted.lock().extend((call.operation == operation).then(|| call.path.to_owned()));
        false
    });
    work();
    disk.clear_faults();
    std::mem::take(&mut paths.lock())
}

fn kinds(owner: &mut Owner) -> Vec<DamageKind> {
    owner.take_healed().iter().map(|healed| healed.kind).collect()
}

fn garble(fs: &SimFs, path: &Path, from: u64) {
    fs.set_now(fs.now() + std::time::Duration::from_secs(1));
    let file = fs.open_write(path).unwrap();
    file.write_at(&vec![0x5a; (file.metadata().unwrap().length - from) as usize], from).unwrap();
}

#[test]
fn open_and_select_read_one_page_and_no_checkpoint_or_message_directory() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox] {
        let (mut world, disk, before) = large(kind);
        let (volume, mut owner) = (world.sim.clone(), None);
        let mut select = || {
            let owner = owner.insert(world.open());
            owner.tick(world.now);
            rescan(&mut world, owner);
            let inbox = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
            assert_eq!(
                (inbox.len(), inbox.unseen, inbox.first_unseen()),
                (MESSAGES, 100, Some(MESSAGES - 100))
            );
            assert_eq!((inbox.changed_after(inbox.highest_modseq).count(), inbox.deleted().count()), (0, 0));
        };
        // Expect the header and the data that it points to (twice for a Maildir), and one page. The simulator
        // makes one read in eight a short read.
        let reads = trace_calls(&disk, Operation::Read, &mut select).len();
        assert!((3..=8).contains(&reads), "{kind:?}: {reads}");
        assert!(
            !trace_calls(&volume, Operation::Read, &mut select)
                .iter()
                .any(|path| path.starts_with("/mail/ada/.roost/c"))
        );
        assert!(
            !trace_calls(&volume, Operation::ReadDir, &mut select).contains(&"/mail/ada/Maildir/cur".into())
        );
        assert_eq!(picture(owner.as_ref().unwrap()), before);
    }
}

#[test]
fn claiming_recent_in_an_mdbox_reads_no_page_for_write_back() {
    let (mut world, disk, _) = large(StoreKind::Mdbox);
    let mut owner = world.open();
    assert_eq!(owner.snapshot().by_name(&name("INBOX")).unwrap().view.as_ref().unwrap().claim_recent(), 0);
    assert_eq!(trace_calls(&disk, Operation::Read, || owner.tick(world.now)).len(), 0);
}

#[test]
fn idle_pages_are_evicted_even_while_a_reader_holds_the_view() {
    let (mut world, disk, before) = large(StoreKind::Mdbox);
    let mut owner = world.open();
    let inbox = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
    let reads =
        || trace_calls(&disk, Operation::Read, || assert_eq!(inbox.iter().count() as u32, MESSAGES)).len();
    let all = 2 * MESSAGES.div_ceil(64) as usize;
    assert!(reads() >= all && reads() == 0);
    stay_idle(&mut world, &mut owner);
    assert!(reads() >= all && picture(&owner) == before);
}

#[test]
fn a_change_reads_a_few_pages_and_lists_no_directory() {
    let (mut world, disk, _) = large(StoreKind::Maildir);
    world.later(86_400);
    let (mut owner, volume) = (world.open(), world.sim.clone());
    let inbox = id_of(&owner, "INBOX").into();
    let changes = [
        world.deliver("new", 7),
        Request::Change(Change::Expunge { mailbox: inbox, which: Expunge::Exactly(uids(&[5])) }),
        Request::Change(Change::Move { from: inbox, uids: uids(&[700]), to: name("other") }),
        Request::Change(Change::Copy { from: inbox, uids: uids(&[1450]), to: name("other") }),
    ];
    let listed = trace_calls(&volume, Operation::ReadDir, || {
        for change in changes {
            let pages = trace_calls(&disk, Operation::Read, || _ = world.run(&mut owner, change));
            assert!(pages.len() <= 16, "{}", pages.len());
        }
        flag(&mut world, &mut owner, &[900], "\\Flagged");
        world.later(3);
        owner.tick(world.now);
        rescan(&mut world, &mut owner);
    });
    assert!(!listed.contains(&"/mail/ada/Maildir/cur".into()), "{listed:?}");
    let after = picture(&owner);
    assert_eq!(
        (after.texts("other"), after.texts("INBOX").len() as u32),
        (vec![(1, "6 99"), (2, "14 49")], MESSAGES - 1)
    );
    let names = volume.read_dir("/mail/ada/Maildir/cur".as_ref()).unwrap();
    assert_eq!(names.iter().filter(|file| file.name.to_string_lossy().ends_with(":2,FS")).count(), 1);
    assert_eq!(verified(&mut owner, world.now).problems, []);
}

#[test]
fn external_maildir_changes_are_detected_while_file_names_are_paged_out() {
    let (mut world, _, _) = large(StoreKind::Maildir);
    let cur = Path::new("/mail/ada/Maildir/cur");
    for (round, is_closed) in [true, false].into_iter().enumerate() {
        let mut owner = (!is_closed).then(|| world.open());
        owner.iter_mut().for_each(|owner| stay_idle(&mut world, owner));
        let mut names: Vec<_> = world
            .fs
            .read_dir(cur)
            .unwrap()
            .into_iter()
            .map(|file| file.name.into_string().unwrap())
            .collect();
        names.retain(|name| name.ends_with(":2,S"));
        world.fs.unlink(&cur.join(&names[0])).unwrap();
        world.fs.rename(&cur.join(&names[1]), &cur.join(names[1].replace(":2,S", ":2,RS"))).unwrap();
        let mut owner = owner.unwrap_or_else(|| world.open());
        rescan(&mut world, &mut owner);
        let inbox = &picture(&owner).mailboxes["INBOX"].messages;
        let answered =
            inbox.values().filter(|(_, flags)| flags.iter().any(|flag| flag == "\\Answered")).count();
        assert_eq!((inbox.len(), answered), (MESSAGES as usize - 1 - round, 1 + round));
        world.later(3);
        rescan(&mut world, &mut owner);
        owner.close(world.now);
    }
}

#[test]
fn an_external_keyword_removal_is_detected_after_file_names_were_evicted() {
    let (mut world, disk, _) = large(StoreKind::Maildir);
    // Without these files, the owner lists the mailbox.
    disk.unlink(&world.paging.path).unwrap();
    world.fs.unlink(Path::new("/mail/ada/.roost/scanned")).unwrap();
    let (mut owner, cur) = (world.open(), Path::new("/mail/ada/Maildir/cur"));
    rescan(&mut world, &mut owner);
    stay_idle(&mut world, &mut owner);
    let mut names = world.fs.read_dir(cur).unwrap().into_iter().map(|file| file.name.into_string().unwrap());
    let name = names.find(|name| name.ends_with(":2,Sa")).unwrap();
    world.fs.rename(&cur.join(&name), &cur.join(name.trim_end_matches('a'))).unwrap();
    rescan(&mut world, &mut owner);
    assert_eq!(picture(&owner).flags("INBOX", 700), ["\\Seen"]);
}

#[test]
fn flag_changes_do_not_rewrite_the_uidlist() {
    let (mut world, _, _) = large(StoreKind::Maildir);
    let (mut owner, list) = (world.open(), Path::new("/mail/ada/Maildir/dovecot-uidlist"));
    let before = world.fs.metadata(list).unwrap().inode;
    flag(&mut world, &mut owner, &[900], "\\Flagged");
    owner.close(world.now);
    assert_eq!(world.fs.metadata(list).unwrap().inode, before);
}

#[test]
fn pages_garbled_under_a_reader_are_rebuilt_transparently_and_reported() {
    for with_checkpoints in [false, true] {
        let (mut world, disk, before) = large(StoreKind::Mdbox);
        let mut owner = world.open();
        garble(&disk, &world.paging.path, 0);
        paths(&world, "c").iter().filter(|_| with_checkpoints).for_each(|path| garble(&world.sim, path, 30));
        assert_eq!(picture(&owner), before);
        flag(&mut world, &mut owner, &[3], "\\Flagged");
        owner.tick(world.now);
        assert_eq!(kinds(&mut owner), [DamageKind::Cache]);
        let after = picture(&owner);
        drop(owner);
        let mut owner = world.open();
        assert_eq!(picture(&owner), after);
        owner.tick(world.now);
        assert_eq!((kinds(&mut owner), verified(&mut owner, world.now).problems), (vec![], vec![]));
    }
}

#[test]
fn the_account_opens_unchanged_wherever_the_page_file_is_garbled_or_truncated() {
    let (mut world, disk, before) = large(StoreKind::Mdbox);
    let (path, sound) = (world.paging.path.clone(), disk.snapshot());
    let length = disk.metadata(&path).unwrap().length;
    for (at, is_cut) in
        [0, 9, 20, length / 3, length - 100].into_iter().flat_map(|at| [(at, false), (at, true)])
    {
        disk.restore(&sound);
        if is_cut {
            let left = disk.read(&path, at).unwrap();
            disk.unlink(&path).unwrap();
            disk.create(&path).unwrap().write_at(&left, 0).unwrap();
        } else {
            disk.open_write(&path).unwrap().write_at(b"garbage", at).unwrap();
        }
        let mut owner = world.open();
        assert_eq!(picture(&owner), before, "{at}");
        assert!(at == length / 3 && !is_cut || kinds(&mut owner) == [DamageKind::Cache], "{at}");
    }
}

#[test]
fn pages_do_not_hide_a_checkpoint_that_was_garbled() {
    let (mut world, _, before) = large(StoreKind::Mdbox);
    paths(&world, "c")
        .iter()
        .filter(|path| path.extension().is_some_and(|end| end == "ckp"))
        .for_each(|path| garble(&world.sim, path, 30));
    let mut owner = world.open();
    assert_eq!((kinds(&mut owner), picture(&owner)), (vec![DamageKind::Checkpoint], before));
}

#[test]
fn pages_of_an_older_checkpoint_are_ignored() {
    let (mut world, disk, _) = large(StoreKind::Maildir);
    let old = disk.snapshot();
    let mut owner = world.open();
    flag(&mut world, &mut owner, &[3], "\\Flagged");
    world.run(&mut owner, Maintenance::Flush);
    let after = picture(&owner);
    drop(owner);
    // The local pages are outdated, as if another node had owned the account meanwhile.
    disk.restore(&old);
    assert_eq!(picture(&world.open()), after);
}

#[test]
fn an_unrecoverable_page_unwinds_and_invalidates_the_page_file() {
    let (mut world, disk, _) = large(StoreKind::Mdbox);
    let owner = world.open();
    garble(&disk, &world.paging.path, 0);
    [paths(&world, "c"), paths(&world, "j")].concat().iter().for_each(|path| garble(&world.sim, path, 30));
    let unwound = catch_unwind(AssertUnwindSafe(|| picture(&owner))).unwrap_err();
    assert!(unwound.is::<PageUnreadable>());
    assert_eq!(disk.read(&world.paging.path, 8).unwrap(), [0; 8], "the page file is invalidated");
}

#[test]
fn everything_stays_in_memory_if_the_local_disk_is_full() {
    let (mut world, disk, before) = large(StoreKind::Mdbox);
    disk.unlink(&world.paging.path).unwrap();
    disk.full_after(Some(1 << 20));
    let mut owner = world.open();
    stay_idle(&mut world, &mut owner);
    assert_eq!((picture(&owner), disk.exists(&world.paging.path).unwrap()), (before, false));
}
