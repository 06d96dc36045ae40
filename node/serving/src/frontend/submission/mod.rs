//! Drives the state machines of the submission service, [`session::submission`].
//!
//! [`login`] runs where the client's socket is, on a full node or on an edge. The rest runs on a full node.

mod client;
pub mod login;
mod user;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use auth::{LoginContext, SaslExchange, SaslProgress, UserRecord};
use bytes::Bytes;
use session::submission::{Sending, SendingOptions, SendingRequest, SmtpInput, is_host_name};
use session::{AuthRequest, CloseReason, Connection, LoginFailed, SessionActivity};
use tracing::Instrument as _;

use super::clients::Frontend;
use super::edge_protocol::{Credentials, EdgeRequest, LoginReply, receive, send};
use super::listener::{connection, log_end};
use super::stream::Stream;
use crate::cluster::sessions::{SessionRegistration, SessionSignal};
use crate::relay::{MtaSession, Offers, Submitter};
use crate::telemetry::deferrals::ClientOutcome;
use crate::time;
pub use client::SmtpClient;
use login::{AcceptedClient, CredentialCheck};
use user::SendingUser;

/// The name in logs and metrics, and the service for which the user databases are asked.
pub const PROTOCOL: &str = "smtp";
/// RFC 5321 §4.5.3.2.7 asks for five minutes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const USER_LEFT: &str = "the account was deleted or renamed";

/// Checks credentials against this node's databases.
struct LocalCheck<'a> {
    front: &'a Frontend,
    facts: LoginContext,
    registration: &'a SessionRegistration,
    exchange: Option<SaslExchange>,
    user: Option<SendingUser>,
}

impl<'a> LocalCheck<'a> {
    fn new(front: &'a Frontend, facts: LoginContext, registration: &'a SessionRegistration) -> Self {
        Self { front, facts, registration, exchange: None, user: None }
    }

    async fn advance(&mut self, request: AuthRequest) -> Option<SaslProgress> {
        let auth = &self.front.services.auth;
        if let AuthRequest::SaslStart { mechanism, initial } = &request {
            let (exchange, progress) =
                auth.begin(mechanism, initial.as_deref(), self.facts, time::now()).await?;
            self.exchange = Some(exchange);
            return Some(progress);
        }

        let AuthRequest::SaslResponse(response) = request else { return None };
        Some(auth.step(self.exchange.as_mut()?, &response, time::now()).await)
    }

    fn admit(&mut self, record: &UserRecord) -> Result<String, LoginFailed> {
        let services = &self.front.services;
        let user = record.user.to_string();
        if services.sessions.count_of(&user, PROTOCOL) >= services.sessions_per_user_max {
            return Err(LoginFailed::TooManySessions);
        }

        self.user = Some(SendingUser::new(record, &services.directory));
        let activity = SessionActivity { user: Some(user.clone()), command: "waiting", mailbox: None };
        self.registration.update(activity, self.facts.tls);
        services.sessions.set_app_password(&self.registration.id(), record.app_password);
        Ok(user)
    }
}

impl CredentialCheck for LocalCheck<'_> {
    fn connection(&self) -> Connection {
        connection(&self.front.listeners, self.facts.remote, self.facts.tls)
    }

    fn offers(&self) -> Offers {
        self.front.submission_offers()
    }

    fn note_tls(&mut self) {
        self.facts.tls = true;
    }

    async fn check(&mut self, request: AuthRequest) -> LoginReply {
        let verdict = match self.advance(request).await {
            None => return LoginReply::Failed(LoginFailed::MechanismUnavailable),
            Some(SaslProgress::Challenge(challenge)) => return LoginReply::Challenge(challenge),
            Some(SaslProgress::Finished(verdict)) => verdict,
        };

        let record = self.front.services.conclude_login(verdict, &self.facts).await;
        record
            .and_then(|record| self.admit(&record))
            .map_or_else(LoginReply::Failed, |user| LoginReply::Accepted { user })
    }
}

impl Frontend {
    /// What the relay offers, within this node's limit.
    pub fn submission_offers(&self) -> Offers {
        let offers = self.services.relay.as_ref().map(|relay| relay.offers()).unwrap_or_default();
        let own = self.listeners.message_bytes_max;
        Offers {
            message_bytes_max: Some(offers.message_bytes_max.map_or(own, |bytes| bytes.min(own))),
            ..offers
        }
    }

    pub(super) async fn serve_submission(
        &self,
        mut stream: Stream,
        facts: LoginContext,
        registration: SessionRegistration,
    ) -> CloseReason {
        let mut client = SmtpClient::new(&mut stream, &self.listeners);
        let mut check = LocalCheck::new(self, facts, &registration);
        match login::run(&mut client, &mut check).await {
            Ok(accepted) => self.take_messages(client, check, accepted).await,
            Err(closing) => closing,
        }
    }

