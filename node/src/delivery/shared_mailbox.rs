//! Files a message into a shared or public mailbox, with the rights of the script's user.

use std::sync::Arc;

use account::Refused;
use account::access::SharedAccount;
use account::api::{Append, NewMessage};
use codec::imap::Body;
use codec::imap::command::{AppendCommand, AppendLiteral, AppendMessage};
use codec::imap::date::DateTime;
use session::SharedSessionError;
use session::imap::Modes;
use sieve::Store;

use super::progress::done_recently;
use super::run_scripts::unavailable;
use super::{DeliveryContext, Filter};
use crate::frontend::shared_call::SharedCall;

/// Bytes to read and send at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The responses after which another attempt would fail too, each with its reason for the log.
const PERMANENT: [(&str, &str); 7] = [
    ("NO [TRYCREATE]", "it does not exist, or is not shared with this user"),
    ("NO [NONEXISTENT]", "it does not exist, or is not shared with this user"),
    ("NO [NOPERM]", "the user has neither the post nor the insert right"),
    ("NO [OVERQUOTA]", "its account is over quota"),
    ("NO [LIMIT]", "it has reached a limit"),
    ("NO [CANNOT]", "it cannot take the message"),
    ("BAD", "it cannot take the message"),
];

impl Filter {
    pub(super) async fn store_shared(
        &self,
        arrival: &DeliveryContext<'_>,
        store: &Store,
        host: &SharedAccount,
        delivery: &Append,
    ) -> Result<(), Refused> {
        let services = self.services.upgrade().ok_or_else(|| unavailable("the node is stopping"))?;
        let Some(message) = delivery.messages.first() else { return Ok(()) };
        let refusal = |why| Refused::CannotDo { name: store.mailbox.clone(), why };

        let mut call = match services.call_as(&arrival.account.user, host, Modes::DELIVERY).await {
            Err(SharedSessionError::NoSuchUser) => return Err(refusal("there is no such user")),
            call => call.map_err(unavailable)?,
        };
        let mailbox = services.wire_name(&store.mailbox);
        if store.create {
            // Only the result of the APPEND matters.
            call.command(Body::Create { mailbox: mailbox.clone(), special_use: Vec::new() })
                .await
                .map_err(unavailable)?;
        }
        call.command(Body::Append(AppendCommand { mailbox, message: announcement(message) }))
            .await
            .map_err(unavailable)?;
        self.send_body(&mut call, message).await?;

        let reply = call.finish(1 + usize::from(store.create)).await.map_err(unavailable)?;
        if !reply.starts_with("OK") {
            let permanent = PERMANENT.iter().find(|(start, _)| reply.starts_with(start));
            return Err(permanent.map_or_else(|| unavailable(&reply), |(_, why)| refusal(why)));
        }

        self.record_history_best_effort(arrival, vec![done_recently(arrival.steps.stored(store))]).await;
        Ok(())
    }

    async fn send_body(&self, call: &mut SharedCall, message: &NewMessage) -> Result<(), Refused> {
        let mut offset = 0;
        while offset < message.body.size {
            let body = Arc::clone(&message.body);
            let octets = self.on_volume(move || body.read(offset, CHUNK_BYTES)).await?;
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

fn announcement(message: &NewMessage) -> AppendMessage {
    AppendMessage {
        flags: message.flags.clone(),
        date: message.internal_date.map(DateTime::utc),
        literal: AppendLiteral { size: message.body.size, non_sync: true },
        part: Default::default(),
    }
}
