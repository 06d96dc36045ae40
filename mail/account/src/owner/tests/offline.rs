//! An account that is read where it lies by somebody who does not own it.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nfs_compat::EntryKind;

use super::changes::store;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Expunge, FlagEdit, Request};
use crate::inspect::offline::OfflineAccount;

fn read(world: &World) -> Option<OfflineAccount> {
    OfflineAccount::read(&world.fs, Path::new("/mail/ada")).unwrap()
}

fn picture_there(world: &World) -> Picture {
    let account = read(world).unwrap();
    let open =
        |id, message: &crate::MessageView| account.open(id, message).map_err(|error| error.to_string());
    picture_of(&account.snapshot, &open).unwrap()
}

/// Every file, with when it was changed and how long it is.
fn files(world: &World, directory: &Path) -> Vec<(PathBuf, SystemTime, u64)> {
    let mut files = Vec::new();
    for entry in world.fs.read_dir(directory).unwrap() {
        let path = directory.join(&entry.name);
        let metadata = world.fs.metadata(&path).unwrap();
        if entry.kind == EntryKind::Directory {
            files.extend(self::files(world, &path));
        }
        files.push((path, metadata.changed, metadata.length));
    }
    files.sort();
    files
}

#[test]
fn it_is_as_its_clients_see_it_and_nothing_there_is_touched() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut world = World { kind, ..World::new(Volume::Private) };
        assert!(read(&world).is_none(), "there is no account yet");
        let mut owner = world.open();
        world.done(&mut owner, Request::Create { name: name("Work"), special_use: None });
        world.done(&mut owner, Request::Subscribe { name: name("Work"), on: true });
        for (mailbox, texts) in [("INBOX", &["one", "two", "three"][..]), ("Work", &["four"])] {
            let request = world.append(mailbox, texts);
            world.done(&mut owner, request);
        }
        // Before there is a checkpoint, with one, and with records behind it.
        for flag in ["\\Seen", "work", "\\Flagged"] {
            let request = store(&owner, &[1, 3], FlagEdit::Add, &[flag]);
            world.done(&mut owner, request);
            let inbox = id_of(&owner, "INBOX").into();
            world.done(&mut owner, Request::Expunge { mailbox: inbox, which: Expunge::Exactly(uids(&[2])) });
            let before = files(&world, Path::new("/mail/ada"));
            assert_eq!(picture_there(&world), picture(&owner), "{kind:?}");
            assert_eq!(files(&world, Path::new("/mail/ada")), before, "{kind:?}");
            world.done(&mut owner, Request::Settle);
            assert_eq!(picture_there(&world), picture(&owner), "{kind:?}");
        }
    }
}

#[test]
fn what_other_programs_delivered_and_no_owner_has_seen_is_counted() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.done(&mut owner, request);
    assert_eq!(read(&world).unwrap().unnamed, 0);
    let theirs = world.fs.create(Path::new("/mail/ada/Maildir/new/1767225700.M1P1.mx")).unwrap();
    theirs.write_at(b"Subject: two\n\nx\n", 0).unwrap();
    assert_eq!(read(&world).unwrap().unnamed, 1);
    world.done(&mut owner, Request::Observe { mailbox: None });
    assert_eq!(read(&world).unwrap().unnamed, 0);
}
