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
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::counters::Counters;
use super::lock;
use super::prospect::Asked;
use crate::clock::boottime;
use crate::command::{Answer, Command, RECORDS_MAX, Record, Refusal, Request, RequestId};
use crate::server::{Failure, NoAnswer, Pending, Voter};

/// Bounds of the batching window. Within them, the window tracks half of the response time.
const WINDOW_MIN: Duration = Duration::from_millis(2);
const WINDOW_MAX: Duration = Duration::from_millis(10);
/// Maximum number of requests in flight. Far below the number of answers that the service caches.
const DEPTH: usize = 4;
const _: () = assert!(DEPTH < crate::state::ANSWERS_MAX);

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
pub struct Ticket(oneshot::Receiver<Result<(), WitnessError>>);

impl Ticket {
    pub async fn answer(self) -> Result<(), WitnessError> {
        self.0.await.unwrap_or(Err(WitnessError::Unknown))
    }

    /// Blocks until the result arrives. Panics on a thread that drives async tasks.
    pub fn wait(self) -> Result<(), WitnessError> {
        self.0.blocking_recv().unwrap_or(Err(WitnessError::Unknown))
    }
}

struct Waiting {
    record: Record,
    done: oneshot::Sender<Result<(), WitnessError>>,
}

/// Destination of the batches: the voter, or a test double that loses requests.
pub(super) trait Proposals: Send + Sync + 'static {
    /// Starts a request. `after` is the sequence number of the previous request, if that is still in flight.
    fn begin(&self, request: &Arc<Request>, after: Option<u64>) -> impl Future<Output = Pending> + Send;
    fn propose(&self, request: &Arc<Request>) -> impl Future<Output = Result<Answer, NoAnswer>> + Send;
    /// False once the voter has stopped, when a retry can no longer succeed.
    fn goes_on(&self) -> bool;
}

impl Proposals for Voter {
    async fn begin(&self, request: &Arc<Request>, after: Option<u64>) -> Pending {
        Self::begin(self, request, after).await
    }

    async fn propose(&self, request: &Arc<Request>) -> Result<Answer, NoAnswer> {
        Self::propose(self, request).await
    }

    fn goes_on(&self) -> bool {
        !self.is_stopped()
    }
}

/// Returns true while the node's lease is valid. Unanswered batches are retried for that long (L-CM3).
pub(super) type Hope = Box<dyn Fn() -> bool + Send + Sync>;

/// Handle to the batching task.
pub(super) struct Batcher {
    queue: Mutex<Option<mpsc::UnboundedSender<Waiting>>>,
    task: Mutex<Option<tokio::task::JoinHandle<()>>>,
    asked: Arc<Asked>,
}

impl Batcher {
    pub(super) fn start(voter: Arc<impl Proposals>, counters: Arc<Counters>, hope: Hope) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        let asked = Arc::<Asked>::default();
        let work = Work {
            voter,
            counters,
            hope,
            queue,
            client: rand::random(),
            seq: 0,
            gathered: Vec::new(),
            leave_at: None,
            window: WINDOW_MIN,
            under_way: VecDeque::new(),
            asked: Arc::clone(&asked),
        };
        Self { queue: Mutex::new(Some(sender)), task: Mutex::new(Some(tokio::spawn(work.run()))), asked }
    }

    /// Send time of the oldest unanswered batch.
    pub(super) fn asked(&self) -> Option<Duration> {
        self.asked.at()
    }

    pub(super) fn submit(&self, record: Record) -> Ticket {
        let (done, answer) = oneshot::channel();
        if let Some(queue) = self.queue.lock().unwrap_or_else(PoisonError::into_inner).as_ref() {
            // If the task has exited, `done` is dropped and the ticket resolves to `Unknown`.
            let _ = queue.send(Waiting { record, done });
        }
        Ticket(answer)
    }

    /// Closes the queue and waits until every submitted witness has a result.
    pub(super) async fn finish(&self) {
        drop(lock(&self.queue).take());
        let task = lock(&self.task).take();
        if let Some(task) = task
            && task.await.is_err()
        {
            tracing::error!("the witness batcher panicked");
        }
    }
}

struct UnderWay {
    request: Arc<Request>,
    done: Vec<oneshot::Sender<Result<(), WitnessError>>>,
    begun: Duration,
    pending: Pending,
}

struct Work<P> {
    voter: Arc<P>,
    counters: Arc<Counters>,
    hope: Hope,
    queue: mpsc::UnboundedReceiver<Waiting>,
    client: u64,
    seq: u64,
    gathered: Vec<Waiting>,
    /// Deadline for sending `gathered`, even if the batch is not full.
    leave_at: Option<Instant>,
    window: Duration,
    under_way: VecDeque<UnderWay>,
    /// Send time of the oldest batch in flight.
    asked: Arc<Asked>,
}

