//! An mdbox or sdbox that Dovecot left, and that stays one.

use super::stores::release;
use super::*;
use crate::owner::recovery::accept_loss::LossReport;
use crate::owner::tests::external::sync_all;

const BOXES: [StoreKind; 2] = [StoreKind::Mdbox, StoreKind::Sdbox];

fn former(kind: StoreKind) -> PathBuf {
    Path::new(HOME).join(if kind == StoreKind::Mdbox { "mdbox" } else { "sdbox" })
}

fn ours(kind: StoreKind) -> PathBuf {
    former(kind).with_extension("roost")
}

/// A home with nothing but a store of Dovecot's at `root`: these messages in INBOX, and one in Sent. New accounts get Maildirs.
fn left_at(root: &Path, kind: StoreKind, volume: Volume, texts: &[&str]) -> World {
    let mut world = World { kind, ..World::new(volume) };
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Sent"), special_use: None });
    texts.iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
    add(&mut world, &mut owner, "Sent", "sent");
    release(&world, &owner, &Path::new("/old").join(root.strip_prefix("/mail").unwrap())).unwrap();
    for (from, to) in [("/mail", "/former"), ("/old", "/mail")] {
        world.fs.rename(Path::new(from), Path::new(to)).unwrap();
    }
    sync_all(&world, Path::new("/"));
    world.keeper.put_back(None);
    world.later(1000);
    World { kind: StoreKind::Maildir, ..world }
}

fn left(kind: StoreKind, volume: Volume) -> World {
    left_at(&former(kind), kind, volume, &["one", "two"])
}

fn copy(world: &mut World, owner: &mut Owner, number: u32, to: &str) {
    let from = id_of(owner, "INBOX").into();
    world.done(owner, Request::Copy { from, uids: uids(&[number]), to: name(to) });
}

/// How many times the files below a directory have this message.
fn times(world: &World, directory: &Path, text: &str) -> usize {
    let files = tree(&world.sim, directory).into_values();
    files.map(|octets| String::from_utf8_lossy(&octets).matches(&wire(text)).count()).sum()
}

/// And all checkpoints.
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
fn an_adopted_store_gets_new_mail_in_its_own_format_and_a_copy_takes_no_room() {
    for (kind, prefix) in BOXES.into_iter().zip(["m.", "u."]) {
        for root in [former(kind), Path::new(HOME).join("mail"), HOME.into()] {
            let mut world = left_at(&root, kind, Volume::Private, &["one", "two"]);
            let old = tree(&world.sim, &root);
            let mut owner = world.open();
            add(&mut world, &mut owner, "INBOX", "new");
            copy(&mut world, &mut owner, 1, "Sent");
            world.done(&mut owner, Request::Subscribe { name: name("Sent"), on: true });
            purge(&mut world, &mut owner, 2);
            owner.close(world.now);
            let shown = picture(&world.open());
            assert_eq!(shown.texts("INBOX"), [(1, "one"), (3, "new")]);
            assert_eq!(shown.texts("Sent"), [(1, "sent"), (2, "one")]);
            let new = tree(&world.sim, &ours(kind).join("storage"));
            let names: Vec<_> = new.keys().map(|path| path.file_name().unwrap().to_str().unwrap()).collect();
            assert!(matches!(names[..], [name] if name.starts_with(prefix)), "{names:?} beside {root:?}");
            assert_eq!(["one", "new"].map(|text| times(&world, Path::new(HOME), text)), [1, 1]);
            let mut now = tree(&world.sim, &root);
            now.retain(|path, _| !path.starts_with(ours(kind)) && !path.starts_with("/mail/ada/.roost"));
            assert!(now == old, "whoever goes back finds the store as it was");
            // As a delivery agent that knows no better makes it, or an earlier release.
            world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
            assert_eq!(picture(&world.open()), shown, "{root:?}");
        }
    }
}

#[test]
fn an_account_that_has_its_new_mail_in_a_maildir_beside_the_old_store_goes_on_so() {
    for kind in BOXES {
        let mut world = left(kind, Volume::Private);
        world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
        for text in ["new", "newer"] {
            let mut owner = world.open();
            add(&mut world, &mut owner, "INBOX", text);
            assert_eq!(times(&world, Path::new("/mail/ada/Maildir"), text), 1);
        }
        assert_eq!(texts(&picture(&world.open()), "INBOX"), ["one", "two", "new", "newer"]);
        assert!(!world.fs.exists(&ours(kind)).unwrap());
    }
}

#[test]
fn no_uid_of_a_copy_is_given_again_after_the_journal_of_an_adopted_store_was_lost() {
    for kind in BOXES {
        let mut world = left(kind, Volume::Private);
        let mut owner = world.open();
        copy(&mut world, &mut owner, 1, "Sent");
        drop(owner);
        lose_journal(&mut world);
        world.keeper.put_back(None);
        let mut owner = world.open();
        add(&mut world, &mut owner, "Sent", "new");
        assert!(matches!(picture(&owner).texts("Sent")[..], [(1, "sent"), (3.., "new")]));
    }
}

