//! All entries of a site in memory, and the rules that involve several accounts. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use model::AccountId;
use model::user::{UserName, account_id};

use crate::name_history::FreedNames;
use crate::row::{Row, home_hash};
use crate::sorted_index::SortedIndex;
use crate::{AccountRecord, AccountRef, Entry, NamingCause, coding};

/// Sites compare their records in this many parts. An account's shard is the first byte of its id.
pub const SHARDS: usize = 256;

pub struct Table {
    rows: Vec<Row>,
    /// The sum of the rows' own memory, which each scrape asks for.
    row_bytes: usize,
    by_id: SortedIndex,
    /// Only accounts that exist.
    by_user: SortedIndex,
    /// Only accounts that are stored here.
    by_home: SortedIndex,
    /// For each name that a rename has given or freed, the times and keys of the claims to it.
    claims: BTreeMap<UserName, BTreeSet<(u64, UserName)>>,
    names_version: u64,
    /// The accounts that have had a user with an accented name, by [`UserName::unaccented`].
    accented: BTreeSet<(UserName, u32)>,
    /// The accounts that exist only to keep mail.
    kept: BTreeSet<u32>,
    /// The accounts for which [`AccountRecord::interim_mail`] has a result.
    interim: BTreeSet<u32>,
    pub(crate) freed: FreedNames,
    pending: BTreeSet<AccountId>,
    digests: [u64; SHARDS],
}

/// What to do with an account whose name leads to another.
#[derive(Debug, PartialEq, Eq)]
pub enum NameConflict {
    /// The account was opened for a renamed user before its site knew of the rename.
    Merge { from: AccountRef, into: AccountRef },
    /// The account may be another person's. This record gives it a name that no user has.
    Displace(AccountRecord),
}

impl Default for Table {
    fn default() -> Self {
        Self {
            rows: Vec::new(),
            row_bytes: 0,
            by_id: SortedIndex::new(Row::id),
            by_user: SortedIndex::new(Row::user),
            by_home: SortedIndex::new(Row::home),
            claims: BTreeMap::new(),
            names_version: 0,
            accented: BTreeSet::new(),
            kept: BTreeSet::new(),
            interim: BTreeSet::new(),
            freed: FreedNames::default(),
            pending: BTreeSet::new(),
            digests: [0; SHARDS],
        }
    }
}

impl Table {
    fn row_of(&self, id: AccountId) -> Option<u32> {
        self.by_id.matching(&self.rows, id.as_bytes()).next()
    }

    fn unpack(&self, row: u32) -> Entry {
        self.rows[row as usize].unpack()
    }

    pub fn get(&self, id: AccountId) -> Option<Entry> {
        self.row_of(id).map(|row| self.unpack(row))
    }

    /// Like [`Entry::stored`], without unpacking the entry.
    pub fn is_stored(&self, id: AccountId) -> bool {
        self.row_of(id).is_some_and(|row| self.rows[row as usize].home() != [0; 4])
    }

    /// The entry of this key, or an empty one.
    pub fn entry(&self, key: &UserName) -> Entry {
        self.get(account_id(key)).unwrap_or_else(|| AccountRecord::new(key.clone()).into())
    }

