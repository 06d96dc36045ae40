//! The SASL service for MTAs (`listen.sasl`). It speaks Dovecot's authentication protocol:
//! `smtpd_sasl_type = dovecot` in Postfix, `dovecot` in Exim.
//!
//! Invariants:
//! - A user can authenticate for SMTP exactly if they can log in to their mail. One authenticator decides
//!   both and applies the same penalties for guessing.
//! - An MTA multiplexes many clients on one connection. They do not block each other, and at most
//!   [`EXCHANGES_MAX`] are in progress.
//! - An MTA need not report a client that disconnects mid-exchange, so the oldest waiting exchange is dropped
//!   when there are too many.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use auth::passdb::Network;
use auth::{LoginContext, LoginOutcome, LoginVerdict, SaslExchange, SaslProgress};
use codec::dovecot_auth::{self, Auth, LINE_BYTES_MAX, MtaAuthFailure, Request};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use session::LoginFailed;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tracing::Instrument;

use crate::frontend::listener::{BoundListener, serve_mtas};
use crate::frontend::stream::Stream;
use crate::services::Services;
use crate::services::admission::Occasion;
use crate::telemetry::deferrals::{ClientOutcome, ServiceStep};
use crate::telemetry::metrics::ByResult;
use crate::time;

/// Maximum concurrent exchanges per connection. An SMTP server process uses one.
const EXCHANGES_MAX: usize = 256;
/// Cap on the penalty delay. Postfix gives up on a server that is silent for 10 s.
const DELAY_MAX: Duration = Duration::from_secs(8);
/// The service name in logs and metrics.
const SERVICE: &str = "smtp";

static CONNECTIONS: AtomicU64 = AtomicU64::new(1);

/// A request id and the next state of its exchange. `None` if the mechanism is unavailable.
type ExchangeStep = (u32, Option<(SaslExchange, SaslProgress)>);

/// The handles that the connections of one listener share.
pub struct SaslService {
    pub services: Arc<Services>,
    /// The MTAs that may connect, besides those on this host.
    pub networks: Vec<Network>,
    pub mta_decides_plaintext: bool,
}

/// Accepts connections until the node stops.
pub async fn serve(bound: BoundListener, sasl: Arc<SaslService>, stopping: watch::Receiver<bool>) {
    serve_mtas(bound, stopping, |stream, remote| {
        let sasl = Arc::clone(&sasl);
        let number = CONNECTIONS.fetch_add(1, Ordering::Relaxed);
        async move {
            if !remote.is_loopback() && !sasl.networks.iter().any(|network| network.contains(remote)) {
                return Err(std::io::Error::other(format!("{remote} is not in auth.sasl_networks")));
            }
            serve_connection(stream, &sasl, number).await
        }
        .instrument(tracing::info_span!("mta", number))
    })
    .await;
}

async fn serve_connection(stream: Stream, sasl: &Arc<SaslService>, number: u64) -> std::io::Result<()> {
    let (read, mut write) = tokio::io::split(stream);
    let mut read = BufReader::new(read);
    write.write_all(greeting(sasl, number).as_bytes()).await?;

    let mut working: FuturesUnordered<BoxFuture<'static, ExchangeStep>> = FuturesUnordered::new();
    let mut waiting: VecDeque<(u32, SaslExchange)> = VecDeque::new();
    let mut line = Vec::new();
    let mut minor = 0;

    loop {
        tokio::select! {
            Some((id, told)) = working.next(), if !working.is_empty() => {
                let answer = match told {
                    Some((exchange, SaslProgress::Challenge(data))) => {
                        if waiting.len() >= EXCHANGES_MAX {
                            waiting.pop_front();
                        }
                        waiting.push_back((id, exchange));
                        dovecot_auth::challenge(id, &data)
                    }
                    Some((_, SaslProgress::Finished(checked))) => final_reply(sasl, id, checked),
                    None => dovecot_auth::fail(id, MtaAuthFailure::Credentials, Some("no such mechanism")),
                };
                write.write_all(answer.as_bytes()).await?;
            }
            // A partial line stays in `line`, so this branch is cancel-safe.
            ended = next_line(&mut read, &mut line), if working.len() < EXCHANGES_MAX => {
                if !ended? {
                    return Ok(());
                }

                let whole = std::mem::take(&mut line);
                let request = Request::parse(whole.strip_suffix(b"\r").unwrap_or(&whole), minor).map_err(std::io::Error::other)?;
                match request {
                    Request::Version { is_known: true, minor: announced } => minor = announced,
                    Request::Other => {}
                    Request::Version { is_known: false, .. } => {
                        return Err(std::io::Error::other("unsupported protocol version"));
                    }
                    Request::Auth(auth) => working.push(Box::pin(begin(Arc::clone(sasl), auth))),
                    Request::Continue { id, response } => match take_exchange(&mut waiting, id) {
                        Some(exchange) => working.push(Box::pin(continue_exchange(Arc::clone(sasl), id, exchange, response))),
                        None => write.write_all(dovecot_auth::fail(id, MtaAuthFailure::Credentials, None).as_bytes()).await?,
                    },
                    Request::Cancel { id } => drop(take_exchange(&mut waiting, id)),
                    Request::UnknownClient { id } => {
                        tracing::warn!("an MTA has sent a client address that cannot be read; the login is refused");
                        let answer = dovecot_auth::fail(id, MtaAuthFailure::Credentials, Some("invalid client address"));
                        write.write_all(answer.as_bytes()).await?;
                    }
                    Request::Undecodable { id } => {
                        drop(take_exchange(&mut waiting, id));
                        let answer = dovecot_auth::fail(id, MtaAuthFailure::Credentials, Some("invalid base64 data"));
                        write.write_all(answer.as_bytes()).await?;
                    }
                }
            }
        }
    }
}

