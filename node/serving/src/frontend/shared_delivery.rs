//! Appends a message that a Sieve script files into another account, through a shared-mailbox session.

use std::sync::Arc;

use account::Refused;
use account::access::SharedAccount;
use account::api::{Append, NewMessage};
use async_trait::async_trait;
use auth::UserName;
use codec::imap::Body;
use codec::imap::command::{AppendCommand, AppendLiteral, AppendMessage};
use codec::imap::date::DateTime;
use session::SharedSessionError;
use session::imap::Modes;

use super::shared_call::{CallStatus, SharedCall};
use crate::delivery::OtherAccounts;
use crate::services::Services;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

/// Bytes to read and send at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// For this long after a rename, mail for a shared mailbox waits for the user database to have the new name.
const NEW_NAME_WAIT_US: u64 = 24 * 3600 * 1_000_000;

#[async_trait]
impl OtherAccounts for Services {
    async fn append_as(&self, user: &str, host: &SharedAccount, append: &Append) -> Result<(), Refused> {
        let Some(message) = append.messages.first() else { return Ok(()) };
        let refusal = |why| Refused::CannotDo { name: append.mailbox.clone(), why };
        let mut call = match self.call_as(user, host, Modes::DELIVERY).await {
            Err(SharedSessionError::NoSuchUser) => return Err(refusal("there is no such user")),
            call => call.map_err(unavailable)?,
        };

        let mailbox = self.wire_name(&append.mailbox);
        if append.create {
            // Only the result of the APPEND matters.
            let create = Body::Create { mailbox: mailbox.clone(), special_use: Vec::new() };
            call.command(create).await.map_err(unavailable)?;
        }
        let command = AppendCommand { mailbox, message: announcement(message) };
        call.command(Body::Append(command)).await.map_err(unavailable)?;
        self.send_body(&mut call, message).await?;

        let reply = call.finish(1 + usize::from(append.create)).await.map_err(unavailable)?;
        match reply.status {
            CallStatus::Done => Ok(()),
            CallStatus::NoMailbox => Err(refusal("it does not exist, or is not shared with this user")),
            CallStatus::NotPermitted => Err(refusal("the user has neither the post nor the insert right")),
            CallStatus::OverQuota => Err(refusal("its account is over quota")),
            CallStatus::Limit => Err(refusal("it has reached a limit")),
            CallStatus::Impossible => Err(refusal("it cannot take the message")),
            CallStatus::Unavailable => Err(unavailable(&reply.text)),
        }
    }

    async fn renamed_since(&self, name: &str, at_us: u64) -> Result<Option<UserName>, Refused> {
        let Some(user) = self.auth.name(name).and_then(|name| self.new_name_of(&name, at_us)) else {
            return Ok(None);
        };

        let entry = self.directory.catalog.read().named(&user);
        let is_recent = time::unix_us().saturating_sub(entry.record.named_at_us()) < NEW_NAME_WAIT_US;
        if is_recent
            && entry.is_rename_pending()
            && self.auth.lookup(user.as_str()).await.map_err(unavailable)?.is_none()
        {
            return Err(unavailable(format!("{name} was renamed, and the user database lacks {user}")));
        }
        Ok(Some(user))
    }
}

impl Services {
    /// A name that has had no account since a rename still stands for the renamed user.
    fn new_name_of(&self, name: &UserName, at_us: u64) -> Option<UserName> {
        let table = self.directory.catalog.read();
        let last_us = table.freed_at_us(name).checked_sub(1)?;
        let at_us = if table.named(name).record.exists() { at_us } else { at_us.min(last_us) };
        table.user_today(name, at_us).filter(|user| user != name)
    }

    async fn send_body(&self, call: &mut SharedCall, message: &NewMessage) -> Result<(), Refused> {
        let mut offset = 0;
        while offset < message.body.size {
            let body = Arc::clone(&message.body);
            let read =
                self.threads.run(Whose::Node, IoClass::Session, move || body.read(offset, CHUNK_BYTES)).await;
            let octets = read.map_err(unavailable)?.map_err(unavailable)?;

            offset += octets.len() as u64;
            // A literal of the wrong length would cause message data to be parsed as commands.
            if octets.is_empty() || offset > message.body.size {
                return Err(unavailable("the spooled message has changed"));
            }
            call.send(&octets).await.map_err(unavailable)?;
        }
        call.send(b"\r\n").await.map_err(unavailable)
    }
}

fn unavailable(why: impl ToString) -> Refused {
    Refused::Unavailable(why.to_string())
}

fn announcement(message: &NewMessage) -> AppendMessage {
    AppendMessage {
        flags: message.flags.clone(),
        date: message.internal_date.map(DateTime::utc),
        literal: AppendLiteral { size: message.body.size, non_sync: true },
        part: Default::default(),
    }
}
