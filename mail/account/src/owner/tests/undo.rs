//! Mass removals, their undoing, and the purge of a full volume. All with the default retention.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use model::SpecialUse;
use nfs_compat::ErrorKind;
use nfs_compat::sim::Operation;
use store::format::dbox::DboxKind;

use super::deleted_mailboxes::{DAY_S, days_pass, files};
use super::external::rescan;
use super::sites::{Pair, SimSite, send, send_state};
use super::world::*;
use crate::api::admin::{Conversion, Restore, Restored};
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge, Maintenance, Reply, Request};
use crate::owner::Owner;

#[derive(Debug, PartialEq)]
enum Undone {
    All(u64),
    Only(u64),
}

fn undo_with(since_ms: u64, mut run: impl FnMut(Maintenance) -> Reply) -> Undone {
    let reply =
        run(Maintenance::Restore(Restore::PlanUndo { since_ms, scope: crate::api::undo::UndoScope::Users }));
    let Reply::Restored(Restored::UndoPlan(plan)) = reply else { panic!("{reply:?}") };

    let mut restored = 0;
    let mut lost = plan.lost;
    for step in plan.mailboxes {
        let reply = run(Maintenance::Restore(Restore::Undo(step)));
        let Reply::Restored(Restored::Undone(counts)) = reply else { panic!("{reply:?}") };
        restored += counts.restored;
        lost += counts.lost;
    }
    if lost == 0 && plan.released_until_ms.is_none() { Undone::All(restored) } else { Undone::Only(restored) }
}

fn undo_at(site: &mut SimSite) -> Undone {
    undo_with(0, |request| site.run(request))
}

fn letters(world: &mut World, mailbox: &str, count: u32) -> Request {
    let texts: Vec<_> = (1..=count).map(|number| format!("{mailbox} {number}")).collect();
    world.append(mailbox, &texts.iter().map(String::as_str).collect::<Vec<_>>())
}

fn expunge(owner: &Owner, mailbox: &str, numbers: RangeInclusive<u32>) -> Change {
    Change::Expunge {
        mailbox: id_of(owner, mailbox).into(),
        which: Expunge::Exactly(numbers.map(uid).collect()),
    }
}

struct Account {
    world: World,
    owner: Owner,
}

impl Account {
    fn with_inbox(kind: StoreKind, messages: u32) -> Self {
        let mut world = World::new(Volume::Private);
        world.kind = kind;
        let mut account = Self { owner: world.open(), world };
        account.fill("INBOX", messages);
        account
    }

    fn run(&mut self, request: impl Into<Request>) -> Reply {
        self.world.run(&mut self.owner, request)
    }

    /// Adds mail that is received now.
    fn fill(&mut self, mailbox: &str, messages: u32) {
        let mut request = letters(&mut self.world, mailbox, messages);
        let Request::Change(Change::Append(append)) = &mut request else { panic!("not an append") };
        for message in &mut append.messages {
            message.internal_date = None;
        }
        self.run(request);
    }

    fn create(&mut self, mailbox: &str, messages: u32) {
        let special_use = (mailbox == "Trash").then_some(SpecialUse::Trash);
        self.run(Change::Create { name: name(mailbox), special_use });
        if messages > 0 {
            self.fill(mailbox, messages);
        }
    }

    fn delete(&mut self, mailbox: &str) {
        self.run(Change::Delete { name: name(mailbox) });
    }

    fn copy(&mut self, number: u32, to: &str) {
        self.run(Change::Copy {
            from: id_of(&self.owner, "INBOX").into(),
            uids: uids(&[number]),
            to: name(to),
        });
    }

    fn expunge(&mut self, mailbox: &str, numbers: RangeInclusive<u32>) {
        self.run(expunge(&self.owner, mailbox, numbers));
    }

    /// A time after all changes so far.
    fn now_ms(&mut self) -> u64 {
        self.world.later(1);
        self.world.now.unix_ms()
    }

    fn after_days(mut self, days: u64) -> Self {
        Self { owner: days_pass(&mut self.world, self.owner, days), world: self.world }
    }

    fn undo(&mut self, since_ms: u64) -> Undone {
        undo_with(since_ms, |request| self.run(request))
    }

    fn counts(&self) -> String {
        let shown = picture(&self.owner);
        let snapshot = self.owner.snapshot();
        let names = snapshot.mailboxes.iter().filter(|(_, entry)| entry.view.is_some());
        let mut counts: Vec<_> =
            names.map(|(name, _)| format!("{name}={}", shown.texts(name.as_str()).len())).collect();
        counts.sort();
        counts.join(" ")
    }
}

