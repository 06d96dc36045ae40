//! Tunnels a connection through a third node of the site when the target cannot be reached directly.
//!
//! The tunnelled connection has its own end-to-end TLS, so the gateway node can neither read it nor
//! impersonate either end.
//!
//! Invariants:
//! - A gateway tunnels only between nodes of its own site.
//! - A tunnel has one gateway, which dials the target directly or refuses.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::PeerIdentity;
use crate::peer::{CONNECT_TIMEOUT, Channels, OutgoingStream, PeerStream, connect_tls};
use crate::tls::{NodeTls, TUNNEL_ALPN};

/// The gateway's first byte when it has reached the target.
const TUNNEL_OPEN: u8 = 1;
const TUNNEL_REFUSED: u8 = 0;
/// Allows for one round trip to the gateway and for its dial to the target.
const SETUP_TIMEOUT: Duration = Duration::from_millis(2000);

/// A connection to a gateway that forwards to the target node.
pub(crate) type TunnelStream = OutgoingStream<TcpStream>;

/// Acts as the gateway: forwards bytes between `peer` and the node that it names until they close. Fails if
/// the target is not allowed or unreachable.
pub async fn serve_tunnel(mut peer: PeerStream, channels: &Channels) -> io::Result<()> {
    let wanted = tokio::time::timeout(SETUP_TIMEOUT, peer.read_u8()).await??;
    let reached = match channels.address_of(wanted, peer.identity()) {
        Some(address) => dial(&address).await,
        None => Err(io::Error::other(format!("{} may not open a tunnel to node {wanted}", peer.identity()))),
    };
    let mut onward = match reached {
        Ok(onward) => onward,
        Err(error) => {
            peer.write_u8(TUNNEL_REFUSED).await?;
            peer.shutdown().await?;
            return Err(error);
        }
    };

    peer.write_u8(TUNNEL_OPEN).await?;
    tokio::io::copy_bidirectional(&mut peer, &mut onward).await.map(drop)
}

/// Opens a tunnel to node `wanted` through the gateway at `address`.
pub(crate) async fn open_tunnel(
    tls: &NodeTls,
    (gate, address): (PeerIdentity, &str),
    wanted: u8,
) -> io::Result<TunnelStream> {
    let connector = tls.connector_for(gate, TUNNEL_ALPN).map_err(io::Error::other)?;
    let asked = async {
        let mut passage = connect_tls(&connector, dial(address).await?, TUNNEL_ALPN).await?;
        passage.write_u8(wanted).await?;
        match passage.read_u8().await? {
            TUNNEL_OPEN => Ok(passage),
            _ => Err(io::Error::other("the gateway cannot reach the node either")),
        }
    };
    tokio::time::timeout(SETUP_TIMEOUT + CONNECT_TIMEOUT, asked).await?
}

#[expect(clippy::disallowed_methods, reason = "this crate opens the connections between nodes")]
pub(crate) async fn dial(address: &str) -> io::Result<TcpStream> {
    let addresses = crate::resolver::resolve(address).await?;
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&*addresses)).await??;
    stream.set_nodelay(true)?;
    Ok(stream)
}
