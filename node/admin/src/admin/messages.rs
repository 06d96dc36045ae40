//! Saves, moves and expunges messages, and reclaims their space.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use account::api::{Append, AppendedUids, Change, Expunge, NewMessage};
use account::handle::AccountHandle;
use account::reader::Reader;
use async_trait::async_trait;
use model::rights::Right;
use model::{MailboxName, VersionVector};
use replication::agreement::Agreement;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use store::spool::{Incoming, Spooled};

use super::namespaces::elsewhere;
use super::query::ParsedQuery;
use super::search::{CHANGE_BATCH, MailboxMatches, search_account, unreadable};
use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const HEADER_BYTES_MAX: usize = 1 << 20;

#[derive(Serialize)]
pub struct ExpungeMessages {
    /// The words of a [`ParsedQuery`].
    pub query: Vec<String>,
    pub duplicates: Option<DuplicateKey>,
    pub dry_run: bool,
}

/// What makes a message the duplicate of another.
#[derive(Clone, Copy, Debug, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum DuplicateKey {
    /// Both are copies of one stored message
    Guid,
    /// Both have the same Message-ID header
    MessageId,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MessagesExpunged {
    /// With a dry run, the number that would be.
    pub expunged: usize,
    /// Set only for a dry run: the matches in each mailbox that has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dry_run: Option<BTreeMap<String, usize>>,
}

impl DuplicateKey {
    /// Keeps only the matches whose key an earlier one has. Blocking.
    fn duplicates_in(self, mut found: MailboxMatches, reader: &Reader) -> Result<MailboxMatches, AdminError> {
        let mut seen = HashSet::new();
        for message in std::mem::take(&mut found.messages) {
            let key = match self {
                Self::Guid => Some(format!("{} {}", message.message, message.content.id()).into_bytes()),
                Self::MessageId => {
                    let body = reader
                        .open(found.view.id, &message)
                        .map_err(|error| unreadable(&found.name, &message, error))?;
                    message_id(&body.read_header(HEADER_BYTES_MAX)?)
                }
            };
            if key.is_some_and(|key| !seen.insert(key)) {
                found.messages.push(message);
            }
        }
        Ok(found)
    }
}

fn message_id(header: &[u8]) -> Option<Vec<u8>> {
    let field = message::header::fields_named(header, b"message-id").next()?;
    Some(field.unfolded(HEADER_BYTES_MAX).trim_ascii().to_vec()).filter(|id| !id.is_empty() && id != b"<>")
}

impl ExpungeMessages {
    /// Fails if the query is invalid, or depends on a clock that cannot be trusted.
    pub fn checked_query(&self) -> Result<ParsedQuery, AdminError> {
        let typed = ParsedQuery::parse_for_removal(&self.query, time::unix_s())?;
        if time::trusted::clock_lead().is_some() && ParsedQuery::has_age(&self.query)? {
            return Err(AdminError::try_again(
                "nothing was expunged: the query has an age, and this host's clock has jumped ahead. Correct the clock; \
                 if it is right, run `roost purge -A --trust-clock`",
            ));
        }
        Ok(typed)
    }
}

#[async_trait]
impl AccountOperation for ExpungeMessages {
    type Reply = MessagesExpunged;
    const COMMAND: &str = "expunge";
    const OPERANDS: &[&str] = &["user", "query"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let query = self.checked_query()?;
        let one = context.open(&user.record).await?;

        let mut expunged = 0;
        let mut dry_run = self.dry_run.then(BTreeMap::new);
        for mut found in search_account(&one, &query).await? {
            if let Some(key) = self.duplicates {
                let reader = one.reader()?;
                let select = move || key.duplicates_in(found, &reader);
                found = context.running.services.threads.run(Whose::Node, IoClass::Command, select).await??;
            }
            if let Some(by_mailbox) = &mut dry_run {
                let count = found.messages.len();
                by_mailbox.extend((count > 0).then(|| (found.name.to_string(), count)));
                expunged += count;
                continue;
            }

            for uids in found.uids().chunks(CHANGE_BATCH) {
                let which = Expunge::ByOperator(uids.to_vec());
                expunged += one.account.expunge((&*found.view).into(), which).await?.len();
            }
        }
        Ok(MessagesExpunged { expunged, dry_run })
    }
}

