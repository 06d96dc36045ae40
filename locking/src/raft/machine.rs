//! The OpenRaft state machine adapter. It keeps the applied state in memory and feeds snapshots and the sled
//! cache.
//!
//! Invariants:
//! - The state, the membership and the last applied log id change together, under one lock.
//! - All data here can be rebuilt from the log and the snapshot.

use std::io;
use std::sync::{Arc, OnceLock};

use futures::{Stream, TryStreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::snapshot::{SnapshotFile, Snapshots};
use super::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::command::{Answer, Bucket, Command, GrantScope};
use crate::state::{DirtyState, State};

/// The state after the last applied entry. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
    pub state: State,
}

#[derive(Default)]
struct TrackedState {
    applied: Applied,
    /// Changes not yet written to the sled cache.
    touched: DirtyState,
    /// True if a snapshot replaced the state, so the sled cache must be rewritten.
    replaced: bool,
}

/// The buckets whose owner an entry may have changed.
#[derive(Clone, Copy, Debug)]
pub enum AffectedBuckets<'a> {
    These(&'a [Bucket]),
    /// Any bucket may be affected, for example because the sessions changed.
    Any,
}

/// Called for every ownership change in log order, before the next entry is applied.
pub type OwnershipObserver = dyn Fn(&State, AffectedBuckets<'_>) + Send + Sync;

/// Read access to the applied state.
#[derive(Clone)]
pub struct StateReader {
    current: Arc<Mutex<TrackedState>>,
    follower: Arc<OnceLock<Box<OwnershipObserver>>>,
    /// Index of the last applied entry.
    applied: watch::Sender<Option<u64>>,
    /// Index of the last entry that may have changed ownership, sessions or membership.
    map: watch::Sender<u64>,
}

impl Default for StateReader {
    fn default() -> Self {
        let applied = watch::Sender::new(None);
        let map = watch::Sender::new(0);
        Self { current: Arc::default(), follower: Arc::default(), applied, map }
    }
}

impl StateReader {
    fn lock(&self) -> MutexGuard<'_, TrackedState> {
        self.current.lock()
    }

    /// Runs a closure on the state. Keep it short, because no entry is applied while it runs.
    pub fn read<T>(&self, inspect: impl FnOnce(&State) -> T) -> T {
        inspect(&self.lock().applied.state)
    }

    /// Like `read`, but the closure also sees the log position and the membership.
    pub(crate) fn read_applied<T>(&self, inspect: impl FnOnce(&Applied) -> T) -> T {
        inspect(&self.lock().applied)
    }

    /// Registers the only observer of ownership changes. It runs under the state lock, so it must be quick
    /// and must not call back into this reader.
    pub(crate) fn set_observer(&self, follower: Box<OwnershipObserver>) {
        let current = self.lock();
        if self.follower.set(follower).is_err() {
            tracing::error!("the state machine already has an ownership observer; ignoring the new one");
        }
        self.notify_observer(&current.applied.state, AffectedBuckets::Any);
    }

    fn notify_observer(&self, state: &State, moved: AffectedBuckets<'_>) {
        if let Some(follower) = self.follower.get() {
            follower(state, moved);
        }
    }

    /// Watches the index of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }

    /// Watches the log index of the last change to owners, sessions or members. Indexes are comparable across
    /// nodes.
    pub fn map(&self) -> watch::Receiver<u64> {
        self.map.subscribe()
    }

    fn publish_index(&self, last: Option<LogId>, map_changed: bool) {
        self.applied.send_replace(last.map(|last| last.index));
        if map_changed {
            self.map.send_replace(last.map_or(0, |last| last.index));
        }
    }

    /// The membership that was applied last.
    pub fn membership(&self) -> StoredMembership {
        self.lock().applied.membership.clone()
    }

    /// A consistent copy of the applied state, for work that is too long to do under the lock.
    pub fn freeze(&self) -> Applied {
        self.lock().applied.clone()
    }

    /// Returns the current state and the changes since the last call, if any. The flag is true if the whole
    /// state was replaced.
    pub fn take_changes(&self) -> Option<(Applied, DirtyState, bool)> {
        let mut current = self.lock();
        let touched = std::mem::take(&mut current.touched);
        let replaced = std::mem::take(&mut current.replaced);
        (replaced || touched != DirtyState::default()).then(|| (current.applied.clone(), touched, replaced))
    }
}

/// The state machine that OpenRaft owns.
pub struct Machine {
    reader: StateReader,
    snapshots: Arc<Snapshots>,
}

