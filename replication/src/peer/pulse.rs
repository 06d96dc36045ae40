//! Tells a peer site that is busy from one that is down.
//!
//! Heartbeats share their connection and their threads with the streams, so that they notice when that connection fails.
//! While they are late, the pulse sends further ones on a connection that both nodes serve on their control threads.
//! A peer that was taken for down would close the catalog gate and start a scan at its return, and so add to the load.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rpc::replication;

use super::heartbeat::{HEARTBEAT_INTERVAL, HEARTBEAT_TIMEOUT};
use crate::replicator::{PeerSite, Replicator};

/// The pulse begins when the last heartbeat reply is this old.
const LATE_MS: u64 = 1000;
/// A reply to the pulse counts for this long.
const VALID_MS: u64 = 2000;
/// A peer that has answered only the pulse for this long is of no use, and counts as down.
const BUSY_MS_MAX: u64 = 30_000;

impl PeerSite {
    /// Runs on the control threads.
    pub(crate) async fn keep_pulse(self: Arc<Self>, replicator: Arc<Replicator>) {
        let mut up = self.up.subscribe();
        // The connection is opened in advance, because a busy node is slow to accept one.
        while up.wait_for(|up| *up).await.is_ok() {
            let channel = self.dial_control();
            let mut is_connected = false;

            while *up.borrow() {
                let sent_ms = replicator.now_ms();
                if !is_connected || sent_ms >= self.last_reply_ms.load(Ordering::Relaxed) + LATE_MS {
                    let heartbeat = replicator.heartbeat(&self);
                    let reply =
                        replication::send_heartbeat(channel.clone(), &heartbeat, HEARTBEAT_TIMEOUT).await;
                    is_connected = reply.is_ok_and(|reply| self.check_identity(&reply).is_ok());
                    self.last_pulse_ms.store(if is_connected { sent_ms } else { 0 }, Ordering::Relaxed);
                }
                tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            }
        }
    }

    /// Whether the peer still answers the pulse while its heartbeats are late.
    pub(super) fn is_busy(&self, now_ms: u64) -> bool {
        let reply_ms = self.last_reply_ms.load(Ordering::Relaxed);
        let pulse_ms = self.last_pulse_ms.load(Ordering::Relaxed);
        pulse_ms >= reply_ms + LATE_MS && now_ms < pulse_ms + VALID_MS && now_ms < reply_ms + BUSY_MS_MAX
    }
}
