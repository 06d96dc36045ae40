//! The messages between an edge and a full node: JSON, each after its length in four bytes.
//!
//! A connection carries status polls, one session, or one session after another. A session begins with a login attempt,
//! and carries the client's own bytes after `Opened`.
//! No message names an account: the node derives the user from the credentials.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use session::LoginFailed;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The sessions at a node are closed when it has been silent for this long, so that their clients reconnect.
pub const NODE_LOST_AFTER: Duration = Duration::from_secs(6);

/// An edge sends this byte between two messages if a client closes its side while its credentials are checked. No length
/// begins with it, and a single byte cannot be half read.
pub const INPUT_ENDED: u8 = 0xff;

const MESSAGE_BYTES_MAX: u32 = 512 << 10;

#[derive(Serialize, Deserialize)]
pub enum EdgeRequest {
    /// The reply is a [`NodeOffer`]. The replies to the other requests are [`LoginReply`].
    Status {
        edge: EdgeStatus,
        wants_owners: bool,
    },
    Login(EdgeClient, Credentials),
    SaslResponse(Vec<u8>),
    /// Starts the session of an accepted login. IMAP needs the tag of the login command.
    Open {
        tag: Option<String>,
    },
    /// Like `Open`, for submission, with the argument of the client's EHLO.
    OpenSubmission {
        host_name: String,
    },
    /// The rest of the connection is a series of sessions, in the frames of `edge_connection`. It has no reply.
    Sessions,
    /// After `Opened`, the session is a client's HTTP connection. Each of its requests carries credentials.
    Jmap {
        client: EdgeClient,
        /// The edge's `auth.mechanisms`, if the operator has changed it.
        mechanisms: Option<Vec<String>>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub struct EdgeStatus {
    pub name: String,
    pub sessions: usize,
    pub certificates: Vec<(String, i64)>,
    /// By the certificate's name.
    #[serde(default)]
    pub renewal_deadlines: std::collections::BTreeMap<String, i64>,
    #[serde(default)]
    pub skipped_certificates: Vec<String>,
}

/// The fields of a [`auth::LoginContext`], and what the edge hides from the client.
#[derive(Serialize, Deserialize)]
pub struct EdgeClient {
    pub protocol: String,
    pub remote: IpAddr,
    pub peer: IpAddr,
    pub forwarder: Option<IpAddr>,
    pub tls: bool,
    #[serde(default)]
    pub hidden_capabilities: Vec<String>,
    #[serde(default)]
    pub local: Option<IpAddr>,
}

impl EdgeClient {
    pub(super) fn facts(&self, service: &'static str) -> auth::LoginContext {
        let Self { remote, peer, forwarder, local, tls, .. } = *self;
        auth::LoginContext { service, remote, peer, forwarder, local, tls, mta_decides_plaintext: false }
    }
}

#[derive(Serialize, Deserialize)]
pub enum Credentials {
    Password { user: Vec<u8>, password: Vec<u8> },
    Sasl { mechanism: String, initial: Vec<u8> },
}

#[derive(Default, Serialize, Deserialize)]
pub struct NodeOffer {
    pub is_ready: bool,
    pub mechanisms: Vec<String>,
    #[serde(default)]
    pub hidden_capabilities: Vec<String>,
    pub default_realm: Option<String>,
    /// The version of the ownership map.
    pub version: u64,
    /// The owner of each bucket in hexadecimal, or 0 for none. Empty unless it was requested.
    pub owners: String,
    /// Both are always true. An edge of release 0.5.0 needs them for [`EdgeRequest::Sessions`] and [`INPUT_ENDED`].
    #[serde(default)]
    pub reuses_connections: bool,
    #[serde(default)]
    pub knows_input_ended: bool,
    #[serde(default)]
    pub submission: crate::relay::Offers,
}

#[derive(Serialize, Deserialize)]
pub enum LoginReply {
    Challenge(Vec<u8>),
    Failed(#[serde(with = "WireFailure")] LoginFailed),
    Accepted { user: String },
    Opened,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LoginFailed")]
enum WireFailure {
    Credentials,
    MechanismUnavailable,
    PlaintextForbidden,
    Unavailable(String),
    TooManySessions,
}

pub async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_vec(message)?;
    stream.write_all(&[&(text.len() as u32).to_be_bytes()[..], &text].concat()).await?;
    stream.flush().await
}

pub async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    receive_up_to(stream, MESSAGE_BYTES_MAX).await
}

/// For a sender that is trusted with longer messages.
pub async fn receive_up_to<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: u32,
) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).await?;
    // The notice has crossed the reply that it concerns.
    if length[0] == INPUT_ENDED {
        length.rotate_left(1);
        length[3] = stream.read_u8().await?;
    }

    let length = Some(u32::from_be_bytes(length))
        .filter(|length| *length <= bytes_max)
        .ok_or(io::ErrorKind::InvalidData)?;
    let mut text = vec![0; length as usize];
    stream.read_exact(&mut text).await?;
    // The parser's error could quote a password.
    serde_json::from_slice(&text).map_err(|_| io::ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_late_notice_of_ended_input_is_skipped() {
        let mut sent = vec![INPUT_ENDED];
        send(&mut sent, &"open").await.unwrap();
        assert_eq!(receive::<String>(&mut &sent[..]).await.unwrap(), "open");
    }
}
