//! State comparison, for a peer that is too far behind to catch up from the journal.
//!
//! The two sites find the ranges in which an account differs, and only those ranges are sent. The whole state
//! is sent if the peer does not support comparison or has no operations in common with this site.
//!
//! Invariants:
//! - Each side works on a point-in-time copy, on a blocking thread, so the account stays available.
//! - The receiver commits the state atomically once all of it has arrived. A broken stream restarts the
//!   comparison.

pub mod plan;
pub(crate) mod scrub;

use std::sync::Arc;

use account::owner::replica::outbound::{decode_state, encode_state};
use bytes::Bytes;
use dsync::Report;
use dsync::site_diff::difference;
use model::state::PartialState;
use model::state::ranges::{MergePreview, RangeComparison, StateSummary};
use model::{AccountState, VersionVector};
use rpc::replication::{Receipt, ReplicationCall, ReplicationFrame, SiteCallError};

use super::replicator::PeerSite;
use super::send::scheduler::{SendScheduler, TrafficClass};
use super::send::stream_end::StreamEnd;
use super::send::{RECEIPT_WAIT, send_pieces};
use crate::error::ReplicationError;
use crate::host::Replica;
use crate::wire;

/// A larger encoded state is rejected.
pub(crate) const STATE_BYTES_MAX: u64 = 8 << 30;

/// The traffic of one comparison, in both directions.
pub(crate) struct CompareStats {
    pub(crate) octets: usize,
    /// Number of comparison rounds, or `None` if the whole state was sent.
    pub(crate) rounds: Option<u32>,
}

/// Sends the state that is missing at a peer with version `seen`. The caller ends the batch.
pub(crate) async fn send(
    call: &mut ReplicationCall,
    flow: &SendScheduler,
    state: AccountState,
    seen: &VersionVector,
) -> Result<CompareStats, StreamEnd> {
    let has_some = state.version().meet(seen).iter().next().is_some();
    if !has_some {
        let octets = compute(move || encode_state(&state)).await??;
        call.send(ReplicationFrame::State { octets: octets.len() as u64 }).await?;
        let sent = CompareStats { octets: octets.len(), rounds: None };
        send_pieces(call, (flow, TrafficClass::Compare), octets.into()).await?;
        return Ok(sent);
    }

    let (comparison, questions, said) = find_differences(call, state).await?;
    let octets = compute(move || encode_state(&comparison.into_parts())).await??;
    call.send(ReplicationFrame::Parts { octets: octets.len() as u64 }).await?;
    let sent = CompareStats { octets: said + octets.len(), rounds: Some(questions) };
    send_pieces(call, (flow, TrafficClass::Compare), octets.into()).await?;
    Ok(sent)
}

/// Finds the ranges in which the peer differs. Also returns the number of rounds and the bytes exchanged.
async fn find_differences(
    call: &mut ReplicationCall,
    state: AccountState,
) -> Result<(RangeComparison, u32, usize), StreamEnd> {
    let mut questions = 0;
    let mut said = 0;
    let (mut comparison, mut query) = compute(move || next_query(RangeComparison::new(state))).await??;
    while let Some(next) = query {
        questions += 1;
        said += next.len();
        call.send(ReplicationFrame::Compare(next)).await?;

        let answer = receive_answer(call).await?;
        said += answer.len();
        (comparison, query) = compute(move || {
            comparison.handle_reply(&wire::decode_answer(&answer).map_err(refused)?).map_err(refused)?;
            next_query(comparison)
        })
        .await??;
    }
    Ok((comparison, questions, said))
}

