//! Mail under a legal hold or a retention period reaches every site, and is repaired from there.

use std::path::Path;
use std::time::Duration;

use super::*;
use crate::api::admin::Restore;
use crate::api::import::ImportChanges;
use crate::owner::admin::verify::Problem;
use crate::owner::ops::retention::LEGAL_HOLD;
use crate::owner::tests::deleted_mailboxes::{DAY_S, days_pass};
use crate::owner::tests::steps::tree;

const KINDS: [StoreKind; 3] = [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox];
const KEPT: [&str; 2] = ["Box: deleted", "Other: expunged"];

fn pair_of(kind: StoreKind) -> Pair {
    let mut pair = Pair::new(Volume::Private);
    for site in [&mut pair.a, &mut pair.b] {
        site.world.kind = kind;
        site.peers.gone[2].store(true, Ordering::Relaxed);
    }
    pair.agree();
    pair
}

fn set_hold(site: &mut SimSite, reason: Option<&str>) {
    let notes = vec![(LEGAL_HOLD.to_owned(), reason.map(Vec::from))];
    site.run(Request::Import(Import::Changes(ImportChanges { notes, ..ImportChanges::default() })));
}

/// Delivers a message, and returns where it is.
fn deliver(site: &mut SimSite, mailbox: &str, text: &str) -> (MailboxRef, Vec<model::Uid>) {
    let request = site.world.try_append(mailbox, &[text], Some(text.len() as u64)).unwrap();
    site.run(request);
    site.run(Numbering::AssignUids);
    let last = picture(site.owner()).texts(mailbox).last().unwrap().0;
    (id_of(site.owner(), mailbox).into(), uids(&[last]))
}

fn deliver_and_expunge(site: &mut SimSite, text: &str) {
    let (mailbox, uids) = deliver(site, "INBOX", text);
    site.run(Change::Expunge { mailbox, which: Expunge::Exactly(uids) });
}

/// Makes the mail that [`KEPT`] lists.
fn remove_mail(site: &mut SimSite) {
    let (from, moved) = deliver(site, "INBOX", "expunged");
    site.run(Change::Create { name: name("Other"), special_use: None });
    site.run(Change::Move { from, uids: moved, to: name("Other") });
    let uid = picture(site.owner()).texts("Other")[0].0;
    let mailbox = id_of(site.owner(), "Other").into();
    site.run(Change::Expunge { mailbox, which: Expunge::Exactly(uids(&[uid])) });

    deliver(site, "Box", "deleted");
    site.run(Change::Delete { name: name("Box") });
}

fn wait(site: &mut SimSite, days: u64) {
    let owner = site.owner.take().unwrap();
    site.owner = Some(days_pass(&mut site.world, owner, days));
}

fn exported(site: &mut SimSite) -> Vec<String> {
    let now = site.world.now;
    let mut all = Vec::new();
    for (name, view) in site.owner().list_hidden_mail(now).mail.0 {
        for message in view.iter() {
            let body = site.owner().reader().open(view.id, &message);
            let text = body.map(|mut body| String::from_utf8(body.read_all(1000).unwrap()).unwrap());
            let subject = text.as_ref().map_or("missing", |text| text.split_whitespace().nth(1).unwrap());
            all.push(format!("{name}: {subject}"));
        }
    }
    all
}

fn damaged(site: &mut SimSite) -> Vec<model::EntryId> {
    let now = site.world.now;
    let problems = verified(site.owner(), now).problems.into_iter();
    problems
        .filter_map(|problem| if let Problem::Kept { entry, .. } = problem { Some(entry) } else { None })
        .collect()
}

fn files_with(site: &SimSite, text: &str) -> Vec<std::path::PathBuf> {
    let files = tree(&site.world.sim, Path::new("/mail/ada")).into_iter();
    files
        .filter(|(_, octets)| String::from_utf8_lossy(octets).contains(&wire(text)))
        .map(|(path, _)| path)
        .collect()
}

fn decline(from: &mut SimSite, to: &mut SimSite) {
    let SyncReply::Status(status) = to.call(SyncRequest::Status) else { panic!("bad reply") };
    let SyncReply::Declined(entries) = from.call(SyncRequest::Decline(status.pending_bodies)) else {
        panic!("bad reply")
    };
    let bodies = entries.into_iter().map(|entry| (entry, to.world.spool_octets(b"").unwrap())).collect();
    to.call(SyncRequest::ReceiveBodies { from: from.world.site, bodies });
}

#[test]
fn held_mail_reaches_a_reset_site_and_stays_until_the_hold_ends() {
    for kind in KINDS {
        let mut pair = pair_of(kind);
        set_hold(&mut pair.a, Some("case"));
        remove_mail(&mut pair.a);
        pair.sync();

        pair.a.wipe(Volume::Private);
        pair.a.call(SyncRequest::Merge(Box::new(pair.b.state().into())));
        assert_eq!(exported(&mut pair.a), ["Box: missing", "Other: missing"], "{kind:?}");
        pair.sync();
        pair.a.owner = None;
        assert_eq!(exported(&mut pair.a), KEPT, "{kind:?}");
        wait(&mut pair.a, 9);
        assert_eq!(exported(&mut pair.a), KEPT, "{kind:?}");
        assert_eq!(damaged(&mut pair.a), []);

        set_hold(&mut pair.a, None);
        wait(&mut pair.a, 2);
        pair.a.run(Maintenance::Purge);
        assert!(
            files_with(&pair.a, "expunged").is_empty() && files_with(&pair.a, "deleted").is_empty(),
            "{kind:?}"
        );
    }
}

