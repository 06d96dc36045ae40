//! Posts to URLs that users choose.
//!
//! Invariant: a connection goes only to an address that was checked after its name was resolved, so no answer of the DNS
//! leads into the site's own networks.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{Connector as _, NextTimeout, TcpConnector};
use ureq::{Agent, Error};

use crate::TlsConfig;

const NOT_PUBLIC: &str = "the address is not public";

/// The blocks of IANA's special-purpose registry that are not reachable everywhere, with their prefix lengths.
const SPECIAL_V4: [([u8; 4], u32); 14] = [
    ([0, 0, 0, 0], 8),
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 0, 0, 0], 24),
    ([192, 0, 2, 0], 24),
    ([192, 88, 99, 0], 24),
    ([192, 168, 0, 0], 16),
    ([198, 18, 0, 0], 15),
    ([198, 51, 100, 0], 24),
    ([203, 0, 113, 0], 24),
    ([224, 0, 0, 0], 3),
];

fn is_public_v4(address: Ipv4Addr) -> bool {
    let is_in = |(block, length): &([u8; 4], u32)| {
        (address.to_bits() ^ u32::from_be_bytes(*block)) >> (32 - length) == 0
    };
    !SPECIAL_V4.iter().any(is_in)
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    match address.segments() {
        // NAT64 leads to the IPv4 address in the last four bytes.
        [0x64, 0xff9b, 0, 0, 0, 0, ..] => is_public_v4(Ipv4Addr::from_bits(address.to_bits() as u32)),
        // Teredo, documentation and 6to4.
        [0x2001, 0..0x200 | 0xdb8, ..] | [0x2002 | 0x3fff, ..] => false,
        [first, ..] => (0x2000..0x4000).contains(&first),
    }
}

pub fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

#[derive(Clone)]
struct AllowedAddresses(Arc<dyn Fn(IpAddr) -> bool + Send + Sync>);

impl std::fmt::Debug for AllowedAddresses {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("the allowed addresses")
    }
}

#[derive(Debug)]
struct CheckedResolver<R> {
    inner: R,
    allowed: AllowedAddresses,
}

impl<R: Resolver> Resolver for CheckedResolver<R> {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        let found = self.inner.resolve(uri, config, timeout)?;
        let are_allowed = found.iter().all(|address| self.allowed.0(address.ip()));
        if are_allowed { Ok(found) } else { Err(std::io::Error::other(NOT_PUBLIC).into()) }
    }
}

pub struct PublicClient {
    agent: Agent,
    allowed: AllowedAddresses,
}

impl PublicClient {
    pub fn new(tls: &TlsConfig, is_allowed: impl Fn(IpAddr) -> bool + Send + Sync + 'static) -> Self {
        Self::with_resolver(DefaultResolver::default(), tls, AllowedAddresses(Arc::new(is_allowed)))
    }

    fn with_resolver(inner: impl Resolver, tls: &TlsConfig, allowed: AllowedAddresses) -> Self {
        // Without a pool, a request never meets a closed connection, and so need not be sent twice.
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .https_only(true)
            .max_redirects(0)
            .proxy(None)
            .max_idle_connections(0);
        let connector = ().chain(TcpConnector::default()).chain(tls.clone());
        let resolver = CheckedResolver { inner, allowed: allowed.clone() };
        Self { agent: Agent::with_parts(config.build(), connector, resolver), allowed }
    }

    /// Returns the URL's origin (RFC 6454 §6.2), or why it cannot be used. Resolves no name.
    pub fn origin(&self, url: &str) -> Result<String, &'static str> {
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"));
        let authority = uri.as_ref().and_then(Uri::authority).ok_or("this is not an https:// address")?;
        if authority.as_str().contains('@') {
            return Err("the address must not have a user or a password");
        }

        let host = authority.host().to_ascii_lowercase();
        if host.trim_matches(['[', ']']).parse().is_ok_and(|address| !self.allowed.0(address)) {
            return Err(NOT_PUBLIC);
        }
        Ok(match authority.port_u16() {
            None | Some(443) => format!("https://{host}"),
            Some(port) => format!("https://{host}:{port}"),
        })
    }

    pub fn post(
        &self,
        url: &str,
        headers: &[(&str, String)],
        body: &[u8],
        timeout: Duration,
    ) -> Result<PostReply, Error> {
        let mut request = self.agent.post(url).config().timeout_global(Some(timeout)).build();
        for (name, value) in headers {
            request = request.header(*name, value);
        }

        let reply = request.send(body)?;
        let retry_after = reply.headers().get("Retry-After").and_then(|value| value.to_str().ok());
        Ok(PostReply { status: reply.status().as_u16(), retry_after: retry_after.map(str::to_owned) })
    }
}

#[derive(Debug)]
pub struct PostReply {
    pub status: u16,
    /// Seconds, or a date (RFC 9110 §10.2.3).
    pub retry_after: Option<String>,
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener};

    use super::*;

    /// Gives every name one address.
    #[derive(Debug)]
    struct StandIn(SocketAddr);

    impl Resolver for StandIn {
        fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
            let mut found = self.empty();
            found.push(self.0);
            Ok(found)
        }
    }

    fn client(address: SocketAddr, is_allowed: fn(IpAddr) -> bool) -> PublicClient {
        let tls = TlsConfig::trusting(Default::default());
        PublicClient::with_resolver(StandIn(address), &tls, AllowedAddresses(Arc::new(is_allowed)))
    }

    #[test]
    fn special_addresses_are_not_public_in_any_spelling() {
        let special = "0.0.0.0 10.1.2.3 100.127.0.1 127.0.0.1 169.254.0.1 172.31.0.1 192.168.0.1 224.0.0.1 \
            255.255.255.255 :: ::1 ::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::a00:1 2002:a00:1:: 2001::1 fd00::1 fe80::1 ff02::1";
        let public = "1.2.3.4 100.128.0.1 172.32.0.1 ::ffff:1.2.3.4 64:ff9b::102:304 2a00::1 2001:200::1";
        for (addresses, expected) in [(special, false), (public, true)] {
            for address in addresses.split(' ') {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test's own server")]
    fn a_name_that_leads_to_a_private_address_gets_no_connection_unless_that_is_allowed() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        server.set_nonblocking(true).unwrap();
        let post = |is_allowed, url| {
            let client = client(server.local_addr().unwrap(), is_allowed);
            client.post(url, &[], b"x", Duration::from_secs(1)).unwrap_err().to_string()
        };

        assert!(post(is_public, "https://push.example/").contains(NOT_PUBLIC));
        post(|_| true, "http://push.example/");
        assert!(server.accept().is_err());

        post(|_| true, "https://push.example/");
        assert!(server.accept().is_ok());
    }

    #[test]
    fn only_an_https_url_without_a_login_has_an_origin() {
        let client = client(([127, 0, 0, 1], 0).into(), is_public);
        assert_eq!(client.origin("https://Push.example:443/a?b").as_deref(), Ok("https://push.example"));
        assert_eq!(client.origin("https://push.example:8443").as_deref(), Ok("https://push.example:8443"));
        for url in
            ["http://push.example/", "https://a:b@push.example/", "https://[::1]/", "https://10.0.0.1/", "x"]
        {
            assert!(client.origin(url).is_err(), "{url}");
        }
    }
}
