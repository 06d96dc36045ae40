//! The backend of the protocol state machines. It serves a session's requests from the user databases, the
//! accounts, the spool and the message files.
//!
//! Volume I/O runs on dedicated threads ([`crate::volume::io_pool`]). The backend also keeps a session's state
//! between requests: the SASL exchange, the incoming message and the open message file.

mod open;
mod outcomes;
mod read;
mod spool;
mod virtual_mailboxes;

use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use account::api::{AccountResponse, Reply};
use account::reader::Reader;
use account::{Refused, Request, Snapshot};
use auth::{LoginContext, LoginVerdict, SaslExchange, SaslProgress, UserRecord};
use bytes::Bytes;
use codec::imap::capability::HiddenCapabilities;
use futures::future::{BoxFuture, OptionFuture};
use locking::LeaseState;
use model::ownership::OwnerNode;
use model::rights::AclPrincipal;
use model::user::account_id;
use model::{AccountId, EntryId, MailboxId, MailboxName};
use rpc::relay::{Login, Pipe, RelayOpen};
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, DeliveryReply, DeliveryRequest, Envelope, HandOver,
    LockRefused, LoggedIn, LoginFailed, PendingLogin, ReadFailed, ReadReply, RecipientId, RecipientRefused,
    RemoteLogin, SharedRequest, Ticket,
};
use store::body::Body;
use store::spool::Incoming;

use crate::accounts::Account;
use crate::accounts::maildrop::{MaildropClaimant, MaildropGuard};
use crate::accounts::observers::recorded_changes::PendingChange;
use crate::accounts::registry::usage::SessionGuard;
use crate::budgets::shares::SessionShare;
use crate::deliverer::{Deliverer, RecipientBatch, RecipientDelivery, urgency_of};
use crate::frontend::shared_mailbox::{ActingUser, SharedSessionLinks};
use crate::services::Services;
use crate::telemetry::activity::{Activity, ActivityKind};
use crate::telemetry::deferrals::ServiceStep;
use crate::time;

/// How long an IMAP command waits for the scripts that it has triggered. They continue in the background.
const IMAP_SCRIPTS_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// The account of an authenticated session.
pub struct SessionAccount {
    pub account: Arc<Account>,
    pub user: String,
    /// The last known state, which outlives the open account. It serves reads while the site has no quorum.
    known: LastKnownState,
    guard: SessionGuard,
}

/// An account's last snapshot and reader. Both reflect only committed changes (L-CM1).
struct LastKnownState {
    snapshot: Option<Arc<Snapshot>>,
    reader: Option<Reader>,
}

impl SessionAccount {
    fn new(account: Arc<Account>, user: String) -> Self {
        let known = LastKnownState { snapshot: account.snapshot(), reader: account.reader() };
        Self { known, guard: account.activity.join(), account, user }
    }

    /// Records which mailbox the session has selected.
    pub fn set_selected(&mut self, mailbox: Option<&str>) {
        self.guard.select(mailbox.and_then(|name| MailboxName::new(name).ok()));
    }

    /// The current snapshot, or the last known one if the account is no longer open here.
    pub fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.account.snapshot().or_else(|| self.known.snapshot.clone())
    }

    /// Stores `snapshot` and the current reader as the last known state.
    pub fn update_snapshot(&mut self, snapshot: &Arc<Snapshot>) {
        self.known.snapshot = Some(Arc::clone(snapshot));
        if let Some(reader) = self.account.reader() {
            self.known.reader = Some(reader);
        }
    }
}

/// Whether the lease allows a session's output to be sent to the client (L-LE1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputPermission {
    Yes,
    /// Only after the client has been warned that the data may be stale.
    Marked,
    /// Undecided: the output has to wait.
    Later,
    No,
}

