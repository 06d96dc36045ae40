//! I1: a message that was put into a mailbox exists at every site that has received it, unless an expunge or
//! mailbox deletion observed it there.

use crate::Op;
use crate::state::tests::exhaustive::{Case, IssuedOp};

pub(super) fn check(case: &mut Case<'_>) -> Result<(), String> {
    let issued = &case.history.issued;
    let base = case.history.base;
    // The initial messages have no operation in the history, and every site has seen them.
    let before = [base.e, base.in_p].map(|entry| (entry, None));
    let since = issued.iter().enumerate().filter_map(|(at, issued)| Some((issued.placed()?, Some(at))));
    for (entry, put) in before.into_iter().chain(since) {
        let knew = |issued: &&IssuedOp| put.is_none_or(|put| issued.seen.contains(put));
        let removes = |issued: &IssuedOp| {
            let Op::Expunge { entries } = &issued.record.op else {
                return matches!(issued.record.op, Op::MailboxDelete { .. });
            };
            entries.iter().any(|(removed, _)| *removed == entry)
        };
        let was_removed = issued.iter().filter(knew).any(removes);
        if !was_removed && case.states().any(|state| state.place_of(entry).is_none()) {
            return Err(format!("message {entry}, which nobody removed, is nowhere"));
        }
    }
    Ok(())
}
