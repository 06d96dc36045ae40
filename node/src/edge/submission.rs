//! Runs a submission client's login on the edge, and relays the rest to the full node that has accepted it.

use session::{AuthRequest, BackendRequest, CloseReason, Connection, LoginFailed};

use super::relay;
use super::session::EdgeLogin;
use crate::frontend::edge_protocol::{EdgeRequest, LoginReply};
use crate::frontend::stream::Stream;
use crate::frontend::submission::SmtpClient;
use crate::frontend::submission::login::{self, AcceptedClient, CredentialCheck};
use crate::relay::Offers;

impl CredentialCheck for EdgeLogin<'_> {
    fn connection(&self) -> Connection {
        self.edge.connection(self.client)
    }

    fn offers(&self) -> Offers {
        self.edge.nodes.offer.read().submission.clone()
    }

    fn note_tls(&mut self) {
        self.client.tls = true;
    }

    async fn check(&mut self, request: AuthRequest) -> LoginReply {
        let reply = self.forward(BackendRequest::Auth(request)).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "no full node checked a login");
            LoginReply::Failed(LoginFailed::Unavailable(error.to_string()))
        });

        match (&reply, &self.link) {
            (LoginReply::Accepted { user }, Some(link)) => {
                self.registration.mark_proxied(user.clone(), link.node.id)
            }
            (LoginReply::Failed(_), _) => self.link = None,
            _ => {}
        }
        reply
    }
}

impl EdgeLogin<'_> {
    pub(super) async fn relay_submission(mut self, mut stream: Stream) -> CloseReason {
        let listeners = &self.edge.listeners;
        let mut client = SmtpClient::new(&mut stream, listeners);
        let AcceptedClient { host_name, unread } = match login::run(&mut client, &mut self).await {
            Ok(accepted) => accepted,
            Err(closing) => return closing,
        };

        if let Some(mut link) = self.link
            && let Ok(LoginReply::Opened) =
                link.request(&EdgeRequest::OpenSubmission { host_name }, self.input_ended).await
        {
            return relay::run(&mut stream, link, unread, listeners).await;
        }
        CloseReason::Failed("the full node has not opened the session".to_owned())
    }
}
