//! Sites that begin anew with nothing.

use std::path::Path;

use super::*;
use crate::owner::replica::inbound::BlockedMerge;
use crate::owner::replica::rollback::RollbackState;
use crate::owner::tests::recovery::paths;

#[test]
fn a_site_that_lost_everything_renumbers_nothing_though_new_mail_comes_before_the_old_is_back() {
    let mut pair = Pair::new(Volume::Shared);
    for number in 0..40 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
    }
    let before = pair.agree();
    pair.a.lose_everything(Volume::Shared);
    let Pair { a, b, .. } = &mut pair;
    let joined = a.told(SyncRequest::Merge(Box::new(b.state().into())));
    let sent = a.world.deliver("new", 99);
    a.done(sent);
    fill(b, a, joined);
    let after = pair.agree();
    let (before, after) = (before.texts("INBOX"), after.texts("INBOX"));
    assert_eq!(after[..40], before, "what clients know by a number has it still");
    assert_eq!(after[40].1, "new");
}

#[test]
fn a_site_that_lost_everything_takes_no_mailbox_of_another_server_before_it_knows_what_it_gave_there() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    assert!(import(&mut pair.a, "old", &[1]));
    let sent = pair.a.world.append("old", &["numbered here"]);
    pair.a.done(sent);
    pair.agree();
    pair.a.lose_everything(Volume::Shared);
    // Site a hears that there is more, and is told none of it yet.
    ship(&mut pair.a, &mut pair.b, 1);
    assert!(!import(&mut pair.a, "old", &[1]), "its own numbers would stand for other messages");
    pair.agree();
    assert!(import(&mut pair.a, "old", &[1]));
    let sent = pair.a.world.append("old", &["after the loss"]);
    pair.a.done(sent);
    let texts: Vec<_> = pair.agree().texts("old").into_iter().map(|(_, text)| text.to_owned()).collect();
    assert_eq!(texts, ["kold1", "numbered here", "after the loss"]);
}

/// Its volume was put back under a node that ran, which so did not ask whether anything was forgotten (R-JR6).
#[test]
fn of_two_histories_of_a_site_that_was_put_back_nothing_is_lost() {
    let mut pair = Pair::new(Volume::Private);
    let sent = pair.a.world.deliver("old", 1);
    pair.a.done(sent);
    pair.agree();
    pair.a.owner = None;
    let (disk, witness) = (pair.a.world.sim.snapshot(), pair.a.world.keeper.last());
    let live = |place: &mut Place, text: &str| {
        let sent = place.world.deliver(text, 2);
        place.done(sent);
        place.done(Request::Create { name: name(&format!("of the {text}")), special_use: None });
    };
    live(&mut pair.a, "first life");
    for number in 0..3 {
        pair.a.done(Request::Subscribe { name: name(&format!("first {number}")), on: true });
    }
    pair.meet();
    pair.a.owner = None;
    pair.a.world.sim.restore(&disk);
    pair.a.world.keeper.put_back(witness);
    pair.a.world.later(60);
    live(&mut pair.a, "second life");
    let last = |seen: &VersionVector| seen.last_of(SiteId::new(0).unwrap()).unwrap();
    let known = pair.b.seen();
    for number in last(&pair.a.seen()).seq()..last(&known).seq() {
        pair.a.done(Request::Subscribe { name: name(&format!("second {number}")), on: true });
    }
    assert_eq!(pair.a.seen().forked_from(&known).len(), 1, "as many operations, and not the same");
    pair.meet();
    let [a, b] = [&mut pair.a, &mut pair.b].map(|place| picture(place.owner()));
    assert_eq!(a, b);
    let texts: BTreeSet<_> = a.texts("INBOX").into_iter().map(|(_, text)| text).collect();
    assert_eq!(texts, BTreeSet::from(["old", "first life", "second life"]));
    assert!(["of the first life", "of the second life"].iter().all(|name| a.mailboxes.contains_key(*name)));
    // Neither is gone on with.
    let sent = pair.a.world.deliver("after", 4);
    pair.a.done(sent);
    pair.a.owner = None;
    let sent = pair.a.world.deliver("after that", 5);
    pair.a.done(sent);
    pair.meet();
    let [a, b] = [&mut pair.a, &mut pair.b].map(|place| picture(place.owner()));
    assert_eq!((a.texts("INBOX").len(), &a), (5, &b));
    assert_ne!(last(&pair.a.seen()).rid(), last(&known).rid());
}

