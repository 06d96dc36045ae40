//! Batches the witnesses of all accounts into a small number of Raft log entries.
//!
//! One task owns the queue. If no request is in flight, a witness is sent at once. Otherwise witnesses are
//! collected for a short window and sent as one request. A few requests may be in flight together. The window
//! grows with the response time, so a busy service receives fewer and larger batches.
//!
//! Invariants:
//! - Requests start and complete in submission order.
//! - An unanswered request is retried under the same id before any newer request starts (L-CM3).
//! - Every ticket resolves, if necessary with `WitnessError::Unknown`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::counters::Counters;
use super::quorum::PendingSince;
use crate::clock::boottime;
use crate::command::{Answer, Command, RECORDS_MAX, Record, Refusal, Request, RequestId};
use crate::server::{NoAnswer, PendingProposal, ProposalFailure, Voter};

/// Bounds of the batching window. Within them, the window tracks half of the response time.
const WINDOW_MIN: Duration = Duration::from_millis(2);
const WINDOW_MAX: Duration = Duration::from_millis(10);
/// Maximum number of requests in flight. Far below the number of answers that the service caches.
const IN_FLIGHT_MAX: usize = 4;
const _: () = assert!(IN_FLIGHT_MAX < crate::state::ANSWERS_MAX);

/// Why a change is not committed, or is not known to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WitnessError {
    /// This node no longer owns the bucket under that epoch. The change is not committed and never will be.
    #[error("the epoch is stale")]
    StaleEpoch,
    /// The account already has a newer witness, so the caller submitted out of order.
    #[error("the counter would go backwards")]
    Backwards,
    /// The service did not answer. Only the next owner can determine the outcome (L-CM2).
    #[error("the result is unknown")]
    Unknown,
}

/// The pending result of a submitted witness.
#[must_use = "a change is committed only when its witness is accepted"]
pub struct WitnessTicket(oneshot::Receiver<Result<(), WitnessError>>);

impl WitnessTicket {
    pub async fn answer(self) -> Result<(), WitnessError> {
        self.0.await.unwrap_or(Err(WitnessError::Unknown))
    }

    /// Blocks until the result arrives. Panics on a thread that drives async tasks.
    pub fn wait(self) -> Result<(), WitnessError> {
        self.0.blocking_recv().unwrap_or(Err(WitnessError::Unknown))
    }
}

struct QueuedWitness {
    record: Record,
    done: oneshot::Sender<Result<(), WitnessError>>,
}

/// Destination of the batches: the voter, or a test double that loses requests.
pub(super) trait Proposer: Send + Sync + 'static {
    /// Starts a request. `after` is the sequence number of the previous request, if that is still in flight.
    fn begin(
        &self,
        request: &Arc<Request>,
        after: Option<u64>,
    ) -> impl Future<Output = PendingProposal> + Send;
    fn propose(&self, request: &Arc<Request>) -> impl Future<Output = Result<Answer, NoAnswer>> + Send;
    /// False once the voter has stopped, when a retry can no longer succeed.
    fn is_running(&self) -> bool;
}

impl Proposer for Voter {
    async fn begin(&self, request: &Arc<Request>, after: Option<u64>) -> PendingProposal {
        Self::begin(self, request, after).await
    }

    async fn propose(&self, request: &Arc<Request>) -> Result<Answer, NoAnswer> {
        Self::propose(self, request).await
    }

    fn is_running(&self) -> bool {
        !self.is_stopped()
    }
}

/// Returns true while the node's lease is valid. Unanswered batches are retried for that long (L-CM3).
pub(super) type LeaseCheck = Box<dyn Fn() -> bool + Send + Sync>;

/// Handle to the batching task.
pub(super) struct Batcher {
    queue: Mutex<Option<mpsc::UnboundedSender<QueuedWitness>>>,
    task: Mutex<Option<tokio::task::JoinHandle<()>>>,
    pending_since: Arc<PendingSince>,
}

