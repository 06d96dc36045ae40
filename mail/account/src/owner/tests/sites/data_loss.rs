//! Sites that were wiped, lost their journal, or were restored from a backup.

use std::path::Path;

use super::*;
use crate::owner::replica::inbound::BlockedMerge;
use crate::owner::replica::rollback::RollbackState;
use crate::owner::tests::recovery::paths;

#[test]
fn a_wiped_site_renumbers_nothing_if_new_mail_arrives_before_the_old_bodies() {
    let mut pair = Pair::new(Volume::Shared);
    for number in 0..40 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    let before = pair.agree();
    pair.a.wipe(Volume::Shared);
    let Pair { a, b, .. } = &mut pair;
    let joined = a.call(SyncRequest::Merge(Box::new(b.state().into())));
    let sent = a.world.deliver("new", 99);
    a.run(sent);
    fill(b, a, joined);
    let after = pair.agree();
    let (before, after) = (before.texts("INBOX"), after.texts("INBOX"));
    assert_eq!(after[..40], before, "messages keep their UIDs");
    assert_eq!(after[40].1, "new");
}

#[test]
fn a_wiped_site_refuses_imports_until_it_knows_which_uids_it_assigned() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    assert!(import(&mut pair.a, "old", &[1]));
    let sent = pair.a.world.append("old", &["numbered here"]);
    pair.a.run(sent);
    pair.agree();
    pair.a.wipe(Volume::Shared);
    // Site a learns that it is behind, but receives no changes yet.
    send(&mut pair.a, &mut pair.b, 1);
    assert!(!import(&mut pair.a, "old", &[1]), "an import could reuse this site's UIDs");
    pair.agree();
    assert!(import(&mut pair.a, "old", &[1]));
    let sent = pair.a.world.append("old", &["after the loss"]);
    pair.a.run(sent);
    let texts: Vec<_> = pair.agree().texts("old").into_iter().map(|(_, text)| text.to_owned()).collect();
    assert_eq!(texts, ["kold1", "numbered here", "after the loss"]);
}

/// The volume is rolled back under a running node, which therefore does not check for a rollback (R-JR6).
#[test]
fn both_histories_of_a_rolled_back_site_are_kept() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("old", 1);
    pair.a.run(sent);
    pair.agree();
    pair.a.owner = None;
    let (disk, witness) = (pair.a.world.sim.snapshot(), pair.a.world.witness.last());
    let live = |site: &mut SimSite, text: &str| {
        let sent = site.world.deliver(text, 2);
        site.run(sent);
        site.run(Change::Create { name: name(&format!("of the {text}")), special_use: None });
    };
    live(&mut pair.a, "first life");
    for number in 0..3 {
        pair.a.run(Change::Subscribe { name: name(&format!("first {number}")), on: true });
    }
    pair.sync();
    pair.a.owner = None;
    pair.a.world.sim.restore(&disk);
    pair.a.world.witness.restore(witness);
    pair.a.world.later(60);
    live(&mut pair.a, "second life");
    let last = |seen: &VersionVector| seen.last_of(SiteId::new(0).unwrap()).unwrap();
    let known = pair.b.seen();
    for number in last(&pair.a.seen()).seq()..last(&known).seq() {
        pair.a.run(Change::Subscribe { name: name(&format!("second {number}")), on: true });
    }
    assert_eq!(pair.a.seen().forked_from(&known).len(), 1, "as many operations, and not the same");
    pair.sync();
    let [a, b] = [&mut pair.a, &mut pair.b].map(|site| picture(site.owner()));
    assert_eq!(a, b);
    let texts: BTreeSet<_> = a.texts("INBOX").into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts, BTreeSet::from(["old", "first life", "second life"]));
    assert!(["of the first life", "of the second life"].iter().all(|name| a.mailboxes.contains_key(*name)));
    // The site continues neither history. It uses a new replica id.
    let sent = pair.a.world.deliver("after", 4);
    pair.a.run(sent);
    pair.a.owner = None;
    let sent = pair.a.world.deliver("after that", 5);
    pair.a.run(sent);
    pair.sync();
    let [a, b] = [&mut pair.a, &mut pair.b].map(|site| picture(site.owner()));
    assert_eq!((a.texts("INBOX").len(), &a), (5, &b));
    assert_ne!(last(&pair.a.seen()).rid(), last(&known).rid());
}

