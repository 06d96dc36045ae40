//! The adoption of a folder as one checkpoint.

use super::stores::release;
use super::*;
use crate::api::{EditFlags, FlagEdit};
use crate::owner::tests::external::sync_all;

/// A home with only the store that Dovecot would leave. It has flags, a keyword, a gap in its UIDs and two folders.
fn foreign(kind: StoreKind, volume: Volume) -> SavedWorld {
    let (mut world, mut owner) = with_mail(kind, volume);
    let request = world.append("INBOX", &["three", "four", "five"]);
    world.run(&mut owner, request);

    let directory = match kind {
        StoreKind::Maildir => "Maildir",
        StoreKind::Mdbox => "mdbox",
        StoreKind::Sdbox => "sdbox",
    };
    release(&world, &owner, &Path::new("/old/ada").join(directory)).unwrap();
    for (from, to) in [("/mail", "/former"), ("/old", "/mail")] {
        world.fs.rename(Path::new(from), Path::new(to)).unwrap();
    }

    if kind == StoreKind::Maildir {
        give_foreign_names(&world);
    }
    sync_all(&world, Path::new("/"));
    world.witness.restore(None);
    world.later(1000);
    SavedWorld::of(world)
}

/// A file that Roost has named keeps the entry in its name, which takes a record.
fn give_foreign_names(world: &World) {
    let foreign = |text: &str| {
        let parts = text.split_inclusive('R').map(|part| match part.get(..32) {
            Some(id) if id.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                format!("{}x{}", &part[..16], &part[16..])
            }
            _ => part.to_owned(),
        });
        parts.collect::<String>().replace(".roost", ".mx")
    };

    for (path, octets) in tree(&world.sim, Path::new(HOME)) {
        if path.ends_with("dovecot-uidlist") {
            world.fs.unlink_auxiliary(&path).unwrap();
            let list = foreign(str::from_utf8(&octets).unwrap());
            world.fs.create(&path).unwrap().write_at(list.as_bytes(), 0).unwrap();
        } else if path.to_str().unwrap().contains(".roost,") {
            world.fs.rename(&path, Path::new(&foreign(path.to_str().unwrap()))).unwrap();
        }
    }
}

fn at_once(saved: &SavedWorld) -> World {
    let mut world = saved.restore();
    world.limits.whole_checkpoint_bytes = 0;
    world
}

fn journaled_appends(world: &World) -> usize {
    let journal = Path::new(HOME).join(".roost/j");
    let items = journal::JournalListing::new(&*world.fs, &journal, account()).unwrap();
    let is_append = |item: &journal::JournalItem| matches!(item, journal::JournalItem::Record(entry) if entry.record.op.added().is_some());
    items.map(Result::unwrap).filter(is_append).count()
}

fn details(owner: &Owner) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, entry) in owner.snapshot().mailboxes.iter() {
        let view = entry.view.as_ref().unwrap();
        let recent = view.recent.load(std::sync::atomic::Ordering::Acquire);
        lines.push(format!("{name} {:?} {} {} {recent}", view.highest_modseq, view.unseen, view.size_bytes));
        lines.extend(view.iter().map(|message| format!("{message:?}")));
    }
    lines.push(format!("{} {}", owner.snapshot().messages, owner.snapshot().used_bytes));
    lines
}

#[test]
fn a_checkpoint_gives_the_same_account_as_records() {
    for kind in KINDS {
        let saved = foreign(kind, Volume::Private);
        let mut world = saved.restore();
        let by_records = world.open();
        let expected = (picture(&by_records), details(&by_records));
        assert_eq!(journaled_appends(&world), 5, "{kind:?}");
        drop(by_records);

        let mut world = at_once(&saved);
        for _ in ["adopted", "opened again"] {
            let owner = world.open();
            assert_eq!((picture(&owner), details(&owner)), expected, "{kind:?}");
            assert_eq!(journaled_appends(&world), 0, "{kind:?}");
        }
    }
}

#[test]
fn a_fault_at_any_step_keeps_every_uid_and_flag() {
    for (kind, volume) in [(StoreKind::Maildir, Volume::Shared), (StoreKind::Mdbox, Volume::Private)] {
        let saved = foreign(kind, volume);
        let expected = picture(&saved.restore().open());
        let prepare = || {
            let world = at_once(&saved);
            (world.sim.clone(), world)
        };

        let calls = at_every_step(prepare, World::try_open, |mut world, opened, step| {
            drop(opened);
            let owner = world.open();
            assert_eq!(picture(&owner), expected, "{step:?}");
            assert_usable(world, owner, step);
        });
        assert!(calls > 50, "{calls}");
    }
}

#[test]
fn either_copy_of_the_checkpoint_may_be_lost() {
    let saved = foreign(StoreKind::Maildir, Volume::Private);
    for suffix in [".ckp", ".twin"] {
        let mut world = at_once(&saved);
        let expected = picture(&world.open());

        let files = tree(&world.sim, &Path::new(HOME).join(".roost/c"));
        let lost: Vec<_> = files.keys().filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
        assert!(!lost.is_empty());
        for path in lost {
            world.fs.unlink_auxiliary(path).unwrap();
        }
        assert_eq!(picture(&world.open()), expected);
    }
}

#[test]
fn a_flag_that_only_the_index_has_outlasts_a_crash_and_a_write_back() {
    let (mut world, mut owner) = with_mail(StoreKind::Maildir, Volume::Private);
    // A Maildir has letters for 26 keywords.
    let flags =
        (0..30).map(|number| model::Flag::Keyword(model::Keyword::new(&format!("k{number:02}")).unwrap()));
    let mailbox = id_of(&owner, "INBOX").into();
    let edit = EditFlags {
        mailbox,
        uids: uids(&[2]),
        edit: FlagEdit::Add,
        flags: flags.collect(),
        unchanged_since: None,
    };
    world.run(&mut owner, Change::EditFlags(edit));
    let expected = picture(&owner);

    release(&world, &owner, Path::new("/old/ada/Maildir")).unwrap();
    for (from, to) in [("/mail", "/former"), ("/old", "/mail")] {
        world.fs.rename(Path::new(from), Path::new(to)).unwrap();
    }
    give_foreign_names(&world);
    sync_all(&world, Path::new("/"));
    world.witness.restore(None);
    world.limits.whole_checkpoint_bytes = 0;

    for round in 0..3 {
        let mut owner = world.open();
        world.run(&mut owner, Scan::Messages { mailbox: None });
        assert_eq!(picture(&owner).flags("INBOX", 2), expected.flags("INBOX", 2));
        assert_eq!(journaled_appends(&world), 0);

        if round == 1 {
            world.run(&mut owner, Maintenance::Flush);
        }
        drop(owner);
        world.sim.crash(round);
    }
}
