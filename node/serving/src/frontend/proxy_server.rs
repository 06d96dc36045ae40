//! Serves the sessions and deliveries that other nodes proxy to this one. Here, "edge" means the full node that
//! holds the client's connection. A process with the edge role cannot use this service.
//!
//! Invariants:
//! - No work starts for an account that this node does not own. The front end gets NOT_OWNER and retries
//!   elsewhere.
//! - A proxied session runs the same code as a direct one, starting after the login.
//! - The front end is trusted for the user's identity. The user's home and limits are looked up here.

use std::sync::{Arc, OnceLock};

use account::Refused;
use account::api::{Append, NewMessage};
use auth::UserRecord;
use codec::imap::Tag;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use model::ownership::OwnerNode;
use model::rights::AclPrincipal;
use model::user::account_id;
use model::{ContentId, DeliveryKey, MailboxName};
use rpc::PeerIdentity;
use rpc::relay::{
    self, Declined, Envelope, Handler, Login, Message, Outcome, Recipient, RelayEndRequest, RelayOpen, Reply,
    Serve,
};
use session::export::SessionExport;
use session::{Connection, LoggedIn, LoginFailed, PendingLogin, refused};
use store::spool::Spooled;
use tokio::sync::{mpsc, watch};
use tracing::Instrument;

use crate::accounts::Account;
use crate::cluster::router::{STARTING, STOPPING};
use crate::cluster::sessions::{ProxyLink, SessionSignal};
use crate::deliverer::{Deliverer, urgency_of};
use crate::delivery::DeliveryError;
use crate::frontend::backend::Backend;
use crate::frontend::connection::ClientConnection;
use crate::telemetry::deferrals::{ClientOutcome, ServiceStep};

use crate::frontend::clients::Frontend;
use crate::frontend::listener::log_end;
use crate::frontend::resume::{ResumeContext, ResumedSession, protocol_name};
use crate::frontend::stream::Stream;
use crate::services::LocalSharedSession;
use crate::telemetry::metrics::ByDirection;

/// Maximum recipients of one message that are stored concurrently.
const DELIVERIES_AT_ONCE: usize = 32;

/// The relay RPC handler. Until startup completes, it returns a temporary error.
#[derive(Default)]
pub struct ProxyHandler(OnceLock<Arc<ProxyServer>>);

/// Serves proxied requests once the node is running.
pub struct ProxyServer {
    pub front: Arc<Frontend>,
    /// True once the sessions proxied from other nodes must end.
    pub closing: watch::Receiver<bool>,
    pub message_bytes_max: u64,
    /// The site whose nodes are trusted.
    pub site: String,
    /// This node's id.
    pub node: u8,
}

/// A session that is about to be served.
struct Admitted {
    /// The node that holds the client's connection.
    edge: u8,
    open: RelayOpen,
    protocol: &'static str,
    admitted: ResumedSession,
}

/// How a session begins here.
enum SessionStart {
    Login(PendingLogin),
    Resumed(SessionExport),
}

impl ProxyHandler {
    /// Starts serving requests.
    pub fn open(&self, receiving: Arc<ProxyServer>) {
        // Only the first call has an effect.
        let _ = self.0.set(receiving);
    }

    fn server(&self) -> Result<Arc<ProxyServer>, String> {
        self.0.get().cloned().ok_or_else(|| STARTING.into())
    }
}

impl Handler for ProxyHandler {
    async fn admit(&self, edge: PeerIdentity, open: RelayOpen) -> Result<Serve, Declined> {
        self.server().map_err(Declined::Unavailable)?.admit(edge, open).await
    }

    async fn deliver(&self, edge: PeerIdentity, envelope: Envelope) -> Result<Vec<Outcome>, String> {
        self.server()?.deliver(&edge, envelope).await
    }
}