/// Nothing at the site itself says that anything was forgotten.
#[test]
fn what_a_site_does_after_it_was_put_back_to_a_backup_is_not_taken_for_what_it_had_done_before() {
    for times in 1..4 {
        let mut pair = Pair::new(Volume::Shared);
        let sent = pair.a.world.deliver("old", 1);
        pair.a.done(sent);
        pair.agree();
        pair.a.owner = None;
        let (disk, witness) = (pair.a.world.sim.snapshot(), pair.a.world.keeper.last());
        let mut all = vec!["old".to_owned()];
        for life in 0..=times {
            if life > 0 {
                pair.a.owner = None;
                pair.a.world.sim.restore(&disk);
                pair.a.world.keeper.put_back(witness);
                (pair.a.world.past, pair.a.client) = (Arc::default(), Client::default());
            }
            pair.link(false);
            for number in 0..3 {
                all.push(format!("{number} of life {life}"));
                let sent = pair.a.world.deliver(all.last().unwrap(), 10 + life * 10 + number);
                pair.a.done(sent);
            }
            // No number stands for a message of another life.
            pair.look();
            pair.link(true);
            pair.meet();
        }
        let shown = pair.agree();
        let mut texts: Vec<_> = shown.texts("INBOX").into_iter().map(|(_, text)| text.to_owned()).collect();
        texts.sort_unstable();
        all.sort_unstable();
        assert_eq!(texts, all);
    }
}

/// R-L3G. The state of a site that has seen everything, holds none of it, and has counted no removals.
#[test]
fn a_state_that_would_remove_what_nobody_has_removed_is_not_taken_over_and_told_of() {
    let mut pair = Pair::new(Volume::Private);
    pair.agree();
    let empty = pair.a.state();
    for number in 0..120 {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
    }
    pair.agree();
    let account = encode_state(&empty.account()).unwrap();
    let before = encode_state(empty.version()).unwrap();
    pair.a.done(Request::Subscribe { name: name("seen there alone"), on: true });
    let seen = encode_state(&pair.a.seen()).unwrap();
    // An encoded state begins with the account and what it has seen.
    let rest = encode_state(&empty).unwrap().split_off(account.len() + before.len());
    let forgetful: AccountState = decode_state(&[account, seen, rest].concat()).unwrap();
    let refused = pair.b.ask(Request::Exchange(SyncRequest::Merge(Box::new(forgetful.into()))));
    let Err(Refused::Unavailable(why)) = refused else { panic!("taken over") };
    assert!(why.contains("120 messages would be removed"), "{why}");
    let guarded = BlockedMerge { site: pair.a.world.site, removals: 120 };
    let owner = pair.b.owner();
    assert_eq!((owner.take_blocked_merge(), owner.take_blocked_merge()), (Some(guarded), None));
    assert_eq!(pair.agree().texts("INBOX").len(), 120);
}

impl Place {
    fn moves(&mut self, from: &str, uid: u32, to: &str) {
        let from = id_of(self.owner(), from);
        self.done(Request::Move { from: from.into(), uids: uids(&[uid]), to: name(to) });
    }
}

/// Its messages are there, and nothing that says which were removed or moved meanwhile.
pub(super) fn lose_journal(place: &mut Place) {
    place.owner = None;
    // An account that is new has no checkpoint yet.
    let is_there = |part: &&str| place.world.fs.exists(&Path::new("/mail/ada/.roost").join(part)).unwrap();
    for path in ["j", "c"].into_iter().filter(is_there).flat_map(|part| paths(&place.world, part)) {
        place.world.fs.unlink(&path).unwrap();
    }
    (place.world.keeper, place.world.past) = (Arc::default(), Arc::default());
    place.world.later(60);
}