fn take_exchange(waiting: &mut VecDeque<(u32, SaslExchange)>, id: u32) -> Option<SaslExchange> {
    let at = waiting.iter().position(|(waits, _)| *waits == id)?;
    waiting.remove(at).map(|(_, exchange)| exchange)
}

/// Reads the rest of a line into `line`, without the LF. Returns false if the MTA has disconnected.
pub async fn next_line<R: AsyncBufReadExt + Unpin>(
    read: &mut R,
    line: &mut Vec<u8>,
) -> std::io::Result<bool> {
    let space = (LINE_BYTES_MAX + 1).saturating_sub(line.len()) as u64;
    let count = read.take(space).read_until(b'\n', line).await?;
    if line.pop_if(|last| *last == b'\n').is_some() {
        return Ok(true);
    }
    if count as u64 == space {
        return Err(std::io::Error::other("a line is too long"));
    }
    Ok(false)
}

fn greeting(sasl: &SaslService, number: u64) -> String {
    // Offer all mechanisms. Only the MTA knows whether its client uses TLS.
    let mechanisms = sasl.services.auth.mechanisms(true, true).into_iter();
    let mechanisms: Vec<_> = mechanisms.map(|name| (name.to_owned(), !name.starts_with("SCRAM"))).collect();
    dovecot_auth::greeting(std::process::id(), number, &rand::random(), &mechanisms)
}

async fn begin(sasl: Arc<SaslService>, auth: Auth) -> ExchangeStep {
    let Auth { id, mechanism, remote, secured, initial } = auth;
    let remote = remote.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let facts = LoginContext {
        mta_decides_plaintext: sasl.mta_decides_plaintext,
        ..LoginContext::direct(SERVICE, remote, secured)
    };
    let begun = sasl.services.auth.begin(&mechanism, initial.as_deref(), facts, time::now()).await;
    (id, conclude(&sasl, begun).await)
}

async fn continue_exchange(
    sasl: Arc<SaslService>,
    id: u32,
    mut exchange: SaslExchange,
    response: Vec<u8>,
) -> ExchangeStep {
    let progress = sasl.services.auth.step(&mut exchange, &response, time::now()).await;
    (id, conclude(&sasl, Some((exchange, progress))).await)
}

/// Applies the client address's penalty delay and the post-login programs to a finished exchange.
async fn conclude(
    sasl: &SaslService,
    mut told: Option<(SaslExchange, SaslProgress)>,
) -> Option<(SaslExchange, SaslProgress)> {
    let Some((exchange, SaslProgress::Finished(checked))) = &mut told else { return told };
    // Even a sleep of zero waits for the next tick of the timer.
    if !checked.delay.is_zero() {
        tokio::time::sleep(checked.delay.min(DELAY_MAX)).await;
    }

    if let LoginOutcome::Ok(record) = &checked.outcome {
        let facts = *exchange.facts();
        match sasl.services.may_use(Occasion::AtMta(record.clone()), &facts).await {
            Ok(_) => {}
            Err(LoginFailed::Unavailable(why)) => checked.outcome = LoginOutcome::TemporaryFailure(why),
            Err(_) => checked.outcome = LoginOutcome::BadCredentials,
        }
    }
    told
}

fn final_reply(sasl: &SaslService, id: u32, checked: LoginVerdict) -> String {
    let note = |outcome| {
        sasl.services.metrics.deferrals.record(ServiceStep::Authentication, SERVICE, &checked.user, outcome)
    };
    let (result, answer) = match checked.outcome {
        LoginOutcome::Ok(record) => {
            note(ClientOutcome::Served);
            ("ok", dovecot_auth::ok(id, record.user.as_str()))
        }
        LoginOutcome::BadCredentials => {
            ("credentials", dovecot_auth::fail(id, MtaAuthFailure::Credentials, None))
        }
        LoginOutcome::Disabled => ("disabled", dovecot_auth::fail(id, MtaAuthFailure::Disabled, None)),
        LoginOutcome::TemporaryFailure(why) => {
            tracing::warn!(why, "temporary authentication failure for an MTA's client");
            note(ClientOutcome::Deferred(why));
            ("unavailable", dovecot_auth::fail(id, MtaAuthFailure::Temporary, None))
        }
        LoginOutcome::PlaintextForbidden => {
            let reason = "passwords are not allowed without TLS";
            ("plaintext", dovecot_auth::fail(id, MtaAuthFailure::Credentials, Some(reason)))
        }
    };
    sasl.services.metrics.logins.get_or_create(&ByResult { protocol: SERVICE, result }).inc();
    answer
}
