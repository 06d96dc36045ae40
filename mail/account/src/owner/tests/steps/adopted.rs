//! An mdbox or sdbox that is adopted from Dovecot and keeps its format.

use super::stores::release;
use super::*;
use crate::owner::recovery::accept_loss::LossReport;
use crate::owner::tests::external::sync_all;

const BOXES: [StoreKind; 2] = [StoreKind::Mdbox, StoreKind::Sdbox];

fn legacy_dir(kind: StoreKind) -> PathBuf {
    Path::new(HOME).join(if kind == StoreKind::Mdbox { "mdbox" } else { "sdbox" })
}

fn roost_dir(kind: StoreKind) -> PathBuf {
    legacy_dir(kind).with_extension("roost")
}

/// Builds a home that contains only a Dovecot store at `root`, with `texts` in INBOX and one message in Sent.
/// The format for new accounts is Maildir.
fn legacy_world_at(root: &Path, kind: StoreKind, volume: Volume, texts: &[&str]) -> World {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Sent"), special_use: None });
    texts.iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
    add(&mut world, &mut owner, "Sent", "sent");
    release(&world, &owner, &Path::new("/old").join(root.strip_prefix("/mail").unwrap())).unwrap();
    for (from, to) in [("/mail", "/former"), ("/old", "/mail")] {
        world.fs.rename(Path::new(from), Path::new(to)).unwrap();
    }
    sync_all(&world, Path::new("/"));
    world.witness.restore(None);
    world.later(1000);
    World { kind: StoreKind::Maildir, ..world }
}

fn legacy_world(kind: StoreKind, volume: Volume) -> World {
    legacy_world_at(&legacy_dir(kind), kind, volume, &["one", "two"])
}

fn copy(world: &mut World, owner: &mut Owner, number: u32, to: &str) {
    let from = id_of(owner, "INBOX").into();
    world.run(owner, Change::Copy { from, uids: uids(&[number]), to: name(to) });
}

/// Counts the occurrences of a message in the files below `directory`.
fn occurrences(world: &World, directory: &Path, text: &str) -> usize {
    let files = tree(&world.sim, directory).into_values();
    files.map(|octets| String::from_utf8_lossy(&octets).matches(&wire(text)).count()).sum()
}

/// Deletes the journal and all checkpoints.
fn lose_journal(world: &mut World) {
    for part in [".roost/j", ".roost/c"] {
        tree(&world.sim, &Path::new(HOME).join(part)).keys().for_each(|path| world.fs.unlink(path).unwrap());
    }
    sync_all(world, Path::new("/"));
    world.later(60);
}

fn texts<'a>(shown: &'a Picture, mailbox: &str) -> Vec<&'a str> {
    shown.texts(mailbox).into_iter().map(|(_, text)| text).collect()
}

#[test]
fn an_adopted_store_gets_new_mail_in_its_own_format_and_a_copy_uses_no_space() {
    for (kind, prefix) in BOXES.into_iter().zip(["m.", "u."]) {
        for root in [legacy_dir(kind), Path::new(HOME).join("mail"), HOME.into()] {
            let mut world = legacy_world_at(&root, kind, Volume::Private, &["one", "two"]);
            let old = tree(&world.sim, &root);
            let mut owner = world.open();
            add(&mut world, &mut owner, "INBOX", "new");
            copy(&mut world, &mut owner, 1, "Sent");
            world.run(&mut owner, Change::Subscribe { name: name("Sent"), on: true });
            purge(&mut world, &mut owner, 2);
            owner.close(world.now);
            let shown = picture(&world.open());
            assert_eq!(shown.texts("INBOX"), [(1, "one"), (3, "new")]);
            assert_eq!(shown.texts("Sent"), [(1, "sent"), (2, "one")]);
            let new = tree(&world.sim, &roost_dir(kind).join("storage"));
            let names: Vec<_> = new.keys().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
            assert!(matches!(names[..], [name] if name.starts_with(prefix)), "{names:?} beside {root:?}");
            assert_eq!(["one", "new"].map(|text| occurrences(&world, Path::new(HOME), text)), [1, 1]);
            let mut now = tree(&world.sim, &root);
            now.retain(|path, _| !path.starts_with(roost_dir(kind)) && !path.starts_with("/mail/ada/.roost"));
            assert!(now == old, "the legacy store must be unchanged");
            // An unaware delivery agent or an earlier release may create this directory.
            world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
            assert_eq!(picture(&world.open()), shown, "{root:?}");
        }
    }
}

