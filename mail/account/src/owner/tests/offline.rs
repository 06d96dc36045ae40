//! Reading an account in place without owning it.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use nfs_compat::EntryKind;

use super::changes::store;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge, FlagEdit, Maintenance, Scan};
use crate::inspect::offline::OfflineAccount;

fn read(world: &World) -> Option<OfflineAccount> {
    OfflineAccount::read(&world.fs, Path::new("/mail/ada"), &|_| Default::default()).unwrap()
}

fn offline_picture(world: &World) -> Picture {
    let account = read(world).unwrap();
    let open =
        |id, message: &crate::MessageView| account.open(id, message).map_err(|error| error.to_string());
    picture_of(&account.snapshot, &open).unwrap()
}

/// Lists every file with its change time and length.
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
fn an_offline_read_matches_the_client_view_and_modifies_nothing() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut world = World { kind, ..World::new(Volume::Private) };
        assert!(read(&world).is_none(), "there is no account yet");
        let mut owner = world.open();
        world.run(&mut owner, Change::Create { name: name("Work"), special_use: None });
        world.run(&mut owner, Change::Subscribe { name: name("Work"), on: true });
        for (mailbox, texts) in [("INBOX", &["one", "two", "three"][..]), ("Work", &["four"])] {
            let request = world.append(mailbox, texts);
            world.run(&mut owner, request);
        }
        // Covers three cases: no checkpoint, a current checkpoint, and records after a checkpoint.
        for flag in ["\\Seen", "work", "\\Flagged"] {
            let request = store(&owner, &[1, 3], FlagEdit::Add, &[flag]);
            world.run(&mut owner, request);
            let inbox = id_of(&owner, "INBOX").into();
            world.run(&mut owner, Change::Expunge { mailbox: inbox, which: Expunge::Exactly(uids(&[2])) });
            let before = files(&world, Path::new("/mail/ada"));
            assert_eq!(offline_picture(&world), picture(&owner), "{kind:?}");
            assert_eq!(files(&world, Path::new("/mail/ada")), before, "{kind:?}");
            world.run(&mut owner, Maintenance::Flush);
            assert_eq!(offline_picture(&world), picture(&owner), "{kind:?}");
        }
    }
}

#[test]
fn an_offline_read_counts_external_deliveries_not_yet_in_the_journal() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    assert_eq!(read(&world).unwrap().unnamed, 0);
    let theirs = world.fs.create(Path::new("/mail/ada/Maildir/new/1767225700.M1P1.mx")).unwrap();
    theirs.write_at(b"Subject: two\n\nx\n", 0).unwrap();
    assert_eq!(read(&world).unwrap().unnamed, 1);
    world.run(&mut owner, Scan::Messages { mailbox: None });
    assert_eq!(read(&world).unwrap().unnamed, 0);
}
