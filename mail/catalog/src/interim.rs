//! Marks the account that a former name gets between a rename and the change of the user database.
//!
//! Suppose that ada@ is renamed to lovelace@, and a site's user database still has only ada@. A message for ada@ goes to
//! a new account, but is meant for the renamed user. It is *interim mail*. Only the node that accepts it can know that,
//! so it marks the account, and every site acts on the mark once its own database has changed.
//!
//! The format has no field for the mark, so it is a time of creation that no account has. The earliest time wins a
//! merge, which makes [`InterimMail::Mixed`] prevail.

use model::user::UserName;

use crate::{AccountRecord, Creation, NamingCause, Table};

const MIXED_US: u64 = 1;
const OF_RENAMED_USER_US: u64 = 2;

/// Whose mail an interim account has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterimMail {
    OfRenamedUser,
    /// Some of it may be for the name's next user.
    Mixed,
}

impl AccountRecord {
    /// Whether a rename has left this account under the name that it freed.
    pub fn is_successor(&self) -> bool {
        let keeps_name =
            |cause: &NamingCause| matches!(cause, NamingCause::Successor | NamingCause::Inherited);
        self.namings.first().is_some_and(|first| first.cause == NamingCause::Successor)
            && self.namings.iter().all(|naming| keeps_name(&naming.cause))
    }

    pub fn interim_mail(&self) -> Option<InterimMail> {
        match self.created.filter(|_| self.exists() && self.is_successor())?.at_us {
            OF_RENAMED_USER_US => Some(InterimMail::OfRenamedUser),
            MIXED_US => Some(InterimMail::Mixed),
            _ => None,
        }
    }

    /// Marks the current generation, which must exist.
    pub fn mark_interim(&mut self, mail: InterimMail) {
        let at_us = match mail {
            InterimMail::OfRenamedUser => OF_RENAMED_USER_US,
            InterimMail::Mixed => MIXED_US,
        };
        self.created = Some(Creation { generation: self.generation(), at_us });
    }

    /// The keys of the accounts that the current generation's renames have left under its former names.
    pub fn successor_keys(&self) -> impl Iterator<Item = &UserName> {
        let current = self.namings.iter().filter(|naming| naming.generation == self.generation());
        current.filter_map(|naming| match &naming.cause {
            NamingCause::Renamed { successor, .. } => Some(successor),
            NamingCause::Imported
            | NamingCause::Inherited
            | NamingCause::Successor
            | NamingCause::Displaced { .. } => None,
        })
    }
}

impl Table {
    /// The account whose rename has freed the name of `successor`, unless that account was deleted or the name has passed
    /// to a third one.
    pub fn predecessor(&self, successor: &AccountRecord) -> Option<AccountRecord> {
        let name = successor.name();
        if !successor.is_successor() || self.renamed(name) != Some(&successor.key) {
            return None;
        }

        let mut records = self.former_keys(name).map(|key| self.entry(key).record);
        records.find(|record| record.successor_keys().any(|key| *key == successor.key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DeletionCause;

    fn name(text: &str) -> UserName {
        UserName::parse(text, None).unwrap()
    }

    /// Renames ada to lovelace, and creates the account of the freed name.
    fn renamed() -> (Table, AccountRecord) {
        let mut table = Table::default();
        let [ada, lovelace] = ["ada", "lovelace"].map(name);
        let successor = AccountRecord::new(ada.clone()).successor_key(&ada).unwrap();
        table.merge(table.rename(&ada, [&ada, &lovelace], successor, 10).into());

        let mut record = table.named(&ada).record;
        record.create(20);
        table.merge(record.clone().into());
        (table, record)
    }

    #[test]
    fn a_doubt_at_one_site_outweighs_the_mark_of_another_in_any_order() {
        for order in [
            [InterimMail::OfRenamedUser, InterimMail::Mixed],
            [InterimMail::Mixed, InterimMail::OfRenamedUser],
        ] {
            let (mut table, unmarked) = renamed();
            assert_eq!(table.interim().count(), 0);
            for mail in order {
                let mut marked = unmarked.clone();
                marked.mark_interim(mail);
                table.merge(marked.into());
            }

            let marks: Vec<_> = table.interim().map(|entry| entry.record.interim_mail()).collect();
            assert_eq!(marks, [Some(InterimMail::Mixed)]);
        }
    }

    #[test]
    fn a_mark_ends_with_its_generation_and_a_predecessor_with_its_deletion() {
        let (mut table, mut successor) = renamed();
        successor.mark_interim(InterimMail::OfRenamedUser);
        successor.delete(30, None, None, DeletionCause::Command);
        successor.create(40);
        table.merge(successor.clone().into());
        assert_eq!(table.interim().count(), 0);

        let mut predecessor = table.predecessor(&successor).unwrap();
        assert_eq!(*predecessor.name(), name("lovelace"));
        predecessor.delete(50, None, None, DeletionCause::Command);
        table.merge(predecessor.into());
        assert_eq!(table.predecessor(&successor), None);
    }
}
