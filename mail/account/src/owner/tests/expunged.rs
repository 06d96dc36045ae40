//! Retention and restoration of expunged messages.

use std::path::Path;
use std::time::Duration;

use model::EntryId;

use super::deleted_mailboxes::{DAY_S, days_pass, files};
use super::external::rescan;
use super::sites::{Pair, add_flag};
use super::world::*;
use crate::api::admin::{ExpungedMail, Restore, Restored};
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, Expunge, FlagEdit, Maintenance, Refused, Reply, Request};
use crate::owner::Owner;
use crate::snapshot::MessageView;

const HOLD: &str = "/mail/ada/.roost/hold";

fn retaining_world(volume: Volume, kind: StoreKind) -> World {
    let mut world = World::new(volume);
    (world.kind, world.limits.hold_expunged) = (kind, Duration::from_secs(7 * DAY_S));
    world
}

fn expunged_from(answer: Reply) -> Vec<(String, MessageView)> {
    let Reply::Restored(Restored::Expunged(ExpungedMail(kept))) = answer else { panic!("{answer:?}") };
    let named = kept.iter().flat_map(|(name, view)| view.iter().map(move |message| (name, message)));
    named.map(|(name, message)| (name.to_string(), message.clone())).collect()
}

fn list_expunged(world: &mut World, owner: &mut Owner) -> Vec<(String, MessageView)> {
    expunged_from(world.run(owner, Maintenance::Restore(Restore::ListExpunged)))
}

fn unexpunge(messages: &[(String, MessageView)], into: &str) -> Request {
    let messages: Vec<EntryId> = messages.iter().map(|(_, message)| message.entry).collect();
    Request::Maintenance(Maintenance::Restore(Restore::Unexpunge { messages, into: name(into) }))
}

/// Flags and then expunges the messages, as a mail client does.
fn remove(world: &mut World, owner: &mut Owner, mailbox: &str, numbers: &[u32]) {
    let id = id_of(owner, mailbox);
    let flags = ["\\Deleted", "\\Flagged", "work"].map(|flag| model::Flag::parse(flag).unwrap()).to_vec();
    let (mailbox, uids) = (id.into(), uids(numbers));
    world.run(
        owner,
        Change::EditFlags(EditFlags { mailbox, uids, edit: FlagEdit::Add, flags, unchanged_since: None }),
    );
    rescan(world, owner);
    world.run(owner, Change::Expunge { mailbox: id.into(), which: Expunge::Deleted });
}

#[test]
fn an_expunged_message_comes_back_with_its_flags_under_a_new_uid() {
    for (volume, kind) in [Volume::Private, Volume::Shared].into_iter().flat_map(|volume| {
        [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox].map(|kind| (volume, kind))
    }) {
        let mut world = retaining_world(volume, kind);
        let mut owner = world.open();
        let request = world.append("INBOX", &["one", "two", "three"]);
        world.run(&mut owner, request);
        remove(&mut world, &mut owner, "INBOX", &[2, 3]);
        assert_eq!(owner.snapshot().messages, 1, "expunged messages use no quota");
        let mut owner = days_pass(&mut world, owner, 6);
        let found = list_expunged(&mut world, &mut owner);
        let numbers: Vec<_> =
            found.iter().map(|(name, message)| (name.as_str(), message.uid.get())).collect();
        assert_eq!(numbers, [("INBOX", 2), ("INBOX", 3)], "{volume:?} {kind:?}");
        assert_eq!(
            world.run(&mut owner, unexpunge(&found[..1], "INBOX")),
            Reply::Restored(Restored::Undeleted(1))
        );
        let after = picture(&owner);
        assert_eq!(after.texts("INBOX"), [(1, "one"), (4, "two")], "clients saw UID 2 expunged");
        assert_eq!(after.flags("INBOX", 4), ["\\Flagged", "work"], "and the next EXPUNGE leaves it there");
        assert_eq!(list_expunged(&mut world, &mut owner).len(), 1);
        assert_eq!(
            world.run(&mut owner, unexpunge(&found[..1], "INBOX")),
            Reply::Restored(Restored::Undeleted(0))
        );
        let mut owner = days_pass(&mut world, owner, 9);
        assert_eq!(picture(&owner), after, "restored mail stays");
        assert!(list_expunged(&mut world, &mut owner).is_empty());
    }
}

