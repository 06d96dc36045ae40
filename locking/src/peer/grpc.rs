//! The gRPC transport for peer messages. The caller opens and secures the connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rpc::coordination::{CallError, Client, Envelope};
use tonic::transport::Channel;

use super::message::Kind;
use super::{PeerHandler, Peers};

/// Creates a lazily connected channel to a node. Called once per node and address, because the channel
/// reconnects by itself.
pub type Dial = dyn Fn(u8, &str) -> Result<Channel, String> + Send + Sync;

/// The receiving side, to be added to the server that listens for peers.
pub type Service = rpc::coordination::Service<PeerHandler>;

pub fn service(site: &str, node: u8, handler: Arc<PeerHandler>) -> Service {
    rpc::coordination::service(site, node, handler)
}

/// The sending side of one node.
pub struct GrpcPeers {
    site: String,
    node: u8,
    dial: Box<Dial>,
    channels: Mutex<PeerChannels>,
}

#[derive(Default)]
struct PeerChannels {
    addresses: BTreeMap<u8, String>,
    clients: BTreeMap<u8, Client>,
}

impl GrpcPeers {
    /// `addresses` lists the configured members.
    pub fn new(site: &str, node: u8, addresses: BTreeMap<u8, String>, dial: Box<Dial>) -> Arc<Self> {
        let channels = Mutex::new(PeerChannels { addresses, clients: BTreeMap::new() });
        Arc::new(Self { site: site.to_owned(), node, dial, channels })
    }

    fn client(&self, to: u8) -> Result<Client, CallError> {
        let mut channels = self.channels.lock();
        if let Some(client) = channels.clients.get(&to) {
            return Ok(client.clone());
        }
        let address = channels
            .addresses
            .get(&to)
            .ok_or_else(|| CallError::NoAnswer(format!("the address of node {to} is not known")))?;
        let channel = (self.dial)(to, address).map_err(CallError::NoAnswer)?;
        let client = Client::new(channel);
        channels.clients.insert(to, client.clone());
        Ok(client)
    }
}

impl Peers for GrpcPeers {
    fn call(
        &self,
        to: u8,
        group: u16,
        kind: Kind,
        payload: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let client = self.client(to);
        let site = self.site.clone();
        let from = self.node;
        let kind = kind.number();
        Box::pin(
            async move { client?.call(Envelope { site, from, to, group, kind, payload }, deadline).await },
        )
    }

    fn set_address(&self, node: u8, address: &str) {
        let mut channels = self.channels.lock();
        if !address.is_empty() && channels.addresses.get(&node).is_none_or(|known| known != address) {
            channels.addresses.insert(node, address.to_owned());
            channels.clients.remove(&node);
        }
    }
}