/// The site has no local evidence of the rollback.
#[test]
fn operations_after_a_restore_are_not_confused_with_those_before_it() {
    for times in 1..4 {
        let mut pair = Pair::new(Volume::Shared);
        let sent = pair.a.world.deliver("old", 1);
        pair.a.run(sent);
        pair.agree();
        pair.a.owner = None;
        let (disk, witness) = (pair.a.world.sim.snapshot(), pair.a.world.witness.last());
        let mut all = vec!["old".to_owned()];
        for life in 0..=times {
            if life > 0 {
                pair.a.owner = None;
                pair.a.world.sim.restore(&disk);
                pair.a.world.witness.restore(witness);
                (pair.a.world.rollback, pair.a.client) = (Arc::default(), Client::default());
            }
            pair.link(false);
            for number in 0..3 {
                all.push(format!("{number} of life {life}"));
                let sent = pair.a.world.deliver(all.last().unwrap(), 10 + life * 10 + number);
                pair.a.run(sent);
            }
            // No UID from before a restore may be reused.
            pair.check();
            pair.link(true);
            pair.sync();
        }
        let shown = pair.agree();
        let mut texts: Vec<_> = shown.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        texts.sort_unstable();
        all.sort_unstable();
        assert_eq!(texts, all);
    }
}

/// R-L3G. The peer's state claims to have seen every message, but holds none and has counted no removals.
#[test]
fn a_state_with_unexplained_removals_is_refused_and_reported() {
    let mut pair = Pair::new(Volume::Private);
    pair.agree();
    let empty = pair.a.state();
    for number in 0..120 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    pair.agree();
    let account = encode_state(&empty.account()).unwrap();
    let before = encode_state(empty.version()).unwrap();
    pair.a.run(Change::Subscribe { name: name("seen there alone"), on: true });
    let seen = encode_state(&pair.a.seen()).unwrap();
    // An encoded state starts with the account id and the version vector.
    let rest = encode_state(&empty).unwrap().split_off(account.len() + before.len());
    let forgetful: AccountState = decode_state(&[account, seen, rest].concat()).unwrap();
    let refused = pair.b.try_run(Request::Sync(SyncRequest::Merge(Box::new(forgetful.into()))));
    let Err(Refused::Unavailable(why)) = refused else { panic!("taken over") };
    assert!(why.contains("120 messages would be removed"), "{why}");
    let guarded = BlockedMerge { site: pair.a.world.site, removals: 120 };
    let owner = pair.b.owner();
    assert_eq!((owner.take_blocked_merge(), owner.take_blocked_merge()), (Some(guarded), None));
    assert_eq!(pair.agree().texts("INBOX").len(), 120);
}

impl SimSite {
    fn moves(&mut self, from: &str, uid: u32, to: &str) {
        let from = id_of(self.owner(), from);
        self.run(Change::Move { from: from.into(), uids: uids(&[uid]), to: name(to) });
    }
}

/// Deletes the journal, checkpoints and witness. The message files remain, with no record of expunges or
/// moves.
pub(super) fn lose_journal(site: &mut SimSite) {
    site.owner = None;
    // A new account has no checkpoint yet.
    let is_there = |part: &&str| site.world.fs.exists(&Path::new("/mail/ada/.roost").join(part)).unwrap();
    for path in ["j", "c"].into_iter().filter(is_there).flat_map(|part| paths(&site.world, part)) {
        site.world.fs.unlink(&path).unwrap();
    }
    (site.world.witness, site.world.rollback) = (Arc::default(), Arc::default());
    site.world.later(60);
}

