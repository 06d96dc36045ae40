//! Sessions in other users' accounts, for the mailboxes that those share (RFC 4314): opened at the owner of the account, as any client's
//! session that another node carries, and followed from here.
//!
//! Invariants
//! - A visit acts for the user whose client began it, through however many accounts he came.
//! - Whoever comes as the owner of an account is its owner: only then there is no `root`.
//! - What a session was told before its visitor leaves it does.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use codec::imap::command_encode::encode_command;
use codec::imap::mailbox::encode_name;
use codec::imap::{Body, Command, Tag, WireMailbox};
use model::MailboxName;
use model::rights::Who;
use rpc::relay::{Login, Open, Visitor};
use session::{Answer, LoginFailed, Ticket, Visit, VisitFailed};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf};
use tokio::sync::{Mutex, mpsc};

use crate::asking::{Asking, Found, Services, Settled, Working};
use crate::registry::Account;
use crate::stream::Stream;

/// Read from a visit at a time.
const READ_BYTES: usize = 32 * 1024;
/// Pieces that wait for one side or the other.
const WAITING: usize = 8;
/// Octets under way between two sessions of one node.
const NEAR_BYTES: usize = 64 * 1024;
/// A session whose visitor has left does what it was told within.
const LEAVE: Duration = Duration::from_secs(60);
/// One that takes nothing for so long is given up.
const TELL: Duration = Duration::from_secs(60);
/// In a user database, the groups that a user is in: as Dovecot's `acl_groups`, with commas between them.
const GROUPS: [&str; 2] = ["acl_groups", "userdb_acl_groups"];

/// The visits of one session, by whose account it is.
#[derive(Default)]
pub struct Visits(BTreeMap<Arc<str>, Visiting>);

struct Visiting {
    tell: mpsc::Sender<Bytes>,
    heard: Arc<Mutex<mpsc::Receiver<Result<Bytes, VisitFailed>>>>,
}

/// A visit whose account this node owns.
pub struct Near {
    pub open: Open,
    pub account: Arc<Account>,
    pub user: String,
    pub stream: DuplexStream,
}

/// Where visits go whose accounts this node owns. Empty until the node serves.
#[derive(Default)]
pub struct NearDoor(OnceLock<mpsc::UnboundedSender<Near>>);

impl NearDoor {
    /// From now on they are served by whoever has the other end.
    pub fn open(&self) -> mpsc::UnboundedReceiver<Near> {
        let (sender, receiver) = mpsc::unbounded_channel();
        // A door that is open stays as it is.
        let _ = self.0.set(sender);
        receiver
    }
}

impl Asking {
    /// Goes on with a visit. What is told waits until the other side has room.
    pub(crate) async fn visit(&mut self, ticket: Ticket, visit: Visit) -> Option<Working> {
        match visit {
            Visit::Begin { user, root, condstore, qresync, subscribed } => {
                let visitor = Visitor {
                    user: String::new(),
                    groups: Vec::new(),
                    root: root.map(|root| root.as_str().to_owned()).unwrap_or_default(),
                    condstore,
                    qresync,
                    subscribed: subscribed.into_iter().map(|name| name.as_str().to_owned()).collect(),
                };
                let open = self.open(user.to_string(), Login::Visitor(visitor), Bytes::new());
                let open = Open { moves: false, ..open };
                let visiting = Visiting::begin(Arc::clone(&self.services), self.acting(), open);
                self.visits.0.insert(user, visiting);
                None
            }
            Visit::Tell { user, octets } => {
                let visiting = self.visits.0.get(&user)?;
                // One that is over says so when it is listened to.
                if tokio::time::timeout(TELL, visiting.tell.send(octets)).await.is_err() {
                    self.visits.0.remove(&user);
                }
                None
            }
            Visit::Listen { user } => {
                let heard = self.visits.0.get(&user).map(|visiting| Arc::clone(&visiting.heard));
                Some(Box::pin(async move {
                    let ended = || Err(VisitFailed::Broken("it is over".into()));
                    let heard = match heard {
                        Some(heard) => heard.lock().await.recv().await.unwrap_or_else(ended),
                        None => ended(),
                    };
                    (ticket, Settled::Answer(Answer::Heard(heard)))
                }))
            }
            Visit::End { user } => {
                self.visits.0.remove(&user);
                None
            }
        }
    }
}