/// Executes the backend requests of one session.
pub struct Backend {
    pub services: Arc<Services>,
    facts: LoginContext,
    pub joined: Option<SessionAccount>,
    exchange: Option<Box<SaslExchange>>,
    incoming: Option<Incoming>,
    recipients: Vec<UserRecord>,
    maildrop: Option<MaildropGuard>,
    share: Option<Arc<SessionShare>>,
    open_body: Option<OpenBody>,
    /// Recipients of the current message whose accounts are on other nodes.
    gathering: Option<Arc<RecipientBatch>>,
    /// What the latest request to the account was for.
    account_step: ServiceStep,
    /// The session id.
    session: String,
    /// True if a lease has ended since the session attached to its account. Its view must not be served under
    /// a later lease.
    pub cut: bool,
    pub(crate) shared_sessions: SharedSessionLinks,
    /// The authenticated user, if the session accesses another user's account.
    pub guest: Option<AclPrincipal>,
    pub may_unauthenticate: bool,
    pub hidden_capabilities: HiddenCapabilities,
    pub(crate) virtual_use: virtual_mailboxes::VirtualUse,
}

/// A connection to the owning node that now runs a session.
pub struct ProxyUpstream {
    pub account: AccountId,
    pub generation: catalog::Generation,
    pub user: String,
    pub node: u8,
    pub pipe: Pipe,
}

/// The final result of a backend request.
pub enum BackendOutcome {
    Answer(BackendReply),
    /// The session continues on another node, so no local reply is needed.
    Proxied(Box<ProxyUpstream>),
}

/// Where an authenticated user's account is. Both variants carry the user name.
pub enum LocatedAccount {
    Local(Arc<Account>, String),
    Remote(String),
}

/// A session that was opened at its account's owner.
pub enum OpenedAtOwner {
    /// This node is the owner. Holds the account and the user name.
    Local(Arc<Account>, String),
    Proxied(Box<ProxyUpstream>),
}

/// The result of one asynchronous step of a backend request.
pub enum BackendStep {
    /// The POP3 session that held the maildrop has ended.
    MaildropReleased,
    Answer(BackendReply),
    /// The next state of a SASL exchange. `None` if the mechanism is unavailable.
    Sasl(Option<Box<(SaslExchange, SaslProgress)>>),
    Login(LoginVerdict),
    Opened(Result<LocatedAccount, LoginFailed>),
    Proxied(Box<ProxyUpstream>),
    Octets(Result<Bytes, ReadFailed>, Option<OpenBody>),
    Recipient(Result<UserRecord, RecipientRefused>),
}

/// The message that a session is reading. The body keeps the read position.
pub type OpenBody = (MailboxId, EntryId, Box<Body>);

pub type BackendFuture = BoxFuture<'static, (Ticket, BackendStep)>;

impl Backend {
    /// Creates the backend of a session that another node has authenticated.
    pub fn admitted(
        services: Arc<Services>,
        service: &'static str,
        remote: IpAddr,
        tls: bool,
        account: Arc<Account>,
        user: String,
        session: String,
    ) -> Self {
        let mut backend = Self::new(services, LoginContext::direct(service, remote, tls), session);
        backend.joined = Some(SessionAccount::new(account, user));
        backend
    }

    pub fn new(services: Arc<Services>, facts: LoginContext, session: String) -> Self {
        Self {
            services,
            facts,
            joined: None,
            exchange: None,
            incoming: None,
            recipients: Vec::new(),
            maildrop: None,
            open_body: None,
            share: None,
            gathering: None,
            account_step: ServiceStep::Scan,
            session,
            cut: false,
            shared_sessions: SharedSessionLinks::default(),
            guest: None,
            may_unauthenticate: false,
            hidden_capabilities: HiddenCapabilities::default(),
            virtual_use: Default::default(),
        }
    }

    /// Releases the local account because the session is moving to the new owner.
    pub fn detach(&mut self) {
        if let Some(maildrop) = self.maildrop.take() {
            maildrop.release_for_move();
        }
        self.joined = None;
        self.open_body = None;
        self.share = None;
        self.shared_sessions = SharedSessionLinks::default();
    }