#[test]
fn an_expunged_message_is_purged_after_its_retention_period() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    let texts: Vec<_> = (0..20).map(|number| format!("{number}")).collect();
    for text in &texts {
        let request = world.append("INBOX", &[text]);
        world.run(&mut owner, request);
    }
    for number in 1..=20 {
        remove(&mut world, &mut owner, "INBOX", &[number]);
        world.later(100);
    }
    let mut owner = days_pass(&mut world, owner, 2);
    assert_eq!(files(&world, Path::new(HOLD)), 20);
    let minutes = world.fs.read_dir(Path::new(HOLD)).unwrap().len();
    assert_eq!(minutes, 1, "a directory for each day, not for each minute");
    let found = list_expunged(&mut world, &mut owner);
    let id = id_of(&owner, "INBOX");
    for ((_, message), text) in found.iter().zip(&texts) {
        let body = owner.reader().open(id, message).unwrap().read_all(1000).unwrap();
        assert_eq!(String::from_utf8(body).unwrap(), wire(text).replace('\n', "\r\n"));
    }
    let mut owner = days_pass(&mut world, owner, 7);
    assert!(list_expunged(&mut world, &mut owner).is_empty());
    assert_eq!(world.run(&mut owner, unexpunge(&found, "INBOX")), Reply::Restored(Restored::Undeleted(0)));
    assert_eq!(files(&world, Path::new(HOLD)), 0);
    owner.checkpoint(world.now).unwrap();
    assert_eq!(owner.image.state.entry_count(), 0, "the entries are removed too");
}

#[test]
fn expunged_messages_are_purged_early_when_the_volume_is_nearly_full() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.run(&mut owner, request);
    remove(&mut world, &mut owner, "INBOX", &[1]);
    let owner = days_pass(&mut world, owner, 1);
    assert_eq!(files(&world, Path::new(HOLD)), 1);
    world.limits.reserve_percent = 101;
    let mut owner = days_pass(&mut world, owner, 2);
    assert!(list_expunged(&mut world, &mut owner).is_empty());
    assert_eq!(files(&world, Path::new(HOLD)), 0);
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "two")]);
}

#[test]
fn expunged_messages_are_not_retained_by_default() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.run(&mut owner, request);
    remove(&mut world, &mut owner, "INBOX", &[1]);
    assert!(list_expunged(&mut world, &mut owner).is_empty());
    let owner = days_pass(&mut world, owner, 1);
    assert_eq!(files(&world, Path::new(HOLD)), 0);
    assert_eq!(owner.image.state.entry_count(), 1);
}

#[test]
fn a_message_expunged_from_a_deleted_mailbox_can_be_restored_elsewhere() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    let request = world.append("Box", &["one"]);
    world.run(&mut owner, request);
    remove(&mut world, &mut owner, "Box", &[1]);
    world.run(&mut owner, Change::Delete { name: name("Box") });
    let mut owner = days_pass(&mut world, owner, 1);
    let found = list_expunged(&mut world, &mut owner);
    assert_eq!(found.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["Box"]);
    let refused = world.try_run(&mut owner, unexpunge(&found, "Box"));
    assert!(matches!(refused, Err(Refused::NoMailbox(_))), "{refused:?}");
    world.run(&mut owner, unexpunge(&found, "INBOX"));
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "one")]);
}

