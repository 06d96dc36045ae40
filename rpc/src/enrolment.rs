//! Connections for joining a site, and for asking a site to describe itself. The node defines the messages.
//!
//! Invariants:
//! - The caller sends nothing before it has verified that a full node of the site answers.
//! - This is the only protocol that a caller without a certificate can reach.

use std::io;

use tokio::net::TcpStream;

use crate::peer::{HANDSHAKE_TIMEOUT, PeerHandshakeError, PeerTransport, connect_tls};
use crate::read_ahead::ReadAhead;
use crate::tls::{self, CaFingerprint, ENROLMENT_ALPN, ExpectedPeer, NodeTls};
use crate::{PeerIdentity, tunnel};

/// An incoming connection.
pub struct EnrolmentStream {
    pub stream: Box<dyn PeerTransport>,
    /// Set if the caller has presented a certificate, which has been verified.
    pub caller: Option<Caller>,
}

pub struct Caller {
    pub identity: PeerIdentity,
    /// The certificate's SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// In UNIX seconds.
    pub expiry: Option<i64>,
}

impl EnrolmentStream {
    pub(crate) fn new(stream: tokio_rustls::server::TlsStream<ReadAhead<TcpStream>>) -> Self {
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let caller = certificate.and_then(|certificate| {
            Some(Caller {
                identity: tls::identity_of(certificate).ok()?,
                public_key: tls::key_of(certificate).ok()?,
                expiry: crate::validity::Validity::of(certificate).map(|validity| validity.expiry),
            })
        });
        Self { stream: Box::new(stream), caller }
    }
}

/// Connects without a certificate to a node of the site that has this CA.
pub async fn connect_pinned(
    address: &str,
    site: &str,
    ca: CaFingerprint,
) -> io::Result<Box<dyn PeerTransport>> {
    let connector = tls::pinned_connector(site, ca).map_err(io::Error::other)?;
    let name = tls::server_name().map_err(io::Error::other)?;
    let connect = async {
        let shaken = connector.connect(name, tunnel::dial(address).await?).await;
        shaken.map_err(|error| io::Error::other(PeerHandshakeError::from(error)))
    };
    Ok(Box::new(tokio::time::timeout(HANDSHAKE_TIMEOUT, connect).await??))
}

/// Connects to a full node of this site or of a peer site.
pub async fn connect(tls: &NodeTls, address: &str, site: &str) -> io::Result<Box<dyn PeerTransport>> {
    let wanted = ExpectedPeer::AnyOf(site.to_owned());
    let connector = tls.connector_to(wanted, ENROLMENT_ALPN).map_err(io::Error::other)?;
    let connect = async { connect_tls(&connector, tunnel::dial(address).await?, ENROLMENT_ALPN).await };
    Ok(Box::new(tokio::time::timeout(HANDSHAKE_TIMEOUT, connect).await??))
}
