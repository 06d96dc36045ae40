//! Drives a submission session until its login is accepted, on a full node or on an edge.

use bytes::Bytes;
use session::submission::{CheckOutcome, Login, LoginRequest, SmtpInput};
use session::{AuthRequest, CloseReason, Connection};

use super::client::SmtpClient;
use crate::frontend::connection::broken;
use crate::frontend::edge_protocol::LoginReply;
use crate::relay::Offers;

/// The side of a login that differs between a full node and an edge.
pub trait CredentialCheck: Send {
    fn connection(&self) -> Connection;

    fn offers(&self) -> Offers;

    fn note_tls(&mut self);

    /// Takes a step of a SASL exchange.
    fn check(&mut self, request: AuthRequest) -> impl Future<Output = LoginReply> + Send;
}

/// A client whose AUTH is accepted, and has no reply yet.
pub struct AcceptedClient {
    /// The argument of its EHLO.
    pub host_name: String,
    /// What it has sent after the login.
    pub unread: Bytes,
}

pub async fn run(
    client: &mut SmtpClient<'_>,
    check: &mut impl CredentialCheck,
) -> Result<AcceptedClient, CloseReason> {
    let listeners = client.listeners;
    let mut login = Login::new(check.connection(), listeners.login_failures_max);
    match tokio::time::timeout(listeners.login_timeout, answer_requests(&mut login, client, check)).await {
        Ok(ended) => ended,
        Err(_) => Err(client.end(&mut login, SmtpInput::NoLogin).await),
    }
}

async fn answer_requests(
    login: &mut Login,
    client: &mut SmtpClient<'_>,
    check: &mut impl CredentialCheck,
) -> Result<AcceptedClient, CloseReason> {
    loop {
        match client.next_request(login).await? {
            LoginRequest::Extensions => login.offer(check.offers().keywords()),
            LoginRequest::StartTls => {
                client.start_tls().await.map_err(|error| broken(&error))?;
                check.note_tls();
                login.tls_started();
            }
            LoginRequest::Check(request) => login.checked(match check.check(request).await {
                LoginReply::Challenge(challenge) => CheckOutcome::Challenge(challenge),
                LoginReply::Accepted { .. } | LoginReply::Opened => CheckOutcome::Accepted,
                LoginReply::Failed(failed) => CheckOutcome::Failed(failed),
            }),
            LoginRequest::Continue { host_name, unread } => return Ok(AcceptedClient { host_name, unread }),
        }
    }
}
