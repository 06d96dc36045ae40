//! Heartbeats, which detect when a peer site goes down or comes back.
//!
//! TCP retransmission backs off during an outage, so an old connection can stay silent after the network
//! recovers. While a heartbeat is unanswered, further heartbeats therefore use new connections.
//!
//! Invariants:
//! - A peer that becomes reachable is detected within [`HEARTBEAT_INTERVAL`], however long the outage was. It is
//!   detected at once if it calls this node.
//! - A connection is replaced if its heartbeat stays unanswered while one on a new connection succeeds.
//! - A peer that is only [busy](super::pulse) stays up.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use rpc::peer::Channel;
use rpc::replication::{self, SiteCallError, SiteHeartbeat};
use tokio::time::MissedTickBehavior;

use crate::replicator::{PAUSED, PeerSite, Replicator};
use crate::time;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection is replaced if it is silent for this long while a new one gets a reply.
const REPLACE_AFTER: Duration = Duration::from_millis(1400);
/// A warning is logged if a peer's clock is further ahead than this.
const SKEW_WARNING_MS: u64 = 5_000;

/// The result of one heartbeat.
struct HeartbeatResult {
    answer: Result<SiteHeartbeat, SiteCallError>,
    /// The new connection that was used, or `None` for the connection that carries the streams.
    new_channel: Option<Channel>,
    took: Duration,
}

pub(crate) async fn heartbeat_loop(replicator: &Replicator, peer: &PeerSite) {
    let mut ticks = tokio::time::interval(HEARTBEAT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let greet = async |new_channel: Option<Channel>| {
        let channel = new_channel.clone().unwrap_or_else(|| peer.any.borrow().clone());
        let began = time::now();
        let answer =
            replication::send_heartbeat(channel, &replicator.heartbeat(peer), HEARTBEAT_TIMEOUT).await;
        HeartbeatResult { answer, new_channel, took: time::now().duration_since(began) }
    };

    let mut in_flight = FuturesUnordered::new();
    let mut started = time::now();
    // A new connection that got a reply while the current one is still waiting.
    let mut better = None;
    loop {
        let greeted = tokio::select! {
            _ = ticks.tick() => None,
            () = peer.called.notified() => None,
            Some(greeted) = in_flight.next() => Some(greeted),
        };
        let up = *peer.up.borrow();

        let Some(HeartbeatResult { answer, new_channel, took }) = greeted else {
            if peer.is_paused() {
                in_flight.clear();
                peer.mark_down(PAUSED.to_owned());
                continue;
            }

            if time::now().duration_since(started) >= REPLACE_AFTER
                && let Some(channel) = better.take()
            {
                peer.switch_channel(channel);
                in_flight.clear();
            }

            let is_first = in_flight.is_empty();
            if is_first {
                started = time::now();
                better = None;
            }
            let new_channel = if up && is_first { None } else { Some(peer.dial()) };
            in_flight.push(greet(new_channel));
            continue;
        };

        // Ignore the reply to a heartbeat that was sent before the pause.
        if peer.is_paused() {
            continue;
        }

        // Do not measure the round trip on a new connection, where it includes the handshake.
        let round_trip = new_channel.is_none().then_some(took);
        let has_gone_on = match &answer {
            Ok(greeting) => peer.record_heartbeat(replicator.now_ms(), greeting, round_trip),
            Err(_) => false,
        };
        if up && !has_gone_on && answer.as_ref().is_ok_and(|greeting| greeting.run != 0) {
            // Either the peer was restored from a backup too quickly to be marked down, or a different node
            // is answering for the first time.
            replicator.on_peer_up(peer, false);
        }

        let found = answer
            .map_err(|broken| broken.0)
            .and_then(|found| peer.check_identity(&found).map(|()| found).map_err(|error| error.to_string()));
        match (found, new_channel) {
            (Ok(_), Some(channel)) if up => {
                peer.last_reply_ms.store(replicator.now_ms().max(1), Ordering::Relaxed);
                better = Some(channel);
            }
            (Ok(reply), new_channel) => {
                peer.last_reply_ms.store(replicator.now_ms().max(1), Ordering::Relaxed);
                if let Some(channel) = new_channel {
                    peer.switch_channel(channel);
                }
                in_flight.clear();
                if !up {
                    replicator.on_peer_up(peer, has_gone_on);
                }
                replicator.on_heartbeat_reply(peer, &reply);
                peer.mark_up();
                if !up {
                    replicator.wake_catch_up.notify_one();
                }
            }
            (Err(_), Some(_)) if up => {}
            (Err(why), new_channel) => match better.take() {
                Some(channel) if new_channel.is_none() => {
                    peer.switch_channel(channel);
                    in_flight.clear();
                }
                _ if up && peer.is_busy(replicator.now_ms()) => in_flight.clear(),
                _ => peer.mark_down(why),
            },
        }
    }
}

impl PeerSite {
    /// Updates the link and clock state from a heartbeat reply. Returns whether the peer node has run
    /// continuously since its previous reply.
    fn record_heartbeat(&self, at_ms: u64, greeting: &SiteHeartbeat, round_trip: Option<Duration>) -> bool {
        let has_gone_on = self.restart_check.lock().observe(greeting.run, greeting.up_ms, at_ms);
        self.reaches.store(greeting.reaches, Ordering::Relaxed);
        if let Some(took) = round_trip {
            self.peer_metrics.round_trip.set(took.as_secs_f64());
        }

        let Some(theirs_ms) = greeting.unix_ms else { return has_gone_on };
        self.clock.observe(theirs_ms, at_ms);
        let ahead_ms = self.skew.lock().observe(at_ms, theirs_ms, time::unix_us() / 1000);
        self.peer_metrics.clock_ahead.set(ahead_ms as f64 / 1000.0);

        let is_ahead = ahead_ms > SKEW_WARNING_MS;
        if self.is_ahead.swap(is_ahead, Ordering::Relaxed) == is_ahead {
            return has_gone_on;
        }

        let site = &self.name;
        let ahead_s = ahead_ms as f64 / 1000.0;
        if is_ahead {
            tracing::warn!(
                site,
                ahead_s,
                "another site's clock is ahead of this node's: the earlier of two conflicting \
                 changes may win, and changes stamped more than a day ahead are refused until the \
                 clock is corrected. Synchronize the clocks at both sites, for example with chrony"
            );
        } else {
            tracing::info!(site, "another site's clock is not ahead any more");
        }
        has_gone_on
    }

    /// Returns whether the state has changed. Only then are the streams woken, of which there may be many.
    fn set_up(&self, is_up: bool) -> bool {
        let has_changed = self.up.send_if_modified(|up| std::mem::replace(up, is_up) != is_up);
        self.was_called.store(true, Ordering::Relaxed);
        has_changed
    }

    pub(crate) fn down_reason(&self) -> String {
        self.last_failure.lock().clone().unwrap_or_else(|| "it has not answered yet".to_owned())
    }

    fn mark_up(&self) {
        if self.set_up(true) {
            tracing::info!(site = self.name, "another site answers");
        }
    }

    fn mark_down(&self, why: String) {
        if self.set_up(false) {
            tracing::warn!(site = self.name, why, "another site does not answer");
        }
        *self.last_failure.lock() = Some(why);
        self.exchange.gate.open();
    }

    fn switch_channel(&self, channel: Channel) {
        self.nodes.reconnect_all();
        self.any.send_replace(channel);
    }
}