#[test]
fn a_message_expunged_at_one_site_can_be_restored_for_both_at_the_other() {
    let mut pair = Pair::new(Volume::Private);
    for site in [&mut pair.a, &mut pair.b] {
        site.world.limits.hold_expunged = Duration::from_secs(7 * DAY_S);
    }
    let sent = pair.a.world.append("INBOX", &["one", "two"]);
    pair.a.run(sent);
    pair.agree();
    add_flag(&mut pair.b, "INBOX", 2, "\\Flagged");
    pair.agree();
    let id = id_of(pair.a.owner(), "INBOX");
    pair.a.run(Change::Expunge { mailbox: id.into(), which: Expunge::Exactly(uids(&[2])) });
    assert_eq!(pair.agree().texts("INBOX"), [(1, "one")]);
    let found = expunged_from(pair.b.run(Maintenance::Restore(Restore::ListExpunged)));
    pair.b.run(unexpunge(&found, "INBOX"));
    let after = pair.agree();
    assert_eq!(after.texts("INBOX"), [(1, "one"), (3, "two")]);
    assert_eq!(after.flags("INBOX", 3), ["\\Flagged"]);
    assert!(
        expunged_from(pair.a.run(Maintenance::Restore(Restore::ListExpunged))).is_empty(),
        "it came back there, too"
    );
}

#[test]
fn a_message_that_moved_is_not_among_the_expunged() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    let from = id_of(&owner, "INBOX").into();
    world.run(&mut owner, Change::Move { from, uids: uids(&[1]), to: name("Box") });
    assert!(list_expunged(&mut world, &mut owner).is_empty());
}

#[test]
fn a_message_that_was_only_copied_elsewhere_is_not_among_the_expunged() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    for made in ["Box", "Other"] {
        world.run(&mut owner, Change::Create { name: name(made), special_use: None });
    }
    let request = world.append("INBOX", &["one"]);
    world.run(&mut owner, request);
    for (from, to) in [("INBOX", "Box"), ("Box", "Other")] {
        let id = id_of(&owner, from);
        world.run(&mut owner, Change::Copy { from: id.into(), uids: uids(&[1]), to: name(to) });
        remove(&mut world, &mut owner, from, &[1]);
        assert!(list_expunged(&mut world, &mut owner).is_empty());
    }
    remove(&mut world, &mut owner, "Other", &[1]);
    let found = list_expunged(&mut world, &mut owner);
    assert_eq!(
        found.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
        ["Other"],
        "it is one message"
    );
}

#[test]
fn successive_mailboxes_of_one_name_share_one_expunged_list() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    for texts in [["one", "two"], ["three", "four"]] {
        world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
        let request = world.append("Box", &texts);
        world.run(&mut owner, request);
        remove(&mut world, &mut owner, "Box", &[1, 2]);
        world.run(&mut owner, Change::Delete { name: name("Box") });
    }
    world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
    let found = list_expunged(&mut world, &mut owner);
    assert_eq!(found.iter().map(|(_, message)| message.uid.get()).collect::<Vec<_>>(), [1, 2, 3, 4]);
    world.run(&mut owner, unexpunge(&found, "Box"));
    let after = picture(&owner);
    let texts: std::collections::BTreeSet<_> = after.texts("Box").into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts.into_iter().collect::<Vec<_>>(), ["four", "one", "three", "two"]);
}

#[test]
fn a_missing_body_does_not_block_restoring_other_messages() {
    let mut world = retaining_world(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.run(&mut owner, request);
    remove(&mut world, &mut owner, "INBOX", &[1, 2]);
    let found = list_expunged(&mut world, &mut owner);
    let slot = world.fs.read_dir(Path::new(HOLD)).unwrap().remove(0).name;
    world.fs.unlink(&Path::new(HOLD).join(slot).join(&*found[0].1.base)).unwrap();
    assert_eq!(world.run(&mut owner, unexpunge(&found, "INBOX")), Reply::Restored(Restored::Undeleted(1)));
    let after = picture(&owner);
    assert_eq!(after.texts("INBOX").into_iter().map(|(_, text)| text).collect::<Vec<_>>(), ["two"]);
    assert!(list_expunged(&mut world, &mut owner).is_empty());
}