impl ProxyServer {
    fn admit(
        self: Arc<Self>,
        edge: PeerIdentity,
        open: RelayOpen,
    ) -> BoxFuture<'static, Result<Serve, Declined>> {
        Box::pin(async move {
            let services = &self.front.services;
            let record = self.lookup_user(&open.user).await.map_err(Declined::Unavailable)?;
            services.login_fields.take_from(&open);
            let record = services.login_fields.added_to(&record).into_owned();

            // Check ownership before shutdown. A stopping node that has handed the account over knows the new
            // owner, and the front end may not.
            if let Some(version) = self.not_owner(&record, open.known).await {
                return Err(Declined::NotOwner(version));
            }
            if *self.closing.borrow() {
                return Err(Declined::Unavailable(STOPPING.into()));
            }

            if open.login == Login::Jmap {
                let jmap = Arc::clone(&self.front.jmap);
                let serve: Serve =
                    Box::new(move |pipe| Box::pin(jmap.serve_other_node(pipe, record, open.remote)));
                return Ok(serve);
            }

            let (protocol, beginning) = session_start(&open.login)?;
            let id = account_id(&record.account);
            let (account, user) =
                services.open_for(&record, &open.login).await.map_err(|failed| match failed {
                    LoginFailed::TooManySessions => Declined::TooManySessions,
                    // A handover has just started.
                    LoginFailed::Unavailable(_) if services.router.is_moving_or_remote(id) => {
                        Declined::NotOwner(services.router.current_version())
                    }
                    LoginFailed::Unavailable(why) => Declined::Unavailable(why),
                    other @ (LoginFailed::Credentials
                    | LoginFailed::MechanismUnavailable
                    | LoginFailed::PlaintextForbidden) => Declined::Unavailable(format!("{other:?}")),
                })?;

            let admitted = self.build_session(&open, account, user, beginning)?;
            let admitted = Admitted { edge: edge.node, open, protocol, admitted };
            Ok(Box::new(move |pipe| {
                Box::pin(async move {
                    let by = ByDirection { protocol, direction: "from" };
                    let metrics = &self.front.services.metrics;
                    metrics.forwarded_sessions.get_or_create(&by).inc();
                    metrics.forwarded_sessions_total.get_or_create(&by).inc();
                    let wishes = pipe.end_requests();
                    self.serve(admitted, Stream::Proxied(Box::new(pipe)), wishes).await;
                    metrics.forwarded_sessions.get_or_create(&by).dec();
                })
            }))
        })
    }

    /// Serves shared-mailbox sessions that originate on this node, until shutdown.
    pub fn serve_local_shared(
        self: Arc<Self>,
        mut near: mpsc::UnboundedReceiver<LocalSharedSession>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while let Some(LocalSharedSession { open, account, user, stream }) = near.recv().await {
                let admitted = session_start(&open.login).and_then(|(protocol, beginning)| {
                    Ok((protocol, self.build_session(&open, account, user, beginning)?))
                });
                let (protocol, admitted) = match admitted {
                    Ok(admitted) => admitted,
                    Err(why) => {
                        tracing::warn!(user = open.user, ?why, "cannot start a shared-mailbox session");
                        continue;
                    }
                };

                let admitted = Admitted { edge: self.node, open, protocol, admitted };
                let this = Arc::clone(&self);
                let (_, wishes) = watch::channel(None);
                tokio::spawn(async move { this.serve(admitted, Stream::InProcess(stream), wishes).await });
            }
        })
    }

    /// Looks up a user whom the front end has authenticated. The user must exist in this node's database too.
    async fn lookup_user(&self, user: &str) -> Result<UserRecord, String> {
        self.front.services.registry.replicator().await_catalogs().await.map_err(|why| why.to_string())?;
        let found = self.front.services.auth.lookup(user).await.map_err(|error| error.to_string())?;
        found.ok_or_else(|| format!("there is no user {user} here: the user databases of the nodes differ"))
    }

    /// Creates or resumes the session and its backend.
    fn build_session(
        &self,
        open: &RelayOpen,
        account: Arc<Account>,
        user: String,
        beginning: SessionStart,
    ) -> Result<ResumedSession, Declined> {
        let front = &self.front;
        let connection = connection(front, open);
        let services = Arc::clone(&front.services);
        let login = match beginning {
            SessionStart::Login(login) => login,
            SessionStart::Resumed(export) => {
                let resuming = ResumeContext {
                    services,
                    admit: Arc::clone(&front.admit),
                    connection,
                    id: String::new(),
                };
                return resuming.resume(account, user, &export).map_err(|why| {
                    tracing::warn!(why = why.to_string(), "cannot resume a session on this node");
                    Declined::Unavailable(why.to_string())
                });
            }
        };
        let guest = match &login {
            PendingLogin::Visitor(visitor) if visitor.root.is_some() => Some(visitor.who.clone()),
            PendingLogin::Visitor(visitor) if visitor.who.user != user => {
                return Err(Declined::Unavailable(
                    "a shared-mailbox session claims to be the account's user, but is not".into(),
                ));
            }
            PendingLogin::Visitor(_)
            | PendingLogin::Imap { .. }
            | PendingLogin::Pop3
            | PendingLogin::ManageSieve { .. } => None,
        };
        let snapshot = account.snapshot();
        let snapshot = snapshot.ok_or_else(|| Declined::Unavailable("the account was closed".into()))?;

        let protocol = login_protocol(&login);
        let mut backend = Backend::admitted(
            services,
            protocol,
            open.remote,
            open.tls,
            account,
            user.clone(),
            String::new(),
        );
        backend.guest = guest;
        let logged_in = LoggedIn { user, snapshot: backend.for_session(snapshot), final_data: None };
        Ok(ResumedSession { session: front.admit.begin(connection, logged_in, &login), backend })
    }

    /// Returns the local ownership version if this node does not own the account, even after catching up to
    /// the front end's version `known`.
    async fn not_owner(&self, record: &UserRecord, known: u64) -> Option<u64> {
        let services = &self.front.services;
        let id = account_id(&record.account);
        services.wait_for_handover(id).await;
        if services.router.owner(id) != OwnerNode::Local {
            services.router.catch_up(known).await;
        }
        let version = services.router.current_version();
        (services.router.owner(id) != OwnerNode::Local).then_some(version)
    }

    async fn serve(
        &self,
        admitted: Admitted,
        stream: Stream,
        wishes: watch::Receiver<Option<RelayEndRequest>>,
    ) {
        let Admitted { edge, open, protocol, admitted } = admitted;
        let front = &self.front;
        let remote = open.remote;
        let tls = open.tls;
        let via = ProxyLink::From { node: edge, session: open.session.clone() };
        let registration =
            front.services.sessions.register_via(front.listeners.run, protocol, remote, tls, Some(via));
        let span =
            tracing::info_span!("session", id = registration.id(), protocol, edge, at_edge = open.session);

        let (stop, stopping) = watch::channel(false);
        let ender = registration.signal_sender();
        let conversation = Box::new(ClientConnection {
            stopping,
            edge_moves: open.moves,
            ..front.connect(stream, protocol, admitted, registration, connection(front, &open))
        });

        async {
            tokio::select! {
                closing = conversation.run(None) => log_end(&closing, remote),
                () = forward_signals(wishes, self.closing.clone(), stop, ender) => {}
            }
        }
        .instrument(span)
        .await;
    }

    async fn deliver(&self, edge: &PeerIdentity, envelope: Envelope) -> Result<Vec<Outcome>, String> {
        // The front end retries a failed call until the next owner is known. It gives up much sooner on `NotOwner`.
        if self.front.services.registry.is_stopping() {
            return Err(STOPPING.into());
        }

        let mut recipients = Vec::new();
        for recipient in envelope.recipients {
            let found = self.find(&recipient, envelope.known).await;
            recipients.push((recipient, found));
        }
        // The message is not needed if no recipient can be served here.
        if recipients.iter().all(|(_, found)| found.is_err()) {
            return Ok(recipients.into_iter().filter_map(|(_, found)| found.err()).collect());
        }

        let spooled = Arc::new(self.message(edge, &envelope.message)?);
        tracing::debug!(%edge, session = envelope.session, recipients = recipients.len(), octets = spooled.size, "message received from another node");
        let sender: Arc<str> = envelope.sender.into();
        let message_id: Arc<str> = envelope.message_id.into();
        let author: Arc<str> = envelope.author.into();

        let urgency = urgency_of(recipients.len());
        let stored = stream::iter(recipients).map(|(recipient, found)| {
            let spooled = Arc::clone(&spooled);
            let message_id = Arc::clone(&message_id);
            let envelope = session::Envelope {
                sender: Arc::clone(&sender),
                recipient: recipient.address.as_str().into(),
                message_id,
                author: Arc::clone(&author),
                ignores_detail: recipient.ignores_detail,
                original_recipient: recipient.original_address.as_deref().map(Arc::from),
            };
            async move {
                match found {
                    Ok(record) => self.store(&record, &recipient, spooled, envelope).await,
                    Err(outcome) => outcome,
                }
            }
        });
        Ok(urgency.scope(stored.buffered(DELIVERIES_AT_ONCE).collect()).await)
    }

    async fn find(&self, recipient: &Recipient, known: u64) -> Result<UserRecord, Outcome> {
        let unavailable = |why| refused_outcome(&refused::lmtp(&Refused::Unavailable(why)));
        let found = self.lookup_user(&recipient.user).await;
        let outcome =
            found.as_ref().map_or_else(|why| ClientOutcome::Deferred(why.clone()), |_| ClientOutcome::Served);
        self.front.services.metrics.deferrals.record(ServiceStep::Lookup, "lmtp", &recipient.user, outcome);

        let record = found.map_err(unavailable)?;
        match self.not_owner(&record, known).await {
            None => Ok(record),
            Some(version) => Err(Outcome::NotOwner(version)),
        }
    }

    /// Returns a handle to the message, which is inline or in the front end's spool. Does no I/O.
    fn message(&self, edge: &PeerIdentity, message: &Message) -> Result<Spooled, String> {
        let Message { name, inline, size, wire_size, content, prefix_size, received } = message;
        if size.saturating_sub(*prefix_size) > self.message_bytes_max {
            return Err("the message is larger than limits.message_size of the node that owns the account: set the same limits on all nodes".into());
        }

        let spool = &self.front.services.spool;
        let content = ContentId::from_bytes(*content);
        let mut spooled = match inline {
            None => spool.on_other_node(edge.node, name, *size, *wire_size, content),
            Some(octets) => spool
                .in_memory(octets)
                .filter(|message| (message.size, message.content) == (*size, content))
                .ok_or("an inline message is too long, or does not match its checksum")?,
        };

        spooled.prefix_size = *prefix_size;
        spooled.received = ContentId::from_bytes(*received);
        Ok(spooled)
    }

    async fn store(
        &self,
        record: &UserRecord,
        recipient: &Recipient,
        body: Arc<Spooled>,
        envelope: session::Envelope,
    ) -> Outcome {
        let mailbox = match MailboxName::new(&recipient.mailbox) {
            Ok(mailbox) => mailbox,
            Err(error) => return refused_outcome(&refused::lmtp(&Refused::BadName(error))),
        };
        let append = Append {
            mailbox,
            create: true,
            messages: vec![NewMessage { body, flags: Vec::new(), internal_date: None }],
            delivery: recipient.delivery.map(DeliveryKey),
            ignores_quota: recipient.ignores_quota,
        };

        match Deliverer::new(&self.front.services).store(record, append, Some(&envelope)).await {
            Ok(()) => Outcome::Stored,
            Err(DeliveryError::Reply(reply) | DeliveryError::Failed(reply, _)) => refused_outcome(&reply),
            Err(DeliveryError::Refused(Refused::Unknown)) => Outcome::Unknown,
            // Ownership was lost, and the request was not applied.
            Err(DeliveryError::Refused(Refused::NotOwner)) => {
                Outcome::NotOwner(*self.front.services.router.version().borrow())
            }
            // The node closed its accounts during this call, and is about to give up their buckets.
            Err(DeliveryError::Refused(Refused::Unavailable(_)))
                if self.front.services.registry.is_stopping() =>
            {
                Outcome::NotOwner(self.front.services.router.current_version())
            }
            Err(DeliveryError::Refused(Refused::NotStored(why))) => {
                tracing::error!(
                    user = record.user.as_str(),
                    "a message from the spool of another node was not stored; mail.root must be one tree on all nodes \
                     of the site: {why}"
                );
                refused_outcome(&refused::lmtp(&Refused::NotStored(why)))
            }
            Err(DeliveryError::Refused(why)) => refused_outcome(&refused::lmtp(&why)),
        }
    }
}

