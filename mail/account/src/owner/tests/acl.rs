//! Who may do what: lists that are written, inherited, and joined with another site's.

use model::rights::{AclPrincipal, Rights};

use super::external::{dovecot_store, put};
use super::sites::Pair;
use super::world::*;
use crate::api::acl::{Grant, GrantRefused, IDENTIFIER_BYTES_MAX, IDENTIFIERS_MAX};
use crate::api::fencing::Volume;
use crate::api::{Refused, Request};
use crate::owner::Owner;
use crate::owner::ops::acl::RightsUpdate;

fn grant(mailbox: &str, identifier: &str, change: RightsUpdate, rights: &str) -> Request {
    let rights = Rights::parse(rights).unwrap();
    Request::Grant {
        mailbox: name(mailbox),
        grants: vec![Grant { identifier: identifier.into(), change, rights }],
    }
}

fn create(world: &mut World, owner: &mut Owner, mailbox: &str) {
    world.done(owner, Request::Create { name: name(mailbox), special_use: None });
}

/// What a user may do, as letters.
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
        world.done(&mut owner, grant("Plans", "bob", change, rights));
        assert_eq!(may(&owner, "Plans", "bob"), left);
        assert_eq!(may(&owner, "Plans", "eve"), "");
    }
    // The next owner reads them from the journal, and the one after that from a checkpoint.
    for _ in 0..2 {
        drop(owner);
        owner = world.open();
        assert_eq!(may(&owner, "Plans", "bob"), "lr");
        world.done(&mut owner, Request::Settle);
    }
    world.done(&mut owner, grant("Plans", "bob", RightsUpdate::Remove, "lr"));
    assert!(owner.snapshot().access.get(id_of(&owner, "Plans")).is_none());
}

#[test]
fn a_mailbox_begins_with_the_list_of_the_one_above_it_and_a_new_one_with_none_of_a_deleted_one() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    create(&mut world, &mut owner, "Plans");
    world.done(&mut owner, grant("Plans", "bob", RightsUpdate::Replace, "lr"));
    create(&mut world, &mut owner, "Plans/2027");
    assert_eq!(may(&owner, "Plans/2027", "bob"), "lr");
    // What lies between is only a name.
    create(&mut world, &mut owner, "Plans/a/b");
    assert_eq!(may(&owner, "Plans/a/b", "bob"), "lr");
    world.done(&mut owner, Request::Delete { name: name("Plans/a/b") });
    world.done(&mut owner, grant("Plans/2027", "bob", RightsUpdate::Replace, "l"));
    assert_eq!(may(&owner, "Plans", "bob"), "lr", "they are two lists");
    for mailbox in ["Plans/2027", "Plans"] {
        world.done(&mut owner, Request::Delete { name: name(mailbox) });
    }
    create(&mut world, &mut owner, "Plans");
    assert_eq!(may(&owner, "Plans", "bob"), "", "whoever makes it anew shares it anew");
}

#[test]
fn what_cannot_stand_in_a_list_is_refused_and_changes_nothing() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let long = "x".repeat(IDENTIFIER_BYTES_MAX + 1);
    for bad in ["", "-", "a\nb", long.as_str()] {
        let answer = world.ask(&mut owner, grant("INBOX", bad, RightsUpdate::Replace, "l"));
        assert!(matches!(answer, Err(Refused::Access(GrantRefused::BadIdentifier(_)))), "{bad:?}");
    }
    let rights = Rights::parse("l").unwrap();
    let one =
        |number: usize| Grant { identifier: format!("user{number}"), change: RightsUpdate::Replace, rights };
    let grants =
        |count: usize| Request::Grant { mailbox: name("INBOX"), grants: (0..count).map(one).collect() };
    let answer = world.ask(&mut owner, grants(IDENTIFIERS_MAX + 1));
    assert!(matches!(answer, Err(Refused::Access(GrantRefused::TooMany))));
    assert_eq!(may(&owner, "INBOX", "user0"), "");
    world.done(&mut owner, grants(IDENTIFIERS_MAX));
    let answer = world.ask(&mut owner, grant("INBOX", "one-more", RightsUpdate::Replace, "l"));
    assert!(matches!(answer, Err(Refused::Access(GrantRefused::TooMany))));
    // A full list can still be made shorter.
    world.done(&mut owner, grant("INBOX", "user0", RightsUpdate::Replace, ""));
    world.done(&mut owner, grant("INBOX", "one-more", RightsUpdate::Replace, "l"));
}

#[test]
fn what_two_sites_grant_at_once_is_no_more_than_each_of_them_did() {
    // (Row 33)
    let mut pair = Pair::new(Volume::Private);
    pair.a.done(Request::Create { name: name("Plans"), special_use: None });
    pair.agree();
    pair.a.done(grant("Plans", "bob", RightsUpdate::Replace, "lrswi"));
    pair.b.done(grant("Plans", "bob", RightsUpdate::Replace, "lrx"));
    pair.agree();
    for place in [&mut pair.a, &mut pair.b] {
        assert_eq!(may(place.owner(), "Plans", "bob"), "lr");
    }
}

#[test]
fn whom_dovecot_let_in_comes_along_once() {
    let mut world = World::new(Volume::Private);
    dovecot_store(&world);
    put(&world, "dovecot-acl", "owner lrwstipekxa\nuser=bob lr\n");
    put(&world, ".Sent.Old/dovecot-acl", "anyone lr\nuser=eve lq\n");
    put(&world, ".Sent/dovecot-acl", "anyone l\nuser=Bob lrs\n");
    put(&world, ".Sent.Old/cur/1600000001.M1P1.h,S=29:2,S", &wire("first"));
    let mut owner = world.open();
    assert_eq!(["bob", "eve"].map(|user| may(&owner, "INBOX", user)), ["lr", ""]);
    assert_eq!(["bob", "eve"].map(|user| may(&owner, "Sent", user)), ["lrs", "l"]);
    assert_eq!(may(&owner, "Sent/Old", "bob"), "", "what another server had closed stays closed");
    let told: Vec<_> =
        owner.take_healed().into_iter().filter(|told| told.file.ends_with("dovecot-acl:2")).collect();
    assert!(matches!(&told[..], [once] if once.wrong.contains("`q` is no right")), "{told:?}");
    world.done(&mut owner, grant("Sent", "bob", RightsUpdate::Replace, ""));
    world.done(&mut owner, Request::Observe { mailbox: None });
    drop(owner);
    assert_eq!(may(&world.open(), "Sent", "bob"), "l");
}