#[test]
fn a_removal_in_small_steps_is_kept_from_its_first_message_across_restarts() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox, StoreKind::Sdbox] {
        let mut account = Account::with_inbox(kind, 150).after_days(1);
        for step in 0..15 {
            account.expunge("INBOX", step * 10 + 1..=step * 10 + 10);
            account.world.later(if step < 10 { 25 } else { 200 });
            account.run(Maintenance::Purge);
            if step % 2 == 1 {
                account.owner.close(account.world.now);
            }
            account.owner = account.world.open();
        }

        let mut account = account.after_days(6);
        assert_eq!(account.undo(0), Undone::All(150), "{kind:?}");
        let mut account = account.after_days(2);
        assert_eq!(account.undo(0), Undone::All(0));
        assert_eq!(account.counts(), "INBOX=150");
    }
}

#[test]
fn an_undo_says_that_mail_is_no_longer_kept() {
    for (messages, days) in [(20, 1), (101, 8)] {
        let mut account = Account::with_inbox(StoreKind::Maildir, messages);
        account.expunge("INBOX", 1..=messages);
        let afterwards = account.now_ms();

        let mut account = account.after_days(days);
        account.run(Maintenance::RebuildIndex);
        let mut account = account.after_days(1);
        assert_eq!(files(&account.world, Path::new("/mail/ada/.roost/hold")), 0);
        assert_eq!(account.undo(0), Undone::Only(0));
        assert_eq!(account.undo(afterwards), Undone::All(0));
    }
}

#[test]
fn a_mass_removal_is_over_a_hundred_messages_or_most_of_a_small_account() {
    for (removed, of, expected) in
        [(21, 41, Undone::All(21)), (21, 42, Undone::Only(0)), (101, 210, Undone::All(101))]
    {
        let mut account = Account::with_inbox(StoreKind::Mdbox, removed);
        account.create("Rest", of - removed);
        account.expunge("INBOX", 1..=removed);
        assert_eq!(account.after_days(1).undo(0), expected);
    }
}

#[test]
fn pop3_counts_only_if_it_empties_an_old_inbox() {
    for (age_days, remaining, expected) in
        [(1, 1, Undone::Only(0)), (30, 150, Undone::Only(0)), (30, 1, Undone::All(120))]
    {
        let mut account = Account::with_inbox(StoreKind::Mdbox, 120);
        let entries = account.owner.image.state.entries().map(|(entry, _)| entry).collect();
        account.world.later(age_days * DAY_S);
        account.fill("INBOX", remaining);

        let mailbox = id_of(&account.owner, "INBOX").into();
        account.run(Change::Expunge { mailbox, which: Expunge::These(entries) });
        assert_eq!(account.after_days(1).undo(0), expected);
    }
}

#[test]
fn autoexpunge_is_no_mass_removal_and_spares_mail_that_has_just_come_back() {
    let mut account = Account::with_inbox(StoreKind::Maildir, 120);
    account.create("Trash", 120);
    account.world.limits.autoexpunge = vec![("*".to_owned(), Duration::from_secs(2 * DAY_S))];
    account.expunge("Trash", 1..=120);

    let mut account = account.after_days(5);
    assert_eq!(account.undo(0), Undone::Only(120));
    assert_eq!(account.after_days(1).counts(), "INBOX=0 Trash=120");
}

#[test]
fn mailboxes_come_back_with_what_they_had_at_the_time() {
    for kind in [StoreKind::Maildir, StoreKind::Mdbox] {
        let mut account = Account::with_inbox(kind, 1);
        for mailbox in ["Earlier", "Work", "Work/Plans", "Old", "Emptied", "Reused"] {
            account.create(mailbox, 2);
        }
        account.delete("Earlier");
        account.expunge("Emptied", 1..=1);
        account.delete("Work");
        account.create("Work", 3);

        let since = account.now_ms();
        account.create("Implicit/Empty", 0);
        account.expunge("Emptied", 2..=2);
        account.expunge("Old", 1..=1);
        account.run(Change::Rename { from: name("Old"), to: name("New") });
        for mailbox in ["Work", "Work/Plans", "Emptied", "Reused", "Implicit/Empty"] {
            account.delete(mailbox);
        }
        // The new mailbox gets one of the two messages, as from a backup.
        account.create("Reused", 1);

        assert_eq!(account.undo(since), Undone::All(8), "{kind:?}");
        assert_eq!(account.undo(since), Undone::All(0));
        let expected = "Emptied=1 INBOX=1 Implicit/Empty=0 New=2 Reused=2 Work/Plans=2 Work=3";
        assert_eq!(account.after_days(9).counts(), expected);
    }
}

#[test]
fn only_a_copy_that_took_its_place_keeps_a_message_away() {
    let mut account = Account::with_inbox(StoreKind::Maildir, 4);
    for mailbox in ["Beside", "Moved", "Trash"] {
        account.create(mailbox, 0);
    }
    let since = account.now_ms();
    account.copy(1, "Beside");

    account.world.later(3600);
    account.copy(2, "Moved");
    account.copy(3, "Trash");
    account.copy(4, "INBOX");
    account.expunge("INBOX", 1..=4);
    account.expunge("Trash", 1..=1);

    assert_eq!(account.undo(since), Undone::All(3));
    assert_eq!(account.undo(since), Undone::All(0));
    assert_eq!(account.counts(), "Beside=1 INBOX=4 Moved=1 Trash=0");
}