fn session_start(login: &Login) -> Result<(&'static str, SessionStart), Declined> {
    let refused = |why: String| Declined::Unavailable(why);
    let login = match login {
        Login::Imap { tag } => {
            let tag =
                Tag::new(tag.as_bytes()).ok_or_else(|| refused("the proxying node sent no tag".into()))?;
            PendingLogin::Imap { tag }
        }
        Login::Pop3 => PendingLogin::Pop3,
        Login::Jmap => return Err(refused("a JMAP operation is no session".to_owned())),
        Login::ManageSieve { final_data } => {
            PendingLogin::ManageSieve { final_data: final_data.as_ref().map(|data| data.to_vec()) }
        }
        Login::Visitor(visitor) => PendingLogin::Visitor(convert_visitor(visitor)?),
        Login::Resumed { export } => {
            let read = SessionExport::read(export.clone())
                .and_then(|export| Ok((protocol_name(export.protocol()?), export)));
            let (protocol, export) = read.map_err(|error| refused(error.to_string()))?;
            return Ok((protocol, SessionStart::Resumed(export)));
        }
    };

    Ok((login_protocol(&login), SessionStart::Login(login)))
}

fn convert_visitor(visitor: &relay::SharedLogin) -> Result<session::GuestLogin, Declined> {
    let relay::SharedLogin { user, groups, root, condstore, qresync, modes, subscribed } = visitor;
    let root = if root.is_empty() { None } else { Some(MailboxName::new(root)) };
    let root = root.transpose().map_err(|error| Declined::Unavailable(error.to_string()))?;
    let who = AclPrincipal { user: user.clone(), groups: groups.clone() };
    let subscribed = subscribed.iter().filter_map(|name| MailboxName::new(name).ok()).collect();
    Ok(session::GuestLogin {
        who,
        root,
        condstore: *condstore,
        qresync: *qresync,
        modes: session::imap::Modes(*modes),
        subscribed,
    })
}

