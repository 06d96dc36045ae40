//! Relays a JMAP client's connection to any full node, which checks and routes each request.

use auth::LoginContext;
use bytes::Bytes;
use session::CloseReason;
use tokio::io::AsyncWriteExt;

use super::link::InputEnded;
use super::{Edge, relay};
use crate::cluster::sessions::SessionRegistration;
use crate::frontend::edge_protocol::{EdgeRequest, LoginReply};
use crate::frontend::stream::Stream;

impl Edge {
    pub(super) async fn relay_jmap(
        &self,
        mut stream: Stream,
        client: LoginContext,
        registration: &SessionRegistration,
    ) -> CloseReason {
        let auth = &self.listeners.auth;
        if !auth.plaintext_allowed(client.tls, auth.is_local(client.sender())) {
            self.refuse_jmap(&mut stream, "403 Forbidden", "Use HTTPS.\n").await;
            return CloseReason::Misbehaved("auth.plaintext_without_tls forbids JMAP without TLS".to_owned());
        }

        let mechanisms =
            self.mechanisms.as_ref().map(|names| names.iter().map(|name| (*name).to_owned()).collect());
        let request = EdgeRequest::Jmap { client: self.describe(client), mechanisms };
        let why = match self.begin_session("", &request, &InputEnded::new()).await {
            Ok((link, LoginReply::Opened)) => {
                registration.mark_proxied(String::new(), link.node.id);
                return relay::run(&mut stream, link, Bytes::new(), &self.listeners).await;
            }
            Ok(_) => "too many connections without a login".to_owned(),
            Err(error) => format!("no full node takes JMAP connections: {error}"),
        };
        self.refuse_jmap(&mut stream, "503 Service Unavailable", "Try again later.\n").await;
        CloseReason::Failed(why)
    }

    async fn refuse_jmap(&self, stream: &mut Stream, status: &str, text: &str) {
        let response =
            format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}", text.len());
        let send = async {
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await?;
            // Closing with unread input would reset the connection, and the client could lose the response.
            tokio::io::copy(stream, &mut tokio::io::sink()).await
        };
        // The client may be gone.
        let _ = tokio::time::timeout(self.listeners.login_timeout, send).await;
    }
}
