//! Reads the PROXY protocol header (versions 1 and 2), in which a load balancer reports its client's address.
//!
//! Invariants:
//! - No byte after the header is consumed, because a TLS handshake may follow.
//! - A connection without a valid header is closed. The header is never optional, so a client cannot add its own.

use std::io;
use std::net::IpAddr;

use tokio::io::{AsyncRead, AsyncReadExt as _};

const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
const V1_LINE_BYTES_MAX: usize = 107;
const TLV_SSL: u8 = 0x20;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ProxyHeader {
    /// `None` for the balancer's own connections, such as health checks.
    pub(super) client: Option<IpAddr>,
    /// True if the balancer has terminated the client's TLS.
    pub(super) tls: bool,
}

pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<ProxyHeader> {
    // Every version 1 header is longer than this signature.
    let mut bytes = vec![0; V2_SIGNATURE.len()];
    stream.read_exact(&mut bytes).await?;

    let header = if bytes == V2_SIGNATURE {
        let [command, family, high, low] = stream.read_u32().await?.to_be_bytes();
        bytes.resize(u16::from_be_bytes([high, low]).into(), 0);
        stream.read_exact(&mut bytes).await?;
        parse_v2(command, family, &bytes)
    } else {
        while bytes.starts_with(b"PROXY ") && !bytes.ends_with(b"\n") && bytes.len() < V1_LINE_BYTES_MAX {
            bytes.push(stream.read_u8().await?);
        }
        parse_v1(&bytes)
    };
    header.ok_or_else(|| io::Error::other("it did not start with a valid PROXY header"))
}

fn parse_v1(line: &[u8]) -> Option<ProxyHeader> {
    let words: Vec<&str> = str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' ').collect();
    match words[..] {
        ["PROXY", "UNKNOWN", ..] => Some(ProxyHeader::default()),
        ["PROXY", "TCP4" | "TCP6", client, _, _, _] => {
            Some(ProxyHeader { client: Some(client.parse().ok()?), tls: false })
        }
        _ => None,
    }
}

fn parse_v2(command: u8, family: u8, body: &[u8]) -> Option<ProxyHeader> {
    // The address block has the source, the destination and their two ports.
    let (client, mut tlvs) = match (command, family) {
        // LOCAL, or PROXY with an unspecified family or a UNIX socket.
        (0x20, _) | (0x21, 0x00 | 0x31) => return Some(ProxyHeader::default()),
        (0x21, 0x11) => (IpAddr::from(*body.first_chunk::<4>()?), body.get(12..)?),
        (0x21, 0x21) => (IpAddr::from(*body.first_chunk::<16>()?), body.get(36..)?),
        _ => return None,
    };

    let mut tls = false;
    while let [kind, high, low, rest @ ..] = tlvs {
        let (value, rest) = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
        tls |= *kind == TLV_SSL && value.first().is_some_and(|flags| flags & 1 != 0);
        tlvs = rest;
    }
    Some(ProxyHeader { client: Some(client), tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn exactly_the_header_is_consumed_and_a_truncated_one_is_refused() {
        let v2 = [&V2_SIGNATURE[..], &[0x21, 0x21, 0, 40], &[1; 36], &[TLV_SSL, 0, 1, 1]].concat();
        for (header, client, tls) in [
            (&b"PROXY UNKNOWN\r\n"[..], None, false),
            (b"PROXY TCP6 2001:db8::1 ::1 1 143\r\n", "2001:db8::1".parse().ok(), false),
            (&v2, Some([1_u8; 16].into()), true),
        ] {
            let mut input = &[header, b"next"].concat()[..];
            assert_eq!(read(&mut input).await.unwrap(), ProxyHeader { client, tls });
            assert_eq!(input, b"next");
            for length in 0..header.len() {
                assert!(read(&mut &header[..length]).await.is_err());
            }
        }
    }
}
