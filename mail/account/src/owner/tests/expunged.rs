//! Messages that were expunged, and how they come back.

use std::path::Path;
use std::time::Duration;

use model::EntryId;

use super::deleted_mailboxes::{DAY_S, days_pass, files};
use super::external::look;
use super::sites::{Pair, flagged};
use super::world::*;
use crate::api::admin::{ExpungedMail, Restore, Restored};
use crate::api::fencing::Volume;
use crate::api::{EditFlags, Expunge, FlagEdit, Refused, Reply, Request};
use crate::owner::Owner;
use crate::snapshot::MessageView;

const HOLD: &str = "/mail/ada/.roost/hold";

fn keeping(volume: Volume, kind: StoreKind) -> World {
    let mut world = World::new(volume);
    (world.kind, world.limits.hold_expunged) = (kind, Duration::from_secs(7 * DAY_S));
    world
}

fn kept(answer: Reply) -> Vec<(String, MessageView)> {
    let Reply::Restored(Restored::Expunged(ExpungedMail(kept))) = answer else { panic!("{answer:?}") };
    let named = kept.iter().flat_map(|(name, view)| view.iter().map(move |message| (name, message)));
    named.map(|(name, message)| (name.to_string(), message.clone())).collect()
}

fn ask_for(world: &mut World, owner: &mut Owner) -> Vec<(String, MessageView)> {
    kept(world.done(owner, Request::Restore(Restore::Expunged)))
}

fn back(messages: &[(String, MessageView)], into: &str) -> Request {
    let messages: Vec<EntryId> = messages.iter().map(|(_, message)| message.entry).collect();
    Request::Restore(Restore::Unexpunge { messages, into: name(into) })
}

/// What a mail program does when somebody deletes these.
fn remove(world: &mut World, owner: &mut Owner, mailbox: &str, numbers: &[u32]) {
    let id = id_of(owner, mailbox);
    let flags = ["\\Deleted", "\\Flagged", "work"].map(|flag| model::Flag::parse(flag).unwrap()).to_vec();
    let (mailbox, uids) = (id.into(), uids(numbers));
    world.done(
        owner,
        Request::EditFlags(EditFlags { mailbox, uids, edit: FlagEdit::Add, flags, unchanged_since: None }),
    );
    look(world, owner);
    world.done(owner, Request::Expunge { mailbox: id.into(), which: Expunge::Deleted });
}

#[test]
fn an_expunged_message_comes_back_with_its_flags_under_a_new_uid() {
    for (volume, kind) in [Volume::Private, Volume::Shared].into_iter().flat_map(|volume| {
        [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox].map(|kind| (volume, kind))
    }) {
        let mut world = keeping(volume, kind);
        let mut owner = world.open();
        let request = world.append("INBOX", &["one", "two", "three"]);
        world.done(&mut owner, request);
        remove(&mut world, &mut owner, "INBOX", &[2, 3]);
        assert_eq!(owner.snapshot().messages, 1, "they count for no quota");
        let mut owner = days_pass(&mut world, owner, 6);
        let found = ask_for(&mut world, &mut owner);
        let numbers: Vec<_> =
            found.iter().map(|(name, message)| (name.as_str(), message.uid.get())).collect();
        assert_eq!(numbers, [("INBOX", 2), ("INBOX", 3)], "{volume:?} {kind:?}");
        assert_eq!(
            world.done(&mut owner, back(&found[..1], "INBOX")),
            Reply::Restored(Restored::Undeleted(1))
        );
        let after = picture(&owner);
        assert_eq!(after.texts("INBOX"), [(1, "one"), (4, "two")], "clients were told that 2 is gone");
        assert_eq!(after.flags("INBOX", 4), ["\\Flagged", "work"], "and the next EXPUNGE leaves it there");
        assert_eq!(ask_for(&mut world, &mut owner).len(), 1);
        assert_eq!(
            world.done(&mut owner, back(&found[..1], "INBOX")),
            Reply::Restored(Restored::Undeleted(0))
        );
        let mut owner = days_pass(&mut world, owner, 9);
        assert_eq!(picture(&owner), after, "what is back stays");
        assert!(ask_for(&mut world, &mut owner).is_empty());
    }
}

