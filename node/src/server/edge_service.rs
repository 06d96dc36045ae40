//! Serves the connections of this site's edges on a full node.

use std::io;
use std::sync::Arc;

use model::ownership::OwnerNode;
use rpc::peer::PeerStream;

use super::NodeContext;
use crate::cluster::departures::any_account;
use crate::frontend::clients::Frontend;
use crate::frontend::edge_connection::{EdgeConnection, LentConnection, UNUSED_MAX};
use crate::frontend::edge_protocol::{EdgeRequest, NODE_LOST_AFTER, NodeOffer, receive, send};
use crate::frontend::stream::Stream;

#[derive(Clone)]
pub struct EdgeService {
    pub node: Arc<NodeContext>,
    pub front: Arc<Frontend>,
}

impl EdgeService {
    pub async fn serve(self, stream: PeerStream) {
        let edge = stream.identity().clone();
        if edge.home_site() != self.node.config.cluster.site {
            return tracing::warn!(%edge, "refused an edge of another site");
        }
        if let Err(error) = self.answer(edge.node, stream).await {
            tracing::debug!(%edge, %error, "an edge's connection ended");
        }
    }

    async fn answer(&self, id: u8, mut stream: PeerStream) -> io::Result<()> {
        loop {
            match tokio::time::timeout(NODE_LOST_AFTER, receive(&mut stream)).await?? {
                EdgeRequest::Status { edge, wants_owners } => {
                    self.node.monitoring.edges.lock().insert(id, (edge, crate::time::unix_s()));
                    send(&mut stream, &self.offer(wants_owners)).await?;
                }
                EdgeRequest::Sessions => {
                    return self.serve_sessions(EdgeConnection::new(Box::new(stream))).await;
                }
                request @ (EdgeRequest::Login(..)
                | EdgeRequest::Jmap { .. }
                | EdgeRequest::SaslResponse(_)
                | EdgeRequest::Open { .. }
                | EdgeRequest::OpenSubmission { .. }) => {
                    return self.front.serve_edge(Stream::Edge(Box::new(stream)), request).await;
                }
            }
        }
    }

    async fn serve_sessions(&self, mut connection: EdgeConnection) -> io::Result<()> {
        loop {
            let request = tokio::time::timeout(2 * UNUSED_MAX, receive(&mut connection)).await??;
            let lent = LentConnection::new(connection);
            self.front.serve_edge(Stream::Edge(Box::new(lent.clone())), request).await?;
            connection = tokio::time::timeout(2 * UNUSED_MAX, lent.take_back()?.end_session()).await??;
        }
    }

    fn offer(&self, wants_owners: bool) -> NodeOffer {
        let NodeContext { services, config, .. } = &*self.node;
        let owner = |bucket| match services.router.owner(any_account(bucket)) {
            OwnerNode::Local => config.node.id,
            OwnerNode::Node(node) => node,
            OwnerNode::Unowned => 0,
        };
        let owners: Vec<u8> = if wants_owners { (0..=u16::MAX).map(owner).collect() } else { Vec::new() };

        NodeOffer {
            is_ready: self.node.ready().is_ok() && !*self.front.listeners.stopping.borrow(),
            mechanisms: services.auth.mechanisms(true, false).into_iter().map(str::to_owned).collect(),
            hidden_capabilities: self.front.listeners.hidden_capabilities.names(),
            default_realm: config.auth.default_realm.clone(),
            version: services.router.current_version(),
            owners: hex::encode(owners),
            reuses_connections: true,
            knows_input_ended: true,
            submission: self.front.submission_offers(),
        }
    }
}