/// Old and new mail, and an old message that has a file of ours too, without a journal.
fn without_journal(kind: StoreKind, volume: Volume) -> World {
    let mut world = left(kind, volume);
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Later"), special_use: None });
    for (mailbox, text) in [("INBOX", "new"), ("Sent", "answer"), ("Later", "plan")] {
        add(&mut world, &mut owner, mailbox, text);
    }
    let sent = owner.snapshot().by_name(&name("Sent")).unwrap().view.clone().unwrap();
    assert!(owner.setup.format.restore_body(sent.id, &sent.by_uid(uid(1)).unwrap().base).unwrap());
    drop(owner);
    lose_journal(&mut world);
    world
}

fn has_all_once(owner: &Owner) {
    let shown = picture(owner);
    assert!(matches!(shown.texts("INBOX")[..], [(1, "one"), (2, "two"), (4.., "new")]), "{shown:?}");
    assert!(matches!(shown.texts("Sent")[..], [(1, "sent"), (3.., "answer")]), "{shown:?}");
    assert_eq!(texts(&shown, "Later"), ["plan"]);
}

#[test]
#[ignore = "soak: replays thousands of steps"]
fn whatever_happens_at_any_step_after_its_journal_was_lost_an_adopted_store_has_old_and_new_mail_once() {
    for kind in BOXES {
        let world = without_journal(kind, Volume::Private);
        world.keeper.put_back(None);
        let saved = Saved::of(world);
        let prepare = || {
            let world = saved.again();
            (world.sim.clone(), world)
        };
        let calls = at_every_step(prepare, World::try_open, |mut world, opened, step| {
            drop(opened);
            let owner = world.open();
            has_all_once(&owner);
            lives_on(world, owner, step);
        });
        assert!(calls > 50, "{calls}");
    }
}

#[test]
fn an_operator_who_goes_on_without_any_journal_gets_the_old_mail_too() {
    for kind in BOXES {
        let mut world = without_journal(kind, Volume::Shared);
        let setup = world.setup().unwrap();
        has_all_once(&LossReport::assess(&setup).unwrap().unwrap().accept(setup, world.now).unwrap());
        has_all_once(&world.open());
    }
}

#[test]
fn with_a_maildir_beside_the_old_store_no_uid_is_given_again_after_the_journal_was_lost() {
    let mut world = left(StoreKind::Mdbox, Volume::Shared);
    world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
    let mut owner = world.open();
    ["removed", "new"].into_iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
    remove(&mut world, &mut owner, &[3]);
    drop(owner);
    lose_journal(&mut world);
    let setup = world.setup().unwrap();
    let mut owner = LossReport::assess(&setup).unwrap().unwrap().accept(setup, world.now).unwrap();
    world.done(&mut owner, Request::Observe { mailbox: None });
    add(&mut world, &mut owner, "INBOX", "newer");
    let shown = picture(&owner);
    assert!(
        matches!(shown.texts("INBOX")[..], [(1, "one"), (2, "two"), (4.., "new"), (5.., "newer")]),
        "{shown:?}"
    );
}

