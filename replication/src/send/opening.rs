//! Opens a stream to the account's owner at the peer site.

use bytes::Bytes;
use catalog::coding;
use model::VersionVector;
use model::user::account_id;
use rpc::replication::{Receipt, ReplicationCall, StreamOpening};

use super::stream_end::StreamEnd;
use super::{OpenedStream, REDIRECTS_MAX, StreamSender, UNEXPECTED_REPLY, decode_receipt};
use crate::error::ReplicationError;
use crate::host::Host;
use crate::wire;

impl StreamSender {
    pub(super) async fn open(&self, seen: &VersionVector) -> Result<OpenedStream, StreamEnd> {
        let host = &**self.replicator.host.get().ok_or(StreamEnd::NotOurs)?;
        let mut opening = self.opening(host, seen).map_err(|why| StreamEnd::Refused(why.to_string()))?;

        let mut channel = self.peer.any.borrow().clone();
        for round_trips in 1..=REDIRECTS_MAX {
            let mut call = ReplicationCall::open(channel.clone(), &opening).await?;
            match call.receipt().await? {
                Receipt::Joined(joined) => {
                    let (peer_state, resume_offsets) = decode_receipt(joined)?;
                    self.peer.record_full(peer_state.is_full, self.replicator.now_ms());
                    return Ok(OpenedStream { call, peer_state, resume_offsets, round_trips });
                }
                Receipt::Redirect { node, address } => {
                    self.peer.nodes.set_address(node, address);
                    let no_such = || StreamEnd::Refused(format!("node {node} has no address"));
                    channel = self.peer.nodes.to(node).ok_or_else(no_such)?;
                }
                Receipt::NotYet(why) => return Err(StreamEnd::NotYet(why)),
                // The user database is asked only now, so that replication does not depend on it.
                Receipt::Unavailable(why) | Receipt::UnknownUser(why) => {
                    if opening.has_no_user || !self.has_no_user(host).await {
                        return Err(StreamEnd::Refused(why));
                    }
                    opening.has_no_user = true;
                }
                Receipt::Answer(_) => return Err(StreamEnd::Refused(UNEXPECTED_REPLY.into())),
            }
        }
        Err(StreamEnd::NotYet(ReplicationError::NoOwner.to_string()))
    }

    fn opening(&self, host: &dyn Host, seen: &VersionVector) -> Result<StreamOpening, ReplicationError> {
        let account = &self.stream.account;
        let entry = host.catalog().read().get(account.id()).ok_or(ReplicationError::NotInCatalog)?;

        Ok(StreamOpening {
            user: self.stream.user.clone(),
            slot: self.replicator.own.slot,
            seen: wire::encode_version(seen)?.into(),
            account: Bytes::copy_from_slice(account.id().as_bytes()),
            // The catalog may be ahead of the handle, whose mail must not reach the next generation.
            deleted_us: account.generation(),
            record: coding::encode(&entry.record)?.into(),
            has_no_user: false,
        })
    }

    /// Whether the stream's name is unknown here, or leads to another account.
    async fn has_no_user(&self, host: &dyn Host) -> bool {
        let found = host.auth().lookup(&self.stream.user).await;
        found.is_ok_and(|user| user.is_none_or(|user| account_id(&user.account) != self.stream.account.id()))
    }
}
