//! The table of live sessions. It serves `roost who` and `roost kick`, counts sessions for the connection
//! limits, and signals sessions whose account moves.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use auth::app_password::AppPasswordId;
use model::AccountId;
use model::ownership::OwnerNode;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use session::SessionActivity;
use tokio::sync::watch;

use crate::cluster::departures::HandoverNotice;

/// Longer than a login takes, and than JMAP remembers one.
const REVOKED_REMEMBERED_FOR: Duration = Duration::from_secs(120);
const REVOKED: &str = "the app password was revoked";

/// A signal that a session must end or move.
#[derive(Clone, Debug, Default)]
pub enum SessionSignal {
    #[default]
    None,
    Kicked(&'static str),
    /// The account has another owner now.
    Moved,
    /// The account is being handed over, and the session can resume at the new owner.
    Handover(HandoverNotice),
}

/// The other end of a proxied session. Both nodes list the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProxyLink {
    /// The client is connected to `node`, under the id `session`.
    From { node: u8, session: String },
    /// The account is owned by `node`.
    To { node: u8 },
}

impl std::fmt::Display for ProxyLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::From { node, session } => write!(f, "from node {node} ({session})"),
            Self::To { node } => write!(f, "to node {node}"),
        }
    }
}

/// One session, for `roost who`.
#[derive(Clone, Debug, Serialize)]
pub struct LiveSessionInfo {
    pub session: String,
    pub protocol: &'static str,
    pub user: Option<String>,
    pub remote: IpAddr,
    pub tls: bool,
    pub since_unix_s: i64,
    pub command: &'static str,
    pub mailbox: Option<String>,
    /// The other end, if the session is proxied.
    pub via: Option<ProxyLink>,
}

/// The table of live sessions.
#[derive(Default)]
pub struct SessionTable {
    next: AtomicU64,
    sessions: Mutex<BTreeMap<u64, Entry>>,
    /// Changed only while `sessions` is locked.
    counts: Mutex<HashMap<SessionLimitKey, usize>>,
    /// For logins that were checked before the revocation, and have no session yet.
    revoked: Mutex<HashMap<AppPasswordId, Instant>>,
    logins_version: AtomicU64,
}

/// The limit that a session counts against.
#[derive(PartialEq, Eq, Hash)]
enum SessionLimitKey {
    Address(IpAddr),
    User { name: String, protocol: &'static str },
}

impl SessionLimitKey {
    /// `None` for LMTP, which never logs in, and for a proxied session, which is counted at the owner.
    fn of(who: &LiveSessionInfo) -> Option<Self> {
        match &who.user {
            None => (who.protocol != "lmtp").then_some(Self::Address(who.remote)),
            Some(user) => (!matches!(who.via, Some(ProxyLink::To { .. })))
                .then(|| Self::User { name: user.clone(), protocol: who.protocol }),
        }
    }
}

struct Entry {
    who: LiveSessionInfo,
    end: watch::Sender<SessionSignal>,
    /// The account, and its owner when the session began to use it.
    account: Option<(AccountId, OwnerNode)>,
    /// Known only to the node that has checked the login.
    app_password: Option<AppPasswordId>,
}

/// A session's entry in the table. Dropping the handle removes the entry.
pub struct SessionRegistration {
    sessions: Arc<SessionTable>,
    number: u64,
    pub end: watch::Receiver<SessionSignal>,
}

impl SessionTable {
    /// Registers a session. `run` distinguishes this process's session ids from those of other runs.
    pub fn register(
        self: &Arc<Self>,
        run: u32,
        protocol: &'static str,
        remote: IpAddr,
        tls: bool,
    ) -> SessionRegistration {
        self.register_via(run, protocol, remote, tls, None)
    }

    /// Registers a session that may be proxied from another node.
    pub fn register_via(
        self: &Arc<Self>,
        run: u32,
        protocol: &'static str,
        remote: IpAddr,
        tls: bool,
        via: Option<ProxyLink>,
    ) -> SessionRegistration {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, end) = watch::channel(SessionSignal::None);
        let who = LiveSessionInfo {
            session: format!("{run:08x}-{number:x}"),
            protocol,
            user: None,
            remote,
            tls,
            since_unix_s: crate::time::unix_s(),
            command: "waiting",
            mailbox: None,
            via,
        };

        let mut sessions = self.lock();
        self.recount(None, SessionLimitKey::of(&who));
        sessions.insert(number, Entry { who, end: sender, account: None, app_password: None });
        drop(sessions);
        SessionRegistration { sessions: Arc::clone(self), number, end }
    }

