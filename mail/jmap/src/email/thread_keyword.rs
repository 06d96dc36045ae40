//! Tests a keyword across a thread, for the filters and sorts of `Email/query`.

use std::cell::RefCell;

use foldhash::HashMap;
use model::Flag;

use crate::index::{Index, ThreadId};

/// A thread of at most this many Emails is read again for each of them.
const SHORT_THREAD_MAX: usize = 32;

/// How many Emails of a thread have a keyword.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Quantity {
    All,
    Some,
    None,
}

/// A query asks for each Email of a thread, so the answers are remembered. They hold for one state of the index.
#[derive(Clone, Debug)]
pub(crate) struct ThreadKeyword {
    quantity: Quantity,
    flag: Flag,
    /// Has only the long threads, so that a filter of many conditions takes little memory.
    answers: RefCell<HashMap<ThreadId, bool>>,
}

impl ThreadKeyword {
    pub(super) fn new(quantity: Quantity, flag: Flag) -> Self {
        Self { quantity, flag, answers: RefCell::default() }
    }

    pub(super) fn holds(&self, index: &Index, thread: ThreadId) -> bool {
        self.answer(thread, index.emails.members(thread).map(|(_, member)| member.has(&self.flag)))
    }

    /// `members` says of each Email whether it has the keyword.
    fn answer(&self, thread: ThreadId, members: impl Iterator<Item = bool>) -> bool {
        if let Some(answer) = self.answers.borrow().get(&thread) {
            return *answer;
        }

        let mut visited = 0;
        let mut members = members.inspect(|_| visited += 1);
        let answer = match self.quantity {
            Quantity::All => members.all(|has| has),
            Quantity::Some => members.any(|has| has),
            Quantity::None => !members.any(|has| has),
        };
        drop(members);

        if visited > SHORT_THREAD_MAX {
            self.answers.borrow_mut().insert(thread, answer);
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_thread_is_read_once_for_all_its_emails() {
        let keyword = ThreadKeyword::new(Quantity::Some, Flag::System(model::SystemFlag::Flagged));
        let mut visited = 0;
        for _ in 0..1000 {
            let members = std::iter::repeat_n(false, 1000).inspect(|_| visited += 1);
            assert!(!keyword.answer(ThreadId([1; 16]), members));
        }

        assert_eq!(visited, 1000);
        assert!(keyword.answer(ThreadId([2; 16]), [false, true].into_iter()));
    }
}
