//! SMTP client (RFC 5321) that sends the outgoing mail of Sieve and JMAP to an MTA, with one connection per message.
//!
//! Invariants:
//! - A message is considered sent only once the MTA has replied 2xx to the final dot.
//! - A hung MTA costs one timeout per minute instead of one per message.
//! - Neither an address nor the content can inject a command. Addresses are validated, and dot-stuffing runs
//!   after line ends are converted to CRLF.

use std::future::Future;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use codec::pop3::DotStuffer;
use message::wire::Converter;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::outgoing::Outgoing;
use crate::time;

/// Time limit from connecting until the MTA accepts DATA.
const ENVELOPE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the content and its reply. An MTA may scan a message for a long time, and giving up early
/// causes duplicates, so RFC 5321 §4.5.3.2.6 recommends ten minutes. However, a node that forwarded the
/// delivery waits only five.
const DATA_TIMEOUT: Duration = Duration::from_secs(200);
/// A timeout marks the MTA as unresponsive if the wait was at least this long.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(5);
/// How long an unresponsive MTA is not contacted.
const BACKOFF: Duration = Duration::from_secs(60);
/// Maximum length of a reply line. RFC 5321 §4.5.3.1.5 specifies 512.
const LINE_BYTES_MAX: u64 = 4096;
/// Maximum lines in one reply.
const LINES_MAX: usize = 200;

/// Client for the outgoing MTA.
pub(crate) struct Submission {
    /// Host and port.
    to: String,
    silent_at: Mutex<Option<Instant>>,
}

/// Why a message was not sent. Each variant holds the MTA's reply or the local reason.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SubmissionError {
    /// A temporary failure.
    Later(String),
    Never(String),
    /// The MTA refuses one recipient for good, so nobody gets the message.
    NoRecipient {
        address: String,
        reply: String,
    },
    /// The MTA may have accepted the message.
    Unknown(String),
}

/// The text of an SMTP reply, without status codes.
struct MtaReply {
    lines: Vec<String>,
}

impl MtaReply {
    fn offers(&self, extension: &str) -> bool {
        let first =
            |line: &String| line.split(' ').next().is_some_and(|word| word.eq_ignore_ascii_case(extension));
        self.lines.iter().any(first)
    }
}

impl Submission {
    pub(crate) fn new(to: &str) -> Self {
        Self { to: to.to_owned(), silent_at: Mutex::default() }
    }

    /// Sends a message, giving up at `until`. An empty `sender` is the null sender, which gets no bounces.
    pub(crate) async fn send(
        &self,
        sender: &str,
        recipients: &[&str],
        message: Outgoing<'_>,
        until: Instant,
    ) -> Result<(), SubmissionError> {
        let silent = || format!("{} did not answer in time", self.to);
        if self.is_backing_off(time::now()) {
            return Err(SubmissionError::Later(silent()));
        }

        let opened = self.within(ENVELOPE_TIMEOUT, until, self.open(sender, recipients)).await;
        let mut line = opened.unwrap_or_else(|| Err(SubmissionError::Later(silent())))?;

        let taking = async {
            line.send(message).await?;
            line.read_reply(SubmissionError::Unknown).await
        };
        let taken = self.within(DATA_TIMEOUT, until, taking).await;
        taken.unwrap_or_else(|| Err(SubmissionError::Unknown(silent())))?;

        // The message is accepted, so the reply to QUIT does not matter.
        let _ = line.0.write_all(b"QUIT\r\n").await;
        Ok(())
    }

    fn is_backing_off(&self, now: Instant) -> bool {
        let silent_at = *self.silent_at.lock();
        silent_at.is_some_and(|at| now.saturating_duration_since(at) < BACKOFF)
    }

    /// Runs `step` for at most `limit`, and not past `until`. Returns `None` on timeout.
    async fn within<T>(&self, limit: Duration, until: Instant, step: impl Future<Output = T>) -> Option<T> {
        let left = limit.min(until.saturating_duration_since(time::now()));
        let done = tokio::time::timeout(left, step).await.ok();
        // Do not blame the MTA if earlier steps left it too little time.
        if done.is_none() && left >= limit.min(UNRESPONSIVE_AFTER) {
            *self.silent_at.lock() = Some(time::now());
        }
        done
    }