#[test]
fn an_account_with_a_maildir_beside_the_legacy_store_keeps_using_it() {
    for kind in BOXES {
        let mut world = legacy_world(kind, Volume::Private);
        world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
        for text in ["new", "newer"] {
            let mut owner = world.open();
            add(&mut world, &mut owner, "INBOX", text);
            assert_eq!(occurrences(&world, Path::new("/mail/ada/Maildir"), text), 1);
        }
        assert_eq!(texts(&picture(&world.open()), "INBOX"), ["one", "two", "new", "newer"]);
        assert!(!world.fs.exists(&roost_dir(kind)).unwrap());
    }
}

#[test]
fn a_copys_uid_is_not_reused_after_an_adopted_store_loses_its_journal() {
    for kind in BOXES {
        let mut world = legacy_world(kind, Volume::Private);
        let mut owner = world.open();
        copy(&mut world, &mut owner, 1, "Sent");
        drop(owner);
        lose_journal(&mut world);
        world.witness.restore(None);
        let mut owner = world.open();
        add(&mut world, &mut owner, "Sent", "new");
        assert!(matches!(picture(&owner).texts("Sent")[..], [(1, "sent"), (3.., "new")]));
    }
}

/// Builds an account with adopted and new mail, then deletes its journal. One adopted message also has a file
/// in Roost's store.
fn without_journal(kind: StoreKind, volume: Volume) -> World {
    let mut world = legacy_world(kind, volume);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Later"), special_use: None });
    for (mailbox, text) in [("INBOX", "new"), ("Sent", "answer"), ("Later", "plan")] {
        add(&mut world, &mut owner, mailbox, text);
    }
    let sent = owner.snapshot().by_name(&name("Sent")).unwrap().view.clone().unwrap();
    assert!(owner.setup.format.restore_body(sent.id, &sent.by_uid(uid(1)).unwrap().base).unwrap());
    drop(owner);
    lose_journal(&mut world);
    world
}

fn assert_all_once(owner: &Owner) {
    let shown = picture(owner);
    assert!(matches!(shown.texts("INBOX")[..], [(1, "one"), (2, "two"), (4.., "new")]), "{shown:?}");
    assert!(matches!(shown.texts("Sent")[..], [(1, "sent"), (3.., "answer")]), "{shown:?}");
    assert_eq!(texts(&shown, "Later"), ["plan"]);
}

#[test]
#[ignore = "qualify: replays thousands of steps"]
fn a_fault_at_any_step_of_journal_recovery_keeps_adopted_and_new_mail_exactly_once() {
    for kind in BOXES {
        let world = without_journal(kind, Volume::Private);
        world.witness.restore(None);
        let saved = SavedWorld::of(world);
        let prepare = || {
            let world = saved.restore();
            (world.sim.clone(), world)
        };
        let calls = at_every_step(prepare, World::try_open, |mut world, opened, step| {
            drop(opened);
            let owner = world.open();
            assert_all_once(&owner);
            assert_usable(world, owner, step);
        });
        assert!(calls > 50, "{calls}");
    }
}

#[test]
fn accepting_the_loss_of_the_whole_journal_recovers_adopted_mail() {
    for kind in BOXES {
        let mut world = without_journal(kind, Volume::Shared);
        let setup = world.setup().unwrap();
        assert_all_once(&LossReport::assess(&setup).unwrap().unwrap().accept(setup, world.now).unwrap());
        assert_all_once(&world.open());
    }
}

#[test]
fn no_uid_is_reused_after_a_journal_loss_with_a_maildir_beside_the_legacy_store() {
    let mut world = legacy_world(StoreKind::Mdbox, Volume::Shared);
    world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
    let mut owner = world.open();
    ["removed", "new"].into_iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
    remove(&mut world, &mut owner, &[3]);
    drop(owner);
    lose_journal(&mut world);
    let setup = world.setup().unwrap();
    let mut owner = LossReport::assess(&setup).unwrap().unwrap().accept(setup, world.now).unwrap();
    world.run(&mut owner, Scan::Messages { mailbox: None });
    add(&mut world, &mut owner, "INBOX", "newer");
    let shown = picture(&owner);
    assert!(
        matches!(shown.texts("INBOX")[..], [(1, "one"), (2, "two"), (4.., "new"), (5.., "newer")]),
        "{shown:?}"
    );
}

