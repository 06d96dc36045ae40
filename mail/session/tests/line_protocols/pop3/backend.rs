//! The fake backend for POP3, with an in-memory maildrop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use account::api::{AccountResponse, Change, Expunge, Refused, Reply, Request, Scan};
use account::snapshot::MailboxEntry;
use account::{MailboxView, MessageView, Snapshot};
use model::{ContentId, EntryId, MailboxId, MailboxName, MessageId, ModSeq, SystemFlags, Uid, UidValidity};
use session::pop3::{Options, Pop3};
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, Connection, Input, LockRefused, LoggedIn,
    LoginFailed, Read, ReadFailed, ReadReply, RemoteLogin, Session, Ticket,
};

use crate::driver::{Backend, Driver, connection, empty_snapshot};

pub(crate) const INBOX: MailboxId = MailboxId::from_bytes([7; 16]);

pub(crate) type World = Driver<Pop3, Maildrop>;

#[derive(Default)]
pub(crate) struct Maildrop {
    /// Log of SASL and handover requests.
    pub(crate) requests: Vec<String>,
    pub(crate) messages: BTreeMap<u32, Vec<u8>>,
    /// External deliveries that the next scan finds.
    pub(crate) unseen: BTreeMap<u32, Vec<u8>>,
    pub(crate) uidls: BTreeMap<u32, &'static str>,
    pub(crate) removed: Vec<u32>,
    pub(crate) reads: usize,
    /// The number of times the account's bucket was granted again, which determines the epoch.
    pub(crate) grants: u32,
    pub(crate) lock: Option<LockRefused>,
    pub(crate) login: Option<LoginFailed>,
    /// If true, another node owns the account.
    pub(crate) is_remote: bool,
    pub(crate) observe: Option<Refused>,
    pub(crate) expunge: Option<Refused>,
    /// By UID, the number of readable bytes and the result of reading past them. `Ok` means end of file.
    pub(crate) readable: BTreeMap<u32, (u64, Result<(), ReadFailed>)>,
    /// By UID, a size to report instead of the real one.
    pub(crate) sizes: BTreeMap<u32, u64>,
}

pub(crate) fn options() -> Options {
    Options {
        before_login: Duration::from_secs(60),
        idle: Duration::from_secs(600),
        replaces_nuls: false,
        ends_headers: false,
        uidl_format: "%08Xu%08Xv".to_owned(),
        lock: true,
        sets_seen: false,
        login_failures_max: 10,
    }
}

impl World {
    pub(crate) fn with(connection: Connection, options: Options) -> Self {
        let mut world = Self::start(|now| Pop3::new(now, connection, options));
        assert_eq!(world.take_output(), "+OK mx.example.org POP3 Roost ready\r\n");
        world
    }

    /// Replaces the session with the one that the owner creates after a handover.
    pub(crate) fn admit(&mut self) {
        let logged_in = self.backend.user();
        self.session = Pop3::handed_over(self.now, connection(), options(), logged_in);
        self.pump();
    }

    /// Exports and resumes the session. Returns `false` if it is not at a command boundary.
    pub(crate) fn relocate(&mut self) -> bool {
        let snapshot = self.backend.snapshot();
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
        world.backend.messages.insert(3, message_of(120));
        world.backend.messages.insert(5, message_of(200));
        world
    }

    pub(crate) fn logged_in(mut self) -> Self {
        self.feed(b"USER ada\r\nPASS secret\r\n");
        let output = self.take_output();
        assert!(output.starts_with("+OK") && output.contains("Maildrop has"), "{output}");
        self
    }
}

impl Backend for Maildrop {
    fn serve(&mut self, ticket: Ticket, request: BackendRequest) -> Vec<(Ticket, BackendReply)> {
        let reply = match request {
            BackendRequest::Auth(request) => BackendReply::Auth(self.authenticate(request)),
            BackendRequest::LockMaildrop => BackendReply::Locked(self.lock.map_or(Ok(()), Err)),
            BackendRequest::Account(request) => BackendReply::Account(self.request(request)),
            BackendRequest::Read(read) => self.read(read),
            other => panic!("POP3 does not ask {other:?}"),
        };
        vec![(ticket, reply)]
    }
}

impl Maildrop {
    pub(crate) fn user(&self) -> LoggedIn {
        LoggedIn { user: "ada@example.org".to_owned(), snapshot: self.snapshot(), final_data: None }
    }

    fn authenticate(&mut self, request: AuthRequest) -> AuthReply {
        match request {
            AuthRequest::Login { user, password } => {
                let known =
                    user == b"ada" && password.0 == b"secret" || user == b"eve" && password.0 == b" a b ";
                self.login_reply(known)
            }
            AuthRequest::SaslStart { mechanism, initial } => {
                self.requests.push(format!("{mechanism} {initial:?}"));
                match (mechanism.as_str(), initial) {
                    ("PLAIN", Some(message)) => self.login_reply(message == b"\0ada\0secret"),
                    (_, _) => AuthReply::Challenge(Vec::new()),
                }
            }
            AuthRequest::SaslResponse(response) if response == b"client first" => {
                AuthReply::Challenge(b"server first".to_vec())
            }
            AuthRequest::SaslResponse(response) if response == b"client final" => {
                match self.login_reply(true) {
                    AuthReply::LoggedIn(logged_in) => {
                        AuthReply::LoggedIn(LoggedIn { final_data: Some(b"v=yes".to_vec()), ..logged_in })
                    }
                    AuthReply::Remote(elsewhere) => {
                        AuthReply::Remote(RemoteLogin { final_data: Some(b"v=yes".to_vec()), ..elsewhere })
                    }
                    other => other,
                }
            }
            AuthRequest::SaslResponse(response) => self.login_reply(response == b"\0ada\0secret"),
            AuthRequest::SaslCancel => {
                self.requests.push("cancel".to_owned());
                AuthReply::Failed(LoginFailed::Credentials)
            }
            AuthRequest::HandOver(hand_over) => {
                self.requests.push(format!("hand over {hand_over:?}"));
                AuthReply::Failed(LoginFailed::Unavailable("no node has the account".to_owned()))
            }
            AuthRequest::SetClientAddress(_) => panic!("the client is not a trusted proxy"),
        }
    }

    fn login_reply(&mut self, known: bool) -> AuthReply {
        match self.login.clone() {
            None if known && self.is_remote => {
                AuthReply::Remote(RemoteLogin { user: "ada@example.org".to_owned(), final_data: None })
            }
            Some(failed) => AuthReply::Failed(failed),
            None if !known => AuthReply::Failed(LoginFailed::Credentials),
            None => AuthReply::LoggedIn(self.user()),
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
        self.reads += 1;
        if let Read::Whole { messages, .. } = &read {
            let whole = messages.iter().map_while(|message| {
                let uid = message.uid.get();
                let is_sound = !self.readable.contains_key(&uid);
                self.messages.get(&uid).filter(|octets| is_sound && octets.len() as u64 == message.wire_size)
            });
            return BackendReply::Read(ReadReply::Octets(Ok(whole.flatten().copied().collect())));
        }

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
            epoch: model::Epoch::new(1, 1 + self.grants),
            mailboxes: [(MailboxName::inbox(), entry)].into_iter().collect(),
            messages: self.messages.len() as u64,
            ..empty_snapshot()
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
