//! Loopback TCP ports for servers that a test stops and restarts.
//!
//! A port must stay free while its server is down, although other test processes run at the same time. The ports
//! therefore lie below the kernel's range for outgoing connections, and the UDP port with the same number serves as a
//! lock. The kernel releases that lock when the test process ends.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

/// Above the ports of `roost demo`, and below Linux's ephemeral ports.
const PORTS: Range<u16> = 20_000..32_000;

/// Returns a free loopback address that no other test gets while this process lives.
///
/// # Panics
/// If every port is taken.
pub fn reserve_port() -> SocketAddr {
    // Each process starts at a different offset, so that a port is rarely reused while an earlier test's
    // server is still exiting.
    let start = std::process::id() as usize * 61 % PORTS.len();
    let reserve = |port: u16| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let lock = UdpSocket::bind(address).ok()?;
        TcpListener::bind(address).ok()?;
        std::mem::forget(lock);
        Some(address)
    };
    PORTS.cycle().skip(start).take(PORTS.len()).find_map(reserve).expect("no loopback port is free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_can_be_bound_and_is_not_reserved_again() {
        let (first, second) = (reserve_port(), reserve_port());
        assert_ne!(first, second);
        TcpListener::bind(first).unwrap();
    }
}
