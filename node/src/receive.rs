//! Serves the sessions and deliveries that other nodes proxy to this one. The node that holds the client's
//! connection is called the edge.
//!
//! Invariants:
//! - No work starts for an account that this node does not own. The edge gets NOT_OWNER and retries
//!   elsewhere.
//! - A proxied session runs the same code as a direct one, starting after the login.
//! - The edge is trusted for the user's identity. The user's home and limits are looked up here.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use account::Refused;
use account::door::{Append, NewMessage};
use auth::UserRecord;
use codec::imap::Tag;
use futures::stream::{self, StreamExt};
use model::rights::Who;
use model::{ContentId, DeliveryKey, MailboxName};
use rpc::PeerIdentity;
use rpc::relay::{
    self, Declined, EndWish, Envelope, Handler, Login, Message, Open, Outcome, Recipient, Reply, Serve,
};
use session::blob::Blob;
use session::{Connection, Doing, LoggedIn, LoginFailed, PendingLogin, refused};
use store::spool::Spooled;
use tokio::sync::{mpsc, watch};
use tracing::Instrument;

use crate::asking::Asking;
use crate::driver::Conversation;
use crate::filter::Untaken;
use crate::listener::{Front, log_end};
use crate::live::{End, Via};
use crate::metrics::ByDirection;
use crate::registry::Account;
use crate::resume::{Resumed, Resuming, protocol_name};
use crate::router::Owner;
use crate::standing::Following;
use crate::stream::Stream;
use crate::users::account_id;
use crate::visits::Near;

/// Maximum recipients of one message that are stored concurrently.
const DELIVERIES_AT_ONCE: usize = 32;

/// The relay RPC handler. Until startup completes, it returns a temporary error.
#[derive(Default)]
pub struct Door(OnceLock<Arc<Receiving>>);

/// Serves proxied requests once the node is running.
pub struct Receiving {
    pub front: Arc<Front>,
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
    open: Open,
    protocol: &'static str,
    admitted: Resumed,
}

/// How a session begins here.
enum Beginning {
    Login(PendingLogin),
    Resumed(Blob),
}

impl Door {
    /// Starts serving requests.
    pub fn open(&self, receiving: Arc<Receiving>) {
        // Only the first call has an effect.
        let _ = self.0.set(receiving);
    }

    fn receiving(&self) -> Result<Arc<Receiving>, String> {
        self.0.get().cloned().ok_or_else(|| "this node is starting".into())
    }
}

impl Handler for Door {
    async fn admit(&self, edge: PeerIdentity, open: Open) -> Result<Serve, Declined> {
        self.receiving().map_err(Declined::Unavailable)?.admit(edge, open).await
    }

    async fn deliver(&self, edge: PeerIdentity, envelope: Envelope) -> Result<Vec<Outcome>, String> {
        self.receiving()?.deliver(&edge, envelope).await
    }
}

impl Receiving {
    async fn admit(self: Arc<Self>, edge: PeerIdentity, open: Open) -> Result<Serve, Declined> {
        let services = &self.front.services;
        let (protocol, beginning) = beginning(&open.login)?;
        let record = self.record(&open.user).await.map_err(Declined::Unavailable)?;
        // Check ownership before shutdown. A stopping node that has handed the account over knows the new
        // owner, and the edge may not.
        if let Some(version) = self.not_owner(&record, open.known).await {
            return Err(Declined::NotOwner(version));
        }
        if *self.closing.borrow() {
            return Err(Declined::Unavailable("this node is stopping".into()));
        }
        let id = account_id(&record.account);
        let (account, user) =
            services.open_for(&record, &open.login).await.map_err(|failed| match failed {
                LoginFailed::TooManySessions => Declined::TooManySessions,
                // A handover has just started.
                LoginFailed::Unavailable(_) if services.is_on_its_way(id) => {
                    Declined::NotOwner(services.router.known())
                }
                LoginFailed::Unavailable(why) => Declined::Unavailable(why),
                other @ (LoginFailed::Credentials
                | LoginFailed::MechanismUnavailable
                | LoginFailed::PlaintextForbidden) => Declined::Unavailable(format!("{other:?}")),
            })?;
        let admitted = self.admitted(&open, account, user, beginning)?;
        let admitted = Admitted { edge: edge.node, open, protocol, admitted };
        Ok(Box::new(move |pipe| {
            Box::pin(async move {
                let by = ByDirection { protocol, direction: "from" };
                let metrics = &self.front.metrics;
                metrics.forwarded_sessions.get_or_create(&by).inc();
                metrics.forwarded_sessions_total.get_or_create(&by).inc();
                let wishes = pipe.wishes();
                self.serve(admitted, Stream::Carried(Box::new(pipe)), wishes).await;
                metrics.forwarded_sessions.get_or_create(&by).dec();
            })
        }))
    }