impl Batcher {
    pub(super) fn start(voter: Arc<impl Proposer>, counters: Arc<Counters>, lease_check: LeaseCheck) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let pending_since = Arc::<PendingSince>::default();
        let work = BatchTask {
            voter,
            counters,
            lease_check,
            queue,
            client: rand::random(),
            seq: 0,
            gathered: Vec::new(),
            leave_at: None,
            window: WINDOW_MIN,
            in_flight: VecDeque::new(),
            pending_since: Arc::clone(&pending_since),
        };
        Self {
            queue: Mutex::new(Some(sender)),
            task: Mutex::new(Some(tokio::spawn(work.run()))),
            pending_since,
        }
    }

    /// Send time of the oldest unanswered batch.
    pub(super) fn pending_since(&self) -> Option<Duration> {
        self.pending_since.at()
    }

    pub(super) fn submit(&self, record: Record) -> WitnessTicket {
        let (done, answer) = oneshot::channel();
        if let Some(queue) = self.queue.lock().as_ref() {
            // If the task has exited, `done` is dropped and the ticket resolves to `Unknown`.
            let _ = queue.send(QueuedWitness { record, done });
        }
        WitnessTicket(answer)
    }

    /// Closes the queue and waits until every submitted witness has a result.
    pub(super) async fn finish(&self) {
        drop(self.queue.lock().take());
        let task = self.task.lock().take();
        if let Some(task) = task
            && task.await.is_err()
        {
            tracing::error!("the witness batcher panicked");
        }
    }
}

struct InFlightBatch {
    request: Arc<Request>,
    done: Vec<oneshot::Sender<Result<(), WitnessError>>>,
    started: Duration,
    pending: PendingProposal,
}

struct BatchTask<P> {
    voter: Arc<P>,
    counters: Arc<Counters>,
    lease_check: LeaseCheck,
    queue: mpsc::UnboundedReceiver<QueuedWitness>,
    client: u64,
    seq: u64,
    gathered: Vec<QueuedWitness>,
    /// Deadline for sending `gathered`, even if the batch is not full.
    leave_at: Option<Instant>,
    window: Duration,
    in_flight: VecDeque<InFlightBatch>,
    /// Send time of the oldest batch in flight.
    pending_since: Arc<PendingSince>,
}

/// The reason why the task woke up.
enum Event {
    Settled(Result<Answer, ProposalFailure>),
    Gathered(usize),
    WindowOver,
}

impl<P: Proposer> BatchTask<P> {
    async fn run(mut self) {
        let mut open = true;
        while open || !self.gathered.is_empty() || !self.in_flight.is_empty() {
            self.pending_since.set(self.in_flight.front().map(|front| front.started));
            if self.should_send(open) {
                self.send_batch().await;
                continue;
            }

            match self.next_event(open).await {
                Event::Settled(result) => self.complete_oldest(result).await,
                Event::Gathered(0) => open = false,
                Event::Gathered(_) => {
                    self.leave_at.get_or_insert_with(|| Instant::now() + self.window);
                }
                Event::WindowOver => self.leave_at = Some(Instant::now()),
            }
        }

        self.pending_since.set(None);
    }

    fn should_send(&self, open: bool) -> bool {
        let due = self.in_flight.is_empty()
            || self.gathered.len() >= RECORDS_MAX
            || !open
            || self.leave_at.is_some_and(|at| at <= Instant::now());
        !self.gathered.is_empty() && self.in_flight.len() < IN_FLIGHT_MAX && due
    }

    async fn next_event(&mut self, open: bool) -> Event {
        let space = RECORDS_MAX - self.gathered.len().min(RECORDS_MAX);
        let may_leave = self.in_flight.len() < IN_FLIGHT_MAX && !self.gathered.is_empty();
        let window = self.leave_at.unwrap_or_else(Instant::now);
        let front = self.in_flight.front_mut();
        let has_front = front.is_some();
        tokio::select! {
            biased;
            result = answer_of(front), if has_front => Event::Settled(result),
            count = self.queue.recv_many(&mut self.gathered, space), if open && space > 0 => Event::Gathered(count),
            () = tokio::time::sleep_until(window), if may_leave => Event::WindowOver,
            // Unreachable: `run` loops only while the queue is open or a batch is pending.
            else => Event::WindowOver,
        }
    }

    async fn send_batch(&mut self) {
        self.leave_at = None;
        let (records, done) = std::mem::take(&mut self.gathered)
            .into_iter()
            .map(|waiting| (waiting.record, waiting.done))
            .unzip();
        self.seq += 1;
        let id = RequestId { client: self.client, seq: self.seq };
        let request = Arc::new(Request { id, command: Command::Witness { records } });
        let started = boottime();
        let after = self.in_flight.back().map(|before| before.request.id.seq);
        let pending = self.voter.begin(&request, after).await;
        self.in_flight.push_back(InFlightBatch { request, done, started, pending });
    }

    async fn complete_oldest(&mut self, result: Result<Answer, ProposalFailure>) {
        let Some(front) = self.in_flight.pop_front() else { return };
        match result {
            Ok(answer) => {
                self.window = next_window(self.window, boottime().saturating_sub(front.started));
                self.complete(front, &answer);
            }
            Err(ProposalFailure::Stopped) => self.give_up(front),
            Err(ProposalFailure::Retry(error)) => {
                tracing::warn!(%error, "no reply to a witness batch; retrying");
                self.recover(front).await;
            }
        }
    }

