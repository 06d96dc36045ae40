//! TLS for ureq, whose own connector cannot take the verifier of [`tls_trust`].

use std::io::{self, Read as _, Write as _};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tls_trust::{Authorities, Check};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

#[derive(Clone, Debug)]
pub struct TlsConfig {
    client: Arc<ClientConfig>,
    /// Replaces the host of the URL.
    server_name: Option<ServerName<'static>>,
}

/// Trusts the certificates in this PEM text, or else the system's CAs.
pub fn tls_config(pem: Option<&[u8]>) -> TlsConfig {
    let authorities =
        pem.map_or_else(Authorities::system, |pem| Authorities::from_pem(pem).unwrap_or_default());
    TlsConfig::trusting(authorities)
}

impl TlsConfig {
    pub fn trusting(authorities: Authorities) -> Self {
        let client = Arc::new(authorities.client(Check::IssuerAndName).with_no_client_auth());
        Self { client, server_name: None }
    }

    /// Asks for the certificate of this name, and accepts no other. Returns `None` unless it is a host name or an address.
    pub fn expecting(self, name: String) -> Option<Self> {
        Some(Self { server_name: Some(name.try_into().ok()?), ..self })
    }
}

impl<Tcp: Transport> Connector<Tcp> for TlsConfig {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails<'_>, tcp: Option<Tcp>) -> Result<Option<Self::Out>, Error> {
        let tcp = tcp.ok_or(Error::ConnectionFailed)?.boxed();
        if !details.needs_tls() {
            return Ok(Some(tcp));
        }

        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let host = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let session = ClientConnection::new(Arc::clone(&self.client), host).map_err(io::Error::other)?;

        // The first write makes the handshake.
        let stream = StreamOwned::new(session, TransportAdapter::new(tcp, Arc::clone(&details.current_time)));
        let buffers =
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Box::new(Encrypted { stream, buffers })))
    }
}

struct Encrypted {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for Encrypted {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a TLS connection")
    }
}

impl Transport for Encrypted {
    fn is_tls(&self) -> bool {
        true
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, length: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..length])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let length = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(length);
        Ok(length != 0)
    }
}