/// The reason why the task woke up.
enum Event {
    Settled(Result<Answer, Failure>),
    Gathered(usize),
    WindowOver,
}

impl<P: Proposals> Work<P> {
    async fn run(mut self) {
        let mut open = true;
        while open || !self.gathered.is_empty() || !self.under_way.is_empty() {
            self.asked.set(self.under_way.front().map(|front| front.begun));
            if self.should_leave(open) {
                self.leave().await;
                continue;
            }
            match self.next_event(open).await {
                Event::Settled(result) => self.settle_front(result).await,
                Event::Gathered(0) => open = false,
                Event::Gathered(_) => {
                    self.leave_at.get_or_insert_with(|| Instant::now() + self.window);
                }
                Event::WindowOver => self.leave_at = Some(Instant::now()),
            }
        }
        self.asked.set(None);
    }

    fn should_leave(&self, open: bool) -> bool {
        let due = self.under_way.is_empty()
            || self.gathered.len() >= RECORDS_MAX
            || !open
            || self.leave_at.is_some_and(|at| at <= Instant::now());
        !self.gathered.is_empty() && self.under_way.len() < DEPTH && due
    }

    async fn next_event(&mut self, open: bool) -> Event {
        let room = RECORDS_MAX - self.gathered.len().min(RECORDS_MAX);
        let may_leave = self.under_way.len() < DEPTH && !self.gathered.is_empty();
        let window = self.leave_at.unwrap_or_else(Instant::now);
        let front = self.under_way.front_mut();
        let has_front = front.is_some();
        tokio::select! {
            biased;
            result = answer_of(front), if has_front => Event::Settled(result),
            count = self.queue.recv_many(&mut self.gathered, room), if open && room > 0 => Event::Gathered(count),
            () = tokio::time::sleep_until(window), if may_leave => Event::WindowOver,
            // Unreachable: `run` loops only while the queue is open or a batch is pending.
            else => Event::WindowOver,
        }
    }

    async fn leave(&mut self) {
        self.leave_at = None;
        let (records, done) = std::mem::take(&mut self.gathered)
            .into_iter()
            .map(|waiting| (waiting.record, waiting.done))
            .unzip();
        self.seq += 1;
        let id = RequestId { client: self.client, seq: self.seq };
        let request = Arc::new(Request { id, command: Command::Witness { records } });
        let begun = boottime();
        let after = self.under_way.back().map(|before| before.request.id.seq);
        let pending = self.voter.begin(&request, after).await;
        self.under_way.push_back(UnderWay { request, done, begun, pending });
    }

    async fn settle_front(&mut self, result: Result<Answer, Failure>) {
        let Some(front) = self.under_way.pop_front() else { return };
        match result {
            Ok(answer) => {
                self.window = next_window(self.window, boottime().saturating_sub(front.begun));
                self.settle(front, &answer);
            }
            Err(Failure::Stopped) => self.give_up(front),
            Err(Failure::Again(error)) => {
                tracing::warn!(%error, "no reply to a witness batch; retrying");
                self.recover(front).await;
            }
        }
    }

    /// Completes all batches in flight, in order and with retries, before any newer batch starts.
    async fn recover(&mut self, front: UnderWay) {
        let mut ended = vec![(front, None)];
        for mut request in std::mem::take(&mut self.under_way) {
            let answer = (&mut request.pending).await.ok();
            ended.push((request, answer));
        }
        for (request, answer) in ended {
            let answer = match answer {
                Some(answer) => Some(answer),
                None => insist(&*self.voter, &self.hope, &request.request).await,
            };
            match answer {
                Some(answer) => self.settle(request, &answer),
                None => self.give_up(request),
            }
        }
    }

    fn settle(&self, under_way: UnderWay, answer: &Answer) {
        let UnderWay { done, begun, .. } = under_way;
        self.counters.batch(done.len(), boottime().saturating_sub(begun));
        let Answer::Witnessed { refused } = answer else {
            tracing::error!(?answer, "unexpected answer to a witness batch");
            self.counters.unknown(done.len());
            return;
        };
        let mut refused = refused.iter().peekable();
        for (place, done) in (0u32..).zip(done) {
            let refusal = refused.next_if(|(refused, _)| *refused == place).map(|(_, refusal)| *refusal);
            // The caller may have dropped its ticket. That does not affect the outcome.
            let _ = done.send(refusal.map_or(Ok(()), |refusal| Err(self.refused(refusal))));
        }
    }