    /// Completes all batches in flight, in order and with retries, before any newer batch starts.
    async fn recover(&mut self, front: InFlightBatch) {
        let mut ended = vec![(front, None)];
        for mut request in std::mem::take(&mut self.in_flight) {
            let answer = (&mut request.pending).await.ok();
            ended.push((request, answer));
        }
        for (request, answer) in ended {
            let answer = match answer {
                Some(answer) => Some(answer),
                None => retry_until_known(&*self.voter, &self.lease_check, &request.request).await,
            };
            match answer {
                Some(answer) => self.complete(request, &answer),
                None => self.give_up(request),
            }
        }
    }

    fn complete(&self, in_flight: InFlightBatch, answer: &Answer) {
        let InFlightBatch { done, started, .. } = in_flight;
        self.counters.batch(done.len(), boottime().saturating_sub(started));
        let Answer::Witnessed { refused } = answer else {
            tracing::error!(?answer, "unexpected answer to a witness batch");
            self.counters.unknown(done.len());
            return;
        };

        let mut refused = refused.iter().peekable();
        for (place, done) in (0u32..).zip(done) {
            let outcome = match refused.next_if(|(refused, _)| *refused == place) {
                Some((_, refusal)) => Err(self.record_refusal(*refusal)),
                None => Ok(()),
            };
            // The caller may have dropped its ticket. That does not affect the outcome.
            let _ = done.send(outcome);
        }
    }

    fn record_refusal(&self, refusal: Refusal) -> WitnessError {
        match refusal {
            Refusal::StaleEpoch
            | Refusal::NoSession
            | Refusal::NotFounded
            | Refusal::FoundedOtherwise
            | Refusal::TooMany
            | Refusal::NotDraining
            | Refusal::NodeDraining
            | Refusal::OtherGroup => {
                self.counters.stale_epoch();
                WitnessError::StaleEpoch
            }
            Refusal::Backwards => {
                self.counters.backwards();
                WitnessError::Backwards
            }
            Refusal::TooOld | Refusal::OtherLife => WitnessError::Unknown,
        }
    }

    fn give_up(&self, in_flight: InFlightBatch) {
        self.counters.unknown(in_flight.done.len());
        for done in in_flight.done {
            let _ = done.send(Err(WitnessError::Unknown));
        }
    }
}

/// Computes the next window as a moving average, to damp the effect of a single slow reply.
fn next_window(window: Duration, answered_after: Duration) -> Duration {
    ((3 * window + answered_after / 2) / 4).clamp(WINDOW_MIN, WINDOW_MAX)
}

/// Retries until the result is known (L-CM3). Gives up if the voter stops, or if the lease expires and the
/// change may no longer be acknowledged.
async fn retry_until_known(
    voter: &impl Proposer,
    hope: &LeaseCheck,
    request: &Arc<Request>,
) -> Option<Answer> {
    loop {
        match voter.propose(request).await {
            Ok(answer) => return Some(answer),
            Err(error) if hope() && voter.is_running() => {
                tracing::warn!(%error, "still no reply to a witness batch; retrying");
            }
            Err(_) => return None,
        }
    }
}

