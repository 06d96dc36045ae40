//! The cost of a change depends on the mailboxes that it touches, not on how many mailboxes the account has.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, EditFlags, FlagEdit, Refused, Request, Scan};
use crate::owner::Owner;
use crate::snapshot::MailboxEntry;

fn create(text: &str) -> Request {
    Request::Change(Change::Create { name: name(text), special_use: None })
}

fn store(owner: &Owner, mailbox: &str, edit: FlagEdit, flag: &str) -> Request {
    let (mailbox, flags) = (id_of(owner, mailbox).into(), vec![model::Flag::parse(flag).unwrap()]);
    Request::Change(Change::EditFlags(EditFlags {
        mailbox,
        uids: uids(&[1]),
        edit,
        flags,
        unchanged_since: None,
    }))
}

/// For each kind of change, returns the number of filesystem calls and of rebuilt snapshot entries.
fn costs(volume: Volume, mailboxes: usize) -> Vec<(u64, usize)> {
    let mut world = World::new(volume);
    let mut owner = world.open();
    (0..mailboxes).for_each(|number| _ = world.run(&mut owner, create(&format!("Projects/{number}"))));
    let requests = [
        world.append("INBOX", &["one"]),
        store(&owner, "INBOX", FlagEdit::Add, "\\Seen"),
        create("New/Below"),
        Request::Change(Change::Subscribe { name: name("New/Below"), on: true }),
        Request::Change(Change::Rename { from: name("New"), to: name("Projects/Moved") }),
        Request::Change(Change::Delete { name: name("Projects/Moved/Below") }),
    ];
    let cost = |request| {
        let (before, calls) = (owner.snapshot(), world.sim.operations());
        let after = world.try_run(&mut owner, request).unwrap().snapshot;
        let is_shared = |(name, entry): (_, &MailboxEntry)| {
            before.by_name(name).is_some_and(|old| std::ptr::eq(old, entry))
        };
        (world.sim.operations() - calls, after.mailboxes.iter().filter(|entry| !is_shared(*entry)).count())
    };
    requests.into_iter().map(cost).collect()
}

#[test]
fn a_change_costs_the_same_with_ten_times_as_many_mailboxes() {
    for volume in [Volume::Private, Volume::Shared] {
        assert_eq!(costs(volume, 10), costs(volume, 100));
    }
}

#[test]
fn list_compares_the_store_with_the_journal_only_after_a_change() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut world = World::new(Volume::Shared);
        world.kind = kind;
        let mut owner = world.open();
        for mailbox in ["One", "Two"] {
            world.run(&mut owner, create(mailbox));
            assert_eq!(owner.image.view_builder.checked_listing, None, "{kind:?}");
            let [_, first, second] = [10, 10, 0].map(|seconds| {
                world.later(seconds);
                world.run(&mut owner, Scan::NewMailboxes);
                owner.image.view_builder.checked_listing.clone().unwrap()
            });
            assert!(std::sync::Arc::ptr_eq(&first, &second), "{kind:?}");
            assert!(second.iter().any(|found| found.name == name(mailbox)), "{kind:?}");
        }
    }
}

/// The test build also compares each update of the name index with a full computation.
#[test]
fn the_tree_after_random_changes_is_the_same_after_reopening() {
    for seed in testkit::seeds(10) {
        let (mut random, mut world) = (StdRng::seed_from_u64(seed), World::new(Volume::Private));
        let mut owner = world.open();
        let mut any = || {
            let levels =
                (0..random.random_range(1..4)).map(|_| ["a", "a b", "INBOX"][random.random_range(0..3)]);
            name(&levels.collect::<Vec<_>>().join("/"))
        };
        for _ in 0..20 {
            let (from, to) = (any(), any());
            owner.commit(
                world.now,
                vec![
                    create(any().as_str()),
                    Request::Change(Change::Rename { from, to }),
                    Request::Change(Change::Delete { name: any() }),
                ],
            );
        }
        let shown = picture(&owner);
        let directories = owner.setup.format.mailboxes(world.now.unix_us).unwrap();
        assert!(
            directories.iter().map(|found| found.name.as_str()).eq(shown.mailboxes.keys()),
            "seed {seed}"
        );
        drop(owner);
        assert_eq!(picture(&world.open()), shown, "seed {seed}");
    }
}

#[test]
fn the_keyword_limit_counts_keywords_in_use_across_all_mailboxes() {
    let mut world = World::new(Volume::Private);
    world.limits.keywords = 2;
    let mut owner = world.open();
    for (mailbox, keyword) in [("A", "one"), ("B", "two")] {
        let request = world.try_append(mailbox, &[mailbox], Some(u64::from(mailbox == "A"))).unwrap();
        world.run(&mut owner, request);
        let request = store(&owner, mailbox, FlagEdit::Add, keyword);
        world.run(&mut owner, request);
    }
    owner.close(world.now);
    drop(owner);
    let mut owner = world.open();
    let mut sync_request = |mailbox, edit, keyword| {
        let request = store(&owner, mailbox, edit, keyword);
        world.try_run(&mut owner, request).map(drop)
    };
    assert!(matches!(sync_request("A", FlagEdit::Add, "three"), Err(Refused::Limit { limit: 2, .. })));
    sync_request("B", FlagEdit::Remove, "two").unwrap();
    sync_request("A", FlagEdit::Add, "three").unwrap();
    sync_request("B", FlagEdit::Add, "one").unwrap();
    assert!(matches!(sync_request("B", FlagEdit::Add, "two"), Err(Refused::Limit { limit: 2, .. })));
}
