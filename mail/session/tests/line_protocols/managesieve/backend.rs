//! The fake backend for ManageSieve, with in-memory scripts.

use std::sync::Arc;
use std::time::Duration;

use account::Snapshot;
use account::api::scripts::{EditScript, ScriptRefused};
use account::api::{AccountResponse, Change, Refused, Reply, Request};
use account::owner::ops::scripts::ShownScript;
use account::snapshot::scripts::Scripts;
use model::Stamp;
use session::managesieve::{ManageSieve, Options};
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, Connection, Input, LoggedIn, LoginFailed,
    RemoteLogin, Session, Ticket,
};

use crate::driver::{self, Backend, Driver, empty_snapshot};

pub(crate) type World = Driver<ManageSieve, ScriptStore>;

#[derive(Default)]
pub(crate) struct ScriptStore {
    pub(crate) scripts: Scripts,
    pub(crate) refuse: Option<Refused>,
    /// If true, another node owns the account.
    pub(crate) is_remote: bool,
    pub(crate) requests: Vec<String>,
}

pub(crate) fn connection() -> Connection {
    Connection { plaintext_without_tls: false, ..driver::connection() }
}

fn options() -> Options {
    Options {
        before_login: Duration::from_secs(60),
        idle: Duration::from_secs(1800),
        script_bytes_max: account::api::scripts::SCRIPT_BYTES_MAX as u64,
        login_failures_max: 3,
    }
}

impl World {
    /// A new session whose greeting has been sent.
    pub(crate) fn new(connection: Connection) -> Self {
        Self::start(|now| ManageSieve::new(now, connection, options()))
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
        self.session =
            ManageSieve::resumed(self.now, connection(), options(), self.backend.user(), &export).unwrap();
        // A resumed session processes its buffered input on the first event.
        self.handle(Input::HandoverCancelled);
        true
    }

    /// Replaces the session with the one that the owner creates after a handover.
    pub(crate) fn admit(&mut self, final_data: Option<Vec<u8>>) {
        let logged_in = LoggedIn { final_data, ..self.backend.user() };
        self.session = ManageSieve::handed_over(self.now, connection(), options(), logged_in);
        self.pump();
    }

    pub(crate) fn put_script(&mut self, name: &str, text: &str) -> String {
        self.command(&format!("PUTSCRIPT \"{name}\" {{{}+}}\r\n{text}", text.len()))
    }
}

impl Backend for ScriptStore {
    fn serve(&mut self, ticket: Ticket, request: BackendRequest) -> Vec<(Ticket, BackendReply)> {
        let reply = match request {
            BackendRequest::Auth(request) => BackendReply::Auth(self.authenticate(request)),
            BackendRequest::Account(request) => BackendReply::Account(self.request(request)),
            BackendRequest::CheckScript(text) => BackendReply::Checked(session::managesieve::check(
                &text,
                &sieve::UploadRules { granted: [].into(), can_send: true },
            )),
            other => panic!("ManageSieve does not ask {other:?}"),
        };
        vec![(ticket, reply)]
    }
}

impl ScriptStore {
    pub(crate) fn user(&self) -> LoggedIn {
        LoggedIn { user: "ada@example.org".to_owned(), snapshot: self.snapshot(), final_data: None }
    }

    fn authenticate(&mut self, request: AuthRequest) -> AuthReply {
        match request {
            AuthRequest::SaslStart { initial: Some(message), .. } => {
                self.login_reply(message == b"\0ada\0secret")
            }
            AuthRequest::SaslStart { .. } => AuthReply::Challenge(Vec::new()),
            AuthRequest::SaslResponse(response) if response == b"client first" => {
                AuthReply::Challenge(b"server first".to_vec())
            }
            AuthRequest::SaslResponse(response) if response == b"client final" => {
                match self.login_reply(true) {
                    AuthReply::LoggedIn(logged_in) => {
                        AuthReply::LoggedIn(LoggedIn { final_data: Some(b"v=x".to_vec()), ..logged_in })
                    }
                    other => other,
                }
            }
            AuthRequest::SaslResponse(response) => self.login_reply(response == b"\0ada\0secret"),
            AuthRequest::SaslCancel => AuthReply::Failed(LoginFailed::Credentials),
            AuthRequest::HandOver(hand_over) => {
                self.requests.push(format!("hand over {hand_over:?}"));
                AuthReply::Failed(LoginFailed::Unavailable("no node has the account".to_owned()))
            }
            other => panic!("ManageSieve does not ask {other:?}"),
        }
    }

    fn login_reply(&self, known: bool) -> AuthReply {
        if !known {
            AuthReply::Failed(LoginFailed::Credentials)
        } else if self.is_remote {
            let user = "ada@example.org".to_owned();
            AuthReply::Remote(RemoteLogin { user, final_data: Some(b"v=x".to_vec()) })
        } else {
            AuthReply::LoggedIn(self.user())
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
        Arc::new(Snapshot { scripts: Arc::new(self.scripts.clone()), ..empty_snapshot() })
    }
}