    /// Serves shared-mailbox sessions that originate on this node, until shutdown.
    pub async fn serve_near(self: Arc<Self>, mut near: mpsc::UnboundedReceiver<Near>) {
        while let Some(Near { open, account, user, stream }) = near.recv().await {
            let admitted = beginning(&open.login).and_then(|(protocol, beginning)| {
                Ok((protocol, self.admitted(&open, account, user, beginning)?))
            });
            let (protocol, admitted) = match admitted {
                Ok(admitted) => admitted,
                Err(why) => {
                    tracing::warn!(user = open.user, ?why, "cannot start a shared-mailbox session");
                    continue;
                }
            };
            let admitted = Admitted { edge: self.node, open, protocol, admitted };
            let (this, (_, wishes)) = (Arc::clone(&self), watch::channel(None));
            tokio::spawn(async move { this.serve(admitted, Stream::Near(stream), wishes).await });
        }
    }

    /// Looks up a user whom the edge has authenticated. The user must exist in this node's database too.
    async fn record(&self, user: &str) -> Result<UserRecord, String> {
        let found = self.front.services.auth.lookup(user).await.map_err(|error| error.to_string())?;
        found.ok_or_else(|| format!("there is no user {user} here: the user databases of the nodes differ"))
    }

    /// Creates or resumes the session and its backend.
    fn admitted(
        &self,
        open: &Open,
        account: Arc<Account>,
        user: String,
        beginning: Beginning,
    ) -> Result<Resumed, Declined> {
        let front = &self.front;
        let connection = connection(front, open.remote, open.tls);
        let services = Arc::clone(&front.services);
        let login = match beginning {
            Beginning::Login(login) => login,
            Beginning::Resumed(blob) => {
                let resuming =
                    Resuming { services, admit: Arc::clone(&front.admit), connection, id: String::new() };
                let resumed = resuming.go_on(account, user, &blob);
                return resumed
                    .inspect_err(|why| tracing::warn!(why, "cannot resume a session on this node"))
                    .map_err(Declined::Unavailable);
            }
        };
        let guest = match &login {
            PendingLogin::Visitor(visitor) if visitor.root.is_some() => Some(visitor.who.clone()),
            PendingLogin::Visitor(visitor) if visitor.who.user != user => {
                return Err(Declined::Unavailable("a visitor comes as the owner, and is not".into()));
            }
            PendingLogin::Visitor(_)
            | PendingLogin::Imap { .. }
            | PendingLogin::Pop3
            | PendingLogin::ManageSieve { .. } => None,
        };
        let snapshot = account.snapshot();
        let snapshot = snapshot.ok_or_else(|| Declined::Unavailable("the account was closed".into()))?;
        let logged_in = LoggedIn { user: user.clone(), snapshot, final_data: None };
        let protocol = login_protocol(&login);
        let mut asking =
            Asking::admitted(services, protocol, open.remote, open.tls, account, user, String::new());
        asking.guest = guest;
        Ok(Resumed { session: front.admit.begin(connection, logged_in, &login), asking })
    }

    /// Returns the local ownership version if this node does not own the account, even after catching up to
    /// the edge's version `known`.
    async fn not_owner(&self, record: &UserRecord, known: u64) -> Option<u64> {
        let (services, id) = (&self.front.services, account_id(&record.account));
        services.settled(id).await;
        if services.router.owner(id) != Owner::Here {
            services.router.learn(known).await;
        }
        let version = services.router.known();
        (services.router.owner(id) != Owner::Here).then_some(version)
    }

