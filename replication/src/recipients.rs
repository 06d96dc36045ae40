//! Asks the peer sites about a recipient that this site's user database lacks.
//!
//! The databases of two sites do not change at the same instant, and a bounce cannot be taken back.

use std::time::Duration;

use auth::Unavailable;
use futures::future::{BoxFuture, join_all};

use crate::host::Host;
use crate::replicator::{PeerSite, Replicator};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Of several peers, the last variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecipientAtPeers {
    Unknown,
    Unanswered,
    Known,
}

impl Replicator {
    /// `bare` is the address without its detail, if it has one.
    pub fn find_recipient<'a>(
        &'a self,
        address: &'a str,
        bare: Option<&'a str>,
    ) -> BoxFuture<'a, RecipientAtPeers> {
        Box::pin(async move {
            let peers = self.peers.iter().filter(|peer| peer.policy.accepts_any());
            let answers = join_all(peers.map(|peer| peer.ask_for_recipient(address, bare))).await;
            answers.into_iter().max().unwrap_or(RecipientAtPeers::Unknown)
        })
    }
}

impl PeerSite {
    async fn ask_for_recipient(&self, address: &str, bare: Option<&str>) -> RecipientAtPeers {
        if self.is_down() {
            return RecipientAtPeers::Unanswered;
        }

        let channel = self.any.borrow().clone();
        let asked = rpc::replication::knows_recipient(channel, address, bare);
        match tokio::time::timeout(CALL_TIMEOUT, asked).await {
            Ok(Ok(true)) => RecipientAtPeers::Known,
            Ok(Ok(false)) => RecipientAtPeers::Unknown,
            Ok(Err(_)) | Err(_) => RecipientAtPeers::Unanswered,
        }
    }

    /// Answers this peer, which learns only of the users that are replicated to it.
    pub(crate) async fn report_recipient(
        &self,
        host: &dyn Host,
        address: &str,
        bare: Option<&str>,
    ) -> Result<bool, Unavailable> {
        let Some(user) = host.auth().recipient(address, bare, "lmtp").await? else { return Ok(false) };
        let table = host.catalog().read();
        Ok(self.policy.sends(&table.names_of(&table.named(&user.user))))
    }
}
