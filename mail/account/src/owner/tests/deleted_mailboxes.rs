//! Retention and restoration of deleted mailboxes.

use std::path::Path;

use nfs_compat::EntryKind;

use super::external::rescan;
use super::sites::{Pair, add_flag};
use super::world::*;
use crate::api::admin::{Restore, Restored, RetainedMailbox};
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge, Maintenance, Refused, Reply, Request};
use crate::owner::Owner;

pub(super) const DAY_S: u64 = 24 * 60 * 60;

fn held(answer: Reply) -> Vec<RetainedMailbox> {
    let Reply::Restored(Restored::DeletedMailboxes(held)) = answer else { panic!("{answer:?}") };
    held
}

fn undelete(held: &RetainedMailbox, under: &str) -> Request {
    Request::Maintenance(Maintenance::Restore(Restore::Undelete { mailbox: held.mailbox, name: name(under) }))
}

/// Creates a mailbox with three messages, expunges the first, and deletes the mailbox. Returns its state
/// before the deletion.
fn deleted(world: &mut World, owner: &mut Owner) -> Mailbox {
    world.run(owner, Change::Create { name: name("A/Box"), special_use: None });
    let request = world.append("A/Box", &["one", "two", "three"]);
    world.run(owner, request);
    let mailbox = id_of(owner, "A/Box");
    world.run(owner, Change::Expunge { mailbox: mailbox.into(), which: Expunge::Exactly(uids(&[1])) });
    let edit = crate::api::EditFlags {
        mailbox: mailbox.into(),
        uids: uids(&[3]),
        edit: crate::api::FlagEdit::Add,
        flags: ["\\Flagged", "work"].map(|flag| model::Flag::parse(flag).unwrap()).to_vec(),
        unchanged_since: None,
    };
    world.run(owner, Change::EditFlags(edit));
    rescan(world, owner);
    let before = picture(owner).mailboxes["A/Box"].clone();
    world.run(owner, Change::Delete { name: name("A/Box") });
    before
}

/// Advances the clock day by day, running background work and reopening the account each day.
pub(super) fn days_pass(world: &mut World, mut owner: Owner, days: u64) -> Owner {
    for _ in 0..days {
        world.later(DAY_S);
        owner.tick(world.now);
        owner.close(world.now);
        drop(owner);
        owner = world.open();
    }
    owner
}

#[test]
fn a_deleted_mailbox_comes_back_with_its_messages_uids_and_flags() {
    for (volume, kind) in [Volume::Private, Volume::Shared].into_iter().flat_map(|volume| {
        [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox].map(|kind| (volume, kind))
    }) {
        let mut world = World::new(volume);
        world.kind = kind;
        let mut owner = world.open();
        let before = deleted(&mut world, &mut owner);
        assert_eq!(owner.snapshot().messages, 0, "a deleted mailbox uses no quota");
        let mut owner = days_pass(&mut world, owner, 6);
        let kept = held(world.run(&mut owner, Maintenance::Restore(Restore::ListDeletedMailboxes)));
        let [kept] = kept.as_slice() else { panic!("{kept:?}") };
        assert_eq!((kept.name.as_str(), kept.messages), ("A/Box", 2));
        assert_eq!(kept.bytes, (wire("two").len() + wire("three").len()) as u64);
        world.run(&mut owner, undelete(kept, "A/Box"));
        let after = picture(&owner).mailboxes["A/Box"].clone();
        assert_eq!((&after.messages, after.uid_next), (&before.messages, before.uid_next));
        assert!(after.uid_validity > before.uid_validity, "clients saw the deletion");
        assert_eq!(held(world.run(&mut owner, Maintenance::Restore(Restore::ListDeletedMailboxes))), []);
        let mut owner = days_pass(&mut world, owner, 9);
        assert_eq!(picture(&owner).mailboxes["A/Box"], after, "restored mail stays");
        let request = world.append("A/Box", &["four"]);
        world.run(&mut owner, request);
        assert_eq!(picture(&owner).texts("A/Box").last(), Some(&(4, "four")));
    }
}

#[test]
fn a_mailbox_whose_name_is_taken_comes_back_under_another() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let before = deleted(&mut world, &mut owner);
    world.run(&mut owner, Change::Create { name: name("A/Box"), special_use: None });
    let kept = held(world.run(&mut owner, Maintenance::Restore(Restore::ListDeletedMailboxes)));
    let refused = world.try_run(&mut owner, undelete(&kept[0], "A/Box"));
    assert!(matches!(refused, Err(Refused::MailboxExists(_))), "{refused:?}");
    world.run(&mut owner, undelete(&kept[0], "Old"));
    assert_eq!(picture(&owner).mailboxes["Old"].messages, before.messages);
    assert_eq!(picture(&owner).texts("A/Box"), []);
}

pub(super) fn files(world: &World, directory: &Path) -> usize {
    let entries = world.fs.read_dir(directory).unwrap_or_default();
    let count = |entry: nfs_compat::DirEntry| match entry.kind {
        EntryKind::Directory => files(world, &directory.join(entry.name)),
        EntryKind::File | EntryKind::Other => 1,
    };
    entries.into_iter().map(count).sum()
}

#[test]
fn a_deleted_mailbox_is_purged_after_its_retention_period() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    deleted(&mut world, &mut owner);
    let mut owner = days_pass(&mut world, owner, 1);
    let kept = held(world.run(&mut owner, Maintenance::Restore(Restore::ListDeletedMailboxes)));
    let hold = Path::new("/mail/ada/.roost/hold");
    assert_eq!(files(&world, hold), 2, "its messages, and not the one that was removed before");
    let mut owner = days_pass(&mut world, owner, 7);
    assert_eq!(held(world.run(&mut owner, Maintenance::Restore(Restore::ListDeletedMailboxes))), []);
    let refused = world.try_run(&mut owner, undelete(&kept[0], "A/Box"));
    assert!(matches!(refused, Err(Refused::MailboxGone)), "{refused:?}");
    assert_eq!(files(&world, hold), 0);
}

#[test]
fn a_mailbox_deleted_at_one_site_can_be_restored_for_both_at_the_other() {
    let mut pair = Pair::new(Volume::Private);
    pair.a.run(Change::Create { name: name("Box"), special_use: None });
    let sent = pair.a.world.append("Box", &["one", "two"]);
    pair.a.run(sent);
    pair.agree();
    add_flag(&mut pair.b, "Box", 2, "\\Flagged");
    let before = pair.agree().mailboxes["Box"].clone();
    pair.a.run(Change::Delete { name: name("Box") });
    assert!(!pair.agree().mailboxes.contains_key("Box"));
    let kept = held(pair.b.run(Maintenance::Restore(Restore::ListDeletedMailboxes)));
    pair.b.run(undelete(&kept[0], "Box"));
    assert_eq!(pair.agree().mailboxes["Box"].messages, before.messages);
    assert_eq!(held(pair.a.run(Maintenance::Restore(Restore::ListDeletedMailboxes))), []);
}