/// A Maildir has no marker for an unfinished search, so only the journal can show the next owner that there
/// was a loss.
#[test]
#[ignore = "qualify: replays thousands of steps"]
fn resuming_an_interrupted_adoption_after_a_loss_reuses_no_uid() {
    for (kind, volume) in BOXES.into_iter().zip([Volume::Shared, Volume::Private]) {
        let mut world = legacy_world(kind, volume);
        world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
        let mut owner = world.open();
        ["new", "removed"].into_iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
        remove(&mut world, &mut owner, &[4]);
        drop(owner);
        lose_journal(&mut world);
        if volume == Volume::Private {
            world.witness.restore(None);
        }
        let saved = SavedWorld::of(world);
        let prepare = || {
            let world = saved.restore();
            (world.sim.clone(), world)
        };
        let calls = at_every_step(prepare, open_despite_loss, |mut world, opened, step| {
            drop(opened);
            let mut owner = open_despite_loss(&mut world).unwrap();
            // The next rescan picks up any file that could not be read.
            world.run(&mut owner, Scan::Messages { mailbox: None });
            add(&mut world, &mut owner, "INBOX", "newer");
            let shown = picture(&owner);
            assert!(
                matches!(
                    shown.texts("INBOX")[..],
                    [(1, "one"), (2, "two"), (3 | 5.., "new"), (5.., "newer")]
                ),
                "{kind:?}, {step:?}: {shown:?}"
            );
            assert_eq!(shown.texts("Sent"), [(1, "sent")]);
        });
        assert!(calls > 50, "{calls}");
    }
}

/// Opens the account, accepting a loss as the operator would if there is one.
fn open_despite_loss(world: &mut World) -> Result<Owner, crate::owner::open::OpenError> {
    let setup = world.setup()?;
    match LossReport::assess(&setup)? {
        Some(missing) => missing.accept(setup, world.now),
        None => Owner::open(setup, world.now),
    }
}

/// A message large enough that expunging it justifies rewriting an mdbox file.
fn large() -> String {
    "x".repeat(600 << 10)
}

/// Builds an adopted store with a large message between two small ones.
fn purgeable_legacy(kind: StoreKind) -> World {
    let mut world = legacy_world_at(&legacy_dir(kind), kind, Volume::Shared, &["first", &large(), "last"]);
    world.limits.purge_adopted = true;
    world.open().close(world.now);
    world
}

/// Returns Dovecot's files, except those that contain messages.
fn indexes(world: &World, kind: StoreKind) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = tree(&world.sim, &legacy_dir(kind));
    files.retain(|path, _| !["m.", "u."].contains(&&path.file_name().unwrap().to_str().unwrap()[..2]));
    files
}

/// Opens a new owner and runs it until earlier expunged messages can have no more readers.
fn much_later(world: &mut World) -> Owner {
    let mut owner = world.open();
    world.later(1000);
    owner.tick(world.now);
    owner
}

#[test]
fn legacy_files_are_purged_only_if_enabled_and_are_removed_with_their_last_message() {
    for kind in BOXES {
        let mut world = purgeable_legacy(kind);
        let (old, old_indexes) = (tree(&world.sim, &legacy_dir(kind)), indexes(&world, kind));
        world.limits.purge_adopted = false;
        let mut owner = world.open();
        purge(&mut world, &mut owner, 2);
        owner.close(world.now);
        assert!(tree(&world.sim, &legacy_dir(kind)) == old);
        world.limits.purge_adopted = true;
        let mut owner = much_later(&mut world);
        assert_eq!(occurrences(&world, &legacy_dir(kind), &large()), 0, "{kind:?}");
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "first"), (3, "last")]);
        // This message is too small to justify rewriting the file.
        remove(&mut world, &mut owner, &[1]);
        owner.close(world.now);
        drop(much_later(&mut world));
        assert_eq!(occurrences(&world, &legacy_dir(kind), "first") == 1, kind == StoreKind::Mdbox);
        world.limits.hold = std::time::Duration::ZERO;
        let mut owner = world.open();
        world.run(&mut owner, Change::Delete { name: name("Sent") });
        purge(&mut world, &mut owner, 3);
        owner.close(world.now);
        drop(much_later(&mut world));
        assert_eq!(tree(&world.sim, &legacy_dir(kind)), old_indexes, "{kind:?}");
    }
}

