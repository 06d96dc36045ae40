//! Access control lists: editing, inheritance, merging between sites, and adoption from Dovecot.

use model::rights::{AclPrincipal, Rights};

use super::external::{dovecot_store, put};
use super::sites::Pair;
use super::world::*;
use crate::api::acl::{Grant, GrantRefused, IDENTIFIER_BYTES_MAX, IDENTIFIERS_MAX};
use crate::api::fencing::Volume;
use crate::api::{Change, Maintenance, Refused, Request, Scan};
use crate::owner::Owner;
use crate::owner::ops::acl::RightsUpdate;

fn grant(mailbox: &str, identifier: &str, change: RightsUpdate, rights: &str) -> Request {
    let rights = Rights::parse(rights).unwrap();
    Request::Change(Change::Grant {
        mailbox: name(mailbox),
        grants: vec![Grant { identifier: identifier.into(), change, rights }],
    })
}

fn create(world: &mut World, owner: &mut Owner, mailbox: &str) {
    world.run(owner, Change::Create { name: name(mailbox), special_use: None });
}

/// Returns the user's rights on a mailbox, as ACL letters.
fn may(owner: &Owner, mailbox: &str, user: &str) -> String {
    let who = AclPrincipal { user: user.into(), groups: Vec::new() };
    let snapshot = owner.snapshot();
    snapshot
        .access
        .get(id_of(owner, mailbox))
        .map(|list| list.rights_of(&who).to_string())
        .unwrap_or_default()
}

#[test]
fn rights_are_granted_changed_and_taken_back() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    create(&mut world, &mut owner, "Plans");
    assert!(owner.snapshot().access.get(id_of(&owner, "Plans")).is_none());
    for (change, rights, left) in [
        (RightsUpdate::Replace, "lrs", "lrs"),
        (RightsUpdate::Add, "wi", "lrswi"),
        (RightsUpdate::Remove, "sx", "lrwi"),
        (RightsUpdate::Replace, "lr", "lr"),
    ] {
        world.run(&mut owner, grant("Plans", "bob", change, rights));
        assert_eq!(may(&owner, "Plans", "bob"), left);
        assert_eq!(may(&owner, "Plans", "eve"), "");
    }
    // The first reopen reads the rights from the journal, and the second from a checkpoint.
    for _ in 0..2 {
        drop(owner);
        owner = world.open();
        assert_eq!(may(&owner, "Plans", "bob"), "lr");
        world.run(&mut owner, Maintenance::Flush);
    }
    world.run(&mut owner, grant("Plans", "bob", RightsUpdate::Remove, "lr"));
    assert!(owner.snapshot().access.get(id_of(&owner, "Plans")).is_none());
}

#[test]
fn a_new_mailbox_inherits_the_acl_of_its_parent_but_not_of_a_deleted_namesake() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    create(&mut world, &mut owner, "Plans");
    world.run(&mut owner, grant("Plans", "bob", RightsUpdate::Replace, "lr"));
    create(&mut world, &mut owner, "Plans/2027");
    assert_eq!(may(&owner, "Plans/2027", "bob"), "lr");
    // The intermediate `Plans/a` is only a name, not a mailbox.
    create(&mut world, &mut owner, "Plans/a/b");
    assert_eq!(may(&owner, "Plans/a/b", "bob"), "lr");
    world.run(&mut owner, Change::Delete { name: name("Plans/a/b") });
    world.run(&mut owner, grant("Plans/2027", "bob", RightsUpdate::Replace, "l"));
    assert_eq!(may(&owner, "Plans", "bob"), "lr", "they are two lists");
    for mailbox in ["Plans/2027", "Plans"] {
        world.run(&mut owner, Change::Delete { name: name(mailbox) });
    }
    create(&mut world, &mut owner, "Plans");
    assert_eq!(may(&owner, "Plans", "bob"), "", "a recreated mailbox has no ACL");
}

#[test]
fn invalid_or_excess_acl_entries_are_refused_and_change_nothing() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let long = "x".repeat(IDENTIFIER_BYTES_MAX + 1);
    for bad in ["", "-", "a\nb", long.as_str()] {
        let answer = world.try_run(&mut owner, grant("INBOX", bad, RightsUpdate::Replace, "l"));
        assert!(matches!(answer, Err(Refused::Access(GrantRefused::BadIdentifier(_)))), "{bad:?}");
    }
    let rights = Rights::parse("l").unwrap();
    let one =
        |number: usize| Grant { identifier: format!("user{number}"), change: RightsUpdate::Replace, rights };
    let grants = |count: usize| {
        Request::Change(Change::Grant { mailbox: name("INBOX"), grants: (0..count).map(one).collect() })
    };
    let answer = world.try_run(&mut owner, grants(IDENTIFIERS_MAX + 1));
    assert!(matches!(answer, Err(Refused::Access(GrantRefused::TooMany))));
    assert_eq!(may(&owner, "INBOX", "user0"), "");
    world.run(&mut owner, grants(IDENTIFIERS_MAX));
    let answer = world.try_run(&mut owner, grant("INBOX", "one-more", RightsUpdate::Replace, "l"));
    assert!(matches!(answer, Err(Refused::Access(GrantRefused::TooMany))));
    // A full list can still be made shorter.
    world.run(&mut owner, grant("INBOX", "user0", RightsUpdate::Replace, ""));
    world.run(&mut owner, grant("INBOX", "one-more", RightsUpdate::Replace, "l"));
}

#[test]
fn concurrent_grants_at_two_sites_merge_to_their_intersection() {
    // Row 33 of the conflict table.
    let mut pair = Pair::new(Volume::Private);
    pair.a.run(Change::Create { name: name("Plans"), special_use: None });
    pair.agree();
    pair.a.run(grant("Plans", "bob", RightsUpdate::Replace, "lrswi"));
    pair.b.run(grant("Plans", "bob", RightsUpdate::Replace, "lrx"));
    pair.agree();
    for site in [&mut pair.a, &mut pair.b] {
        assert_eq!(may(site.owner(), "Plans", "bob"), "lr");
    }
}

#[test]
fn dovecot_acls_are_adopted_once() {
    let mut world = World::new(Volume::Private);
    dovecot_store(&world);
    put(&world, "dovecot-acl", "owner lrwstipekxa\nuser=bob lr\n");
    put(&world, ".Sent.Old/dovecot-acl", "anyone lr\nuser=eve lq\n");
    put(&world, ".Sent/dovecot-acl", "anyone l\nuser=Bob lrs\n");
    put(&world, ".Sent.Old/cur/1600000001.M1P1.h,S=29:2,S", &wire("first"));
    let mut owner = world.open();
    assert_eq!(["bob", "eve"].map(|user| may(&owner, "INBOX", user)), ["lr", ""]);
    assert_eq!(["bob", "eve"].map(|user| may(&owner, "Sent", user)), ["lrs", "l"]);
    assert_eq!(may(&owner, "Sent/Old", "bob"), "", "an invalid Dovecot ACL grants nothing");
    let told: Vec<_> =
        owner.take_healed().into_iter().filter(|told| told.file.ends_with("dovecot-acl:2")).collect();
    assert!(matches!(&told[..], [once] if once.wrong.contains("`q` is not a right")), "{told:?}");
    world.run(&mut owner, grant("Sent", "bob", RightsUpdate::Replace, ""));
    world.run(&mut owner, Scan::Messages { mailbox: None });
    drop(owner);
    assert_eq!(may(&world.open(), "Sent", "bob"), "l");
}
