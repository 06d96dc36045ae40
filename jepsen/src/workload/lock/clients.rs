//! Clients of the coordination service. Each bucket has several, and each client uses one node until that
//! node stops responding.
//!
//! Invariants:
//! - Each counter of a subkey is used for only one value.
//! - Clients sometimes keep using an expired epoch, to test that it is rejected.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::history::lock::{LockOp, Witness};
use crate::history::{Outcome, Recorder};
use crate::rng::SeedRng;

/// The request timeout: longer than a leader election, but shorter than the longest pause.
const TIMEOUT: Duration = Duration::from_millis(2500);
const SUBKEYS: u64 = 2;
/// Maximum pause between two requests of one client.
const PAUSE_MAX_MS: u64 = 12;

/// A connection to a voter. Each request and each response is one line.
struct VoterConnection {
    reader: BufReader<TcpStream>,
}

impl VoterConnection {
    fn connect(address: SocketAddr) -> std::io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { reader: BufReader::new(stream) })
    }

    fn request(&mut self, question: &str) -> std::io::Result<String> {
        self.reader.get_mut().write_all(format!("{question}\n").as_bytes())?;
        let mut answer = String::new();
        self.reader.read_line(&mut answer)?;
        if answer.ends_with('\n') {
            Ok(answer.trim_end().to_owned())
        } else {
            Err(std::io::ErrorKind::UnexpectedEof.into())
        }
    }
}

/// State shared by all clients of a run.
pub(super) struct LockClients {
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) recorder: Recorder<LockOp>,
    pub(super) stopping: AtomicBool,
    counters: Vec<[AtomicU64; SUBKEYS as usize]>,
    pub(super) accepted: AtomicU64,
    pub(super) granted: AtomicU64,
}

impl LockClients {
    pub(super) fn new(addresses: Vec<SocketAddr>, recorder: Recorder<LockOp>, buckets: usize) -> Self {
        Self {
            addresses,
            recorder,
            stopping: AtomicBool::new(false),
            counters: (0..buckets).map(|_| Default::default()).collect(),
            accepted: AtomicU64::new(0),
            granted: AtomicU64::new(0),
        }
    }
}

/// The result of one request.
enum LockNodeReply {
    Answer(String),
    /// The node responded, but it does not know the outcome.
    Unknown,
    Lost,
}

pub(super) struct Client<'a> {
    arena: &'a LockClients,
    number: u32,
    bucket: usize,
    rng: SeedRng,
    node: usize,
    line: Option<VoterConnection>,
    epoch: Option<u64>,
    faults: Vec<String>,
}

impl<'a> Client<'a> {
    pub(super) fn new(arena: &'a LockClients, number: u32, bucket: usize, seed: u64) -> Self {
        let mut rng = SeedRng::substream(seed, u64::from(number));
        let node = rng.index(arena.addresses.len());
        Self { arena, number, bucket, rng, node, line: None, epoch: None, faults: Vec::new() }
    }

    /// Sends random requests until the run stops. Returns the malformed responses.
    pub(super) fn work(mut self) -> Vec<String> {
        while !self.arena.stopping.load(Ordering::Acquire) {
            std::thread::sleep(Duration::from_millis(self.rng.below(PAUSE_MAX_MS)));
            match (self.rng.below(100), self.epoch) {
                (0..60, Some(epoch)) => self.witness(epoch),
                (60..85, _) => {
                    let subkey = self.rng.below(SUBKEYS);
                    self.read(subkey);
                }
                (85..88, Some(epoch)) => self.release(epoch),
                _ => self.grant(),
            }
        }
        self.faults
    }

    /// Reads every subkey, retrying each until it succeeds or times out.
    pub(super) fn read_all(mut self, node: usize, timeout: Duration) -> Result<(), String> {
        self.node = node;
        for subkey in 0..SUBKEYS {
            let answered = testkit::wait::promptly(timeout, || self.read(subkey).then_some(()));
            answered.ok_or_else(|| format!("bucket {}: no read within {timeout:?}", self.bucket))?;
        }
        Ok(())
    }

    /// Retries until the bucket is granted and a witness is accepted, or until the timeout.
    ///
    /// Each attempt uses the next node. A grant can succeed after its client has timed out and left, and no
    /// client then releases the bucket at that node.
    pub(super) fn grant_and_witness(mut self, timeout: Duration) -> Result<(), String> {
        let done = testkit::wait::promptly(timeout, || {
            (self.epoch, self.line) = (None, None);
            self.node = (self.node + 1) % self.arena.addresses.len();
            self.grant();
            let before = self.arena.accepted.load(Ordering::Acquire);
            let epoch = self.epoch?;
            self.witness(epoch);
            (self.arena.accepted.load(Ordering::Acquire) > before).then_some(())
        });
        done.ok_or_else(|| {
            format!("bucket {}: no grant and witness succeeded within {timeout:?}", self.bucket)
        })
    }