#[test]
fn what_was_done_at_the_other_site_before_a_journal_was_lost_counts_when_it_is_made_again() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut pair = Pair::new(Volume::Private);
        pair.a.world.kind = kind;
        for (number, text) in
            (1..).zip(["removed", "moved", "unread again", "as it was", "moved here", "read here"])
        {
            let sent = pair.a.world.deliver(text, number);
            pair.a.done(sent);
        }
        pair.a.done(Request::Create { name: name("Work"), special_use: None });
        flagged(&mut pair.a, "INBOX", 3, "\\Seen");
        pair.a.moves("INBOX", 5, "Work");
        pair.agree();
        let now = pair.a.world.now;
        pair.a.owner().close(now);
        pair.link(false);
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[1])) });
        pair.b.moves("INBOX", 2, "Work");
        edited(&mut pair.b, "INBOX", 3, FlagEdit::Remove, "\\Seen");
        let wanted = picture(pair.b.owner());
        lose_journal(&mut pair.a);
        let sent = pair.a.world.deliver("new", 9);
        pair.a.done(sent);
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
            // Its list of numbers is there.
            assert_eq!(after.texts("INBOX")[..3], wanted.texts("INBOX")[..]);
        }
        let unread = after.texts("INBOX").into_iter().find(|(_, text)| *text == "unread again").unwrap().0;
        assert_eq!(after.flags("INBOX", unread), Vec::<&str>::new(), "{kind:?}");
    }
}

/// No client takes one for the other when they change names.
#[test]
fn mailboxes_that_no_other_site_knows_have_uidvalidities_of_their_own_after_a_journal_was_lost() {
    let mut pair = Pair::new(Volume::Private);
    pair.a.world.kind = StoreKind::Mdbox;
    pair.agree();
    pair.link(false);
    for mailbox in ["One", "Two", "Three"] {
        pair.a.done(Request::Create { name: name(mailbox), special_use: None });
        let sent = pair.a.world.append(mailbox, &["old"]);
        pair.a.done(sent);
    }
    let now = pair.a.world.now;
    pair.a.owner().close(now);
    lose_journal(&mut pair.a);
    let sent = pair.a.world.deliver("new", 9);
    pair.a.done(sent);
    let snapshot = pair.a.owner().snapshot();
    let views = snapshot.mailboxes.values().filter_map(|entry| entry.view.as_ref());
    let all: Vec<_> = views.map(|view| view.uid_validity).collect();
    assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (4, 4), "{all:?}");
}

#[test]
fn a_site_that_is_not_heard_leaps_once_and_counts_on_where_it_was_when_it_is() {
    let delivered = |place: &mut Place, mailbox: &str| {
        let sent = place.world.append(mailbox, &["new"]);
        place.done(sent);
        place.owner = None;
        picture(place.owner()).texts(mailbox).last().unwrap().0
    };
    let mut pair = Pair::new(Volume::Shared);
    pair.a.done(Request::Create { name: name("Quiet"), special_use: None });
    pair.agree();
    (pair.a.owner, pair.a.world.past) = (None, Arc::default());
    pair.link(false);
    let first = delivered(&mut pair.a, "INBOX");
    assert!(first > model::uid_allocation::STRIPE);
    assert_eq!(delivered(&mut pair.a, "INBOX"), first + 1);
    pair.a.done(Request::Create { name: name("New"), special_use: None });
    assert_eq!(delivered(&mut pair.a, "New"), 1);
    pair.a.world.past.confirm();
    assert_eq!(delivered(&mut pair.a, "Quiet"), 1);
}

#[test]
fn a_home_that_was_restarted_counts_on_though_the_other_site_sends_mail_before_it_has_answered() {
    let mut pair = Pair::new(Volume::Shared);
    pair.agree();
    (pair.a.owner, pair.a.world.past) = (None, Arc::default());
    let sent = pair.b.world.deliver("first", 1);
    pair.b.done(sent);
    ship(&mut pair.b, &mut pair.a, usize::MAX);
    assert_eq!(pair.agree().texts("INBOX"), [(1, "first")]);
    // And if the answer does not come, the mail is shown all the same.
    (pair.a.owner, pair.a.world.past) = (None, Arc::default());
    let sent = pair.b.world.deliver("second", 2);
    pair.b.done(sent);
    ship(&mut pair.b, &mut pair.a, usize::MAX);
    pair.a.world.later(3);
    let now = pair.a.world.now;
    assert!(pair.a.owner().wants_tick().is_some_and(|due| due <= now.unix_us));
    pair.a.owner().tick(now);
    assert!(picture(pair.a.owner()).texts("INBOX")[1].0 > model::uid_allocation::STRIPE);
}

