//! A cache of the applied state in sled, so that a restart does not have to replay the log.
//!
//! Invariants:
//! - The cache is never the only copy of any data. A damaged cache is moved aside and rebuilt.
//! - A small update is one atomic batch that contains `last` and all changes up to it. A large update first
//!   removes the head record, so that a crash leaves an invalid cache instead of a partial one.
//! - Every update ends with sled's flush and an explicit sync of its file, because sled's flush is not
//!   durable.
//! - An update sleeps most of the time, to leave the CPU to the service.
//! - Above [`WITNESSES_MAX`] there is no cache, because starting from the snapshot and the log is faster.
//! - Missing or damaged values are detected on open. Each value has a checksum, and the head stores their
//!   count and sum.
//!
//! sled opens its files itself, as an exception to the rule that file access goes through `nfs-compat`.
//!
//! Keys: `m` for the head; `b` and a page number for a page of buckets; `w`, bucket and subkey for a witness.
//! Each value starts with a CRC32 of the key and the rest of the value.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use model::Epoch;
use nfs_compat::{DiskFs, EntryKind, Fs};
use serde::{Deserialize, Serialize};

use super::coding::{self, invalid};
use super::machine::{Applied, StateReader};
use super::{LogId, StoredMembership};
use crate::clock::boottime;
use crate::command::{BUCKETS, Bucket, NodeId, SessionId};
use crate::marks::Mark;
use crate::state::{
    AnswerCache, BucketState, Config, DirtyState, GroupScope, Holder, Member, SHARD_BUCKETS, SHARDS, Session,
    Shard, State,
};
use crate::witnesses::Builder;

/// Buckets in one value, so that values stay small.
const PAGE_BUCKETS: usize = 64;
/// Maximum number of witnesses in one batch. A larger update uses several batches.
const BATCH_WITNESSES: usize = 1024;
/// Maximum number of witnesses for which a cache is kept.
const WITNESSES_MAX: usize = 1_000_000;
/// Interval between updates, and so the lag of the cache when the service is not busy.
const UPDATE_EVERY: Duration = Duration::from_secs(1);
/// After each batch, the thread sleeps for this multiple of the time that the batch took.
const SLEEP_FACTOR: u32 = 15;
const CACHE_BYTES: u64 = 8 << 20;
/// Maximum depth of the subdirectories that sled creates.
const DEPTH_MAX: u32 = 3;

/// The small, frequently changing parts of the state, stored as one value.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    store: u64,
    last: Option<LogId>,
    membership: StoredMembership,
    config: Option<Config>,
    sessions: BTreeMap<SessionId, Session>,
    clients: BTreeMap<u64, AnswerCache>,
    members: BTreeMap<NodeId, Member>,
    totals: Totals,
    /// The oldest format, `HeadWithoutDraining`, ends before this field.
    draining: BTreeSet<NodeId>,
    share: GroupScope,
    marks: BTreeMap<NodeId, Mark>,
    /// Absent in heads written before nodes had weights.
    weights: BTreeMap<NodeId, u16>,
}

/// The format of [`Head`] before node draining and bucket groups were added.
#[derive(Debug, Deserialize)]
struct HeadWithoutDraining {
    store: u64,
    last: Option<LogId>,
    membership: StoredMembership,
    config: Option<Config>,
    sessions: BTreeMap<SessionId, Session>,
    clients: BTreeMap<u64, AnswerCache>,
    members: BTreeMap<NodeId, Member>,
    totals: Totals,
}

impl Head {
    fn decode(bytes: &[u8]) -> io::Result<Self> {
        // Convert a head without weights by appending an empty map, which is encoded as a zero byte.
        let without_weights = || coding::decode(&[bytes, &[0]].concat());
        let decoded = coding::decode(bytes).or_else(|_| without_weights());
        decoded.or_else(|_| coding::decode(bytes).map(HeadWithoutDraining::into))
    }
}

