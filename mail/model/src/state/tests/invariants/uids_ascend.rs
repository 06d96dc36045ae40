//! I4: the UIDs exposed to clients ascend, and UIDNEXT never decreases.
//!
//! A site must therefore remember the greatest UID that any site assigned, even after its message is gone. A
//! message that was reported as late must not be shown under the UID that was too low.

use crate::state::AccountState;
use crate::state::tests::exhaustive::Case;
use crate::{Dot, EntryId, Op};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    for issued in &case.history.issued {
        if let Op::UidLate { tags, exposed_next, .. } = &issued.record.op
            && let Some((entry, _)) = tags.iter().find(|late| is_below(case.state, **late, *exposed_next))
        {
            return Err(format!("message {entry} came too late, and is shown all the same"));
        }
        for (entry, tag, (uid_validity, uid)) in issued.assigned_uids() {
            let mailbox = case.state.mailbox_of_tag(entry, tag).and_then(|id| case.state.mailbox(id));
            let greatest = mailbox.map_or(0, |mailbox| mailbox.greatest_uid(uid_validity));
            if uid.get() > greatest {
                return Err(format!("UID {uid} was given, and the greatest known is {greatest}"));
            }
        }
    }
    Ok(())
}

fn is_below(state: &AccountState, (entry, tag): (EntryId, Dot), least: u32) -> bool {
    let placement = state.place_of(entry).filter(|placement| placement.tag == tag);
    placement.and_then(|placement| placement.uid).is_some_and(|(_, uid)| uid.get() < least)
}