#[test]
fn after_its_time_an_expunged_message_is_gone_and_its_room_is_free() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    let texts: Vec<_> = (0..20).map(|number| format!("{number}")).collect();
    for text in &texts {
        let request = world.append("INBOX", &[text]);
        world.done(&mut owner, request);
    }
    for number in 1..=20 {
        remove(&mut world, &mut owner, "INBOX", &[number]);
        world.later(100);
    }
    let mut owner = days_pass(&mut world, owner, 2);
    assert_eq!(files(&world, Path::new(HOLD)), 20);
    let minutes = world.fs.read_dir(Path::new(HOLD)).unwrap().len();
    assert_eq!(minutes, 1, "a directory for each day, not for each minute");
    let found = ask_for(&mut world, &mut owner);
    let id = id_of(&owner, "INBOX");
    for ((_, message), text) in found.iter().zip(&texts) {
        let body = owner.reader().open(id, message).unwrap().read_all(1000).unwrap();
        assert_eq!(String::from_utf8(body).unwrap(), wire(text).replace('\n', "\r\n"));
    }
    let mut owner = days_pass(&mut world, owner, 7);
    assert!(ask_for(&mut world, &mut owner).is_empty());
    assert_eq!(world.done(&mut owner, back(&found, "INBOX")), Reply::Restored(Restored::Undeleted(0)));
    assert_eq!(files(&world, Path::new(HOLD)), 0);
    owner.checkpoint(world.now).unwrap();
    assert_eq!(owner.image.state.entry_count(), 0, "nor does the index know of it");
}

#[test]
fn expunged_messages_go_at_once_when_the_volume_is_nearly_full() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.done(&mut owner, request);
    remove(&mut world, &mut owner, "INBOX", &[1]);
    let owner = days_pass(&mut world, owner, 1);
    assert_eq!(files(&world, Path::new(HOLD)), 1);
    world.limits.reserve_percent = 101;
    let mut owner = days_pass(&mut world, owner, 2);
    assert!(ask_for(&mut world, &mut owner).is_empty());
    assert_eq!(files(&world, Path::new(HOLD)), 0);
    assert_eq!(picture(&owner).texts("INBOX"), [(2, "two")]);
}

#[test]
fn nothing_is_kept_unless_somebody_asked_for_it() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.done(&mut owner, request);
    remove(&mut world, &mut owner, "INBOX", &[1]);
    assert!(ask_for(&mut world, &mut owner).is_empty());
    let owner = days_pass(&mut world, owner, 1);
    assert_eq!(files(&world, Path::new(HOLD)), 0);
    assert_eq!(owner.image.state.entry_count(), 1);
}

#[test]
fn what_was_in_a_mailbox_that_is_gone_comes_back_into_another_one() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
    let request = world.append("Box", &["one"]);
    world.done(&mut owner, request);
    remove(&mut world, &mut owner, "Box", &[1]);
    world.done(&mut owner, Request::Delete { name: name("Box") });
    let mut owner = days_pass(&mut world, owner, 1);
    let found = ask_for(&mut world, &mut owner);
    assert_eq!(found.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["Box"]);
    let refused = world.ask(&mut owner, back(&found, "Box"));
    assert!(matches!(refused, Err(Refused::NoMailbox(_))), "{refused:?}");
    world.done(&mut owner, back(&found, "INBOX"));
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "one")]);
}

