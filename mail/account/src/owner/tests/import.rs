//! Importing mail from another server.

use model::{Dot, EntryId, Flag, ModSeq, Uid, UidValidity};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::import::{
    FlagChange, Import, ImportChanges, ImportOutcome, ImportedMessage, MessageVersion, SourceUids,
};
use crate::api::{Change, Refused, Reply, Request};
use crate::owner::Owner;
use crate::owner::migrate::import::SOURCE_UID_GAP;
use crate::snapshot::MessageView;

const SOURCE_UID_VALIDITY: u32 = 1_500_000_000;

fn numbers(uid_next: u32) -> Option<SourceUids> {
    Some(SourceUids { uid_validity: UidValidity::new(SOURCE_UID_VALIDITY).unwrap(), uid_next })
}

/// Returns the first locally assigned UID of a mailbox whose source has this UIDNEXT.
fn own_uid(uid_next: u32) -> u32 {
    model::uid_allocation::next_own(uid_next + SOURCE_UID_GAP - 1, model::SiteId::new(0).unwrap()).unwrap()
}

fn entry(uid: u32) -> EntryId {
    EntryId::new(Dot::unpack(1), u64::from(uid))
}

fn run_import(world: &mut World, owner: &mut Owner, import: Import) -> Result<ImportOutcome, Refused> {
    let reply = world.try_run(owner, Request::Import(import))?.reply;
    let Reply::Imported(outcome) = reply else { panic!("{reply:?}") };
    Ok(outcome)
}

fn claim(world: &mut World, owner: &mut Owner, mailbox: &str, uid_next: u32) -> bool {
    let import = Import::Mailbox { name: name(mailbox), special_use: None, numbers: numbers(uid_next) };
    match run_import(world, owner, import) {
        Ok(ImportOutcome::Mailbox { has_source_uids, .. }) => has_source_uids,
        other => panic!("{other:?}"),
    }
}

fn message(world: &mut World, uid: u32) -> nfs_compat::Result<ImportedMessage> {
    Ok(ImportedMessage {
        entry: entry(uid),
        body: world.try_spool(&wire(&format!("m{uid}")))?,
        flags: vec![Flag::parse("\\Seen").unwrap()],
        internal_date: i64::from(uid),
        save_date: Some(1000 + i64::from(uid)),
        number: Some((UidValidity::new(SOURCE_UID_VALIDITY).unwrap(), Uid::new(uid).unwrap())),
        uidl: None,
        even_if_removed: false,
    })
}

fn import_uids(
    world: &mut World,
    owner: &mut Owner,
    mailbox: &str,
    uids: &[u32],
    even_if_removed: bool,
) -> (u32, u32) {
    let messages =
        uids.iter().map(|uid| ImportedMessage { even_if_removed, ..message(world, *uid).unwrap() }).collect();
    let (mailbox, notes) =
        (id_of(owner, mailbox), vec![("/x/1".to_owned(), Some(uids.len().to_string().into()))]);
    match run_import(world, owner, Import::Messages { mailbox, messages, notes }) {
        Ok(ImportOutcome::Imported { new, renumbered }) => (new, renumbered),
        other => panic!("{other:?}"),
    }
}

fn seen(owner: &Owner, mailbox: &str, number: u32) -> (MessageVersion, MessageView) {
    let snapshot = owner.snapshot();
    let view = snapshot.by_name(&name(mailbox)).unwrap().view.clone().unwrap();
    let message = view.by_uid(uid(number)).unwrap().clone();
    (MessageVersion { entry: message.entry, modseq: message.modseq }, message)
}

#[test]
fn an_unused_mailbox_takes_the_uids_and_uidvalidity_of_the_source() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    for mailbox in ["INBOX", "New/Box"] {
        assert!(claim(&mut world, &mut owner, mailbox, 10), "{mailbox}");
        let uids = if mailbox == "INBOX" { [3, 7] } else { [4, 9] };
        assert_eq!(import_uids(&mut world, &mut owner, mailbox, &uids, false), (2, 0));
        let uid_next = Some((id_of(&owner, mailbox), numbers(10).unwrap()));
        run_import(
            &mut world,
            &mut owner,
            Import::Changes(ImportChanges { uid_next, ..ImportChanges::default() }),
        )
        .unwrap();
        let found = picture(&owner).mailboxes[mailbox].clone();
        assert_eq!((found.uid_validity, found.uid_next), (SOURCE_UID_VALIDITY, 10));
        assert_eq!(found.messages.keys().copied().collect::<Vec<_>>(), uids);
    }
    assert_eq!(picture(&owner).flags("INBOX", 3), ["\\Seen"]);
    let message = seen(&owner, "INBOX", 7).1;
    assert_eq!((message.internal_date, message.save_date), (7, 1007));
    // Messages that arrive at the source later keep their UIDs too.
    assert_eq!(import_uids(&mut world, &mut owner, "INBOX", &[10, 11], false), (2, 0));
    // A local delivery gets a UID above those that the source can still assign.
    let delivered = world.deliver("here", 1);
    world.run(&mut owner, delivered);
    let own = own_uid(10);
    assert_eq!(picture(&owner).texts("INBOX").last(), Some(&(own, "here")));
    // Later imports are renumbered, because clients must see ascending UIDs.
    assert_eq!(import_uids(&mut world, &mut owner, "INBOX", &[12], false), (1, 1));
    assert_eq!(picture(&owner).texts("INBOX").last(), Some(&(own + 1, "m12")));
    drop(owner);
    assert_eq!(picture(&world.open()).texts("INBOX").len(), 6);
}