    /// Locks the maildrop for an authenticated session. Returns false if another session holds the lock or
    /// held it in the meantime.
    pub fn take_maildrop(&mut self, taker: MaildropClaimant) -> bool {
        self.maildrop = self.joined.as_ref().and_then(|joined| joined.account.locks.maildrop.try_lock(taker));
        self.maildrop.is_some()
    }

    /// Builds the request that opens this session on another node.
    pub fn open_request(&self, user: String, login: Login, unread: Bytes) -> RelayOpen {
        let LoginContext { remote, tls, .. } = self.facts;
        RelayOpen {
            login_fields: None,
            user,
            remote,
            tls,
            session: self.session.clone(),
            login,
            unread,
            moves: true,
            may_compress: true,
            may_unauthenticate: self.may_unauthenticate,
            hidden_capabilities: self.hidden_capabilities.names(),
            known: 0,
        }
    }

    /// Checks the lease. Call this before sending any output to the client (L-LE1).
    pub fn output_permission(&self) -> OutputPermission {
        let Some(joined) = &self.joined else { return OutputPermission::Yes };
        if !self.cut && joined.account.may_serve() {
            return OutputPermission::Yes;
        }
        match self.services.router.lease_state() {
            LeaseState::Frozen => OutputPermission::Marked,
            LeaseState::Probing | LeaseState::Returning => OutputPermission::Later,
            LeaseState::Held | LeaseState::Over => OutputPermission::No,
        }
    }

    /// The user on whose behalf this session acts.
    pub(crate) fn acting(&self) -> ActingUser {
        let owner =
            || ActingUser::Owner(self.joined.as_ref().map(|joined| joined.user.clone()).unwrap_or_default());
        self.guest.clone().map_or_else(owner, ActingUser::Guest)
    }

    pub fn is_tls(&self) -> bool {
        self.facts.tls
    }

    pub fn tls_started(&mut self) {
        self.facts.tls = true;
    }

    /// Starts a backend request. If it needs a reply, returns a future whose result must be passed to
    /// [`complete`](Self::complete).
    pub async fn submit(&mut self, ticket: Ticket, backend_request: BackendRequest) -> Option<BackendFuture> {
        if !matches!(backend_request, BackendRequest::Read(_)) {
            self.release_share();
        }
        match backend_request {
            BackendRequest::Auth(request) => self.submit_auth(ticket, request),
            BackendRequest::Account(request) => Some(self.request(ticket, request)),
            BackendRequest::Read(read) => Some(self.read(ticket, read)),
            BackendRequest::Spool(request) => self.submit_spool(ticket, request).await,
            BackendRequest::Shared(request) => self.submit_shared(ticket, request).await,
            BackendRequest::Delivery(request) => self.submit_delivery(ticket, request),
            BackendRequest::CheckScript(text) => {
                let share = self.share();
                let rules = self.services.filter.upload_rules();
                Some(Box::pin(async move {
                    let checked = check_script(share.as_deref(), text, rules).await;
                    (ticket, BackendStep::Answer(BackendReply::Checked(checked)))
                }))
            }
            BackendRequest::LockMaildrop => Some(self.lock_maildrop(ticket)),
        }
    }

    async fn submit_shared(&mut self, ticket: Ticket, request: SharedRequest) -> Option<BackendFuture> {
        match request {
            SharedRequest::Session(role, operation) => self.handle_shared(ticket, role, operation).await,
            SharedRequest::Announce { mailbox, to, on } => {
                // A guest may administer a mailbox, but cannot announce it on the owner's behalf.
                if let (Some(joined), None) = (&self.joined, &self.guest) {
                    self.services.announce_share(joined.user.clone(), mailbox, to, on);
                }
                None
            }
        }
    }

