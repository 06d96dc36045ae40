//! Test driver for POP3, with one client and an in-memory maildrop.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::api::{AccountResponse, Change, Expunge, Refused, Reply, Request, Scan};
use account::snapshot::MailboxEntry;
use account::{MailboxView, MessageView, Snapshot};
use model::{
    AccountId, ContentId, EntryId, MailboxId, MailboxName, MessageId, ModSeq, SystemFlags, Uid, UidValidity,
};
use session::pop3::{Options, Pop3};
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, CloseReason, Connection, Input, LockRefused,
    LoggedIn, LoginFailed, OUTPUT_HIGH, Output, Read, ReadFailed, ReadReply, RemoteLogin, Session, Ticket,
};

pub(crate) const INBOX: MailboxId = MailboxId::from_bytes([7; 16]);

pub(crate) struct World {
    pub(crate) session: Pop3,
    pub(crate) now: Instant,
    /// Output that the test has not consumed yet.
    pub(crate) received: Vec<u8>,
    pub(crate) closed: Option<CloseReason>,
    /// Log of SASL and handover requests.
    pub(crate) requests: Vec<String>,
    pub(crate) messages: BTreeMap<u32, Vec<u8>>,
    /// External deliveries that the next scan finds.
    pub(crate) unseen: BTreeMap<u32, Vec<u8>>,
    pub(crate) uidls: BTreeMap<u32, &'static str>,
    pub(crate) removed: Vec<u32>,
    /// The number of times the account's bucket was granted to a node, which determines the epoch.
    pub(crate) grants: u32,
    pub(crate) lock: Result<(), LockRefused>,
    pub(crate) login: Option<LoginFailed>,
    /// If true, another node owns the account.
    pub(crate) is_remote: bool,
    pub(crate) observe: Option<Refused>,
    pub(crate) expunge: Option<Refused>,
    /// By UID, the number of readable bytes and the result of reading past them. `Ok` means end of file.
    pub(crate) readable: BTreeMap<u32, (u64, Result<(), ReadFailed>)>,
    /// By UID, a size to report instead of the real one.
    pub(crate) sizes: BTreeMap<u32, u64>,
    /// If true, backend requests are saved in `held` for the test to reply to.
    pub(crate) holds: bool,
    pub(crate) held: Vec<(Ticket, BackendRequest)>,
    /// If true, the client reads its output only when the test drains it.
    pub(crate) stalls: bool,
    in_flight: usize,
    pub(crate) max_in_flight: usize,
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
    }
}

pub(crate) fn options() -> Options {
    Options {
        before_login: Duration::from_secs(60),
        idle: Duration::from_secs(600),
        replaces_nuls: false,
        ends_headers: false,
        uidl_format: "%08Xu%08Xv".to_owned(),
        lock: true,
        login_failures_max: 10,
    }
}

#[expect(clippy::disallowed_methods, reason = "the test clock needs an initial Instant")]
fn start() -> Instant {
    Instant::now()
}

impl World {
    pub(crate) fn with(connection: Connection, options: Options) -> Self {
        let now = start();
        let mut world = Self {
            session: Pop3::new(now, connection, options),
            now,
            received: Vec::new(),
            closed: None,
            requests: Vec::new(),
            messages: BTreeMap::new(),
            unseen: BTreeMap::new(),
            uidls: BTreeMap::new(),
            removed: Vec::new(),
            grants: 1,
            lock: Ok(()),
            login: None,
            is_remote: false,
            observe: None,
            expunge: None,
            readable: BTreeMap::new(),
            sizes: BTreeMap::new(),
            holds: false,
            held: Vec::new(),
            stalls: false,
            in_flight: 0,
            max_in_flight: 0,
        };
        world.pump();
        assert_eq!(world.take_output(), "+OK mx.example.org POP3 Roost ready\r\n");
        world
    }

    /// Replaces the session with the one that the owner creates after a handover.
    pub(crate) fn admit(&mut self) {
        let logged_in =
            LoggedIn { user: "ada@example.org".to_owned(), snapshot: self.snapshot(), final_data: None };
        self.session = Pop3::handed_over(self.now, connection(), options(), logged_in);
        self.pump();
    }

    /// Exports and resumes the session. Returns `false` if it is not at a command boundary.
    pub(crate) fn relocate(&mut self) -> bool {
        let snapshot = self.snapshot();
        self.handle(Input::HandoverStarted);
        self.handle(Input::Changed(Arc::clone(&snapshot)));
        let Some(export) = self.session.export(self.now) else { return false };
        let logged_in = LoggedIn { user: "ada@example.org".to_owned(), snapshot, final_data: None };
        let resumed = Pop3::resumed(self.now, connection(), options(), logged_in, &export).unwrap();
        self.session = resumed;
        self.pump();
        true
    }