/// A Maildir leaves no note of a search, so only the journal can tell the next owner that there was a loss.
#[test]
#[ignore = "soak: replays thousands of steps"]
fn whoever_goes_on_with_a_takeover_that_was_interrupted_after_a_loss_gives_no_uid_again() {
    for (kind, volume) in BOXES.into_iter().zip([Volume::Shared, Volume::Private]) {
        let mut world = left(kind, volume);
        world.fs.create_dir_all(Path::new("/mail/ada/Maildir")).unwrap();
        let mut owner = world.open();
        ["new", "removed"].into_iter().for_each(|text| add(&mut world, &mut owner, "INBOX", text));
        remove(&mut world, &mut owner, &[4]);
        drop(owner);
        lose_journal(&mut world);
        if volume == Volume::Private {
            world.keeper.put_back(None);
        }
        let saved = Saved::of(world);
        let prepare = || {
            let world = saved.again();
            (world.sim.clone(), world)
        };
        let calls = at_every_step(prepare, open_despite_loss, |mut world, opened, step| {
            drop(opened);
            let mut owner = open_despite_loss(&mut world).unwrap();
            // A file that could not be read is taken in at the next look.
            world.done(&mut owner, Request::Observe { mailbox: None });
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

/// With the operator's word, where that is needed.
fn open_despite_loss(world: &mut World) -> Result<Owner, crate::owner::open::OpenError> {
    let setup = world.setup()?;
    match LossReport::assess(&setup)? {
        Some(missing) => missing.accept(setup, world.now),
        None => Owner::open(setup, world.now),
    }
}

/// Worth writing a file of an mdbox anew.
fn large() -> String {
    "x".repeat(600 << 10)
}

/// Adopted, with a large message between two small ones.
fn with_old_room(kind: StoreKind) -> World {
    let mut world = left_at(&former(kind), kind, Volume::Shared, &["first", &large(), "last"]);
    world.limits.purge_adopted = true;
    world.open().close(world.now);
    world
}

/// Dovecot's files that have no messages.
fn indexes(world: &World, kind: StoreKind) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = tree(&world.sim, &former(kind));
    files.retain(|path, _| !["m.", "u."].contains(&&path.file_name().unwrap().to_str().unwrap()[..2]));
    files
}

/// Another owner has the account for so long that nobody reads what left before.
fn much_later(world: &mut World) -> Owner {
    let mut owner = world.open();
    world.later(1000);
    owner.tick(world.now);
    owner
}

#[test]
fn old_files_give_back_room_once_the_operator_wants_it_and_go_with_their_last_message() {
    for kind in BOXES {
        let mut world = with_old_room(kind);
        let (old, old_indexes) = (tree(&world.sim, &former(kind)), indexes(&world, kind));
        world.limits.purge_adopted = false;
        let mut owner = world.open();
        purge(&mut world, &mut owner, 2);
        owner.close(world.now);
        assert!(tree(&world.sim, &former(kind)) == old);
        world.limits.purge_adopted = true;
        let mut owner = much_later(&mut world);
        assert_eq!(times(&world, &former(kind), &large()), 0, "{kind:?}");
        assert_eq!(picture(&owner).texts("INBOX"), [(1, "first"), (3, "last")]);
        // Too little to write a file anew for.
        remove(&mut world, &mut owner, &[1]);
        owner.close(world.now);
        drop(much_later(&mut world));
        assert_eq!(times(&world, &former(kind), "first") == 1, kind == StoreKind::Mdbox);
        world.limits.hold = std::time::Duration::ZERO;
        let mut owner = world.open();
        world.done(&mut owner, Request::Delete { name: name("Sent") });
        purge(&mut world, &mut owner, 3);
        owner.close(world.now);
        drop(much_later(&mut world));
        assert_eq!(tree(&world.sim, &former(kind)), old_indexes, "{kind:?}");
    }
}

#[test]
fn a_purge_that_is_asked_for_has_the_old_files_too_if_the_operator_wants_their_room() {
    let mut world = with_old_room(StoreKind::Mdbox);
    world.limits.purge_adopted = false;
    let mut owner = world.open();
    purge(&mut world, &mut owner, 2);
    owner.close(world.now);
    world.later(1000);
    for (is_wanted, left) in [(false, 1), (true, 0)] {
        world.limits.purge_adopted = is_wanted;
        let mut owner = world.open();
        world.done(&mut owner, Request::Purge);
        assert_eq!(times(&world, &former(StoreKind::Mdbox), &large()), left);
    }
}

#[test]
fn old_octets_stay_while_a_snapshot_reads_them_or_a_copy_or_the_hold_has_them() {
    for kind in BOXES {
        let mut world = with_old_room(kind);
        world.limits.hold_expunged = std::time::Duration::from_secs(5000);
        let is_there = |world: &World| times(world, &former(kind), &large()) == 1;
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
        // Its first look comes in the moment in which the hold lets go.
        let mut owner = world.open();
        for (later, is_read) in [(4000, true), (700, false)] {
            world.later(later);
            owner.tick(world.now);
            assert_eq!(is_there(&world), is_read, "{kind:?}, {later} s later");
        }
    }
}

#[test]
fn what_an_old_file_has_that_the_journal_never_knew_outlasts_every_purge() {
    let mut world = with_old_room(StoreKind::Mdbox);
    let file = world.fs.open_write(&former(StoreKind::Mdbox).join("storage/m.1")).unwrap();
    let text = wire("saved by Dovecot");
    let saved = format!("\x01\x02N          {:016X}\n{text}\n\x01\x03\nGits\n\n", text.len());
    file.write_at(saved.as_bytes(), file.metadata().unwrap().length).unwrap();
    file.sync().unwrap();
    let mut owner = world.open();
    remove(&mut world, &mut owner, &[1, 2]);
    let mailbox = id_of(&owner, "Sent").into();
    world.done(&mut owner, Request::Expunge { mailbox, which: Expunge::Exactly(uids(&[1])) });
    purge(&mut world, &mut owner, 3);
    assert_eq!(
        ["first", "saved by Dovecot"].map(|text| times(&world, &former(StoreKind::Mdbox), text)),
        [0, 1]
    );
}

#[test]
fn an_old_message_that_is_back_outlasts_the_purge_of_a_deposed_owner_and_a_hole_is_no_message() {
    for kind in BOXES {
        let mut world = with_old_room(kind);
        let mut deposed = world.open();
        let view = deposed.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
        let message = view.by_uid(uid(2)).unwrap();
        remove(&mut world, &mut deposed, &[2]);
        let format = Arc::clone(&world.open().setup.format);
        assert!(format.restore_body(view.id, &message.base).unwrap());
        let entry = model::EntryId::new(model::Dot::unpack(1), 7);
        let new = deposed.new_body(world.now, entry, message.size, message.wire_size);
        let source = store::format::Source::Message { mailbox: view.id, base: &message.base };
        let copied = format.stage_new(view.id, new, source).unwrap();
        world.later(1000);
        deposed.tick(world.now);
        assert_eq!(times(&world, &former(kind), &large()), 0);
        for base in [&*message.base, &*copied] {
            assert_eq!(format.examine(view.id, base).unwrap().content, message.content.id());
        }
        let alone =
            tree(&world.sim, &ours(kind)).into_keys().find(|path| path.to_str().unwrap().contains("alone-"));
        world.fs.unlink(&alone.unwrap()).unwrap();
        assert!(!format.restore_body(view.id, &message.base).unwrap());
    }
}

#[test]
fn what_was_purged_of_an_old_store_does_not_come_back_with_its_indexes_when_the_journal_is_lost() {
    for kind in BOXES {
        let mut world = with_old_room(kind);
        let mut owner = world.open();
        add(&mut world, &mut owner, "INBOX", "new");
        purge(&mut world, &mut owner, 2);
        drop(owner);
        lose_journal(&mut world);
        world.keeper.put_back(None);
        let shown = picture(&much_later(&mut world));
        assert!(matches!(shown.texts("INBOX")[..], [(1, "first"), (3, "last"), (5.., "new")]), "{shown:?}");
    }
}

/// INBOX has the index that it had before any message came, so all are strays, and numbered by counting.
fn with_strays() -> World {
    let (root, texts) = (former(StoreKind::Mdbox), ["first", &large(), "last"]);
    let [empty, world] =
        [&[][..], &texts].map(|texts| left_at(&root, StoreKind::Mdbox, Volume::Private, texts));
    for (path, octets) in tree(&empty.sim, &root.join("mailboxes/INBOX")) {
        world.fs.unlink(&path).unwrap();
        world.fs.create(&path).unwrap().write_at(&octets, 0).unwrap();
    }
    sync_all(&world, Path::new("/"));
    world
}

#[test]
fn strays_that_are_counted_again_after_a_loss_keep_their_uid_validity_unless_a_purge_has_left_fewer() {
    for (is_purged, is_still_wanted) in [(false, false), (true, true), (true, false)] {
        let mut world = with_strays();
        world.limits.purge_adopted = is_purged;
        let mut owner = world.open();
        purge(&mut world, &mut owner, 2);
        let before = picture(&owner);
        assert_eq!(before.texts("INBOX"), [(1, "first"), (3, "last")]);
        // What is not purged comes back, and is too long for a picture.
        let validities = |owner: &Owner| {
            ["INBOX", "Sent"].map(|mailbox| owner.uid_validity(id_of(owner, mailbox)).unwrap())
        };
        let [inbox, sent] = validities(&owner);
        drop(owner);
        lose_journal(&mut world);
        world.keeper.put_back(None);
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
#[ignore = "soak: replays thousands of steps"]
fn whatever_happens_at_any_step_of_purging_an_old_store_no_message_is_lost_and_the_next_one_gives_the_room_back()
 {
    for kind in BOXES {
        let saved = Saved::of(with_old_room(kind));
        let old_indexes = indexes(&saved.world, kind);
        let prepare = || {
            let mut world = saved.again();
            let mut owner = world.open();
            remove(&mut world, &mut owner, &[2]);
            world.later(1000);
            (world.sim.clone(), (world, owner))
        };
        let calls = at_every_step(
            prepare,
            |(world, owner)| owner.tick(world.now),
            |(mut world, owner), (), step| {
                let mut owner = go_on(&mut world, owner, step);
                world.later(1000);
                owner.tick(world.now);
                let shown = picture(&owner);
                assert_eq!(shown.texts("INBOX"), [(1, "first"), (3, "last")]);
                assert_eq!(shown.texts("Sent"), [(1, "sent")]);
                assert_eq!(times(&world, &former(kind), &large()), 0);
                assert_eq!(
                    indexes(&world, kind).keys().collect::<Vec<_>>(),
                    old_indexes.keys().collect::<Vec<_>>()
                );
                lives_on(world, owner, step);
            },
        );
        assert!(calls > 10, "{calls}");
    }
}
