//! The MTA's side of one submission session.
//!
//! The session keeps its connection from one message to the next, because MTAs limit how often a client may connect.

use std::io;
use std::time::Duration;

use codec::smtp::{EnvelopeCommand, MtaReply};
use session::submission::Refusal;

use super::connection::MtaConnection;
use super::{ConnectError, DATA_TIMEOUT, Relay, Submitter};
use crate::time;

/// For one command at the MTA, and for finding an MTA that takes MAIL.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct MtaSession<'a> {
    relay: &'a Relay,
    client: &'a Submitter,
    /// The connection, or why there is none.
    connection: Result<MtaConnection, String>,
    stage: MtaStage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MtaStage {
    Ready,
    Envelope,
    Content,
}

impl<'a> MtaSession<'a> {
    pub(crate) fn new(relay: &'a Relay, client: &'a Submitter) -> Self {
        Self { relay, client, connection: Err("no MTA is configured".to_owned()), stage: MtaStage::Ready }
    }

    pub(crate) fn client(&self) -> &'a Submitter {
        self.client
    }

    /// Sends MAIL. If the MTA has closed the connection meanwhile, it is opened again.
    pub(crate) async fn begin(&mut self, mail: &EnvelopeCommand) -> Result<MtaReply, Refusal> {
        if self.stage != MtaStage::Ready
            && !self.command(b"RSET").await.is_ok_and(|reply| reply.is_positive())
        {
            self.abandon();
        }
        self.stage = MtaStage::Ready;
        let mut outcome = self.send_mail(mail).await;

        let until = time::now() + COMMAND_TIMEOUT;
        for choice in self.relay.choices() {
            if outcome.is_ok() {
                break;
            }
            self.connection = match self.relay.connect(choice, Some(self.client), until).await {
                Ok(connection) => Ok(connection),
                Err(ConnectError::Unavailable(why)) => Err(why),
                Err(ConnectError::ClientRefused(reply)) => return Ok(reply),
            };
            outcome = self.send_mail(mail).await;
        }
        outcome
    }

    async fn send_mail(&mut self, mail: &EnvelopeCommand) -> Result<MtaReply, Refusal> {
        let mut mail = mail.clone();
        // The node offers SIZE even if the MTA does not.
        if self.connection.as_ref().is_ok_and(|mta| mta.offers().message_bytes_max.is_none()) {
            mail.size = None;
        }

        let reply = self.command(&mail.encode()).await?;
        if reply.is_positive() {
            self.stage = MtaStage::Envelope;
        }
        Ok(reply)
    }

    /// After an `Err` there is no connection, so the rest of the transaction fails too.
    pub(crate) async fn command(&mut self, command: &[u8]) -> Result<MtaReply, Refusal> {
        let mta = self.connection.as_mut().map_err(Refusal::no_relay)?;
        let why = match within(COMMAND_TIMEOUT, mta.command(command)).await {
            Ok(reply) if reply.code == 354 && command == b"DATA" => {
                self.stage = MtaStage::Content;
                return Ok(reply);
            }
            Ok(reply) if !matches!(reply.code, 300..400 | 421) => return Ok(reply),
            Ok(reply) => reply.to_string(),
            Err(error) => error.to_string(),
        };

        self.connection = Err(why.clone());
        Err(Refusal::no_relay(why))
    }

    /// [`Self::finish`] reports a failure.
    pub(crate) async fn write(&mut self, content: &[u8]) {
        if let Ok(mta) = &mut self.connection
            && let Err(error) = within(DATA_TIMEOUT, mta.write(content)).await
        {
            self.connection = Err(error.to_string());
        }
    }

    pub(crate) async fn finish(&mut self, final_dot: &[u8]) -> Result<MtaReply, Refusal> {
        self.write(final_dot).await;
        let mta = self.connection.as_mut().map_err(Refusal::no_relay)?;
        let reply = within(DATA_TIMEOUT, mta.read_reply()).await;

        self.stage = MtaStage::Ready;
        if !reply.as_ref().is_ok_and(|reply| reply.code != 421) {
            self.abandon();
        }
        reply.map_err(Refusal::unknown_fate)
    }

    /// Closes the connection without a word, so that the MTA discards the transaction.
    pub(crate) fn abandon(&mut self) {
        self.connection = Err("the connection to the MTA was closed".to_owned());
    }

    pub(crate) fn quit(self) {
        if let Ok(mta) = self.connection
            && self.stage != MtaStage::Content
        {
            mta.quit();
        }
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, step).await?
}
