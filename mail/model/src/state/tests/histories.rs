//! Checks that sites converge after random histories (I2, I7). Changes are delivered in random causal orders
//! and with duplicates, either as operations or as whole states.
//!
//! A failure prints the shortest history that proptest found and saves its seed in `proptest-regressions`.
//! The next run replays that seed first. Set `PROPTEST_CASES` to run more histories.

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::sites::{Apply, Site, VisibleState, content_digest, real_apply, shown, validity_of};
use crate::op::MailboxPath;
use crate::state::{AccountState, Applied, Effects};
use crate::{EntryId, MailboxId, Op, Record, SpecialUse, VersionVector};

/// One random event: a site, a kind of action, and two numbers that select its arguments.
#[derive(Clone, Copy, Debug)]
struct Step {
    site: u8,
    what: u8,
    pick: u8,
    with: u8,
}

fn steps(length: usize) -> impl Strategy<Value = Vec<Step>> {
    let step = (0..6_u8, 0..64_u8, any::<u8>(), any::<u8>());
    let step = step.prop_map(|(site, what, pick, with)| Step { site, what, pick, with });
    prop::collection::vec(step, 1..length)
}

fn choose<T: Copy>(from: &[T], pick: u8) -> Option<T> {
    from.get(usize::from(pick) % from.len().max(1)).copied()
}

const LEVELS: [&str; 4] = ["P", "Q", "R", "Sent"];
const FLAGS: [&str; 5] = ["\\Seen", "\\Flagged", "\\Deleted", "$Label", "$LABEL"];

/// Issues the operation that a step selects, based on the site's own state.
fn act(site: &mut Site, step: Step) {
    let entries: Vec<EntryId> = shown(&site.state).entries.into_keys().collect();
    let named = |(id, mailbox): (MailboxId, &crate::state::Mailbox)| mailbox.name().map(|_| id);
    let known: Vec<_> = site.state.mailboxes().filter_map(named).collect();
    let live: Vec<_> =
        known.iter().copied().filter(|id| site.state.mailbox(*id).unwrap().is_live()).collect();
    let (Some(mailbox), Some(any_mailbox)) = (choose(&live, step.with), choose(&known, step.with)) else {
        return;
    };
    let text = format!("text {}", step.pick % 4);
    match (step.what, choose(&entries, step.pick)) {
        (0..4, _) => _ = site.append(mailbox, &text),
        (4..8, _) => _ = site.deliver(mailbox, &text, Some(u64::from(step.pick % 4))),
        (8..10, Some(entry)) => _ = site.copy(entry, mailbox),
        (10..14, Some(entry)) => _ = site.move_to(entry, mailbox),
        (14..17, Some(entry)) => site.expunge(entry),
        (17..23, Some(entry)) => {
            let flag = FLAGS[usize::from(step.with) % FLAGS.len()];
            if step.with < 128 { site.store(entry, flag, "") } else { site.store(entry, "", flag) }
        }
        (23..26, Some(entry)) => site.assign_uid(entry, 1 + u32::from(step.with)),
        (26, Some(entry)) => {
            let tags = site.state.observed_tags(entry).into_iter().map(|tag| (entry, tag)).collect();
            let exposed_next = u32::from(step.with);
            site.issue(Op::UidLate { mailbox, tags, exposed_next });
        }
        (27..40, _) => act_on_mailboxes(site, step, mailbox, any_mailbox, &live),
        (40..44, _) => act_on_account(site, step, mailbox),
        (_, _) => {}
    }
}

fn act_on_mailboxes(site: &mut Site, step: Step, mailbox: MailboxId, any: MailboxId, live: &[MailboxId]) {
    let level = LEVELS[usize::from(step.pick) % LEVELS.len()];
    let parent = choose(live, step.pick / 4).filter(|_| step.pick.is_multiple_of(3));
    match step.what {
        27..30 => {
            let path = MailboxPath { parent, level: level.to_owned() };
            if !live.contains(&site.state.mailbox_id_for(&path)) {
                site.create(parent, level);
            }
        }
        30..33 if mailbox != site.state.inbox() => site.rename(mailbox, parent, level),
        33..36 if mailbox != site.state.inbox() => site.delete(mailbox),
        36 if !live.contains(&any) => site.undelete(any),
        37 => {
            let rights = (step.pick > 60).then_some(["lr", "lrsw", "lit"][usize::from(step.pick % 3)]);
            site.set_acl(mailbox, ["bob", "-eve"][usize::from(step.with % 2)], rights);
        }
        38 => {
            let lineage = (0, site.site());
            let horizon = 65_536 * u32::from(step.pick);
            let uid_validity = validity_of(step.with % 3);
            site.issue(Op::Horizon { mailbox, uid_validity, horizon, lineage });
        }
        39 => {
            let purpose = [Some(SpecialUse::Sent), Some(SpecialUse::Junk), None][usize::from(step.pick % 3)];
            site.issue(Op::SpecialUse { mailbox, purpose });
        }
        _ => {}
    }
}