impl From<HeadWithoutDraining> for Head {
    fn from(before: HeadWithoutDraining) -> Self {
        let HeadWithoutDraining { store, last, membership, config, sessions, clients, members, totals } =
            before;
        Self {
            store,
            last,
            membership,
            config,
            sessions,
            clients,
            members,
            totals,
            draining: BTreeSet::new(),
            share: GroupScope::WHOLE,
            marks: BTreeMap::new(),
            weights: BTreeMap::new(),
        }
    }
}

/// The count and the checksum total of all values except the head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Totals {
    count: u64,
    sum: u64,
}

impl Totals {
    fn add(&mut self, value: &[u8]) {
        self.count += 1;
        self.sum = self.sum.wrapping_add(checksum_of(value));
    }

    fn subtract(&mut self, value: &[u8]) {
        self.count = self.count.saturating_sub(1);
        self.sum = self.sum.wrapping_sub(checksum_of(value));
    }
}

fn checksum_of(value: &[u8]) -> u64 {
    value.first_chunk::<4>().map_or(0, |crc| u64::from(u32::from_le_bytes(*crc)))
}

fn checksum(key: &[u8], rest: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(rest);
    crc.finalize()
}

fn seal(key: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut value = checksum(key, rest).to_le_bytes().to_vec();
    value.extend_from_slice(rest);
    value
}

fn unseal<'a>(key: &[u8], value: &'a [u8]) -> io::Result<&'a [u8]> {
    let (crc, rest) = value.split_first_chunk::<4>().ok_or_else(|| invalid("short value".to_owned()))?;
    if u32::from_le_bytes(*crc) != checksum(key, rest) {
        return Err(invalid("checksum does not match".to_owned()));
    }
    Ok(rest)
}

const HEAD_KEY: &[u8] = b"m";

fn page_key(page: usize) -> Vec<u8> {
    let mut key = vec![b'b'];
    key.extend_from_slice(&(page as u16).to_be_bytes());
    key
}

fn witness_key(bucket: Bucket, subkey: &[u8; 16]) -> Vec<u8> {
    let mut key = vec![b'w'];
    key.extend_from_slice(&bucket.to_be_bytes());
    key.extend_from_slice(subkey);
    key
}

/// An open cache.
pub struct SledCache {
    db: sled::Db,
    directory: PathBuf,
    store: u64,
    totals: Totals,
    witnesses_max: usize,
    /// True if the cache was emptied because the state is too large.
    is_disabled: bool,
}

/// Sleeps between batches, unless the node is stopping.
struct CacheThrottle<'a>(&'a Receiver<()>);

impl CacheThrottle<'_> {
    fn pause(&self, after: Duration) {
        // No message is ever sent. The wait ends early only if the sender is dropped.
        let _ = self.0.recv_timeout(after * SLEEP_FACTOR);
    }
}

fn all_touched(state: &State) -> DirtyState {
    let witnesses = state.shards.iter().flat_map(|shard| shard.witnesses.keys()).collect();
    DirtyState { buckets: (0..=Bucket::MAX).collect(), witnesses, heads: true }
}

impl SledCache {
    /// Opens the cache of this store and loads its state. A cache that is damaged or belongs to another store
    /// is moved aside. Blocking.
    pub fn open(directory: &Path, store: u64) -> io::Result<(Self, Option<Applied>)> {
        match catch_sled_panic(|| Self::try_open(directory, store)) {
            Ok(opened) => Ok(opened),
            Err(error) => {
                tracing::warn!(%error, path = %directory.display(), "the coordination state cache is unusable; rebuilding it");
                set_aside(directory).map_err(io::Error::other)?;
                catch_sled_panic(|| Self::try_open(directory, store))
            }
        }
    }

    fn try_open(directory: &Path, store: u64) -> io::Result<(Self, Option<Applied>)> {
        let config = sled::Config::new().path(directory).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let db = config.open().map_err(io::Error::other)?;
        let (applied, totals) = match load(&db, store)? {
            Some((applied, totals)) => (Some(applied), totals),
            None => (None, Totals::default()),
        };
        let directory = directory.to_owned();
        let witnesses_max = WITNESSES_MAX;
        Ok((Self { db, directory, store, totals, witnesses_max, is_disabled: false }, applied))
    }

