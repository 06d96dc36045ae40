//! Checks that range reconciliation gives the same result as merging whole states.

use super::sites::{Site, real_apply, shown};
use crate::state::ranges::{RangeComparison, StateSummary};
use crate::state::{AccountState, Effects, PartialState, StateMergeError};

/// Returns the parts that `from` sends after a comparison with `to`, and the number of queries needed.
fn compare(from: &AccountState, to: &AccountState) -> (PartialState, usize) {
    let theirs = StateSummary::of(to);
    let mut comparison = RangeComparison::new(from.clone());
    let mut questions = 0;
    while let Some(query) = comparison.next_query() {
        comparison.handle_reply(&theirs.answer(&query).unwrap()).unwrap();
        questions += 1;
    }
    (comparison.into_parts(), questions)
}

fn merged(into: &AccountState, theirs: &PartialState) -> Result<(AccountState, Effects), StateMergeError> {
    let mut state = into.clone();
    let effects = state.merge(theirs, &state.version().clone(), &mut |_, header| header.base.clone())?;
    Ok((state, effects))
}

/// Checks that the differing parts are enough to reconstruct the peer's state and to predict the merged one.
fn check_preview(here: &AccountState, there: &AccountState, truth: &AccountState) -> Result<(), String> {
    let mut comparison = RangeComparison::new(here.clone());
    let theirs = StateSummary::of(there);
    while let Some(query) = comparison.next_query() {
        comparison.handle_reply(&theirs.answer(&query).unwrap()).unwrap();
    }
    let parts = comparison.wanted().extract(there.clone());
    let both = comparison.preview(&parts).map_err(|unmerged| unmerged.to_string())?;
    for (whose, known, is) in
        [("here", &both.local, here), ("there", &both.remote, there), ("merged", &both.merged, truth)]
    {
        let same = [shown(known) == shown(is), known == is, known.version() == is.version()];
        if same != [true; 3] {
            return Err(format!("{whose}: shown, digest and version are the same: {same:?}"));
        }
    }
    Ok(())
}

/// Checks that merging the differing parts of `from` into `now` equals merging all of it. `earlier` is a
/// previous state of the receiver.
pub(super) fn check_partial_merge(
    from: &AccountState,
    earlier: &AccountState,
    now: &AccountState,
) -> Result<(), String> {
    let whole = PartialState::from(from.clone());
    let (truth, effects) = merged(now, &whole).map_err(|unmerged| unmerged.to_string())?;
    let (parts, _) = compare(from, now);
    let (state, same_effects) = merged(now, &parts).map_err(|unmerged| unmerged.to_string())?;
    if bincode::serialize(&state).unwrap() != bincode::serialize(&truth).unwrap() || same_effects != effects {
        return Err(format!("the whole comes to\n{truth:#?}\nand the parts come to\n{state:#?}"));
    }
    // The states need not be byte-identical here: a whole state reintroduces entries that the receiver has
    // garbage-collected since the comparison.
    let (parts, _) = compare(from, earlier);
    let (state, _) = merged(now, &parts).map_err(|unmerged| unmerged.to_string())?;
    if (shown(&state), state.digest(), state.version()) != (shown(&truth), truth.digest(), truth.version()) {
        return Err(format!("the whole comes to\n{truth:#?}\nand parts for an earlier state to\n{state:#?}"));
    }
    check_preview(now, from, &truth)?;
    if now.removals_by(&parts) != now.removals_by(&whole) {
        return Err("parts are believed about removals that the whole is not believed about".to_owned());
    }
    Ok(())
}

/// Two sites that have the same messages.
fn synced_sites(messages: usize) -> (Site, Site) {
    let (mut here, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
    let inbox = here.create_inbox();
    for number in 0..messages {
        here.append(inbox, &format!("m{number}"));
    }
    here.send_all(&mut there);
    (here, there)
}

fn octets(parts: &PartialState) -> usize {
    bincode::serialize(parts).unwrap().len()
}

#[test]
fn comparing_equal_accounts_takes_one_query() {
    let (mut here, there) = synced_sites(1000);
    // The presence of bodies is not replicated state, so this operation changes no item.
    here.issue(crate::Op::Filled { entries: Vec::new() });
    let (parts, questions) = compare(&here.state, &there.state);
    assert_eq!((questions, parts.entries()), (1, 0));
    assert!(octets(&parts) < 500, "{}", octets(&parts));
    let (state, _) = merged(&there.state, &parts).unwrap();
    assert_eq!(state, here.state);
}

#[test]
fn only_differing_messages_and_their_neighbours_are_sent() {
    let (mut here, mut there) = synced_sites(5000);
    let entries: Vec<_> = here.state.entries().map(|(id, _)| id).collect();
    let inbox = here.state.inbox();
    here.expunge(entries[100]);
    here.store(entries[2000], "\\Seen later", "");
    let new = here.append(inbox, "new here");
    there.expunge(entries[3000]);
    there.store(entries[2000], "\\Flagged", "");
    there.append(inbox, "new there");
    check_partial_merge(&here.state, &there.earlier, &there.state).unwrap();
    let (parts, questions) = compare(&here.state, &there.state);
    assert!(questions <= 3 && (4..=16).contains(&parts.entries()), "{questions}, {}", parts.entries());
    let (state, _) = merged(&there.state, &parts).unwrap();
    assert!(state.place_of(entries[100]).is_none() && state.place_of(entries[3000]).is_none());
    assert!(state.place_of(new).is_some());
    assert_eq!(state.entries().filter(|(id, _)| state.place_of(*id).is_some()).count(), 5000);
}

#[test]
fn a_site_that_rolled_back_since_the_comparison_rejects_the_parts() {
    let (mut here, there) = synced_sites(100);
    let mut later = there.clone();
    let inbox = later.state.inbox();
    let lost = later.append(inbox, "lost again");
    later.send_all(&mut here);
    here.store(lost, "\\Seen", "");
    let first = here.state.entries().next().unwrap().0;
    here.expunge(first);
    let (parts, _) = compare(&here.state, &later.state);
    assert!(merged(&later.state, &parts).is_ok());
    assert_eq!(merged(&there.state, &parts).err(), Some(StateMergeError::Behind));
}
