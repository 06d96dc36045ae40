use std::collections::{BTreeMap, BTreeSet};

use foldhash::HashMap;
use model::{Keyword, MailboxId, MessageId, ModSeq, SystemFlags, Uid};
use rand::{RngExt, SeedableRng as _};

use super::counts::Counts;
use super::table::Table;
use super::{Email, Emails, Order, Placement, ThreadId};

const MESSAGES: u8 = 40;
const THREADS: u8 = 9;
const MAILBOXES: u8 = 4;

fn mailbox(number: u8) -> MailboxId {
    MailboxId::from_bytes([number; 16])
}

/// Some have no placement, and some several in one mailbox.
fn random_email(rng: &mut impl RngExt) -> (MessageId, Email) {
    let number = rng.random_range(0..MESSAGES);
    let mut email = Email::new(ThreadId([number % THREADS; 16]), number.into());
    for _ in 0..rng.random_range(0..4) {
        let keyword = Keyword::new(["", "", "a", "b"][rng.random_range(0..4)]);
        email.place(Placement {
            mailbox: mailbox(rng.random_range(0..MAILBOXES)),
            uid: Uid::new(rng.random_range(1..1000)).unwrap(),
            received: rng.random_range(-5..5),
            flags: SystemFlags::from_bits(rng.random()),
            keywords: keyword.map(|keyword| [keyword].into()),
        });
    }
    (MessageId::from_bytes([number; 16]), email)
}

fn assert_same(emails: &Emails, expected: &BTreeMap<MessageId, Email>) {
    for id in (0..=MESSAGES).map(|number| MessageId::from_bytes([number; 16])) {
        assert_eq!(emails.email(id).as_ref(), expected.get(&id));
    }

    for thread in (0..=THREADS).map(|number| ThreadId([number; 16])) {
        let mut members: Vec<_> = emails.members(thread).collect();
        members.sort_by_key(|(id, _)| *id);
        assert!(members.into_iter().eq(expected.clone().into_iter().filter(|(_, one)| one.thread == thread)));
    }

    for place in (0..=MAILBOXES).map(mailbox).map(Some).chain([None]) {
        let mut listed = Vec::from_iter(expected.clone());
        listed.retain(|(_, email)| place.is_none_or(|mailbox| email.is_in(mailbox)));
        listed.sort_by_key(|(id, email)| (email.received(), *id));
        assert_eq!(Vec::from_iter(emails.by_date(place, Order::OldestFirst)), listed);
        listed.reverse();
        assert_eq!(Vec::from_iter(emails.by_date(place, Order::NewestFirst)), listed);

        let all = || listed.iter().map(|(_, email)| email);
        let unread = || all().filter(|email| email.is_unread());
        let counts = Counts {
            emails: listed.len(),
            unread_emails: unread().count(),
            threads: BTreeSet::from_iter(all().map(|email| email.thread.0)).len(),
            unread_threads: BTreeSet::from_iter(unread().map(|email| email.thread.0)).len(),
        };
        assert_eq!(emails.counts(place), counts);
    }
}

#[test]
fn a_saved_table_with_changes_equals_a_plain_list() {
    let mut rng = rand::rngs::StdRng::seed_from_u64(1);
    let mut emails = Emails::default();
    let mut expected = BTreeMap::new();
    for step in 1..300 {
        assert_same(&emails, &expected);

        let changed: HashMap<_, _> = (0..rng.random_range(1..6)).map(|_| random_email(&mut rng)).collect();
        expected.extend(changed.clone());
        expected.retain(|_, email| !email.placements.is_empty());
        emails.replace(changed);

        if step % 17 == 0 {
            let table = Table::build(ModSeq::default(), emails.by_date(None, Order::NewestFirst).collect());
            emails = Emails::new(Table::from_bytes(table.bytes().to_vec()).unwrap());
        }
    }
}

#[test]
fn a_table_of_another_length_or_format_is_not_used() {
    let bytes = Table::build(ModSeq::default(), Vec::new()).bytes().to_vec();
    assert!(Table::from_bytes(bytes.clone()).is_some());

    assert!(Table::from_bytes([&[0], &bytes[..]].concat()).is_none());
    assert!((0..bytes.len()).all(|length| Table::from_bytes(bytes[..length].to_vec()).is_none()));
    let digit = bytes.windows(9).position(|part| part == b"\"format\":").unwrap() + 9;
    assert!(Table::from_bytes([&bytes[..digit], b"2", &bytes[digit + 1..]].concat()).is_none());
}