    /// Processes a completed step. Breaks with the outcome, or continues with the next step to await.
    pub fn complete(
        &mut self,
        ticket: Ticket,
        settled: BackendStep,
    ) -> ControlFlow<BackendOutcome, BackendFuture> {
        let answer = match settled {
            BackendStep::Answer(BackendReply::Account(Ok(response))) => {
                let snapshot = self.for_session(response.snapshot);
                BackendReply::Account(Ok(AccountResponse { snapshot, ..response }))
            }
            BackendStep::Answer(answer) => answer,
            BackendStep::MaildropReleased => {
                let is_locked = self.take_maildrop(MaildropClaimant::New);
                BackendReply::Locked(if is_locked { Ok(()) } else { Err(LockRefused::InUse) })
            }
            BackendStep::Sasl(None) => {
                BackendReply::Auth(AuthReply::Failed(LoginFailed::MechanismUnavailable))
            }
            BackendStep::Sasl(Some(state)) => match *state {
                (exchange, SaslProgress::Challenge(challenge)) => {
                    self.exchange = Some(Box::new(exchange));
                    BackendReply::Auth(AuthReply::Challenge(challenge))
                }
                (_, SaslProgress::Finished(checked)) => {
                    return ControlFlow::Continue(self.finish_login(ticket, checked));
                }
            },
            BackendStep::Login(checked) => return ControlFlow::Continue(self.finish_login(ticket, checked)),
            BackendStep::Opened(opened) => BackendReply::Auth(self.logged_in(opened)),
            BackendStep::Proxied(upstream) => return ControlFlow::Break(BackendOutcome::Proxied(upstream)),
            BackendStep::Octets(octets, body) => {
                self.open_body = body;
                BackendReply::Read(ReadReply::Octets(octets))
            }
            BackendStep::Recipient(Ok(record)) => {
                let id = RecipientId(u32::try_from(self.recipients.len()).unwrap_or(u32::MAX));
                self.recipients.push(record);
                BackendReply::Delivery(DeliveryReply::Recipient(Ok(id)))
            }
            BackendStep::Recipient(Err(refused)) => {
                BackendReply::Delivery(DeliveryReply::Recipient(Err(refused)))
            }
        };

        self.note_outcome(&answer);
        ControlFlow::Break(BackendOutcome::Answer(answer))
    }

    fn submit_auth(&mut self, ticket: Ticket, request: AuthRequest) -> Option<BackendFuture> {
        match request {
            AuthRequest::SaslStart { mechanism, initial } => {
                Some(self.sasl_start(ticket, mechanism, initial))
            }
            AuthRequest::SaslResponse(response) => self.sasl_response(ticket, response),
            AuthRequest::SetClientAddress(remote) => {
                self.facts.forwarder = Some(self.facts.sender());
                self.facts.remote = remote;
                None
            }
            AuthRequest::SaslCancel => {
                self.exchange = None;
                Some(ready(ticket, BackendReply::Auth(AuthReply::Failed(LoginFailed::Credentials))))
            }
            AuthRequest::Login { user, password } => Some(self.login(ticket, user, password.0)),
            AuthRequest::HandOver(hand_over) => Some(self.hand_over(ticket, hand_over)),
        }
    }

    /// Runs a step of a login once this node knows what the peer sites have deleted and renamed.
    fn after_catalogs(
        &self,
        ticket: Ticket,
        step: impl Future<Output = (Ticket, BackendStep)> + Send + 'static,
    ) -> BackendFuture {
        let services = Arc::clone(&self.services);
        let service = self.facts.service;
        Box::pin(async move {
            match services.await_catalogs_for_login(service).await {
                Ok(()) => step.await,
                Err(failed) => (ticket, BackendStep::Opened(Err(failed))),
            }
        })
    }

    fn sasl_start(&self, ticket: Ticket, mechanism: String, initial: Option<Vec<u8>>) -> BackendFuture {
        let auth = Arc::clone(&self.services.auth);
        let facts = self.facts;
        self.after_catalogs(ticket, async move {
            let begun = auth.begin(&mechanism, initial.as_deref(), facts, time::now()).await;
            (ticket, BackendStep::Sasl(begun.map(Box::new)))
        })
    }

