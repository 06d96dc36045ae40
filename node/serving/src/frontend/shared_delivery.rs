//! Appends a message that a Sieve script files into another account, through a shared-mailbox session.

use std::sync::Arc;

use account::Refused;
use account::access::SharedAccount;
use account::api::{Append, NewMessage};
use async_trait::async_trait;
use codec::imap::Body;
use codec::imap::command::{AppendCommand, AppendLiteral, AppendMessage};
use codec::imap::date::DateTime;
use session::SharedSessionError;
use session::imap::Modes;

use super::shared_call::{CallStatus, SharedCall};
use crate::delivery::OtherAccounts;
use crate::services::Services;

/// Bytes to read and send at a time.
const CHUNK_BYTES: usize = 64 << 10;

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
}

impl Services {
    async fn send_body(&self, call: &mut SharedCall, message: &NewMessage) -> Result<(), Refused> {
        let mut offset = 0;
        while offset < message.body.size {
            let body = Arc::clone(&message.body);
            let read = self.threads.run(move || body.read(offset, CHUNK_BYTES)).await;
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