fn act_on_account(site: &mut Site, step: Step, mailbox: MailboxId) {
    let name = LEVELS[usize::from(step.pick) % LEVELS.len()];
    match (step.what, step.pick % 4) {
        (40, _) => _ = site.issue(Op::Subscribe { name: name.to_owned(), on: step.with < 128 }),
        (41, _) => {
            let mailbox = (step.pick.is_multiple_of(2)).then_some(mailbox);
            let value = (step.with < 128).then(|| vec![step.with]);
            site.issue(Op::Metadata { mailbox, key: name.to_owned(), value });
        }
        (42, 0) => {
            let (site_id, home_epoch) = (site.site(), u64::from(step.with % 4));
            site.issue(Op::Home { site: site_id, home_epoch, lineage: (0, site_id) });
        }
        // A script that is not there cannot be activated.
        (42, _) if step.with < 128 && site.script(name).is_none() => {}
        (42, _) => _ = site.issue(Op::ScriptActivate { name: (step.with < 128).then(|| name.to_owned()) }),
        (_, 0) => site.delete_script(name),
        (_, _) => site.put_script(name, &format!("keep; # {}", step.with)),
    }
}

/// Delivers one record and checks what must hold of every delivery.
fn deliver(to: &mut Site, record: &Record) -> Result<(), String> {
    let before = shown(&to.state);
    let applied = to.receive(record);
    let after = shown(&to.state);
    match applied {
        Applied::Known => Err(format!("{} was not known before", record.dot)),
        Applied::Gap => Err(format!("{} comes after a gap", record.dot)),
        Applied::Done(effects) => check_effects(&before, &after, &effects, record),
    }
}

/// Checks that `Effects` lists everything whose visible state changed.
fn check_effects(
    before: &VisibleState,
    after: &VisibleState,
    effects: &Effects,
    record: &dyn std::fmt::Debug,
) -> Result<(), String> {
    let entries = before.changed_entries(after);
    if let Some(entry) = entries.iter().find(|entry| !effects.entries.contains(entry)) {
        return Err(format!("{entry} looks different and is not named: {record:?}"));
    }
    let mailboxes = before.changed_mailboxes(after);
    if let Some(mailbox) = mailboxes.iter().find(|mailbox| !effects.mailboxes.contains(mailbox)) {
        return Err(format!("mailbox {mailbox} looks different and is not named: {record:?}"));
    }
    if before.differs_apart_from_entries(after) && effects.mailboxes.is_empty() && !effects.account {
        return Err(format!("names look different and nothing is named: {record:?}"));
    }
    Ok(())
}

fn check_idempotent(site: &mut Site, pick: u8) -> Result<(), String> {
    let records = site.journal.clone();
    let Some(record) = records.get(usize::from(pick) % records.len().max(1)) else { return Ok(()) };
    let before = site.state.digest();
    if site.receive(record) != Applied::Known || site.state.digest() != before {
        return Err(format!("{} applied twice is not as applied once", record.dot));
    }
    Ok(())
}

/// The version that every site has applied. `None` unless site `at` has every operation that any site issued
/// (R-GC1).
fn stable(sites: &[Site], at: usize) -> Option<VersionVector> {
    let here = &sites[at];
    if !sites.iter().all(|other| here.covers_own_of(other)) {
        return None;
    }
    let least =
        sites.iter().min_by_key(|site| site.state.version().iter().map(|(_, head)| head.seq).sum::<u64>());
    let least = least.map(|site| site.state.version().clone())?;
    sites.iter().all(|site| site.state.version().covers_all(&least)).then_some(least)
}

fn collect_garbage(sites: &mut [Site], at: usize) -> Result<(), String> {
    let Some(stable) = stable(sites, at) else { return Ok(()) };
    let site = &mut sites[at];
    let (digest, seen) = (site.state.digest(), shown(&site.state));
    let forgotten = site.state.forget_removed(&stable);
    if site.state.digest() != digest || shown(&site.state) != seen {
        return Err("forgetting what is removed changed what is shown".to_owned());
    }
    match forgotten.iter().find(|entry| site.state.entry(**entry).is_some()) {
        Some(entry) => Err(format!("{entry} is said to be forgotten and is not")),
        None => Ok(()),
    }
}

