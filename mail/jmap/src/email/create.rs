//! Adding Emails: `Email/import`, the receiving side of `Email/copy`, and the `create` of `Email/set`.

use std::collections::BTreeMap;

use account::api::{Append, Expunge, MailboxRef, NewMessage};
use account::{Change, Reply};
use message::header::{fields_named, header_len};
use model::{EntryId, Flag, MailboxId, MessageId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::compose::Draft;
use super::get::is_message;
use super::is_of_message;
use super::set::{members_of, name_of, valid_flag};
use crate::blob::message_blob;
use crate::scope::Scope;
use crate::standard::get::check_count;
use crate::standard::set::{SetOutcome, check_settable};
use crate::standard::{date_property, required};
use crate::{Account, Error, ErrorKind, Object, Result, Work};

const FILING: [&str; 3] = ["mailboxIds", "keywords", "receivedAt"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ImportArguments {
    if_in_state: Option<String>,
    emails: BTreeMap<String, Object>,
}

/// Where and how a new Email is stored.
struct Filing {
    first: MailboxId,
    others: Vec<MailboxId>,
    flags: Vec<Flag>,
    received: Option<i64>,
}

impl Account {
    pub(crate) async fn import_emails(&self, arguments: ImportArguments) -> Result<Value> {
        check_count(arguments.emails.len())?;
        self.check_state(arguments.if_in_state.as_deref(), is_of_message).await?;
        let old_state = self.scope()?.state();

        let mut outcome = SetOutcome::default();
        for (creation_id, import) in arguments.emails {
            outcome.create(self, creation_id, self.import_email(&import).await)?;
        }

        let mut response = outcome.into_response(old_state, self.scope()?.state());
        if let Value::Object(members) = &mut response {
            members
                .retain(|name, _| ["oldState", "newState", "created", "notCreated"].contains(&name.as_str()));
        }
        Ok(response)
    }

    async fn import_email(&self, import: &Object) -> Result<Value> {
        check_settable(import, &[&FILING[..], &["blobId"]].concat())?;
        let scope = self.scope()?;
        let mut filing = self.filing(&scope, import)?;

        let content = self.download(&self.resolve(&required::<String>(import, "blobId")?)).await?;
        let content = content.ok_or_else(|| Error::invalid_property("blobId", "there is no such blob"))?;
        if !is_message(&content) {
            return Err(ErrorKind::InvalidEmail.because("the blob does not begin with a header field"));
        }

        let wire = if message::wire::is_wire(&content) { content } else { message::wire::convert(&content) };
        filing.received = filing.received.or_else(|| last_received(&wire));
        self.store(&scope, filing, wire).await
    }

    pub(crate) async fn file_message(&self, properties: &Object, wire: Vec<u8>) -> Result<Value> {
        let scope = self.scope()?;
        let filing = self.filing(&scope, properties)?;
        self.store(&scope, filing, wire).await
    }

    pub(super) async fn create_email(&self, mut new: Object) -> Result<Value> {
        let scope = self.scope()?;
        let filing = self.filing(&scope, &new)?;
        new.retain(|name, _| !FILING.contains(&name.as_str()));
        let draft = Draft::parse(&new)?;

        let mut blobs = BTreeMap::new();
        let mut missing = Vec::new();
        let mut bytes = 0;
        for id in draft.blob_ids() {
            match self.download(&self.resolve(id)).await? {
                Some(content) => {
                    bytes += content.len();
                    self.check_size(bytes)?;
                    blobs.insert(id.to_owned(), content);
                }
                None => missing.push(id.to_owned()),
            }
        }
        if !missing.is_empty() {
            return Err(ErrorKind::BlobNotFound.because("upload these blobs again").naming(missing));
        }

        let domain = self.user().rsplit_once('@').map_or("localhost", |(_, domain)| domain).to_owned();
        let write = move |host: &dyn crate::Host| Ok(draft.write(&blobs, host.now().unix_s(), &domain));
        let wire = self.blocking(Work::Lookup, write).await?;
        self.store(&scope, filing, wire).await
    }

    pub(crate) fn check_size(&self, bytes: usize) -> Result<()> {
        let bytes_max = self.options.message_bytes_max;
        if bytes > bytes_max {
            return Err(ErrorKind::TooLarge.because(format!("a message has at most {bytes_max} bytes")));
        }
        Ok(())
    }

    fn filing(&self, scope: &Scope, new: &Object) -> Result<Filing> {
        let mailboxes = members_of(new, "mailboxIds")?.map(|id| self.destination(scope, &id));
        let mut others: Vec<MailboxId> = mailboxes.collect::<Result<_>>()?;
        others.sort_unstable();
        others.dedup();

        Ok(Filing {
            first: others
                .pop()
                .ok_or_else(|| Error::invalid_property("mailboxIds", "an Email needs a mailbox"))?,
            others,
            flags: members_of(new, "keywords")?.map(|keyword| valid_flag(&keyword)).collect::<Result<_>>()?,
            received: date_property(new, "receivedAt")?,
        })
    }

    async fn store(&self, scope: &Scope, filing: Filing, wire: Vec<u8>) -> Result<Value> {
        self.check_size(wire.len())?;
        let size = wire.len();
        let header = wire[..header_len(&wire)].to_vec();

        let received = filing.received.unwrap_or(self.host.now().unix_s());
        let message = NewMessage {
            body: self.host.spool(wire).await?,
            flags: filing.flags,
            internal_date: Some(received),
        };
        let mailbox = name_of(scope, filing.first)?;
        let append =
            Append { mailbox, create: false, messages: vec![message], delivery: None, ignores_quota: false };
        let reply = self.change(scope, Change::Append(append)).await?.reply;
        let entry =
            if let Reply::Appended { entries, .. } = &reply { entries.first().copied() } else { None };
        let entry = entry.ok_or_else(|| ErrorKind::ServerPartialFail.because("the new Email has no id"))?;

        let id = MessageId::from_bytes(*entry.as_bytes());
        if !filing.others.is_empty() {
            self.copy_new(id, (filing.first, entry), &filing.others).await?;
        }

        let rule = self.host.reader().map_err(|refused| Error::from(refused).partly_done())?.thread_rule();
        let thread = rule.thread_of(id, received, &header).to_string();
        Ok(json!({ "id": id.to_string(), "blobId": message_blob(id), "threadId": thread, "size": size }))
    }

    /// Removes the Email again if a mailbox refuses it.
    async fn copy_new(&self, id: MessageId, first: (MailboxId, EntryId), others: &[MailboxId]) -> Result<()> {
        let (scope, emails) = self.current(vec![id]).await?;
        let source = emails.get(&id).and_then(|email| email.source(&scope));
        let (mailbox, message) = source.ok_or_else(|| Error::not_found().partly_done())?;
        let from = MailboxRef::from(&**scope.view(mailbox).ok_or_else(|| Error::not_found().partly_done())?);

        let mut stored = vec![(first.0, vec![first.1])];
        for other in others {
            let copy = Change::Copy {
                from,
                uids: vec![message.uid],
                to: name_of(&scope, *other).map_err(Error::partly_done)?,
            };
            match self.change(&scope, copy).await {
                Ok(response) => {
                    let Reply::Copied { entries, .. } = response.reply else { continue };
                    stored.push((*other, entries));
                }
                Err(error) if error.ends_call() => return Err(error),
                Err(error) => {
                    for (mailbox, entries) in stored {
                        let removal =
                            Change::Expunge { mailbox: mailbox.into(), which: Expunge::These(entries) };
                        self.change(&scope, removal).await.map_err(Error::partly_done)?;
                    }
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

/// The time in the topmost `Received` field (RFC 8621 §4.8).
fn last_received(wire: &[u8]) -> Option<i64> {
    let value = fields_named(&wire[..header_len(wire)], b"received").next()?.unfolded(4096);
    message::date::parse(value.rsplit(|byte| *byte == b';').next()?).map(|date| date.unix)
}
