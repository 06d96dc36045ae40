//! An edge's view of the full nodes: which of them answer, and which one owns an account.
//!
//! The owner is only a hint. A node that gets another node's session proxies it there.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use model::user::{UserName, account_id};
use parking_lot::{Mutex, RwLock};
use rand::seq::SliceRandom;
use rpc::peer::{EdgeDialer, PeerTransport};
use rpc::tls::NodeTls;
use tokio::sync::Notify;

use super::Edge;
use super::link::SpareConnections;
use crate::frontend::edge_protocol::{EdgeRequest, NODE_LOST_AFTER, NodeOffer, receive, send};
use crate::time;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// A changed ownership map is requested from each node at most once in this many polls.
const POLLS_PER_MAP: u32 = 10;

#[derive(Default)]
pub(super) struct FullNodes {
    all: RwLock<Vec<Arc<FullNode>>>,
    /// The last reply of any node.
    pub(super) offer: RwLock<NodeOffer>,
    /// The ownership map's version, and the owner of each bucket.
    owners: RwLock<(Option<u64>, Vec<u8>)>,
    pub(super) connected: Notify,
}

pub(super) struct FullNode {
    pub(super) id: u8,
    pub(super) dialer: EdgeDialer,
    /// `None` while the node does not answer.
    is_ready: Mutex<Option<bool>>,
    pub(super) lost: Notify,
    pub(super) spare: SpareConnections,
}

impl FullNodes {
    pub(super) fn is_any_ready(&self) -> bool {
        self.all.read().iter().any(|node| *node.is_ready.lock() == Some(true))
    }

    /// All nodes, in the order in which to try them for this login name.
    pub(super) fn candidates(&self, user: &str) -> Vec<Arc<FullNode>> {
        let user = UserName::parse(user, self.offer.read().default_realm.as_deref()).ok();
        let owner =
            user.and_then(|user| self.owners.read().1.get(usize::from(account_id(&user).bucket())).copied());
        let mut nodes = self.all.read().clone();
        nodes.shuffle(&mut rand::rng());
        nodes.sort_by_cached_key(|node| std::cmp::Reverse((*node.is_ready.lock(), Some(node.id) == owner)));
        nodes
    }
}

/// Uses these members for new logins. An earlier member is polled for as long as it has sessions.
pub(super) fn follow(edge: &Arc<Edge>, tls: &NodeTls, members: &[config::Member]) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for member in members.iter().filter(|member| !member.arbiter) {
        let node = Arc::new(FullNode {
            id: member.id,
            dialer: EdgeDialer::new(tls, member.id, member.peer.clone())?,
            is_ready: Mutex::default(),
            lost: Notify::new(),
            spare: SpareConnections::default(),
        });
        tokio::spawn(watch(Arc::clone(edge), Arc::downgrade(&node)));
        all.push(node);
    }
    *edge.nodes.all.write() = all;
    Ok(())
}

async fn watch(edge: Arc<Edge>, node: Weak<FullNode>) {
    let mut link = None;
    let mut heard = time::now();
    let mut is_logged = false;

    for round in (0..POLLS_PER_MAP).cycle() {
        let Some(node) = node.upgrade() else { return };
        let known = edge.nodes.owners.read().0;
        let latest = edge.nodes.offer.read().version;
        let request = EdgeRequest::Status {
            edge: edge.status(),
            wants_owners: known.is_none() || (round == 0 && known != Some(latest)),
        };
        let reply = tokio::time::timeout(POLL_TIMEOUT, poll(&node, link.take(), &request))
            .await
            .map_err(io::Error::from)
            .flatten();

        if reply.is_ok() {
            node.spare.close_old();
        } else {
            *node.is_ready.lock() = None;
            node.spare.close_all();
        }

        match reply {
            Ok((stream, offer)) => {
                link = Some(stream);
                heard = time::now();
                is_logged = false;
                if let Ok(owners) = hex::decode(&offer.owners)
                    && !owners.is_empty()
                    && (offer.is_ready || known.is_none())
                {
                    *edge.nodes.owners.write() = (Some(offer.version), owners);
                }

                // A client that comes once the edge is ready must be offered the mechanisms.
                let is_ready = offer.is_ready;
                *edge.nodes.offer.write() = offer;
                *node.is_ready.lock() = Some(is_ready);
                edge.nodes.connected.notify_one();
            }
            Err(error) if !std::mem::replace(&mut is_logged, true) => {
                tracing::warn!(node = node.id, %error, "a full node does not answer; logins go to the others")
            }
            Err(_) if heard.elapsed() >= NODE_LOST_AFTER => node.lost.notify_waiters(),
            Err(_) => {}
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn poll(
    node: &FullNode,
    link: Option<Box<dyn PeerTransport>>,
    request: &EdgeRequest,
) -> io::Result<(Box<dyn PeerTransport>, NodeOffer)> {
    let mut stream = match link {
        Some(stream) => stream,
        None => node.dialer.connect().await?,
    };
    send(&mut stream, request).await?;
    receive(&mut stream).await.map(|offer| (stream, offer))
}
