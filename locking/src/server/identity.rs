//! Detects a store that was restored from an older copy or cloned (L-RS2).
//!
//! Before an existing member rejoins, it asks a majority for their records of its store: the last mark and,
//! from the leader, the last acknowledged log index. Starting nodes also answer this query, so a whole site
//! can start at once without deadlock. The site then records the member's new mark. A voter stops if the
//! recorded mark of its store is one that it did not generate.
//!
//! The peers may have gone back too. A starting voter therefore also checks the records from the mail volume: its own
//! against its store before it votes, and all of them against the replicated state once it has caught up.
//!
//! Invariants:
//! - A mark is durable locally before it is sent to any other node, or written to the volume.
//! - A crash never causes a voter to be refused, because it has generated every mark recorded for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nfs_compat::Fs;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::core::VoterCore;
use super::{GroupStorage, NoAnswer, StartError, Voter, VoterOptions};
use crate::command::{Answer, Command, NodeId, Refusal, Request, RequestId};
use crate::marks::{Mark, MarkRecord, Marks};
use crate::peer::message::{Hello, HelloReply, Kind, KnownStore, decode, node_of};
use crate::peer::{GroupEndpoint, Peers};
use crate::raft::coding;
use crate::state::State;

const BYTES_MAX: u64 = 64 << 10;
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(100);
/// How long a starting voter waits for a majority to reply. It could not serve without one anyway. The wait
/// is bounded because the site may now have fewer members than the configuration lists.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between new marks. A restored copy older than this is detected.
const NEW_MARK_EVERY: Duration = Duration::from_secs(60);

/// The operator message for a restored or cloned store.
pub(super) fn stale_store_message(node: u8) -> String {
    format!(
        "the state_dir of node {node} is an older copy, or a second process runs with a copy of \
         it: the site has seen newer state from this node, so this copy must not vote. If another \
         process of node {node} runs, stop this one. Otherwise empty this state_dir and start it again"
    )
}

/// The operator message for two processes with the same node id.
pub(super) fn duplicate_node_message(node: u8) -> String {
    format!(
        "another process of node {node} answers at the address of node {node}: two nodes with one node.id, or two \
         processes of one node. Stop one of them, or give this one a node.id of its own"
    )
}

/// The marks of a store, in `raft/marks`.
pub(super) struct MarkFile {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    marks: Mutex<Marks>,
}

impl MarkFile {
    /// Loads the stored marks. Blocking.
    pub(super) fn open(fs: &Arc<dyn Fs>, state_dir: &Path) -> Result<Self, StartError> {
        let path = state_dir.join("raft").join("marks");
        let marks = match fs.read(&path, BYTES_MAX) {
            Ok(bytes) => coding::decode(&bytes)
                .map_err(|error| StartError::Raft(format!("cannot decode {}: {error}", path.display())))?,
            Err(error) if error.is_not_found() => Marks::default(),
            Err(error) => return Err(error.into()),
        };
        Ok(Self { fs: Arc::clone(fs), path, marks: Mutex::new(marks) })
    }

    pub(super) fn marks(&self) -> Marks {
        self.marks.lock().clone()
    }

    /// Generates a new mark and makes it durable. Blocking.
    pub(super) fn generate(&self) -> std::io::Result<Marks> {
        let mut marks = self.marks.lock();
        let more = marks.with(rand::random());
        let bytes = coding::encode(&more)?;
        super::bootstrap::write_atomic(&*self.fs, &self.path, &bytes).map_err(std::io::Error::other)?;
        marks.clone_from(&more);
        Ok(more)
    }

    /// Whether `record` shows that `store`, which has these marks, is an older copy.
    fn is_behind(&self, store: u64, record: &MarkRecord) -> bool {
        record.store == store && !self.marks.lock().may_have_generated(record.generated)
    }
}

/// Checks this store against its record from the volume. Marks are random, so no number of starts lets an older copy pass.
pub(super) fn verify_own_record(options: &VoterOptions, opened: &GroupStorage) -> Result<(), StartError> {
    if options.mark_records.iter().any(|record| opened.mark_file.is_behind(opened.store.store(), record)) {
        return Err(StartError::OldState { node: options.node_id });
    }
    Ok(())
}

