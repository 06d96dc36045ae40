//! Requests that name a message by the UID that it had before it was renumbered (R-U11).

use super::*;
use crate::api::Expunge;

/// Each site shows a message that the other lacks. Site a has x under UID 1, which is late at site b.
fn cut_pair() -> Pair {
    let mut pair = Pair::new(Volume::Shared);
    pair.a.run(Change::Create { name: name("Work"), special_use: None });
    pair.agree();
    pair.link(false);

    let sent = pair.a.world.deliver("x", 1);
    pair.a.run(sent);
    let sent = pair.b.world.deliver("z", 2);
    pair.b.run(sent);
    pair.b.run(Numbering::AssignUids);
    assert_eq!(pair.check()[0].texts("INBOX"), [(1, "x")]);
    pair
}

fn renumbered_pair() -> Pair {
    let mut pair = cut_pair();
    pair.link(true);
    assert!(pair.agree().texts("INBOX").iter().all(|(uid, _)| *uid > 1));
    pair
}

/// Site b has shown z under the returned UID, and hides it until site a assigns another.
fn pair_that_awaits_a_uid() -> (Pair, u32) {
    let mut pair = cut_pair();
    let old = pair.check()[1].texts("INBOX")[0].0;
    let state = pair.b.state();
    let mailbox = id_of(pair.b.owner(), "INBOX");
    let tags = state.entries_in(mailbox).map(|(entry, placement)| (entry, placement.tag)).collect();

    // A third site, which has shown higher UIDs, would report this.
    let now = pair.b.world.now;
    pair.link(true);
    let owner = pair.b.owner();
    let stamp = owner.stamp(now);
    owner.issue(stamp, Op::UidLate { mailbox, tags, exposed_next: old + 1 });
    owner.finish_batch(now, Vec::new());
    assert_eq!(pair.check()[1].texts("INBOX"), []);
    (pair, old)
}

fn texts(pair: &mut Pair, mailbox: &str) -> String {
    let picture = pair.agree();
    let mut texts: Vec<&str> = picture.texts(mailbox).into_iter().map(|(_, text)| text).collect();
    texts.sort_unstable();
    texts.concat()
}

#[test]
fn the_old_uid_flags_and_expunges_the_message() {
    let mut pair = renumbered_pair();
    let mailbox = id_of(pair.a.owner(), "INBOX").into();
    add_flag(&mut pair.a, "INBOX", 1, "\\Deleted");

    let expunge = Change::Expunge { mailbox, which: Expunge::DeletedAmong(uids(&[1])) };
    assert_eq!(pair.a.run(expunge.clone()), Reply::Expunged { uids: uids(&[1]) });
    assert_eq!(pair.a.run(expunge), Reply::Expunged { uids: Vec::new() });
    assert_eq!(texts(&mut pair, "INBOX"), "z");
}

#[test]
fn the_old_uid_copies_and_moves_the_message_and_does_not_follow_it_out_of_the_mailbox() {
    let mut pair = renumbered_pair();
    let from = id_of(pair.a.owner(), "INBOX").into();

    let copied = pair.a.run(Change::Copy { from, uids: uids(&[1]), to: name("Work") });
    assert!(matches!(&copied, Reply::Copied { uids, .. } if uids == &[(uid(1), uid(1))]), "{copied:?}");
    pair.a.run(Change::Move { from, uids: uids(&[1]), to: name("Work") });
    pair.a.run(Change::Expunge { mailbox: from, which: Expunge::Exactly(uids(&[1])) });
    assert_eq!([texts(&mut pair, "INBOX"), texts(&mut pair, "Work")], ["z", "xx"]);
}

#[test]
fn a_message_that_waits_for_its_new_uid_is_copied_flagged_and_expunged() {
    let (mut pair, old) = pair_that_awaits_a_uid();
    let mailbox = id_of(pair.b.owner(), "INBOX").into();

    pair.b.run(Change::Copy { from: mailbox, uids: uids(&[old]), to: name("Work") });
    add_flag(&mut pair.b, "INBOX", old, "\\Deleted");
    pair.b.run(Change::Expunge { mailbox, which: Expunge::Deleted });
    assert_eq!([texts(&mut pair, "INBOX"), texts(&mut pair, "Work")], ["x", "z"]);
}

#[test]
fn a_message_that_waits_for_its_new_uid_is_moved() {
    let (mut pair, old) = pair_that_awaits_a_uid();
    let from = id_of(pair.b.owner(), "INBOX").into();

    pair.b.run(Change::Move { from, uids: uids(&[old]), to: name("Work") });
    assert_eq!([texts(&mut pair, "INBOX"), texts(&mut pair, "Work")], ["x", "z"]);
}