    fn sasl_response(&mut self, ticket: Ticket, response: Vec<u8>) -> Option<BackendFuture> {
        let Some(mut exchange) = self.exchange.take().map(|exchange| *exchange) else {
            return Some(ready(ticket, BackendReply::Auth(AuthReply::Failed(LoginFailed::Credentials))));
        };
        let auth = Arc::clone(&self.services.auth);
        Some(self.after_catalogs(ticket, async move {
            let progress = auth.step(&mut exchange, &response, time::now()).await;
            (ticket, BackendStep::Sasl(Some(Box::new((exchange, progress)))))
        }))
    }

    fn login(&self, ticket: Ticket, user: Vec<u8>, password: Vec<u8>) -> BackendFuture {
        let auth = Arc::clone(&self.services.auth);
        let facts = self.facts;
        self.after_catalogs(ticket, async move {
            let user = String::from_utf8_lossy(&user).into_owned();
            let password = auth::Password::new(String::from_utf8_lossy(&password).into_owned());
            (ticket, BackendStep::Login(auth.login(&user, &password, &facts, time::now()).await))
        })
    }

    fn finish_login(&self, ticket: Ticket, checked: LoginVerdict) -> BackendFuture {
        if let auth::LoginOutcome::Ok(record) = &checked.outcome {
            self.services.sessions.set_app_password(&self.session, record.app_password);
        }

        let services = Arc::clone(&self.services);
        let facts = self.facts;
        Box::pin(async move { (ticket, BackendStep::Opened(services.admit_login(checked, &facts).await)) })
    }

    /// Opens the session at the account's owner, which may be this node by now.
    fn hand_over(&self, ticket: Ticket, hand_over: HandOver) -> BackendFuture {
        let services = Arc::clone(&self.services);
        let HandOver { user, login, unread } = hand_over;
        let login = match login {
            PendingLogin::Imap { tag } => Login::Imap { tag: tag.as_str().to_owned() },
            PendingLogin::Pop3 => Login::Pop3,
            PendingLogin::ManageSieve { final_data } => {
                Login::ManageSieve { final_data: final_data.map(Bytes::from) }
            }
            // A shared-mailbox session starts out authenticated and never takes this path.
            PendingLogin::Visitor(_) => return ready(ticket, not_logged_in()),
        };

        let open = self.open_request(user, login, unread);
        Box::pin(async move {
            let step = match services.open_at_owner(open).await {
                Ok(OpenedAtOwner::Local(account, user)) => {
                    BackendStep::Opened(Ok(LocatedAccount::Local(account, user)))
                }
                Ok(OpenedAtOwner::Proxied(upstream)) => BackendStep::Proxied(upstream),
                Err(failed) => BackendStep::Opened(Err(failed)),
            };
            (ticket, step)
        })
    }

    fn logged_in(&mut self, opened: Result<LocatedAccount, LoginFailed>) -> AuthReply {
        let (account, user) = match opened {
            Ok(LocatedAccount::Local(account, user)) => (account, user),
            Ok(LocatedAccount::Remote(user)) => {
                return AuthReply::Remote(RemoteLogin { user, final_data: None });
            }
            Err(failed) => {
                if let LoginFailed::Unavailable(why) = &failed {
                    tracing::info!(why, "login deferred");
                }
                return AuthReply::Failed(failed);
            }
        };
        let Some(snapshot) = account.snapshot() else {
            return AuthReply::Failed(LoginFailed::Unavailable("the account was closed".into()));
        };
        self.joined = Some(SessionAccount::new(account, user.clone()));
        AuthReply::LoggedIn(LoggedIn { user, snapshot: self.for_session(snapshot), final_data: None })
    }

