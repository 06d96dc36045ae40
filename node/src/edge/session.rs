//! Runs a client's session on the edge until a full node has accepted its credentials.

use std::io;
use std::pin::pin;

use auth::attempts::{Password, report_relayed};
use auth::mechanism::{SaslMachine, SaslStep};
use auth::{LoginContext, Mechanism};
use bytes::Bytes;
use session::{
    AuthReply, AuthRequest, BackendReply, BackendRequest, CloseReason, Connection, Input, LoginFailed,
    Output, PendingLogin, RemoteLogin, Session,
};
use tokio::io::AsyncWriteExt;

use super::link::{InputEnded, NodeLink};
use super::{Edge, relay};
use crate::cluster::sessions::SessionRegistration;
use crate::frontend::connection::{broken, read_with, sleep_until, stopped};
use crate::frontend::edge_protocol::{Credentials, EdgeClient, EdgeRequest, LoginReply};
use crate::frontend::listener::{ClientHandler, Engine, ListenerContext, Protocol, connection};
use crate::frontend::stream::Stream;
use crate::time;

pub(super) struct EdgeLogin<'a> {
    pub(super) edge: &'a Edge,
    pub(super) client: LoginContext,
    pub(super) registration: &'a SessionRegistration,
    pub(super) link: Option<NodeLink>,
    /// Set while the client owes its first SASL message, whose user name selects the node.
    mechanism: Option<Mechanism>,
    /// The name of the last login, as the client sent it.
    user: String,
    /// The input after the login command.
    unread: Bytes,
    pub(super) input_ended: &'a InputEnded,
}

impl ClientHandler for Edge {
    fn listeners(&self) -> &ListenerContext {
        &self.listeners
    }

    async fn serve(
        &self,
        mut stream: Stream,
        client: LoginContext,
        registration: SessionRegistration,
        protocol: &Protocol,
    ) -> CloseReason {
        let input_ended = InputEnded::new();
        let mut login = EdgeLogin {
            edge: self,
            client,
            registration: &registration,
            link: None,
            mechanism: None,
            user: String::new(),
            unread: Bytes::new(),
            input_ended: &input_ended,
        };
        let begin = match &protocol.engine {
            Engine::Session(begin) => begin,
            Engine::Jmap => return Box::pin(self.relay_jmap(stream, client, &registration)).await,
            Engine::Submission => return Box::pin(login.relay_submission(stream)).await,
        };

        let exchange = Box::pin(login.run(&mut stream, begin(self.connection(client))));
        // The session enforces the login timeout. This one covers a client that does not read.
        match tokio::time::timeout(self.listeners.login_timeout * 2, exchange)
            .await
            .map_err(io::Error::from)
            .flatten()
        {
            Ok(Ok(link)) => relay::run(&mut stream, link, login.unread, &self.listeners).await,
            Ok(Err(closing)) => closing,
            Err(error) => broken(&error),
        }
    }
}

impl Edge {
    pub(super) fn describe(&self, client: LoginContext) -> EdgeClient {
        let LoginContext { service, remote, peer, forwarder, local, tls, .. } = client;
        let hidden_capabilities = self.listeners.hidden_capabilities.names();
        EdgeClient { protocol: service.to_owned(), remote, peer, forwarder, tls, hidden_capabilities, local }
    }