#[test]
fn a_requested_purge_includes_legacy_files_only_if_enabled() {
    let mut world = purgeable_legacy(StoreKind::Mdbox);
    world.limits.purge_adopted = false;
    let mut owner = world.open();
    purge(&mut world, &mut owner, 2);
    owner.close(world.now);
    world.later(1000);
    for (is_wanted, left) in [(false, 1), (true, 0)] {
        world.limits.purge_adopted = is_wanted;
        let mut owner = world.open();
        world.run(&mut owner, Maintenance::Purge);
        assert_eq!(occurrences(&world, &legacy_dir(StoreKind::Mdbox), &large()), left);
    }
}

#[test]
fn legacy_bodies_stay_while_a_snapshot_a_copy_or_the_hold_needs_them() {
    for kind in BOXES {
        let mut world = purgeable_legacy(kind);
        world.limits.hold_expunged = std::time::Duration::from_secs(5000);
        let is_there = |world: &World| occurrences(world, &legacy_dir(kind), &large()) == 1;
        let mut owner = world.open();
        copy(&mut world, &mut owner, 2, "INBOX");
        purge(&mut world, &mut owner, 2);
        for _ in 0..7 {
            world.later(1000);
            owner.tick(world.now);
        }
        assert!(is_there(&world), "the copy has them");
        purge(&mut world, &mut owner, 4);
        owner.close(world.now);
        drop(much_later(&mut world));
        assert!(is_there(&world), "they are held");
        // This owner's first tick comes just as the retention period ends.
        let mut owner = world.open();
        for (later, is_read) in [(4000, true), (700, false)] {
            world.later(later);
            owner.tick(world.now);
            assert_eq!(is_there(&world), is_read, "{kind:?}, {later} s later");
        }
    }
}

#[test]
fn legacy_messages_unknown_to_the_journal_survive_every_purge() {
    let mut world = purgeable_legacy(StoreKind::Mdbox);
    let file = world.fs.open_write(&legacy_dir(StoreKind::Mdbox).join("storage/m.1")).unwrap();
    let text = wire("saved by Dovecot");
    let saved = format!("\x01\x02N          {:016X}\n{text}\n\x01\x03\nGits\n\n", text.len());
    file.write_at(saved.as_bytes(), file.metadata().unwrap().length).unwrap();
    file.sync().unwrap();
    let mut owner = world.open();
    remove(&mut world, &mut owner, &[1, 2]);
    let mailbox = id_of(&owner, "Sent").into();
    world.run(&mut owner, Change::Expunge { mailbox, which: Expunge::Exactly(uids(&[1])) });
    purge(&mut world, &mut owner, 3);
    assert_eq!(
        ["first", "saved by Dovecot"].map(|text| occurrences(&world, &legacy_dir(StoreKind::Mdbox), text)),
        [0, 1]
    );
}

#[test]
fn a_restored_legacy_message_survives_a_fenced_owners_purge_and_a_hole_is_not_restored() {
    for kind in BOXES {
        let mut world = purgeable_legacy(kind);
        let mut fenced = world.open();
        let view = fenced.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        let message = view.by_uid(uid(2)).unwrap();
        remove(&mut world, &mut fenced, &[2]);
        let format = Arc::clone(&world.open().setup.format);
        assert!(format.restore_body(view.id, &message.base).unwrap());
        let entry = model::EntryId::new(model::Dot::unpack(1), 7);
        let new = fenced.new_body(world.now, entry, message.size, message.wire_size);
        let source = store::format::Source::Message { mailbox: view.id, base: &message.base };
        let copied = format.stage_new(view.id, new, source).unwrap();
        world.later(1000);
        fenced.tick(world.now);
        assert_eq!(occurrences(&world, &legacy_dir(kind), &large()), 0);
        for base in [&*message.base, &*copied] {
            assert_eq!(format.examine(view.id, base).unwrap().content, message.content.id());
        }
        let alone = tree(&world.sim, &roost_dir(kind))
            .into_keys()
            .find(|path| path.to_str().unwrap().contains("alone-"));
        world.fs.unlink(&alone.unwrap()).unwrap();
        assert!(!format.restore_body(view.id, &message.base).unwrap());
    }
}