#[derive(Serialize)]
pub struct MoveMessages {
    pub to: MailboxName,
    /// The words of a [`ParsedQuery`].
    pub query: Vec<String>,
    /// True for a copy.
    pub keep: bool,
}

#[derive(Serialize, Deserialize)]
pub struct MessagesMoved {
    pub moved: usize,
}

#[async_trait]
impl AccountOperation for MoveMessages {
    type Reply = MessagesMoved;
    const COMMAND: &str = "move";
    const OPERANDS: &[&str] = &["user", "to", "query"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let query = ParsedQuery::parse(&self.query, time::unix_s())?;
        let one = context.open(&user.record).await?;
        if let Some(other) = one.other_account(self.to.as_str())? {
            return Err(elsewhere(self.to.as_str(), &other));
        }
        if one.snapshot()?.by_name(&self.to).is_none_or(|entry| entry.view.is_none()) {
            return Err(AdminError::no_mailbox(self.to.as_str()));
        }

        let mut moved = 0;
        for found in
            search_account(&one, &query).await?.into_iter().filter(|found| self.keep || found.name != self.to)
        {
            for uids in found.uids().chunks(CHANGE_BATCH) {
                let from = (&*found.view).into();
                let uids = uids.to_vec();
                let to = self.to.clone();
                let change =
                    if self.keep { Change::Copy { from, uids, to } } else { Change::Move { from, uids, to } };
                moved += one.account.transfer(change).await?;
            }
        }
        Ok(MessagesMoved { moved })
    }
}

/// Reclaims the space of expunged messages.
#[derive(Serialize)]
pub struct PurgeAccount;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AccountPurged {
    pub bytes: u64,
    /// The size of what was removed too recently.
    pub waiting_bytes: u64,
    /// True if the account has just been opened, and changed shortly before.
    pub all_wait: bool,
    #[serde(skip)]
    pub retained_bytes: u64,
}

#[async_trait]
impl AccountOperation for PurgeAccount {
    type Reply = AccountPurged;
    const COMMAND: &str = "purge";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        require_known_objects(context, &one).await?;

        // Several requests let deliveries run in between.
        let mut bytes = 0;
        let mut has_waited = false;
        loop {
            let freed = one.account.purge().await?;
            if !has_waited && freed.waits_a_second() {
                has_waited = true;
                tokio::time::sleep(Duration::from_secs(1)).await;
            } else if freed.octets == 0 {
                return Ok(AccountPurged {
                    bytes,
                    waiting_bytes: freed.waiting_octets,
                    all_wait: freed.is_early,
                    retained_bytes: freed.retained_octets,
                });
            }
            bytes += freed.octets;
        }
    }
}

/// A bucket outlives a reset of its site, and only the peers know which of its objects are needed.
async fn require_known_objects(context: &AdminContext, one: &OpenAccount) -> Result<(), AdminError> {
    const PEER_WAIT: Duration = Duration::from_secs(5);

    let replicator = &context.running.replicator;
    if context.running.config.mail.objects.url.is_none() || !replicator.is_refilling() {
        return Ok(());
    }

    let until = time::now() + PEER_WAIT;
    if replicator.agree(&one.account.replica(), &VersionVector::default(), until).await == Agreement::Reached
    {
        return Ok(());
    }
    Err(AdminError::try_again("nothing is purged until this site has received the account from its peers"))
}