    pub fn list(&self) -> Vec<LiveSessionInfo> {
        self.lock().values().map(|entry| entry.who.clone()).collect()
    }

    pub fn total(&self) -> usize {
        self.lock().len()
    }

    pub fn count(&self, protocol: &str) -> usize {
        self.lock().values().filter(|entry| entry.who.protocol == protocol).count()
    }

    /// The number of a user's sessions that this node serves in one protocol.
    pub fn count_of(&self, user: &str, protocol: &'static str) -> usize {
        self.counts().get(&SessionLimitKey::User { name: user.to_owned(), protocol }).copied().unwrap_or(0)
    }

    /// Signals the sessions whose account has changed owner, and returns their number. If `may_follow`,
    /// locally served sessions resume at the new owner instead of ending.
    pub fn end_moved(&self, may_follow: bool, has_moved: impl Fn(AccountId, OwnerNode) -> bool) -> usize {
        let sessions = self.lock();
        let moved = |entry: &&Entry| entry.account.is_some_and(|(account, was)| has_moved(account, was));

        let mut count = 0;
        for entry in sessions.values().filter(moved) {
            let is_here = entry.account.is_some_and(|(_, was)| was == OwnerNode::Local);
            let end = if may_follow && is_here {
                SessionSignal::Handover(HandoverNotice::already_moved())
            } else {
                SessionSignal::Moved
            };
            entry.end.send_replace(end);
            count += 1;
        }
        count
    }

    /// Sends a handover notice to the locally served sessions of a bucket. Returns their number.
    pub fn notify_handover(&self, bucket: u16, handover: &HandoverNotice) -> usize {
        let sessions = self.lock();
        let theirs = |entry: &&Entry| {
            entry
                .account
                .is_some_and(|(account, owner)| account.bucket() == bucket && owner == OwnerNode::Local)
        };
        let mut count = 0;
        for entry in sessions.values().filter(theirs) {
            entry.end.send_replace(SessionSignal::Handover(handover.clone()));
            count += 1;
        }
        count
    }

    /// The number of unauthenticated connections from an address, excluding LMTP.
    pub fn unauthenticated_count(&self, remote: IpAddr) -> usize {
        self.counts().get(&SessionLimitKey::Address(remote)).copied().unwrap_or(0)
    }

    /// Ends all authenticated sessions.
    pub fn kick_all(&self, why: &'static str) {
        let sessions = self.lock();
        for entry in sessions.values().filter(|entry| entry.who.user.is_some()) {
            entry.end.send_replace(SessionSignal::Kicked(why));
        }
    }

    /// Ends the sessions of a user. Returns how many there were.
    pub fn kick(&self, user: &str, why: &'static str) -> usize {
        self.kick_if(why, |who| who.user.as_deref() == Some(user))
    }

    /// Like [`Self::kick`], but spares JMAP's connections, which find the account anew for each request.
    pub fn kick_bound(&self, user: &str, why: &'static str) {
        self.kick_if(why, |who| who.user.as_deref() == Some(user) && who.protocol != "jmap");
    }

    fn kick_if(&self, why: &'static str, is_meant: impl Fn(&LiveSessionInfo) -> bool) -> usize {
        let sessions = self.lock();
        let mut count = 0;
        for entry in sessions.values().filter(|entry| is_meant(&entry.who)) {
            entry.end.send_replace(SessionSignal::Kicked(why));
            count += 1;
        }
        count
    }

    /// Records the app password of a session's latest login. `session` is [`SessionRegistration::id`].
    pub fn set_app_password(&self, session: &str, password: Option<AppPasswordId>) {
        let number = session.rsplit('-').next().and_then(|number| u64::from_str_radix(number, 16).ok());
        let mut sessions = self.lock();
        let Some(entry) = number.and_then(|number| sessions.get_mut(&number)) else { return };

        entry.app_password = password;
        if password.is_some_and(|password| self.is_revoked(password)) {
            entry.end.send_replace(SessionSignal::Kicked(REVOKED));
        }
    }

    /// Ends the sessions that have logged in with an app password.
    pub fn revoke(&self, password: AppPasswordId) {
        {
            let mut revoked = self.revoked.lock();
            revoked.retain(|_, since| since.elapsed() < REVOKED_REMEMBERED_FOR);
            revoked.insert(password, crate::time::now());
        }
        for entry in self.lock().values().filter(|entry| entry.app_password == Some(password)) {
            entry.end.send_replace(SessionSignal::Kicked(REVOKED));
        }
    }