#[test]
fn a_message_that_one_site_expunged_is_brought_back_at_the_other_for_both() {
    let mut pair = Pair::new(Volume::Private);
    for place in [&mut pair.a, &mut pair.b] {
        place.world.limits.hold_expunged = Duration::from_secs(7 * DAY_S);
    }
    let sent = pair.a.world.append("INBOX", &["one", "two"]);
    pair.a.done(sent);
    pair.agree();
    flagged(&mut pair.b, "INBOX", 2, "\\Flagged");
    pair.agree();
    let id = id_of(pair.a.owner(), "INBOX");
    pair.a.done(Request::Expunge { mailbox: id.into(), which: Expunge::Exactly(uids(&[2])) });
    assert_eq!(pair.agree().texts("INBOX"), [(1, "one")]);
    let found = kept(pair.b.done(Request::Restore(Restore::Expunged)));
    pair.b.done(back(&found, "INBOX"));
    let after = pair.agree();
    assert_eq!(after.texts("INBOX"), [(1, "one"), (3, "two")]);
    assert_eq!(after.flags("INBOX", 3), ["\\Flagged"]);
    assert!(kept(pair.a.done(Request::Restore(Restore::Expunged))).is_empty(), "it came back there, too");
}

#[test]
fn a_message_that_moved_is_not_among_the_expunged() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
    let request = world.append("INBOX", &["one"]);
    world.done(&mut owner, request);
    let from = id_of(&owner, "INBOX").into();
    world.done(&mut owner, Request::Move { from, uids: uids(&[1]), to: name("Box") });
    assert!(ask_for(&mut world, &mut owner).is_empty());
}

#[test]
fn a_message_that_was_only_copied_elsewhere_is_not_among_the_expunged() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    for made in ["Box", "Other"] {
        world.done(&mut owner, Request::Create { name: name(made), special_use: None });
    }
    let request = world.append("INBOX", &["one"]);
    world.done(&mut owner, request);
    for (from, to) in [("INBOX", "Box"), ("Box", "Other")] {
        let id = id_of(&owner, from);
        world.done(&mut owner, Request::Copy { from: id.into(), uids: uids(&[1]), to: name(to) });
        remove(&mut world, &mut owner, from, &[1]);
        assert!(ask_for(&mut world, &mut owner).is_empty());
    }
    remove(&mut world, &mut owner, "Other", &[1]);
    let found = ask_for(&mut world, &mut owner);
    assert_eq!(
        found.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
        ["Other"],
        "it is one message"
    );
}

#[test]
fn mailboxes_that_had_one_name_after_the_other_are_one() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    for texts in [["one", "two"], ["three", "four"]] {
        world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
        let request = world.append("Box", &texts);
        world.done(&mut owner, request);
        remove(&mut world, &mut owner, "Box", &[1, 2]);
        world.done(&mut owner, Request::Delete { name: name("Box") });
    }
    world.done(&mut owner, Request::Create { name: name("Box"), special_use: None });
    let found = ask_for(&mut world, &mut owner);
    assert_eq!(found.iter().map(|(_, message)| message.uid.get()).collect::<Vec<_>>(), [1, 2, 3, 4]);
    world.done(&mut owner, back(&found, "Box"));
    let after = picture(&owner);
    let texts: std::collections::BTreeSet<_> = after.texts("Box").into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts.into_iter().collect::<Vec<_>>(), ["four", "one", "three", "two"]);
}

#[test]
fn one_message_without_its_bytes_keeps_no_other_from_coming_back() {
    let mut world = keeping(Volume::Private, StoreKind::Maildir);
    let mut owner = world.open();
    let request = world.append("INBOX", &["one", "two"]);
    world.done(&mut owner, request);
    remove(&mut world, &mut owner, "INBOX", &[1, 2]);
    let found = ask_for(&mut world, &mut owner);
    let slot = world.fs.read_dir(Path::new(HOLD)).unwrap().remove(0).name;
    world.fs.unlink(&Path::new(HOLD).join(slot).join(&*found[0].1.base)).unwrap();
    assert_eq!(world.done(&mut owner, back(&found, "INBOX")), Reply::Restored(Restored::Undeleted(1)));
    let after = picture(&owner);
    assert_eq!(after.texts("INBOX").into_iter().map(|(_, text)| text).collect::<Vec<_>>(), ["two"]);
    assert!(ask_for(&mut world, &mut owner).is_empty());
}