/// Stores the caller's input as a message.
#[derive(Serialize)]
pub struct SaveMessage {
    pub mailbox: MailboxName,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MessageSaved {
    pub mailbox: String,
    pub uidvalidity: u32,
    pub uid: u32,
}

#[async_trait]
impl AccountOperation for SaveMessage {
    type Reply = MessageSaved;
    const COMMAND: &str = "save";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        if let Some(shared) = context.shared_mailbox(&one, &self.mailbox).await? {
            shared.require(context, &[Right::Insert]).await?;
            let saved = context.at_owner(&shared.owner, &Self { mailbox: shared.name }).await?;
            return Ok(MessageSaved { mailbox: self.mailbox.to_string(), ..saved });
        }

        let body = Arc::new(receive(context, Vec::new(), ErrorKind::CannotCreate).await?);
        let body = decode(context, body).await?;

        let message = NewMessage { body, flags: Vec::new(), internal_date: None };
        let append = Append {
            mailbox: self.mailbox.clone(),
            create: false,
            messages: vec![message],
            delivery: None,
            ignores_quota: false,
        };
        let AppendedUids { uid_validity, uids } = one.account.append(append).await?;

        let uid = uids.first().map_or(0, |uid| uid.get());
        Ok(MessageSaved { mailbox: self.mailbox.to_string(), uidvalidity: uid_validity.get(), uid })
    }
}

/// Decodes the input if it is a compressed or encrypted file from a Maildir.
async fn decode(context: &AdminContext, input: Arc<Spooled>) -> Result<Arc<Spooled>, AdminError> {
    let services = Arc::clone(&context.running.services);
    let limit = context.running.config.limits.message_size.0;
    let unreadable = |error: nfs_compat::Error| {
        let kind = if error.is_full() { ErrorKind::CannotCreate } else { ErrorKind::Data };
        AdminError::new(kind, format!("nothing was saved: {error}"))
    };

    let decode = move || {
        let Some(message) = services.spool.encoding().decode_file(&input).map_err(unreadable)? else {
            return Ok(input);
        };
        if message.size().map_err(unreadable)? > limit {
            return Err(oversized(ErrorKind::CannotCreate, limit));
        }
        services.spool.begin().finish_with(&message).map(Arc::new).map_err(unreadable)
    };
    context.running.services.threads.run(Whose::Node, IoClass::Command, decode).await?
}

fn oversized(kind: ErrorKind, limit: u64) -> AdminError {
    AdminError::new(
        kind,
        format!("the message is larger than limits.message_size, {limit} bytes: nothing was saved"),
    )
}

/// Spools standard input. Fails if the stream is interrupted, so that a partial message is never saved.
/// `head` is input that was already read, and `too_large` is the error for an oversized message.
pub async fn receive(
    context: &AdminContext,
    head: Vec<u8>,
    too_large: ErrorKind,
) -> Result<Spooled, AdminError> {
    let limit = context.running.config.limits.message_size.0;
    let mut incoming = context.running.services.spool.begin();
    let mut head = Some(bytes::Bytes::from(head)).filter(|head| !head.is_empty());

    loop {
        let next = if head.is_some() { Ok(head.take()) } else { context.next_input().await };
        let Some(octets) =
            next.map_err(|error| AdminError::try_again(format!("nothing was saved: {error}")))?
        else {
            break;
        };
        if incoming.size().saturating_add(octets.len() as u64) > limit {
            return Err(oversized(too_large, limit));
        }

        incoming = context
            .running
            .services
            .threads
            .run(Whose::Node, IoClass::Command, move || -> Result<Incoming, AdminError> {
                incoming.write(&octets).map_err(spool_failed)?;
                Ok(incoming)
            })
            .await??;
    }

    if incoming.size() == 0 {
        return Err(AdminError::new(ErrorKind::Data, "there is no message on standard input"));
    }
    context
        .running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, move || incoming.finish().map_err(spool_failed))
        .await?
}

fn spool_failed(error: nfs_compat::Error) -> AdminError {
    let kind = if error.is_full() { ErrorKind::CannotCreate } else { ErrorKind::Disk };
    AdminError::new(kind, format!("nothing was saved: {error}"))
}