    fn refused(&self, refusal: Refusal) -> WitnessError {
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

    fn give_up(&self, under_way: UnderWay) {
        self.counters.unknown(under_way.done.len());
        for done in under_way.done {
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
async fn insist(voter: &impl Proposals, hope: &Hope, request: &Arc<Request>) -> Option<Answer> {
    loop {
        match voter.propose(request).await {
            Ok(answer) => return Some(answer),
            Err(error) if hope() && voter.goes_on() => {
                tracing::warn!(%error, "still no reply to a witness batch; retrying");
            }
            Err(_) => return None,
        }
    }
}

/// Waits for the answer to the oldest request. Cancel-safe: the request stays queued until it is answered.
async fn answer_of(front: Option<&mut UnderWay>) -> Result<Answer, Failure> {
    match front {
        Some(UnderWay { pending, .. }) => pending.await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use model::Epoch;

    use super::*;
    use crate::command::{NodeId, SessionId, Value, Wanted};
    use crate::state::{State, Touched};

    /// The scripted outcome of a request.
    #[derive(Clone, Copy, Debug)]
    enum Fate {
        Carried,
        /// Not applied, as if the leader had changed.
        NotTaken,
        /// Applied, but the reply was lost.
        AnswerLost,
    }

    /// The state machine behind an unreliable leader.
    struct Moody {
        service: Mutex<(u64, State)>,
        fates: Mutex<VecDeque<Fate>>,
    }

    impl Moody {
        /// A service whose session 2 holds every bucket under the first epoch.
        fn new(fates: &[Fate]) -> Self {
            let fates = Mutex::new(fates.iter().copied().collect());
            let moody = Self { service: Mutex::new((0, State::default())), fates };
            let commands = [
                Command::Found { site: 1, incarnation: 1 },
                Command::SessionOpen { node: NodeId(1), replaces_older: true },
                Command::Grant { session: SessionId(2), wanted: Wanted::AllFree },
            ];
            for (seq, command) in (1..).zip(commands) {
                moody.apply(&Request { id: RequestId { client: 0, seq }, command });
            }
            moody
        }

        fn apply(&self, request: &Request) -> Answer {
            let (index, state) = &mut *lock(&self.service);
            *index += 1;
            state.apply(*index, request, &mut Touched::default())
        }
    }

    impl Proposals for Moody {
        async fn begin(&self, request: &Arc<Request>, _after: Option<u64>) -> Pending {
            let fate = lock(&self.fates).pop_front().unwrap_or(Fate::Carried);
            let lost = || Err(Failure::Again("lost".to_owned()));
            let result = match fate {
                Fate::Carried => Ok(self.apply(request)),
                Fate::NotTaken => lost(),
                Fate::AnswerLost => {
                    self.apply(request);
                    lost()
                }
            };
            Box::pin(std::future::ready(result))
        }

        fn goes_on(&self) -> bool {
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
    fn a_busy_service_is_asked_less_often() {
        let after = |answer_ms: u64| {
            let answer = Duration::from_millis(answer_ms);
            (0..20).fold(WINDOW_MIN, |window, _| next_window(window, answer))
        };
        assert_eq!(after(1), WINDOW_MIN);
        assert!((Duration::from_millis(5)..=Duration::from_millis(6)).contains(&after(12)));
        assert_eq!(after(5000), WINDOW_MAX);
    }

    #[tokio::test]
    async fn a_witness_whose_answer_is_lost_is_asked_for_again_and_counts_once() {
        // (L-CM3)
        let fates = [Fate::AnswerLost, Fate::NotTaken, Fate::Carried, Fate::AnswerLost, Fate::AnswerLost];
        let (moody, counters) = (Arc::new(Moody::new(&fates)), Arc::new(Counters::default()));
        let batcher = Batcher::start(Arc::clone(&moody), Arc::clone(&counters), Box::new(|| true));
        for counter in 1..=20 {
            let tickets: Vec<Ticket> =
                (0..50).map(|account| batcher.submit(record(account, counter))).collect();
            for ticket in tickets {
                assert_eq!(ticket.answer().await, Ok(()), "round {counter}");
            }
        }
        batcher.finish().await;
        assert!(lock(&moody.fates).is_empty(), "all moods were lived through");
        let state = lock(&moody.service).1.clone();
        assert!(
            (0..50).all(|account| state.witness(account, &[1; 16]).is_some_and(|found| found.counter == 20))
        );
        assert_eq!(counters.read().records, 1000);
        assert_eq!(counters.read().backwards + counters.read().unknown, 0);
        assert_eq!(batcher.submit(record(1, 99)).answer().await, Err(WitnessError::Unknown), "after the end");
    }

    #[tokio::test]
    async fn refusals_reach_those_whose_records_they_are() {
        let (moody, counters) = (Arc::new(Moody::new(&[])), Arc::new(Counters::default()));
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
