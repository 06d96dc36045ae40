//! Commands that the node itself runs in another account on a user's behalf, through a shared-mailbox session.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use account::access::SharedAccount;
use bytes::{Bytes, BytesMut};
use codec::imap::command_encode::encode_command;
use codec::imap::mailbox::encode_name;
use codec::imap::{Body, Command, Tag, WireMailbox};
use model::MailboxName;
use rpc::relay::{Login, RelayOpen, SharedLogin};
use session::SharedSessionError;
use session::imap::Modes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::shared_mailbox::{ActingUser, FINISH_TIMEOUT, SEND_TIMEOUT};
use super::stream::Stream;
use crate::services::Services;

const TAG: &str = "call";

/// A shared-mailbox session without a client.
pub(crate) struct SharedCall {
    stream: Stream,
}

/// The tagged response to a command.
pub(crate) struct CallReply {
    pub(crate) status: CallStatus,
    /// For the log.
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallStatus {
    Done,
    NoMailbox,
    NotPermitted,
    OverQuota,
    Limit,
    Impossible,
    /// Another attempt may succeed.
    Unavailable,
}

impl CallReply {
    /// `line` has no tag.
    fn parse(line: &str) -> Self {
        let mut words = line.split(' ');
        let status = match (words.next(), words.next()) {
            (Some("OK"), _) => CallStatus::Done,
            (Some("NO"), Some("[TRYCREATE]" | "[NONEXISTENT]")) => CallStatus::NoMailbox,
            (Some("NO"), Some("[NOPERM]")) => CallStatus::NotPermitted,
            (Some("NO"), Some("[OVERQUOTA]")) => CallStatus::OverQuota,
            (Some("NO"), Some("[LIMIT]")) => CallStatus::Limit,
            (Some("NO"), Some("[CANNOT]")) | (Some("BAD"), _) => CallStatus::Impossible,
            _ => CallStatus::Unavailable,
        };
        Self { status, text: line.to_owned() }
    }
}

impl SharedCall {
    pub(crate) async fn command(&mut self, body: Body) -> Result<(), SharedSessionError> {
        let tag = Tag::new(TAG.as_bytes()).ok_or_else(|| SharedSessionError::NotStarted("no tag".into()))?;
        let mut command = BytesMut::new();
        encode_command(&Command { tag, body }, &mut command);
        self.send(&command).await
    }

    pub(crate) async fn send(&mut self, octets: &[u8]) -> Result<(), SharedSessionError> {
        tokio::time::timeout(SEND_TIMEOUT, self.stream.write_all(octets))
            .await
            .map_err(broken)?
            .map_err(broken)
    }

    /// Ends the session, which was sent this many commands. Returns the last one's reply.
    pub(crate) async fn finish(mut self, commands: usize) -> Result<CallReply, SharedSessionError> {
        let mut output = String::new();
        let conversation = async {
            self.stream.shutdown().await?;
            self.stream.read_to_string(&mut output).await
        };
        tokio::time::timeout(FINISH_TIMEOUT, conversation).await.map_err(broken)?.map_err(broken)?;

        let mut replies = output.lines().filter_map(|line| line.strip_prefix(TAG)?.strip_prefix(' '));
        replies
            .nth(commands.saturating_sub(1))
            .map(CallReply::parse)
            .ok_or_else(|| broken("the session gave no answer"))
    }
}

fn broken(why: impl ToString) -> SharedSessionError {
    SharedSessionError::Broken(why.to_string())
}

impl Services {
    /// Opens a session in which `user` is a guest of `host`.
    pub(crate) async fn call_as(
        &self,
        user: &str,
        host: &SharedAccount,
        modes: Modes,
    ) -> Result<SharedCall, SharedSessionError> {
        let root = host.root.as_ref().map(MailboxName::to_string).unwrap_or_default();
        let open = RelayOpen {
            login_fields: None,
            user: host.user.to_string(),
            remote: IpAddr::V4(Ipv4Addr::LOCALHOST),
            tls: false,
            session: String::new(),
            login: Login::Visitor(SharedLogin { root, modes: modes.0, ..SharedLogin::default() }),
            unread: Bytes::new(),
            moves: false,
            may_compress: false,
            may_unauthenticate: false,
            hidden_capabilities: Vec::new(),
            known: 0,
        };
        Ok(SharedCall { stream: self.open_shared_session(ActingUser::Owner(user.to_owned()), open).await? })
    }

    pub(crate) fn wire_name(&self, name: &MailboxName) -> WireMailbox {
        WireMailbox::new(encode_name(name.as_str(), self.names))
    }

    /// Subscribes user `to` to a newly shared mailbox, so that their client shows it, or unsubscribes them if
    /// `on` is false. This is best effort: the user can also subscribe manually.
    pub fn announce_share(self: &Arc<Self>, owner: String, mailbox: MailboxName, to: String, on: bool) {
        let services = Arc::clone(self);
        tokio::spawn(async move {
            match services.try_announce(&owner, &mailbox, &to, on).await {
                Ok(()) => {}
                Err(SharedSessionError::NoSuchUser) => {
                    tracing::debug!(user = owner, to, "a mailbox is shared with a user who does not exist")
                }
                Err(why) => tracing::warn!(
                    user = owner,
                    to,
                    mailbox = mailbox.as_str(),
                    "cannot update a user's subscription to a shared mailbox; they can change it \
                     in their client: {why}"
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
    ) -> Result<(), SharedSessionError> {
        let Some(owner_root) = self.sharing.root_of(owner) else { return Ok(()) };
        let root = self.sharing.root_of(to).ok_or(SharedSessionError::NoSuchUser)?;
        let too_long = || SharedSessionError::NotStarted("the name is too long".into());
        let seen = self.wire_name(&self.sharing.inbox.below(&owner_root, mailbox).ok_or_else(too_long)?);

        let mut call = self
            .call_as(owner, &SharedAccount { user: to.into(), root: Some(root) }, Modes::default())
            .await?;
        call.command(if on { Body::Subscribe(seen) } else { Body::Unsubscribe(seen) }).await?;
        let reply = call.finish(1).await?;
        if reply.status == CallStatus::Done { Ok(()) } else { Err(broken(reply.text)) }
    }
}