    async fn serve(&self, admitted: Admitted, stream: Stream, wishes: watch::Receiver<Option<EndWish>>) {
        let Admitted { edge, open, protocol, admitted: Resumed { session, asking } } = admitted;
        let front = &self.front;
        let (remote, tls) = (open.remote, open.tls);
        let via = Via::From { node: edge, session: open.session.clone() };
        let place = front.services.live.enter_via(front.run, protocol, remote, tls, Some(via));
        let span = tracing::info_span!("session", id = place.id(), protocol, edge, at_edge = open.session);
        let (stop, stopping) = watch::channel(false);
        let ender = place.ender();
        let conversation = Conversation {
            session,
            asking,
            stream,
            place,
            acceptor: None,
            stopping,
            output_stall: front.output_stall,
            protocol,
            metrics: Arc::clone(&front.metrics),
            told: Doing::default(),
            moved: false,
            resuming: front.resuming(connection(front, remote, tls), String::new()),
            edge_moves: open.moves,
            leaving: None,
            standing: Following::new(&front.services.router),
        };
        async {
            tokio::select! {
                closing = conversation.run() => log_end(&closing, remote),
                () = follow(wishes, self.closing.clone(), stop, ender) => {}
            }
        }
        .instrument(span)
        .await;
    }

    async fn deliver(&self, edge: &PeerIdentity, envelope: Envelope) -> Result<Vec<Outcome>, String> {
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
        let sender: Option<Arc<str>> = envelope.sender.map(Into::into);
        let message_id: Arc<str> = envelope.message_id.into();
        let stored = stream::iter(recipients).map(|(recipient, found)| {
            let (spooled, message_id) = (Arc::clone(&spooled), Arc::clone(&message_id));
            // An edge on the previous release does not send the envelope sender.
            let envelope = sender.clone().map(|sender| session::Envelope {
                sender,
                recipient: recipient.address.as_str().into(),
                message_id,
            });
            async move {
                match found {
                    Ok(record) => self.store(&record, &recipient, spooled, envelope).await,
                    Err(outcome) => outcome,
                }
            }
        });
        Ok(stored.buffered(DELIVERIES_AT_ONCE).collect().await)
    }

    async fn find(&self, recipient: &Recipient, known: u64) -> Result<UserRecord, Outcome> {
        let unavailable = |why| told(&refused::lmtp(&Refused::Unavailable(why)));
        let record = self.record(&recipient.user).await.map_err(unavailable)?;
        match self.not_owner(&record, known).await {
            None => Ok(record),
            Some(version) => Err(Outcome::NotOwner(version)),
        }
    }

    /// Returns a handle to the message in the edge's spool.
    fn message(&self, edge: &PeerIdentity, message: &Message) -> Result<Spooled, String> {
        let Message { name, size, wire_size, content, prefix_size, received } = message;
        if size.saturating_sub(*prefix_size) > self.message_bytes_max {
            return Err("the message is larger than limits.message_size of the node that owns the account: set the same limits on all nodes".into());
        }
        let content = ContentId::from_bytes(*content);
        let mut spooled = self.front.services.spool.of_other(edge.node, name, *size, *wire_size, content);
        (spooled.prefix_size, spooled.received) = (*prefix_size, ContentId::from_bytes(*received));
        Ok(spooled)
    }