#[test]
fn peer_changes_from_before_a_journal_loss_apply_after_the_rebuild() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut pair = Pair::new(Volume::Private);
        pair.a.world.kind = kind;
        for (number, text) in
            (1..).zip(["removed", "moved", "unread again", "as it was", "moved here", "read here"])
        {
            let sent = pair.a.world.deliver(text, number);
            pair.a.run(sent);
        }
        pair.a.run(Change::Create { name: name("Work"), special_use: None });
        add_flag(&mut pair.a, "INBOX", 3, "\\Seen");
        pair.a.moves("INBOX", 5, "Work");
        pair.agree();
        let now = pair.a.world.now;
        pair.a.owner().close(now);
        pair.link(false);
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
        pair.b.moves("INBOX", 2, "Work");
        edit_flag(&mut pair.b, "INBOX", 3, FlagEdit::Remove, "\\Seen");
        let wanted = picture(pair.b.owner());
        lose_journal(&mut pair.a);
        let sent = pair.a.world.deliver("new", 9);
        pair.a.run(sent);
        pair.link(true);
        let after = pair.agree();
        let texts = |mailbox| after.texts(mailbox).into_iter().map(|(_, text)| text).collect::<BTreeSet<_>>();
        assert_eq!(
            texts("INBOX"),
            BTreeSet::from(["unread again", "as it was", "read here", "new"]),
            "{kind:?}"
        );
        assert_eq!(texts("Work"), BTreeSet::from(["moved here", "moved"]), "{kind:?}");
        if kind == StoreKind::Maildir {
            // `dovecot-uidlist` preserves the UIDs.
            assert_eq!(after.texts("INBOX")[..3], wanted.texts("INBOX")[..]);
        }
        let unread = after.texts("INBOX").into_iter().find(|(_, text)| *text == "unread again").unwrap().0;
        assert_eq!(after.flags("INBOX", unread), Vec::<&str>::new(), "{kind:?}");
    }
}

/// Otherwise a client could confuse two mailboxes after a rename.
#[test]
fn unreplicated_mailboxes_get_distinct_uidvalidities_after_a_journal_loss() {
    let mut pair = Pair::new(Volume::Private);
    pair.a.world.kind = StoreKind::Mdbox;
    pair.agree();
    pair.link(false);
    for mailbox in ["One", "Two", "Three"] {
        pair.a.run(Change::Create { name: name(mailbox), special_use: None });
        let sent = pair.a.world.append(mailbox, &["old"]);
        pair.a.run(sent);
    }
    let now = pair.a.world.now;
    pair.a.owner().close(now);
    lose_journal(&mut pair.a);
    let sent = pair.a.world.deliver("new", 9);
    pair.a.run(sent);
    let snapshot = pair.a.owner().snapshot();
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let all: Vec<_> = views.map(|view| view.uid_validity).collect();
    assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (4, 4), "{all:?}");
}

#[test]
fn a_restarted_site_skips_uids_once_and_only_until_a_rollback_is_ruled_out() {
    let delivered = |site: &mut SimSite, mailbox: &str| {
        let sent = site.world.append(mailbox, &["new"]);
        site.run(sent);
        site.owner = None;
        picture(site.owner()).texts(mailbox).last().unwrap().0
    };
    let mut pair = Pair::new(Volume::Shared);
    pair.a.run(Change::Create { name: name("Quiet"), special_use: None });
    pair.agree();
    (pair.a.owner, pair.a.world.rollback) = (None, Arc::default());
    pair.link(false);
    let first = delivered(&mut pair.a, "INBOX");
    assert!(first > model::uid_allocation::STRIPE);
    assert_eq!(delivered(&mut pair.a, "INBOX"), first + 1);
    pair.a.run(Change::Create { name: name("New"), special_use: None });
    assert_eq!(delivered(&mut pair.a, "New"), 1);
    pair.a.world.rollback.confirm();
    assert_eq!(delivered(&mut pair.a, "Quiet"), 1);
}

#[test]
fn a_restarted_home_skips_no_uids_if_peer_mail_arrives_before_the_rollback_check() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    (pair.a.owner, pair.a.world.rollback) = (None, Arc::default());
    let sent = pair.b.world.deliver("first", 1);
    pair.b.run(sent);
    send(&mut pair.b, &mut pair.a, usize::MAX);
    assert_eq!(pair.agree().texts("INBOX"), [(1, "first")]);
    // If the peer never answers, the mail still becomes visible.
    (pair.a.owner, pair.a.world.rollback) = (None, Arc::default());
    let sent = pair.b.world.deliver("second", 2);
    pair.b.run(sent);
    send(&mut pair.b, &mut pair.a, usize::MAX);
    pair.a.world.later(3);
    let now = pair.a.world.now;
    assert!(pair.a.owner().wants_tick().is_some_and(|due| due <= now.unix_us));
    pair.a.owner().tick(now);
    assert!(picture(pair.a.owner()).texts("INBOX")[1].0 > model::uid_allocation::STRIPE);
}

