//! Finds the messages of a view that other source mailboxes also hold.
//!
//! A view, such as Gmail's All Mail, repeats the messages of other mailboxes and can also hold messages of
//! its own.
//!
//! Invariants:
//! - A message that is indistinguishable from one that only the view holds is not a duplicate. Copying it
//!   twice is safer than missing it.

use std::collections::{HashMap, HashSet};

use crate::listing::DateAndSize;

/// The attributes of a message that are the same in every mailbox that shows it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MessageIdentity {
    pub facts: DateAndSize,
    /// The server's ID for the message, or its Message-ID field.
    pub id: Option<Vec<u8>>,
}

/// The messages of one mailbox, by UID.
pub type Identities = HashMap<u32, MessageIdentity>;

/// For each identity, the largest number of messages that share it within one mailbox.
#[derive(Debug, Default)]
pub struct IdentityCounts(HashMap<MessageIdentity, usize>);

impl IdentityCounts {
    pub fn add(&mut self, mailbox: &Identities) {
        for (identity, count) in counts(mailbox) {
            let limit = self.0.entry(identity.clone()).or_default();
            *limit = count.max(*limit);
        }
    }

    /// The UIDs of the view's messages that an added mailbox holds too.
    pub fn duplicates(&self, view: &Identities) -> HashSet<u32> {
        let in_view = counts(view);
        let is_duplicate = |identity: &MessageIdentity| {
            // Different messages can share a date and a size.
            self.0
                .get(identity)
                .is_some_and(|limit| identity.id.is_some() || Some(limit) >= in_view.get(identity))
        };
        view.iter().filter(|(_, identity)| is_duplicate(identity)).map(|(uid, _)| *uid).collect()
    }
}

fn counts(mailbox: &Identities) -> HashMap<&MessageIdentity, usize> {
    let mut counts = HashMap::new();
    for identity in mailbox.values() {
        *counts.entry(identity).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One message for each letter, all of the same date and size. `?` has no ID.
    fn mailbox(ids: &str) -> Identities {
        let facts = DateAndSize { internal_date: 60, size: 100 };
        (1..)
            .zip(ids.bytes().map(|id| MessageIdentity { facts, id: (id != b'?').then(|| vec![id]) }))
            .collect()
    }

    #[test]
    fn a_message_is_a_duplicate_only_if_another_mailbox_surely_holds_it() {
        for (others, view, expected) in [
            (&["a", "ab"][..], "abc", &[1, 2][..]),
            (&["a", "a"], "aa", &[1, 2]),
            (&["??"], "??", &[1, 2]),
            (&["?", "?"], "??", &[]),
            (&[], "a?", &[]),
        ] {
            let mut elsewhere = IdentityCounts::default();
            others.iter().for_each(|other| elsewhere.add(&mailbox(other)));
            let expected: HashSet<u32> = expected.iter().copied().collect();
            assert_eq!(elsewhere.duplicates(&mailbox(view)), expected, "{view} beside {others:?}");
        }
    }
}
