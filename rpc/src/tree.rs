//! Asks another node of the site whether a new file is visible in its mail tree.

use std::future::Future;
use std::sync::Arc;

use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::PeerIdentity;

/// Code generated from `proto/tree.proto`.
#[allow(unreachable_pub, clippy::all, reason = "generated")]
mod wire {
    tonic::include_proto!("roost.tree.v1");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeView {
    Same,
    Other,
    /// The node's volume failed or did not answer.
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    pub view: TreeView,
    /// False while the node is starting, so that its own tree is not confirmed.
    pub is_serving: bool,
}

pub trait Handler: Send + Sync + 'static {
    fn find(&self, marker: u64) -> impl Future<Output = Sighting> + Send;
}

/// Returns `None` if the node cannot be reached.
pub async fn find(channel: Channel, marker: u64) -> Option<Sighting> {
    let mut client = wire::tree_client::TreeClient::new(channel);
    let reply = client.find(wire::Marker { number: marker }).await.ok()?.into_inner();

    let view = match reply.found {
        Some(true) => TreeView::Same,
        Some(false) => TreeView::Other,
        None => TreeView::Unreadable,
    };
    Some(Sighting { view, is_serving: reply.serving })
}

/// The gRPC service for the peer listener.
pub type Service<H> = wire::tree_server::TreeServer<Receiver<H>>;

pub fn service<H: Handler>(site: &str, handler: Arc<H>) -> Service<H> {
    wire::tree_server::TreeServer::new(Receiver { site: site.to_owned(), handler })
}

/// Admits only the nodes of this site.
pub struct Receiver<H> {
    site: String,
    handler: Arc<H>,
}

#[tonic::async_trait]
impl<H: Handler> wire::tree_server::Tree for Receiver<H> {
    async fn find(&self, request: Request<wire::Marker>) -> Result<Response<wire::Sighting>, Status> {
        let caller = PeerIdentity::require(request.extensions().get())?;
        if caller.site != self.site {
            return Err(Status::permission_denied(format!("{caller} is not a node of this site")));
        }

        let sighting = self.handler.find(request.into_inner().number).await;
        let found = match sighting.view {
            TreeView::Same => Some(true),
            TreeView::Other => Some(false),
            TreeView::Unreadable => None,
        };
        Ok(Response::new(wire::Sighting { found, serving: sighting.is_serving }))
    }
}
