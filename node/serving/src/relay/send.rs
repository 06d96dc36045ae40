//! Sends a message that the node has whole, to all its recipients or to none.

use std::borrow::Cow;
use std::io;
use std::time::{Duration, Instant};

use codec::smtp::{ContentEncoder, MtaReply};

use super::connection::MtaConnection;
use super::outgoing::Outgoing;
use super::{ConnectError, DATA_TIMEOUT, Relay, Submitter};

/// From MAIL until the MTA accepts DATA.
const ENVELOPE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Letter<'a> {
    /// Empty for the null sender, which gets no bounces.
    pub(crate) sender: &'a str,
    pub(crate) recipients: &'a [&'a str],
    pub(crate) message: Outgoing<'a>,
    /// `None` for the mail of Sieve.
    pub(crate) client: Option<&'a Submitter>,
}

/// Why a message was not sent. Each text is the MTA's reply or the local reason.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// This MTA has failed before the final dot, so another may be tried.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Later(String),
    #[error("{0}")]
    Never(String),
    /// `reply` is that for the first address.
    #[error("{reply}")]
    NoRecipients { addresses: Vec<String>, reply: String },
    #[error("the MTA takes at most {bytes_max} bytes")]
    TooLarge { bytes_max: u64 },
    #[error("the MTA takes at most {count_max} recipients")]
    TooManyRecipients { count_max: u64 },
    /// The MTA may have accepted the message.
    #[error("{0}")]
    Unknown(String),
}

impl From<io::Error> for SendError {
    fn from(error: io::Error) -> Self {
        Self::Unavailable(format!("the connection to the MTA broke: {error}"))
    }
}

impl SendError {
    fn of(reply: &MtaReply) -> Self {
        match reply.code {
            421 => Self::Unavailable(reply.to_string()),
            500.. => Self::Never(reply.to_string()),
            _ => Self::Later(reply.to_string()),
        }
    }

    /// `accepted` is the number of recipients before this one.
    fn of_recipient(reply: &MtaReply, address: &str, accepted: usize) -> Self {
        let has_status = |status: &str| reply.lines.last().is_some_and(|line| line.starts_with(status));
        match reply.code {
            452 | 552 if accepted > 0 && (has_status("4.5.3") || has_status("5.5.3")) => {
                Self::TooManyRecipients { count_max: accepted as u64 }
            }
            // MTAs apply their rules for the sender only now.
            500.. if !has_status("5.7.") => {
                Self::NoRecipients { addresses: vec![address.to_owned()], reply: reply.to_string() }
            }
            _ => Self::of(reply),
        }
    }
}

impl Relay {
    /// Returns the MTA's reply to the message. Gives up at `until`.
    pub(crate) async fn send(&self, letter: Letter<'_>, until: Instant) -> Result<MtaReply, SendError> {
        let is_bad = |address: &str| address.chars().any(|c| c.is_control() || matches!(c, '<' | '>'));
        if is_bad(letter.sender) || letter.recipients.iter().copied().any(is_bad) {
            return Err(SendError::Never("an address has characters that SMTP cannot carry".to_owned()));
        }

        let mut outcome = Err(SendError::Unavailable("no MTA is configured".to_owned()));
        for choice in self.choices() {
            outcome = self.send_by(choice, &letter, until).await;
            if !matches!(outcome, Err(SendError::Unavailable(_))) {
                break;
            }
        }
        outcome
    }