impl Machine {
    /// Starts from the cached state, or from an empty state if there is none.
    pub fn new(copied: Option<Applied>, snapshots: Snapshots) -> Self {
        let reader = StateReader::default();
        if let Some(applied) = copied {
            let last = applied.last;
            reader.lock().applied = applied;
            reader.publish_index(last, true);
        }
        Self { reader, snapshots: Arc::new(snapshots) }
    }

    pub fn reader(&self) -> StateReader {
        self.reader.clone()
    }

    pub fn snapshots(&self) -> Arc<Snapshots> {
        Arc::clone(&self.snapshots)
    }

    fn apply_one(&self, entry: &Entry) -> Answer {
        let mut current = self.reader.lock();
        let TrackedState { applied, touched, .. } = &mut *current;
        applied.last = Some(entry.log_id());

        match &entry.payload {
            EntryPayload::Blank => {
                touched.heads = true;
                Answer::Nothing
            }
            EntryPayload::Normal(proposal) => {
                let answer = applied.state.apply(entry.index(), &proposal.0, touched);
                if let Some(moved) = affected_buckets(&proposal.0.command) {
                    self.reader.notify_observer(&applied.state, moved);
                }
                answer
            }
            EntryPayload::Membership(membership) => {
                applied.membership = StoredMembership::new(Some(entry.log_id()), membership.clone());
                touched.heads = true;
                Answer::Nothing
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let current = self.reader.lock();
        Ok((current.applied.last, current.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let answer = self.apply_one(&entry);
            self.reader.publish_index(Some(entry.log_id()), changes_map(&entry));
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { applied: self.reader.freeze(), snapshots: Arc::clone(&self.snapshots) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let snapshots = Arc::clone(&self.snapshots);
        let meta = meta.clone();
        let (inside, state) = blocking(move || {
            let (inside, state) = snapshot.state()?;
            if inside != meta {
                return Err(io::Error::other(format!(
                    "snapshot {inside} does not match its announced metadata {meta}"
                )));
            }
            snapshots.publish(&inside, &snapshot)?;
            Ok((inside, state))
        })
        .await?;

        let mut current = self.reader.lock();
        // The snapshot's membership replaces the previous membership (L-RS4).
        current.applied = Applied { last: inside.last_log_id, membership: inside.last_membership, state };
        current.touched = DirtyState::default();
        current.replaced = true;
        self.reader.notify_observer(&current.applied.state, AffectedBuckets::Any);
        let last = current.applied.last;
        drop(current);

        self.reader.publish_index(last, true);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshots = Arc::clone(&self.snapshots);
        let newest = blocking(move || snapshots.newest()).await?;
        Ok(newest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Whether the entry may change owners, sessions or members.
fn changes_map(entry: &Entry) -> bool {
    match &entry.payload {
        EntryPayload::Blank => false,
        EntryPayload::Membership(_) => true,
        EntryPayload::Normal(proposal) => affected_buckets(&proposal.0.command).is_some(),
    }
}

/// The buckets whose owner the command may change, or `None` if it does not affect the map at all.
fn affected_buckets(command: &Command) -> Option<AffectedBuckets<'_>> {
    match command {
        Command::Witness { .. } | Command::Forget { .. } => None,
        Command::SessionOpen { .. }
        | Command::SessionExpire { .. }
        | Command::SessionClose { .. }
        | Command::Mirror(_)
        | Command::GiveAway { .. }
        | Command::Grant { wanted: GrantScope::AllFree, .. } => Some(AffectedBuckets::Any),
        Command::Grant { wanted: GrantScope::These(buckets), .. } | Command::Assign { buckets, .. } => {
            Some(AffectedBuckets::These(buckets))
        }
        Command::Drain { bucket, .. }
        | Command::Release { bucket, .. }
        | Command::HandOver { bucket, .. } => Some(AffectedBuckets::These(std::slice::from_ref(bucket))),
        Command::Found { .. }
        | Command::Bind { .. }
        | Command::Enlist { .. }
        | Command::Retire { .. }
        | Command::SetDraining { .. }
        | Command::FoundGroups { .. }
        | Command::Mark { .. }
        | Command::Weigh { .. } => Some(AffectedBuckets::These(&[])),
    }
}

/// Writes a copy of the state to a snapshot while later entries are applied.
pub struct Builder {
    applied: Applied,
    snapshots: Arc<Snapshots>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let Applied { last, membership, state } = self.applied.clone();
        let snapshots = Arc::clone(&self.snapshots);
        blocking(move || {
            let meta = SnapshotMeta { last_log_id: last, last_membership: membership };
            let snapshot = snapshots.write(&meta, &state)?;
            Ok(Snapshot { meta, snapshot })
        })
        .await
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