#[test]
fn a_retention_period_covers_a_merged_state() {
    let mut pair = pair_of(StoreKind::Maildir);
    for site in [&mut pair.a, &mut pair.b] {
        site.world.limits.retention = Duration::from_secs(10 * DAY_S);
        site.owner = None;
    }
    pair.link(false);
    remove_mail(&mut pair.a);

    send_state(&mut pair.a, &mut pair.b);
    wait(&mut pair.b, 9);
    assert_eq!(exported(&mut pair.b), KEPT);
    wait(&mut pair.b, 2);
    assert!(exported(&mut pair.b).is_empty());
}

#[test]
fn mail_that_came_and_went_during_a_cut_is_kept_at_both_sites() {
    for kind in KINDS {
        let mut pair = pair_of(kind);
        set_hold(&mut pair.a, Some("case"));
        pair.sync();

        // Site b shows a higher UID, so the message from site a never becomes visible there.
        pair.link(false);
        deliver(&mut pair.b, "INBOX", "stays");
        deliver_and_expunge(&mut pair.a, "late");
        remove_mail(&mut pair.a);
        pair.link(true);
        pair.sync();

        wait(&mut pair.b, 9);
        assert_eq!(exported(&mut pair.b), [KEPT[0], "INBOX: late", KEPT[1]], "{kind:?}");
    }
}

#[test]
fn a_hold_that_arrives_late_keeps_what_still_exists() {
    let mut pair = pair_of(StoreKind::Maildir);
    pair.link(false);
    set_hold(&mut pair.b, Some("case"));
    deliver_and_expunge(&mut pair.a, "swept");
    wait(&mut pair.a, 1);
    wait(&mut pair.b, 1);
    deliver_and_expunge(&mut pair.a, "recent");
    pair.a.run(Maintenance::Flush);

    pair.link(true);
    pair.sync();
    assert_eq!(exported(&mut pair.b), ["INBOX: missing", "INBOX: recent"]);
    decline(&mut pair.a, &mut pair.b);
    for site in [&mut pair.a, &mut pair.b] {
        wait(site, 2);
        assert_eq!(exported(site), ["INBOX: recent"]);
        assert_eq!(site.owner().absent_bodies(), 0);
    }
}

#[test]
fn a_lost_or_damaged_kept_body_is_reported_and_fetched() {
    for kind in KINDS {
        let mut pair = pair_of(kind);
        set_hold(&mut pair.a, Some("case"));
        remove_mail(&mut pair.a);
        pair.sync();
        pair.a.owner = None;

        let fs = &pair.a.world.fs;
        fs.unlink(&files_with(&pair.a, "deleted")[0]).unwrap();
        for file in files_with(&pair.a, "expunged") {
            let text = String::from_utf8(fs.read(&file, 10_000).unwrap()).unwrap();
            fs.unlink(&file).unwrap();
            fs.create(&file).unwrap().write_at(text.replace("expunged", "garbling").as_bytes(), 0).unwrap();
        }
        let entries = damaged(&mut pair.a);
        assert_eq!(entries.len(), 2, "{kind:?}");

        pair.a.run(Maintenance::Restore(Restore::RepairKept(entries)));
        pair.sync();
        assert_eq!(damaged(&mut pair.a), [], "{kind:?}");
        assert_eq!(exported(&mut pair.a), KEPT, "{kind:?}");
    }
}

#[test]
fn kept_mail_that_no_site_has_is_reported_until_the_loss_is_accepted() {
    let mut pair = pair_of(StoreKind::Maildir);
    set_hold(&mut pair.a, Some("case"));
    pair.link(false);
    deliver_and_expunge(&mut pair.a, "lost");
    pair.a.world.fs.unlink(&files_with(&pair.a, "lost")[0]).unwrap();

    pair.link(true);
    pair.sync();
    decline(&mut pair.a, &mut pair.b);
    let now = pair.a.world.now;
    pair.a.owner().tick(now);
    decline(&mut pair.b, &mut pair.a);
    assert!(pair.a.owner().lacks_kept_mail(now) && pair.b.owner().lacks_kept_mail(now));

    pair.a.run(Maintenance::Restore(Restore::ExpungeMissingBodies));
    decline(&mut pair.a, &mut pair.b);
    for site in [&mut pair.a, &mut pair.b] {
        wait(site, 1);
        assert_eq!(damaged(site), []);
    }
}

#[test]
fn a_kept_body_that_arrives_after_its_loss_was_accepted_is_stored() {
    let mut pair = pair_of(StoreKind::Maildir);
    set_hold(&mut pair.a, Some("case"));
    deliver_and_expunge(&mut pair.a, "late");
    pair.sync();
    pair.a.wipe(Volume::Private);
    pair.a.call(SyncRequest::Merge(Box::new(pair.b.state().into())));
    let SyncReply::Status(status) = pair.a.call(SyncRequest::Status) else { panic!("bad reply") };

    pair.a.run(Maintenance::Restore(Restore::ExpungeMissingBodies));
    let body = pair.a.world.spool_octets(wire("late").as_bytes()).unwrap();
    let bodies = vec![(status.pending_bodies[0], body)];
    pair.a.call(SyncRequest::ReceiveBodies { from: pair.b.world.site, bodies });
    wait(&mut pair.a, 9);
    assert_eq!(exported(&mut pair.a), ["INBOX: late"]);
}