    fn request(&mut self, ticket: Ticket, request: Request) -> BackendFuture {
        let Some(joined) = &self.joined else { return ready(ticket, not_logged_in()) };
        self.account_step = if request.scan().is_some() { ServiceStep::Scan } else { ServiceStep::Change };
        if self.services.router.lease_state().keeps_sessions() {
            self.cut = true;
            return ready(ticket, BackendReply::Account(reply_without_quorum(joined, &request)));
        }

        let account = Arc::clone(&joined.account);
        let services = self.is_owner_on_imap().then(|| Arc::clone(&self.services));
        self.services.shares.note_activity(account.id);
        let virtual_use = self.virtual_use_for(&request);
        let pending = PendingChange::of(&account, &request).map(|pending| {
            let guest = self.guest.as_ref().map(|guest| guest.user.clone());
            pending.by(self.facts.service, Some(self.facts.remote.to_string()), guest)
        });

        Box::pin(async move {
            let send = |request| send_request(Arc::clone(&account), services.clone(), request);
            let response = match virtual_use {
                Some(virtual_use) => Box::pin(virtual_use.request(&account, request, send)).await,
                None => send(request).await,
            };
            if let Some(pending) = pending {
                pending.record(&response);
            }
            (ticket, BackendStep::Answer(BackendReply::Account(response)))
        })
    }

    /// Adds what only the user's own IMAP sessions see: virtual mailboxes, and who shares with the user.
    pub(crate) fn for_session(&self, snapshot: Arc<Snapshot>) -> Arc<Snapshot> {
        let mut snapshot = self.with_virtual(snapshot);
        let joined = self.joined.as_ref().filter(|_| self.is_owner_on_imap());
        let sharers = joined.map(|joined| joined.account.sharers()).unwrap_or_default();
        if !sharers.is_empty() {
            Arc::make_mut(&mut snapshot).sharers = sharers;
        }
        snapshot
    }

    fn is_owner_on_imap(&self) -> bool {
        self.facts.service == "imap" && self.guest.is_none()
    }

    fn lock_maildrop(&mut self, ticket: Ticket) -> BackendFuture {
        if self.take_maildrop(MaildropClaimant::New) {
            return ready(ticket, BackendReply::Locked(Ok(())));
        }
        let maildrop = self.joined.as_ref().map(|joined| Arc::clone(&joined.account.locks.maildrop));
        Box::pin(async move {
            match maildrop {
                Some(maildrop) if maildrop.released().await => (ticket, BackendStep::MaildropReleased),
                Some(_) | None => {
                    (ticket, BackendStep::Answer(BackendReply::Locked(Err(LockRefused::InUse))))
                }
            }
        })
    }

    fn submit_delivery(&mut self, ticket: Ticket, request: DeliveryRequest) -> Option<BackendFuture> {
        match request {
            DeliveryRequest::BeginTransaction => {
                self.recipients.clear();
                None
            }
            DeliveryRequest::FindRecipient { address } => Some(self.find_recipient(ticket, address)),
            DeliveryRequest::Deliver { recipient, append, envelope } => {
                Some(self.deliver(ticket, recipient, append, envelope))
            }
        }
    }

    fn find_recipient(&self, ticket: Ticket, address: String) -> BackendFuture {
        let services = Arc::clone(&self.services);
        let remote = self.facts.remote;
        Box::pin(async move {
            let found = services.find_recipient(&address, "lmtp").await;
            if let Err(refused) = &found {
                let why = if let RecipientRefused::Unavailable(why) = refused { why } else { "no such user" };
                let activity = Activity::new(ActivityKind::DeliveryRefused, &address);
                Activity { remote: Some(remote.to_string()), why: Some(why.to_owned()), ..activity }.record();
            }
            (ticket, BackendStep::Recipient(found))
        })
    }

    fn deliver(
        &mut self,
        ticket: Ticket,
        recipient: RecipientId,
        append: account::api::Append,
        envelope: Envelope,
    ) -> BackendFuture {
        let services = Arc::clone(&self.services);
        let Some(record) = self.recipients.get(recipient.0 as usize).cloned() else {
            let why = account::Refused::Unavailable("no such recipient in this session".into());
            return ready(
                ticket,
                BackendReply::Delivery(DeliveryReply::Delivered(Err(session::refused::lmtp(&why)))),
            );
        };
        services.record_login(&record, "lmtp");

        let account = account_id(&record.account);
        if services.router.owner(account) == OwnerNode::Local
            && !services.router.departures.is_leaving(account.bucket())
        {
            let session = self.session.clone();
            let urgency = urgency_of(self.recipients.len());
            return Box::pin(async move {
                let deliverer = Deliverer::new(&services);
                let delivered = urgency.scope(deliverer.deliver(&session, record, append, envelope)).await;
                (ticket, BackendStep::Answer(BackendReply::Delivery(DeliveryReply::Delivered(delivered))))
            });
        }
        self.deliver_elsewhere(ticket, record, append, envelope)
    }