    /// Sends a session's first request to the first node that answers.
    pub(super) async fn begin_session(
        &self,
        user: &str,
        request: &EdgeRequest,
        input_ended: &InputEnded,
    ) -> io::Result<(NodeLink, LoginReply)> {
        let mut failure = io::ErrorKind::NotConnected.into();
        for node in self.nodes.candidates(user) {
            match NodeLink::log_in(node, request, input_ended).await {
                Ok(begun) => return Ok(begun),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    pub(super) fn connection(&self, client: LoginContext) -> Connection {
        let own = connection(&self.listeners, client.remote, client.tls);
        let offer = self.nodes.offer.read();
        let offered = |with_plaintext: bool| {
            let is_allowed = |one: &Mechanism| {
                (with_plaintext || !one.is_plaintext())
                    && self.mechanisms.as_ref().is_none_or(|names| names.contains(&one.name()))
            };
            offer
                .mechanisms
                .iter()
                .filter_map(|name| Mechanism::from_name(name))
                .filter(is_allowed)
                .map(|one| one.name().to_owned())
                .collect()
        };

        Connection {
            mechanisms_plain: offered(own.plaintext_without_tls),
            mechanisms_tls: offered(true),
            hidden_capabilities: own.hidden_capabilities.with(&offer.hidden_capabilities),
            ..own
        }
    }
}

impl EdgeLogin<'_> {
    async fn run(
        &mut self,
        stream: &mut Stream,
        mut session: Box<dyn Session>,
    ) -> io::Result<Result<NodeLink, CloseReason>> {
        let listeners = &self.edge.listeners;
        let mut has_sent = false;
        let mut is_stopping = false;
        let mut stopping = listeners.stopping.clone();

        loop {
            let input = match session.poll() {
                Some(Output::Send(bytes)) => {
                    stream.write_all(&bytes).await?;
                    stream.flush().await?;
                    has_sent = true;
                    continue;
                }
                Some(Output::StartTls) => {
                    stream
                        .encrypt(
                            listeners.acceptor.as_ref().ok_or(io::ErrorKind::Unsupported)?,
                            listeners.login_timeout,
                        )
                        .await?;
                    self.client.tls = true;
                    Input::TlsStarted
                }
                Some(Output::Request(_, BackendRequest::Auth(AuthRequest::SetClientAddress(remote)))) => {
                    self.client.forwarder = Some(self.client.sender());
                    self.client.remote = remote;
                    self.registration.set_remote(remote);
                    continue;
                }
                Some(Output::Request(ticket, request)) => Input::Answered(
                    ticket,
                    match self.forward_while_reading(request, stream, &mut *session).await {
                        Ok(LoginReply::Opened) => {
                            return Ok(self.link.take().ok_or(CloseReason::UnknownFate));
                        }
                        Ok(LoginReply::Challenge(challenge)) => {
                            BackendReply::Auth(AuthReply::Challenge(challenge))
                        }
                        Ok(LoginReply::Accepted { user }) => {
                            BackendReply::Auth(AuthReply::Remote(RemoteLogin { user, final_data: None }))
                        }
                        Ok(LoginReply::Failed(failed)) => self.fail(failed),
                        Err(error) => {
                            tracing::warn!(%error, "no full node checked a login");
                            self.fail(LoginFailed::Unavailable(error.to_string()))
                        }
                    },
                ),
                Some(Output::Close(closing)) => return stream.shutdown().await.map(|()| Err(closing)),
                Some(Output::Switch(..)) => return Err(io::ErrorKind::Unsupported.into()),
                None if std::mem::take(&mut has_sent) => Input::Drained,
                None => {
                    let deadline = session.deadline();
                    let wants_input = session.wants_input();
                    let receive = |bytes: &[u8]| pass_input(&mut *session, bytes, self.input_ended);
                    tokio::select! {
                        read = read_with(stream, receive), if wants_input => {
                            read?;
                            continue;
                        }
                        () = sleep_until(deadline) => Input::Expired,
                        () = stopped(&mut stopping), if !is_stopping => Input::Stopping,
                    }
                }
            };

            is_stopping |= matches!(input, Input::Stopping);
            session.handle(time::now(), input);
        }
    }

    fn fail(&mut self, failed: LoginFailed) -> BackendReply {
        self.link = None;
        self.mechanism = None;
        self.registration.unbind();
        BackendReply::Auth(AuthReply::Failed(failed))
    }

    /// Reading on lets the node learn of a client that leaves while its password waits for a hash.
    async fn forward_while_reading(
        &mut self,
        request: BackendRequest,
        stream: &mut Stream,
        session: &mut dyn Session,
    ) -> io::Result<LoginReply> {
        let input_ended = self.input_ended;
        let mut reply = pin!(self.forward(request));
        loop {
            let wants_input = session.wants_input() && !input_ended.initialized();
            tokio::select! {
                biased;
                reply = &mut reply => return reply,
                read = read_with(stream, |bytes| pass_input(session, bytes, input_ended)), if wants_input => {
                    if read.is_err() {
                        pass_input(session, b"", input_ended);
                    }
                }
            }
        }
    }

    pub(super) async fn forward(&mut self, request: BackendRequest) -> io::Result<LoginReply> {
        let reply = self.send_on(request).await?;
        if let LoginReply::Accepted { user } = &reply {
            report_relayed(user, &self.client, Password::Right);
        } else if let LoginReply::Failed(LoginFailed::Credentials) = reply {
            report_relayed(&self.user, &self.client, Password::Wrong);
        }
        Ok(reply)
    }

    async fn send_on(&mut self, request: BackendRequest) -> io::Result<LoginReply> {
        let BackendRequest::Auth(request) = request else {
            return Ok(LoginReply::Failed(LoginFailed::Credentials));
        };
        match (request, self.mechanism.take(), &mut self.link) {
            (AuthRequest::Login { user, password }, ..) => {
                self.submit(
                    &String::from_utf8_lossy(&user),
                    Credentials::Password { user: user.clone(), password: password.0 },
                )
                .await
            }
            (AuthRequest::SaslStart { mechanism, initial }, ..) => {
                self.start_sasl(Mechanism::from_name(&mechanism).ok_or(io::ErrorKind::Unsupported)?, initial)
                    .await
            }
            (AuthRequest::SaslResponse(first), Some(mechanism), _) => {
                self.start_sasl(mechanism, Some(first)).await
            }
            (AuthRequest::SaslResponse(response), None, Some(link)) => {
                link.request(&EdgeRequest::SaslResponse(response), self.input_ended).await
            }
            (AuthRequest::HandOver(session), _, Some(link)) => {
                let tag = if let PendingLogin::Imap { tag } = session.login {
                    Some(tag.as_str().to_owned())
                } else {
                    None
                };
                self.registration.mark_proxied(session.user, link.node.id);
                self.unread = session.unread;
                link.request(&EdgeRequest::Open { tag }, self.input_ended).await
            }
            _ => Ok(LoginReply::Failed(LoginFailed::Credentials)),
        }
    }

    async fn start_sasl(&mut self, mechanism: Mechanism, initial: Option<Vec<u8>>) -> io::Result<LoginReply> {
        let user = match (SaslMachine::start(mechanism, initial.as_deref()).1, &initial) {
            (SaslStep::Challenge(challenge), None) => {
                self.mechanism = Some(mechanism);
                return Ok(LoginReply::Challenge(challenge));
            }
            (SaslStep::Challenge(_), Some(user)) => String::from_utf8_lossy(user).into_owned(),
            (
                SaslStep::Verify { user, .. }
                | SaslStep::VerifyMaster { user, .. }
                | SaslStep::NeedKeys { user, .. },
                _,
            ) => user,
            (SaslStep::Token(_) | SaslStep::Done { .. } | SaslStep::Failed(_), _) => String::new(),
        };
        self.submit(
            &user,
            Credentials::Sasl {
                mechanism: mechanism.name().to_owned(),
                initial: initial.unwrap_or_default(),
            },
        )
        .await
    }

    async fn submit(&mut self, user: &str, credentials: Credentials) -> io::Result<LoginReply> {
        self.link = None;
        user.clone_into(&mut self.user);
        let request = EdgeRequest::Login(self.edge.describe(self.client), credentials);
        let (link, reply) = self.edge.begin_session(user, &request, self.input_ended).await?;
        self.link = Some(link);
        Ok(reply)
    }
}

fn pass_input(session: &mut dyn Session, bytes: &[u8], input_ended: &InputEnded) {
    if bytes.is_empty() {
        // It may have been set before.
        let _ = input_ended.set(());
    }
    session.handle(time::now(), Input::Received(bytes));
}