/// Runs a history at `count` sites, delivers everything to every site, and checks that they agree.
fn run(steps: &[Step], count: usize, apply: Apply) -> Result<AccountState, String> {
    let mut sites: Vec<_> = (0..count).map(|slot| Site::new(slot as u8, apply)).collect();
    let mut log = Vec::new();
    sites.iter_mut().for_each(|site| _ = site.create_inbox());
    sites.iter().for_each(|site| log.extend(site.journal.iter().cloned()));
    for (at, step) in steps.iter().enumerate() {
        let here = usize::from(step.site) % count;
        if step.with % 8 == 0 {
            sites[here].earlier = sites[here].state.clone();
        }
        let there = (here + 1 + usize::from(step.pick) % (count - 1)) % count;
        sites.iter_mut().for_each(|site| site.now_ms += u64::from(at % 16 == 0));
        match step.what {
            0..44 => {
                let known = sites[here].journal.len();
                act(&mut sites[here], *step);
                log.extend(sites[here].journal[known..].iter().cloned());
            }
            44..56 => replicate(&mut sites, here, there, 1 + usize::from(step.with) % 8)?,
            56..58 => merge(&mut sites, here, there)?,
            58..62 => check_idempotent(&mut sites[here], step.with)?,
            _ => collect_garbage(&mut sites, here)?,
        }
    }
    replicate_all(&mut sites)?;
    check_converged(&mut sites, &log)
}

/// Sends up to `limit` missing operations, or the whole state if the journal does not go back far enough.
fn replicate(sites: &mut [Site], here: usize, there: usize, limit: usize) -> Result<(), String> {
    if !sites[here].journal_reaches(&sites[there]) {
        return merge(sites, here, there);
    }
    let records = sites[here].missing_at(&sites[there]);
    records.iter().take(limit).try_for_each(|record| deliver(&mut sites[there], record))
}

/// Merges the state of one site into another's, and checks what must hold of every merge.
fn merge(sites: &mut [Site], here: usize, there: usize) -> Result<(), String> {
    let from = sites[here].clone();
    let to = &mut sites[there];
    super::reconciliation::check_partial_merge(&from.state, &to.earlier, &to.state)?;
    let before = shown(&to.state);
    let effects = to.merge(&from);
    check_effects(&before, &shown(&to.state), &effects, &"a merge")?;
    let digest = to.state.digest();
    to.merge(&from);
    if to.state.digest() == digest { Ok(()) } else { Err("a state merged twice is not as once".to_owned()) }
}

fn replicate_all(sites: &mut [Site]) -> Result<(), String> {
    for here in 0..sites.len() {
        for there in (0..sites.len()).filter(|there| *there != here) {
            replicate(sites, here, there, usize::MAX)?;
        }
    }
    // The last site now has everything. A second pass brings the others up to date.
    for there in 0..sites.len() {
        for here in (0..sites.len()).rev().filter(|here| *here != there) {
            replicate(sites, here, there, usize::MAX)?;
        }
    }
    Ok(())
}

/// Checks that the sites have converged, and returns their common state.
fn check_converged(sites: &mut [Site], log: &[Record]) -> Result<AccountState, String> {
    // The reference state applies every operation in the order of issue.
    let mut witness = AccountState::new(super::sites::account(), crate::SiteId::new(15).unwrap());
    for record in log {
        real_apply(&mut witness, record);
    }
    let truth = shown(&witness);
    for at in 0..sites.len() {
        let seen = shown(&sites[at].state);
        if seen != truth {
            return Err(format!("site {at} shows\n{seen:#?}\nand the truth is\n{truth:#?}"));
        }
        if sites[at].state.digest() != witness.digest() {
            return Err(format!("site {at} shows the same and has another digest"));
        }
        let stored = bincode::serialize(&sites[at].state).map_err(|e| e.to_string())?;
        let read: AccountState = bincode::deserialize(&stored).map_err(|e| e.to_string())?;
        if shown(&read) != truth || read.digest() != witness.digest() {
            return Err(format!("a checkpoint of site {at} reads back as another state"));
        }
        collect_garbage(sites, at)?;
    }
    Ok(witness)
}

proptest! {
    #[test]
    fn two_sites_converge_whatever_they_do(steps in steps(60)) {
        run(&steps, 2, real_apply).map_err(TestCaseError::fail)?;
    }

    #[test]
    fn three_sites_converge_whatever_they_do(steps in steps(90)) {
        run(&steps, 3, real_apply).map_err(TestCaseError::fail)?;
    }
}