/// Reports what a sync would change locally and at the peer, without changing either. `seen` is the peer's
/// version.
pub(crate) async fn plan(
    call: &mut ReplicationCall,
    peer: &PeerSite,
    state: AccountState,
    seen: &VersionVector,
) -> Result<[Report; 2], StreamEnd> {
    let _comparing = peer.scheduler.acquire_compare().await;
    let has_some = state.version().meet(seen).iter().next().is_some();
    let (comparison, said) = if has_some {
        let (comparison, _, said) = find_differences(call, state).await?;
        (comparison, said)
    } else {
        (compute(|| RangeComparison::new(state)).await?, 0)
    };

    let wanted = wire::encode_wanted(&comparison.wanted()).map_err(refused)?;
    peer.peer_metrics.sent(TrafficClass::Compare, (said + wanted.len()) as u64);
    call.send(ReplicationFrame::Wanted(wanted.into())).await?;

    let mut shown = Vec::new();
    loop {
        let piece = receive_answer(call).await?;
        if piece.is_empty() {
            break;
        }
        shown.extend_from_slice(&piece);
        if shown.len() as u64 > STATE_BYTES_MAX {
            return Err(refused(format!(
                "cannot compare an account whose state exceeds {STATE_BYTES_MAX} bytes"
            )));
        }
    }

    let plan = move || {
        let MergePreview { local, remote, merged } =
            comparison.preview(&decode_state(&shown)?).map_err(refused)?;
        Ok([difference(&local, &remote, &merged), difference(&remote, &local, &merged)])
    };
    compute(plan).await?
}

/// Encodes the next range query, if there is one.
fn next_query(comparison: RangeComparison) -> Result<(RangeComparison, Option<Bytes>), StreamEnd> {
    let question = comparison.next_query().map(|question| wire::encode_query(&question));
    let question = question.transpose().map_err(refused)?;
    Ok((comparison, question.map(Bytes::from)))
}

async fn receive_answer(call: &mut ReplicationCall) -> Result<Bytes, StreamEnd> {
    let receipt = tokio::time::timeout(RECEIPT_WAIT, call.receipt()).await;
    match receipt
        .map_err(|_| StreamEnd::Broken("timed out waiting for the peer's comparison reply".into()))??
    {
        Receipt::Answer(answer) => Ok(answer),
        Receipt::NotYet(why) => Err(StreamEnd::NotYet(why)),
        Receipt::Unavailable(why) | Receipt::UnknownUser(why) => Err(StreamEnd::Refused(why)),
        Receipt::Joined(_) | Receipt::Redirect { .. } => {
            Err(StreamEnd::Refused("unexpected reply from the peer site".into()))
        }
    }
}

fn refused(error: impl std::fmt::Display) -> StreamEnd {
    StreamEnd::Refused(error.to_string())
}

async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, SiteCallError> {
    tokio::task::spawn_blocking(work).await.map_err(|died| SiteCallError(died.to_string()))
}

/// Computes the state's digest and returns both.
pub(crate) async fn digest(state: Box<AccountState>) -> Result<(Box<AccountState>, Bytes), ReplicationError> {
    let digest = move || {
        let digest = Bytes::copy_from_slice(&state.digest());
        (state, digest)
    };
    compute(digest).await.map_err(ReplicationError::from)
}

/// Builds the summary from which a peer's range queries are answered.
pub(crate) async fn summary(account: &Arc<dyn Replica>) -> Result<Arc<StateSummary>, ReplicationError> {
    let state = account.state().await?;
    compute(move || Arc::new(StateSummary::of(&state))).await.map_err(ReplicationError::from)
}

pub(crate) async fn answer(summary: Arc<StateSummary>, query: Bytes) -> Result<Bytes, ReplicationError> {
    let answer = move || {
        let query = wire::decode_query(&query)?;
        let answer = summary.answer(&query)?;
        wire::encode_answer(&answer).map(Bytes::from).map_err(ReplicationError::from)
    };
    compute(answer).await?
}

/// Encodes the ranges of the account's state that a peer requested.
pub(crate) async fn encode_ranges(
    account: &Arc<dyn Replica>,
    wanted: Bytes,
) -> Result<Bytes, ReplicationError> {
    let state = account.state().await?;
    let show = move || {
        let wanted = wire::decode_wanted(&wanted)?;
        encode_state(&wanted.extract(*state)).map(Bytes::from).map_err(ReplicationError::from)
    };
    compute(show).await?
}

/// Decodes the state that [`send`] sent.
pub(crate) async fn read(octets: Vec<u8>, is_whole: bool) -> Result<Box<PartialState>, ReplicationError> {
    let read = move || {
        if is_whole {
            decode_state::<AccountState>(&octets).map(PartialState::from)
        } else {
            decode_state(&octets)
        }
    };
    let parts = compute(read).await?;
    parts.map(Box::new).map_err(ReplicationError::from)
}
