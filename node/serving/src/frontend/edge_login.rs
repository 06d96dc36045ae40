//! Checks the credentials that an edge has collected, and then serves the session like a direct one.
//!
//! Invariant: no protocol parser on this node sees a client's bytes before its login has succeeded. JMAP is the
//! exception: the head of each HTTP request is parsed here, because it carries the credentials.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use codec::imap::Tag;
use futures::future::BoxFuture;
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, Connection, HandOver, LoggedIn, LoginFailed,
    Password, PendingLogin, RemoteLogin, Session, Ticket,
};
use tokio::io::AsyncReadExt as _;
use tracing::Instrument;

use super::backend::{Backend, BackendOutcome, ProxyUpstream};
use super::clients::Frontend;
use super::edge_protocol::{Credentials, EdgeClient, EdgeRequest, INPUT_ENDED, LoginReply, receive, send};
use super::jmap::JmapClient;
use super::listener::{connection, log_end};
use super::resume::ResumedSession;
use super::stream::Stream;
use super::submission;

/// The session, and its owner if that is another node.
type OpenedSession = (Box<dyn Session>, Option<Box<ProxyUpstream>>);

impl Frontend {
    /// Serves the session that an edge's request begins.
    pub fn serve_edge(&self, stream: Stream, request: EdgeRequest) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            // The edge tries another node when this one closes the connection.
            let listeners = &self.listeners;
            if *listeners.stopping.borrow()
                || listeners.open.load(Ordering::Acquire) >= listeners.connections_max
            {
                return Ok(());
            }

