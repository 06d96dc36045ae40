//! Test driver for LMTP, with an in-memory spool and fake accounts that record deliveries.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::Snapshot;
use account::api::{AccountResponse, Refused, Reply};
use model::{AccountId, DeliveryKey, MailboxId, MailboxName, UidValidity};
use nfs_compat::{Fs, SimFs};
use session::lmtp::{Lmtp, Options, TraceFields};
use session::{
    BackendReply, BackendRequest, CloseReason, Connection, DeliveryReply, DeliveryRequest, Input,
    OUTPUT_HIGH, Output, RecipientId, RecipientRefused, Session, SpoolFailed, SpoolRequest, Ticket,
};
use store::spool::{Incoming, Spool};

pub(crate) struct World {
    pub(crate) session: Lmtp,
    pub(crate) now: Instant,
    pub(crate) received: Vec<u8>,
    pub(crate) closed: Option<CloseReason>,
    /// The recipient and content of each delivery, in request order.
    pub(crate) delivered: Vec<(String, Vec<u8>)>,
    pub(crate) keys: Vec<Option<DeliveryKey>>,
    /// The envelope sender and recipient of each delivery.
    pub(crate) envelopes: Vec<(String, String)>,
    pub(crate) found: Vec<String>,
    /// Recipients whose deliveries fail, and the error for each.
    pub(crate) refuses: BTreeMap<&'static str, fn() -> Refused>,
    /// The zero-based spool step (start, each write, finish) at which each message fails, and the error.
    pub(crate) spool_fails: Option<(usize, SpoolFailed)>,
    /// If true, a spool failure is reported only at `Finish`, as with a slow disk.
    pub(crate) fails_at_finish: bool,
    late: Vec<(Ticket, BackendReply)>,
    spool_steps: usize,
    spool: Spool,
    incoming: Option<Incoming>,
    octets: Vec<u8>,
    pub(crate) holds: bool,
    pub(crate) held: Vec<(Ticket, BackendRequest)>,
    pub(crate) stalls: bool,
    pub(crate) abandoned: usize,
    in_flight: usize,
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
        mechanisms_plain: [].into(),
        mechanisms_tls: [].into(),
        host: "mx.example.org".into(),
    }
}

pub(crate) fn options() -> Options {
    Options {
        message_bytes_max: 1000,
        recipients_max: 100,
        idle: Duration::from_secs(300),
        trace: TraceFields::default(),
    }
}

#[expect(clippy::disallowed_methods, reason = "the test clock needs an initial Instant")]
fn start() -> Instant {
    Instant::now()
}

impl World {
    pub(crate) fn with(options: Options) -> Self {
        let now = start();
        let fs: Arc<dyn Fs> = Arc::new(SimFs::new(1));
        let mut world = Self {
            session: Lmtp::new(now, 1_700_000_000, connection(), options),
            now,
            received: Vec::new(),
            closed: None,
            delivered: Vec::new(),
            keys: Vec::new(),
            envelopes: Vec::new(),
            found: Vec::new(),
            refuses: BTreeMap::new(),
            spool_fails: None,
            fails_at_finish: false,
            late: Vec::new(),
            spool_steps: 0,
            spool: Spool::open(fs, Path::new("/mail"), 1, 1),
            incoming: None,
            octets: Vec::new(),
            holds: false,
            held: Vec::new(),
            stalls: false,
            abandoned: 0,
            in_flight: 0,
        };
        world.pump();
        assert_eq!(world.take_output(), "220 mx.example.org LMTP Roost ready\r\n");
        world
    }