#[test]
fn an_undo_does_not_list_a_directory_for_each_message() {
    let mut account = Account::with_inbox(StoreKind::Maildir, 120);
    account.expunge("INBOX", 1..=120);

    let listings = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&listings);
    account.world.sim.fail_when(ErrorKind::Failed, move |call| {
        counter.fetch_add(usize::from(call.operation == Operation::ReadDir), Ordering::Relaxed);
        false
    });
    assert_eq!(account.undo(0), Undone::All(120));
    assert!(listings.load(Ordering::Relaxed) < 20, "{listings:?}");
}

fn pair_with_inbox() -> Pair {
    let mut pair = Pair::new(Volume::Private);
    let request = letters(&mut pair.a.world, "INBOX", 120);
    pair.a.run(request);
    pair.agree();
    pair
}

fn an_hour_passes(pair: &mut Pair) {
    for site in [&mut pair.a, &mut pair.b] {
        site.world.later(3600);
        site.run(Maintenance::Purge);
    }
}

#[test]
fn a_site_that_learns_of_a_mass_removal_late_keeps_all_of_it() {
    let in_parts: fn(&mut SimSite, &mut SimSite) = |from, to| {
        send(from, to, 1);
        to.run(Maintenance::Flush);
    };
    for catch_up in [in_parts, send_state] {
        let mut pair = pair_with_inbox();
        for numbers in [1..=60, 61..=120] {
            let request = expunge(pair.a.owner(), "INBOX", numbers);
            pair.a.run(request);
        }
        an_hour_passes(&mut pair);
        catch_up(&mut pair.a, &mut pair.b);
        pair.agree();
        an_hour_passes(&mut pair);

        assert_eq!(undo_at(&mut pair.b), Undone::All(120));
        assert_eq!(pair.agree().texts("INBOX").len(), 120);
        assert_eq!(undo_at(&mut pair.a), Undone::All(0));
    }
}

#[test]
fn an_undo_at_both_sides_of_a_cut_brings_each_message_back_once() {
    let mut pair = pair_with_inbox();
    pair.a.run(Change::Create { name: name("Box"), special_use: None });
    let request = letters(&mut pair.a.world, "Box", 2);
    pair.a.run(request);
    pair.agree();

    let request = expunge(pair.a.owner(), "INBOX", 1..=120);
    pair.a.run(request);
    pair.a.run(Change::Delete { name: name("Box") });
    pair.agree();

    pair.link(false);
    assert_eq!([&mut pair.a, &mut pair.b].map(undo_at), [Undone::All(122), Undone::All(122)]);
    pair.link(true);
    let shown = pair.agree();
    assert_eq!(["INBOX", "Box"].map(|mailbox| shown.texts(mailbox).len()), [120, 2]);
    assert_eq!(undo_at(&mut pair.b), Undone::All(0));
}

#[test]
fn a_purge_of_a_full_volume_spares_only_kept_mail() {
    for (retention, left) in [(Duration::ZERO, 0), (Duration::from_secs(DAY_S), 119)] {
        let mut account = Account::with_inbox(StoreKind::Maildir, 120);
        account.owner.setup.limits.retention = retention;
        account.expunge("INBOX", 1..=119);
        account.owner.setup.limits.reserve_percent = 101;
        account.run(Maintenance::Purge);
        assert_eq!(files(&account.world, Path::new("/mail/ada/.roost/hold")), left);

        account.expunge("INBOX", 120..=120);
        rescan(&mut account.world, &mut account.owner);
        assert_eq!(files(&account.world, Path::new("/mail/ada/.roost/hold")), left + 1);
        assert_eq!(account.counts(), "INBOX=0");
    }
}

#[test]
fn a_sweep_after_a_conversion_keeps_the_first_messages_of_a_mass_removal() {
    let conversions =
        [(StoreKind::Sdbox, None), (StoreKind::Mdbox, None), (StoreKind::Maildir, Some(DboxKind::OfOne))];
    for (from, to) in conversions {
        let mut account = Account::with_inbox(from, 30);
        account.expunge("INBOX", 1..=3);

        let convert = Maintenance::Convert(Conversion::ToFormat(to));
        while !matches!(account.run(convert.clone()), Reply::Converted(progress) if progress.is_finished) {}
        account.run(Maintenance::Purge);
        account.expunge("INBOX", 4..=30);

        assert_eq!(account.undo(0), Undone::All(30), "{from:?}");
        assert_eq!(account.counts(), "INBOX=30");
    }
}
