//! Distinguishing message files that the filesystem lost from files that were removed on purpose.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::external::rescan;
use super::sites::{Pair, SimSite, send_state};
use super::world::*;
use crate::api::admin::{Restore, Restored};
use crate::api::fencing::Volume;
use crate::api::{Change, Maintenance, Reply};
use crate::owner::Owner;
use crate::owner::admin::verify::Problem;

const ROOT: &str = "/mail/ada/Maildir";
/// The directory to which tests move the files that go missing.
const ASIDE: &str = "/mail/aside";

fn texts(count: u32) -> Vec<String> {
    (1..=count).map(|number| format!("m{number}")).collect()
}

fn fill(world: &mut World, owner: &mut Owner, mailbox: &str, count: u32) {
    for some in texts(count).chunks(100) {
        let some: Vec<_> = some.iter().map(String::as_str).collect();
        let request = world.append(mailbox, &some);
        world.run(owner, request);
    }
    rescan(world, owner);
}

/// Moves up to `limit` message files out of a mailbox directory.
fn take_away(world: &World, directory: &str, limit: usize) {
    world.fs.create_dir_all(Path::new(ASIDE)).unwrap();
    let from = Path::new(ROOT).join(directory);
    for entry in world.fs.read_dir(&from).unwrap().into_iter().take(limit) {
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
    let Reply::Restored(Restored::MissingBodies(lost)) = world.run(owner, Maintenance::Restore(wanted))
    else {
        panic!("unexpected reply")
    };
    lost.into_iter().map(|(name, count)| (name.to_string(), count)).collect()
}

/// Returns the UIDs visible to clients.
fn shown(owner: &Owner, mailbox: &str) -> Vec<u32> {
    let snapshot = owner.snapshot();
    let view = snapshot.by_name(&name(mailbox)).unwrap().view.clone().unwrap();
    view.iter().map(|message| message.uid.get()).collect()
}

#[test]
fn a_few_missing_files_are_expunged_and_many_or_most_are_treated_as_lost() {
    let cases = [
        (250, 1, 249),
        (250, 100, 150),
        (250, 101, 250),
        (150, 75, 75),
        (150, 76, 150),
        (20, 20, 0),
        (21, 21, 21),
    ];
    for (all, removed, left) in cases {
        let mut world = World::new(Volume::Private);
        let mut owner = world.open();
        fill(&mut world, &mut owner, "INBOX", all);
        take_away(&world, "new", removed);
        rescan(&mut world, &mut owner);
        assert_eq!(owner.snapshot().messages, left, "{removed} of {all} were taken away");
    }
}

#[test]
fn lost_messages_stay_listed_across_owners_until_their_files_return() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    fill(&mut world, &mut owner, "INBOX", 150);
    let before = picture(&owner);
    take_away(&world, "new", usize::MAX);
    rescan(&mut world, &mut owner);
    assert!(owner.take_healed().iter().any(|what| what.done.contains("roost account accept-loss ada")));
    for close in [false, true, false] {
        if close {
            owner.close(world.now);
        }
        drop(owner);
        owner = world.open();
        rescan(&mut world, &mut owner);
        assert_eq!(shown(&owner, "INBOX"), (1..=150).collect::<Vec<_>>());
        assert_eq!(
            restored(&mut world, &mut owner, Restore::CountMissingBodies),
            BTreeMap::from([("INBOX".into(), 150)])
        );
    }
    // While files are lost, a few more missing files are not treated as removals either. New mail is accepted
    // as usual.
    let request = world.append("INBOX", &["new"]);
    world.run(&mut owner, request);
    put_back(&world, "new");
    rescan(&mut world, &mut owner);
    let after = picture(&owner);
    assert_eq!(after.texts("INBOX")[..150], before.texts("INBOX"));
    assert_eq!(after.texts("INBOX")[150], (151, "new"));
    assert_eq!(restored(&mut world, &mut owner, Restore::CountMissingBodies), BTreeMap::new());
}

