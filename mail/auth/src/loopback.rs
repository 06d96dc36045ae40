//! Tells whether a secret that is sent to a server stays on this host.

use std::net::IpAddr;

/// `server` is a host with or without a port. No name but `localhost` counts, because its address can change.
pub fn is_loopback(server: &str) -> bool {
    let is_local = |host: &str| {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    };
    let without_port = server.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
    is_local(without_port.map_or(server, |(host, _)| host))
}

#[cfg(test)]
mod tests {
    use super::is_loopback;

    #[test]
    fn only_loopback_addresses_and_localhost_are_this_host() {
        for server in ["127.0.0.1:25", "127.3.0.1", "[::1]:389", "[::1]", "LocalHost:587"] {
            assert!(is_loopback(server), "{server}");
        }
        for server in ["10.0.0.1:25", "localhost.example.org:25", "[2001:db8::1]:25", "127.0.0.1.example.org"]
        {
            assert!(!is_loopback(server), "{server}");
        }
    }
}
