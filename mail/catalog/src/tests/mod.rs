//! An operator's commands on one site's table, for the tests.

mod convergence;
mod files;
mod names;

use model::user::UserName;

use crate::{AccountRecord, DeletionCause, Entry, Placement, Table};

fn name(text: &str) -> UserName {
    UserName::parse(text, Some("example.org")).unwrap()
}

fn commit(site: &mut Table, record: AccountRecord) -> AccountRecord {
    site.merge(record.clone().into());
    record
}

fn create(site: &mut Table, user: &str, now_us: u64) -> AccountRecord {
    let mut record = site.named(&name(user)).record;
    record.create(now_us);
    commit(site, record)
}

fn delete(site: &mut Table, user: &str, now_us: u64) -> AccountRecord {
    let mut record = site.named(&name(user)).record;
    record.delete(now_us, None, None, DeletionCause::Command);
    commit(site, record)
}

fn rename(site: &mut Table, from: &str, to: &str, now_us: u64) -> AccountRecord {
    let old = site.named(&name(from)).record;
    let successor = old.successor_key(&name(from)).unwrap();
    let record = site.rename(&old.key, [&name(from), &name(to)], successor, now_us);
    commit(site, record)
}

fn stored(user: &str) -> Entry {
    let mut record = AccountRecord::new(name(user));
    record.create(1_800_000_000_000_000);
    let placement = Placement {
        generation: 0,
        version: 1,
        named_at_us: 0,
        alias: None,
        home: format!("example.org/{user}").into(),
        is_default_home: true,
        store: None,
        mail: None,
    };
    Entry { record, applied: 0, placement: Some(placement) }
}