impl Voter {
    /// Checks the replicated state against the records, which were read before the last read barrier. A node that was
    /// down has a sound store, but can form a majority with an older copy of the arbiter, which sees no volume.
    pub(super) fn verify_all_records(&self, records: &[MarkRecord]) -> Result<(), StartError> {
        let is_forgotten = |state: &State, record: &MarkRecord| {
            let node = NodeId(record.node);
            state.members.get(&node).is_some_and(|member| member.store == record.store)
                && state.marks.get(&node).map_or(0, |mark| mark.number) < record.committed
        };
        if self.reader().read(|state| records.iter().any(|record| is_forgotten(state, record))) {
            return Err(StartError::OldMajority);
        }
        Ok(())
    }

    /// Generates a mark that no earlier copy of this store has. Blocking.
    pub fn new_mark_record(&self) -> std::io::Result<MarkRecord> {
        let core = &self.core;
        let marks = core.mark_file.generate()?;
        let generated = marks.last().unwrap_or_else(|| unreachable!("a mark was just added"));
        let committed =
            core.reader.read(|state| state.marks.get(&NodeId(core.node)).map_or(0, |mark| mark.number));
        Ok(MarkRecord { node: core.node, store: core.store, generated, committed })
    }

    /// Whether `record` shows that this voter runs on an older copy of its store.
    pub fn is_behind(&self, record: &MarkRecord) -> bool {
        self.core.mark_file.is_behind(self.core.store, record)
    }
}