impl Visiting {
    fn begin(services: Arc<Services>, who: Acting, open: Open) -> Self {
        let (tell, told) = mpsc::channel(WAITING);
        let (hear, heard) = mpsc::channel(WAITING);
        tokio::spawn(async move {
            match services.begin_visit(who, open).await {
                Ok(stream) => follow(stream, told, &hear).await,
                // Nobody may be there any more to hear it.
                Err(why) => drop(hear.send(Err(why)).await),
            }
        });
        Self { tell, heard: Arc::new(Mutex::new(heard)) }
    }
}

/// Passes octets both ways until the other side has ended.
async fn follow(
    stream: Stream,
    mut told: mpsc::Receiver<Bytes>,
    hear: &mpsc::Sender<Result<Bytes, VisitFailed>>,
) {
    let (read, mut write) = tokio::io::split(stream);
    let tells = async {
        let mut takes = true;
        while let Some(octets) = told.recv().await {
            // What it said before it hung up is still to be heard.
            takes = takes && write.write_all(&octets).await.is_ok() && write.flush().await.is_ok();
        }
        // The session reads that nothing more comes, and ends when it has done what came.
        let _ = write.shutdown().await;
        tokio::time::sleep(LEAVE).await;
    };
    tokio::select! {
        () = hears(read, hear) => {}
        () = tells => {}
    }
}

async fn hears(mut read: ReadHalf<Stream>, hear: &mpsc::Sender<Result<Bytes, VisitFailed>>) {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let why = match read.read(&mut buffer).await {
            Ok(0) => "its account has another owner now, or it was ended there".to_owned(),
            Ok(count) => {
                let octets = Bytes::copy_from_slice(buffer.get(..count).unwrap_or_default());
                // To a visitor who has left nothing is said; what is told is read to its end all the same.
                let _ = hear.send(Ok(octets)).await;
                continue;
            }
            Err(error) => error.to_string(),
        };
        let _ = hear.send(Err(VisitFailed::Broken(why))).await;
        return;
    }
}

/// For whom a session acts.
#[derive(Clone)]
pub enum Acting {
    /// The user whose account it is in.
    Owner(String),
    /// A guest there, as the node vouches that sent him.
    Guest(Who),
}

impl Services {
    /// Tells a user of a mailbox that another one shares with him, or does no more: his client sees it among his own if he is
    /// subscribed to it. Who cannot be told now can still be told by its owner in other ways.
    pub fn announce(self: &Arc<Self>, owner: String, mailbox: MailboxName, to: String, on: bool) {
        let services = Arc::clone(self);
        tokio::spawn(async move {
            match services.try_announce(&owner, &mailbox, &to, on).await {
                Ok(()) => {}
                Err(VisitFailed::NoSuchUser) => {
                    tracing::debug!(user = owner, to, "a mailbox is shared with nobody")
                }
                Err(why) => tracing::warn!(
                    user = owner,
                    to,
                    mailbox = mailbox.as_str(),
                    "a user was not told of a mailbox that is shared with him; he sees it once he subscribes to it: {why}"
                ),
            }
        });
    }

