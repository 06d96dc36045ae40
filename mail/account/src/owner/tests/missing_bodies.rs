//! Message files that a file system lost, beside those that somebody removed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::external::look;
use super::sites::{Pair, Place};
use super::world::*;
use crate::api::admin::{Restore, Restored};
use crate::api::fencing::Volume;
use crate::api::{Reply, Request};
use crate::owner::Owner;
use crate::owner::admin::verify::Problem;

const ROOT: &str = "/mail/ada/Maildir";
/// Where files are that somebody moved away.
const ASIDE: &str = "/mail/aside";

fn texts(count: u32) -> Vec<String> {
    (1..=count).map(|number| format!("m{number}")).collect()
}

fn fill(world: &mut World, owner: &mut Owner, mailbox: &str, count: u32) {
    for some in texts(count).chunks(100) {
        let some: Vec<_> = some.iter().map(String::as_str).collect();
        let request = world.append(mailbox, &some);
        world.done(owner, request);
    }
    look(world, owner);
}

/// Takes message files out of a mailbox directory: no more than so many.
fn take_away(world: &World, directory: &str, most: usize) {
    world.fs.create_dir_all(Path::new(ASIDE)).unwrap();
    let from = Path::new(ROOT).join(directory);
    for entry in world.fs.read_dir(&from).unwrap().into_iter().take(most) {
        world.fs.rename(&from.join(&entry.name), &Path::new(ASIDE).join(&entry.name)).unwrap();
    }
}

fn put_back(world: &World, directory: &str) {
    for entry in world.fs.read_dir(Path::new(ASIDE)).unwrap() {
        let to = Path::new(ROOT).join(directory).join(&entry.name);
        world.fs.rename(&Path::new(ASIDE).join(&entry.name), &to).unwrap();
    }
}

fn restored(world: &mut World, owner: &mut Owner, wanted: Restore) -> BTreeMap<String, u64> {
    let Reply::Restored(Restored::Lost(lost)) = world.done(owner, Request::Restore(wanted)) else {
        panic!("another question was answered")
    };
    lost.into_iter().map(|(name, count)| (name.to_string(), count)).collect()
}

/// UIDs that clients are shown.
fn shown(owner: &Owner, mailbox: &str) -> Vec<u32> {
    let snapshot = owner.snapshot();
    let view = snapshot.by_name(&name(mailbox)).unwrap().view.clone().unwrap();
    view.iter().map(|message| message.uid.get()).collect()
}

#[test]
fn a_hundred_files_can_be_removed_at_a_time_and_more_are_lost() {
    for (removed, left) in [(1, 149), (100, 50), (101, 150), (150, 150)] {
        let mut world = World::new(Volume::Private);
        let mut owner = world.open();
        fill(&mut world, &mut owner, "INBOX", 150);
        take_away(&world, "new", removed);
        look(&mut world, &mut owner);
        assert_eq!(owner.snapshot().messages, left, "{removed} of 150 were taken away");
    }
}

#[test]
fn lost_messages_stay_listed_until_their_files_are_back_whoever_owns_the_account() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    fill(&mut world, &mut owner, "INBOX", 150);
    let before = picture(&owner);
    take_away(&world, "new", usize::MAX);
    look(&mut world, &mut owner);
    assert!(owner.take_healed().iter().any(|what| what.done.contains("roost account accept-loss ada")));
    for close in [false, true, false] {
        if close {
            owner.close(world.now);
        }
        drop(owner);
        owner = world.open();
        look(&mut world, &mut owner);
        assert_eq!(shown(&owner, "INBOX"), (1..=150).collect::<Vec<_>>());
        assert_eq!(restored(&mut world, &mut owner, Restore::Lost), BTreeMap::from([("INBOX".into(), 150)]));
    }
    // Few that are missing beside those are no removals either, and new mail is mail.
    let request = world.append("INBOX", &["new"]);
    world.done(&mut owner, request);
    put_back(&world, "new");
    look(&mut world, &mut owner);
    let after = picture(&owner);
    assert_eq!(after.texts("INBOX")[..150], before.texts("INBOX"));
    assert_eq!(after.texts("INBOX")[150], (151, "new"));
    assert_eq!(restored(&mut world, &mut owner, Restore::Lost), BTreeMap::new());
}