/// Checks this store against the peers' records of it before the voter rejoins.
pub(super) async fn verify_with_peers(
    options: &VoterOptions,
    opened: &GroupStorage,
    peers: &Arc<dyn Peers>,
) -> Result<(), StartError> {
    let Some(site) = &options.peers else { return Ok(()) };
    let node = options.node_id;
    let store = opened.store.store();
    let voters = options.voters();
    let log = opened.store.reader();
    let last = log.last_index().max(*opened.machine.reader().applied().borrow());
    let last = last.max(opened.snapshot).unwrap_or(0);
    let marks = opened.mark_file.marks();

    let phase = super::core::phase(Some(last), opened.rebuilt_at);
    let remembers = opened.machine.reader().read(|state| super::core::known_stores(state, &log, |_| None));
    let here = HelloReply {
        store,
        phase,
        voters: voters.clone(),
        site: options.site,
        mark: marks.last(),
        remembers,
        there: None,
    };
    site.handler.register(0, GroupEndpoint::Waiting(here));

    let hello = Hello { site: options.site, voters: voters.clone(), look: true };
    let payload = bytes::Bytes::from(coding::encode(&hello).map_err(super::failed)?);
    let others: Vec<u8> = voters.iter().copied().filter(|other| *other != node).collect();
    // Only the voters are sure to have the latest records, and the learners need not be up.
    let membership = opened.machine.reader().membership();
    let learners: Vec<u8> = membership.membership().non_write_voter_ids().map(node_of).collect();
    let votes = |member: &&u8| !learners.contains(member);

    let until = Instant::now() + VERIFY_TIMEOUT;
    loop {
        let calls =
            others.iter().map(|other| peers.call(*other, 0, Kind::Hello, payload.clone(), HELLO_TIMEOUT));
        let answers = futures::future::join_all(calls).await;
        let decoded = |(other, answer): (&u8, Result<bytes::Bytes, _>)| {
            Some((*other, decode::<HelloReply>(Kind::Hello, &answer.ok()?).ok()?))
        };
        let heard: BTreeMap<u8, HelloReply> = others.iter().zip(answers).filter_map(decoded).collect();

        let stranger = |here: &HelloReply| here.there.is_some_and(|there| there != (store, marks.last()));
        if heard.values().any(stranger) {
            return Err(StartError::AlreadyRunning(duplicate_node_message(node)));
        }
        for told in heard.values().flat_map(|here| &here.remembers) {
            if told.node == NodeId(node) && told.store == store && !matches_store(told, &marks, last) {
                return Err(StartError::PutBack(stale_store_message(node)));
            }
        }

        if heard.keys().chain([&node]).filter(votes).count() * 2 > voters.iter().filter(votes).count() {
            return Ok(());
        }

        let missing = others.iter().filter(votes).filter(|voter| !heard.contains_key(voter));
        options.missing_voters.send_replace(missing.copied().collect());
        if Instant::now() >= until {
            tracing::warn!(
                answered = heard.len(),
                "too few of the other voters answer; starting without them"
            );
            return Ok(());
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn matches_store(told: &KnownStore, marks: &Marks, last: u64) -> bool {
    told.mark.is_none_or(|mark| marks.may_have_generated(mark))
        && told.reached.is_none_or(|reached| reached <= last)
}

/// Whether the site accepted a new mark.
pub(super) enum MarkVerdict {
    Remembered,
    NotOurs,
}

impl VoterCore {
    /// Generates a mark and records it in the replicated state.
    pub(super) async fn renew_mark(self: &Arc<Self>) -> Result<MarkVerdict, NoAnswer> {
        let mark_file = Arc::clone(&self.mark_file);
        let drawn = tokio::task::spawn_blocking(move || mark_file.generate()).await;
        let drawn = drawn.map_err(|error| NoAnswer(error.to_string()))?;
        let marks = drawn.map_err(|error| NoAnswer(error.to_string()))?;
        self.publish_mark(marks).await
    }

    /// Records the newest of `marks` in the replicated state.
    pub(super) async fn publish_mark(self: &Arc<Self>, marks: Marks) -> Result<MarkVerdict, NoAnswer> {
        let command = Command::Mark { node: NodeId(self.node), store: self.store, marks };
        let seq = self.seq.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let request = Arc::new(Request { id: RequestId { client: self.client, seq }, command });
        match self.propose(&request).await? {
            Answer::Done => Ok(MarkVerdict::Remembered),
            Answer::Refused(Refusal::OtherLife) => Ok(MarkVerdict::NotOurs),
            other @ (Answer::Nothing
            | Answer::Opened(_)
            | Answer::Granted(_)
            | Answer::Witnessed { .. }
            | Answer::Refused(_)) => Err(NoAnswer(format!("unexpected reply to a new mark: {other:?}"))),
        }
    }

    /// The mark recorded for this store in the applied state, if this process cannot have generated it.
    fn foreign_mark(&self) -> Option<Mark> {
        let node = NodeId(self.node);
        let known = |state: &State| Some((state.members.get(&node)?.store, *state.marks.get(&node)?));
        let (_, mark) = self.reader.read(known).filter(|(store, _)| *store == self.store)?;
        (!self.mark_file.marks().may_have_generated(mark)).then_some(mark)
    }

    /// Stops this voter permanently and records the reason.
    pub(super) async fn stop_with(&self, why: String) {
        tracing::error!(%why, "this voter stops");
        self.ended.send_replace(Some(why));
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "the coordination service did not stop cleanly");
        }
    }
}

/// Generates marks periodically, and stops the voter if it sees a foreign mark. Runs as long as the voter.
pub(super) async fn maintain_marks(core: Weak<VoterCore>) {
    let Some(mut map) = core.upgrade().map(|core| core.reader.map()) else { return };
    let mut draw_at = Instant::now() + NEW_MARK_EVERY;
    loop {
        let changed = tokio::time::timeout_at(draw_at, map.changed()).await;
        let Some(core) = core.upgrade() else { return };

        let mut foreign = core.foreign_mark().is_some();
        match changed {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return,
            Err(_) => {
                draw_at = Instant::now() + NEW_MARK_EVERY;
                match core.renew_mark().await {
                    Ok(MarkVerdict::Remembered) => {}
                    Ok(MarkVerdict::NotOurs) => foreign = true,
                    Err(error) => {
                        tracing::debug!(%error, "cannot publish a new mark; retrying at the next interval")
                    }
                }
            }
        }

        if foreign {
            core.stop_with(stale_store_message(core.node)).await;
            return;
        }
    }
}
