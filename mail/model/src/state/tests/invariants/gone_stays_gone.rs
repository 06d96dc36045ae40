//! I8: a message stays removed if its expunge observed every operation that placed it.

use crate::state::tests::exhaustive::{Case, IssuedOp};
use crate::{EntryId, Op};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    let issued = &case.history.issued;
    for removal in issued {
        let Op::Expunge { entries } = &removal.record.op else { continue };
        let knew_all = |entry: EntryId| {
            let places = |(_, issued): &(usize, &IssuedOp)| issued.placed() == Some(entry);
            issued.iter().enumerate().filter(places).all(|(at, _)| removal.seen.contains(at))
        };
        for (entry, _) in entries.iter().filter(|(entry, _)| knew_all(*entry)) {
            if case.states().any(|state| state.place_of(*entry).is_some()) {
                return Err(format!("message {entry} was removed, and is there"));
            }
        }
    }
    Ok(())
}