    /// Whether an app password has just been revoked.
    pub fn is_revoked(&self, password: AppPasswordId) -> bool {
        self.revoked.lock().get(&password).is_some_and(|since| since.elapsed() < REVOKED_REMEMBERED_FOR)
    }

    /// A login that was checked under an earlier version must be checked again.
    pub fn logins_version(&self) -> u64 {
        self.logins_version.load(Ordering::Acquire)
    }

    /// Covers the clients that have no connection open.
    pub fn forget_logins(&self) {
        self.logins_version.fetch_add(1, Ordering::AcqRel);
    }

    /// Edits a session's entry and updates the limit counters.
    fn edit(&self, number: u64, change: impl FnOnce(&mut LiveSessionInfo)) {
        if let Some(entry) = self.lock().get_mut(&number) {
            let before = SessionLimitKey::of(&entry.who);
            change(&mut entry.who);
            self.recount(before, SessionLimitKey::of(&entry.who));
        }
    }

    fn recount(&self, before: Option<SessionLimitKey>, after: Option<SessionLimitKey>) {
        if before == after {
            return;
        }
        let mut counts = self.counts();
        if let Some((key, count @ 2..)) = before.and_then(|key| counts.remove_entry(&key)) {
            counts.insert(key, count - 1);
        }
        if let Some(key) = after {
            *counts.entry(key).or_default() += 1;
        }
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<SessionLimitKey, usize>> {
        self.counts.lock()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Entry>> {
        self.sessions.lock()
    }
}

impl SessionRegistration {
    /// The session id used in the log.
    pub fn id(&self) -> String {
        self.sessions.lock().get(&self.number).map(|entry| entry.who.session.clone()).unwrap_or_default()
    }

    /// Binds the session to an account, so that it is signalled when the owner changes. Clears pending
    /// signals about a previous owner.
    pub fn bind(&self, account: AccountId, owner: OwnerNode) {
        if let Some(entry) = self.sessions.lock().get_mut(&self.number) {
            entry.account = Some((account, owner));
            entry.end.send_if_modified(|end| {
                // No notice is lost: a session checks for a handover after it binds.
                if matches!(end, SessionSignal::Moved | SessionSignal::Handover(_)) {
                    *end = SessionSignal::None;
                }
                false
            });
        }
    }

    /// Detaches the session from its user and account.
    pub fn unbind(&self) {
        self.sessions.edit(self.number, |who| {
            who.user = None;
            who.mailbox = None;
        });
        if let Some(entry) = self.sessions.lock().get_mut(&self.number) {
            entry.account = None;
            entry.app_password = None;
            entry.end.send_replace(SessionSignal::None);
        }
    }

    pub fn set_remote(&self, remote: IpAddr) {
        self.sessions.edit(self.number, |who| who.remote = remote);
    }

    /// Marks the session as proxied to `node`.
    pub fn mark_proxied(&self, user: String, node: u8) {
        self.sessions.edit(self.number, |who| {
            who.user = Some(user);
            who.command = "carried";
            who.via = Some(ProxyLink::To { node });
        });
    }

    /// Marks the session as served locally, after its account moved to this node.
    pub fn mark_local(&self) {
        self.sessions.edit(self.number, |who| {
            who.via = None;
        });
    }

    /// Takes the pending signal after `end` has changed. Each signal is returned once.
    pub fn take_signal(&mut self) -> SessionSignal {
        self.end.mark_unchanged();
        let mut told = SessionSignal::None;
        if let Some(entry) = self.sessions.lock().get(&self.number) {
            entry.end.send_if_modified(|end| {
                told = std::mem::take(end);
                false
            });
        }
        told
    }

    /// A sender that lets another task signal this session.
    pub fn signal_sender(&self) -> watch::Sender<SessionSignal> {
        let ender = self.sessions.lock().get(&self.number).map(|entry| entry.end.clone());
        // The entry exists for as long as this handle does.
        ender.unwrap_or_default()
    }

    pub fn update(&self, doing: SessionActivity, tls: bool) {
        self.sessions.edit(self.number, |who| {
            who.user = doing.user;
            who.command = doing.command;
            who.mailbox = doing.mailbox;
            who.tls = tls;
        });
    }
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        let mut sessions = self.sessions.lock();
        self.sessions
            .recount(sessions.remove(&self.number).and_then(|entry| SessionLimitKey::of(&entry.who)), None);
    }
}
