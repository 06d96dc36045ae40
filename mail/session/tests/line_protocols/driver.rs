//! Runs one session between a scripted client and a fake backend, and checks the rules of [`Session`].

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::Snapshot;
use model::AccountId;
use session::{
    BackendReply, BackendRequest, CloseReason, Connection, DeliveryRequest, Input, OUTPUT_HIGH, Output,
    Session, Ticket,
};

pub(crate) trait Backend: Default {
    /// Serves a request. Returns the replies that are due, which may include those to earlier requests.
    fn serve(&mut self, ticket: Ticket, request: BackendRequest) -> Vec<(Ticket, BackendReply)>;
}

pub(crate) struct Driver<S, B> {
    pub(crate) session: S,
    pub(crate) backend: B,
    pub(crate) now: Instant,
    /// Output that the test has not consumed yet.
    pub(crate) received: Vec<u8>,
    pub(crate) closed: Option<CloseReason>,
    /// If true, backend requests are saved in `held` for the test to reply to.
    pub(crate) holds: bool,
    pub(crate) held: Vec<(Ticket, BackendRequest)>,
    /// If true, the client reads its output only when the test drains it.
    pub(crate) stalls: bool,
    in_flight: usize,
    pub(crate) max_in_flight: usize,
}

impl<S: Session, B: Backend> Driver<S, B> {
    /// Creates the session at the current time, and receives its greeting.
    pub(crate) fn start(session: impl FnOnce(Instant) -> S) -> Self {
        #[expect(clippy::disallowed_methods, reason = "the test clock needs an initial Instant")]
        let now = Instant::now();
        let mut driver = Self {
            session: session(now),
            backend: B::default(),
            now,
            received: Vec::new(),
            closed: None,
            holds: false,
            held: Vec::new(),
            stalls: false,
            in_flight: 0,
            max_in_flight: 0,
        };
        driver.pump();
        driver
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        assert!(self.session.wants_input(), "the session takes no input now");
        self.handle(Input::Received(bytes));
    }

    pub(crate) fn handle(&mut self, input: Input<'_>) {
        self.session.handle(self.now, input);
        self.pump();
    }

    pub(crate) fn later(&mut self, seconds: u64) {
        self.now += Duration::from_secs(seconds);
        if self.session.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.handle(Input::Expired);
        }
    }

    /// Returns the output since the last call.
    pub(crate) fn take_output(&mut self) -> String {
        String::from_utf8(std::mem::take(&mut self.received)).unwrap()
    }

    /// Sends a line and returns the response.
    pub(crate) fn command(&mut self, line: &str) -> String {
        self.feed(format!("{line}\r\n").as_bytes());
        self.take_output()
    }

    pub(crate) fn drains(&mut self) {
        self.in_flight = 0;
        self.handle(Input::Drained);
    }

    pub(crate) fn reply_to_held(&mut self) {
        for (ticket, request) in std::mem::take(&mut self.held) {
            self.serve(ticket, request);
            self.pump();
        }
    }

    /// Performs the session's actions until it has none.
    pub(crate) fn pump(&mut self) {
        loop {
            match self.session.poll() {
                Some(Output::Switch(..)) => panic!("only IMAP switches"),
                Some(_) if self.closed.is_some() => panic!("output after close"),
                Some(Output::Send(bytes)) => {
                    self.in_flight += bytes.len();
                    self.max_in_flight = self.max_in_flight.max(self.in_flight);
                    assert!(self.in_flight <= OUTPUT_HIGH, "too much output under way");
                    self.received.extend_from_slice(&bytes);
                }
                Some(Output::Request(ticket, request)) if self.holds && may_hold(&request) => {
                    self.held.push((ticket, request))
                }
                Some(Output::Request(ticket, request)) => self.serve(ticket, request),
                Some(Output::StartTls) => self.session.handle(self.now, Input::TlsStarted),
                Some(Output::Close(closing)) => self.closed = Some(closing),
                None if self.in_flight > 0 && !self.stalls => {
                    self.in_flight = 0;
                    self.session.handle(self.now, Input::Drained);
                }
                None => return,
            }
        }
    }

    fn serve(&mut self, ticket: Ticket, request: BackendRequest) {
        for (ticket, reply) in self.backend.serve(ticket, request) {
            self.session.handle(self.now, Input::Answered(ticket, reply));
        }
    }
}

/// Spooling and the start of a transaction always take effect at once, because later requests depend on them.
fn may_hold(request: &BackendRequest) -> bool {
    !matches!(request, BackendRequest::Spool(_) | BackendRequest::Delivery(DeliveryRequest::BeginTransaction))
}

pub(crate) fn connection() -> Connection {
    Connection {
        remote: IpAddr::V4(Ipv4Addr::LOCALHOST),
        tls: false,
        tls_available: true,
        plaintext_without_tls: true,
        may_forward: false,
        may_compress: false,
        may_unauthenticate: false,
        hidden_capabilities: Default::default(),
        mechanisms_plain: ["SCRAM-SHA-256".to_owned()].into(),
        mechanisms_tls: ["SCRAM-SHA-256".to_owned(), "PLAIN".to_owned()].into(),
        host: "mx.example.org".into(),
        greeting: None,
    }
}

pub(crate) fn empty_snapshot() -> Snapshot {
    Snapshot {
        account: AccountId::from_bytes([1; 16]),
        epoch: model::Epoch::new(1, 1),
        lsn: 1,
        mailboxes: Default::default(),
        subscriptions: Arc::default(),
        access: Arc::default(),
        metadata: Arc::default(),
        scripts: Arc::default(),
        pending_uids: 0,
        pending_uid_usage: Default::default(),
        unadopted: Default::default(),
        private_seen: Default::default(),
        sharers: Vec::new(),
        missing_usage: Default::default(),
        shown: None,
        changes: None,
        last_own: None,
        used_bytes: 0,
        quota: Arc::default(),
        messages: 0,
    }
}
