//! Test driver for ManageSieve, with one client and in-memory scripts.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use account::Snapshot;
use account::api::scripts::{EditScript, ScriptRefused};
use account::api::{AccountResponse, Change, Refused, Reply, Request};
use account::owner::ops::scripts::ShownScript;
use account::snapshot::scripts::Scripts;
use model::{AccountId, Stamp};
use session::managesieve::{ManageSieve, Options};
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, CloseReason, Connection, Input, LoggedIn,
    LoginFailed, Output, RemoteLogin, Session, Ticket,
};

pub(crate) struct World {
    pub(crate) session: ManageSieve,
    pub(crate) now: Instant,
    received: Vec<u8>,
    pub(crate) closed: Option<CloseReason>,
    pub(crate) scripts: Scripts,
    pub(crate) refuse: Option<Refused>,
    /// If true, another node owns the account.
    pub(crate) is_remote: bool,
    pub(crate) requests: Vec<String>,
    /// If true, backend requests are saved in `held` for the test to reply to.
    pub(crate) holds: bool,
    pub(crate) held: Vec<(Ticket, BackendRequest)>,
}

pub(crate) fn connection() -> Connection {
    Connection {
        remote: IpAddr::V4(Ipv4Addr::LOCALHOST),
        tls: false,
        tls_available: true,
        plaintext_without_tls: false,
        may_forward: false,
        may_compress: false,
        may_unauthenticate: false,
        hidden_capabilities: Default::default(),
        mechanisms_plain: ["SCRAM-SHA-256".to_owned()].into(),
        mechanisms_tls: ["SCRAM-SHA-256".to_owned(), "PLAIN".to_owned()].into(),
        host: "mx.example.org".into(),
    }
}

fn options() -> Options {
    Options {
        before_login: Duration::from_secs(60),
        idle: Duration::from_secs(1800),
        script_bytes_max: account::api::scripts::SCRIPT_BYTES_MAX as u64,
        login_failures_max: 3,
    }
}

#[expect(clippy::disallowed_methods, reason = "the test clock needs an initial Instant")]
fn start() -> Instant {
    Instant::now()
}

impl World {
    /// A new session whose greeting has been sent.
    pub(crate) fn new(connection: Connection) -> Self {
        let now = start();
        let mut world = Self {
            session: ManageSieve::new(now, connection, options()),
            now,
            received: Vec::new(),
            closed: None,
            scripts: Scripts::default(),
            refuse: None,
            is_remote: false,
            requests: Vec::new(),
            holds: false,
            held: Vec::new(),
        };
        world.pump();
        world
    }

    pub(crate) fn logged_in() -> Self {
        let mut world = Self::new(Connection { tls: true, ..connection() });
        world.take_output();
        // "\0ada\0secret"
        let output = world.command("AUTHENTICATE \"PLAIN\" \"AGFkYQBzZWNyZXQ=\"");
        assert_eq!(output, "OK \"Logged in\"\r\n");
        world
    }

    /// Exports and resumes the session. Returns `false` if it is not at a command boundary.
    pub(crate) fn relocate(&mut self) -> bool {
        self.handle(Input::HandoverStarted);
        let Some(export) = self.session.export(self.now) else { return false };
        self.session = ManageSieve::resumed(self.now, connection(), options(), self.user(), &export).unwrap();
        // A resumed session processes its buffered input on the first event.
        self.handle(Input::HandoverCancelled);
        true
    }

    /// Replaces the session with the one that the owner creates after a handover.
    pub(crate) fn admit(&mut self, final_data: Option<Vec<u8>>) {
        let logged_in = LoggedIn { final_data, ..self.user() };
        self.session = ManageSieve::handed_over(self.now, connection(), options(), logged_in);
        self.pump();
    }

