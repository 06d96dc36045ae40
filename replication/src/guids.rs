//! Gives all sites the GUIDs that Dovecot had for an account's messages, before each exports its own copy.
//!
//! Only the sites that adopted a message have its GUID. Dovecot's replicator would take an export with another one for
//! a second message.

use std::sync::Arc;

use account::api::reinstate::Reinstate;
use rpc::replication::{Receipt, ReplicationCall, ReplicationFrame};
use store::dovecot::Guids;
use store::volume_io::IoClass;

use crate::error::ReplicationError;
use crate::host::{Host, Replica};
use crate::replicator::Replicator;
use crate::send::{RECEIPT_WAIT, UNEXPECTED_REPLY, probe_peer};

const FRAME_LINES: usize = 4096;

impl Replicator {
    /// Skips a peer that is down, or refuses the account.
    pub async fn share_guids(self: &Arc<Self>, account: &Arc<dyn Replica>) -> Result<(), ReplicationError> {
        let host = &**self.host.get().ok_or(ReplicationError::Moved)?;
        let version = account.sync_status().await?.version;
        let mut own = Guids::parse(&read(host, account).await?);

        let mut peers = Vec::new();
        for peer in &self.peers {
            if !*peer.up.borrow() || peer.refuses(account) || !peer.policy.sends(&account.names()) {
                continue;
            }
            let mut call = probe_peer(self, peer, account, &version).await?.call;
            let Some(lines) = exchange(&mut call, String::new()).await? else { continue };

            let theirs = Guids::parse(&lines);
            if peer.policy.accepts(&account.names()) {
                let new = theirs.lines_missing_from(&own).concat();
                save(account, new.as_bytes()).await?;
                own.add(new.as_bytes());
            }
            peers.push((call, theirs));
        }

        for (mut call, theirs) in peers {
            for lines in own.lines_missing_from(&theirs).chunks(FRAME_LINES) {
                let confirmed = exchange(&mut call, lines.concat()).await?;
                confirmed.ok_or_else(|| ReplicationError::Peer(UNEXPECTED_REPLY.into()))?;
            }
        }
        Ok(())
    }
}

/// Returns `None` if the peer runs release 0.5.0, which makes no export of its own.
async fn exchange(call: &mut ReplicationCall, lines: String) -> Result<Option<Vec<u8>>, ReplicationError> {
    call.send(ReplicationFrame::Guids(lines.into())).await?;

    let mut reply = Vec::new();
    loop {
        let receipt = tokio::time::timeout(RECEIPT_WAIT, call.next_receipt()).await;
        match receipt.map_err(|_| ReplicationError::Timeout)?? {
            Some(Receipt::Answer(piece)) if piece.is_empty() => return Ok(Some(reply)),
            Some(Receipt::Answer(piece)) => reply.extend_from_slice(&piece),
            Some(Receipt::NotYet(why) | Receipt::Unavailable(why) | Receipt::UnknownUser(why)) => {
                return Err(ReplicationError::Peer(why));
            }
            None if reply.is_empty() => return Ok(None),
            Some(Receipt::Joined(_) | Receipt::Redirect { .. }) | None => {
                return Err(ReplicationError::Peer(UNEXPECTED_REPLY.into()));
            }
        }
    }
}

pub(crate) async fn read(host: &dyn Host, account: &Arc<dyn Replica>) -> Result<Vec<u8>, ReplicationError> {
    let account = Arc::clone(account);
    Ok(host.volume().run(IoClass::Command, move || account.guid_lines()).await??)
}

pub(crate) async fn save(account: &Arc<dyn Replica>, lines: &[u8]) -> Result<(), ReplicationError> {
    account.request(Reinstate::Guids(lines.into()).into()).await?;
    Ok(())
}