    /// Serves a client whose credentials an edge has collected.
    pub(super) async fn serve_edge_submission(
        &self,
        mut stream: Stream,
        facts: LoginContext,
        credentials: Credentials,
    ) -> io::Result<()> {
        let listeners = &self.listeners;
        let registration = listeners.sessions.register(listeners.run, PROTOCOL, facts.remote, facts.tls);
        let span = tracing::info_span!("session", id = registration.id(), protocol = PROTOCOL);
        let mut check = LocalCheck::new(self, facts, &registration);

        let login = check_for_edge(&mut stream, &mut check, credentials);
        let login = tokio::time::timeout(listeners.login_timeout, login).instrument(span.clone());
        let Some(host_name) = login.await?? else { return Ok(()) };

        let _counted = listeners.count_open();
        let accepted = AcceptedClient { host_name, unread: Bytes::new() };
        let session = self.take_messages(SmtpClient::new(&mut stream, listeners), check, accepted);
        async { log_end(&session.await, facts.remote) }.instrument(span).await;
        Ok(())
    }

    /// Replies to the accepted login, and serves the rest of the session.
    async fn take_messages(
        &self,
        mut client: SmtpClient<'_>,
        check: LocalCheck<'_>,
        accepted: AcceptedClient,
    ) -> CloseReason {
        let LocalCheck { facts, registration, user, .. } = check;
        let Some((user, relay)) = user.zip(self.services.relay.as_deref()) else {
            tracing::warn!("an edge has a submission listener, but this node has no relay.to");
            // The client may be gone.
            let _ = client.write(b"421 4.3.5 This server has no relay\r\n").await;
            return CloseReason::Failed("no relay".to_owned());
        };

        let mut signals = registration.end.clone();
        let kicked = async {
            let signal = signals.wait_for(|signal| matches!(signal, SessionSignal::Kicked(_))).await;
            if let Ok(SessionSignal::Kicked(why)) = signal.as_deref() {
                *why
            } else {
                "the session has ended"
            }
        };

        let AcceptedClient { host_name, unread } = accepted;
        let submitter = Submitter {
            protocol: PROTOCOL,
            user: user.name.clone(),
            remote: facts.remote,
            host_name: Some(host_name.clone()),
        };
        let options = SendingOptions {
            host: Arc::clone(&self.listeners.host),
            session: registration.id(),
            host_name,
            remote: facts.remote,
            tls: facts.tls,
            message_bytes_max: self.listeners.message_bytes_max,
            adds_received: relay.adds_received(),
        };
        let mut sending = Sending::new(options, &unread);
        let mut mta = MtaSession::new(relay, &submitter);

        let why = tokio::select! {
            biased;
            why = kicked => why,
            () = user.left(&self.services.directory) => USER_LEFT,
            closing = self.pass_on(&mut sending, &mut client, &mut mta, &user) => {
                mta.quit();
                return closing;
            }
        };
        client.end(&mut sending, SmtpInput::Kicked(why)).await
    }

    async fn pass_on(
        &self,
        sending: &mut Sending,
        client: &mut SmtpClient<'_>,
        mta: &mut MtaSession<'_>,
        user: &SendingUser,
    ) -> CloseReason {
        let submitter = mta.client();
        let metrics = &self.services.metrics;
        loop {
            let request = match client.next_request(sending).await {
                Ok(request) => request,
                Err(closing) => return closing,
            };
            let is_decisive = matches!(request, SendingRequest::Begin(_) | SendingRequest::Finish(_));
            if is_decisive && user.has_just_left(&self.services).await {
                return client.end(sending, SmtpInput::Kicked(USER_LEFT)).await;
            }

            match request {
                SendingRequest::Extensions => sending.offer(self.submission_offers().keywords()),
                SendingRequest::Begin(mail) => sending.relayed(mta.begin(&mail).await, time::unix_s()),
                SendingRequest::Command(line) => sending.relayed(mta.command(&line).await, time::unix_s()),
                SendingRequest::Content(content) => mta.write(&content).await,
                SendingRequest::Finish(dot) => sending.relayed(mta.finish(&dot).await, time::unix_s()),
                SendingRequest::Abandon => mta.abandon(),
                SendingRequest::Sent(message, reply) => {
                    submitter.note(metrics, ClientOutcome::Served);
                    submitter.log_sent(message, &reply);
                }
                SendingRequest::Refused(message, refusal) => {
                    if refusal.reply.starts_with('4') {
                        submitter.note(metrics, ClientOutcome::of_relay(&refusal.why));
                    }
                    submitter.log_refused(message, &refusal.why);
                }
            }
        }
    }
}

/// Returns the argument of the client's EHLO, or `None` if the login has failed.
async fn check_for_edge(
    stream: &mut Stream,
    check: &mut LocalCheck<'_>,
    credentials: Credentials,
) -> io::Result<Option<String>> {
    let out_of_order = || io::Error::other("a message is out of order");
    let Credentials::Sasl { mechanism, initial } = credentials else { return Err(out_of_order()) };

    let mut request = AuthRequest::SaslStart { mechanism, initial: Some(initial) };
    loop {
        let reply = check.check(request).await;
        send(stream, &reply).await?;
        if let LoginReply::Failed(_) = reply {
            return Ok(None);
        }

        match (reply, receive(stream).await?) {
            (LoginReply::Challenge(_), EdgeRequest::SaslResponse(response)) => {
                request = AuthRequest::SaslResponse(response)
            }
            (LoginReply::Accepted { .. }, EdgeRequest::OpenSubmission { host_name })
                if is_host_name(&host_name) =>
            {
                return send(stream, &LoginReply::Opened).await.map(|()| Some(host_name));
            }
            _ => return Err(out_of_order()),
        }
    }
}
