//! Applies a peer's policy to account records. Does no I/O.
//!
//! Invariants:
//! - A peer cannot reach an account that is not shared with it by giving it a shared name, or by taking its name.
//! - A record is merged whole or not at all.

use catalog::{AccountRecord, Entry, NamingCause, Placement, Table};
use config::SiteRole;
use model::user::UserName;
use model::user_pattern::AccountNames;

use crate::error::ReplicationError;
use crate::peer::policy::PeerPolicy;

/// The names of each generation of a record, with the alias under which this site serves it.
fn local_names(table: &Table, entry: &Entry) -> Vec<AccountNames> {
    let mut all = table.names_by_generation(&entry.record);
    if let Some(Placement { alias: Some(alias), generation, .. }) = &entry.placement {
        all.push(table.names_in(&entry.record, *generation, alias.as_str()));
    }
    all
}

/// Whether the record has anything that the table lacks.
pub(crate) fn is_news(table: &Table, record: &AccountRecord) -> bool {
    let known = table.entry(&record.key).record;
    let mut merged = record.clone();
    merged.merge(known.clone());
    merged != known
}

impl PeerPolicy {
    pub(super) fn sends_record(&self, table: &Table, entry: &Entry) -> bool {
        local_names(table, entry).iter().any(|names| self.sends(names))
    }

    /// An account that this site knows counts by the names that it has here.
    pub(crate) fn accepts_record(&self, table: &Table, record: &AccountRecord) -> bool {
        match table.get(record.id()) {
            Some(known) => local_names(table, &known).iter().any(|names| self.accepts(names)),
            None => table.names_by_generation(record).iter().any(|names| self.accepts(names)),
        }
    }

    /// Fails if the record has a new deletion or name that the peer may not send. It may take the name of the account
    /// with the key `early`.
    pub(super) fn check_changes(
        &self,
        table: &Table,
        record: &AccountRecord,
        early: Option<&UserName>,
    ) -> Result<(), ReplicationError> {
        let known = table.entry(&record.key).record;
        for deletion in record.deletions.difference(&known.deletions) {
            let is_permitted = match deletion.site {
                Some(site) => self.origin_refusal(site).is_none(),
                None => self.may(SiteRole::Originate),
            };
            if !is_permitted && deletion.at_us != known.generation() {
                return Err(ReplicationError::ChangeNotPermitted);
            }
        }

        let is_reserved = |name: &UserName| {
            let holder = table.named(name).record;
            holder.key != record.key
                && early != Some(&holder.key)
                && holder.exists()
                && !self.accepts_record(table, &holder)
        };
        for naming in record.namings.difference(&known.namings) {
            // A naming has no site, so it counts as the peer's own, unless it only comes with a deletion.
            let keeps_name = naming.cause == NamingCause::Inherited
                && naming.name == *known.name()
                && naming.at_us == known.named_at_us();
            if !keeps_name && !self.may(SiteRole::Originate) {
                return Err(ReplicationError::ChangeNotPermitted);
            }

            let frees_reserved = matches!(&naming.cause, NamingCause::Renamed { from, successor, .. }
                if is_reserved(from) || is_reserved(successor));
            if frees_reserved || is_reserved(&naming.name) {
                return Err(ReplicationError::NotAccepted);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use catalog::DeletionCause;
    use config::ReplicationSite;
    use model::SiteId;

    use super::*;

    const ADA: &str = "ada@example.org";
    const PRIVATE: &str = "ceo@example.org";

    fn name(text: &str) -> UserName {
        UserName::parse(text, None).unwrap()
    }

    fn created(key: &str) -> AccountRecord {
        let mut record = AccountRecord::new(name(key));
        record.create(1);
        record
    }

    fn table() -> Table {
        let mut table = Table::default();
        table.merge(created(ADA).into());
        table.merge(created(PRIVATE).into());
        table
    }

    fn renamed(from: &str, to: &str) -> AccountRecord {
        let successor = created(from).successor_key(&name(from)).unwrap();
        table().rename(&name(from), [&name(from), &name(to)], successor, 2)
    }

    fn policy(role: SiteRole) -> PeerPolicy {
        let site = ReplicationSite { users: vec!["ada@*".into()], may: vec![role], ..Default::default() };
        PeerPolicy::new(SiteId::new(1).unwrap(), &site)
    }

    #[test]
    fn a_record_is_shared_by_any_of_its_names() {
        let policy = policy(SiteRole::Originate);
        assert!(policy.sends_record(&table(), &renamed(ADA, "lovelace@example.org").into()));
        assert!(policy.sends_record(&table(), &created("ada~kept-1@example.org").into()));
        assert!(!policy.sends_record(&table(), &created(PRIVATE).into()));
    }

    #[test]
    fn an_excluded_account_stays_excluded_under_a_shared_name() {
        let site = ReplicationSite { users: vec!["*".into(), "!ceo@*".into()], ..Default::default() };
        let policy = PeerPolicy::new(SiteId::new(1).unwrap(), &site);
        let record = renamed(PRIVATE, "boss@example.org");
        let mut table = table();
        table.merge(record.clone().into());

        assert!(!policy.accepts_record(&table, &record));
        assert!(!policy.sends_record(&table, &record.into()));
    }

    #[test]
    fn a_rename_does_not_reach_an_account_that_is_not_shared() {
        let policy = policy(SiteRole::Originate);
        assert!(!policy.accepts_record(&table(), &renamed(PRIVATE, "ada@example.net")));
        assert!(policy.check_changes(&table(), &renamed(ADA, PRIVATE), None).is_err());
        assert!(policy.check_changes(&table(), &renamed(ADA, "lovelace@example.org"), None).is_ok());
    }

    #[test]
    fn a_deletion_needs_the_role_for_its_site_and_a_rename_needs_originate() {
        let deleted_at = |slot| {
            let mut record = created(ADA);
            record.delete(2, SiteId::new(slot), None, DeletionCause::Command);
            record
        };
        let records = [deleted_at(1), deleted_at(2), renamed(ADA, "ada@example.net")];
        let permitted =
            |role| records.each_ref().map(|one| policy(role).check_changes(&table(), one, None).is_ok());

        assert_eq!(permitted(SiteRole::Originate), [true, false, true]);
        assert_eq!(permitted(SiteRole::Relay), [false, true, false]);
    }
}