fn login_protocol(login: &PendingLogin) -> &'static str {
    match login {
        PendingLogin::Imap { .. } | PendingLogin::Visitor(_) => "imap",
        PendingLogin::Pop3 => "pop3",
        PendingLogin::ManageSieve { .. } => "managesieve",
    }
}

fn refused_outcome(reply: &refused::LmtpReply) -> Outcome {
    let text = reply.text.chars().take(200).collect();
    Outcome::Refused(Reply { code: reply.code, enhanced: reply.enhanced.to_owned(), text })
}

fn connection(front: &Frontend, open: &RelayOpen) -> Connection {
    let RelayOpen { remote, tls, may_compress, may_unauthenticate, .. } = *open;
    Connection {
        remote,
        tls,
        // The client's TLS ends at the front end.
        tls_available: false,
        plaintext_without_tls: false,
        may_forward: false,
        may_compress,
        may_unauthenticate,
        hidden_capabilities: front.listeners.hidden_capabilities.with(&open.hidden_capabilities),
        mechanisms_plain: [].into(),
        mechanisms_tls: [].into(),
        host: Arc::clone(&front.listeners.host),
        greeting: None,
    }
}

/// Forwards the front end's end requests and this node's shutdown to the session. Never returns.
async fn forward_signals(
    mut wishes: watch::Receiver<Option<RelayEndRequest>>,
    mut node: watch::Receiver<bool>,
    stop: watch::Sender<bool>,
    end: watch::Sender<SessionSignal>,
) {
    let edge = async {
        while wishes.changed().await.is_ok() {
            let request = *wishes.borrow_and_update();
            match request {
                Some(RelayEndRequest::Kicked) => {
                    drop(end.send_replace(SessionSignal::Kicked("ended by the operator")))
                }
                Some(RelayEndRequest::Stopping) => drop(stop.send_replace(true)),
                None => {}
            }
        }
    };
    let node = async {
        if node.wait_for(|stopping| *stopping).await.is_ok() {
            stop.send_replace(true);
        }
    };

    tokio::join!(edge, node);
    std::future::pending::<()>().await;
}
