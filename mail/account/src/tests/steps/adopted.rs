//! An mdbox or sdbox that Dovecot left, and that stays one.

use super::stores::release;
use super::*;
use crate::loss::Missing;
use crate::tests::neighbours::sync_all;

const BOXES: [Kind; 2] = [Kind::Mdbox, Kind::Sdbox];

fn former(kind: Kind) -> PathBuf {
    Path::new(HOME).join(if kind == Kind::Mdbox { "mdbox" } else { "sdbox" })
}

fn ours(kind: Kind) -> PathBuf {
    former(kind).with_extension("roost")
}

/// A home with nothing but a store of Dovecot's at `root`: these messages in INBOX, and one in Sent. New accounts get Maildirs.
fn left_at(root: &Path, kind: Kind, volume: Volume, texts: &[&str]) -> World {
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
    World { kind: Kind::Maildir, ..world }
}

fn left(kind: Kind, volume: Volume) -> World {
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
fn without_journal(kind: Kind, volume: Volume) -> World {
    let mut world = left(kind, volume);
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Later"), special_use: None });
    for (mailbox, text) in [("INBOX", "new"), ("Sent", "answer"), ("Later", "plan")] {
        add(&mut world, &mut owner, mailbox, text);
    }
    let inbox = owner.snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap();
    assert!(owner.setup.format.bring_back(inbox.id, &inbox.by_uid(uid(2)).unwrap().base).unwrap());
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
        has_all_once(&Missing::of(&setup).unwrap().unwrap().accept(setup, world.now).unwrap());
        has_all_once(&world.open());
    }
}
