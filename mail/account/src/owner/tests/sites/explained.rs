//! Why a message is not shown, for whoever asks.

use model::{EntryId, MailboxName};

use super::pending_bodies::{bring, late_site};
use super::*;
use crate::api::admin::{ExplainTarget, Explanation, MessageVisibility as Why};

fn explain(place: &mut Place, entry: EntryId) -> Why {
    let Reply::Explained(found) = place.done(Request::Explain(ExplainTarget::Id(*entry.as_bytes()))) else {
        panic!("another answer")
    };
    let [Explanation { shown, .. }] = &found[..] else { panic!("{found:?}") };
    shown.clone()
}

#[test]
fn a_message_that_waits_for_bytes_says_for_whose() {
    let mut pair = Pair::new(Volume::Shared);
    let awaited = late_site(&mut pair);
    assert_eq!(explain(&mut pair.b, awaited[4]), Why::Hollow);
    let Pair { a, b, .. } = &mut pair;
    bring(a, b, &awaited[4..]);
    assert_eq!(explain(&mut pair.b, awaited[4]), Why::Early);
    assert_eq!(explain(&mut pair.b, awaited[0]), Why::Hollow);
    pair.agree();
    assert!(matches!(explain(&mut pair.b, awaited[4]), Why::Yes { .. }));
}

#[test]
fn a_message_that_waits_for_its_number_or_went_with_its_mailbox_says_so() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(true);
    let sent = pair.b.world.deliver("new", 1);
    let Reply::Appended { entries, .. } = pair.b.done(sent) else { panic!("another answer") };
    assert_eq!(explain(&mut pair.b, entries[0]), Why::Unnumbered, "site a has yet to say it");
    pair.agree();
    pair.b.done(Request::Create { name: name("gone"), special_use: None });
    let inbox = id_of(pair.b.owner(), "INBOX");
    pair.b.done(Request::Move { from: inbox.into(), uids: uids(&[1]), to: name("gone") });
    let gone: MailboxName = name("gone");
    pair.b.done(Request::Delete { name: gone });
    assert_eq!(explain(&mut pair.b, entries[0]), Why::MailboxDeleted);
}

#[test]
fn of_a_message_that_came_twice_the_one_that_is_not_shown_names_the_other() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(false);
    let mut entries = Vec::new();
    for place in [&mut pair.a, &mut pair.b] {
        let sent = place.world.deliver("once", 7);
        let Reply::Appended { entries: new, .. } = place.done(sent) else { panic!("another answer") };
        entries.extend(new);
        place.done(Request::Number);
    }
    pair.link(true);
    pair.agree();
    let why = [0, 1].map(|at| explain(&mut pair.a, entries[at]));
    let hidden = why.iter().position(|why| matches!(why, Why::Twin(_))).unwrap();
    assert_eq!(why[hidden], Why::Twin(entries[1 - hidden]));
    assert!(matches!(why[1 - hidden], Why::Yes { .. }));
}
