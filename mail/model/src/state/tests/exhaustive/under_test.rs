//! The functions that the explorer checks: the real ones, or a set in which one has a seeded bug.

use std::sync::Arc;

use crate::op::EntryHeader;
use crate::state::{AccountState, Applied, Mailbox, PartialState};
use crate::uid_allocation::UidAuthority;
use crate::{EntryId, Record, SiteId, UidValidity};

#[derive(Clone, Copy)]
pub(in crate::state::tests) struct ModelUnderTest {
    /// Applies an operation with the given content digest.
    pub(super) apply: fn(&mut AccountState, &Record, u64) -> Applied,
    /// Merges a peer's whole state.
    pub(super) merge: fn(&mut AccountState, &AccountState),
    /// Returns the UID to assign after the greatest that a site knows of.
    pub(super) next_uid: fn(UidAuthority, u32, SiteId) -> Option<u32>,
    pub(super) new_validity: fn(&AccountState, SiteId) -> UidValidity,
}

pub(super) const UNMUTATED: ModelUnderTest = ModelUnderTest {
    apply: AccountState::apply,
    merge: merge_whole,
    next_uid: UidAuthority::next,
    new_validity: validity_above_all,
};

pub(super) fn merge_whole(state: &mut AccountState, theirs: &AccountState) {
    let keep_base = &mut |_: EntryId, header: &EntryHeader| Arc::clone(&header.base);
    state.merge(&PartialState::from(theirs.clone()), &state.version().clone(), keep_base).unwrap();
}

/// Allocates a UIDVALIDITY for a new mailbox, as a real site does (R-U10).
fn validity_above_all(state: &AccountState, site: SiteId) -> UidValidity {
    UidValidity::allocate(0, greatest_validity(state), site).unwrap()
}

pub(super) fn greatest_validity(state: &AccountState) -> Option<UidValidity> {
    state.mailboxes().filter_map(|(_, mailbox)| Mailbox::uid_validity(mailbox)).max()
}