            match request {
                EdgeRequest::Login(client, credentials) if client.protocol == submission::PROTOCOL => {
                    let facts = client.facts(submission::PROTOCOL);
                    Box::pin(self.serve_edge_submission(stream, facts, credentials)).await
                }
                EdgeRequest::Login(client, credentials) => {
                    self.serve_edge_client(stream, client, credentials).await
                }
                EdgeRequest::Jmap { client, mechanisms } => {
                    Box::pin(self.serve_edge_jmap(stream, client, mechanisms)).await
                }
                EdgeRequest::Status { .. }
                | EdgeRequest::Sessions
                | EdgeRequest::SaslResponse(_)
                | EdgeRequest::Open { .. }
                | EdgeRequest::OpenSubmission { .. } => {
                    Err(io::Error::other("a session did not start with credentials"))
                }
            }
        })
    }

    async fn serve_edge_jmap(
        &self,
        mut stream: Stream,
        client: EdgeClient,
        mechanisms: Option<Vec<String>>,
    ) -> io::Result<()> {
        let EdgeClient { remote, tls, .. } = client;
        let listeners = &self.listeners;
        // The edge cannot tell which of its connections have logged in.
        if !listeners.auth.is_trusted(remote)
            && listeners.sessions.unauthenticated_count(remote) >= listeners.unauthenticated_max
        {
            tracing::warn!(protocol = "jmap", %remote, "too many connections without a login");
            return send(&mut stream, &LoginReply::Failed(LoginFailed::TooManySessions)).await;
        }

        let registration = listeners.sessions.register(listeners.run, "jmap", remote, tls);
        let span = tracing::info_span!("session", id = registration.id(), protocol = "jmap");
        let facts = client.facts("jmap");
        send(&mut stream, &LoginReply::Opened).await?;

        let _counted = listeners.count_open();
        let served = self.jmap.serve(stream, JmapClient { facts, registration, mechanisms }, listeners);
        async { log_end(&served.await, remote) }.instrument(span).await;
        Ok(())
    }

    async fn serve_edge_client(
        &self,
        mut stream: Stream,
        client: EdgeClient,
        credentials: Credentials,
    ) -> io::Result<()> {
        let EdgeClient { remote, tls, .. } = client;
        let listeners = &self.listeners;
        let service = ["imap", "pop3", "managesieve"]
            .into_iter()
            .find(|name| *name == client.protocol)
            .ok_or(io::ErrorKind::InvalidData)?;

        let registration = listeners.sessions.register(listeners.run, service, remote, tls);
        let span = tracing::info_span!("session", id = registration.id(), protocol = service);
        let mut backend = Backend::new(Arc::clone(&self.services), client.facts(service), registration.id());

        let connection = Connection {
            may_unauthenticate: false,
            hidden_capabilities: listeners.hidden_capabilities.with(&client.hidden_capabilities),
            may_forward: false,
            tls_available: false,
            ..connection(listeners, remote, tls)
        };
        backend.hidden_capabilities = connection.hidden_capabilities;

        let login = Box::pin(self.log_in(&mut stream, &mut backend, service, &connection, credentials));
        let (session, upstream) =
            match tokio::time::timeout(listeners.login_timeout, login).instrument(span.clone()).await?? {
                Ok(opened) => send(&mut stream, &LoginReply::Opened).await.map(|()| opened)?,
                Err(failed) => return send(&mut stream, &LoginReply::Failed(failed)).await,
            };

        let _counted = listeners.count_open();
        let conversation = Box::new(self.connect(
            stream,
            service,
            ResumedSession { session, backend },
            registration,
            connection,
        ));
        async { log_end(&conversation.run(upstream).await, remote) }.instrument(span).await;
        Ok(())
    }

    /// Checks credentials. As for a direct client, a backlog of hashes drops those of a client that has closed its side.
    async fn check(
        &self,
        stream: &mut Stream,
        backend: &mut Backend,
        request: AuthRequest,
    ) -> io::Result<BackendOutcome> {
        let abandoned = async {
            if stream.read_u8().await? != INPUT_ENDED {
                return Err(io::Error::other("a message is out of order"));
            }
            self.services.auth.wait_for_backlog().await;
            Ok(LoginFailed::Unavailable("too many logins at once".to_owned()))
        };

        tokio::select! {
            biased;
            outcome = backend.finish(request) => outcome,
            failed = abandoned => Ok(BackendOutcome::Answer(BackendReply::Auth(AuthReply::Failed(failed?)))),
        }
    }

    async fn log_in(
        &self,
        stream: &mut Stream,
        backend: &mut Backend,
        service: &str,
        connection: &Connection,
        credentials: Credentials,
    ) -> io::Result<Result<OpenedSession, LoginFailed>> {
        let out_of_order = || io::Error::other("a message is out of order");
        let request = match credentials {
            Credentials::Password { user, password } => {
                AuthRequest::Login { user, password: Password(password) }
            }
            Credentials::Sasl { mechanism, initial } => {
                AuthRequest::SaslStart { mechanism, initial: Some(initial) }
            }
        };
        let mut outcome = self.check(stream, backend, request).await?;

        while let BackendOutcome::Answer(BackendReply::Auth(AuthReply::Challenge(challenge))) = outcome {
            send(stream, &LoginReply::Challenge(challenge)).await?;
            let EdgeRequest::SaslResponse(response) = receive(stream).await? else {
                return Err(out_of_order());
            };
            outcome = self.check(stream, backend, AuthRequest::SaslResponse(response)).await?;
        }

        let BackendOutcome::Answer(
            BackendReply::Auth(AuthReply::LoggedIn(LoggedIn { user, .. }))
            | BackendReply::Auth(AuthReply::Remote(RemoteLogin { user, .. })),
        ) = &outcome
        else {
            return Ok(Err(failure_of(outcome)));
        };
        let user = user.clone();
        send(stream, &LoginReply::Accepted { user: user.clone() }).await?;

        let EdgeRequest::Open { tag } = receive(stream).await? else { return Err(out_of_order()) };
        let login = match service {
            "imap" => PendingLogin::Imap {
                tag: tag.and_then(|tag| Tag::new(tag.as_bytes())).ok_or_else(out_of_order)?,
            },
            "pop3" => PendingLogin::Pop3,
            _ => PendingLogin::ManageSieve { final_data: None },
        };

        if backend.joined.is_none() {
            outcome = backend
                .finish(AuthRequest::HandOver(HandOver {
                    user,
                    login: login.clone(),
                    unread: Default::default(),
                }))
                .await?;
        }

        Ok(match outcome {
            // This session is only a placeholder: it is replaced if the account moves here.
            BackendOutcome::Proxied(upstream) => {
                Ok((self.admit.unauthenticated(connection.clone()), Some(upstream)))
            }
            BackendOutcome::Answer(BackendReply::Auth(AuthReply::LoggedIn(logged_in))) => {
                Ok((self.admit.begin(connection.clone(), logged_in, &login), None))
            }
            BackendOutcome::Answer(_) => Err(failure_of(outcome)),
        })
    }
}

fn failure_of(outcome: BackendOutcome) -> LoginFailed {
    let BackendOutcome::Answer(BackendReply::Auth(AuthReply::Failed(failed))) = outcome else {
        return LoginFailed::Unavailable("unexpected backend result".to_owned());
    };
    failed
}

impl Backend {
    /// Runs all steps of a request.
    async fn finish(&mut self, request: AuthRequest) -> io::Result<BackendOutcome> {
        let mut work =
            self.submit(Ticket(0), BackendRequest::Auth(request)).await.ok_or(io::ErrorKind::InvalidInput)?;
        loop {
            let (ticket, step) = work.await;
            match self.complete(ticket, step) {
                ControlFlow::Break(outcome) => return Ok(outcome),
                ControlFlow::Continue(more) => work = more,
            }
        }
    }
}