#[test]
fn the_operator_can_expunge_lost_messages() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    fill(&mut world, &mut owner, "INBOX", 150);
    take_away(&world, "new", 149);
    rescan(&mut world, &mut owner);
    assert_eq!(owner.snapshot().messages, 150);
    assert_eq!(restored(&mut world, &mut owner, Restore::ExpungeMissingBodies).values().sum::<u64>(), 149);
    assert_eq!(picture(&owner).mailboxes["INBOX"].messages.len(), 1);
    let request = world.append("INBOX", &["new"]);
    world.run(&mut owner, request);
    assert_eq!(shown(&owner, "INBOX").last(), Some(&151), "no UID is given twice");
}

#[test]
fn a_missing_directory_is_treated_as_a_loss_however_few_files_it_had() {
    for (lost, reopened) in [(".Box", false), (".Box", true), (".Box/new", false), (".Box/new", true)] {
        let mut world = World::new(Volume::Private);
        let mut owner = world.open();
        world.run(&mut owner, Change::Create { name: name("Box"), special_use: None });
        fill(&mut world, &mut owner, "Box", 3);
        world.fs.create_dir_all(Path::new(ASIDE)).unwrap();
        world.fs.rename(&Path::new(ROOT).join(lost), &Path::new(ASIDE).join("lost")).unwrap();
        if reopened {
            drop(owner);
            owner = world.open();
        }
        // Outlast the period in which the owner searches for files that it has to place in a mailbox.
        (0..8).for_each(|_| rescan(&mut world, &mut owner));
        assert_eq!(shown(&owner, "Box"), [1, 2, 3], "{lost}, opened again: {reopened}");
        let request = world.append("Box", &["new"]);
        world.run(&mut owner, request);
        assert_eq!(shown(&owner, "Box"), [1, 2, 3, 4], "{lost}, opened again: {reopened}");
    }
}

#[test]
fn a_bulk_move_by_a_script_is_not_treated_as_a_loss() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    world.run(&mut owner, Change::Create { name: name("Archive"), special_use: None });
    fill(&mut world, &mut owner, "INBOX", 150);
    take_away(&world, "new", usize::MAX);
    put_back(&world, ".Archive/new");
    rescan(&mut world, &mut owner);
    let seen = picture(&owner);
    assert_eq!((seen.texts("INBOX").len(), seen.texts("Archive").len()), (0, 150));
}

#[test]
fn lost_files_are_fetched_from_the_peer_and_not_expunged_there() {
    let mut pair = Pair::new(Volume::Private);
    for number in 0..150 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    let before = pair.agree();
    let SimSite { world, owner, .. } = &mut pair.a;
    let owner = owner.as_mut().unwrap();
    rescan(world, owner);
    take_away(world, "new", usize::MAX);
    rescan(world, owner);
    assert_eq!(shown(owner, "INBOX").len(), 150);
    assert_eq!(pair.agree(), before, "under the same UIDs, with the same flags");
    pair.a.owner = None;
    assert_eq!(pair.agree(), before);
    let SimSite { world, owner, .. } = &mut pair.a;
    assert_eq!(restored(world, owner.as_mut().unwrap(), Restore::CountMissingBodies), BTreeMap::new());
}

#[test]
fn a_vanished_file_that_a_merged_state_reports_is_retained_for_the_hold() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("only", 1);
    pair.a.run(sent);
    pair.agree();

    let SimSite { world, owner, .. } = &mut pair.a;
    rescan(world, owner.as_mut().unwrap());
    take_away(world, "new", 1);
    rescan(world, owner.as_mut().unwrap());
    send_state(&mut pair.a, &mut pair.b);

    for (days, retained) in [(6, 1), (8, 0)] {
        let now = crate::Now { unix_us: pair.b.world.now.unix_us + days * 86_400_000_000 };
        assert_eq!(pair.b.owner().retained_expunged(now).count(), retained, "after {days} days");
    }
}

/// Corrupts the first message in each storage file.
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
            pair.a.run(sent);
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
        pair.a.run(Maintenance::Restore(Restore::RepairBodies(damaged)));
        assert_eq!(pair.agree(), before);
        let found = verified(pair.a.owner(), now).problems;
        assert_eq!(found, []);
    }
}