#[test]
fn an_operator_says_that_they_were_removed_on_purpose() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    fill(&mut world, &mut owner, "INBOX", 150);
    take_away(&world, "new", 149);
    look(&mut world, &mut owner);
    assert_eq!(owner.snapshot().messages, 150);
    assert_eq!(restored(&mut world, &mut owner, Restore::GiveUpLost).values().sum::<u64>(), 149);
    assert_eq!(picture(&owner).mailboxes["INBOX"].messages.len(), 1);
    let request = world.append("INBOX", &["new"]);
    world.done(&mut owner, request);
    assert_eq!(shown(&owner, "INBOX").last(), Some(&151), "no UID is given twice");
}

#[test]
fn what_a_mailbox_loses_with_its_directory_is_lost_however_little_it_is() {
    for (lost, reopened) in [(".Box", false), (".Box", true), (".Box/new", false), (".Box/new", true)] {
        let mut world = World::new(Volume::Private);
        let mut owner = world.open();
        world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
        fill(&mut world, &mut owner, "Box", 3);
        world.fs.create_dir_all(Path::new(ASIDE)).unwrap();
        world.fs.rename(&Path::new(ROOT).join(lost), &Path::new(ASIDE).join("lost")).unwrap();
        if reopened {
            drop(owner);
            owner = world.open();
        }
        // Longer than files are looked for that are to be put into a mailbox.
        (0..8).for_each(|_| look(&mut world, &mut owner));
        assert_eq!(shown(&owner, "Box"), [1, 2, 3], "{lost}, opened again: {reopened}");
        let request = world.append("Box", &["new"]);
        world.done(&mut owner, request);
        assert_eq!(shown(&owner, "Box"), [1, 2, 3, 4], "{lost}, opened again: {reopened}");
    }
}

#[test]
fn hundreds_of_files_that_a_script_moves_are_moved() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Archive"), special_use: None });
    fill(&mut world, &mut owner, "INBOX", 150);
    take_away(&world, "new", usize::MAX);
    put_back(&world, ".Archive/new");
    look(&mut world, &mut owner);
    let seen = picture(&owner);
    assert_eq!((seen.texts("INBOX").len(), seen.texts("Archive").len()), (0, 150));
}

#[test]
fn a_site_that_lost_its_files_has_them_again_from_the_other_and_that_removes_nothing() {
    let mut pair = Pair::new(Volume::Private);
    for number in 0..150 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
    }
    let before = pair.agree();
    let Place { world, owner, .. } = &mut pair.a;
    let owner = owner.as_mut().unwrap();
    look(world, owner);
    take_away(world, "new", usize::MAX);
    look(world, owner);
    assert_eq!(shown(owner, "INBOX").len(), 150);
    assert_eq!(pair.agree(), before, "under the same UIDs, with the same flags");
    pair.a.owner = None;
    assert_eq!(pair.agree(), before);
    let Place { world, owner, .. } = &mut pair.a;
    assert_eq!(restored(world, owner.as_mut().unwrap(), Restore::Lost), BTreeMap::new());
}

/// Changes octets of the only file that has any.
fn damage(world: &World, kind: StoreKind) {
    let directory = match kind {
        StoreKind::Maildir => PathBuf::from(ROOT).join("new"),
        StoreKind::Mdbox => PathBuf::from("/mail/ada/mdbox/storage"),
        StoreKind::Sdbox => PathBuf::from("/mail/ada/sdbox/storage"),
    };
    for entry in world.fs.read_dir(&directory).unwrap() {
        let path = directory.join(entry.name);
        let octets = world.fs.read(&path, 1 << 20).unwrap();
        let at = octets.windows(7).position(|some| some == b"This is").unwrap();
        world.fs.open_write(&path).unwrap().write_at(b"Garbage", at as u64).unwrap();
    }
}

#[test]
fn damaged_messages_of_every_format_come_back_from_the_other_site() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut pair = Pair::new(Volume::Private);
        pair.a.world.kind = kind;
        for (number, text) in (1..).zip(["one", "two", "three"]) {
            let sent = pair.a.world.deliver(text, number);
            pair.a.done(sent);
        }
        let before = pair.agree();
        damage(&pair.a.world, kind);
        let now = pair.a.world.now;
        let found = verified(pair.a.owner(), now).problems;
        let damaged = found.iter().filter_map(|problem| {
            let Problem::Changed { mailbox, uid: number, .. } = problem else { return None };
            Some((name(mailbox), uid(*number)))
        });
        let damaged: Vec<_> = damaged.collect();
        assert!(!damaged.is_empty(), "{found:?}");
        pair.a.done(Request::Restore(Restore::Fetch(damaged)));
        assert_eq!(pair.agree(), before);
        let found = verified(pair.a.owner(), now).problems;
        assert_eq!(found, []);
    }
}