    fn put(&mut self, batch: &mut sled::Batch, key: Vec<u8>, rest: Option<Vec<u8>>) -> io::Result<()> {
        if let Some(old) = self.db.get(&key).map_err(io::Error::other)? {
            self.totals.subtract(&old);
        }
        match rest {
            Some(rest) => {
                let value = seal(&key, &rest);
                self.totals.add(&value);
                batch.insert(key, value);
            }
            None => batch.remove(key),
        }
        Ok(())
    }

    fn put_witness(
        &mut self,
        batch: &mut sled::Batch,
        state: &State,
        bucket: Bucket,
        subkey: &[u8; 16],
    ) -> io::Result<()> {
        let witness = state.witness(bucket, subkey).as_ref().map(coding::encode).transpose()?;
        self.put(batch, witness_key(bucket, subkey), witness)
    }

    /// Updates the cache to `applied`. Writes only the `touched` parts, or everything if `replaced` is set.
    fn write(
        &mut self,
        applied: &Applied,
        touched: &DirtyState,
        replaced: bool,
        pace: &CacheThrottle,
    ) -> io::Result<()> {
        if applied.state.witness_count() > self.witnesses_max {
            return self.disable();
        }

        let all = (replaced || self.is_disabled).then(|| all_touched(&applied.state));
        if all.is_some() || touched.witnesses.len() > BATCH_WITNESSES {
            self.invalidate()?;
        }
        if all.is_some() {
            self.db.clear().map_err(io::Error::other)?;
            self.totals = Totals::default();
            self.is_disabled = false;
        }

        let touched = all.as_ref().unwrap_or(touched);
        let mut batch = sled::Batch::default();
        let mut started = boottime();
        for (place, (bucket, subkey)) in (1..).zip(&touched.witnesses) {
            self.put_witness(&mut batch, &applied.state, *bucket, subkey)?;
            if place % BATCH_WITNESSES == 0 && place < touched.witnesses.len() {
                self.db.apply_batch(std::mem::take(&mut batch)).map_err(io::Error::other)?;
                pace.pause(boottime().saturating_sub(started));
                started = boottime();
            }
        }

        self.put_pages(&mut batch, &applied.state, &touched.buckets)?;
        let head = self.head(applied);
        batch.insert(HEAD_KEY, seal(HEAD_KEY, &coding::encode(&head)?));
        self.db.apply_batch(batch).map_err(io::Error::other)?;
        self.sync()?;
        pace.pause(boottime().saturating_sub(started));
        Ok(())
    }

    /// Removes the head, which makes the cache invalid until the update completes.
    fn invalidate(&mut self) -> io::Result<()> {
        self.db.remove(HEAD_KEY).map_err(io::Error::other)?;
        self.sync()
    }

    fn put_pages(
        &mut self,
        batch: &mut sled::Batch,
        state: &State,
        buckets: &BTreeSet<Bucket>,
    ) -> io::Result<()> {
        let pages: BTreeSet<usize> =
            buckets.iter().map(|bucket| usize::from(*bucket) / PAGE_BUCKETS).collect();
        for page in pages {
            let states: Vec<BucketState> = (page * PAGE_BUCKETS..(page + 1) * PAGE_BUCKETS)
                .filter_map(|bucket| Some(state.bucket(Bucket::try_from(bucket).ok()?)))
                .collect();
            self.put(batch, page_key(page), Some(coding::encode(&states)?))?;
        }
        Ok(())
    }

    fn head(&self, applied: &Applied) -> Head {
        Head {
            store: self.store,
            last: applied.last,
            membership: applied.membership.clone(),
            config: applied.state.config,
            sessions: applied.state.sessions.clone(),
            clients: applied.state.clients.clone(),
            members: applied.state.members.clone(),
            totals: self.totals,
            draining: applied.state.draining.clone(),
            share: applied.state.share,
            marks: applied.state.marks.clone(),
            weights: applied.state.weights.clone(),
        }
    }