    async fn try_announce(
        &self,
        owner: &str,
        mailbox: &MailboxName,
        to: &str,
        on: bool,
    ) -> Result<(), VisitFailed> {
        let Some(prefix) = &self.sharing else { return Ok(()) };
        let name =
            |text: String| MailboxName::new(&text).map_err(|error| VisitFailed::NotBegun(error.to_string()));
        let (root, seen) = (name(format!("{prefix}/{to}"))?, name(format!("{prefix}/{owner}/{mailbox}"))?);
        let visitor = Visitor { root: root.as_str().to_owned(), ..Visitor::default() };
        let open = Open {
            user: to.to_owned(),
            remote: IpAddr::V4(Ipv4Addr::LOCALHOST),
            tls: false,
            session: String::new(),
            login: Login::Visitor(visitor),
            unread: Bytes::new(),
            moves: false,
            known: 0,
        };
        let mut stream = self.begin_visit(Acting::Owner(owner.to_owned()), open).await?;
        let seen = WireMailbox::new(encode_name(seen.as_str(), self.names));
        let body = if on { Body::Subscribe(seen) } else { Body::Unsubscribe(seen) };
        let tag = Tag::new(b"share").ok_or_else(|| VisitFailed::NotBegun("no tag".into()))?;
        let mut command = BytesMut::new();
        encode_command(&Command { tag, body }, &mut command);
        let mut said = String::new();
        let conversation = async {
            stream.write_all(&command).await?;
            stream.shutdown().await?;
            stream.read_to_string(&mut said).await
        };
        match tokio::time::timeout(LEAVE, conversation).await {
            Ok(Ok(_)) if said.contains("share OK") => Ok(()),
            Ok(Ok(_)) => Err(VisitFailed::Broken(said)),
            Ok(Err(error)) => Err(VisitFailed::Broken(error.to_string())),
            Err(_) => Err(VisitFailed::Broken("it took too long".into())),
        }
    }

    /// A user with his groups, as access lists mean him.
    pub(crate) async fn who(&self, user: String) -> Result<Who, auth::Unavailable> {
        let own = self.auth.lookup(&user).await?;
        let groups = own.iter().flat_map(|own| GROUPS.iter().find_map(|key| own.extra.get(*key)));
        let groups = groups.flat_map(|groups| groups.split(',')).map(|group| group.trim().to_owned());
        Ok(Who { user, groups: groups.filter(|group| !group.is_empty()).collect() })
    }

    /// Opens a session at the owner of an account.
    async fn begin_visit(&self, acting: Acting, mut open: Open) -> Result<Stream, VisitFailed> {
        let unavailable = |error: auth::Unavailable| VisitFailed::NotBegun(error.to_string());
        let record =
            self.auth.lookup(&open.user).await.map_err(unavailable)?.ok_or(VisitFailed::NoSuchUser)?;
        let who = match acting {
            Acting::Guest(who) => who,
            Acting::Owner(user) => self.who(user).await.map_err(unavailable)?,
        };
        open.user = record.user.as_str().to_owned();
        if let Login::Visitor(visitor) = &mut open.login {
            (visitor.user, visitor.groups) = (who.user, who.groups);
        }
        match self.carry(open.clone()).await {
            Settled::Carried(handed) => Ok(Stream::Carried(Box::new(handed.pipe))),
            Settled::Opened(Ok(Found::Here(account, user))) => {
                let (stream, far) = tokio::io::duplex(NEAR_BYTES);
                let near = Near { open, account, user, stream: far };
                let starting = || VisitFailed::NotBegun("this node is starting".into());
                self.near.0.get().ok_or_else(starting)?.send(near).map_err(|_| starting())?;
                Ok(Stream::Near(stream))
            }
            Settled::Opened(Err(LoginFailed::Unavailable(why))) => Err(VisitFailed::NotBegun(why)),
            Settled::Opened(Err(failed)) => Err(VisitFailed::NotBegun(format!("{failed:?}"))),
            Settled::Opened(Ok(Found::Elsewhere(_)))
            | Settled::Answer(_)
            | Settled::MaildropReleased
            | Settled::Sasl(_)
            | Settled::Login(_)
            | Settled::Octets(..)
            | Settled::Recipient(_) => Err(VisitFailed::NotBegun("an answer of the wrong kind".into())),
        }
    }
}
