//! Finds free loopback ports for the demo, preferring numbers that are easy to remember.
//!
//! A port stays unbound for seconds while the nodes are set up. It therefore lies below the kernel's range for outgoing
//! connections, and the UDP port with the same number keeps other demos away from it.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use crate::admin::{AdminError, ErrorKind};
use crate::frontend::listener::bind_tcp;

const OTHER_PORTS: Range<u16> = 14000..19000;
const TRIES_MAX: usize = 1000;

/// The ports stay reserved until this is dropped.
#[derive(Default)]
pub(super) struct Ports(Vec<UdpSocket>);

impl Ports {
    /// Reserves the port `preferred` if possible, and otherwise any free port.
    pub(super) fn reserve(&mut self, preferred: u16) -> Result<SocketAddr, AdminError> {
        self.try_reserve(preferred).map_or_else(|| self.reserve_any(), Ok)
    }

    pub(super) fn reserve_any(&mut self) -> Result<SocketAddr, AdminError> {
        let found = (0..TRIES_MAX).find_map(|_| self.try_reserve(rand::random_range(OTHER_PORTS)));
        found.ok_or_else(|| AdminError::new(ErrorKind::CannotCreate, "no loopback port is free"))
    }

    /// Gives an address that a node must use again to no other listener. If it is taken already, that node's start says so.
    pub(super) fn keep(&mut self, address: SocketAddr) {
        self.0.extend(UdpSocket::bind(address));
    }

    fn try_reserve(&mut self, port: u16) -> Option<SocketAddr> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let lock = UdpSocket::bind(address).ok()?;
        bind_tcp(address).ok()?;
        self.0.push(lock);
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_is_not_bound_yet_goes_to_no_other_demo() {
        let mut first = Ports::default();
        let address = first.reserve_any().unwrap();

        assert_ne!(Ports::default().reserve(address.port()).unwrap(), address);
        bind_tcp(address).unwrap();
    }

    #[test]
    fn the_port_of_an_earlier_demo_goes_to_no_other_listener() {
        let earlier = Ports::default().reserve_any().unwrap();
        let mut ports = Ports::default();
        ports.keep(earlier);

        assert_ne!(ports.reserve(earlier.port()).unwrap(), earlier);
    }
}
