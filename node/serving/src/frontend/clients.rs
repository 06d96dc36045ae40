//! Builds a full node's client connections, whether they come from a listener, an edge or another node.

use std::sync::Arc;

use auth::LoginContext;
use futures::FutureExt as _;
use futures::future::Either;
use session::{CloseReason, Connection, SessionActivity};
use tokio::task::JoinHandle;

use super::backend::Backend;
use super::connection::ClientConnection;
use super::jmap::{JmapClient, JmapService};
use super::lease_loss::ConnectionLease;
use super::listener::{self, BoundListener, ClientHandler, Engine, ListenerContext, Protocol, connection};
use super::protocols::SessionAdmitter;
use super::resume::{ResumeContext, ResumedSession};
use super::stream::Stream;
use crate::cluster::sessions::SessionRegistration;
use crate::services::Services;

pub struct Frontend {
    pub services: Arc<Services>,
    pub admit: Arc<SessionAdmitter>,
    pub listeners: ListenerContext,
    pub jmap: Arc<JmapService>,
}

impl Frontend {
    /// Runs [`listener::serve`] in a task. Sessions are thus compiled in this crate, and not again in the caller's.
    pub fn listen(
        self: Arc<Self>,
        bound: BoundListener,
        protocol: Protocol,
        has_proxy_header: bool,
    ) -> JoinHandle<()> {
        tokio::spawn(listener::serve(bound, protocol, has_proxy_header, self))
    }

    pub(super) fn connect(
        &self,
        stream: Stream,
        protocol: &'static str,
        ResumedSession { session, backend }: ResumedSession,
        registration: SessionRegistration,
        connection: Connection,
    ) -> ClientConnection {
        let Self { services, admit, listeners, .. } = self;
        ClientConnection {
            resuming: ResumeContext {
                services: Arc::clone(services),
                admit: Arc::clone(admit),
                connection,
                id: registration.id(),
            },
            session,
            backend,
            stream,
            registration,
            acceptor: listeners.acceptor.clone(),
            stopping: listeners.stopping.clone(),
            output_stall: listeners.output_stall,
            protocol,
            metrics: Arc::clone(&listeners.metrics),
            published: SessionActivity::default(),
            moved: false,
            edge_moves: false,
            handover: None,
            lease: ConnectionLease::new(&services.router),
            has_input_ended: false,
        }
    }
}

impl ClientHandler for Frontend {
    fn listeners(&self) -> &ListenerContext {
        &self.listeners
    }

    fn serve(
        &self,
        stream: Stream,
        client: LoginContext,
        registration: SessionRegistration,
        protocol: &Protocol,
    ) -> impl Future<Output = CloseReason> + Send {
        let begin = match &protocol.engine {
            Engine::Session(begin) => begin,
            Engine::Jmap => {
                let client = JmapClient { facts: client, registration, mechanisms: None };
                return Either::Left(self.jmap.serve(stream, client, &self.listeners).boxed());
            }
            Engine::Submission => {
                return Either::Left(self.serve_submission(stream, client, registration).boxed());
            }
        };

        let connection = connection(&self.listeners, client.remote, client.tls);
        let session = begin(connection.clone());
        let backend = Backend::new(Arc::clone(&self.services), client, registration.id());
        let session = ResumedSession { session, backend };
        Either::Right(
            Box::new(self.connect(stream, protocol.name, session, registration, connection)).run(None),
        )
    }
}