    /// All entries, including those of deleted accounts, in no particular order.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        self.rows.iter().map(Row::unpack)
    }

    /// The key that a rename gave to this name.
    pub fn renamed(&self, name: &UserName) -> Option<&UserName> {
        self.claims.get(name)?.last().map(|(_, key)| key)
    }

    /// The names for which [`Self::renamed`] has a result.
    pub fn renamed_names(&self) -> impl Iterator<Item = &UserName> {
        self.claims.keys()
    }

    /// Changes whenever a result of [`Self::renamed`] changes.
    pub fn names_version(&self) -> u64 {
        self.names_version
    }

    /// The entry that a name leads to if no user database says otherwise. It can be empty.
    pub fn named(&self, name: &UserName) -> Entry {
        let own = self.entry(self.renamed(name).unwrap_or(name));
        if own.record.exists() || self.renamed(name).is_some() {
            return own;
        }
        let listed = self.by_user.matching(&self.rows, name.as_str().as_bytes()).next();
        listed.map_or(own, |row| self.unpack(row))
    }

    /// The names of an account's user. With `userdb_account`, the record's name may be another user's by now.
    pub fn users_of(&self, entry: &Entry) -> Vec<UserName> {
        let name = entry.record.name();
        let mut users = vec![entry.user().clone()];
        if name != entry.user()
            && self.by_user.matching(&self.rows, name.as_str().as_bytes()).next().is_none()
        {
            users.push(name.clone());
        }
        users
    }

    /// The accounts that exist and whose users sort after `user`, in that order.
    pub fn accounts_after(&self, user: &str) -> impl Iterator<Item = Entry> {
        let next = [user.as_bytes(), &[0]].concat();
        self.by_user.starting_at(&self.rows, &next).map(|row| self.unpack(row))
    }

    /// The users of existing accounts whose names may differ from `plain` only in accents.
    pub fn accented_users(&self, plain: &UserName) -> Vec<UserName> {
        let rows = self.accented.range((plain.clone(), 0)..=(plain.clone(), u32::MAX));
        let entries = rows.map(|(_, row)| self.unpack(*row)).filter(|entry| entry.record.exists());
        entries.map(|entry| entry.user().clone()).collect()
    }

    /// The accounts named `LOCAL~kept-…`, which have mail that no user can reach.
    pub fn kept(&self) -> impl Iterator<Item = Entry> {
        self.kept.iter().map(|row| self.unpack(*row))
    }

    /// The accounts that a former name has got before the user database knew of the rename.
    pub fn interim(&self) -> impl Iterator<Item = Entry> {
        self.interim.iter().map(|row| self.unpack(*row))
    }

    /// The accounts that were last seen in this home, which has the form of [`crate::Placement::home`].
    pub fn in_home(&self, home: &Path) -> Vec<Entry> {
        let hash = home_hash(home);
        let entries = self.by_home.matching(&self.rows, &hash).map(|row| self.unpack(row));
        entries.filter(|entry| entry.stored().is_some_and(|placement| placement.home == home)).collect()
    }

    /// The accounts with a deletion or rename that this site has yet to carry out.
    pub fn pending(&self) -> &BTreeSet<AccountId> {
        &self.pending
    }

    /// A digest of each shard's records.
    pub fn digests(&self) -> &[u64; SHARDS] {
        &self.digests
    }

    pub fn shard(&self, shard: u8) -> impl Iterator<Item = Entry> {
        let rows = self.by_id.starting_at(&self.rows, &[shard]);
        rows.take_while(move |row| self.rows[*row as usize].id()[0] == shard).map(|row| self.unpack(row))
    }

    /// The memory of the rows and their indexes. The claims of renamed accounts come on top.
    pub fn heap_bytes(&self) -> usize {
        let rows = self.rows.capacity() * size_of::<Row>() + self.row_bytes;
        rows + self.by_id.heap_bytes() + self.by_user.heap_bytes() + self.by_home.heap_bytes()
    }

    /// The record that renames the account `key` from `from` to `to`. It outranks all that this table has,
    /// whatever the clock says.
    pub fn rename(
        &self,
        key: &UserName,
        [from, to]: [&UserName; 2],
        successor: UserName,
        now_us: u64,
    ) -> AccountRecord {
        let mut record = self.entry(key).record;
        let replaced = self.entry(self.renamed(to).unwrap_or(to)).record;
        let known_us =
            record.named_at_us().max(replaced.named_at_us()).max(self.named(from).record.named_at_us());

        let cause = NamingCause::Renamed { from: from.clone(), successor, replaces: replaced.current() };
        record.claim(to.clone(), now_us.max(known_us.saturating_add(1)), cause);
        record
    }

    /// Finds the accounts that exist, but whose names lead to other accounts.
    pub fn name_conflicts(&self) -> Vec<NameConflict> {
        let mut conflicts = Vec::new();
        for name in self.claims.keys() {
            let winner = self.named(name).record;
            for row in self.by_user.matching(&self.rows, name.as_str().as_bytes()) {
                let loser = self.unpack(row).record;
                if loser.key != winner.key && loser.name() == name {
                    conflicts.extend(resolve(loser, &winner));
                }
            }
        }
        conflicts
    }

    /// The result of merging `entry`, or `None` if that would change nothing.
    pub(crate) fn merged(&self, mut entry: Entry) -> Option<Entry> {
        let before = self.entry(&entry.record.key);
        entry.merge(before.clone());
        (entry != before).then_some(entry)
    }

    /// Returns whether anything has changed.
    pub fn merge(&mut self, entry: Entry) -> bool {
        let Some(entry) = self.merged(entry) else { return false };
        let Some(packed) = Row::pack(&entry) else { return false };

        self.row_bytes += packed.heap_bytes();

        let mut claimed = None;
        let row = if let Some(row) = self.row_of(entry.record.id()) {
            let before = self.unpack(row).record;
            claimed = claim_of(&before);
            self.toggle_digest(&before);
            self.by_user.remove(&self.rows, row);
            self.by_home.remove(&self.rows, row);
            self.row_bytes -= std::mem::replace(&mut self.rows[row as usize], packed).heap_bytes();
            row
        } else {
            let row = self.rows.len() as u32;
            self.rows.push(packed);
            self.by_id.insert(&self.rows, row);
            row
        };

        self.index(row, &entry);
        self.freed.add(&entry.record);
        self.replace_claim(claimed, &entry.record);
        for successor in entry.record.successors() {
            self.merge(successor.into());
        }
        true
    }

    fn index(&mut self, row: u32, entry: &Entry) {
        self.toggle_digest(&entry.record);
        if entry.record.exists() {
            self.by_user.insert(&self.rows, row);
        }
        if entry.stored().is_some() {
            self.by_home.insert(&self.rows, row);
        }

        if !entry.user().as_str().is_ascii() {
            self.accented.extend(entry.user().unaccented().map(|plain| (plain, row)));
        }
        if entry.record.exists() && entry.record.name().local().contains(model::user::KEPT_MARK) {
            self.kept.insert(row);
        } else {
            self.kept.remove(&row);
        }
        if entry.record.interim_mail().is_some() {
            self.interim.insert(row);
        } else {
            self.interim.remove(&row);
        }

        if entry.is_deletion_pending() || entry.is_rename_pending() {
            self.pending.insert(entry.record.id());
        } else {
            self.pending.remove(&entry.record.id());
        }
    }

    fn replace_claim(&mut self, before: Option<Claim>, record: &AccountRecord) {
        let after = claim_of(record);
        if before == after {
            return;
        }

        self.names_version += 1;
        if let Some(Claim { name, at_us }) = before
            && let Some(claims) = self.claims.get_mut(&name)
        {
            claims.remove(&(at_us, record.key.clone()));
            if claims.is_empty() {
                self.claims.remove(&name);
            }
        }
        if let Some(Claim { name, at_us }) = after {
            self.claims.entry(name).or_default().insert((at_us, record.key.clone()));
        }
    }

    /// Adds a record to its shard's digest, or removes it again.
    fn toggle_digest(&mut self, record: &AccountRecord) {
        // A record has no paths, so it can be encoded. The encoding starts with its checksum.
        let encoded = coding::encode(record).unwrap_or_default();
        let checksum = encoded.first_chunk().copied().unwrap_or_default();
        self.digests[usize::from(record.id().as_bytes()[0])] ^= u64::from_le_bytes(checksum);
    }
}

#[derive(PartialEq, Eq)]
struct Claim {
    name: UserName,
    at_us: u64,
}

fn claim_of(record: &AccountRecord) -> Option<Claim> {
    let at_us = record.named_at_us();
    (at_us > 0).then(|| Claim { name: record.name().clone(), at_us })
}

fn resolve(mut loser: AccountRecord, winner: &AccountRecord) -> Option<NameConflict> {
    winner.namings.last()?;
    if winner.absorbs(&loser) {
        return Some(NameConflict::Merge { from: loser.current(), into: winner.current() });
    }

    // The successor's record has arrived before that of the rename.
    if loser.successor_key(loser.name()).is_ok_and(|successor| successor == winner.key) {
        return None;
    }

    loser.displace().ok()?;
    Some(NameConflict::Displace(loser))
}