    fn user(&self) -> LoggedIn {
        LoggedIn { user: "ada@example.org".to_owned(), snapshot: self.snapshot(), final_data: None }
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

    /// Sends a command and returns the response.
    pub(crate) fn command(&mut self, command: &str) -> String {
        self.feed(format!("{command}\r\n").as_bytes());
        self.take_output()
    }

    pub(crate) fn put_script(&mut self, name: &str, text: &str) -> String {
        self.command(&format!("PUTSCRIPT \"{name}\" {{{}+}}\r\n{text}", text.len()))
    }

    fn pump(&mut self) {
        loop {
            match self.session.poll() {
                Some(Output::Switch(..)) => panic!("only IMAP switches"),
                Some(_) if self.closed.is_some() => panic!("output after close"),
                Some(Output::Send(bytes)) => self.received.extend_from_slice(&bytes),
                Some(Output::Request(ticket, request)) if self.holds => self.held.push((ticket, request)),
                Some(Output::Request(ticket, request)) => {
                    let answer = self.answer(request);
                    self.session.handle(self.now, Input::Answered(ticket, answer));
                }
                Some(Output::StartTls) => self.session.handle(self.now, Input::TlsStarted),
                Some(Output::Close(closing)) => self.closed = Some(closing),
                None => {
                    self.session.handle(self.now, Input::Drained);
                    return;
                }
            }
        }
    }

    fn answer(&mut self, backend_request: BackendRequest) -> BackendReply {
        match backend_request {
            BackendRequest::Auth(AuthRequest::SaslStart { initial: Some(message), .. }) => {
                self.login_reply(message == b"\0ada\0secret")
            }
            BackendRequest::Auth(AuthRequest::SaslStart { .. }) => {
                BackendReply::Auth(AuthReply::Challenge(Vec::new()))
            }
            BackendRequest::Auth(AuthRequest::SaslResponse(response)) if response == b"client first" => {
                BackendReply::Auth(AuthReply::Challenge(b"server first".to_vec()))
            }
            BackendRequest::Auth(AuthRequest::SaslResponse(response)) if response == b"client final" => {
                match self.login_reply(true) {
                    BackendReply::Auth(AuthReply::LoggedIn(logged_in)) => {
                        BackendReply::Auth(AuthReply::LoggedIn(LoggedIn {
                            final_data: Some(b"v=x".to_vec()),
                            ..logged_in
                        }))
                    }
                    other => other,
                }
            }
            BackendRequest::Auth(AuthRequest::SaslResponse(response)) => {
                self.login_reply(response == b"\0ada\0secret")
            }
            BackendRequest::Auth(AuthRequest::SaslCancel) => {
                BackendReply::Auth(AuthReply::Failed(LoginFailed::Credentials))
            }
            BackendRequest::Auth(AuthRequest::HandOver(hand_over)) => {
                self.requests.push(format!("hand over {hand_over:?}"));
                BackendReply::Auth(AuthReply::Failed(LoginFailed::Unavailable(
                    "no node has the account".to_owned(),
                )))
            }
            BackendRequest::Account(request) => BackendReply::Account(self.request(request)),
            BackendRequest::CheckScript(text) => BackendReply::Checked(session::managesieve::check(&text)),
            other => panic!("ManageSieve does not ask {other:?}"),
        }
    }

    fn login_reply(&self, known: bool) -> BackendReply {
        if !known {
            BackendReply::Auth(AuthReply::Failed(LoginFailed::Credentials))
        } else if self.is_remote {
            let user = "ada@example.org".to_owned();
            BackendReply::Auth(AuthReply::Remote(RemoteLogin { user, final_data: Some(b"v=x".to_vec()) }))
        } else {
            BackendReply::Auth(AuthReply::LoggedIn(self.user()))
        }
    }

    fn request(&mut self, request: Request) -> Result<AccountResponse, Refused> {
        if let Some(refused) = self.refuse.take() {
            return Err(refused);
        }
        match request {
            Request::Change(Change::Annotate { mailbox: None, changes }) => assert_eq!(changes, []),
            Request::Change(Change::EditScript(edit)) => self.edit(edit).map_err(Refused::Script)?,
            other => panic!("ManageSieve does not want {other:?}"),
        }
        Ok(AccountResponse { reply: Reply::Done, snapshot: self.snapshot() })
    }

    fn edit(&mut self, edit: EditScript) -> Result<(), ScriptRefused> {
        let all = &mut self.scripts.all;
        match edit {
            EditScript::Put { name, text } => {
                let name = name.as_str().to_owned();
                all.retain(|script| script.name != name);
                all.push(ShownScript { name, text, stamp: Stamp::ZERO, active: false, copy_of: None });
                all.sort_by(|one, other| one.name.cmp(&other.name));
            }
            EditScript::Delete { name } => {
                let at = all.iter().position(|script| script.name == name.as_str());
                let at = at.ok_or(ScriptRefused::Missing)?;
                if all[at].active {
                    return Err(ScriptRefused::Active);
                }
                all.remove(at);
            }
            EditScript::Rename { from, to } => {
                let script = all.iter_mut().find(|script| script.name == from.as_str());
                script.ok_or(ScriptRefused::Missing)?.name = to.as_str().to_owned();
            }
            EditScript::Activate { name } => {
                let name = name.map(|name| name.as_str().to_owned());
                all.iter_mut().for_each(|script| script.active = name.as_ref() == Some(&script.name));
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::new(Snapshot {
            account: AccountId::from_bytes([1; 16]),
            epoch: model::Epoch::new(1, 1),
            lsn: 1,
            mailboxes: Default::default(),
            subscriptions: Arc::default(),
            access: Arc::default(),
            metadata: Arc::default(),
            scripts: Arc::new(self.scripts.clone()),
            pending_uids: 0,
            pending_uid_usage: Default::default(),
            missing_usage: Default::default(),
            shown: None,
            last_own: None,
            used_bytes: 0,
            quota: Arc::default(),
            messages: 0,
        })
    }
}