#[test]
fn a_mailbox_that_had_mail_keeps_its_own_uids() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let before = picture(&owner).mailboxes["INBOX"].uid_validity;
    let own = world.append("INBOX", &["own"]);
    world.run(&mut owner, own);
    assert!(!claim(&mut world, &mut owner, "INBOX", 10));
    assert_eq!(import_uids(&mut world, &mut owner, "INBOX", &[5, 6], false), (2, 2));
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "own"), (2, "m5"), (3, "m6")]);
    assert_eq!(picture(&owner).mailboxes["INBOX"].uid_validity, before);
    // The same applies to a mailbox that had mail and was deleted.
    assert!(claim(&mut world, &mut owner, "Box", 10));
    import_uids(&mut world, &mut owner, "Box", &[1], false);
    world.run(&mut owner, Change::Delete { name: name("Box") });
    assert!(!claim(&mut world, &mut owner, "Box", 10));
}

#[test]
fn a_message_is_imported_once_and_a_removed_one_returns_only_on_request() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    claim(&mut world, &mut owner, "INBOX", 10);
    import_uids(&mut world, &mut owner, "INBOX", &[1, 2], false);
    assert_eq!(import_uids(&mut world, &mut owner, "INBOX", &[1, 2, 3], false), (1, 0));
    let removals = vec![seen(&owner, "INBOX", 2).0];
    run_import(
        &mut world,
        &mut owner,
        Import::Changes(ImportChanges { removals, ..ImportChanges::default() }),
    )
    .unwrap();
    assert_eq!(import_uids(&mut world, &mut owner, "INBOX", &[1, 2, 3], false), (0, 0));
    assert_eq!(import_uids(&mut world, &mut owner, "INBOX", &[1, 2, 3], true), (1, 1));
    let texts = picture(&owner);
    assert_eq!(texts.texts("INBOX"), [(1, "m1"), (3, "m3"), (own_uid(10), "m2")]);
    let Ok(ImportOutcome::Recalled(notes)) =
        run_import(&mut world, &mut owner, Import::Recall { prefix: "/x/".into() })
    else {
        panic!()
    };
    assert_eq!(notes["/x/1"], b"3");
}

#[test]
fn changes_are_refused_if_a_message_changed_since_it_was_read() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    claim(&mut world, &mut owner, "INBOX", 10);
    import_uids(&mut world, &mut owner, "INBOX", &[1, 2], false);
    let flag = |name| vec![Flag::parse(name).unwrap()];
    let change = |message, set, clear| FlagChange { message, set, clear };
    let [(one, _), (two, _)] = [1, 2].map(|number| seen(&owner, "INBOX", number));
    let stale = MessageVersion { modseq: ModSeq(1), ..two };
    let flags = vec![change(one, flag("work"), flag("\\Seen")), change(stale, flag("work"), vec![])];
    let changes = ImportChanges { flags: flags.clone(), removals: vec![two], ..ImportChanges::default() };
    let before = picture(&owner);
    assert_eq!(
        run_import(&mut world, &mut owner, Import::Changes(changes)).unwrap(),
        ImportOutcome::Outdated(vec![two.entry])
    );
    assert_eq!(picture(&owner), before);
    let changes =
        ImportChanges { flags: flags[..1].to_vec(), removals: vec![two], ..ImportChanges::default() };
    assert_eq!(run_import(&mut world, &mut owner, Import::Changes(changes)).unwrap(), ImportOutcome::Changed);
    assert_eq!(picture(&owner).flags("INBOX", 1), ["work"]);
    assert_eq!(picture(&owner).texts("INBOX"), [(1, "m1")]);
}

/// Imports everything, like a run that has no record of earlier runs.
fn import_all(world: &mut World) -> Option<Owner> {
    let mut owner = world.try_open().ok()?;
    for (mailbox, uids) in [("INBOX", [1, 2]), ("INBOX", [4, 5]), ("Box", [11, 12])] {
        let import = Import::Mailbox { name: name(mailbox), special_use: None, numbers: numbers(20) };
        let Ok(ImportOutcome::Mailbox { mailbox, .. }) = run_import(world, &mut owner, import) else {
            return None;
        };
        let messages = uids.iter().map(|uid| message(world, *uid)).collect::<Result<_, _>>().ok()?;
        let notes = vec![(format!("/x/{}", uids[0]), Some(vec![1]))];
        run_import(world, &mut owner, Import::Messages { mailbox, messages, notes }).ok()?;
        let uid_next = Some((mailbox, numbers(uids[1] + 1).unwrap()));
        run_import(
            world,
            &mut owner,
            Import::Changes(ImportChanges { uid_next, ..ImportChanges::default() }),
        )
        .ok()?;
    }
    Some(owner)
}

#[test]
fn an_import_interrupted_anywhere_and_repeated_gives_the_same_result() {
    for volume in [Volume::Private, Volume::Shared] {
        let mut world = World::new(volume);
        let undisturbed = picture(&import_all(&mut world).unwrap());
        assert_eq!(undisturbed.texts("INBOX").len() + undisturbed.texts("Box").len(), 6);
        for at in (0..world.sim.operations()).step_by(3) {
            let mut world = World::new(volume);
            world.sim.stop_after(at);
            drop(import_all(&mut world));
            world.sim.crash(at);
            let owner = import_all(&mut world).unwrap_or_else(|| panic!("{volume:?}, cut off after {at}"));
            assert_eq!(picture(&owner), undisturbed, "{volume:?}, cut off after {at}");
        }
    }
}