/// Runs a history in which every operation reaches all sites before the next is issued.
fn run_in_lockstep(steps: &[Step], count: usize) -> Result<(), String> {
    let mut sites: Vec<_> = (0..count).map(|slot| Site::new(slot as u8, real_apply)).collect();
    sites.iter_mut().for_each(|site| _ = site.create_inbox());
    replicate_all(&mut sites)?;
    for step in steps {
        let here = usize::from(step.site) % count;
        act(&mut sites[here], *step);
        // Some sites receive the change as an operation, and some by a state merge.
        if step.with % 4 == 0 {
            merge(&mut sites, here, (here + 1) % count)?;
        }
        replicate_all(&mut sites)?;
        if let Some(site) = sites.iter().find(|site| !site.conflicts.is_empty()) {
            return Err(format!("{:?} is no conflict", site.conflicts));
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn sites_in_lockstep_report_no_conflicts(steps in steps(60)) {
        run_in_lockstep(&steps, 3).map_err(TestCaseError::fail)?;
    }
}

/// The convergence tests only prove something if the generated histories include the hard cases.
#[test]
fn random_histories_reach_every_hard_case() {
    let mut runner = TestRunner::deterministic();
    let mut met = [0; 6];
    for _ in 0..300 {
        let history = steps(90).new_tree(&mut runner).unwrap().current();
        let mut state = run(&history, 3, real_apply).unwrap();
        let names = shown(&state).mailboxes;
        let voided = |(_, mailbox): (_, &crate::state::Mailbox)| {
            mailbox.deletes().next().is_some() && mailbox.is_live() && mailbox.deletes_in_force().is_empty()
        };
        let shadowed = |(id, _)| state.observed_tags(id).len() > 1;
        let cases = [
            state.duplicate_candidates().any(|entry| state.shown_duplicate(entry).is_some()),
            names.iter().any(|mailbox| mailbox.name.as_str().contains('~')),
            names.iter().any(|mailbox| !mailbox.selectable),
            state.scripts().iter().any(|script| script.name.contains(".conflict-")),
            state.mailboxes().any(voided),
            state.entries().any(shadowed),
        ];
        met.iter_mut().zip(cases).for_each(|(met, case)| *met += u32::from(case));
        let everything = state.version().clone();
        state.forget_removed(&everything);
        assert!(state.entries().all(|(id, _)| state.place_of(id).is_some()), "something is kept for nothing");
    }
    assert!(met.iter().all(|met| *met > 0), "twins, suffixes, gone, scripts, voided, shadowed: {met:?}");
}

/// Fails unless the checker finds a history that shows `mutant` to be wrong.
fn assert_caught(mutant: Apply) {
    let mut runner = TestRunner::deterministic();
    let found = (0..2000).find(|_| {
        let history = steps(80).new_tree(&mut runner).unwrap().current();
        run(&history, 3, mutant).is_err()
    });
    assert!(found.is_some(), "no history shows the mutant to be wrong");
}

#[test]
fn the_checker_catches_a_merge_that_lets_the_last_to_arrive_win() {
    assert_caught(|state, record| {
        let mut late = record.clone();
        late.stamp = state.clock_mut().issue(0);
        state.apply(&late, content_digest(record))
    });
}

#[test]
fn the_checker_catches_a_merge_that_ignores_the_site_when_times_are_equal() {
    assert_caught(|state, record| {
        let mut mutated = record.clone();
        if let Op::Flags { entries, set, clear } = &record.op {
            let mut ids = Vec::new();
            for flag in set.iter().chain(clear) {
                ids.push(state.facts.keywords.intern(flag));
            }
            let written = entries.iter().filter_map(|entry| state.facts.entries.get(*entry));
            let registers = written
                .flat_map(|entry| entry.flags().to_vec())
                .filter(|register| ids.contains(&register.id));
            let equal = registers.filter(|register| register.stamp.get() >> 4 == record.stamp.get() >> 4);
            if let Some(register) = equal.max_by_key(|register| register.stamp) {
                mutated.stamp = crate::Stamp::from_u64(register.stamp.get() + 1);
            }
        }
        state.apply(&mutated, content_digest(record))
    });
}

#[test]
fn the_checker_catches_an_expunge_that_removes_tags_it_has_not_seen() {
    assert_caught(|state, record| {
        let mut greedy = record.clone();
        if let Op::Expunge { entries } = &mut greedy.op {
            entries.iter_mut().for_each(|(entry, observed)| *observed = state.observed_tags(*entry));
        }
        state.apply(&greedy, content_digest(record))
    });
}

#[test]
fn the_checker_catches_empty_effects() {
    assert_caught(|state, record| match real_apply(state, record) {
        Applied::Done(_) => Applied::Done(Effects::default()),
        Applied::Known => Applied::Known,
        Applied::Gap => Applied::Gap,
    });
}