    /// Empties the cache because the state has grown too large.
    fn disable(&mut self) -> io::Result<()> {
        if !self.is_disabled {
            tracing::info!(
                accounts_max = self.witnesses_max,
                "too many accounts for the coordination state cache; this node will start from \
                 the snapshot and the log, which is faster"
            );
            self.db.clear().map_err(io::Error::other)?;
            self.totals = Totals::default();
            self.is_disabled = true;
            self.sync()?;
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.db.flush().map_err(io::Error::other)?;
        let file = DiskFs::new().open_write(&self.directory.join("db")).map_err(io::Error::other)?;
        file.sync().map_err(io::Error::other)
    }

    /// Starts the thread that keeps the cache up to date. When the sender is dropped, the thread writes one
    /// last update and exits.
    pub fn spawn_updater(self, reader: StateReader) -> io::Result<(Sender<()>, JoinHandle<()>)> {
        let (stop, stopped) = channel();
        let thread = std::thread::Builder::new().name("raft-copy".to_owned());
        Ok((stop, thread.spawn(move || self.serve(&reader, &stopped))?))
    }

    fn serve(mut self, reader: &StateReader, stopped: &Receiver<()>) {
        loop {
            let waited = stopped.recv_timeout(UPDATE_EVERY);
            if let Some((applied, touched, replaced)) = reader.take_changes() {
                let round =
                    catch_sled_panic(|| self.write(&applied, &touched, replaced, &CacheThrottle(stopped)));
                if let Err(error) = round {
                    // An outdated cache is still valid. The next start replays the rest from the log.
                    tracing::warn!(%error, "cannot update the coordination state cache; the next start may be slower");
                    return;
                }
            }
            match waited {
                Ok(()) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }
}

/// Loads the whole state. Returns `None` if the database is new or its last update was interrupted.
fn load(db: &sled::Db, store: u64) -> io::Result<Option<(Applied, Totals)>> {
    let mut head: Option<Head> = None;
    let mut totals = Totals::default();
    let mut buckets = vec![BucketState { epoch: Epoch::new(0, 0), holder: Holder::Free }; BUCKETS];
    let mut witnesses: Vec<Builder> = (0..SHARDS).map(|_| Builder::default()).collect();

    for item in db.iter() {
        let (key, value) = item.map_err(io::Error::other)?;
        let rest = unseal(&key, &value)?;
        if *key == *HEAD_KEY {
            head = Some(Head::decode(rest)?);
            continue;
        }

        totals.add(&value);
        match (key.first(), key.get(1..3).and_then(|number| number.first_chunk::<2>())) {
            (Some(b'b'), Some(page)) => {
                let states: Vec<BucketState> = coding::decode(rest)?;
                let start = usize::from(u16::from_be_bytes(*page)) * PAGE_BUCKETS;
                let places = buckets.get_mut(start..start + PAGE_BUCKETS);
                let places = places.filter(|places| places.len() == states.len());
                places
                    .ok_or_else(|| invalid("bucket page has the wrong size".to_owned()))?
                    .copy_from_slice(&states);
            }
            (Some(b'w'), Some(bucket)) => {
                let subkey: [u8; 16] = key
                    .get(3..)
                    .and_then(|key| key.try_into().ok())
                    .ok_or_else(|| invalid("bad key".to_owned()))?;
                let bucket = u16::from_be_bytes(*bucket);

                // sled iterates in key order, so each shard receives its witnesses in order.
                let witness = coding::decode(rest)?;
                let in_order = witnesses[usize::from(bucket) / SHARD_BUCKETS].push(bucket, &subkey, witness);
                if !in_order {
                    return Err(invalid("keys out of order".to_owned()));
                }
            }
            (Some(_) | None, _) => return Err(invalid("unknown key".to_owned())),
        }
    }

    let Some(head) = head else {
        if totals != Totals::default() {
            tracing::info!("an update of the coordination state cache was interrupted; rebuilding the cache");
            db.clear().map_err(io::Error::other)?;
        }
        return Ok(None);
    };
    if head.totals != totals {
        return Err(invalid("values are missing".to_owned()));
    }
    if head.store != store {
        return Err(invalid("the cache belongs to another store".to_owned()));
    }

    let state = assemble(&head, &buckets, witnesses);
    if !state.is_consistent() {
        return Err(invalid("the cached state is inconsistent".to_owned()));
    }
    Ok(Some((Applied { last: head.last, membership: head.membership, state }, totals)))
}

fn assemble(head: &Head, buckets: &[BucketState], witnesses: Vec<Builder>) -> State {
    let mut state = State {
        config: head.config,
        sessions: head.sessions.clone(),
        clients: head.clients.clone(),
        members: head.members.clone(),
        draining: head.draining.clone(),
        share: head.share,
        marks: head.marks.clone(),
        weights: head.weights.clone(),
        ..State::default()
    };
    let parts = buckets.chunks_exact(SHARD_BUCKETS).zip(witnesses);
    for (shard, (buckets, witnesses)) in state.shards.iter_mut().zip(parts) {
        *shard = Arc::new(Shard { buckets: buckets.to_vec(), witnesses: witnesses.finish() });
    }
    state
}

/// Fuzzing entry point: decodes `data` as each type of value, bypassing the checksum.
pub(crate) fn fuzz_values(data: &[u8]) {
    drop((unseal(HEAD_KEY, data), Head::decode(data)));
    drop((coding::decode::<Vec<BucketState>>(data), coding::decode::<crate::Witness>(data)));
}

/// Converts panics to errors, because sled often panics on damaged files.
fn catch_sled_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(invalid("sled panicked".to_owned())))
}

/// Renames the cache directory with the suffix `.damaged`, replacing any earlier such directory.
fn set_aside(directory: &Path) -> nfs_compat::Result<()> {
    let fs = DiskFs::new();
    let mut aside = directory.as_os_str().to_owned();
    aside.push(".damaged");
    let aside = PathBuf::from(aside);
    if fs.exists(&aside)? {
        remove_tree(&fs, &aside, DEPTH_MAX)?;
    }
    fs.rename(directory, &aside)
}

pub(crate) fn remove_tree(fs: &dyn Fs, directory: &Path, depth: u32) -> nfs_compat::Result<()> {
    for entry in fs.read_dir(directory)? {
        let path = directory.join(&entry.name);
        match entry.kind {
            EntryKind::Directory if depth > 0 => remove_tree(fs, &path, depth - 1)?,
            EntryKind::Directory | EntryKind::File | EntryKind::Other => fs.unlink_auxiliary(&path)?,
        }
    }
    fs.remove_dir(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, GrantScope, Record, Request, RequestId, Value};

    const STORE: u64 = 7;

    /// A state with `accounts` accounts, each witnessed `times` times.
    fn with_accounts(accounts: u32, times: u64) -> Applied {
        let mut state = State::default();
        let record = |account: u32, counter| Record {
            bucket: (account % 4096) as Bucket,
            epoch: Epoch::new(1, 1),
            subkey: u128::from(account).to_be_bytes(),
            value: Value::new(b"value").expect("short"),
            counter,
        };
        let mut commands = vec![
            Command::Found { site: 1, incarnation: 1 },
            Command::SessionOpen { node: NodeId(1), replaces_older: true },
            Command::Grant { session: SessionId(2), wanted: GrantScope::AllFree },
        ];
        for counter in 1..=times {
            let records: Vec<Record> = (0..accounts).map(|account| record(account, counter)).collect();
            commands
                .extend(records.chunks(500).map(|records| Command::Witness { records: records.to_vec() }));
        }
        let mut touched = DirtyState::default();
        for (index, command) in (1..).zip(commands) {
            state.apply(index, &Request { id: RequestId { client: 1, seq: index }, command }, &mut touched);
        }
        assert_eq!(state.witness_count(), accounts as usize);
        Applied { state, ..Applied::default() }
    }

    fn open(directory: &Path) -> (SledCache, Option<Applied>) {
        SledCache::open(directory, STORE).expect("opens")
    }

    #[test]
    fn an_interrupted_multi_batch_update_invalidates_the_cache() {
        let temporary = tempfile::tempdir().expect("a directory");
        let (mut copy, _) = open(temporary.path());
        let (before, after) = (with_accounts(3000, 1), with_accounts(3000, 2));
        let (_going_on, stopped) = channel();
        let pace = CacheThrottle(&stopped);
        copy.write(&before, &DirtyState::default(), true, &pace).expect("writes");
        drop(copy);
        let (mut copy, found) = open(temporary.path());
        assert_eq!(found.expect("a state").state, before.state);

        // Write only the first batch of the update.
        let touched = all_touched(&after.state);
        copy.invalidate().expect("begins");
        let mut batch = sled::Batch::default();
        for (bucket, subkey) in touched.witnesses.iter().take(BATCH_WITNESSES) {
            copy.put_witness(&mut batch, &after.state, *bucket, subkey).expect("puts");
        }
        copy.db.apply_batch(batch).expect("applies");
        copy.sync().expect("syncs");
        drop(copy);
        let (mut copy, found) = open(temporary.path());
        assert!(found.is_none(), "values of two states are not a state");
        copy.write(&after, &DirtyState::default(), true, &pace).expect("writes");
        drop(copy);
        assert_eq!(open(temporary.path()).1.expect("a state").state, after.state);
    }

    #[test]
    fn the_cache_is_disabled_while_the_state_is_too_large() {
        let temporary = tempfile::tempdir().expect("a directory");
        let (mut copy, _) = open(temporary.path());
        copy.witnesses_max = 100;
        let (small, large) = (with_accounts(100, 1), with_accounts(101, 1));
        let (_going_on, stopped) = channel();
        let (pace, changed) = (CacheThrottle(&stopped), all_touched(&large.state));
        copy.write(&small, &DirtyState::default(), true, &pace).expect("writes");
        for _ in 0..2 {
            copy.write(&large, &changed, false, &pace).expect("gives up");
        }
        drop(copy);
        let (mut copy, found) = open(temporary.path());
        assert!(found.is_none());
        copy.witnesses_max = 100;
        copy.write(&large, &DirtyState::default(), true, &pace).expect("gives up");
        copy.write(&small, &DirtyState::default(), false, &pace)
            .expect("writes all of it, whatever was touched");
        drop(copy);
        assert_eq!(open(temporary.path()).1.expect("a state").state, small.state);
    }

    #[test]
    fn the_head_of_an_earlier_version_is_read() {
        let totals = Totals { count: 1, sum: u64::MAX };
        let members = BTreeMap::from([(NodeId(1), Member { store: 5, instance: 0, removed: false })]);
        let head = Head {
            store: 7,
            last: None,
            membership: StoredMembership::default(),
            config: Some(Config { site: 1, incarnation: 1 }),
            sessions: BTreeMap::new(),
            clients: BTreeMap::new(),
            members,
            totals,
            draining: BTreeSet::from([NodeId(3)]),
            share: GroupScope { groups: 4, group: 2, mirrored: 9 },
            marks: BTreeMap::from([(NodeId(1), Mark { number: 4, nonce: 5 })]),
            weights: BTreeMap::from([(NodeId(1), 300)]),
        };
        let whole = coding::encode(&head).expect("encodes");
        assert_eq!(Head::decode(&whole).expect("reads").weights, head.weights);
        let Head { store, last, membership, config, sessions, clients, members, .. } = &head;
        let old = (store, last, membership, config, sessions, clients, members, totals);
        let without_weights =
            coding::encode(&(old, &head.draining, head.share, &head.marks)).expect("encodes");
        let read = Head::decode(&without_weights).expect("reads");
        assert_eq!((&read.draining, &read.marks), (&head.draining, &head.marks));
        assert!(read.weights.is_empty());
        let read = Head::decode(&coding::encode(&old).expect("encodes")).expect("reads");
        assert_eq!((read.store, read.totals, read.members.len()), (7, totals, 1));
        assert!(read.draining.is_empty());
    }
}