    /// A session that has completed LHLO.
    pub(crate) fn new() -> Self {
        let mut world = Self::with(options());
        world.command("LHLO client");
        world
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        assert!(self.session.wants_input() || self.closed.is_some(), "the session takes no input now");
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

    pub(crate) fn take_output(&mut self) -> String {
        String::from_utf8(std::mem::take(&mut self.received)).unwrap()
    }

    pub(crate) fn command(&mut self, line: &str) -> String {
        self.feed(format!("{line}\r\n").as_bytes());
        self.take_output()
    }

    /// Sends `text` in one piece and returns the reply codes.
    pub(crate) fn codes(&mut self, text: &str) -> Vec<u16> {
        self.feed(text.as_bytes());
        codes(&self.take_output())
    }

    pub(crate) fn drains(&mut self) {
        self.in_flight = 0;
        self.handle(Input::Drained);
    }

    /// Replies to the deferred requests, in reverse order if `backwards`.
    pub(crate) fn reply_to_held(&mut self, backwards: bool) {
        let mut held = std::mem::take(&mut self.held);
        if backwards {
            held.reverse();
        }
        for (ticket, request) in held {
            if let Some(answer) = self.answer(ticket, request) {
                self.handle(Input::Answered(ticket, answer));
            }
        }
    }

    fn pump(&mut self) {
        loop {
            match self.session.poll() {
                Some(Output::Switch(..)) => panic!("only IMAP switches"),
                Some(_) if self.closed.is_some() => panic!("output after close"),
                Some(Output::Send(bytes)) => {
                    self.in_flight += bytes.len();
                    assert!(self.in_flight <= OUTPUT_HIGH, "too much output under way");
                    self.received.extend_from_slice(&bytes);
                }
                Some(Output::Request(
                    ticket,
                    request @ (BackendRequest::Delivery(DeliveryRequest::FindRecipient { .. })
                    | BackendRequest::Delivery(DeliveryRequest::Deliver { .. })),
                )) if self.holds => {
                    self.held.push((ticket, request));
                }
                Some(Output::Request(ticket, request)) => {
                    if let Some(answer) = self.answer(ticket, request) {
                        self.session.handle(self.now, Input::Answered(ticket, answer));
                    }
                }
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

    fn answer(&mut self, ticket: Ticket, request: BackendRequest) -> Option<BackendReply> {
        match request {
            BackendRequest::Delivery(DeliveryRequest::BeginTransaction) => {
                self.found.clear();
                None
            }
            BackendRequest::Delivery(DeliveryRequest::FindRecipient { address }) => {
                Some(BackendReply::Delivery(DeliveryReply::Recipient(self.find(address))))
            }
            BackendRequest::Delivery(DeliveryRequest::Deliver { recipient, append, envelope }) => {
                self.envelopes.push((envelope.sender.to_string(), envelope.recipient.to_string()));
                let delivered = self.deliver(recipient, append);
                Some(BackendReply::Delivery(DeliveryReply::Delivered(
                    delivered.map(drop).map_err(|why| session::refused::lmtp(&why)),
                )))
            }
            BackendRequest::Spool(SpoolRequest::Begin) => {
                self.incoming = Some(self.spool.begin());
                self.octets.clear();
                self.spool_steps = 0;
                self.inject_failure(ticket)
            }
            BackendRequest::Spool(SpoolRequest::Prefix(fields)) => {
                self.incoming.as_mut()?.prefix(&fields);
                self.octets.extend_from_slice(&fields);
                None
            }
            BackendRequest::Spool(SpoolRequest::Write(octets)) => {
                // Like the real driver, discard writes after a failure.
                self.incoming.as_mut()?.write(&octets).unwrap();
                self.octets.extend_from_slice(&octets);
                self.inject_failure(ticket)
            }
            BackendRequest::Spool(SpoolRequest::Finish { .. }) => {
                let error = self.inject_failure(ticket);
                for (ticket, answer) in std::mem::take(&mut self.late) {
                    self.session.handle(self.now, Input::Answered(ticket, answer));
                }
                if error.is_some() {
                    return error;
                }
                let Some(incoming) = self.incoming.take() else {
                    return Some(BackendReply::Spooled(Err(SpoolFailed::Failed(
                        "no message is being spooled".into(),
                    ))));
                };
                Some(BackendReply::Spooled(Ok(Arc::new(incoming.finish().unwrap()))))
            }
            BackendRequest::Spool(SpoolRequest::Abandon) => {
                self.abandoned += 1;
                self.incoming = None;
                None
            }
            other => panic!("LMTP does not ask {other:?}"),
        }
    }

    fn inject_failure(&mut self, ticket: Ticket) -> Option<BackendReply> {
        let step = self.spool_steps;
        self.spool_steps += 1;
        let (_, failed) = self.spool_fails.clone().filter(|(fails, _)| *fails == step)?;
        self.incoming = None;
        let answer = BackendReply::Spooled(Err(failed));
        if self.fails_at_finish {
            self.late.push((ticket, answer));
            return None;
        }
        Some(answer)
    }

    fn find(&mut self, address: String) -> Result<RecipientId, RecipientRefused> {
        if address.starts_with("nobody") {
            return Err(RecipientRefused::UnknownUser);
        } else if address.starts_with("bad") {
            return Err(RecipientRefused::BadAddress);
        } else if address.starts_with("later") {
            return Err(RecipientRefused::Unavailable("down".into()));
        }
        self.found.push(address);
        Ok(RecipientId(self.found.len() as u32 - 1))
    }

    fn deliver(
        &mut self,
        recipient: RecipientId,
        append: account::api::Append,
    ) -> Result<AccountResponse, Refused> {
        let user = self.found[recipient.0 as usize].clone();
        assert_eq!((append.mailbox, append.create, append.messages.len()), (MailboxName::inbox(), true, 1));
        assert_eq!(append.messages[0].body.size, self.octets.len() as u64);
        if let Some(refused) = self.refuses.get(user.as_str()) {
            return Err(refused());
        }
        self.delivered.push((user, self.octets.clone()));
        self.keys.push(append.delivery);
        let snapshot = Arc::new(Snapshot {
            account: AccountId::from_bytes([1; 16]),
            epoch: model::Epoch::new(1, 1),
            lsn: 1,
            mailboxes: Default::default(),
            subscriptions: Arc::default(),
            access: Arc::default(),
            metadata: Arc::default(),
            scripts: Arc::default(),
            pending_uids: 0,
            pending_uid_usage: BTreeMap::new(),
            missing_usage: BTreeMap::new(),
            shown: None,
            last_own: None,
            used_bytes: 0,
            quota: Arc::default(),
            messages: 0,
        });
        let (mailbox, uid_validity) = (MailboxId::from_bytes([7; 16]), UidValidity::new(1).unwrap());
        let reply = Reply::Appended { mailbox, uid_validity, uids: Vec::new(), entries: Vec::new() };
        Ok(AccountResponse { reply, snapshot })
    }
}

/// The code of each reply. A multi-line reply yields one code.
pub(crate) fn codes(output: &str) -> Vec<u16> {
    let last_lines = output.lines().filter(|line| line.as_bytes()[3] == b' ');
    last_lines.map(|line| line[..3].parse().unwrap()).collect()
}
