//! Shared-mailbox sessions (RFC 4314). To access another user's mailbox, a session opens a second session at
//! that account's owner, using the proxy mechanism, and relays commands to it.
//!
//! Invariants:
//! - A shared-mailbox session acts for the user whose client started it, however many accounts it passes
//!   through.
//! - `root` is absent only if that user is the owner of the target account.
//! - A shared-mailbox session finishes the commands that it has received, even after the originating session
//!   has left.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use auth::UserRecord;
use bytes::Bytes;
use model::rights::AclPrincipal;
use rpc::relay::{Login, RelayOpen, SharedLogin};
use session::{BackendReply, LoginFailed, SharedRole, SharedSession, SharedSessionError, Ticket};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf};
use tokio::sync::{Mutex, mpsc};

use crate::frontend::backend::{Backend, BackendFuture, BackendStep, OpenedAtOwner};
use crate::frontend::stream::Stream;
use crate::services::{LocalSharedSession, Services};

/// Maximum size of one read from a shared-mailbox session.
const READ_BYTES: usize = 32 * 1024;
/// Chunks queued in each direction.
const QUEUE_CAPACITY: usize = 8;
/// Buffer size of the pipe between two sessions on this node.
const LOCAL_PIPE_BYTES: usize = 64 * 1024;
/// Time for a shared-mailbox session to finish its commands after its input has closed.
pub(super) const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// A shared-mailbox session that accepts no input for this long is dropped.
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// User database fields that hold a user's comma-separated groups, as in Dovecot.
const GROUPS: [&str; 2] = ["userdb_acl_groups", "acl_groups"];

/// One session's shared-mailbox sessions, keyed by the target account's user and by their role.
#[derive(Default)]
pub struct SharedSessionLinks(BTreeMap<(Arc<str>, SharedRole), SharedSessionLink>);

struct SharedSessionLink {
    input: mpsc::Sender<Bytes>,
    output: Arc<Mutex<mpsc::Receiver<Result<Bytes, SharedSessionError>>>>,
}

impl Backend {
    /// Executes one operation on a shared-mailbox session. Sending waits for space in the queue.
    pub(crate) async fn handle_shared(
        &mut self,
        ticket: Ticket,
        role: SharedRole,
        operation: SharedSession,
    ) -> Option<BackendFuture> {
        match operation {
            SharedSession::Begin { user, root, condstore, qresync, modes, subscribed } => {
                let visitor = SharedLogin {
                    user: String::new(),
                    groups: Vec::new(),
                    root: root.map(|root| root.as_str().to_owned()).unwrap_or_default(),
                    condstore,
                    qresync,
                    modes: modes.0,
                    subscribed: subscribed.into_iter().map(|name| name.as_str().to_owned()).collect(),
                };

                let open = self.open_request(user.to_string(), Login::Visitor(visitor), Bytes::new());
                let open = RelayOpen { moves: false, ..open };
                let visiting = SharedSessionLink::begin(Arc::clone(&self.services), self.acting(), open);
                self.shared_sessions.0.insert((user, role), visiting);
                None
            }
            SharedSession::Send { user, octets } => {
                let key = (user, role);
                let visiting = self.shared_sessions.0.get(&key)?;
                // If the session has ended, the next `Listen` reports it.
                if tokio::time::timeout(SEND_TIMEOUT, visiting.input.send(octets)).await.is_err() {
                    self.shared_sessions.0.remove(&key);
                }
                None
            }
            SharedSession::Listen { user } => {
                let received =
                    self.shared_sessions.0.get(&(user, role)).map(|visiting| Arc::clone(&visiting.output));
                Some(Box::pin(async move {
                    let ended =
                        || Err(SharedSessionError::Broken("the shared-mailbox session has ended".into()));
                    let received = match received {
                        Some(received) => received.lock().await.recv().await.unwrap_or_else(ended),
                        None => ended(),
                    };
                    (ticket, BackendStep::Answer(BackendReply::SharedOutput(received)))
                }))
            }
            SharedSession::End { user } => {
                self.shared_sessions.0.remove(&(user, role));
                None
            }
        }
    }
}

