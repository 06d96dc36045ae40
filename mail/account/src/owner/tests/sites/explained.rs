//! `Request::Explain` reports why a message is not visible.

use model::{EntryId, MailboxName};

use super::pending_bodies::{late_site, send_bodies};
use super::*;
use crate::api::admin::{ExplainTarget, Explanation, MessageVisibility as Why};

fn explain(site: &mut SimSite, entry: EntryId) -> Why {
    let Reply::Explained(found) = site.run(Request::Explain(ExplainTarget::Id(*entry.as_bytes()))) else {
        panic!("unexpected reply")
    };
    let [Explanation { shown, .. }] = &found[..] else { panic!("{found:?}") };
    shown.clone()
}

#[test]
fn explain_distinguishes_a_pending_body_from_waiting_for_older_bodies() {
    let mut pair = Pair::new(Volume::Shared);
    let pending = late_site(&mut pair);
    assert_eq!(explain(&mut pair.b, pending[4]), Why::BodyPending);
    let Pair { a, b, .. } = &mut pair;
    send_bodies(a, b, &pending[4..]);
    assert_eq!(explain(&mut pair.b, pending[4]), Why::Early);
    assert_eq!(explain(&mut pair.b, pending[0]), Why::BodyPending);
    pair.agree();
    assert!(matches!(explain(&mut pair.b, pending[4]), Why::Yes { .. }));
}

#[test]
fn explain_reports_a_pending_uid_and_a_deleted_mailbox() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(true);
    let sent = pair.b.world.deliver("new", 1);
    let Reply::Appended { entries, .. } = pair.b.run(sent) else { panic!("unexpected reply") };
    assert_eq!(explain(&mut pair.b, entries[0]), Why::UidPending, "site a has not assigned a UID");
    pair.agree();
    pair.b.run(Change::Create { name: name("gone"), special_use: None });
    let inbox = id_of(pair.b.owner(), "INBOX");
    pair.b.run(Change::Move { from: inbox.into(), uids: uids(&[1]), to: name("gone") });
    let gone: MailboxName = name("gone");
    pair.b.run(Change::Delete { name: gone });
    assert_eq!(explain(&mut pair.b, entries[0]), Why::MailboxDeleted);
}

#[test]
fn explain_names_the_visible_copy_of_a_duplicate_delivery() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    pair.link(false);
    let mut entries = Vec::new();
    for site in [&mut pair.a, &mut pair.b] {
        let sent = site.world.deliver("once", 7);
        let Reply::Appended { entries: new, .. } = site.run(sent) else { panic!("unexpected reply") };
        entries.extend(new);
        site.run(Numbering::AssignUids);
    }
    pair.link(true);
    pair.agree();
    let why = [0, 1].map(|at| explain(&mut pair.a, entries[at]));
    let hidden = why.iter().position(|why| matches!(why, Why::Duplicate(_))).unwrap();
    assert_eq!(why[hidden], Why::Duplicate(entries[1 - hidden]));
    assert!(matches!(why[1 - hidden], Why::Yes { .. }));
}