#[test]
fn purged_legacy_messages_are_not_revived_from_indexes_after_a_journal_loss() {
    for kind in BOXES {
        let mut world = purgeable_legacy(kind);
        let mut owner = world.open();
        add(&mut world, &mut owner, "INBOX", "new");
        purge(&mut world, &mut owner, 2);
        drop(owner);
        lose_journal(&mut world);
        world.witness.restore(None);
        let shown = picture(&much_later(&mut world));
        assert!(matches!(shown.texts("INBOX")[..], [(1, "first"), (3, "last"), (5.., "new")]), "{shown:?}");
    }
}

/// Builds a store whose INBOX index predates all messages. The messages are therefore unindexed and get UIDs
/// by position.
fn with_unindexed() -> World {
    let (root, texts) = (legacy_dir(StoreKind::Mdbox), ["first", &large(), "last"]);
    let [empty, world] =
        [&[][..], &texts].map(|texts| legacy_world_at(&root, StoreKind::Mdbox, Volume::Private, texts));
    for (path, octets) in tree(&empty.sim, &root.join("mailboxes/INBOX")) {
        world.fs.unlink(&path).unwrap();
        world.fs.create(&path).unwrap().write_at(&octets, 0).unwrap();
    }
    sync_all(&world, Path::new("/"));
    world
}

#[test]
fn readopting_unindexed_messages_keeps_uidvalidity_unless_some_were_purged() {
    for (is_purged, is_still_wanted) in [(false, false), (true, true), (true, false)] {
        let mut world = with_unindexed();
        world.limits.purge_adopted = is_purged;
        let mut owner = world.open();
        purge(&mut world, &mut owner, 2);
        let before = picture(&owner);
        assert_eq!(before.texts("INBOX"), [(1, "first"), (3, "last")]);
        // If it was not purged, the large message reappears, and it is too long for `picture` to read.
        let validities = |owner: &Owner| {
            ["INBOX", "Sent"].map(|mailbox| owner.uid_validity(id_of(owner, mailbox)).unwrap())
        };
        let [inbox, sent] = validities(&owner);
        drop(owner);
        lose_journal(&mut world);
        world.witness.restore(None);
        world.limits.purge_adopted = is_still_wanted;
        let owner = world.open();
        let [inbox_now, sent_now] = validities(&owner);
        assert_eq!((inbox_now != inbox, sent_now), (is_purged, sent), "still wanted: {is_still_wanted}");
        if is_purged {
            assert_eq!(texts(&picture(&owner), "INBOX"), ["first", "last"]);
        }
    }
}

#[test]
#[ignore = "qualify: replays thousands of steps"]
fn a_fault_at_any_step_of_a_legacy_purge_loses_no_mail_and_the_next_purge_frees_the_space() {
    for kind in BOXES {
        let saved = SavedWorld::of(purgeable_legacy(kind));
        let old_indexes = indexes(&saved.world, kind);
        let prepare = || {
            let mut world = saved.restore();
            let mut owner = world.open();
            remove(&mut world, &mut owner, &[2]);
            world.later(1000);
            (world.sim.clone(), (world, owner))
        };
        let calls = at_every_step(
            prepare,
            |(world, owner)| owner.tick(world.now),
            |(mut world, owner), (), step| {
                let mut owner = keep_or_reopen(&mut world, owner, step);
                world.later(1000);
                owner.tick(world.now);
                let shown = picture(&owner);
                assert_eq!(shown.texts("INBOX"), [(1, "first"), (3, "last")]);
                assert_eq!(shown.texts("Sent"), [(1, "sent")]);
                assert_eq!(occurrences(&world, &legacy_dir(kind), &large()), 0);
                assert_eq!(
                    indexes(&world, kind).keys().collect::<Vec<_>>(),
                    old_indexes.keys().collect::<Vec<_>>()
                );
                assert_usable(world, owner, step);
            },
        );
        assert!(calls > 10, "{calls}");
    }
}
