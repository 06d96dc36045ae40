//! Reserves free loopback ports for the demo, preferring numbers that are easy to remember.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use crate::admin::{AdminError, ErrorKind};
use crate::frontend::listener::bind_tcp;

/// Keeps ports bound until the nodes are about to bind them.
pub(super) struct Ports {
    held: Vec<TcpListener>,
    liked: bool,
}

impl Ports {
    /// Uses the preferred port numbers where they are free.
    pub(super) fn preferred() -> Self {
        Self { held: Vec::new(), liked: true }
    }

    pub(super) fn any() -> Self {
        Self { held: Vec::new(), liked: false }
    }

    /// Reserves the preferred port `liked` if possible, and otherwise any free port.
    pub(super) fn reserve(&mut self, liked: u16) -> Result<SocketAddr, AdminError> {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = bind_tcp(at(if self.liked { liked } else { 0 })).or_else(|_| bind_tcp(at(0)));
        let listener =
            listener.map_err(|error| AdminError::new(ErrorKind::CannotCreate, format!("{error:#}")))?;
        let address = listener.local_addr()?;
        self.held.push(listener);
        Ok(address)
    }
}