    async fn store(
        &self,
        record: &UserRecord,
        recipient: &Recipient,
        body: Arc<Spooled>,
        envelope: Option<session::Envelope>,
    ) -> Outcome {
        let mailbox = match MailboxName::new(&recipient.mailbox) {
            Ok(mailbox) => mailbox,
            Err(error) => return told(&refused::lmtp(&Refused::BadName(error))),
        };
        let append = Append {
            mailbox,
            create: true,
            messages: vec![NewMessage { body, flags: Vec::new(), internal_date: None }],
            delivery: recipient.delivery.map(DeliveryKey),
        };
        match self.front.services.store(record, append, envelope.as_ref()).await {
            Ok(()) => Outcome::Stored,
            Err(Untaken::Told(reply)) => told(&reply),
            Err(Untaken::Refused(Refused::Unknown)) => Outcome::Unknown,
            // Ownership was lost, and the request was not applied.
            Err(Untaken::Refused(Refused::Deposed)) => {
                Outcome::NotOwner(*self.front.services.router.version().borrow())
            }
            Err(Untaken::Refused(Refused::NotStored(why))) => {
                tracing::error!(
                    user = record.user.as_str(),
                    "a message from the spool of another node was not stored; mail.root must be one tree on all nodes \
                     of the site: {why}"
                );
                told(&refused::lmtp(&Refused::NotStored(why)))
            }
            Err(Untaken::Refused(why)) => told(&refused::lmtp(&why)),
        }
    }
}

fn beginning(login: &Login) -> Result<(&'static str, Beginning), Declined> {
    let refused = |why: String| Declined::Unavailable(why);
    let login = match login {
        Login::Imap { tag } => {
            let tag = Tag::new(tag.as_bytes()).ok_or_else(|| refused("the edge sent no tag".into()))?;
            PendingLogin::Imap { tag }
        }
        Login::Pop3 => PendingLogin::Pop3,
        Login::ManageSieve { final_data } => {
            PendingLogin::ManageSieve { final_data: final_data.as_ref().map(|data| data.to_vec()) }
        }
        Login::Visitor(visitor) => PendingLogin::Visitor(visited(visitor)?),
        Login::Resumed { blob } => {
            let read = Blob::read(blob.clone()).and_then(|blob| Ok((protocol_name(blob.protocol()?), blob)));
            let (protocol, blob) = read.map_err(|error| refused(error.to_string()))?;
            return Ok((protocol, Beginning::Resumed(blob)));
        }
    };
    Ok((login_protocol(&login), Beginning::Login(login)))
}

fn visited(visitor: &relay::Visitor) -> Result<session::Visitor, Declined> {
    let relay::Visitor { user, groups, root, condstore, qresync, subscribed } = visitor;
    let root = if root.is_empty() { None } else { Some(MailboxName::new(root)) };
    let root = root.transpose().map_err(|error| Declined::Unavailable(error.to_string()))?;
    let who = Who { user: user.clone(), groups: groups.clone() };
    let subscribed = subscribed.iter().filter_map(|name| MailboxName::new(name).ok()).collect();
    Ok(session::Visitor { who, root, condstore: *condstore, qresync: *qresync, subscribed })
}

fn login_protocol(login: &PendingLogin) -> &'static str {
    match login {
        PendingLogin::Imap { .. } | PendingLogin::Visitor(_) => "imap",
        PendingLogin::Pop3 => "pop3",
        PendingLogin::ManageSieve { .. } => "managesieve",
    }
}

fn told(reply: &refused::LmtpReply) -> Outcome {
    let text = reply.text.chars().take(200).collect();
    Outcome::Refused(Reply { code: reply.code, enhanced: reply.enhanced.to_owned(), text })
}

fn connection(front: &Front, remote: IpAddr, tls: bool) -> Connection {
    Connection {
        remote,
        tls,
        // The client's TLS ends at the edge.
        tls_available: false,
        plaintext_without_tls: false,
        mechanisms_plain: [].into(),
        mechanisms_tls: [].into(),
        host: Arc::clone(&front.host),
    }
}

/// Forwards the edge's end requests and this node's shutdown to the session. Never returns.
async fn follow(
    mut wishes: watch::Receiver<Option<EndWish>>,
    mut node: watch::Receiver<bool>,
    stop: watch::Sender<bool>,
    end: watch::Sender<End>,
) {
    let edge = async {
        while wishes.changed().await.is_ok() {
            let wish = *wishes.borrow_and_update();
            match wish {
                Some(EndWish::Kicked) => drop(end.send_replace(End::Kicked("ended by the operator"))),
                Some(EndWish::Stopping) => drop(stop.send_replace(true)),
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