impl SharedSessionLink {
    fn begin(services: Arc<Services>, who: ActingUser, open: RelayOpen) -> Self {
        let (input, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let (hear, heard) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(async move {
            match services.open_shared_session(who, open).await {
                Ok(stream) => relay_bytes(stream, receiver, &hear).await,
                // The originating session may have ended.
                Err(why) => drop(hear.send(Err(why)).await),
            }
        });
        Self { input, output: Arc::new(Mutex::new(heard)) }
    }
}

/// Relays bytes in both directions until the shared-mailbox session ends.
async fn relay_bytes(
    stream: Stream,
    mut receiver: mpsc::Receiver<Bytes>,
    hear: &mpsc::Sender<Result<Bytes, SharedSessionError>>,
) {
    let (read, mut write) = tokio::io::split(stream);
    let tells = async {
        let mut takes = true;
        while let Some(octets) = receiver.recv().await {
            // Do not stop on a write error, because earlier output must still be read.
            takes = takes && write.write_all(&octets).await.is_ok() && write.flush().await.is_ok();
        }
        // The session sees end of input and closes after finishing its commands.
        let _ = write.shutdown().await;
        tokio::time::sleep(FINISH_TIMEOUT).await;
    };

    tokio::select! {
        () = read_output(read, hear) => {}
        () = tells => {}
    }
}

async fn read_output(mut read: ReadHalf<Stream>, hear: &mpsc::Sender<Result<Bytes, SharedSessionError>>) {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let why = match read.read(&mut buffer).await {
            Ok(0) => "the shared account has moved, or its owner ended the session".to_owned(),
            Ok(count) => {
                let octets = Bytes::copy_from_slice(buffer.get(..count).unwrap_or_default());
                // If the originating session has left, discard the output but keep reading, so that the
                // commands complete.
                let _ = hear.send(Ok(octets)).await;
                continue;
            }
            Err(error) => error.to_string(),
        };

        let _ = hear.send(Err(SharedSessionError::Broken(why))).await;
        return;
    }
}

/// The user on whose behalf a session acts.
#[derive(Clone)]
pub enum ActingUser {
    /// The account's own user.
    Owner(String),
    /// Another user, whose identity the originating node has verified.
    Guest(AclPrincipal),
}

/// The groups that ACLs can name.
pub(crate) fn groups_of(user: &UserRecord) -> Vec<String> {
    let groups =
        GROUPS.iter().find_map(|key| user.extra.get(*key)).into_iter().flat_map(|groups| groups.split(','));
    groups.map(str::trim).filter(|group| !group.is_empty()).map(str::to_owned).collect()
}

impl Services {
    /// Looks up a user's groups, for ACL checks.
    pub async fn acl_identity(&self, user: String) -> Result<AclPrincipal, auth::Unavailable> {
        let own = self.auth.lookup(&user).await?;
        Ok(AclPrincipal {
            user,
            groups: own.map(|own| groups_of(&self.login_fields.added_to(&own))).unwrap_or_default(),
        })
    }

    /// Opens a shared-mailbox session at the target account's owner.
    pub(super) async fn open_shared_session(
        &self,
        acting: ActingUser,
        mut open: RelayOpen,
    ) -> Result<Stream, SharedSessionError> {
        let unavailable = |error: auth::Unavailable| SharedSessionError::NotStarted(error.to_string());
        let record =
            self.auth.lookup(&open.user).await.map_err(unavailable)?.ok_or(SharedSessionError::NoSuchUser)?;
        if self.lifecycle.is_deleted(&record) && self.sharing.namespace_of(record.user.as_str()).is_none() {
            return Err(SharedSessionError::NoSuchUser);
        }

        let who = match acting {
            ActingUser::Guest(who) => who,
            ActingUser::Owner(user) => self.acl_identity(user).await.map_err(unavailable)?,
        };

        open.user = record.user.as_str().to_owned();
        if let Login::Visitor(visitor) = &mut open.login {
            visitor.user = who.user;
            visitor.groups = who.groups;
        }

        match self.open_at_owner(open.clone()).await {
            Ok(OpenedAtOwner::Proxied(upstream)) => Ok(Stream::Proxied(Box::new(upstream.pipe))),
            Ok(OpenedAtOwner::Local(account, user)) => {
                let (stream, far) = tokio::io::duplex(LOCAL_PIPE_BYTES);
                let near = LocalSharedSession { open, account, user, stream: far };
                let starting = || SharedSessionError::NotStarted("this node is starting".into());
                self.local_shared.0.get().ok_or_else(starting)?.send(near).map_err(|_| starting())?;
                Ok(Stream::InProcess(stream))
            }
            Err(LoginFailed::Unavailable(why)) => Err(SharedSessionError::NotStarted(why)),
            Err(failed) => Err(SharedSessionError::NotStarted(format!("{failed:?}"))),
        }
    }
}