    /// Connects and sends the commands up to and including DATA.
    async fn open(&self, sender: &str, recipients: &[&str]) -> Result<SmtpConnection, SubmissionError> {
        let is_bad = |address: &str| address.chars().any(|c| c.is_control() || matches!(c, '<' | '>'));
        if is_bad(sender) || recipients.iter().copied().any(is_bad) {
            return Err(SubmissionError::Never(
                "an address has characters that SMTP cannot carry".to_owned(),
            ));
        }

        #[expect(clippy::disallowed_methods, reason = "the one socket to the MTA")]
        let connected = TcpStream::connect(&self.to).await;
        let stream = connected.map_err(|error| SubmissionError::Later(format!("{}: {error}", self.to)))?;
        let address = stream.local_addr().map_err(|error| SubmissionError::Later(error.to_string()))?;
        let mut line = SmtpConnection(BufReader::new(stream));
        line.read_reply(SubmissionError::Later).await?;

        // The node name means nothing outside the cluster, so use an address literal (RFC 5321 §4.1.3).
        let host = match address.ip() {
            std::net::IpAddr::V4(ip) => format!("[{ip}]"),
            std::net::IpAddr::V6(ip) => format!("[IPv6:{ip}]"),
        };
        let offers = line.command(&format!("EHLO {host}")).await?;

        let mut parameters = String::new();
        if offers.offers("8BITMIME") {
            parameters.push_str(" BODY=8BITMIME");
        }
        if !(sender.is_ascii() && recipients.iter().all(|recipient| recipient.is_ascii())) {
            if !offers.offers("SMTPUTF8") {
                return Err(SubmissionError::Never(
                    "the MTA does not support non-ASCII addresses (SMTPUTF8)".to_owned(),
                ));
            }
            parameters.push_str(" SMTPUTF8");
        }

        line.command(&format!("MAIL FROM:<{sender}>{parameters}")).await?;
        for recipient in recipients {
            let accepted = line.command(&format!("RCPT TO:<{recipient}>")).await;
            if let Err(SubmissionError::Never(reply)) = accepted {
                return Err(SubmissionError::NoRecipient { address: (*recipient).to_owned(), reply });
            }
            accepted?;
        }
        line.command("DATA").await?;
        Ok(line)
    }
}

struct SmtpConnection(BufReader<TcpStream>);

impl SmtpConnection {
    async fn command(&mut self, command: &str) -> Result<MtaReply, SubmissionError> {
        self.0.write_all(format!("{command}\r\n").as_bytes()).await.map_err(connection_lost)?;
        self.read_reply(SubmissionError::Later).await
    }

    /// Reads one reply. Fails unless it is 2xx or 3xx. `no_reply` makes the error if none can be read.
    async fn read_reply(
        &mut self,
        no_reply: fn(String) -> SubmissionError,
    ) -> Result<MtaReply, SubmissionError> {
        let mut lines = Vec::new();
        loop {
            let mut octets = Vec::new();
            (&mut self.0)
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut octets)
                .await
                .map_err(|error| no_reply(format!("cannot read the MTA's reply: {error}")))?;
            if !octets.ends_with(b"\n") || lines.len() >= LINES_MAX {
                return Err(no_reply("the MTA hung up or sent an overlong reply".to_owned()));
            }

            let text = String::from_utf8_lossy(&octets).trim_end().to_owned();
            let is_last = text.as_bytes().get(3) != Some(&b'-');
            lines.push(text.get(4..).unwrap_or_default().to_owned());
            if is_last {
                return match text.as_bytes().first() {
                    Some(b'2' | b'3') => Ok(MtaReply { lines }),
                    Some(b'5') => Err(SubmissionError::Never(text)),
                    Some(_) | None => Err(SubmissionError::Later(text)),
                };
            }
        }
    }

    /// Sends the message and the terminating dot.
    async fn send(&mut self, mut message: Outgoing<'_>) -> Result<(), SubmissionError> {
        let mut converter = Converter::default();
        let mut stuffer = DotStuffer::new();
        while let Some(piece) =
            message.next().await.map_err(|error| SubmissionError::Later(error.to_string()))?
        {
            let mut wire = Vec::with_capacity(piece.len());
            let mut out = BytesMut::new();
            converter.push(&piece, &mut wire);
            stuffer.push(&wire, &mut out);
            self.0.write_all(&out).await.map_err(connection_lost)?;
        }

        let mut end = BytesMut::new();
        stuffer.finish(&mut end);
        self.0.write_all(&end).await.map_err(connection_lost)
    }
}

fn connection_lost(error: std::io::Error) -> SubmissionError {
    SubmissionError::Later(format!("the connection to the MTA broke: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_mta_that_hangs_is_left_alone_for_a_minute() {
        let (submission, now) = (Submission::new("mx:25"), time::now());
        let (short, hangs) = (Duration::from_millis(1), std::future::pending::<()>);
        assert_eq!(submission.within(DATA_TIMEOUT, now, hangs()).await, None);
        assert!(!submission.is_backing_off(time::now()), "there was no time left to wait for it");
        assert_eq!(submission.within(short, now + BACKOFF, hangs()).await, None);
        assert!(submission.is_backing_off(time::now()));
        assert!(!submission.is_backing_off(time::now() + BACKOFF));
    }
}