/// Waits for the answer to the oldest request. Cancel-safe: the request stays queued until it is answered.
async fn answer_of(front: Option<&mut InFlightBatch>) -> Result<Answer, ProposalFailure> {
    match front {
        Some(InFlightBatch { pending, .. }) => pending.await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use model::Epoch;

    use super::*;
    use crate::command::{GrantScope, NodeId, SessionId, Value};
    use crate::state::{DirtyState, State};

    /// The scripted outcome of a request.
    #[derive(Clone, Copy, Debug)]
    enum ScriptedOutcome {
        Applied,
        /// Not applied, as if the leader had changed.
        NotApplied,
        /// Applied, but the reply was lost.
        AnswerLost,
    }

    /// The state machine behind an unreliable leader.
    struct FlakyLeader {
        service: Mutex<(u64, State)>,
        outcomes: Mutex<VecDeque<ScriptedOutcome>>,
    }

    impl FlakyLeader {
        /// A service whose session 2 holds every bucket under the first epoch.
        fn new(outcomes: &[ScriptedOutcome]) -> Self {
            let outcomes = Mutex::new(outcomes.iter().copied().collect());
            let moody = Self { service: Mutex::new((0, State::default())), outcomes };
            let commands = [
                Command::Found { site: 1, incarnation: 1 },
                Command::SessionOpen { node: NodeId(1), replaces_older: true },
                Command::Grant { session: SessionId(2), wanted: GrantScope::AllFree },
            ];
            for (seq, command) in (1..).zip(commands) {
                moody.apply(&Request { id: RequestId { client: 0, seq }, command });
            }
            moody
        }

        fn apply(&self, request: &Request) -> Answer {
            let (index, state) = &mut *self.service.lock();
            *index += 1;
            state.apply(*index, request, &mut DirtyState::default())
        }
    }

    impl Proposer for FlakyLeader {
        async fn begin(&self, request: &Arc<Request>, _after: Option<u64>) -> PendingProposal {
            let outcome = self.outcomes.lock().pop_front().unwrap_or(ScriptedOutcome::Applied);
            let lost = || Err(ProposalFailure::Retry("lost".to_owned()));
            let result = match outcome {
                ScriptedOutcome::Applied => Ok(self.apply(request)),
                ScriptedOutcome::NotApplied => lost(),
                ScriptedOutcome::AnswerLost => {
                    self.apply(request);
                    lost()
                }
            };
            Box::pin(std::future::ready(result))
        }

        fn is_running(&self) -> bool {
            true
        }

        async fn propose(&self, request: &Arc<Request>) -> Result<Answer, NoAnswer> {
            Ok(self.apply(request))
        }
    }

    fn record(account: u16, counter: u64) -> Record {
        let value = Value::new(&counter.to_le_bytes()).expect("short");
        Record { bucket: account, epoch: Epoch::new(1, 1), subkey: [1; 16], value, counter }
    }

    #[test]
    fn the_batching_window_grows_with_the_response_time() {
        let after = |answer_ms: u64| {
            let answer = Duration::from_millis(answer_ms);
            (0..20).fold(WINDOW_MIN, |window, _| next_window(window, answer))
        };
        assert_eq!(after(1), WINDOW_MIN);
        assert!((Duration::from_millis(5)..=Duration::from_millis(6)).contains(&after(12)));
        assert_eq!(after(5000), WINDOW_MAX);
    }

    #[tokio::test]
    async fn a_witness_whose_reply_is_lost_is_retried_and_applied_once() {
        // (L-CM3)
        let fates = [
            ScriptedOutcome::AnswerLost,
            ScriptedOutcome::NotApplied,
            ScriptedOutcome::Applied,
            ScriptedOutcome::AnswerLost,
            ScriptedOutcome::AnswerLost,
        ];
        let (moody, counters) = (Arc::new(FlakyLeader::new(&fates)), Arc::new(Counters::default()));
        let batcher = Batcher::start(Arc::clone(&moody), Arc::clone(&counters), Box::new(|| true));
        for counter in 1..=20 {
            let tickets: Vec<WitnessTicket> =
                (0..50).map(|account| batcher.submit(record(account, counter))).collect();
            for ticket in tickets {
                assert_eq!(ticket.answer().await, Ok(()), "round {counter}");
            }
        }
        batcher.finish().await;
        assert!(moody.outcomes.lock().is_empty(), "every behaviour of the service was exercised");
        let state = moody.service.lock().1.clone();
        assert!(
            (0..50).all(|account| state.witness(account, &[1; 16]).is_some_and(|found| found.counter == 20))
        );
        assert_eq!(counters.read().records, 1000);
        assert_eq!(counters.read().backwards + counters.read().unknown, 0);
        assert_eq!(batcher.submit(record(1, 99)).answer().await, Err(WitnessError::Unknown), "after the end");
    }

    #[tokio::test]
    async fn each_refusal_reaches_the_ticket_of_its_record() {
        let (moody, counters) = (Arc::new(FlakyLeader::new(&[])), Arc::new(Counters::default()));
        let batcher = Batcher::start(moody, Arc::clone(&counters), Box::new(|| true));
        let stale = Record { epoch: Epoch::new(1, 2), ..record(3, 1) };
        let tickets = [record(1, 5), stale, record(2, 5), record(1, 4), record(1, 5)]
            .map(|record| batcher.submit(record));
        let mut answers = Vec::new();
        for ticket in tickets {
            answers.push(ticket.answer().await);
        }
        let expected = [Ok(()), Err(WitnessError::StaleEpoch), Ok(()), Err(WitnessError::Backwards), Ok(())];
        assert_eq!(answers, expected);
        assert_eq!((counters.read().stale_epoch, counters.read().backwards), (1, 1));
    }
}