    fn request(&mut self, question: &str) -> LockNodeReply {
        if self.line.is_none() {
            let address = self.arena.addresses.get(self.node);
            self.line = address.and_then(|address| VoterConnection::connect(*address).ok());
        }
        let answer = self.line.as_mut().map(|line| line.request(question));
        match answer {
            Some(Ok(answer)) if answer.starts_with("unknown") => LockNodeReply::Unknown,
            Some(Ok(answer)) => LockNodeReply::Answer(answer),
            Some(Err(_)) | None => {
                self.line = None;
                self.node = self.rng.index(self.arena.addresses.len());
                LockNodeReply::Lost
            }
        }
    }

    /// Sends a request and records it. `judge` parses the response, and returns `None` if it is malformed.
    fn record(
        &mut self,
        question: &str,
        op: LockOp,
        judge: impl FnOnce(&[&str]) -> Option<(Outcome, LockOp)>,
    ) -> Outcome {
        // If connecting fails, no request is sent and nothing is recorded.
        if self.line.is_none() {
            let address = self.arena.addresses.get(self.node);
            self.line = address.and_then(|address| VoterConnection::connect(*address).ok());
            if self.line.is_none() {
                self.node = self.rng.index(self.arena.addresses.len());
                return Outcome::Fail;
            }
        }
        let invoked = self.arena.recorder.begin(self.number, self.bucket, &op);
        let (outcome, op) = match self.request(question) {
            LockNodeReply::Unknown | LockNodeReply::Lost => (Outcome::Info, op),
            LockNodeReply::Answer(answer) => {
                let words: Vec<&str> = answer.split(' ').collect();
                judge(&words).unwrap_or_else(|| {
                    self.faults.push(format!("{question} was answered {answer}"));
                    (Outcome::Info, op)
                })
            }
        };
        self.arena.recorder.end(invoked, outcome, op);
        outcome
    }

    fn grant(&mut self) {
        let bucket = self.bucket;
        let mut learnt = None;
        let op = LockOp::Grant { session: 0, epoch: 0 };
        let outcome = self.record(&format!("grant {bucket}"), op.clone(), |words| match words {
            ["granted", epoch, session] => {
                let (epoch, session) = (epoch.parse().ok()?, session.parse().ok()?);
                learnt = Some(epoch);
                Some((Outcome::Ok, LockOp::Grant { session, epoch }))
            }
            // The node already held the bucket and did not contact the service, so this is not a grant.
            ["held", epoch, _] => {
                learnt = Some(epoch.parse().ok()?);
                Some((Outcome::Fail, op))
            }
            ["no", ..] => Some((Outcome::Fail, op)),
            _ => None,
        });
        if outcome == Outcome::Ok {
            self.arena.granted.fetch_add(1, Ordering::AcqRel);
        }
        // Sometimes keep the old epoch, to test that it is rejected.
        if learnt.is_some() || self.rng.once_in(3) {
            self.epoch = learnt;
        }
    }

    fn release(&mut self, epoch: u64) {
        let bucket = self.bucket;
        let op = LockOp::Release { epoch };
        self.record(&format!("release {bucket} {epoch}"), op.clone(), |words| match words {
            ["released"] => Some((Outcome::Ok, op)),
            ["no", ..] => Some((Outcome::Fail, op)),
            _ => None,
        });
        if !self.rng.once_in(4) {
            self.epoch = None;
        }
    }

    fn witness(&mut self, epoch: u64) {
        let subkey = self.rng.below(SUBKEYS);
        let (bucket, value) = (self.bucket, self.rng.below(1_000_000));
        let counters = self.arena.counters.get(bucket).zip(usize::try_from(subkey).ok());
        let counter = counters.and_then(|(counters, subkey)| counters.get(subkey));
        let counter = counter.map_or(1, |counter| counter.fetch_add(1, Ordering::AcqRel) + 1);
        let question = format!("witness {bucket} {epoch} {subkey} {counter} {value}");
        let subkey = u8::try_from(subkey).unwrap_or(0);
        let op = LockOp::Witness { subkey, epoch, counter, value };
        let mut stale = false;
        let outcome = self.record(&question, op.clone(), |words| match words {
            ["ok"] => Some((Outcome::Ok, op)),
            ["stale"] => {
                stale = true;
                Some((Outcome::Fail, op))
            }
            ["backwards"] => Some((Outcome::Fail, op)),
            _ => None,
        });
        if outcome == Outcome::Ok {
            self.arena.accepted.fetch_add(1, Ordering::AcqRel);
        }
        if stale && !self.rng.once_in(8) {
            self.epoch = None;
        }
    }

    fn read(&mut self, subkey: u64) -> bool {
        let bucket = self.bucket;
        let key = u8::try_from(subkey).unwrap_or(0);
        let op = LockOp::Read { subkey: key, found: None };
        let outcome = self.record(&format!("read {bucket} {subkey}"), op, |words| match words {
            ["none"] => Some((Outcome::Ok, LockOp::Read { subkey: key, found: None })),
            ["found", epoch, counter, value] => {
                let (epoch, counter) = (epoch.parse().ok()?, counter.parse().ok()?);
                let found = Some(Witness { epoch, counter, value: value.parse().ok()? });
                Some((Outcome::Ok, LockOp::Read { subkey: key, found }))
            }
            _ => None,
        });
        outcome == Outcome::Ok
    }
}