    /// Forwards a delivery. Recipients that are added before the first one's future is polled share a
    /// transfer.
    fn deliver_elsewhere(
        &mut self,
        ticket: Ticket,
        record: UserRecord,
        append: account::api::Append,
        envelope: Envelope,
    ) -> BackendFuture {
        let Some(body) = append.messages.first().map(|message| Arc::clone(&message.body)) else {
            return ready(ticket, BackendReply::Delivery(DeliveryReply::Delivered(Ok(()))));
        };

        let (delivery, answered) = RecipientDelivery::new(record, append, envelope);
        let joined = match &self.gathering {
            Some(gathering) => gathering.join(&body, delivery),
            None => Some(delivery),
        };
        let first = joined.map(|delivery| Arc::new(RecipientBatch::new(body, delivery)));
        if first.is_some() {
            self.gathering.clone_from(&first);
        }

        let services = Arc::clone(&self.services);
        let session = self.session.clone();
        Box::pin(async move {
            if let Some(gathering) = first {
                gathering.dispatch(&services, &session).await;
            }
            // The channel closes only if the transfer was dropped, so the outcome is unknown.
            let lost = || Err(session::refused::lmtp(&account::Refused::Unknown));
            let delivered = answered.await.unwrap_or_else(|_| lost());
            (ticket, BackendStep::Answer(BackendReply::Delivery(DeliveryReply::Delivered(delivered))))
        })
    }
}

/// Compiles a user's Sieve script within their budget.
pub(crate) async fn check_script(
    share: Option<&SessionShare>,
    text: Arc<[u8]>,
    rules: sieve::UploadRules,
) -> Result<(), String> {
    let turn = OptionFuture::from(share.map(SessionShare::compiler_turn)).await;
    // CPU-bound, with no volume I/O.
    let check = move || (session::managesieve::check(&text, &rules), turn).0;
    tokio::task::spawn_blocking(check).await.unwrap_or_else(|error| Err(error.to_string()))
}

/// Sends a request to the account. With `services`, also runs the scripts that it triggers.
pub(crate) async fn send_request(
    account: Arc<Account>,
    services: Option<Arc<Services>>,
    request: Request,
) -> Result<AccountResponse, Refused> {
    let trigger =
        services.and_then(|services| Some((services.filter.imap_trigger(&account, &request)?, services)));
    let response = account.request(request).await?;
    if let Some((trigger, services)) = trigger {
        let trigger = trigger.completed(&response);
        let task = tokio::spawn(async move { services.filter.run_imap_trigger(&account, &trigger).await });
        let _ = tokio::time::timeout(IMAP_SCRIPTS_WAIT, task).await;
    }
    Ok(response)
}

/// Handles a request while nothing can be committed. Rescans return the last known snapshot, and all other
/// requests are refused.
fn reply_without_quorum(joined: &SessionAccount, request: &Request) -> Result<AccountResponse, Refused> {
    if request.scan().is_none() {
        return Err(Refused::NoMajority);
    }
    let snapshot = joined.snapshot().ok_or(Refused::NoMajority)?;
    Ok(AccountResponse { reply: Reply::Done, snapshot })
}

fn ready(ticket: Ticket, answer: BackendReply) -> BackendFuture {
    Box::pin(std::future::ready((ticket, BackendStep::Answer(answer))))
}

fn not_logged_in() -> BackendReply {
    BackendReply::Account(Err(account::Refused::Unavailable("no user is logged in".into())))
}