/// A site forgets: its journal, or all that came after a backup. The other one had everything, and cannot be reached for a while.
fn forgetting(seed: u64, past: fn() -> RollbackState) {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut pair = Pair::new(Volume::Private);
    let kinds = [StoreKind::Maildir, StoreKind::Mdbox];
    (pair.a.world.kind, pair.b.world.kind) = (kinds[seed as usize % 2], kinds[seed as usize / 2 % 2]);
    let (mut sent, mut numbers) = (BTreeSet::new(), 0..);
    let mut work = |pair: &mut Pair, dice: &mut StdRng| {
        for number in numbers.by_ref().take(dice.random_range(3..15)) {
            let place = if dice.random_range(0..2) == 0 { &mut pair.a } else { &mut pair.b };
            act(place, dice, &mut sent, number);
            place.world.later(20);
            pair.look();
        }
    };
    pair.agree();
    work(&mut pair, &mut dice);
    for _ in 0..2 {
        pair.agree();
        let (here, is_put_back) = (dice.random_range(0..2) == 0, (seed / 4).is_multiple_of(2));
        let place = if here { &mut pair.a } else { &mut pair.b };
        place.owner = None;
        let (disk, witness) = (place.world.sim.snapshot(), place.world.keeper.last());
        work(&mut pair, &mut dice);
        pair.agree();
        pair.link(false);
        let place = if here { &mut pair.a } else { &mut pair.b };
        if is_put_back {
            place.owner = None;
            place.world.sim.restore(&disk);
            place.world.keeper.put_back(witness);
        } else {
            lose_journal(place);
        }
        (place.client, place.world.past) = (Client::default(), Arc::new(past()));
        work(&mut pair, &mut dice);
        pair.link(true);
    }
    let both = pair.agree();
    let texts = both.mailboxes.values().flat_map(|mailbox| mailbox.messages.values().map(|(text, _)| text));
    let kept: Vec<_> = texts.filter(|text| text.starts_with('k')).cloned().collect();
    assert_eq!(kept.iter().cloned().collect::<BTreeSet<_>>(), sent, "messages that nobody removed (I1)");
    assert_eq!(kept.len(), sent.len(), "a message is there twice (I2): {both:?}");
}

#[test]
fn whatever_a_site_forgets_while_the_link_is_cut_nothing_is_lost_and_no_number_names_two_messages() {
    replay(|seed| forgetting(seed, RollbackState::default), 80);
}

#[test]
fn whatever_a_strict_site_forgets_while_the_link_is_cut_its_new_mail_is_shown_when_the_link_is_back() {
    replay(|seed| forgetting(seed, RollbackState::strict), 40);
}

/// No leap helps here: the INBOX that it makes anew has the UIDVALIDITY of the one that it forgot.
#[test]
fn a_strict_site_that_is_wiped_in_the_second_in_which_it_began_gives_no_number_again() {
    let mut pair = Pair::new(Volume::Private);
    let mut again = pair.a.world.now;
    again.unix_us += 1;
    let sent = pair.a.world.deliver("forgotten", 1);
    pair.a.done(sent);
    pair.agree();
    pair.link(false);
    pair.a.lose_everything(Volume::Private);
    (pair.a.world.now, pair.a.world.past) = (again, Arc::new(RollbackState::strict()));
    let sent = pair.a.world.deliver("new", 2);
    pair.a.done(sent);
    assert_eq!(pair.look()[0].texts("INBOX"), []);
    pair.link(true);
    assert_eq!(pair.agree().texts("INBOX"), [(1, "forgotten"), (2, "new")]);
}
