//! Quota enforcement.

use std::collections::BTreeMap;

use super::sites::Pair;
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Refused, Request};
use crate::snapshot::quota::{MailboxAllowance, Quota, QuotaAmount};

fn is_over<T>(answer: &Result<T, Refused>, what: &str) -> bool {
    matches!(answer, Err(Refused::OverQuota { what: of, .. }) if *of == what)
}

#[test]
fn a_new_limit_applies_to_the_next_message() {
    let mut world = World::new(Volume::Private);
    let mut owner = world.open();
    let first = world.append("INBOX", &[&"x".repeat(100)]);
    world.run(&mut owner, first);
    let limit = |messages| Quota { messages: Some(messages), ..Quota::default() };
    world.quota.set(limit(1));
    let second = world.append("INBOX", &["2"]);
    assert!(is_over(&world.try_run(&mut owner, second), "messages"));
    // Snapshots show the new limit too.
    assert_eq!(*owner.snapshot().quota.current(), limit(1));
    world.quota.set(limit(2));
    let second = world.append("INBOX", &["2"]);
    world.run(&mut owner, second);
}

#[test]
fn the_last_delivery_may_exceed_the_quota_by_the_grace() {
    let mut world = World::new(Volume::Private);
    world.quota.set(Quota { bytes: Some(200), grace_bytes: 20, ..Quota::default() });
    let mut owner = world.open();
    let first = world.append("INBOX", &[&"x".repeat(83)]);
    world.run(&mut owner, first);
    let from_client = world.append("INBOX", &["yy"]);
    assert!(is_over(&world.try_run(&mut owner, from_client), "bytes"));
    let larger = world.deliver("yyyy", 1);
    assert!(is_over(&world.try_run(&mut owner, larger), "bytes"));
    let last = world.deliver("yy", 2);
    world.run(&mut owner, last);
    let next = world.deliver("z", 3);
    assert!(is_over(&world.try_run(&mut owner, next), "bytes"));
}

#[test]
fn a_mailbox_can_have_extra_quota_or_be_exempt() {
    let mut world = World::new(Volume::Private);
    let more = MailboxAllowance::More(QuotaAmount { bytes: 100, messages: 0 });
    let mailboxes = BTreeMap::from([(name("Trash"), more), (name("Spam"), MailboxAllowance::Exempt)]);
    let quota = Quota { bytes: Some(200), mailboxes, ..Quota::default() };
    world.quota.set(quota.clone());
    let mut owner = world.open();
    for mailbox in ["Trash", "Spam"] {
        world.run(&mut owner, Change::Create { name: name(mailbox), special_use: None });
    }
    // The whole message is 90 bytes.
    let text = "x".repeat(33);
    for (mailbox, fits) in [
        ("Spam", true),
        ("INBOX", true),
        ("INBOX", true),
        ("INBOX", false),
        ("Trash", true),
        ("Trash", false),
    ] {
        let append = world.append(mailbox, &[&text]);
        let answer = world.try_run(&mut owner, append);
        assert_eq!(answer.is_ok(), fits, "{mailbox}: {answer:?}");
    }
    for _ in 0..3 {
        let append = world.append("Spam", &[&text]);
        world.run(&mut owner, append);
    }
    let snapshot = owner.snapshot();
    assert_eq!((snapshot.messages, quota.used(&snapshot).messages), (7, 3));
    assert_eq!(quota.used(&snapshot).bytes, snapshot.used_bytes / 7 * 3);
    // A message moved out of an exempt mailbox counts towards the quota.
    let spam = id_of(&owner, "Spam");
    let request = Request::Change(Change::Move { from: spam.into(), uids: uids(&[1]), to: name("INBOX") });
    assert!(is_over(&world.try_run(&mut owner, request), "bytes"));
}

/// These messages get no UIDs until a client needs them, but count towards the quota immediately.
#[test]
fn quota_is_enforced_while_the_home_site_is_unreachable() {
    let mut pair = Pair::new(Volume::Shared);
    pair.b.run(Change::Create { name: name("Spam"), special_use: None });
    pair.agree();
    let mailboxes = BTreeMap::from([(name("Spam"), MailboxAllowance::Exempt)]);
    pair.b.world.quota.set(Quota { messages: Some(3), mailboxes, ..Quota::default() });
    pair.link(false);
    for number in 0..6 {
        let next = pair.b.world.append("Spam", &["spam"]);
        pair.b.run(next);
        let next = pair.b.world.deliver(&format!("{number}"), number);
        assert_eq!(pair.b.try_run(next).is_ok(), number < 3, "{number}");
    }
    pair.link(true);
    assert_eq!(pair.agree().texts("INBOX").len(), 3);
}

/// Row 35 of the conflict table: a message that a peer site accepted is never refused for quota.
#[test]
fn sites_that_both_filled_the_quota_in_a_partition_keep_all_mail_and_refuse_more() {
    let mut pair = Pair::new(Volume::Shared);
    for site in [&mut pair.a, &mut pair.b] {
        site.world.quota.set(Quota { messages: Some(1), ..Quota::default() });
    }
    pair.agree();
    pair.link(false);
    for (site, text) in [(&mut pair.a, "at a"), (&mut pair.b, "at b")] {
        let last = site.world.deliver(text, 1);
        site.run(last);
    }
    pair.link(true);
    assert_eq!(pair.agree().texts("INBOX").len(), 2);
    for site in [&mut pair.a, &mut pair.b] {
        let next = site.world.append("INBOX", &["next"]);
        assert!(is_over(&site.try_run(next), "messages"));
    }
}
