//! A connection to a source server. Drives the `crate::imap` client over a socket, with timeouts.
//!
//! Invariants:
//! - Every wait is bounded. A server that is silent for [`IO_TIMEOUT`] is treated as disconnected.
//! - Input is read only as fast as it is consumed, so a large message is never held in memory whole.

use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::throttle::ReadThrottle;
use super::tls::{SourceTrust, connector};
use crate::address::ServerAddress;
use crate::imap::{Client, Credentials, Event, ImapClientError, Options, SourceTlsMode, is_temporary};
use crate::run::SyncError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Generous, because a server is silent while it scans a mailbox that has not been opened for years.
const IO_TIMEOUT: Duration = Duration::from_secs(180);
const READ_BYTES: usize = 64 << 10;

/// The address, credentials and connection settings of a source account.
#[derive(Clone)]
pub struct SourceEndpoint {
    pub server: ServerAddress,
    pub credentials: Credentials,
    pub trust: SourceTrust,
    /// The password may be sent unencrypted.
    pub plaintext: bool,
    /// Read rate limit in bytes per second.
    pub throttle: Option<u64>,
}

trait SourceSocket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> SourceSocket for T {}

pub(crate) struct Connection {
    /// `None` during the TLS handshake.
    wire: Option<Box<dyn SourceSocket>>,
    pub(crate) client: Client,
    host: String,
    trust: SourceTrust,
    buffer: Vec<u8>,
    throttle: Option<ReadThrottle>,
}

impl Connection {
    /// Connects and logs in.
    pub(crate) async fn open(endpoint: &SourceEndpoint) -> Result<Self, SyncError> {
        let ServerAddress { host, port, implicit_tls, .. } = &endpoint.server;
        let lost = |why: String| SyncError::Lost(format!("{host}:{port}: {why}"));
        #[expect(clippy::disallowed_methods, reason = "dsync's only socket to the source server")]
        let connecting = TcpStream::connect((host.as_str(), *port));
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = connected
            .map_err(|_| lost(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())))?
            .map_err(|error| lost(error.to_string()))?;

        // Loopback traffic cannot be intercepted on the network.
        let is_loopback = stream.peer_addr().is_ok_and(|peer| peer.ip().is_loopback());
        let tls_mode = match implicit_tls {
            true => SourceTlsMode::Encrypted,
            false if is_loopback || endpoint.plaintext => SourceTlsMode::IfOffered,
            false => SourceTlsMode::Required,
        };
        let trust = if is_loopback && endpoint.trust == SourceTrust::System {
            SourceTrust::Anybody
        } else {
            endpoint.trust.clone()
        };

        let options = Options { credentials: endpoint.credentials.clone(), tls_mode };
        let mut connection = Self {
            wire: Some(Box::new(stream)),
            client: Client::new(options),
            host: host.clone(),
            trust,
            buffer: vec![0; READ_BYTES],
            throttle: endpoint.throttle.map(ReadThrottle::new),
        };

        if *implicit_tls {
            connection.encrypt().await?;
        }
        loop {
            match connection.next().await? {
                Event::StartTls => {
                    connection.encrypt().await?;
                    connection.client.tls_established().map_err(|error| to_sync_error(&error))?;
                }
                Event::Ready => return Ok(connection),
                Event::Response(_) | Event::Octets(_) | Event::Done(..) => {}
            }
        }
    }

    async fn encrypt(&mut self) -> Result<(), SyncError> {
        let connector = connector(&self.trust).map_err(|error| SyncError::Refused(error.to_string()))?;
        let host = &self.host;
        let name = match host.parse::<IpAddr>() {
            Ok(address) => ServerName::from(address),
            Err(_) => ServerName::try_from(host.clone())
                .map_err(|_| SyncError::Refused(format!("{host} is not a valid TLS server name")))?,
        };

        let Some(wire) = self.wire.take() else { return Err(SyncError::Lost(format!("{host}: hung up"))) };
        let encrypted = tokio::time::timeout(CONNECT_TIMEOUT, connector.connect(name, wire)).await;
        match encrypted {
            Ok(Ok(wire)) => {
                self.wire = Some(Box::new(wire));
                Ok(())
            }
            Ok(Err(error)) => {
                let is_distrusted = error.get_ref().is_some_and(|inner| {
                    matches!(inner.downcast_ref(), Some(rustls::Error::InvalidCertificate(_)))
                });
                let why = format!("{host}: {error}");
                if is_distrusted {
                    let advice = "pass the server's certificate or its issuer with --source-ca FILE";
                    return Err(SyncError::Refused(format!("{why}; {advice}")));
                }
                Err(SyncError::Lost(why))
            }
            Err(_) => Err(SyncError::Lost(format!(
                "{host}: no TLS handshake within {} s",
                CONNECT_TIMEOUT.as_secs()
            ))),
        }
    }

    /// Sends pending output and waits for the client's next event.
    pub(crate) async fn next(&mut self) -> Result<Event, SyncError> {
        loop {
            let event = self.client.poll().map_err(|error| to_sync_error(&error))?;
            let output = self.client.output();
            let host = &self.host;
            let lost = |why: &dyn std::fmt::Display| SyncError::Lost(format!("{host}: {why}"));
            let Some(wire) = &mut self.wire else { return Err(lost(&"hung up")) };

            if !output.is_empty() {
                let written = async {
                    wire.write_all(&output).await?;
                    wire.flush().await
                };
                let written = tokio::time::timeout(IO_TIMEOUT, written).await;
                written
                    .map_err(|_| lost(&"timed out while writing to the server"))?
                    .map_err(|error| lost(&error))?;
            }
            if let Some(event) = event {
                return Ok(event);
            }

            let read = tokio::time::timeout(IO_TIMEOUT, wire.read(&mut self.buffer)).await;
            let read = read.map_err(|_| lost(&format!("silent for {} s", IO_TIMEOUT.as_secs())))?;
            let count = read.map_err(|error| lost(&error))?;
            if count == 0 {
                return Err(lost(&"the server hung up"));
            }

            self.client.received(self.buffer.get(..count).unwrap_or_default());
            if let Some(pace) = &mut self.throttle {
                pace.consume(count as u64).await;
            }
        }
    }
}

fn to_sync_error(error: &ImapClientError) -> SyncError {
    match error {
        ImapClientError::Wire(_) | ImapClientError::Bye(_) => SyncError::Lost(error.to_string()),
        ImapClientError::LoginRefused(why) if is_temporary(why) => SyncError::Lost(error.to_string()),
        ImapClientError::Throttled(wait, _) => SyncError::Throttled(*wait, error.to_string()),
        ImapClientError::LoginDisabled => {
            SyncError::Refused(format!("{error}; if it uses OAuth, give --token-file"))
        }
        ImapClientError::NoEncryption => {
            SyncError::Refused(format!("{error}, so the password was not sent: use imaps://, or --plaintext"))
        }
        ImapClientError::EncryptionRefused(_)
        | ImapClientError::NoTokens
        | ImapClientError::LoginRefused(_) => SyncError::Refused(error.to_string()),
    }
}