/// Runs a history in which one site loses its journal or is restored from a backup. The peer has all data but
/// is unreachable for a while.
fn run_with_loss(seed: u64, past: fn() -> RollbackState) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut pair = Pair::new(Volume::Private);
    let kinds = [StoreKind::Maildir, StoreKind::Mdbox];
    (pair.a.world.kind, pair.b.world.kind) = (kinds[seed as usize % 2], kinds[seed as usize / 2 % 2]);
    let (mut sent, mut numbers) = (BTreeSet::new(), 0..);
    let mut work = |pair: &mut Pair, rng: &mut StdRng| {
        for number in numbers.by_ref().take(rng.random_range(3..15)) {
            let site = if rng.random_range(0..2) == 0 { &mut pair.a } else { &mut pair.b };
            act(site, rng, &mut sent, number);
            site.world.later(20);
            pair.check();
        }
    };
    pair.agree();
    work(&mut pair, &mut rng);
    for _ in 0..2 {
        pair.agree();
        let (here, is_put_back) = (rng.random_range(0..2) == 0, (seed / 4).is_multiple_of(2));
        let site = if here { &mut pair.a } else { &mut pair.b };
        site.owner = None;
        let (disk, witness) = (site.world.sim.snapshot(), site.world.witness.last());
        work(&mut pair, &mut rng);
        pair.agree();
        pair.link(false);
        let site = if here { &mut pair.a } else { &mut pair.b };
        if is_put_back {
            site.owner = None;
            site.world.sim.restore(&disk);
            site.world.witness.restore(witness);
        } else {
            lose_journal(site);
        }
        (site.client, site.world.rollback) = (Client::default(), Arc::new(past()));
        work(&mut pair, &mut rng);
        pair.link(true);
    }
    let both = pair.agree();
    let texts = both.mailboxes.values().flat_map(|mailbox| mailbox.messages.values().map(|(text, _)| text));
    let kept: Vec<_> = texts.filter(|text| text.starts_with('k')).cloned().collect();
    assert_eq!(kept.iter().cloned().collect::<BTreeSet<_>>(), sent, "kept messages must survive (I1)");
    assert_eq!(kept.len(), sent.len(), "a message is there twice (I2): {both:?}");
}

#[test]
fn a_rollback_in_a_partition_loses_no_mail_and_reuses_no_uid() {
    replay(|seed| run_with_loss(seed, RollbackState::default), 80);
}

#[test]
fn a_strict_site_rolled_back_in_a_partition_shows_new_mail_after_reconnecting() {
    replay(|seed| run_with_loss(seed, RollbackState::strict), 40);
}

/// Skipping UIDs does not help here, because the recreated INBOX has the same UIDVALIDITY as the lost one.
#[test]
fn a_strict_site_wiped_within_its_first_second_reuses_no_uid() {
    let mut pair = Pair::new(Volume::Private);
    let mut again = pair.a.world.now;
    again.unix_us += 1;
    let sent = pair.a.world.deliver("forgotten", 1);
    pair.a.run(sent);
    pair.agree();
    pair.link(false);
    pair.a.wipe(Volume::Private);
    (pair.a.world.now, pair.a.world.rollback) = (again, Arc::new(RollbackState::strict()));
    let sent = pair.a.world.deliver("new", 2);
    pair.a.run(sent);
    assert_eq!(pair.check()[0].texts("INBOX"), []);
    pair.link(true);
    // The site may have given out more UIDs than its peer has seen.
    let above_floor = model::uid_allocation::peer_uid_bound(1) + 1;
    assert_eq!(pair.agree().texts("INBOX"), [(1, "forgotten"), (above_floor, "new")]);
}
