//! I3: within one mailbox and UIDVALIDITY, a UID always identifies the same message, whichever site assigned
//! it and whether or not a client saw it.

use std::collections::BTreeMap;

use crate::state::tests::exhaustive::Case;

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    let mut named = BTreeMap::new();
    for issued in &case.history.issued {
        for (entry, tag, uid) in issued.assigned_uids() {
            let mailbox = case.state.mailbox_of_tag(entry, tag);
            let first = *named.entry((mailbox, uid)).or_insert((entry, tag));
            if first != (entry, tag) {
                return Err(format!("UID {} is given to {} and to {entry}", uid.1, first.0));
            }
        }
    }
    Ok(())
}