    pub(crate) fn new() -> Self {
        Self::with(connection(), options())
    }

    /// The maildrop of RFC 1939's examples: 120 and 200 octets.
    pub(crate) fn rfc() -> Self {
        let mut world = Self::new();
        world.messages.insert(3, message_of(120));
        world.messages.insert(5, message_of(200));
        world
    }

    pub(crate) fn logged_in(mut self) -> Self {
        self.feed(b"USER ada\r\nPASS secret\r\n");
        let output = self.take_output();
        assert!(output.starts_with("+OK") && output.contains("Maildrop has"), "{output}");
        self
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
            let answer = self.answer(request);
            self.handle(Input::Answered(ticket, answer));
        }
    }

    fn pump(&mut self) {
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
                Some(Output::Request(ticket, request)) if self.holds => self.held.push((ticket, request)),
                Some(Output::Request(ticket, request)) => {
                    let answer = self.answer(request);
                    self.session.handle(self.now, Input::Answered(ticket, answer));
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

    fn answer(&mut self, backend_request: BackendRequest) -> BackendReply {
        match backend_request {
            BackendRequest::Auth(AuthRequest::Login { user, password }) => {
                let known =
                    user == b"ada" && password.0 == b"secret" || user == b"eve" && password.0 == b" a b ";
                self.login_reply(known)
            }
            BackendRequest::Auth(AuthRequest::SaslStart { mechanism, initial }) => {
                self.requests.push(format!("{mechanism} {initial:?}"));
                match (mechanism.as_str(), initial) {
                    ("PLAIN", Some(message)) => self.login_reply(message == b"\0ada\0secret"),
                    (_, _) => BackendReply::Auth(AuthReply::Challenge(Vec::new())),
                }
            }
            BackendRequest::Auth(AuthRequest::SaslResponse(response)) if response == b"client first" => {
                BackendReply::Auth(AuthReply::Challenge(b"server first".to_vec()))
            }
            BackendRequest::Auth(AuthRequest::SaslResponse(response)) if response == b"client final" => {
                match self.login_reply(true) {
                    BackendReply::Auth(AuthReply::LoggedIn(logged_in)) => {
                        BackendReply::Auth(AuthReply::LoggedIn(LoggedIn {
                            final_data: Some(b"v=yes".to_vec()),
                            ..logged_in
                        }))
                    }
                    BackendReply::Auth(AuthReply::Remote(elsewhere)) => {
                        BackendReply::Auth(AuthReply::Remote(RemoteLogin {
                            final_data: Some(b"v=yes".to_vec()),
                            ..elsewhere
                        }))
                    }
                    other => other,
                }
            }
            BackendRequest::Auth(AuthRequest::SaslResponse(response)) => {
                self.login_reply(response == b"\0ada\0secret")
            }
            BackendRequest::Auth(AuthRequest::SaslCancel) => {
                self.requests.push("cancel".to_owned());
                BackendReply::Auth(AuthReply::Failed(LoginFailed::Credentials))
            }
            BackendRequest::Auth(AuthRequest::HandOver(hand_over)) => {
                self.requests.push(format!("hand over {hand_over:?}"));
                BackendReply::Auth(AuthReply::Failed(LoginFailed::Unavailable(
                    "no node has the account".to_owned(),
                )))
            }
            BackendRequest::LockMaildrop => BackendReply::Locked(self.lock),
            BackendRequest::Account(request) => BackendReply::Account(self.request(request)),
            BackendRequest::Read(read) => self.read(read),
            other => panic!("POP3 does not ask {other:?}"),
        }
    }

    fn login_reply(&mut self, known: bool) -> BackendReply {
        match self.login.clone() {
            None if known && self.is_remote => BackendReply::Auth(AuthReply::Remote(RemoteLogin {
                user: "ada@example.org".to_owned(),
                final_data: None,
            })),
            Some(failed) => BackendReply::Auth(AuthReply::Failed(failed)),
            None if !known => BackendReply::Auth(AuthReply::Failed(LoginFailed::Credentials)),
            None => BackendReply::Auth(AuthReply::LoggedIn(LoggedIn {
                user: "ada@example.org".to_owned(),
                snapshot: self.snapshot(),
                final_data: None,
            })),
        }
    }

    fn request(&mut self, request: Request) -> Result<AccountResponse, Refused> {
        let (refused, reply) = match request {
            Request::Scan(Scan::Messages { mailbox }) => {
                assert_eq!(mailbox, Some(INBOX));
                self.messages.append(&mut self.unseen);
                (self.observe.take(), Reply::Done)
            }
            Request::Change(Change::Expunge { mailbox, which: Expunge::These(entries) }) => {
                assert_eq!(mailbox.mailbox, INBOX);
                let refused = self.expunge.take();
                let gone = self.messages.keys().filter(|uid| entries.contains(&entry(**uid)));
                let uids: Vec<Uid> = gone.filter_map(|uid| Uid::new(*uid)).collect();
                if refused.is_none() {
                    self.removed.extend(uids.iter().map(|uid| uid.get()));
                }
                (refused, Reply::Expunged { uids })
            }
            other => panic!("POP3 does not want {other:?}"),
        };
        match refused {
            Some(refused) => Err(refused),
            None => Ok(AccountResponse { reply, snapshot: self.snapshot() }),
        }
    }

    fn read(&mut self, read: Read) -> BackendReply {
        let Read::Octets { mailbox, message, offset, length } = read else {
            panic!("POP3 reads octets only")
        };
        assert_eq!(mailbox, INBOX);
        let uid = message.uid.get();
        let octets = &self.messages[&uid];
        let (readable, end) = self.readable.get(&uid).cloned().unwrap_or((octets.len() as u64, Ok(())));
        if offset >= readable {
            return BackendReply::Read(ReadReply::Octets(end.map(|()| bytes::Bytes::new())));
        }
        let to = readable.min(offset + u64::from(length));
        BackendReply::Read(ReadReply::Octets(Ok(octets[offset as usize..to as usize].to_vec().into())))
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        let messages = self.messages.iter().map(|(uid, octets)| MessageView {
            uid: Uid::new(*uid).unwrap(),
            flags: SystemFlags::NONE,
            keywords: None,
            modseq: ModSeq(1),
            internal_date: 0,
            save_date: 0,
            wire_size: self.sizes.get(uid).copied().unwrap_or(octets.len() as u64),
            size: octets.len() as u64,
            entry: entry(*uid),
            message: MessageId::from_bytes([0; 16]),
            content: ContentId::of(octets).into(),
            base: format!("base{uid}").into(),
            uidl: self.uidls.get(uid).map(|uidl| (*uidl).into()),
        });
        let validity = UidValidity::new(1_795_319_790).unwrap();
        let view = MailboxView::from_messages(INBOX, validity, messages.collect());
        let entry = MailboxEntry { view: Some(Arc::new(view)), special_use: None };
        Arc::new(Snapshot {
            account: AccountId::from_bytes([1; 16]),
            epoch: model::Epoch::new(1, self.grants),
            lsn: 1,
            mailboxes: [(MailboxName::inbox(), entry)].into_iter().collect(),
            subscriptions: Arc::default(),
            access: Arc::default(),
            metadata: Arc::default(),
            scripts: Arc::default(),
            pending_uids: 0,
            pending_uid_usage: Default::default(),
            missing_usage: Default::default(),
            shown: None,
            last_own: None,
            used_bytes: 0,
            quota: Arc::default(),
            messages: self.messages.len() as u64,
        })
    }
}

/// A message of exactly `octets` bytes, with a header and one line of text.
pub(crate) fn message_of(octets: usize) -> Vec<u8> {
    let mut message = b"Subject: a\r\n\r\n".to_vec();
    message.resize(octets - 2, b'x');
    message.extend_from_slice(b"\r\n");
    message
}

/// Runs a transcript. `C:` lines are sent, and `S:` lines must be exactly the responses, in order. A trailing
/// `...` matches any text, and trailing whitespace is ignored.
pub(crate) fn check(world: &mut World, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if let Some(output) = line.strip_prefix("C:") {
            let unheard = world.take_output();
            assert_eq!(unheard, "", "before {line}");
            world.feed(format!("{}\r\n", output.strip_prefix(' ').unwrap_or(output)).as_bytes());
        } else if let Some(expected) = line.strip_prefix("S:") {
            let expected = expected.strip_prefix(' ').unwrap_or(expected);
            let end = world.received.windows(2).position(|pair| pair == b"\r\n");
            let end = end.unwrap_or_else(|| panic!("expected {expected:?}, nothing came"));
            let received: Vec<u8> = world.received.drain(..end + 2).collect();
            let received = String::from_utf8_lossy(&received[..end]).trim_end().to_owned();
            match expected.strip_suffix("...") {
                Some(start) => {
                    assert!(received.starts_with(start), "expected {expected:?}, came {received:?}")
                }
                None => assert_eq!(received, expected),
            }
        } else {
            panic!("no script line: {line}");
        }
    }
    let rest = world.take_output();
    assert_eq!(rest, "", "after the script");
}

fn entry(uid: u32) -> EntryId {
    EntryId::from_bytes(u128::from(uid).to_be_bytes())
}