    async fn send_by(
        &self,
        choice: usize,
        letter: &Letter<'_>,
        until: Instant,
    ) -> Result<MtaReply, SendError> {
        let mta = &self.mtas[choice];
        let silent = || SendError::Unavailable(mta.silence());
        let mut connection =
            self.connect(choice, letter.client, until).await.map_err(|error| match error {
                ConnectError::Unavailable(why) => SendError::Unavailable(why),
                ConnectError::ClientRefused(reply) => SendError::of(&reply),
            })?;

        mta.within_message(letter.client, ENVELOPE_TIMEOUT, until, send_envelope(&mut connection, letter))
            .await
            .ok_or_else(silent)??;
        let content = send_content(&mut connection, letter.message.clone());
        let encoder =
            mta.within_message(letter.client, DATA_TIMEOUT, until, content).await.ok_or_else(silent)??;

        let end = async {
            connection.write(&encoder.finish()).await?;
            connection.read_reply().await
        };
        let reply = mta
            .within_message(letter.client, DATA_TIMEOUT, until, end)
            .await
            .ok_or_else(|| SendError::Unknown(mta.silence()))?;
        let reply = reply.map_err(|error| SendError::Unknown(error.to_string()))?;
        connection.quit();

        match reply.code {
            200..300 => Ok(reply),
            500.. => Err(SendError::Never(reply.to_string())),
            _ => Err(SendError::Later(reply.to_string())),
        }
    }
}

/// Without an ASCII domain the message needs SMTPUTF8, and bounces at the first hop that lacks it.
fn with_ascii_domain(address: &str) -> Cow<'_, str> {
    let parts = address.rsplit_once('@').filter(|(_, domain)| !domain.is_ascii());
    let converted = parts
        .and_then(|(local, domain)| Some(format!("{local}@{}", idna::domain_to_ascii_strict(domain).ok()?)));
    converted.map_or(address.into(), Cow::Owned)
}

/// Sends the commands up to and including DATA.
async fn send_envelope(connection: &mut MtaConnection, letter: &Letter<'_>) -> Result<(), SendError> {
    let offers = connection.offers();
    if let Some(bytes_max) = offers.message_bytes_max.filter(|bytes_max| letter.message.size() > *bytes_max) {
        return Err(SendError::TooLarge { bytes_max });
    }

    let sender = with_ascii_domain(letter.sender);
    let is_ascii = sender.is_ascii() && letter.recipients.iter().all(|to| with_ascii_domain(to).is_ascii());
    if !is_ascii && !offers.has("SMTPUTF8") {
        return Err(SendError::Never("the MTA does not support non-ASCII addresses (SMTPUTF8)".to_owned()));
    }

    let body = if offers.has("8BITMIME") { " BODY=8BITMIME" } else { "" };
    let utf8 = if is_ascii { "" } else { " SMTPUTF8" };
    let reply = connection.command(format!("MAIL FROM:<{sender}>{body}{utf8}")).await?;
    if !reply.is_positive() {
        return Err(SendError::of(&reply));
    }

    send_recipients(connection, letter.recipients).await?;

    let reply = connection.command("DATA").await?;
    if reply.code == 354 { Ok(()) } else { Err(SendError::of(&reply)) }
}

/// Goes on after an unknown address, so that the sender learns of all of them at once (RFC 8621 §7.5).
async fn send_recipients(connection: &mut MtaConnection, recipients: &[&str]) -> Result<(), SendError> {
    let mut outcome = Ok(());
    for (earlier, address) in recipients.iter().enumerate() {
        let refusal = match connection.command(format!("RCPT TO:<{}>", with_ascii_domain(address))).await {
            Ok(reply) if reply.is_positive() => continue,
            Ok(reply) => SendError::of_recipient(&reply, address, earlier),
            Err(error) => error.into(),
        };

        match (&mut outcome, refusal) {
            (Ok(()), first @ SendError::NoRecipients { .. }) => outcome = Err(first),
            (
                Err(SendError::NoRecipients { addresses, .. }),
                SendError::NoRecipients { addresses: more, .. },
            ) => addresses.extend(more),
            (_, other) => return outcome.and(Err(other)),
        }
    }
    outcome
}

/// Sends all but the final dot.
async fn send_content(
    connection: &mut MtaConnection,
    mut message: Outgoing<'_>,
) -> Result<ContentEncoder, SendError> {
    let mut encoder = ContentEncoder::default();
    while let Some(piece) = message.next().await.map_err(|error| SendError::Later(error.to_string()))? {
        connection.write(&encoder.push(&piece)).await?;
    }
    Ok(encoder)
}
